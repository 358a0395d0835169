//! The cloud-init seed as QEMU has it, across moves. The guest's disk is empty, so it stays in its firmware.

use crate::support::*;

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";

/// Runs a command with the seed of the node's only QEMU as its input.
fn with_seed(cluster: &Cluster, node: &str, command: &str) -> String {
    let seed = "$(find /proc/[0-9]*/fd -lname '/memfd:secret*' -print -quit 2>/dev/null)";
    cluster.ok(node, &format!("{command} <{seed}"))
}

#[test]
fn the_seed_is_the_same_on_every_node_and_a_change_does_not_prevent_a_migration() {
    let cluster = formed(2, false);
    cluster.ok("node02", &format!("echo '{KEY} me' >/run/key.pub; printf '#!/bin/sh\\n: hush-1\\n' >/run/user-data"));
    let add = "cardume instance add -t drbd -s 8m -B memory=32 -H kvm:kernel_path= --no-install -n node02:node01 --net 0:ip=10.0.0.77";
    cluster.refused("node02", &format!("{add} nowhere"), 1, &["does not resolve", "--no-name-check"]);
    cluster.ok("node02", &format!("{add} --no-name-check --ssh-key /run/key.pub --user-data /run/user-data vm1"));
    cluster.ok("node01", "cardume instance startup vm1");
    let text = with_seed(&cluster, "node02", "tr -cd '\\n -~'");
    for part in ["local-hostname: \"vm1\"", KEY, "\"10.0.0.77/24\"", "#!/bin/sh\n: hush-1\n"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    let digest = with_seed(&cluster, "node02", "sha256sum");
    cluster.wait_for_sync("node01");
    cluster.ok("node01", "cardume instance migrate -f vm1");
    assert_eq!(with_seed(&cluster, "node01", "sha256sum"), digest);

    let info = cluster.ok("node01", "cardume instance info vm1");
    assert!(info.contains("user data: <redacted>") && info.contains("GxwdHh8g me"), "{info}");
    for node in ["node01", "node02"] {
        // The second pattern is the user data in Base64.
        let grep = "grep -rla -e hush-1 -e IyEvYmluL3NoCjogaHVzaC0x /var/lib/cardume /var/log/cardume /run/cardume";
        assert_eq!(cluster.run(node, grep).stdout, "", "on {node}");
    }

    cluster.ok("node01", "cardume instance modify --no-cloud-init --no-hotplug --net add vm1");
    cluster.ok("node01", "cardume instance migrate -f vm1");
    assert_eq!(with_seed(&cluster, "node02", "tr -d '\\0'"), "");
}
