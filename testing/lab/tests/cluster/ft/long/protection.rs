//! Protection ends when it must, without harm to any guest, and returns by itself.

use std::net::Ipv4Addr;
use std::time::Duration;

use lab::ft::{Ask, Guest};
use lab::probe::RunWatch;
use lab::{DiskFault, DiskFaults, Link, LinkFault, Part};
use model::ft::Reason;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::backups::{SHARED, add_target};
use crate::ft::{Protected, formed_for_ft, vm1};
use crate::hardware::hotplug;
use crate::status::{wait_for_end, wait_for_problem};
use crate::support::*;

const PROBLEM: &str = "ft_unprotected";
/// A loose bound, for a busy host. `cardume bench ft` measures the stall.
const STALL_THRESHOLD: Duration = Duration::from_secs(10);

impl Protected<'_> {
    /// Returns the PID of the standby VM. Each session has its own.
    fn standby(&self) -> Option<i32> {
        self.qemu(other_node(&self.field("pnode")))
    }

    /// Does something that ends the session, and waits until a new one protects the guest.
    #[track_caller]
    fn interrupt<T>(&mut self, what: &str, action: impl FnOnce() -> T) {
        println!("{what}");
        let old = ["node01", "node02"].map(|node| self.qemu(node));
        action();
        eventually("there is a new standby VM", || self.standby().is_some_and(|pid| !old.contains(&Some(pid))));
        self.wait_for_protection();
    }

    /// Does something that the session must outlast.
    #[track_caller]
    fn outlast<T>(&mut self, what: &str, action: impl FnOnce() -> T) {
        println!("{what}");
        let standby = self.standby();
        action();
        self.check();
        assert_eq!((self.field("ft_state").as_str(), self.standby()), ("protected", standby));
    }
}

#[test]
fn it_returns_after_each_operation() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    let (guest, run) = (vm.guest, |line: &str| cluster.ok("node01", line));
    vm.interrupt("migration", || run("cardume instance migrate -f vm1"));
    for (role, node) in [("primary", "node02"), ("backup", "node01")] {
        println!("maintenance of the {role} node");
        cluster.ok("witness", &format!("cardume node maintenance on {node}"));
        eventually("the node has no VM", || vm.qemu(node).is_none());
        vm.check();
        vm.interrupt("its end", || cluster.ok("witness", &format!("cardume node maintenance off {node}")));
    }
    vm.interrupt("a new NIC", || hotplug(&cluster, "--net add"));
    vm.interrupt("a new disk", || hotplug(&cluster, "--disk add:size=16m"));
    vm.interrupt("a larger disk", || run("cardume instance grow-disk vm1 0 32m"));
    vm.interrupt("ft=off and ft=on", || [false, true].map(|on| guest.set_ft(on).unwrap()));

    add_target(&cluster, &format!("{SHARED}/nas"));
    vm.outlast("a snapshot", || run("cardume snapshot create vm1 before"));
    vm.outlast("a backup", || run("cardume backup run vm1"));

    println!("a takeover after all that");
    let failed = vm.survive_power_failure();
    vm.power_on(&failed);
    vm.outlast("a backup after the rewind", || run("cardume backup run vm1"));
    assert!(run("cardume backup verify").contains("2 backup(s) are intact"));

    println!("shutdown");
    let output = run("cardume instance shutdown vm1 2>&1");
    assert!(!output.contains("was killed"), "{output}");
    assert_eq!(vm.field("ft_state"), "off");
    assert!(run("cardume disk verify vm1").contains("identical"));
    cluster.assert_healthy("node01");
}

#[test]
fn it_outlasts_a_daemon_and_returns_after_the_loss_of_a_disk_process_or_the_standby_vm() {
    // The lease outlasts the restart of a daemon on a busy host.
    let cluster = form(up_configured(2, true, |config| config.private_qemu = true), &["--lease=10000"]);
    let mut vm = Protected::start(&cluster);
    vm.interrupt("the standby VM is killed", || cluster.at("node02").kill_guest("vm1").unwrap());
    for node in ["node01", "node02"] {
        vm.interrupt(&format!("the disk process of {node} is killed"), || cluster.at(node).kill_disks().unwrap());
    }
    // These come last, so that the takeover uses an adopted standby VM.
    for node in ["node01", "node02"] {
        vm.outlast(&format!("the daemon of {node} is killed"), || {
            cluster.at(node).kill_daemon().unwrap();
            cluster.wait_for_master(node);
            cluster.wait_for_stable_daemons();
        });
    }
    assert_eq!(vm.survive_power_failure(), "node01");
}

#[test]
fn it_returns_after_the_upgrade_of_each_node() {
    // The lease outlasts the restart of a guard on a busy host.
    let cluster = form(up_configured(2, true, |config| config.private_qemu = true), &["--lease=10000"]);
    let mut vm = Protected::start(&cluster);
    let qemu = vm.qemu("node01");
    for node in ["node02", "node01"] {
        let pid = |part: &Part| cluster.at(node).pid_of(part).unwrap();
        let old = [Part::Guard, Part::Daemon, Part::Disks].map(|part| (pid(&part).expect("it runs"), part));
        // A guard that runs another file also replaces the disk process.
        cluster.ok(node, "b=$(realpath $(command -v cardume)); cp $b /run/new && mount --bind /run/new $b");
        vm.interrupt(&format!("{node} is upgraded"), || {
            kill(Pid::from_raw(old[0].0), Signal::SIGTERM).unwrap();
            for (old, part) in &old {
                eventually(&format!("{part} is replaced"), || pid(part).is_some_and(|new| new != *old));
            }
        });
    }
    assert_eq!(vm.qemu("node01"), qemu);
    assert_eq!(vm.survive_power_failure(), "node01");
}

#[test]
fn a_guest_outlives_a_disk_error_on_either_node_and_is_protected_after_the_repair() {
    let nodes = up_configured(2, true, |config| (config.private_qemu, config.faulty_disks) = (true, true));
    let cluster = form(nodes, &["--lease=5000"]);
    let mut vm = Protected::start(&cluster);
    let broken = DiskFaults { write: Some(DiskFault::Fails), only_replicas: true, ..DiskFaults::default() };
    let fail_disk = |node: &str| {
        println!("the disk of {node} fails");
        cluster.set_disk(node, broken).unwrap();
        eventually("its replica is outdated", || {
            cluster.disk_reports("node01").is_some_and(|disks| disks[0].in_sync == [other_node(node)])
        });
    };
    let replace_disk = |node: &str, option: &str| {
        cluster.set_disk(node, DiskFaults::default()).unwrap();
        cluster.ok("node01", &format!("cardume instance replace-disks {option} vm1"));
    };

    fail_disk("node02");
    vm.guest.wait_for_state("unprotected").unwrap();
    vm.check();
    vm.interrupt("it is replaced", || replace_disk("node02", "-s"));

    // A session needs only the backup node's replica (F2).
    fail_disk("node01");
    vm.check();
    replace_disk("node01", "-p");
    vm.wait_for_protection();
    assert!(cluster.ok("node01", "cardume disk verify vm1").contains("identical"));
    assert_eq!(vm.survive_power_failure(), "node01");
}

#[test]
fn the_late_stop_of_a_migration_source_spares_the_tap_of_the_new_standby_vm() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    let [stop, stopped, built] = ["node.stop.before", "node.stop.after", "node.machine.built"]
        .map(|point| cluster.hold_at("node01", point).unwrap());
    cluster.submit("cardume instance migrate --submit -f vm1");
    assert!(stop.reached(WAIT_TIMEOUT, None), "the source is not told to stop");
    // As a first `Stop` would, whose reply is lost.
    cluster.at("node01").kill_guest("vm1").unwrap();
    assert!(built.reached(WAIT_TIMEOUT, None), "node01 creates no standby VM");

    drop(stop);
    assert!(stopped.reached(WAIT_TIMEOUT, None), "the stop waits for the standby VM");
    let links = cluster.ok("node01", "ip -brief link");
    assert!(links.lines().any(|link| link.starts_with("gnt")), "{links}");
    drop((stopped, built));
    vm.wait_for_protection();
    assert_eq!(vm.survive_power_failure(), "node02");
}

#[test]
fn the_loss_of_the_backup_node_or_the_witness_costs_only_the_protection() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    for node in ["node02", "witness"] {
        println!("{node} fails");
        cluster.kill_silently(node).unwrap();
        vm.guest.wait_for_state("unprotected").unwrap();
        let stall = vm.writer.longest_wait().unwrap();
        assert!(stall < STALL_THRESHOLD, "the client has waited for {stall:?}");
        assert_eq!(wait_for_problem(&cluster, "node01", PROBLEM).name, "vm1");
        vm.power_on(node);
        wait_for_end(&cluster, "node01", PROBLEM);
    }
    assert_eq!(vm.survive_power_failure(), "node01");
}

#[test]
fn the_hung_standby_vm_of_an_idle_guest_is_replaced() {
    let cluster = formed_for_ft();
    let guest = vm1(&cluster);
    guest.create().unwrap();
    guest.set_ft(true).unwrap();
    let standby = cluster.at("node02").pid_of(&Part::named("vm1")).unwrap().unwrap();
    kill(Pid::from_raw(standby), Signal::SIGSTOP).unwrap();
    eventually("it is protected again", || cluster.ok("node01", "cardume why vm1").contains("was interrupted at"));
}

#[test]
fn no_process_grows_with_the_number_of_checkpoints() {
    /// Each reply needs a checkpoint.
    const REPLIES: u64 = 1000;
    const MAX_KIB_PER_REPLY: u64 = 16;
    let cluster = formed_for_ft();
    let guest = vm1(&cluster);
    let mut client = guest.create().unwrap();
    guest.set_ft(true).unwrap();
    let parts =
        ["node01", "node02"].map(|node| [Part::named("vm1"), Part::Daemon, Part::Disks].map(|part| (node, part)));
    let resident_kib = |(node, part): &(&str, Part)| -> u64 {
        let pid = cluster.at(node).pid_of(part).unwrap().unwrap();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1).unwrap().parse().unwrap()
    };
    let [before, after] = [REPLIES / 10, REPLIES].map(|replies| {
        for _ in 0..replies {
            client.ask(Ask::Ping).unwrap();
        }
        Vec::from_iter(parts.iter().flatten().map(resident_kib))
    });
    assert_eq!(guest.field("ft_state").unwrap(), "protected");
    for ((part, before), after) in parts.iter().flatten().zip(before).zip(after) {
        println!("{part:?}: {before} KiB, then {after} KiB");
        assert!(after < before + REPLIES * MAX_KIB_PER_REPLY, "{part:?} has grown");
    }
}

#[test]
fn checkpoints_follow_replication_to_the_primary_network_and_back() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    vm.interrupt("the link fails", || cluster.cut("node02", Link::Replication, LinkFault::Both).unwrap());
    vm.interrupt("the link returns", || cluster.heal("node02").unwrap());
    let connections = || cluster.ok("node01", "ss -Htn state established dst 10.0.0.0/24 dport = :5082");
    eventually("nothing is replicated on the primary network", || connections().trim().is_empty());
}

#[test]
fn a_guest_that_outruns_the_link_loses_its_protection_and_harms_no_other() {
    let cluster = formed_for_ft();
    let neighbour = Guest { lab: &cluster, name: "vm2", address: Ipv4Addr::new(10, 0, 0, 11) };
    let neighbour = neighbour.create().unwrap().watch(Ask::Write).unwrap();
    let mut vm = Protected::start(&cluster);
    let runs = RunWatch::start(&cluster).unwrap();
    let in_sync_sets = || Vec::from_iter(cluster.disk_reports("node01").unwrap().into_iter().map(|disk| disk.version));
    let before = in_sync_sets();
    neighbour.longest_wait().unwrap();

    println!("each checkpoint needs five seconds of the link");
    cluster.ok("node01", "tc qdisc add dev rep root tbf rate 40mbit burst 128k latency 50ms");
    vm.control.ask(Ask::LoadMemory).unwrap();
    let problem = wait_for_problem(&cluster, "node01", PROBLEM);
    assert!(problem.name == "vm1" && problem.text.contains(&Reason::TooSlow.to_string()), "{problem:?}");
    vm.control.ask(Ask::Idle).unwrap();
    vm.check();

    let waited = neighbour.longest_wait().unwrap();
    assert!(waited < Duration::from_secs(3), "a write of vm2 has taken {waited:?}");
    assert_eq!(in_sync_sets(), before, "a replica was outdated");
    // A guard pauses its guests when the lease expires.
    let changes = runs.finish().changes;
    assert!(changes.iter().all(|change| change.running), "{changes:?}");

    println!("the link is fast again");
    cluster.ok("node01", "tc qdisc del dev rep root");
    vm.wait_for_protection();
    wait_for_end(&cluster, "node01", PROBLEM);
}
