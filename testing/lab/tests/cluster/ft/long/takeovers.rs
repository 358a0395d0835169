//! Takeovers at every point of the checkpoint cycle, and the proof that their checks can fail.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use lab::ft::{Ask, Chain, Violation};
use lab::probe::RunWatch;
use lab::{Hold, Link, LinkFault};

use crate::ft::{Protected, formed_for_ft};
use crate::support::*;

/// The number of takeovers, unless `CARDUME_TEST_TAKEOVERS` is set.
const TAKEOVERS: usize = 50;
/// Where the sender is at the fault. `None` is wherever it happens to be.
const POINTS: [Option<&str>; 5] =
    [None, Some("ft-running"), Some("ft-paused"), Some("ft-in-transit"), Some("ft-stored")];
/// Several times as long as TCP backs off during a takeover.
const HUNG_CONNECTION_THRESHOLD: Duration = Duration::from_secs(45);

const MEMORY_BYTES: usize = 128 << 20;
const PAGE_BYTES: usize = 4096;

#[track_caller]
fn hold(cluster: &Cluster, node: &str, point: &str) -> Hold {
    let hold = cluster.hold_at(node, point).unwrap();
    assert!(hold.reached(WAIT_TIMEOUT, None), "{node} has not reached {point}");
    hold
}

/// Cuts a primary's power when the guest has written several times since its last checkpoint.
fn kill_after_writes(cluster: &Cluster, primary: &str) {
    let _hold = hold(cluster, primary, "ft-running");
    let written = || {
        let replicas = cluster.disk_reports(primary).unwrap().remove(0).replicas;
        replicas.into_iter().find(|replica| replica.node == primary).unwrap().report.unwrap().counters.written
    };
    for _ in 0..4 {
        let before = written();
        eventually("the guest writes", || written() > before);
    }
    cluster.kill_silently(primary).unwrap();
}

#[test]
fn every_power_failure_and_partition_is_a_resume_on_the_same_connections() {
    let count = std::env::var("CARDUME_TEST_TAKEOVERS").map_or(TAKEOVERS, |count| count.parse().expect("a number"));
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    let runs = RunWatch::start(&cluster).unwrap();
    for round in 0..count {
        // The periods are coprime, so 30 rounds have each combination of node, fault and point.
        let (point, is_partition) = (POINTS[round % POINTS.len()], round % 3 == 1);
        let fault = if is_partition { "partition" } else { "power failure" };
        println!("{}/{count}: {fault} at {}", round + 1, point.unwrap_or("any point"));
        let failed = vm.resume_after(|primary| {
            let _hold = point.map(|point| hold(&cluster, primary, point));
            if is_partition {
                cluster.cut(primary, Link::Both, LinkFault::Both).unwrap();
            } else {
                cluster.kill_silently(primary).unwrap();
            }
        });
        vm.check();
        if is_partition {
            cluster.heal(&failed).unwrap();
            vm.wait_for_protection();
        } else {
            vm.power_on(&failed);
        }
    }
    assert_eq!(runs.finish().double_runs, [""; 0]);
    cluster.stop_and_compare("witness", "vm1");
}

#[test]
fn without_held_frames_the_client_notices_the_takeover() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    // The client is lucky if no frame has left since the last stored checkpoint.
    for _ in 0..5 {
        let _switch = cluster.hold_at(&vm.field("pnode"), "ft-no-hold").unwrap();
        vm.check();
        let failed = vm.resume_after(|primary| {
            let _hold = hold(&cluster, primary, "ft-in-transit");
            cluster.kill_silently(primary).unwrap();
        });
        // The guest itself is sound, so only the old connection can be at fault.
        Chain::connect(&vm.guest).unwrap().ask(Ask::Check).unwrap();
        match vm.writer.wait(5, HUNG_CONNECTION_THRESHOLD) {
            Ok(_) => vm.power_on(&failed),
            Err(Violation::Revoked(_) | Violation::Connection(_)) => return,
            Err(violation) => panic!("{violation}"),
        }
    }
    panic!("the client has noticed nothing");
}

#[test]
fn without_the_rewind_the_disk_does_not_match_the_memory() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    println!("with the rewind");
    vm.resume_after(|primary| kill_after_writes(&cluster, primary));
    vm.power_on("node01");

    println!("without the rewind");
    let _switch = cluster.hold_at("node01", "ft-no-rewind").unwrap();
    vm.resume_after(|primary| kill_after_writes(&cluster, primary));
    let checked = vm.control.ask(Ask::Check);
    assert!(matches!(checked, Err(Violation::Disk(_))), "{checked:?}");
}

/// Copies the guest's memory out of a QEMU, in which it is the only writable data mapping of its size.
fn read_memory(pid: i32, memory: &mut [u8]) {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let start_of_memory = |line: &str| {
        let (start, end) = line.split_once(" rw-")?.0.split_once('-')?;
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).unwrap());
        (end - start == MEMORY_BYTES as u64).then_some(start)
    };
    let starts: Vec<u64> = maps.lines().filter_map(start_of_memory).collect();
    assert_eq!(starts.len(), 1, "{maps}");
    File::open(format!("/proc/{pid}/mem")).unwrap().read_exact_at(memory, starts[0]).unwrap();
}

/// Under TCG, QEMU can lose track of dirty pages when a session begins. A resumed guest may run for long without them.
#[test]
fn the_memory_of_the_standby_vm_equals_that_of_the_primary() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    // The buffers are touched in advance, to keep the pause below the sender's timeout.
    let (mut original, mut copy) = (vec![1; MEMORY_BYTES], vec![2; MEMORY_BYTES]);
    let primary = vm.qemu("node01").unwrap();
    for session in 1..=5 {
        println!("session {session}");
        vm.guest.set_ft(false).unwrap();
        // A missing page is sent when it changes again, so compare as early as possible.
        vm.guest.set_ft(true).unwrap();
        let paused = hold(&cluster, "node01", "ft-paused");
        read_memory(primary, &mut original);
        let stored = cluster.hold_at("node01", "ft-stored").unwrap();
        drop(paused);
        assert!(stored.reached(WAIT_TIMEOUT, None), "the checkpoint was not stored");

        let mut reported = Vec::new();
        eventually("the standby VM has loaded the same pages", || {
            read_memory(vm.qemu("node02").expect("a standby VM"), &mut copy);
            let pages = original.chunks(PAGE_BYTES).zip(copy.chunks(PAGE_BYTES)).enumerate();
            let differing = Vec::from_iter(pages.filter_map(|(page, (one, other))| (one != other).then_some(page)));
            if differing != reported {
                println!("  {} pages differ: {:x?}", differing.len(), &differing[..differing.len().min(16)]);
                reported = differing;
            }
            reported.is_empty()
        });
        drop(stored);
        vm.check();
    }
}

#[test]
fn a_guest_whose_qemu_is_killed_resumes_on_the_backup_node() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    // The primary is the master the first time, and the backup node the second time.
    for _ in 0..2 {
        vm.resume_after(|primary| cluster.at(primary).kill_guest("vm1").unwrap());
        vm.wait_for_protection();
    }
    cluster.stop_and_compare("witness", "vm1");
}

#[test]
fn a_power_failure_during_the_rewind_leads_to_a_boot_with_every_acknowledged_write() {
    let nodes = up_configured(2, true, |config| (config.private_qemu, config.faulty_disks) = (true, true));
    let cluster = form(nodes, &["--lease=3000"]);
    let vm = Protected::start(&cluster);
    let journal = cluster.probe(20);

    println!("failing node01, then node02 in its rewind");
    let (rewinding, fault) = (cluster.hold_at("node02", "ft-rewinding").unwrap(), Moment::now());
    kill_after_writes(&cluster, "node01");
    assert!(rewinding.reached(WAIT_TIMEOUT, None), "node02 does not rewind");
    cluster.kill_torn("node02", seed()).unwrap();
    for node in ["node02", "node01"] {
        cluster.start(node).unwrap();
    }

    eventually("the guest has booted", || journal.boots_since(fault.at) > 0);
    assert_ne!(vm.field("ft_takeover"), "resumed");
    vm.guest.wait_for_state("protected").unwrap();
    let history = journal.finish();
    assert_eq!(history.lost_write(), None);
    cluster.assert_on_disk(&vm.field("pnode"), "vm1", &history);
    cluster.stop_and_compare("witness", "vm1");
}

#[test]
fn a_third_replica_receives_the_rewind_and_becomes_the_next_backup_node() {
    // With five voters, a majority outlasts two failures.
    let cluster = form(up_configured(4, true, |config| config.private_qemu = true), &["--lease=3000"]);
    let mut vm = Protected::start(&cluster);
    cluster.ok("node01", "cardume disk add-replica vm1 node03");
    vm.wait_for_protection();

    vm.resume_after(|primary| kill_after_writes(&cluster, primary));
    vm.guest.wait_for_state("protected").unwrap();
    vm.check();
    // The guest now reads the replica that had no undo log at first.
    let failed = vm.survive_power_failure();

    for node in ["node01", &failed] {
        cluster.start(node).unwrap();
    }
    let is_in_sync = || cluster.disk_reports("witness").is_some_and(|disks| disks[0].in_sync.len() == 3);
    eventually("three replicas are in sync", is_in_sync);
    assert!(cluster.ok("witness", "cardume disk verify vm1").contains("are identical"));
}
