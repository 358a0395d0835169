//! The scripts behind the Makefile's targets.

use std::process::Command;

#[test]
fn a_killed_run_continues_unless_the_build_or_the_seed_has_changed() {
    run_script("continuing.sh");
}

#[test]
fn benchmarks_replace_only_their_blocks_and_continue() {
    run_script("bench.sh");
}

#[test]
fn the_demo_installs_qemu_from_the_suite_of_its_installed_tools() {
    run_script("setup.sh");
}

fn run_script(name: &str) {
    let (project, here) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
    // The settings of the run that this test is part of must not reach the inner one.
    let kept = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
    let output = Command::new(format!("{here}/tests/{name}"))
        .arg(format!("{here}/../../scripts"))
        .current_dir(&project)
        .env_clear()
        .envs(kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
