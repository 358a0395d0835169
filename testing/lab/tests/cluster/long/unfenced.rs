//! Instances without mirrored disks, which only their node's lease keeps from running twice. Planned moves work as
//! usual, but a takeover requires that the node is fenced.

use std::time::Duration;

use lab::probe::RunWatch;
use lab::{Link, LinkFault};
use model::{Evidence, HistoryEvent};

use crate::monitor::GuestMonitor;
use crate::support::*;

/// The interval of the master's periodic sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

const ADD_SHARED: &str = "gnt-instance add -t sharedfile -s 128m -o busybox+default -B memory=128";

#[test]
fn an_instance_on_shared_storage_moves_and_is_taken_over_only_after_fencing() {
    let cluster = formed_with_shared_storage(2, true);
    let mut monitor = GuestMonitor::create_with(&cluster, "node02", &format!("{ADD_SHARED} -n node02"));

    // Planned moves: live migration, then failover.
    cluster.ok("node01", "gnt-instance migrate -f vm1");
    // Restart the monitor, because the migration had two processes, one of them paused.
    monitor.runs = RunWatch::start(&cluster).unwrap();
    assert_eq!(monitor.current_node().as_deref(), Some("node01"));
    monitor.assert_sound();
    let moved = Moment::now();
    cluster.ok("node01", "gnt-instance failover -f vm1");
    monitor.wait_for_restart_on("node02", moved);
    monitor.assert_sound();

    // Without fencing, the instance stays down until an operator confirms that its node is off.
    let died = Moment::now();
    cluster.kill("node02").unwrap();
    let event = monitor.wait_for_event("node01", "vm1", died, |what| matches!(what, HistoryEvent::NotTakenOver { .. }));
    assert!(event.text.contains("neither a fence agent nor a watchdog"), "{}", event.text);
    cluster.fails("gnt-instance failover -f vm1", &["may still run on node 'node02'", "--ignore-consistency"]);
    cluster.ok("node01", "gnt-instance failover -f --ignore-consistency vm1");
    monitor.wait_for_restart_on("node01", died);
    monitor.assert_sound();
    cluster.start("node02").unwrap();
    cluster.wait_for_master("node02");
    cluster.wait_for_arming("node01").unwrap();
    // An exempt node is never declared dead.
    cluster.wait_for_exempt("node01", &[]);
    // If node02 has confirmed no lease round since its boot, the next master begins with a grace period (L11).
    cluster.ok("node01", "cardume ha set --grace 0");

    // With a fence agent the instance is taken over, even from a running but partitioned node.
    for node in ["node01", "node02"] {
        cluster.ok("node01", &format!("cardume ha fence {node} fence_lab port={node} action=off"));
    }
    let tested = cluster.ok("node01", "cardume ha fence-test");
    assert_eq!(tested, "node01: on, says fence_lab on node02\nnode02: on, says fence_lab on node01\n");
    let primary = monitor.current_node().expect("it runs");
    let (survivor, cut) = (other_node(&primary), Moment::now());
    cluster.cut(&primary, Link::Both, LinkFault::Both).unwrap();
    let took = monitor.wait_for_restart_on(survivor, cut);
    assert!(took < SWEEP_INTERVAL, "it was found by chance, after {took:?}");
    let off = monitor.wait_for_event(survivor, &primary, cut, |what| matches!(what, HistoryEvent::NodeOff { .. }));
    assert!(
        matches!(&off.record.what, HistoryEvent::NodeOff { evidence: Evidence::Fenced { agent }, .. } if agent == "fence_lab")
    );
    println!("{}", off.text);
    monitor.assert_sound();
}

/// A file stands in for the watchdog, and a process for an NFS server that retains the dead node's lock.
#[test]
fn a_takeover_counts_on_the_watchdog_after_a_restart_and_waits_for_the_lock() {
    let cluster = up_configured(2, true, |config| config.daemon.push("--watchdog=/run/watchdog".into()));
    cluster.ok("node02", "touch /run/watchdog");
    let cluster = form(cluster, &["--lease=10000", "--shared-file-storage-dir=/srv/ganeti/shared-file-storage"]);
    let ok = |line: &str| cluster.ok("node01", line);
    eventually("the watchdog is known", || ok("cardume ha status").contains("watchdog, 10 s"));
    cluster.wait_for_arming("node01").unwrap();
    ok("gnt-instance add -t sharedfile -s 16m -o none --no-install --no-nics -B memory=128 -n node02 --no-start vm1");
    ok("gnt-instance startup vm1");

    let changes = || cluster.daemon_log("node01").matches("watchdog has changed").count();
    let before = changes();
    let guard = cluster.at("node02").pid_of(&lab::Part::Guard).unwrap().expect("it has a guard");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(guard), nix::sys::signal::Signal::SIGTERM).unwrap();
    eventually("the next guard has a lease", || {
        cluster.daemon_log("node02").matches("this node has a lease").count() >= 2
    });
    assert_eq!(changes(), before);

    // QEMU locks byte 101 of an image that it writes to.
    let lock = "import fcntl, glob, time; f = open(glob.glob('/srv/ganeti/shared-file-storage/vm1/*')[0]); \
                fcntl.lockf(f, fcntl.LOCK_SH, 1, 101); print('held', flush=True); time.sleep(600)";
    let mut server = cluster.at("witness").command(["/usr/bin/python3", "-c", lock]).pty().unwrap();
    server.read_until("held", WAIT_TIMEOUT).unwrap();
    cluster.kill("node02").unwrap();
    eventually("three starts have met the lock", || {
        cluster.daemon_log("node01").matches("is still locked").count() >= 3
    });
    drop(server);
    eventually("it runs on node01", || cluster.status_of("node01", "vm1").as_deref() == Some("running"));
    let why = ok("cardume why vm1");
    assert!(!why.contains("lock") && cluster.nodes_running("vm1") == ["node01"], "{why}");
}
