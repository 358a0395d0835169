//! `cardume setup`. Nodes in namespaces have their network already; [`emulated`] tests its changes.

mod emulated;

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::*;

/// The timeout for a command on an emulated machine.
pub const SLOW_TIMEOUT: Duration = Duration::from_secs(900);

/// Runs a shell line that must succeed on a terminal, answers each of its prompts, and returns its output.
#[track_caller]
pub fn converse(cluster: &Cluster, node: &str, line: &str, dialogue: &[(&str, &str)]) -> String {
    let mut terminal = cluster.at(node).command(["sh", "-c", line]).pty().unwrap();
    let mut output = String::new();
    for (prompt, answer) in dialogue {
        output += &terminal.read_until(prompt, SLOW_TIMEOUT).unwrap();
        terminal.write(format!("{}\n", answer.trim()).as_bytes()).unwrap();
    }
    let (status, rest) = terminal.finish(SLOW_TIMEOUT).unwrap();
    println!("{node}# {line}\n{output}{rest}");
    assert!(status.success(), "'{line}' on {node} failed");
    output + &rest
}

#[track_caller]
pub fn wait_for_ping(cluster: &Cluster, from: &str, target: &str) {
    eventually(&format!("{target} answers"), || {
        cluster.run(from, &format!("ping -c 1 -W 5 {target}")).status.success()
    });
}

pub fn reboot(cluster: &Cluster, node: &str) {
    println!("rebooting {node}");
    cluster.stop(node).unwrap();
    cluster.start(node).unwrap();
    cluster.wait_for_daemon(node).unwrap();
}

/// Runs `cardume setup --wait` without questions, and returns its terminal and its code.
pub fn wait_with_code(cluster: &Cluster, node: &str, options: &str) -> (lab::Pty, String) {
    cluster.wait_for_daemon(node).unwrap();
    let mut terminal =
        cluster.at(node).command(["sh", "-c", &format!("cardume setup --wait -f {options}")]).pty().unwrap();
    terminal.read_until("Code:", WAIT_TIMEOUT).unwrap();
    let code = terminal.read_until("\n", WAIT_TIMEOUT).unwrap().trim().to_owned();
    (terminal, code)
}

#[test]
fn a_waiting_machine_joins_by_its_code_and_gives_up_after_three_wrong_ones() {
    let cluster = up(2, false);
    cluster.wait_for_daemon("node01").unwrap();
    cluster.ok("node01", "cardume setup -f --user none --servers node02=10.0.0.6 -- --lease=8000");
    let admit = |code: &str| format!("echo {code} | cardume node admit 10.0.0.6");
    cluster.fails(&admit("0000-0000"), &["No machine waits"]);

    let (terminal, void) = wait_with_code(&cluster, "node02", "");
    cluster.fails(&admit("0000"), &["eight letters and digits"]);
    for words in ["2 more", "1 more", "has stopped waiting"] {
        cluster.fails(&admit("0000-0000"), &[words]);
    }
    let (status, output) = terminal.finish(WAIT_TIMEOUT).unwrap();
    assert!(!status.success() && output.contains("nothing was changed"), "{output}");

    // The job of the first command still waits for node02, with another token.
    let (terminal, code) = wait_with_code(&cluster, "node02", "");
    cluster.fails(&admit(&void), &["The code is wrong"]);
    let log = cluster.ok("node01", &admit(&code.to_lowercase()));
    assert!(log.contains("is now a node") && !log.contains("--token"), "{log}");
    let (status, output) = terminal.finish(WAIT_TIMEOUT).unwrap();
    assert!(status.success() && output.contains("node02 is a member of cluster01"), "{output}");
    cluster.fails(&admit(&code), &["is the node 'node02' already"]);
    assert!(cluster.ok("node02", "cardume setup --wait -f").contains("nothing to change"));
    assert!(!(cluster.ok("node01", "cardume audit") + &cluster.daemon_log("node01")).contains(&code.to_lowercase()));
}

#[test]
fn nothing_changes_before_the_consent_and_a_second_run_adds_only_what_is_missing() {
    let cluster = up(2, false);
    let setup = |options: &str| -> Value {
        let line = format!("echo 'correct horse' | cardume setup -f --json --user alice {options} -- --lease=5000");
        serde_json::from_str(&cluster.ok("node01", &line)).unwrap()
    };
    let plan = setup("--dry-run");
    assert_eq!(plan["answers"]["new_cluster"]["master_ip"], "10.0.0.20");
    assert!(plan["checks"].to_string().contains("the lease of 5000 ms"), "{plan}");
    cluster.refused("node01", "cardume setup", 13, &["--force"]);
    for (options, reason) in [
        ("--master-ip 10.0.0.6", "a machine answers"),
        ("--bridge br9", "left alone"),
        ("--password-file /dev/null", "is empty"),
        ("-- --lease=1", "--lease"),
    ] {
        cluster.fails(&format!("cardume setup -f {options}"), &["nothing was changed", reason]);
    }
    cluster.refused("node01", "cardume cluster info", 5, &[]);

    let line = |options: &str| format!("{} -f", setup(options)["result"]["join"]["node02"].as_str().unwrap());
    let mistyped = line("--servers node02=10.0.0.66");
    cluster.refused("node02", &mistyped, 1, &["and not 10.0.0.66"]);
    let corrected = line("--servers node02=10.0.0.6");
    cluster.refused("node02", &mistyped.replace("10.0.0.66", "10.0.0.6"), 12, &["not valid here"]);
    cluster.refused("node02", &corrected.replace("node02", "node03"), 1, &["is for node03"]);
    assert!(cluster.ok("node02", &corrected).contains("node02 is a member of cluster01"));
    assert!(cluster.ok("node02", &corrected).contains("nothing to change"));
    assert_eq!(setup("--servers node02=10.0.0.6")["steps"], json!([]));
    assert!(cluster.ok("node02", "cardume user list --owners --separator=:").contains("alice:admin:Y"));
    assert!(cluster.ok("node01", "cardume cluster info").contains("maxmem: 1024"));
    cluster.fails("cardume node add --join-minutes 0 node03", &["1 to 1440"]);
}
