//! A guest that sleeps, or whose QEMU is out of reach, is named as such, and the advised command cures it.

use std::time::Instant;

use lab::Part;

use crate::status::{report, wait_for_health, wait_for_problem};
use crate::support::*;

/// Returns the first command that an advice quotes.
fn advised(advice: &str) -> &str {
    let command = &advice[advice.find("cardume ").unwrap()..];
    command.split('\'').next().unwrap()
}

#[test]
fn a_guest_that_sleeps_is_named_and_is_woken_by_a_startup_a_migration_and_a_shutdown() {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip={VM1} -n node01:node02 vm1"));
    let (guest, booted) = (cluster.probe(1), Instant::now());
    let send_to_sleep = |node: &str| {
        cluster.in_console(node, "vm1", "( (sleep 2; echo mem >/sys/power/state) &)", "&)");
        eventually("it sleeps", || cluster.status_of("node01", "vm1").as_deref() == Some("ERROR_asleep"));
    };
    send_to_sleep("node01");
    let problem = wait_for_problem(&cluster, "node01", "guest_paused");
    assert_eq!(problem.text, "vm1 has gone to sleep on node01.");
    assert!(cluster.ok("node01", "cardume why vm1").contains("has gone to sleep"));
    cluster.ok("node01", advised(&problem.advice));
    guest.wait(3, WAIT_TIMEOUT).unwrap();

    send_to_sleep("node01");
    cluster.ok("node01", "cardume instance migrate -f vm1");
    guest.wait(3, WAIT_TIMEOUT).unwrap();
    wait_for_health(&cluster, "node01");
    assert_eq!(guest.boots_since(booted), 0);

    send_to_sleep("node02");
    let output = cluster.ok("node01", "cardume instance shutdown vm1 2>&1");
    assert!(!output.contains("killed"), "{output}");
}

#[test]
fn a_guest_that_cannot_be_adopted_keeps_working_stays_fenced_and_is_ended_as_advised() {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip={VM1} -n node02:node01 vm1"));
    cluster.ok(
        "node01",
        &format!("{ADD} --no-nics --no-start --no-install --no-name-check --no-ip-check -n node02 local"),
    );
    cluster.ok("node01", "cardume instance startup --paused local");
    let (guest, node) = (cluster.probe(1), cluster.at("node02"));
    cluster.wait_for_failover_readiness();
    let pid = || node.pid_of(&Part::named("vm1")).unwrap();
    let first = pid().unwrap();

    // One guest loses its sockets, and the other its whole directory.
    let directory = r#"$(dirname $(grep -l '"instance": "vm1"' /run/cardume/kvm/*/spec.json))"#;
    cluster.ok("node02", &format!("find /run/cardume/kvm -type s -delete && rm -r {directory}"));
    node.kill_daemon().unwrap();
    eventually("both are named", || {
        let problems = report(&cluster, "node01").map(|report| report.problems).unwrap_or_default();
        assert!(problems.iter().all(|problem| problem.code != "guest_down"), "{problems:?}");
        problems.iter().filter(|problem| problem.code == "guest_unmanaged").count() == 2
    });
    assert!(!cluster.ok("node01", "cardume why vm1").contains("is gone"));
    cluster.fails("cardume instance startup local", &["cannot examine or control"]);
    cluster.fails("cardume instance migrate -f vm1", &["unmanaged"]);
    let said = cluster.ok("node01", "cardume instance shutdown local 2>&1");
    assert!(said.contains("could not be asked to shut down and was killed"), "{said}");
    assert_eq!(cluster.guests("node02"), ["vm1"]);

    // A new disk process recognises it, and the guard pauses it without a lease.
    cluster.wait_for_stable_daemons();
    node.kill_disks().unwrap();
    guest.wait(10, WAIT_TIMEOUT).unwrap();
    assert_eq!(pid(), Some(first));
    let is_stopped = || std::fs::read_to_string(format!("/proc/{first}/status")).unwrap().contains("State:\tT");
    for other in ["node01", "witness"] {
        cluster.kill(other).unwrap();
    }
    eventually("the guard has paused it", is_stopped);
    cluster.start("witness").unwrap();
    cluster.start("node01").unwrap();
    cluster.wait_for_master("node01");
    guest.wait(3, WAIT_TIMEOUT).unwrap();
    assert_eq!(pid(), Some(first));

    cluster.wait_for_sync("node01");
    cluster.ok("node01", advised(&wait_for_problem(&cluster, "node01", "guest_unmanaged").advice));
    assert!(cluster.guests("node02") == ["vm1"] && pid() != Some(first));
    wait_for_health(&cluster, "node01");
}

mod long {
    use super::*;

    #[test]
    fn a_guest_that_falls_asleep_after_the_power_button_still_shuts_down() {
        let cluster = formed(1, false);
        cluster.ok("node01", &format!("{ADD} --net 0:ip={VM1} -n node01 vm1"));
        cluster.probe(1);
        let doze = "killall -STOP cardume-guest; (sleep 4; echo mem >/sys/power/state; killall -CONT cardume-guest) &";
        cluster.in_console("node01", "vm1", &format!("({doze})"), "&)");
        let output = cluster.ok("node01", "cardume instance shutdown --timeout 60 vm1 2>&1");
        assert!(!output.contains("killed"), "{output}");
    }
}
