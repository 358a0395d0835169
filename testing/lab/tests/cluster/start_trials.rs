//! Each server tries whether it could start a guest. A failure is named and avoided, but forbids no takeover.

use crate::status::{wait_for_health, wait_for_problem};
use crate::support::*;

const QEMU: &str = "/usr/bin/qemu-system-x86_64";
/// An instance whose QEMU runs, but has nothing to boot.
const ADD_IDLE: &str = "cardume instance add -o noop -B memory=32 -H kvm:kernel_path=,initrd_path= --no-name-check --no-ip-check --no-nics";

#[test]
fn a_server_without_inodes_is_named_beforehand_and_takes_over_without_logs() {
    let cluster = formed_for_failover(2, true);
    let directories = "/var/log/cardume /var/lib/cardume/disks";
    let mount = "mkdir -p $dir && mount -t tmpfs -o size=64m,nr_inodes=100 small $dir";
    cluster.ok("node02", &format!("for dir in {directories}; do {mount}; done"));
    cluster.ok("node01", &format!("{ADD_IDLE} -t drbd -s 4m -n node01:node02 vm1"));
    cluster.wait_for_failover_readiness();
    cluster.wait_for_sync("node01");

    cluster.ok("node02", "cd /var/log/cardume && touch $(seq -f mail%g 92)");
    let words = "/var/log/cardume on node02 has used 9";
    eventually(words, || cluster.run("node01", "cardume status").stdout.contains(words));
    cluster.ok("node02", &format!("for dir in {directories}; do touch $(seq -f $dir/mail%g 100) || true; done"));
    for code in ["logs_failing", "start_failing"] {
        let problem = wait_for_problem(&cluster, "node01", code);
        assert!(problem.name == "node02" && problem.text.contains("No space left on device"), "{problem:?}");
    }
    let plan = cluster.ok("node01", "cardume ha plan node01");
    assert!(plan.contains("-> node02") && plan.contains("it may not start there"), "{plan}");

    cluster.kill("node01").unwrap();
    eventually("it runs on node02", || {
        cluster.guests("node02") == ["vm1"] && cluster.status_of("witness", "vm1").as_deref() == Some("running")
    });
    cluster.ok("node02", "test ! -e /var/log/cardume/instances/vm1.console");
}

#[test]
fn a_server_whose_qemu_does_not_start_is_passed_over_until_it_does() {
    let cluster = formed(3, false);
    cluster.ok("node01", &format!("{ADD_IDLE} -t diskless -B ha_unfenced=yes -n node01 vm1"));
    cluster.wait_for_failover_readiness();
    for (broken, other) in [("node02", "node03"), ("node03", "node02")] {
        cluster.ok(broken, &format!("mount --bind /bin/false {QEMU}"));
        let problem = wait_for_problem(&cluster, "node01", "start_failing");
        assert!(problem.name == broken && problem.text.contains("QEMU exited with status 1"), "{problem:?}");
        let plan = cluster.ok("node01", "cardume ha plan node01");
        assert!(plan.contains(&format!("-> {other}")) && !plan.contains("may not start"), "{plan}");
        cluster.ok(broken, &format!("umount -l {QEMU}"));
        wait_for_health(&cluster, "node01");

        // Two trials have run there.
        let left = "find /run/cardume /var/lib/cardume /var/log/cardume; ip -brief link; ps -eo args";
        eventually("nothing is left", || !cluster.ok(broken, left).contains("trial"));
        assert!(!cluster.daemon_log(broken).contains("start-trial"));
    }
    cluster.assert_healthy("node01");
}
