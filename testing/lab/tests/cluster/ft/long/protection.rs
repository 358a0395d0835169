//! Protection ends when it must, without harm to any guest, and returns by itself.

use std::net::Ipv4Addr;
use std::time::Duration;

use lab::ft::{Ask, Guest};
use lab::probe::RunWatch;
use lab::{Link, LinkFault};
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
    let standby = cluster.at("node02").pid_of(&lab::Part::named("vm1")).unwrap().unwrap();
    kill(Pid::from_raw(standby), Signal::SIGSTOP).unwrap();
    eventually("it is protected again", || cluster.ok("node01", "cardume why vm1").contains("was interrupted at"));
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
