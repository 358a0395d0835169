//! `make test-long` and `make test-emulated` continue an interrupted run.

use std::process::Command;

#[test]
fn a_killed_run_continues_unless_the_build_or_the_seed_has_changed() {
    let (project, here) = (tempfile::tempdir().unwrap(), env!("CARGO_MANIFEST_DIR"));
    // The settings of the run that this test is part of must not reach the inner one.
    let kept = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
    let output = Command::new(format!("{here}/tests/continuing.sh"))
        .arg(format!("{here}/../../scripts"))
        .current_dir(&project)
        .env_clear()
        .envs(kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
