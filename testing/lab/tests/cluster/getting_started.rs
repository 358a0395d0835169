//! Runs the `cardume` commands of `docs/start.md`, whose names and addresses are those of a lab.

use crate::support::*;

const PAGE: &str = include_str!("../../../../docs/start.md");

/// Added to `cluster init`: a lease that tolerates a busy machine, and replicas that fit on the one disk of all nodes.
const TEST_OPTIONS: &str = "--lease=5000 -D drbd:sparse=yes";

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

/// Runs the commands that create the cluster. Returns the next steps as two shell lines: the creation of web1, and its
/// migration.
pub fn create_cluster(cluster: &Cluster) -> [String; 2] {
    let commands = commands();
    let position = |start: &str| commands.iter().position(|command| command.starts_with(start)).unwrap();
    let (creation, migration) = (position("cardume instance add"), position("cardume instance migrate"));
    for command in &commands[..creation] {
        if command.starts_with("cardume cluster init") {
            cluster.ok("node01", &format!("{command} {TEST_OPTIONS}"));
        } else if command.starts_with("cardume node add") {
            add_node(cluster, command);
            if command.ends_with(" witness") {
                cluster.wait_for_voters("node01", 3).unwrap();
                cluster.wait_for_arming("node01").unwrap();
            }
        } else {
            cluster.ok("node01", command);
        }
    }
    [&commands[creation..migration], &commands[migration..position("cardume backup")]]
        .map(|commands| commands.join(" && "))
}

#[test]
fn the_pages_backup_commands_ask_about_the_host_key_and_print_the_recovery_sheet() {
    let cluster = formed(1, false);
    lab::Nas::start(&cluster).unwrap();
    let rest = Vec::from_iter(commands().into_iter().skip_while(|command| !command.starts_with("cardume backup")));
    let rest = rest.join(" && ").replace("backup@nas.example.com", "nas@10.0.0.100");
    let line = format!("cd /run && cp {}/password . && {rest}", lab::Nas::DIRECTORY);
    let mut shell = cluster.at("node01").command(["sh", "-c", &line]).pty().unwrap();
    assert!(shell.read_until("y/[n]", WAIT_TIMEOUT).unwrap().contains("SHA256:"));
    shell.write(b"y\n").unwrap();
    let (status, output) = shell.finish(WAIT_TIMEOUT).unwrap();
    assert!(status.success() && output.contains("nightly"), "{output}");
    assert!(output.contains(cluster.ok("node01", "cat /run/backup.key").trim()), "{output}");
}
