//! Automatic failover. When a node dies or is partitioned, its guests run elsewhere, once, with all acknowledged
//! writes; a crashed guest is restarted. `cardume why` must report each decision and its evidence.

use lab::{Cable, Cut, Part};
use model::Happening;

use crate::support::*;
use crate::vigil::{Moment, Vigil, other};

/// Waits until a node has rejoined, its replicas are in sync, and it has dropped the guests that were taken over.
#[track_caller]
fn is_back(cluster: &Cluster, node: &str) {
    cluster.wait_for_master(node);
    cluster.wait_for_sync(node);
    eventually("no guest is left that is another node's", || cluster.homes("vm1").len() == 1);
}

#[test]
fn the_guest_of_a_node_that_dies_runs_elsewhere_and_the_node_comes_back_as_a_follower() {
    nodes_die(&["node02"]);
}

/// Kills these nodes in turn, each while it runs the guest.
fn nodes_die(homes: &[&str]) {
    let cluster = formed_for_failover(2, true);
    let mut vigil = Vigil::over_new_guest(&cluster, "node02");
    assert_eq!(cluster.master("witness"), "node01");

    for &home in homes {
        let survivor = other(home);
        let died = Moment::now();
        cluster.kill(home).unwrap();
        vigil.moved(survivor, died);
        assert_eq!(cluster.master("witness"), survivor);
        vigil.takeover_is_explained(home, survivor, died);
        assert_eq!(cluster.status_of(survivor, "vm1").as_deref(), Some("running"));
        vigil.is_sound();

        let started = Moment::now();
        cluster.start(home).unwrap();
        is_back(&cluster, home);
        assert_eq!(cluster.master(home), survivor);
        let joined =
            vigil.told(home, home, started, |what| matches!(what, Happening::NodeJoined { was_dead: true, .. }));
        assert!(joined.text.contains(home), "{}", joined.text);
        vigil.answers();
        let seen = vigil.runs.so_far();
        assert_eq!(seen.changes.iter().find(|change| change.running && change.at >= started.at), None);
    }
    vigil.is_sound();
    drop(vigil);
    cluster.stop_and_compare("witness", "vm1");
    cluster.assert_whole("witness");
}

#[test]
fn a_guest_that_is_cut_off_is_stopped_before_it_runs_elsewhere() {
    nodes_are_cut_off(&[false]);
}

/// Partitions the guest's node once per entry, which says whether its daemon also hangs. The first node is not the
/// master; the later ones are.
fn nodes_are_cut_off(daemon_hangs: &[bool]) {
    let cluster = formed_for_failover(2, true);
    let mut vigil = Vigil::over_new_guest(&cluster, "node02");

    for &hung in daemon_hangs {
        let home = vigil.home().expect("it runs");
        let survivor = other(&home);
        let cut = Moment::now();
        if hung {
            cluster.at(&home).stop_part(&Part::Daemon).unwrap();
        }
        cluster.cut(&home, Cable::Both, Cut::Both).unwrap();
        let ran = vigil.moved(survivor, cut);
        let stopped = vigil.runs.so_far().first("vm1", &home, false, cut.at).expect("it was stopped") - cut.at;
        println!("on {home}, hung: {hung}: stopped after {stopped:?}");
        assert!(stopped < ran, "it ran on {survivor} after {ran:?}, and was stopped on {home} after {stopped:?}");
        assert_eq!(cluster.master("witness"), survivor);
        vigil.takeover_is_explained(&home, survivor, cut);
        // The isolated node either has no master or gets no reply from it.
        assert!([1, 11].contains(&cluster.run(&home, "gnt-instance list").code()));

        cluster.heal(&home).unwrap();
        is_back(&cluster, &home);
        assert_eq!(cluster.master(&home), survivor);
        vigil.is_sound();
    }
    replication_alone(&cluster, &mut vigil);
    drop(vigil);
    cluster.stop_and_compare("witness", "vm1");
    cluster.assert_whole("witness");
}

/// Cuts only the replication link. Nothing moves; the peer is outdated and later resynchronised.
fn replication_alone(cluster: &Cluster, vigil: &mut Vigil<'_>) {
    let home = vigil.home().expect("it runs");
    let cut = Moment::now();
    cluster.cut(&home, Cable::Replication, Cut::Both).unwrap();
    eventually("the peer is outdated", || {
        cluster.disk_reports("witness").is_some_and(|disks| disks.iter().all(|disk| disk.in_sync == [home.as_str()]))
    });
    vigil.answers();
    let told = vigil.told("witness", "vm1", cut, |what| matches!(what, Happening::Outdated { .. }));
    assert!(told.text.contains(other(&home)), "{}", told.text);
    cluster.heal(&home).unwrap();
    cluster.wait_for_sync("witness");
    vigil.told("witness", "vm1", cut, |what| matches!(what, Happening::InSync { .. }));
    let moved = vigil.runs.so_far().changes.into_iter().find(|change| change.running && change.at >= cut.at);
    assert_eq!(moved, None);
    vigil.is_sound();
}

mod long {
    use std::time::Duration;

    use lab::{DiskFault, DiskFaults};

    use super::*;

    /// A standby is created while the node is suspected, and destroyed when the node responds before its lease expires.
    #[test]
    fn a_short_silence_moves_nothing_and_leaves_nothing_behind() {
        let cluster = formed(2, true);
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        cluster.cut("node02", Cable::Both, Cut::Both).unwrap();
        eventually("a standby is ready to take over", || cluster.places("vm1").unwrap() == ["node01", "node02"]);
        cluster.heal("node02").unwrap();
        eventually("the standby is destroyed", || cluster.places("vm1").unwrap() == ["node02"]);
        vigil.answers();
        vigil.is_sound();
        drop(vigil);
        cluster.wait_for_sync("witness");
        cluster.stop_and_compare("witness", "vm1");
        cluster.assert_whole("witness");
    }

    /// The first node is a follower; the second is also the master.
    #[test]
    fn the_guest_outlives_the_death_of_a_follower_and_then_of_the_master() {
        nodes_die(&["node02", "node01"]);
    }

    #[test]
    fn a_guest_that_is_cut_off_is_stopped_also_on_the_master_and_where_the_daemon_hangs() {
        nodes_are_cut_off(&[false, false, true]);
    }

    /// Any two of the three voters keep the cluster running, even if one of them is a distant witness.
    #[test]
    fn each_of_three_may_be_lost_in_turn_and_the_witness_may_be_far_away() {
        let cluster = formed_for_failover(2, true);
        cluster.cut("witness", Cable::Both, Cut::Long(25)).unwrap();
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        for gone in ["witness", "node02", "node01", "witness"] {
            let home = cluster.homes("vm1").remove(0);
            let died = Moment::now();
            cluster.kill(gone).unwrap();
            if gone == home {
                vigil.moved(other(&home), died);
            }
            vigil.answers();
            let left = if gone == "node01" { "node02" } else { "node01" };
            cluster.ok(left, "gnt-debug delay 0");
            cluster.start(gone).unwrap();
            is_back(&cluster, gone);
            vigil.is_sound();
        }
        drop(vigil);
        cluster.stop_and_compare("node01", "vm1");
        cluster.assert_whole("node01");
    }

    #[test]
    fn a_guest_that_crashes_is_restarted_and_moved_when_it_crashes_again_and_again() {
        let cluster = formed_for_failover(2, true);
        let mut vigil = Vigil::over_new_guest(&cluster, "node01");
        for home in ["node01", "node01", "node02"] {
            let before = vigil.home().expect("it runs");
            let crashed = Moment::now();
            cluster.at(&before).kill_guest("vm1").unwrap();
            vigil.moved(home, crashed);
            let told = vigil.told("witness", "vm1", crashed, |what| matches!(what, Happening::Crashed { .. }));
            assert!(told.text.contains(&before), "{}", told.text);
            println!("{}", told.text);
            cluster.wait_for_jobs("witness");
            vigil.is_sound();
        }
        // A requested shutdown does not count as a crash.
        let ended = Moment::now();
        cluster.ok("witness", "gnt-instance shutdown --timeout=0 vm1");
        cluster.wait_for_jobs("witness");
        let seen = vigil.runs.so_far();
        assert_eq!(seen.changes.iter().find(|change| change.running && change.at >= ended.at), None);
        assert_eq!(cluster.status_of("witness", "vm1").as_deref(), Some("ADMIN_down"));
        drop(vigil);
        cluster.assert_whole("witness");
    }

    /// The guest is assigned to a standby, but no process is left to resume it, and its node has no lease.
    #[test]
    fn a_guest_that_stands_ready_goes_on_though_guard_and_master_die_before_they_say_so() {
        let cluster = formed_for_failover(2, true);
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        let hold = cluster.hold_at("node01", "master.takeover.after").unwrap();
        let died = Moment::now();
        cluster.kill("node02").unwrap();
        assert!(hold.reached(PATIENCE, None), "node02 was not declared dead");
        cluster.at("node01").kill_guard().unwrap();
        cluster.at("node01").kill_daemon().unwrap();
        drop(hold);
        vigil.moved("node01", died);
        cluster.start("node02").unwrap();
        is_back(&cluster, "node02");
        vigil.is_sound();
        drop(vigil);
        cluster.assert_whole("witness");
    }

    #[test]
    fn a_takeover_that_the_other_node_does_not_survive_is_made_again_soon() {
        let cluster = formed_for_failover(2, true);
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        // The guest is assigned to node01, which dies before starting it.
        let hold = cluster.hold_at("node01", "master.takeover.after").unwrap();
        cluster.kill("node02").unwrap();
        assert!(hold.reached(PATIENCE, None), "node02 was not declared dead");
        cluster.kill("node01").unwrap();
        drop(hold);
        for node in ["node01", "node02"] {
            cluster.start(node).unwrap();
        }
        cluster.wait_for_master("witness");
        let back = Moment::now();
        vigil.answers();
        let home = vigil.home().expect("it runs");
        let ran = vigil.runs.so_far().first("vm1", &home, true, back.at).map(|at| at - back.at);
        println!("a master after both were dead; vm1 runs on {home} {ran:?} later");
        // `None` means that it was already running by then.
        assert!(ran.is_none_or(|ran| ran < Duration::from_secs(20)), "{ran:?}");
        vigil.is_sound();
    }

    #[test]
    fn a_fence_agent_shortens_the_wait_for_a_node_that_is_off_and_harms_none_that_is_on() {
        let cluster = formed_with_lease(10_000);
        let mut vigil = Vigil::over_new_guest(&cluster, "node02");
        cluster.ok("node01", "cardume ha fence node02 fence_lab port=node02 action=off");
        let died = Moment::now();
        cluster.kill("node02").unwrap();
        vigil.moved("node01", died);
        let is_death = |what: &Happening| matches!(what, Happening::NodeDead { .. });
        let told = vigil.told("node01", "node02", died, is_death).text;
        assert!(told.contains("fence_lab found it powered off"), "{told}");
        vigil.is_sound();
        cluster.start("node02").unwrap();
        is_back(&cluster, "node02");

        let cut = Moment::now();
        cluster.cut("node02", Cable::Both, Cut::Both).unwrap();
        let told = vigil.told("node01", "node02", cut, is_death).text;
        assert!(told.contains("its lease was not renewed"), "{told}");
        assert!(cluster.ok("node01", "cardume ha fence-test node02").contains("node02: on"));
    }

    /// The guest's node has lost its replica, and the other node returns without its unflushed writes.
    #[test]
    fn a_guest_whose_last_replica_lost_its_power_is_booted_there() {
        let cluster = formed_with_faulty_disks(2, true);
        let mut vigil = Vigil::over_new_guest(&cluster, "node01");
        let faults = DiskFaults { write: Some(DiskFault::Fails), only_replicas: true, ..DiskFaults::default() };
        cluster.set_disk("node01", faults).unwrap();
        eventually("the guest continues on the other node's replica", || {
            cluster.disk_reports("node01").is_some_and(|disks| disks[0].in_sync == ["node02"])
        });
        vigil.answers();
        let lost = Moment::now();
        cluster.kill("node02").unwrap();
        cluster.start("node02").unwrap();
        vigil.moved("node02", lost);
        let told = vigil.told("node01", "vm1", lost, |what| matches!(what, Happening::Crashed { .. })).text;
        assert!(told.contains("lacks its data"), "{told}");
        vigil.is_sound();
    }
}
