//! Instances on a real Ceph. The guest writes marks to its second disk, which the tests read with Ceph's own tools.

mod long;

use std::collections::BTreeSet;
use std::ops::Deref;

use lab::{Ceph, Link, LinkFault};
use serde_json::Value;

use crate::backups::{SHARED, add_target};
use crate::monitor::GuestMonitor;
use crate::support::*;

const ADD_RBD: &str =
    "cardume instance add -t rbd --disk 0:size=128m --disk 1:size=8m -o busybox+default -B memory=128";
const MARK_SIZE: usize = 16 << 10;

/// A cluster with a Ceph pool.
struct CephCluster {
    cluster: Cluster,
    ceph: Ceph,
}

impl Deref for CephCluster {
    type Target = Cluster;
    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

/// Forms a cluster beside a Ceph. Two servers get a witness.
pub fn formed_beside_ceph(servers: u8, osds: u8) -> Cluster {
    form(up_configured(servers, servers == 2, |config| config.ceph_osds = osds), &["--lease=5000"])
}

impl CephCluster {
    fn new(servers: u8, osds: u8) -> Self {
        let cluster = formed_beside_ceph(servers, osds);
        Self { ceph: cluster.add_ceph_pool().unwrap(), cluster }
    }

    /// Creates vm1 on node02.
    fn create_guest(&self) -> GuestMonitor<'_> {
        GuestMonitor::create_with(self, "node02", &format!("{ADD_RBD} -n node02"))
    }

    #[track_caller]
    fn image(&self, instance: &str, disk: usize) -> String {
        let line = format!("cardume instance list --no-headers -o disk.uuid/{disk} {instance}");
        Ceph::image_of(self.ok("node01", &line).trim())
    }

    /// Runs a command that must succeed in vm1.
    #[track_caller]
    fn in_guest(&self, node: &str, line: &str) {
        // The shell computes the label, so that the command's echo does not have it.
        let code = self.in_console(node, "vm1", &format!("{line}; echo code$((1))=$?"), "code1=");
        assert!(code.starts_with('0'), "'{line}' exited with {code}");
    }

    /// Has vm1 fill the start of a disk with a word.
    #[track_caller]
    fn write_mark(&self, node: &str, device: &str, word: &str) {
        self.in_guest(
            node,
            &format!("yes {word} | dd of=/dev/{device} bs={MARK_SIZE} count=1 iflag=fullblock conv=fsync"),
        );
    }

    /// Asserts that a disk has this mark, followed by zeroes.
    #[track_caller]
    fn assert_mark(&self, instance: &str, disk: usize, word: &str) {
        let found = self.ceph.read(&self.image(instance, disk)).unwrap();
        let mut expected = vec![0; found.len()];
        expected.splice(..MARK_SIZE, format!("{word}\n").bytes().cycle().take(MARK_SIZE));
        let difference = || found.iter().zip(&expected).position(|(found, expected)| found != expected);
        assert!(found == expected, "disk {disk} of {instance} differs from '{word}' at {:?}", difference());
    }

    /// Has vm1 overwrite its mark with random bytes until it ends. No write waits for the one before, so that new ones
    /// are sent during a partition.
    fn start_overwriting(&self, node: &str) {
        let write = format!("dd if=/dev/urandom of=/dev/vdb bs={MARK_SIZE} count=1 oflag=direct status=none");
        self.in_guest(node, &format!("{write} && (while sleep 0.3; do {write} & done >/dev/null 2>&1 &)"));
    }

    /// Returns the local addresses of a node's connections to Ceph whose send queue holds a whole write.
    fn sockets_with_writes(&self, node: &str) -> BTreeSet<String> {
        let listed = self.ok(node, &format!("ss -Htn dst {}", self.ceph.node.address));
        let rows = listed.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        rows.filter(|row| row[2].parse::<usize>().unwrap() >= MARK_SIZE).map(|row| row[3].to_owned()).collect()
    }

    #[track_caller]
    fn assert_fenced(&self, nodes: &[&str]) {
        assert_eq!(self.ceph.fenced().unwrap(), Vec::from_iter(nodes.iter().map(|node| self.at(node).address)));
    }

    /// Heals a fenced node, and checks that its fence outlasts its old writes.
    fn heal_fenced(&self, node: &str) {
        // The new owner has blocklisted the old QEMU itself (X6), which would hide a faulty fence.
        let clients = "ceph osd blocklist ls | grep -o '^[^ ]*/[1-9][0-9]*'";
        self.ceph.run(&format!("{clients} | xargs -r -n 1 -P 4 ceph osd blocklist rm")).unwrap();
        let old = self.sockets_with_writes(node);
        self.heal(node).unwrap();
        self.ceph.wait_until_unfenced().unwrap();
        assert_eq!(self.guests(node), [""; 0], "the fence of {node} was lifted before its QEMU ended");
        // The kernel goes on retransmitting for a process that has ended.
        assert!(
            self.sockets_with_writes(node).is_disjoint(&old),
            "the fence of {node} was lifted before {old:?} ended"
        );
        self.wait_for_master(node);
        self.wait_for_master("node01");
    }

    /// Partitions the node of vm1 while the guest overwrites its mark. The next run writes `word` there, which must
    /// survive the node's return. Returns whether old writes were waiting in the node's sockets.
    fn partition_and_heal(&self, monitor: &mut GuestMonitor<'_>, fault: LinkFault, word: &str) -> bool {
        let from = monitor.current_node().expect("it runs");
        self.start_overwriting(&from);
        let cut = Moment::now();
        self.cut(&from, Link::Both, fault).unwrap();
        monitor.runs.wait("the pause", WAIT_TIMEOUT, |seen| seen.first("vm1", &from, false, cut.at)).unwrap();
        let had_writes = !self.sockets_with_writes(&from).is_empty();

        let to = monitor.runs.wait("the takeover", WAIT_TIMEOUT, |seen| seen.current_node("vm1")).unwrap();
        self.assert_fenced(&[&from]);
        monitor.wait_for_restart_on(&to, cut);
        monitor.assert_takeover_is_explained(&from, &to, cut);
        self.write_mark(&to, "vdb", word);

        self.heal_fenced(&from);
        self.assert_mark("vm1", 1, word);
        monitor.assert_sound();
        had_writes
    }
}

#[test]
fn a_guest_on_ceph_is_backed_up_migrated_taken_over_rolled_back_and_restored() {
    let cluster = CephCluster::new(2, 1);
    let ok = |line: &str| cluster.ok("node01", line);
    add_target(&cluster, &format!("{SHARED}/repository"));
    let mut monitor = GuestMonitor::create_with(&cluster, "node01", &format!("{ADD_RBD} -n node01"));
    let booted = Moment::now();
    cluster.write_mark("node01", "vdb", "snapshot");
    ok("cardume snapshot create vm1 before");
    let allocated = || cluster.table("node01", "instance", "disk_allocated")[0][0].parse::<u64>();
    eventually("the space of its disks is known", || allocated().is_ok_and(|mib| mib > 0));

    let back_up = || {
        let results: Value = serde_json::from_str(&ok("cardume backup run --json vm1")).unwrap();
        results[0]["result"]["bytes_read"].as_u64().unwrap()
    };
    let full = back_up();
    cluster.write_mark("node01", "vdb", "backup");
    let incremental = back_up();
    assert!(incremental < full, "the backups have read {full} and {incremental} bytes");

    monitor.run_migration("node02", || drop(ok("cardume instance migrate -f vm1")));
    assert_eq!(monitor.boots_since(booted), 0);
    cluster.partition_and_heal(&mut monitor, LinkFault::Both, "takeover");
    drop(monitor);

    ok("cardume instance shutdown --timeout=0 vm1 && cardume snapshot rollback -f vm1 before");
    cluster.assert_mark("vm1", 1, "snapshot");
    ok("cardume backup restore -f vm1");
    cluster.assert_mark("vm1", 1, "backup");
    cluster.assert_healthy("node01");
}

#[test]
fn an_image_that_has_outgrown_its_recorded_size_is_not_copied_in_part() {
    let cluster = CephCluster::new(1, 1);
    add_target(&cluster, &format!("{SHARED}/repository"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t rbd -s 8m --no-start -n node01 vm1"));
    cluster.ok("node01", "cardume snapshot create vm1 before");
    cluster.ceph.run(&format!("rbd resize --no-progress --size 12M {}", cluster.image("vm1", 0))).unwrap();
    let cure = "cardume instance grow-disk --absolute vm1 0 12m";
    cluster.fails("cardume backup run vm1", &[cure]);
    cluster.fails("cardume snapshot create vm1 after", &[cure]);
    cluster.ok("node01", "cardume instance clone --snapshot before vm1 vm2");
    cluster.ok("node01", &format!("{cure} && cardume backup run vm1"));
}

#[test]
fn a_configuration_file_moves_a_disk_out_of_ceph() {
    let cluster = CephCluster::new(2, 1);
    cluster.ok("node01", &format!("{ADD_FAKE} -t rbd -s 8m --no-start -n node01 vm1"));
    cluster.ok("node01", r#"echo 'instances.vm1.disks = [{pool = "default"}]' >/run/cluster.toml"#);
    cluster.ok("node01", "cardume config apply -f /run/cluster.toml");
    assert_eq!(cluster.table("node01", "instance", "disk_template"), [["drbd"]]);
}

#[test]
fn a_pool_is_refused_if_its_guests_could_fence_or_its_key_is_too_new() {
    let cluster = formed_beside_ceph(1, 1);
    let (key, guest_key) = (Ceph::KEY_FILE, Ceph::GUEST_KEY_FILE);
    let ceph = cluster.ceph().unwrap();
    let monitor = ceph.run("ceph-conf --lookup mon_host").unwrap();
    let add = |guest_key: &str| {
        let users = format!("--user cardume --key-file {key} --guest-user cardume-guest --guest-key-file {guest_key}");
        format!("cardume pool add --rbd rbd --monitors {} {users} ceph", monitor.trim())
    };
    ceph.run("ceph auth caps client.cardume-guest mon 'profile rbd' osd 'profile rbd pool=rbd'").unwrap();
    cluster.fails(&add(guest_key), &["'cardume-guest' may blocklist", "Nothing was changed"]);

    // A type that no Ceph has.
    let unknown = "CQABAQEBAQEBASAABwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";
    let refusal = cluster.run("node01", &format!("echo {unknown} >/run/key && {} 2>&1", add("/run/key"))).stdout;
    assert!(refusal.contains("can't read the key") && !refusal.contains(unknown), "{refusal}");
}

#[test]
fn a_guest_user_in_use_who_may_blocklist_is_a_problem() {
    let cluster = CephCluster::new(1, 1);
    cluster.ceph.run("ceph auth caps client.cardume-guest mon 'profile rbd' osd 'profile rbd pool=rbd'").unwrap();
    // A daemon tries the user at its start, and then daily.
    cluster.at("node01").kill_daemon().unwrap();
    let problem = crate::status::wait_for_problem(&cluster, "node01", "ceph_guest_may_blocklist");
    assert!(problem.text.contains("'cardume-guest'"), "{}", problem.text);
}
