//! Runs the `cardume` commands of `docs/start.md`, whose names and addresses are those of a lab.

use crate::support::*;

const PAGE: &str = include_str!("../../../../docs/start.md");

/// Added to `cluster init`: a lease that tolerates a busy machine, and a quicker boot.
const TEST_OPTIONS: &str = "--lease=5000 -H 'kvm:kernel_args=ro quiet nopti'";

/// The `cardume` commands in the page's `sh` blocks, without comments.
fn commands() -> Vec<String> {
    let page = PAGE.replace("\\\n", " ");
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let lines = blocks.flat_map(str::lines).filter(|line| line.starts_with("cardume "));
    lines.map(|line| line.split(" #").next().unwrap().trim().to_owned()).collect()
}

/// Runs `node add`, and the line that it prints on the new node.
fn add_node(cluster: &Cluster, command: &str) {
    let mut adding = cluster.at("node01").command(command.split_whitespace()).pty().unwrap();
    adding.read_until("cardume join ", WAIT_TIMEOUT).unwrap();
    let arguments = adding.read_until("\n", WAIT_TIMEOUT).unwrap();
    cluster.ok(command.rsplit(' ').next().unwrap(), &format!("cardume join {}", arguments.trim()));
    let (status, output) = adding.finish(WAIT_TIMEOUT).unwrap();
    assert!(status.success(), "'{command}' failed:\n{output}");
}

/// Follows the page until vm1 has booted on node01. Returns the rest, from its migration on, as one shell line.
pub fn run_until_migration() -> (Cluster, String) {
    let commands = commands();
    let migration = commands.iter().position(|command| command.starts_with("cardume instance migrate")).unwrap();
    let cluster = up(2, true);
    for command in &commands[..migration] {
        if command.starts_with("cardume cluster init") {
            cluster.ok("node01", &format!("{command} {TEST_OPTIONS}"));
        } else if command.starts_with("cardume node add") {
            add_node(&cluster, command);
            if command.ends_with(" witness") {
                cluster.wait_for_voters("node01", 3).unwrap();
                cluster.wait_for_arming("node01").unwrap();
            }
        } else if let Some(instance) = command.strip_prefix("cardume instance console ") {
            // Waits for the guest's shell, and leaves with Ctrl-].
            cluster.in_console("node01", instance, "uname", "Linux");
        } else {
            cluster.ok("node01", command);
        }
    }
    (cluster, commands[migration..].join(" && "))
}
