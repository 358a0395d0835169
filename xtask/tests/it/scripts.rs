//! The scripts behind the Makefile's targets.

use std::process::Command;

#[test]
fn a_tier_runs_in_shards_and_continues_on_its_commit() {
    run_script("continuing.sh");
}

#[test]
fn a_kept_build_follows_the_content_of_any_clone() {
    run_script("checkout.sh");
}

#[test]
fn a_change_selects_the_tests_that_it_can_affect() {
    let filter = |file: &str| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/affected.sh");
        let output = Command::new("sh").args(["-c", r#"echo "$1" | "$0""#, script, file]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    for (file, selected, left_out) in [
        ("crates/disks/nbd/src/lib.rs", &["rdeps(=nbd)", "package(=lab)"][..], &["all()"][..]),
        ("crates/state/model/src/apply/tests/cluster.rs", &["rdeps(=model)"], &["all()"]),
        ("crates/control/jobs/tests/it/main.rs", &["package(=jobs)"], &["rdeps", "lab"]),
        ("crates/import/vm-import/tests/descriptors/a.vmx", &["package(=vm-import)", "package(=lab)"], &["rdeps"]),
        ("docs/reference/problems.md", &["xtask", "package(=query)"], &["rdeps", "lab"]),
        ("docs/start.md", &["test(/^getting_started::/)"], &["package(=lab)"]),
        ("Cargo.lock", &["all()"], &[]),
        ("crates/disks/removed/src/lib.rs", &["all()"], &[]),
    ] {
        let filter = filter(file);
        assert!(selected.iter().all(|part| filter.contains(part)), "{file}: {filter}");
        assert!(!left_out.iter().any(|part| filter.contains(part)), "{file}: {filter}");
    }
}

#[test]
fn benchmarks_replace_only_their_blocks_and_continue() {
    run_script("bench.sh");
}

#[test]
fn the_demo_installs_qemu_from_the_suite_of_its_installed_tools() {
    run_script("setup.sh");
}

#[test]
fn a_boot_loader_that_fails_on_one_disk_is_recorded_and_does_not_fail_apt() {
    run_script("boot_loader.sh");
}

#[test]
fn the_repository_gets_the_package_of_the_installer() {
    run_script("repository.sh");
}

fn run_script(name: &str) {
    let (project, here) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
    // The settings of the run that this test is part of must not reach the inner one.
    let kept = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
    let output = Command::new(format!("{here}/tests/{name}"))
        .arg(format!("{here}/../scripts"))
        .current_dir(&project)
        .env_clear()
        .envs(kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
