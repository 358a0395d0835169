//! The layering of the crates, and of the modules of the two widest (`docs/internals/architecture.md`).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The layers, lowest first. A crate may depend on its own layer and on lower ones; Cargo itself refuses cycles.
const LAYERS: &[&[&str]] = &[
    &["base", "fault", "fsutil", "model", "program"],
    &["backup-schedule", "ft-rules", "ha-rules", "placement", "protocol"],
    &[
        "acme",
        "alerts",
        "backup-cipher",
        "configuration",
        "consensus",
        "directory",
        "disk-fuse",
        "drbd",
        "ft",
        "guest-files",
        "host-drives",
        "host-setup",
        "http-client",
        "hypervisor",
        "images",
        "import-host",
        "import-plan",
        "mirror",
        "nbd",
        "network",
        "os-install",
        "pairing",
        "rpc",
        "ssh",
        "storage",
        "vm-handle",
        "vm-import",
    ],
    &["audit", "backup", "ha-controller", "jobs", "metrics", "query"],
    &["agent", "api", "cli", "daemon", "disks", "guard", "master", "web"],
    &["cardume", "installer"],
];

/// What a crate must not depend on, even through others, although the layers would allow it.
const KEPT_APART: &[(&str, &[&str])] = &[
    // They move bytes, and are not rebuilt when the state changes its shape.
    ("images", &["model"]),
    ("nbd", &["model", "rpc"]),
    ("rpc", &["model"]),
    ("storage", &["model"]),
    // A node carries out requests; the master makes the decisions.
    ("agent", &["ha-controller", "jobs"]),
    // The guard outlives daemons of other versions, and has its own messages. It stops guests without their drivers.
    ("guard", &["hypervisor", "protocol"]),
];

/// The parts of `agent`. A part may use only those before it. Modules that are not listed are shared, and may use none.
const AGENT: &str = "member drives hypervisors ceph disks copier lease networks image machines guests migration ft
    capture backups observer inspector drill agent";

/// Likewise the commands of `cli`, followed by their table, the crate's functions that read it, and the tests of those.
const CLI: &str =
    "alert allowed_paths audit balance certificate config debug disk drill drive filter firewall ha image job join network os pool
    report rule service snapshot user user_group directory token why events status node cluster group instance backup
    tools tool definition run_in compatibility fuzz";

fn layer(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&name))
}

/// Returns the product's crates, each with the crates of the workspace that it depends on outside of tests.
fn dependencies() -> BTreeMap<String, Vec<String>> {
    let output = Command::new(env!("CARGO"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["metadata", "--format-version=1", "--no-deps", "--offline"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let product = format!("{}/crates/", metadata["workspace_root"].as_str().unwrap());
    let name = |entry: &serde_json::Value| entry["name"].as_str().unwrap().to_owned();
    let mut crates = BTreeMap::new();
    for package in metadata["packages"].as_array().unwrap() {
        if package["manifest_path"].as_str().unwrap().starts_with(&product) {
            let all = package["dependencies"].as_array().unwrap().iter();
            let ours = all.filter(|entry| entry["source"].is_null() && entry["kind"] != "dev");
            crates.insert(name(package), Vec::from_iter(ours.map(name)));
        }
    }
    assert!(crates.values().any(|used| !used.is_empty()), "the output of 'cargo metadata' is not understood");
    crates
}

#[test]
fn crates_depend_only_on_their_own_and_lower_layers() {
    let mut violations = Vec::new();
    for (name, used) in dependencies() {
        let own = layer(&name).unwrap_or_else(|| panic!("the crate {name} is in no layer; add it to LAYERS"));
        // The crates under testing/ are in no layer.
        let higher = used.iter().filter(|other| layer(other).is_none_or(|other| other > own));
        violations.extend(higher.map(|other| format!("{name} depends on {other}")));
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn crates_that_are_kept_apart_stay_so() {
    fn reaches(crates: &BTreeMap<String, Vec<String>>, from: &str, to: &str) -> bool {
        crates[from].iter().any(|next| next == to || reaches(crates, next, to))
    }
    let crates = dependencies();
    assert!(reaches(&crates, "cardume", "base"));
    for (name, others) in KEPT_APART {
        for other in *others {
            assert!(!reaches(&crates, name, other), "{name} depends on {other}; see 'cargo tree -p {name} -i {other}'");
        }
    }
}

fn files(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(entries) => entries.flat_map(|entry| files(entry.unwrap().path())).collect(),
        Err(_) => vec![path],
    }
}

/// Returns the uses of `crate::` that go against an order of the modules, which the compiler does not check.
fn uses_against(order: &str, sources: &str) -> Vec<String> {
    // Case is ignored, so that the re-exported `Agent` and `Member` count as their modules.
    let rank = |name: &str| order.split_whitespace().position(|module| module.eq_ignore_ascii_case(name));
    let mut violations = Vec::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(sources)).unwrap() {
        let module = entry.unwrap().path();
        let own = rank(module.file_stem().unwrap().to_str().unwrap());
        for file in files(module) {
            for rest in fs::read_to_string(&file).unwrap().split("crate::").skip(1) {
                let statement = rest.split(';').next().unwrap();
                let names = statement.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
                let names = names.take(if rest.starts_with('{') { usize::MAX } else { 1 });
                let later = names.filter(|name| rank(name) > own);
                violations.extend(later.map(|name| format!("{} must not use `{name}`", file.display())));
            }
        }
    }
    violations
}

#[test]
fn a_part_of_the_agent_uses_only_the_parts_before_it() {
    assert_eq!(uses_against(AGENT, "crates/node/agent/src"), [""; 0]);
}

#[test]
fn the_shared_parts_of_the_command_line_use_no_command() {
    assert_eq!(uses_against(CLI, "crates/interfaces/cli/src"), [""; 0]);
    assert_ne!(uses_against("session", "crates/interfaces/cli/src"), [""; 0], "the check finds nothing");
}
