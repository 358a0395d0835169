//! The cloud-init seed as QEMU has it, across moves. The guest's disk is empty, so it stays in its firmware.

use crate::support::*;

pub const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";

/// Runs a command with the seed of the node's only QEMU as its input.
fn with_seed(cluster: &Cluster, node: &str, command: &str) -> String {
    let seed = "$(find /proc/[0-9]*/fd -lname '/memfd:secret*' -print -quit 2>/dev/null)";
    cluster.ok(node, &format!("{command} <{seed}"))
}

const ADD_EMPTY: &str =
    "cardume instance add -t drbd -s 8m -B memory=32 -H kvm:kernel_path= --no-install --net 0:ip=10.0.0.77";

/// Starts vm1 with a key and user data.
fn start_vm1(cluster: &Cluster, nodes: &str) {
    cluster.ok("node02", &format!("echo '{KEY} me' >/run/key.pub; printf '#!/bin/sh\\n: hush-1\\n' >/run/user-data"));
    let settings = "--ssh-key /run/key.pub --user-data /run/user-data";
    cluster.ok("node02", &format!("{ADD_EMPTY} --no-name-check -n {nodes} {settings} vm1"));
    cluster.ok("node01", "cardume instance startup vm1");
}

#[test]
fn the_seed_is_the_same_on_every_node_and_a_change_does_not_prevent_a_migration() {
    let cluster = formed(2, false);
    cluster.refused("node02", &format!("{ADD_EMPTY} nowhere"), 1, &["does not resolve", "--no-name-check"]);
    start_vm1(&cluster, "node02:node01");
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
        let grep = "grep -rl -e hush-1 -e IyEvYmluL3NoCjogaHVzaC0x /var/lib/cardume /var/log/cardume /run/cardume";
        assert_eq!(cluster.run(node, grep).stdout, "", "on {node}");
    }

    cluster.ok("node01", "cardume instance modify --no-cloud-init --no-hotplug --net add vm1");
    cluster.ok("node01", "cardume instance migrate -f vm1");
    assert_eq!(with_seed(&cluster, "node02", "tr -d '\\0'"), "");
}

mod long {
    use super::*;

    #[test]
    fn a_new_master_gives_a_takeover_the_same_seed_after_the_cluster_key_was_replaced() {
        let cluster = formed_for_failover(2, true);
        start_vm1(&cluster, "node01:node02");
        let digest = with_seed(&cluster, "node01", "sha256sum");
        cluster.ok("node01", "cardume cluster renew-crypto --new-cluster-key");
        cluster.wait_for_sync("node01");
        cluster.kill("node01").unwrap();
        eventually("vm1 runs on node02", || {
            cluster.guests("node02") == ["vm1"] && cluster.status_of("node02", "vm1").as_deref() == Some("running")
        });
        assert_eq!(with_seed(&cluster, "node02", "sha256sum"), digest);
    }
}
