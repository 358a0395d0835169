//! Automatic failover. When a node dies or is partitioned, its guests run elsewhere, once, with all acknowledged
//! writes; a crashed guest is restarted. `cardume why` must report each decision and its evidence.

use lab::{Link, LinkFault, Part};
use model::HistoryEvent;

use crate::monitor::GuestMonitor;
use crate::support::*;

/// Waits until a node has rejoined, its replicas are in sync, and it has dropped the guests that were taken over.
#[track_caller]
fn wait_for_rejoin(cluster: &Cluster, node: &str) {
    cluster.wait_for_master(node);
    cluster.wait_for_sync(node);
    eventually("no guest is left that is another node's", || cluster.nodes_running("vm1").len() == 1);
}

#[test]
fn the_guest_of_a_node_that_dies_runs_elsewhere_and_the_node_comes_back_as_a_follower() {
    kill_nodes_in_turn(&["node02"]);
}

/// Kills these nodes in turn, each while it runs the guest.
fn kill_nodes_in_turn(primaries: &[&str]) {
    let cluster = formed_for_failover(2, true);
    let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
    assert_eq!(cluster.master("witness"), "node01");

    for &primary in primaries {
        let survivor = other_node(primary);
        let died = Moment::now();
        cluster.kill(primary).unwrap();
        monitor.wait_for_restart_on(survivor, died);
        assert_eq!(cluster.master("witness"), survivor);
        monitor.assert_takeover_is_explained(primary, survivor, died);
        assert_eq!(cluster.status_of(survivor, "vm1").as_deref(), Some("running"));
        monitor.assert_sound();

        let started = Moment::now();
        cluster.start(primary).unwrap();
        wait_for_rejoin(&cluster, primary);
        assert_eq!(cluster.master(primary), survivor);
        let joined = monitor.wait_for_event(primary, primary, started, |what| {
            matches!(what, HistoryEvent::NodeJoined { was_dead: true, .. })
        });
        assert!(joined.text.contains(primary), "{}", joined.text);
        monitor.wait_for_responses();
        let seen = monitor.runs.snapshot();
        assert_eq!(seen.changes.iter().find(|change| change.running && change.at >= started.at), None);
    }
    monitor.assert_sound();
    drop(monitor);
    cluster.stop_and_compare("witness", "vm1");
    cluster.assert_healthy("witness");
}

#[test]
fn a_partitioned_guest_is_paused_before_it_runs_elsewhere() {
    partition_nodes_in_turn(&[false]);
}

/// Partitions the guest's node once per entry (true: its daemon also hangs). Only the first node is not the master.
fn partition_nodes_in_turn(daemon_hangs: &[bool]) {
    let cluster = formed_for_failover(2, true);
    let mut monitor = GuestMonitor::create_guest(&cluster, "node02");

    for &hung in daemon_hangs {
        let primary = monitor.current_node().expect("it runs");
        let survivor = other_node(&primary);
        let cut = Moment::now();
        if hung {
            cluster.at(&primary).stop_part(&Part::Daemon).unwrap();
        }
        cluster.cut(&primary, Link::Both, LinkFault::Both).unwrap();
        let ran = monitor.wait_for_restart_on(survivor, cut);
        let stopped = monitor.runs.snapshot().first("vm1", &primary, false, cut.at).expect("it was stopped") - cut.at;
        println!("on {primary}, hung: {hung}: stopped after {stopped:?}");
        assert!(stopped < ran, "it ran on {survivor} after {ran:?}, and was stopped on {primary} after {stopped:?}");
        assert_eq!(cluster.master("witness"), survivor);
        monitor.assert_takeover_is_explained(&primary, survivor, cut);
        // The isolated node either has no master or gets no reply from it.
        assert!([1, 11].contains(&cluster.run(&primary, "gnt-instance list").code()));

        cluster.heal(&primary).unwrap();
        wait_for_rejoin(&cluster, &primary);
        assert_eq!(cluster.master(&primary), survivor);
        monitor.assert_sound();
    }
    cut_replication_only(&cluster, &mut monitor);
    drop(monitor);
    cluster.stop_and_compare("witness", "vm1");
    cluster.assert_healthy("witness");
}

/// Cuts only the replication link. Nothing moves; the peer is outdated and later resynchronised.
fn cut_replication_only(cluster: &Cluster, monitor: &mut GuestMonitor<'_>) {
    let primary = monitor.current_node().expect("it runs");
    cluster.ok("witness", "cardume cluster modify -D drbd:fallback=no");
    let cut = Moment::now();
    cluster.cut(&primary, Link::Replication, LinkFault::Both).unwrap();
    eventually("the peer is outdated", || {
        cluster.disk_reports("witness").is_some_and(|disks| disks.iter().all(|disk| disk.in_sync == [primary.as_str()]))
    });
    monitor.wait_for_responses();
    let event = monitor.wait_for_event("witness", "vm1", cut, |what| matches!(what, HistoryEvent::Outdated { .. }));
    assert!(event.text.contains(other_node(&primary)), "{}", event.text);
    cluster.heal(&primary).unwrap();
    cluster.wait_for_sync("witness");
    monitor.wait_for_event("witness", "vm1", cut, |what| matches!(what, HistoryEvent::InSync { .. }));
    let moved = monitor.runs.snapshot().changes.into_iter().find(|change| change.running && change.at >= cut.at);
    assert_eq!(moved, None);
    monitor.assert_sound();
}

mod long {
    use std::time::Duration;

    use lab::{DiskFault, DiskFaults};

    use super::*;

    /// A standby is created while the node is suspected, and destroyed when the node responds before its lease expires.
    #[test]
    fn a_short_silence_moves_nothing_and_leaves_nothing_behind() {
        let cluster = formed(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        cluster.cut("node02", Link::Both, LinkFault::Both).unwrap();
        eventually("a standby is ready to take over", || cluster.nodes_with_vm("vm1").unwrap() == ["node01", "node02"]);
        cluster.heal("node02").unwrap();
        eventually("the standby is destroyed", || cluster.nodes_with_vm("vm1").unwrap() == ["node02"]);
        monitor.wait_for_responses();
        monitor.assert_sound();
        drop(monitor);
        cluster.wait_for_sync("witness");
        cluster.stop_and_compare("witness", "vm1");
        cluster.assert_healthy("witness");
    }

    /// A second creation would replace the taps of the first.
    #[test]
    fn the_master_completes_its_own_standby_vm_after_the_call_has_timed_out() {
        let cluster = formed_for_failover(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        let [built, created] =
            ["node.machine.built", "node.stand_by.after"].map(|point| cluster.hold_at("node01", point).unwrap());
        let died = Moment::now();
        cluster.kill("node02").unwrap();
        eventually("the call times out", || cluster.daemon_log("node01").contains("could not create a standby VM"));
        drop(built);
        assert!(created.reached(WAIT_TIMEOUT, None), "the creation was abandoned");
        drop(created);
        monitor.wait_for_restart_on("node01", died);
        monitor.wait_for_responses();
        monitor.assert_sound();
    }

    /// The first node is a follower; the second is also the master.
    #[test]
    fn the_guest_outlives_the_death_of_a_follower_and_then_of_the_master() {
        kill_nodes_in_turn(&["node02", "node01"]);
    }

    #[test]
    fn a_partitioned_guest_is_paused_also_on_the_master_and_with_a_hung_daemon() {
        partition_nodes_in_turn(&[false, false, true]);
    }

    /// Any two of the three voters keep the cluster running, even if one of them is a distant witness.
    #[test]
    fn each_of_three_may_be_lost_in_turn_and_the_witness_may_be_far_away() {
        let cluster = formed_for_failover(2, true);
        cluster.cut("witness", Link::Both, LinkFault::Long(25)).unwrap();
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        for gone in ["witness", "node02", "node01", "witness"] {
            let primary = cluster.nodes_running("vm1").remove(0);
            let died = Moment::now();
            cluster.kill(gone).unwrap();
            if gone == primary {
                monitor.wait_for_restart_on(other_node(&primary), died);
            }
            monitor.wait_for_responses();
            let left = if gone == "node01" { "node02" } else { "node01" };
            cluster.ok(left, "gnt-debug delay 0");
            cluster.start(gone).unwrap();
            wait_for_rejoin(&cluster, gone);
            monitor.assert_sound();
        }
        drop(monitor);
        cluster.stop_and_compare("node01", "vm1");
        cluster.assert_healthy("node01");
    }

    #[test]
    fn a_guest_that_crashes_is_restarted_and_moved_when_it_crashes_again_and_again() {
        let cluster = formed_for_failover(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node01");
        for primary in ["node01", "node01", "node02"] {
            let before = monitor.current_node().expect("it runs");
            let crashed = Moment::now();
            cluster.at(&before).kill_guest("vm1").unwrap();
            monitor.wait_for_restart_on(primary, crashed);
            let event =
                monitor.wait_for_event("witness", "vm1", crashed, |what| matches!(what, HistoryEvent::Crashed { .. }));
            assert!(event.text.contains(&before), "{}", event.text);
            println!("{}", event.text);
            cluster.wait_for_jobs("witness");
            monitor.assert_sound();
        }
        // A requested shutdown does not count as a crash.
        let ended = Moment::now();
        cluster.ok("witness", "gnt-instance shutdown --timeout=0 vm1");
        cluster.wait_for_jobs("witness");
        let seen = monitor.runs.snapshot();
        assert_eq!(seen.changes.iter().find(|change| change.running && change.at >= ended.at), None);
        assert_eq!(cluster.status_of("witness", "vm1").as_deref(), Some("ADMIN_down"));
        drop(monitor);
        cluster.assert_healthy("witness");
    }

    /// The guest is assigned to a standby, but no process is left to resume it, and its node has no lease.
    #[test]
    fn a_standby_starts_although_guard_and_master_die_before_resuming_it() {
        let cluster = formed_for_failover(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        let hold = cluster.hold_at("node01", "master.takeover.after").unwrap();
        let died = Moment::now();
        cluster.kill("node02").unwrap();
        assert!(hold.reached(WAIT_TIMEOUT, None), "node02 was not declared dead");
        cluster.at("node01").kill_guard().unwrap();
        cluster.at("node01").kill_daemon().unwrap();
        drop(hold);
        monitor.wait_for_restart_on("node01", died);
        cluster.start("node02").unwrap();
        wait_for_rejoin(&cluster, "node02");
        monitor.assert_sound();
        drop(monitor);
        cluster.assert_healthy("witness");
    }

    #[test]
    fn a_takeover_is_retried_soon_after_its_target_dies() {
        let cluster = formed_for_failover(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        // The guest is assigned to node01, which dies before starting it.
        let hold = cluster.hold_at("node01", "master.takeover.after").unwrap();
        cluster.kill("node02").unwrap();
        assert!(hold.reached(WAIT_TIMEOUT, None), "node02 was not declared dead");
        cluster.kill("node01").unwrap();
        drop(hold);
        for node in ["node01", "node02"] {
            cluster.start(node).unwrap();
        }
        cluster.wait_for_master("witness");
        let back = Moment::now();
        monitor.wait_for_responses();
        let primary = monitor.current_node().expect("it runs");
        let ran = monitor.runs.snapshot().first("vm1", &primary, true, back.at).map(|at| at - back.at);
        println!("a master after both were dead; vm1 runs on {primary} {ran:?} later");
        // `None` means that it was already running by then.
        assert!(ran.is_none_or(|ran| ran < Duration::from_secs(20)), "{ran:?}");
        monitor.assert_sound();
    }

    #[test]
    fn a_fence_agent_shortens_the_wait_for_a_node_that_is_off_and_harms_none_that_is_on() {
        let cluster = form(up(2, true), &["--lease=10000"]);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node02");
        cluster.ok("node01", "cardume ha fence node02 fence_lab port=node02 action=off");
        // The installation can slow the Raft log so much that the master hands its role over. After an election, the
        // lease may expire before the new master suspects node02 and asks the fence agent.
        if cluster.master("witness") != "node01" {
            cluster.ok("node01", "cardume cluster master-failover");
        }
        let died = Moment::now();
        cluster.kill("node02").unwrap();
        monitor.wait_for_restart_on("node01", died);
        let is_death = |what: &HistoryEvent| matches!(what, HistoryEvent::NodeDead { .. });
        let event = monitor.wait_for_event("node01", "node02", died, is_death).text;
        assert!(event.contains("fence_lab found it powered off"), "{event}");
        monitor.assert_sound();
        cluster.start("node02").unwrap();
        wait_for_rejoin(&cluster, "node02");

        let cut = Moment::now();
        cluster.cut("node02", Link::Both, LinkFault::Both).unwrap();
        let event = monitor.wait_for_event("node01", "node02", cut, is_death).text;
        assert!(event.contains("its lease was not renewed"), "{event}");
        assert!(cluster.ok("node01", "cardume ha fence-test node02").contains("node02: on"));
    }

    /// The guest's node has lost its replica, and the other node returns without its unflushed writes.
    #[test]
    fn a_guest_whose_last_replica_lost_its_power_is_booted_there() {
        let cluster = formed_with_faulty_disks(2, true);
        let mut monitor = GuestMonitor::create_guest(&cluster, "node01");
        let faults = DiskFaults { write: Some(DiskFault::Fails), only_replicas: true, ..DiskFaults::default() };
        cluster.set_disk("node01", faults).unwrap();
        eventually("the guest continues on the other node's replica", || {
            cluster.disk_reports("node01").is_some_and(|disks| disks[0].in_sync == ["node02"])
        });
        monitor.wait_for_responses();
        let lost = Moment::now();
        cluster.kill("node02").unwrap();
        cluster.start("node02").unwrap();
        monitor.wait_for_restart_on("node02", lost);
        let event =
            monitor.wait_for_event("node01", "vm1", lost, |what| matches!(what, HistoryEvent::Crashed { .. })).text;
        assert!(event.contains("lacks its data"), "{event}");
        monitor.assert_sound();
    }
}
