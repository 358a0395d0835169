//! Tests of the binary alone. Cargo builds a package's binaries only for its integration tests, so the lab's tests
//! need this file.

#[test]
fn the_binary_prints_its_version() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_cardume")).arg("--version").output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && stdout.contains(env!("CARGO_PKG_VERSION")), "{stdout}");
}

#[test]
fn doctor_finds_a_missing_bridge_a_loopback_host_name_and_a_taken_port() {
    use nix::sched::{CloneFlags, unshare};

    // These namespaces belong to this thread and its children.
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS).unwrap();
    nix::unistd::sethostname("node01").unwrap();
    let _taken = std::net::TcpListener::bind(("0.0.0.0", protocol::wire::NODE_PORT)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("hosts"), "127.0.1.1 node01\n10.0.0.6 node02\n").unwrap();
    // An empty /dev has no KVM, whose probe can take seconds.
    let script = r#"mount --bind hosts /etc/hosts && mount -t tmpfs none /dev && exec "$@""#;
    let doctor = |options: &[&str]| {
        let output = std::process::Command::new("unshare")
            .args(["--mount", "--propagation=private", "sh", "-c", script, "sh", env!("CARGO_BIN_EXE_cardume")])
            .args(["doctor", "--state-dir=state", "node02"])
            .args(options)
            .current_dir(dir.path())
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let text = doctor(&[]);
    for line in [
        "warning  kvm     guests will be emulated",
        "error    bridge  there is no bridge br0",
        "error    host    the host name node01 resolves to the loopback address 127.0.1.1",
        "ok       name    node02 is 10.0.0.6",
        "error    ports   can't listen on 5081",
        "This machine is not ready.",
    ] {
        assert!(text.contains(line), "no '{line}' in:\n{text}");
    }
    let report: serde_json::Value = serde_json::from_str(&doctor(&["--witness", "--json"])).unwrap();
    let checks: Vec<&str> =
        report["checks"].as_array().unwrap().iter().map(|it| it["check"].as_str().unwrap()).collect();
    assert_eq!(checks, ["host", "name", "ports", "fsync", "clock"]);
    assert_eq!(report["status"], "error");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "a file was left behind");
}

#[test]
fn settings_are_read_as_people_write_them() {
    // A missing state directory ends the guard after its settings were read.
    let guard = |settings: &[(&str, &str)]| {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_cardume"))
            .args(["guard", "--state-dir=/dev/null/state", "--run-dir=/dev/null/run"])
            .envs(settings.iter().copied())
            .output()
            .unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    for settings in [
        &[("CARDUME_WATCHDOG", ""), ("CARDUME_LISTEN", ""), ("CARDUME_RESTRICTED_COMMANDS", " ")][..],
        &[("CARDUME_RAPI_OPEN_READS", "True"), ("CARDUME_LISTEN", "127.0.0.1\r"), ("CARDUME_LOG_FORMAT", "JSON")],
        &[("CARDUME_RAPI_OPEN_READS", "yes ")],
        &[("CARDUME_RAPI_OPEN_READS", "")],
    ] {
        let (code, errors) = guard(settings);
        assert!(code == Some(1) && errors.contains("can't run the guard"), "{settings:?}: {errors}");
    }
    for (name, value) in [("CARDUME_LISTEN", "node01"), ("CARDUME_RAPI_OPEN_READS", "perhaps")] {
        let (code, errors) = guard(&[(name, value)]);
        assert!(code == Some(2) && errors.contains(&format!("the variable {name} is invalid")), "{errors}");
    }
}

#[test]
fn help_lists_every_command_by_topic_and_explains_the_tools() {
    let help = |line: &str| {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_cardume")).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let overview = help("--help");
    let position =
        |name: &str| overview.find(&format!("\n  {name}  ")).unwrap_or_else(|| panic!("{name} has no topic"));
    for command in cardume::definition().get_subcommands().filter(|command| !command.is_hide_set()) {
        assert!((position("instance")..=position("prepare-shutdown")).contains(&position(command.get_name())));
    }
    assert!(help("help").contains("Virtual machines:\n  instance "));
    assert!(help("help instance").starts_with("Usage: cardume instance "));
    assert_eq!(help("help instance info -- vm1"), help("instance info --help"));
    assert!(help("help doctor").contains("Usage: cardume doctor"));
}
