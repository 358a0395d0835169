//! A smoke test of the binary. Cargo builds a package's binaries only for its integration tests, so the lab's tests
//! need this file.

#[test]
fn the_binary_prints_its_version() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_cardume")).arg("--version").output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && stdout.contains(env!("CARGO_PKG_VERSION")), "{stdout}");
}
