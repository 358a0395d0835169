//! Emulated nodes: one with systemd and one without.

use std::time::Duration;

use lab::{Config, Emulated, Link, LinkFault, Node};

use crate::support::*;

/// Runs a shell command that must succeed and returns its output.
#[track_caller]
fn ok(node: &Node, line: &str) -> String {
    let output = node.exec(["sh", "-c", line]).unwrap();
    assert!(output.status.success(), "'{line}' on {}:\n{}{}", node.name, output.stdout, output.stderr);
    output.stdout
}

fn reaches(node: &Node, address: &str) -> bool {
    node.exec(["ping", "-c1", "-W2", address]).unwrap().status.success()
}

#[test]
fn emulated_nodes_have_their_own_disks_links_and_power() {
    let lab = up_in(exclusive(), Config { emulated: Some(Emulated::default()), ..config() });
    let [one, two] = ["node01", "node02"].map(|name| lab.node(name).unwrap());
    assert_eq!([ok(&one, "cat /proc/1/comm"), ok(&two, "cat /proc/1/comm")], ["systemd\n", "lab-node\n"]);

    // Commands work as on any other node.
    let said = two.command(["sh", "-c", "cat; echo \"$WORD's\" >&2; exit 3"]).input("to it").env("WORD", "it").output();
    let said = said.unwrap();
    assert_eq!((said.code(), said.stdout.as_str(), said.stderr.as_str()), (3, "to it", "it's\n"));

    // So do link faults, and the lab can still reach an isolated machine.
    assert!(reaches(&one, "node02") && reaches(&one, "10.1.0.6") && reaches(&lab.client().unwrap(), "10.0.0.6"));
    lab.cut("node02", Link::Public, LinkFault::Both).unwrap();
    assert!(!reaches(&one, "node02") && reaches(&one, "10.1.0.6"));
    assert_eq!(ok(&two, "hostname"), "node02\n");
    lab.heal("node02").unwrap();
    eventually("node02 is reachable again", || reaches(&one, "node02"));

    // A power failure loses unsynced writes and nothing else.
    for node in [&one, &two] {
        ok(
            node,
            "vgcreate xenvg /dev/vdb && lvcreate --yes -Wn -Zn -L 8m -n disk xenvg && echo written >/dev/xenvg/disk",
        );
        ok(node, "echo kept >/root/kept; sync; echo lost >/root/lost");
        lab.kill(&node.name).unwrap();
        lab.start(&node.name).unwrap();
        assert_eq!(
            ok(node, "head -c 8 /dev/xenvg/disk; cat /root/kept /root/lost 2>/dev/null || true"),
            "written\nkept\n"
        );
        ok(node, "echo late >/root/late");
        lab.stop(&node.name).unwrap();
        lab.start(&node.name).unwrap();
        let output = node.command(["cat", "/root/late"]).timeout(Duration::from_secs(60)).output().unwrap();
        assert_eq!(output.stdout, "late\n");
    }
}
