//! Live migration: a guest goes to another node while it runs, and whatever dies on the way there is one of it afterwards,
//! with everything that it had acknowledged.

use std::time::Instant;

use lab::Part;
use lab::probe::Continuity;
use lab::torture::{STEPS, Side};

use crate::support::*;
use crate::vigil::other;

const VM1: [u8; 4] = [10, 0, 0, 10];
const ANSWERS: usize = 10;

/// What is ended.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    SourceDaemon,
    DestinationDaemon,
    SourceGuest,
    DestinationGuest,
    Source,
    Destination,
}

/// A cluster with one guest that works.
fn with_guest() -> (Cluster, Continuity) {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip=10.0.0.10 -n node01:node02 vm1"));
    let guest = Continuity::start(&cluster.client().unwrap(), VM1.into()).unwrap();
    guest.wait(ANSWERS, PATIENCE).unwrap();
    (cluster, guest)
}

#[test]
fn a_guest_that_writes_goes_on_elsewhere_with_all_that_it_wrote() {
    let (cluster, rest_of_the_page) = crate::getting_started::run_until_migration();
    let guest = Continuity::start(&cluster.client().unwrap(), VM1.into()).unwrap();
    guest.wait(ANSWERS, PATIENCE).unwrap();
    cluster.in_console("node01", "vm1", "cardume-guest work &", "work &");
    let mut writes = still_works(&cluster, VM1.into(), 0);
    for (line, home) in [
        (rest_of_the_page.as_str(), "node02"),
        ("gnt-instance migrate -f --non-live vm1", "node01"),
        ("gnt-node migrate -f node01", "node02"),
        ("gnt-instance migrate -f vm1", "node01"),
    ] {
        let said = cluster.ok("node01", line);
        assert!(!said.contains("dual-master"), "{said}");
        assert_eq!(cluster.homes("vm1"), [home], "after '{line}'");
        guest.wait(ANSWERS, PATIENCE).unwrap();
        writes = still_works(&cluster, VM1.into(), writes);
    }
    let history = guest.finish();
    assert_eq!(history.broken(), None);
    println!("{} answers, {writes} writes, longest gap {:?}", history.0.len(), history.longest_gap());
    cluster.assert_on_disk("node01", "vm1", &history);
    cluster.stop_and_compare("node01", "vm1");
    cluster.assert_whole("node01");
}

/// One daemon and one QEMU die; `long` has every victim at every step.
#[test]
fn an_interrupted_migration_ends_with_one_guest_and_needs_no_administrator() {
    let (cluster, guest) = with_guest();
    for (point, victim) in
        [("node.quiesce.after", Victim::SourceDaemon), ("node.receive.after", Victim::DestinationGuest)]
    {
        interrupt(&cluster, &guest, STEPS.into_iter().find(|step| step.0 == point).unwrap(), victim);
    }
    finish(&cluster, guest);
}

/// Nothing that was acknowledged is missing, neither from what it said nor from its disks.
fn finish(cluster: &Cluster, guest: Continuity) {
    guest.wait(ANSWERS, PATIENCE).unwrap();
    let history = guest.finish();
    assert_eq!(history.forgotten(), None);
    cluster.assert_on_disk(&cluster.homes("vm1")[0], "vm1", &history);
    cluster.stop_and_compare("witness", "vm1");
    cluster.assert_whole("witness");
}

/// Migrates the guest, ends something when the migration has come to a step, and looks what became of it.
fn interrupt(cluster: &Cluster, guest: &Continuity, (step, side): (&str, Side), victim: Victim) {
    println!("--- {victim:?} at {step}");
    cluster.wait_for_stable_daemons();
    let begun = Instant::now();
    let homes = cluster.homes("vm1");
    let [source] = &*homes else { panic!("the guest is on {homes:?}") };
    let source = source.as_str();
    let destination = other(source);
    at_step(cluster, source, (step, side), || match victim {
        Victim::SourceDaemon => cluster.at(source).kill_daemon().unwrap(),
        Victim::DestinationDaemon => cluster.at(destination).kill_daemon().unwrap(),
        Victim::SourceGuest => kill_guest(cluster, source),
        Victim::DestinationGuest => kill_guest(cluster, destination),
        Victim::Source => cluster.kill(source).unwrap(),
        Victim::Destination => cluster.kill(destination).unwrap(),
    });
    if matches!(victim, Victim::Source | Victim::Destination) {
        let (gone, left) = if victim == Victim::Source { (source, destination) } else { (destination, source) };
        // Nobody has to do anything: it runs on, or is taken over by the node that is left.
        eventually("the guest runs on the node that is left", || runs_on(cluster, left));
        cluster.start(gone).unwrap();
        for node in ["node01", "node02", "witness"] {
            cluster.wait_for_master(node);
        }
        cluster.wait_for_jobs("witness");
        assert!(runs_on(cluster, left), "the return of {gone} has changed something");
    }
    wait_for_recovery(cluster);
    guest.wait(1, PATIENCE).unwrap();
    let boots = guest.boots_since(begun);
    println!("it answers after {:?} and {boots} boots", begun.elapsed());
    if matches!(victim, Victim::SourceDaemon | Victim::DestinationDaemon) {
        assert_eq!(boots, 0, "the guest was restarted for the death of a daemon");
    }
}

/// Migrates the guest away from `source`, does something when the migration has come to that step, and waits for its end.
/// Returns what the command has written.
pub fn at_step(cluster: &Cluster, source: &str, (step, side): (&str, Side), strike: impl FnOnce()) -> String {
    let holder = match side {
        Side::Master => cluster.master("witness"),
        Side::Source => source.to_owned(),
        Side::Destination => other(source).to_owned(),
    };
    let hold = cluster.hold_at(&holder, step).unwrap();
    let mut migrating = cluster.at("witness").command(["gnt-instance", "migrate", "-f", "vm1"]).spawn().unwrap();
    assert!(hold.reached(PATIENCE, Some(&mut migrating)), "the migration ended without coming to {step}");
    strike();
    drop(hold);
    let ended = migrating.finish(2 * PATIENCE).unwrap();
    print!("{}{}", ended.stdout, ended.stderr);
    ended.stdout + &ended.stderr
}

fn runs_on(cluster: &Cluster, node: &str) -> bool {
    cluster.homes("vm1") == [node] && cluster.status_of("witness", "vm1").as_deref() == Some("running")
}

/// Waits until the cluster, by itself, runs the guest on its primary node and nowhere else, with its replicas in sync.
pub fn wait_for_recovery(cluster: &Cluster) {
    for node in ["node01", "node02", "witness"] {
        cluster.wait_for_master(node);
    }
    eventually("the guest runs on its primary node, though nobody typed anything", || {
        cluster.wait_for_jobs("witness");
        runs_on(cluster, cluster.run("witness", "gnt-instance list --no-headers -o pnode vm1").stdout.trim())
    });
    cluster.wait_for_sync("witness");
}

/// Kills the QEMU of a node, if there is one.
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
    fn whenever_a_daemon_dies_the_guest_keeps_running() {
        at_steps(&STEPS, [Victim::SourceDaemon, Victim::DestinationDaemon]);
    }

    // Three steps to a cluster: after six crashes in ten minutes a guest is rightly left to an administrator.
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
    fn a_node_that_dies_while_the_guest_stands_still_never_leaves_two_guests() {
        at_steps(&STEPS[3..6], NODES);
    }

    #[test]
    fn a_node_that_dies_around_the_decision_never_leaves_two_guests() {
        at_steps(&STEPS[6..], NODES);
    }

    /// Nobody declares it dead, and it has the guest, but not the guest's memory any more.
    #[test]
    fn a_destination_that_restarts_after_the_decision_boots_the_guest_at_once() {
        let (cluster, guest) = with_guest();
        let said = at_step(&cluster, "node01", ("master.handover.after", Side::Master), || {
            cluster.kill("node02").unwrap();
            cluster.start("node02").unwrap();
        });
        // And not that its disks are not served: they are not, for a run that is over, but that takes a while to say.
        assert!(said.contains("its guest's memory is lost"), "{said}");
        guest.wait(1, PATIENCE).unwrap();
        finish(&cluster, guest);
    }

    /// At each of these steps each of the victims is ended.
    fn at_steps(steps: &[(&str, Side)], victims: [Victim; 2]) {
        let (cluster, guest) = with_guest();
        for step in steps {
            for victim in victims {
                interrupt(&cluster, &guest, *step, victim);
            }
        }
        finish(&cluster, guest);
    }
}
