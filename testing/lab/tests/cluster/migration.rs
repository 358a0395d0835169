//! Live migration. Whichever process or node is killed, exactly one guest remains, with all acknowledged writes.

use std::time::Instant;

use lab::Part;
use lab::probe::Continuity;
use lab::torture::{STEPS, Side};

use crate::support::*;

const ANSWERS: usize = 10;

/// What is killed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    SourceDaemon,
    DestinationDaemon,
    SourceDisks,
    DestinationDisks,
    SourceGuest,
    DestinationGuest,
    Source,
    Destination,
}

/// Returns a cluster with one responding guest.
fn with_guest() -> (Cluster, Continuity) {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip=10.0.0.10 -n node01:node02 vm1"));
    let guest = cluster.probe(ANSWERS);
    (cluster, guest)
}

#[test]
fn a_writing_guest_migrates_without_losing_writes() {
    let cluster = up(2, true);
    let [_, migration] = crate::getting_started::create_cluster(&cluster);
    let rest_of_the_page = migration.replace("web1", "vm1");
    let kernel = lab::Guests::find().unwrap().parameters();
    cluster.ok("node01", &format!("{ADD_MIRRORED} -H '{kernel}' --net 0:ip=10.0.0.10 -n node01:node02 vm1"));
    let guest = cluster.probe(ANSWERS);
    let mut writes = start_workload(&cluster, "node01");
    for (line, primary) in [
        (rest_of_the_page.as_str(), "node02"),
        ("gnt-instance migrate -f --non-live vm1", "node01"),
        ("gnt-node migrate -f node01", "node02"),
        ("gnt-instance migrate -f vm1", "node01"),
    ] {
        let output = cluster.ok("node01", line);
        assert!(!output.contains("dual-master"), "{output}");
        assert_eq!(cluster.nodes_running("vm1"), [primary], "after '{line}'");
        guest.wait(ANSWERS, WAIT_TIMEOUT).unwrap();
        writes = wait_for_writes(&cluster, writes);
    }
    let history = guest.finish();
    assert_eq!(history.violation(), None);
    println!("{} answers, {writes} writes, longest gap {:?}", history.0.len(), history.longest_gap());
    cluster.assert_on_disk("node01", "vm1", &history);
    cluster.stop_and_compare("node01", "vm1");
    cluster.assert_healthy("node01");
}

/// Kills each daemon, each QEMU and one disk process. `long` tries every victim at every step.
#[test]
fn an_interrupted_migration_ends_with_one_guest_and_needs_no_administrator() {
    let (cluster, guest) = with_guest();
    for (point, victim) in [
        ("node.quiesce.after", Victim::SourceDaemon),
        ("node.quiesce.after", Victim::SourceDisks),
        ("node.take_frames.after", Victim::DestinationDaemon),
        ("node.receive.after", Victim::DestinationGuest),
        ("node.receive.after", Victim::SourceGuest),
    ] {
        interrupt(&cluster, &guest, STEPS.into_iter().find(|step| step.0 == point).unwrap(), victim);
    }
    assert_no_write_lost(&cluster, guest);
}

/// Checks that no acknowledged write is missing from the guest's responses or its disks.
fn assert_no_write_lost(cluster: &Cluster, guest: Continuity) {
    guest.wait(ANSWERS, WAIT_TIMEOUT).unwrap();
    let history = guest.finish();
    assert_eq!(history.lost_write(), None);
    cluster.assert_on_disk(&cluster.nodes_running("vm1")[0], "vm1", &history);
    cluster.stop_and_compare("witness", "vm1");
    cluster.assert_healthy("witness");
}

/// Migrates the guest, kills the victim at a fault point, and checks the outcome.
fn interrupt(cluster: &Cluster, guest: &Continuity, (step, side): (&str, Side), victim: Victim) {
    println!("--- {victim:?} at {step}");
    cluster.wait_for_stable_daemons();
    let start = Instant::now();
    let nodes = cluster.nodes_running("vm1");
    let [source] = &*nodes else { panic!("the guest is on {nodes:?}") };
    let source = source.as_str();
    let destination = other_node(source);
    at_step(cluster, source, (step, side), || match victim {
        Victim::SourceDaemon => cluster.at(source).kill_daemon().unwrap(),
        Victim::DestinationDaemon => cluster.at(destination).kill_daemon().unwrap(),
        Victim::SourceDisks => cluster.at(source).kill_disks().unwrap(),
        Victim::DestinationDisks => cluster.at(destination).kill_disks().unwrap(),
        Victim::SourceGuest => kill_guest(cluster, source),
        Victim::DestinationGuest => kill_guest(cluster, destination),
        Victim::Source => cluster.kill(source).unwrap(),
        Victim::Destination => cluster.kill(destination).unwrap(),
    });
    if matches!(victim, Victim::Source | Victim::Destination) {
        let (gone, left) = if victim == Victim::Source { (source, destination) } else { (destination, source) };
        // Without operator action, the guest keeps running on the survivor or is taken over by it.
        eventually("the guest runs on the node that is left", || runs_on(cluster, left));
        cluster.start(gone).unwrap();
        for node in ["node01", "node02", "witness"] {
            cluster.wait_for_master(node);
        }
        cluster.wait_for_jobs("witness");
        assert!(runs_on(cluster, left), "the return of {gone} has changed something");
    }
    wait_for_recovery(cluster);
    guest.wait(1, WAIT_TIMEOUT).unwrap();
    let boots = guest.boots_since(start);
    println!("it answers after {:?} and {boots} boots", start.elapsed());
    if matches!(
        victim,
        Victim::SourceDaemon | Victim::DestinationDaemon | Victim::SourceDisks | Victim::DestinationDisks
    ) {
        assert_eq!(boots, 0, "the guest was restarted although its QEMU was not the victim");
    }
}

/// Migrates the guest away from `source`, calls `inject` at the fault point, and returns the command's output.
pub fn at_step(cluster: &Cluster, source: &str, (step, side): (&str, Side), inject: impl FnOnce()) -> String {
    let holder = match side {
        Side::Master => cluster.master("witness"),
        Side::Source => source.to_owned(),
        Side::Destination => other_node(source).to_owned(),
    };
    let hold = cluster.hold_at(&holder, step).unwrap();
    let mut migrating = cluster.at("witness").command(["gnt-instance", "migrate", "-f", "vm1"]).spawn().unwrap();
    assert!(hold.reached(WAIT_TIMEOUT, Some(&mut migrating)), "the migration ended without coming to {step}");
    inject();
    drop(hold);
    let ended = migrating.finish(2 * WAIT_TIMEOUT).unwrap();
    print!("{}{}", ended.stdout, ended.stderr);
    ended.stdout + &ended.stderr
}

fn runs_on(cluster: &Cluster, node: &str) -> bool {
    cluster.nodes_running("vm1") == [node] && cluster.status_of("witness", "vm1").as_deref() == Some("running")
}

/// Waits for an unaided recovery: the guest runs only on its primary node, and its replicas are in sync.
pub fn wait_for_recovery(cluster: &Cluster) {
    for node in ["node01", "node02", "witness"] {
        cluster.wait_for_master(node);
    }
    eventually("the guest runs on its primary node without operator action", || {
        cluster.wait_for_jobs("witness");
        runs_on(cluster, cluster.run("witness", "gnt-instance list --no-headers -o pnode vm1").stdout.trim())
    });
    cluster.wait_for_sync("witness");
}

/// Kills the guest's QEMU on a node, if there is one.
fn kill_guest(cluster: &Cluster, node: &str) {
    let node = cluster.at(node);
    if node.pid_of(&Part::named("vm1")).unwrap().is_some() {
        node.kill_guest("vm1").unwrap();
    }
}

mod long {
    use super::*;

    const GUESTS: [Victim; 2] = [Victim::SourceGuest, Victim::DestinationGuest];
    const NODES: [Victim; 2] = [Victim::Source, Victim::Destination];

    #[test]
    fn migrations_in_both_directions_are_submitted_at_once() {
        let cluster = formed(2, true);
        let placements = [("node01", ["vm1", "vm2", "vm3"]), ("node02", ["vm4", "vm5", "vm6"])];
        for (node, names) in placements {
            for name in names {
                cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n {node}:{} {name}", other_node(node)));
            }
        }
        cluster.wait_for_sync("node01");
        cluster.ok("node01", "for n in 1 4 2 5 3 6; do gnt-instance migrate -f --submit vm$n || exit; done");
        cluster.wait_for_jobs("node01");
        let jobs = cluster.table("node01", "job", "status,summary");
        assert!(jobs.iter().all(|job| job[0] == "success"), "{jobs:?}");
        for (node, names) in placements {
            eventually("the guests have changed places", || cluster.guests(other_node(node)) == names);
        }
    }

    #[test]
    fn a_guest_migrates_over_a_long_link_also_after_its_target_died_in_mid_stream() {
        let (cluster, guest) = with_guest();
        cluster.cut("node02", lab::Link::Replication, lab::LinkFault::Long(10)).unwrap();
        cluster.wait_for_sync("witness");
        at_step(&cluster, "node01", ("node.sending.begun", Side::Source), || kill_guest(&cluster, "node02"));
        wait_for_recovery(&cluster);
        assert_eq!(cluster.nodes_running("vm1"), ["node01"]);
        cluster.ok("witness", "gnt-instance migrate -f vm1");
        assert_eq!(cluster.nodes_running("vm1"), ["node02"]);
        assert_no_write_lost(&cluster, guest);
    }

    #[test]
    fn whenever_a_daemon_dies_the_guest_keeps_running() {
        at_steps(&STEPS, [Victim::SourceDaemon, Victim::DestinationDaemon]);
    }

    // Three steps per cluster, because after six crashes in ten minutes a guest is no longer restarted automatically.
    #[test]
    fn a_guest_that_dies_while_memory_is_sent_runs_once_afterwards() {
        at_steps(&STEPS[..3], GUESTS);
    }

    #[test]
    fn a_guest_that_dies_while_it_is_paused_runs_once_afterwards() {
        at_steps(&STEPS[3..6], GUESTS);
    }

    #[test]
    fn a_guest_that_dies_around_the_decision_runs_once_afterwards() {
        at_steps(&STEPS[6..], GUESTS);
    }

    #[test]
    fn a_node_that_dies_while_memory_is_sent_never_leaves_two_guests() {
        at_steps(&STEPS[..3], NODES);
    }

    #[test]
    fn a_node_that_dies_while_the_guest_is_paused_never_leaves_two_guests() {
        at_steps(&STEPS[3..6], NODES);
    }

    #[test]
    fn a_node_that_dies_around_the_decision_never_leaves_two_guests() {
        at_steps(&STEPS[6..], NODES);
    }

    #[test]
    fn a_disk_process_that_dies_early_in_a_migration_costs_no_boot() {
        at_steps(&STEPS[..5], [Victim::SourceDisks, Victim::DestinationDisks]);
    }

    #[test]
    fn a_disk_process_that_dies_around_the_decision_costs_no_boot() {
        at_steps(&STEPS[5..], [Victim::SourceDisks, Victim::DestinationDisks]);
    }

    /// The destination is never declared dead. It owns the guest, but has lost its memory.
    #[test]
    fn a_destination_that_restarts_after_the_decision_boots_the_guest_at_once() {
        let (cluster, guest) = with_guest();
        let output = at_step(&cluster, "node01", ("master.handover.after", Side::Master), || {
            cluster.kill("node02").unwrap();
            cluster.start("node02").unwrap();
        });
        // The error must name the lost memory. The ended run's disks are not served either, but that shows later.
        assert!(output.contains("its guest's memory is lost"), "{output}");
        guest.wait(1, WAIT_TIMEOUT).unwrap();
        assert_no_write_lost(&cluster, guest);
    }

    /// Kills each victim at each of these steps.
    fn at_steps(steps: &[(&str, Side)], victims: [Victim; 2]) {
        let (cluster, guest) = with_guest();
        for step in steps {
            for victim in victims {
                interrupt(&cluster, &guest, *step, victim);
            }
        }
        assert_no_write_lost(&cluster, guest);
    }
}
