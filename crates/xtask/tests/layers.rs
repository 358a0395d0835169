//! The layering of the crates (`docs/internals/architecture.md`).
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

use std::process::Command;

/// The layers, lowest first. A crate may depend on its own layer and on lower ones; Cargo itself refuses cycles.
const LAYERS: &[&[&str]] = &[
    &["fsutil", "model"],
    &["ha-rules", "placement", "protocol"],
    &[
        "alerts",
        "backup-cipher",
        "consensus",
        "drbd",
        "hypervisor",
        "images",
        "mirror",
        "nbd",
        "network",
        "os-install",
        "rpc",
        "storage",
        "vm-import",
    ],
    &["backup", "ha-controller", "jobs", "metrics", "query"],
    &["agent", "api", "cli", "daemon", "disks", "guard", "master", "web"],
    &["cardume"],
];

fn layer(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&name))
}

/// A package and everything that a build of it compiles, without dev-dependencies. A crate of this repository is followed by
/// its directory.
fn dependencies(package: &str) -> Vec<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["tree", "--edges=normal,build", "--prefix=none", "--offline", "--locked", "--package", package])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn crates_depend_only_on_their_own_and_lower_layers() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let ours = ["crates", "testing"].map(|directory| format!("({}/", root.join(directory).display()));
    let mut violations = std::collections::BTreeSet::new();
    for entry in std::fs::read_dir(root.join("crates")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        // It builds the packages of the product and of the lab, and is part of neither.
        if name == "xtask" {
            continue;
        }
        let own = layer(&name).unwrap_or_else(|| panic!("the crate {name} is in no layer; add it to LAYERS"));
        let all = dependencies(&name);
        assert!(all[0].contains(&ours[0]), "the output of 'cargo tree' is not understood: {}", all[0]);
        for line in all.iter().filter(|line| ours.iter().any(|directory| line.contains(directory))) {
            let dependency = line.split(' ').next().unwrap();
            // The crates under testing/ are in no layer.
            if layer(dependency).is_none_or(|other| other > own) {
                violations.insert(format!("{name} depends on {dependency}"));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}
