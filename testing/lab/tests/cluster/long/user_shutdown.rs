//! A real guest that powers itself off stays off.

use crate::support::*;

fn power_off(cluster: &Cluster) {
    cluster.probe(1).finish();
    cluster.ok("witness", "echo poweroff | gnt-instance console --exit-after-idle=1 vm1");
}

#[test]
fn a_guest_that_powers_itself_off_stays_off_and_one_that_crashes_does_not() {
    let cluster = formed_for_failover(2, true);
    let ok = |line: &str| cluster.ok("witness", line);
    let has_status = |status: &str| cluster.status_of("witness", "vm1").as_deref() == Some(status);
    let restarts = || ok("cardume why vm1").matches("stopped unexpectedly").count();
    ok(&format!("{ADD_MIRRORED} --net 0:ip=10.0.0.10 -n node02:node01 vm1"));
    assert!(ok("gnt-instance modify -H user_shutdown=true vm1 2>&1").contains("has no effect"));
    power_off(&cluster);
    eventually("the guest is restarted", || restarts() == 1 && has_status("running"));

    ok("gnt-cluster modify --user-shutdown=yes");
    power_off(&cluster);
    eventually("the instance is USER_down", || has_status("USER_down"));
    cluster.wait_for_jobs("witness");
    let columns = "admin_state,admin_state_source,disks_active";
    assert_eq!(cluster.table("witness", "instance", columns), [["down", "user", "N"]]);
    assert!(ok("cardume why vm1").contains("vm1 is stopped: its guest powered itself off"));
    assert!(!ok("gnt-cluster verify").contains("vm1"));

    cluster.kill("node02").unwrap();
    eventually("the node is declared dead", || ok("cardume why node02").contains("was declared dead"));
    cluster.start("node02").unwrap();
    eventually("the node is back", || has_status("USER_down"));
    // The replica on node02 is outdated, so the instance can't start there.
    ok("gnt-instance failover -f vm1");
    assert!(has_status("USER_down"));
    assert_eq!(cluster.nodes_running("vm1"), [""; 0]);

    // A shutdown on request is not the guest's own.
    ok("gnt-instance startup vm1");
    cluster.probe(1).finish();
    ok("gnt-instance reboot vm1");
    assert!(has_status("running"));
    cluster.ok("node01", "kill -KILL $(cut -d' ' -f1 /run/cardume/kvm/run-*/pid)");
    eventually("the guest is restarted after a crash", || restarts() == 2 && has_status("running"));
}
