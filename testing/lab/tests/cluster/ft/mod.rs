//! Fault tolerance of QEMU guests: a guest outlives its node, with its memory and its connections.

mod emulated;
mod long;

use lab::Part;
use lab::ft::{Ask, Chain, ChainWatch, Guest};

use crate::support::*;

/// Returns two nodes and a witness whose QEMU supports fault tolerance.
fn formed_for_ft() -> Cluster {
    form(up_configured(2, true, |config| config.private_qemu = true), &["--lease=3000"])
}

fn vm1(cluster: &Cluster) -> Guest<'_> {
    Guest { lab: cluster, name: "vm1", address: VM1 }
}

/// vm1 with `ft=on`, and two connections that must last for the whole test.
struct Protected<'a> {
    cluster: &'a Cluster,
    guest: Guest<'a>,
    /// Asks for one synced write after another.
    writer: ChainWatch,
    /// Is idle during faults.
    control: Chain,
}

impl<'a> Protected<'a> {
    /// Boots vm1 on node01, lets it write in the background, and protects it on node02.
    fn start(cluster: &'a Cluster) -> Self {
        println!("booting vm1");
        let guest = vm1(cluster);
        let mut control = guest.create().unwrap();
        control.ask(Ask::LoadDisk).unwrap();
        let writer = Chain::connect(&guest).unwrap().watch(Ask::Write).unwrap();
        println!("protecting vm1");
        guest.set_ft(true).unwrap();
        let mut protected = Self { cluster, guest, writer, control };
        protected.check();
        protected
    }

    /// Asserts that both connections continue, and that the disk matches the guest's memory.
    #[track_caller]
    fn check(&mut self) {
        let waited = self.writer.longest_wait().unwrap();
        self.control.ask(Ask::Check).unwrap();
        println!("  vm1 continues; its client waited for at most {waited:.2?}");
    }

    #[track_caller]
    fn field(&self, name: &str) -> String {
        self.guest.field(name).unwrap()
    }

    /// Returns the PID of vm1's QEMU on a node.
    fn qemu(&self, node: &str) -> Option<i32> {
        self.cluster.at(node).pid_of(&Part::named("vm1")).unwrap()
    }

    /// Injects a fault into the primary node, and waits until the backup node has resumed the guest. Returns the former.
    #[track_caller]
    fn resume_after(&self, inject: impl FnOnce(&str)) -> String {
        let (primary, backup, fault) = (self.field("pnode"), self.field("ft_backup"), Moment::now());
        println!("  failing {primary}, with the backup node {backup}");
        inject(&primary);
        self.guest.wait_for_resume(fault).unwrap();
        assert_eq!([self.field("pnode"), self.field("ft_takeover")], [backup.as_str(), "resumed"]);
        primary
    }

    /// Cuts the primary node's power, checks the resumed guest, and returns that node.
    #[track_caller]
    fn survive_power_failure(&mut self) -> String {
        let failed = self.resume_after(|primary| self.cluster.kill_silently(primary).unwrap());
        self.check();
        failed
    }

    #[track_caller]
    fn power_on(&mut self, node: &str) {
        println!("  starting {node}");
        self.cluster.start(node).unwrap();
        self.wait_for_protection();
    }

    #[track_caller]
    fn wait_for_protection(&mut self) {
        self.guest.wait_for_state("protected").unwrap();
        self.cluster.wait_for_arming("witness").unwrap();
        self.check();
    }
}

#[test]
fn a_guest_keeps_its_connections_through_a_power_failure_and_is_protected_again() {
    let cluster = formed_for_ft();
    let mut vm = Protected::start(&cluster);
    assert_eq!(cluster.nodes_running("vm1"), ["node01"]);
    let standby = vm.qemu("node02").expect("a standby VM");

    vm.survive_power_failure();
    assert_eq!(vm.qemu("node02"), Some(standby));
    assert_eq!(vm.field("ft_state"), "unprotected");

    vm.power_on("node01");
    assert_eq!(vm.field("ft_backup"), "node01");
}

#[test]
fn what_can_not_be_protected_is_refused_before_anything_changes() {
    // node02 has a QEMU that calls itself 9.2.
    let cluster = up_configured(2, true, |config| config.daemon.push("--qemu=/run/qemu".into()));
    let filter = r#"sed -uE 's/"major": [0-9]+/"major": 9/; s/"minor": [0-9]+/"minor": 2/'"#;
    let older = format!(r#"exec {} "$@" > >({filter})"#, lab::PRIVATE_QEMU);
    cluster.ok("node01", &format!("ln -s {} /run/qemu", lab::PRIVATE_QEMU));
    cluster.ok("node02", &format!("cat >/run/qemu <<'END'\n#!/bin/bash\n{older}\nEND\nchmod 755 /run/qemu"));
    let cluster = form(cluster, &["--lease=5000"]);
    let add = "cardume instance add -o noop --no-install --no-start -s 16m -B memory=128";
    cluster.ok("node01", &format!("{add} -t drbd -n node01:node02 vm1 && {add} -t file -n node01 vm2"));

    let instances = || cluster.table("node01", "instance", "name,serial_no,ft_state");
    let before = instances();
    for (line, reason) in [
        ("cardume instance modify -H ft=on vm2", "mirror"),
        (&format!("{add} -t file -n node01 -H kvm:ft=on vm3"), "mirror"),
        ("cardume instance modify -H ft=on,virtio_net_queues=2 vm1", "queue"),
        ("cardume instance modify -H ft=on,tpm=true vm1", "TPM"),
        ("cardume instance modify -H ft=on vm1", "9.2"),
    ] {
        cluster.fails(line, &[reason]);
    }
    assert_eq!(instances(), before);
}
