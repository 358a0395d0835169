//! Copies of a disk that a fault interrupts. A job that succeeds has copied every byte, and only the loss of a node may
//! make it fail.

use std::time::Duration;

use lab::{Link, LinkFault};

use crate::support::*;

/// How long a link stays unplugged.
const OUTAGE_DURATION: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Link(&'static str),
    Daemon(&'static str),
    Node(&'static str),
}

/// The faults of a transfer between node02 and node03, in either direction. The master is node01.
const FAULTS: [Fault; 5] = [
    Fault::Link("node03"),
    Fault::Daemon("node02"),
    Fault::Daemon("node03"),
    Fault::Node("node02"),
    Fault::Node("node03"),
];

impl Fault {
    fn inject(self, cluster: &Cluster) {
        println!("--- {self:?}");
        match self {
            Fault::Link(node) => {
                cluster.cut(node, Link::Replication, LinkFault::Both).unwrap();
                std::thread::sleep(OUTAGE_DURATION);
                cluster.heal(node).unwrap();
            }
            Fault::Daemon(node) => cluster.at(node).kill_daemon().unwrap(),
            Fault::Node(node) => {
                cluster.kill(node).unwrap();
                cluster.start(node).unwrap();
            }
        }
    }

    /// Waits for the job that the fault has hit, and returns whether it has succeeded.
    fn is_survived(self, cluster: &Cluster, job: &str) -> bool {
        let output = cluster.run("node01", &format!("cardume job wait {job}"));
        assert!(output.status.success() || matches!(self, Fault::Node(_)), "{}{}", output.stdout, output.stderr);
        for node in ["node02", "node03"] {
            cluster.wait_for_master(node);
        }
        eventually("all nodes are back", || cluster.run("node01", "cardume cluster verify").status.success());
        output.status.success()
    }
}

/// Returns a cluster with the instance `a` on node02, and the digest of its disk.
fn with_original() -> (Cluster, String) {
    let cluster = formed(3, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 32m --no-start -n node02 a"));
    let disk = "$(echo /srv/ganeti/file-storage/a/*)";
    cluster.ok("node02", &format!("dd if=/dev/urandom of={disk} bs=1M count=32 iflag=fullblock conv=notrunc,fsync"));
    let original = digest(&cluster, "node02", "file-storage/a");
    (cluster, original)
}

fn digest(cluster: &Cluster, node: &str, directory: &str) -> String {
    cluster.ok(node, &format!("sha256sum <$(echo /srv/ganeti/{directory}/*.disk0)"))
}

/// Injects the fault when the first bytes have arrived in a directory of `target`. Returns whether the job succeeds.
fn interrupt_transfer(cluster: &Cluster, line: &str, target: &str, directory: &str, fault: Fault) -> bool {
    cluster.wait_for_stable_daemons();
    // At this rate, the whole disk would take two minutes.
    cluster.cut(target, Link::Replication, LinkFault::Narrow).unwrap();
    let job = cluster.submit(&format!("{line} --submit"));
    let has_data = |mib: u32| {
        let compare = format!("cmp -n 4096 -i {mib}M:0 /srv/ganeti/{directory}/*.disk0 /dev/zero");
        cluster.run(target, &compare).stdout.contains("differ")
    };
    eventually("the transfer has begun", || has_data(0));
    assert!(!has_data(31), "the transfer has ended before the fault");
    fault.inject(cluster);
    cluster.heal(target).unwrap();
    fault.is_survived(cluster, &job)
}

#[test]
fn an_interrupted_export_has_every_byte_or_can_be_repeated() {
    let (cluster, original) = with_original();
    let export = "cardume backup export -n node03 a";
    for fault in FAULTS {
        if !interrupt_transfer(&cluster, export, "node03", "export/a", fault) {
            cluster.ok("node03", "test ! -e /srv/ganeti/export/a/config.json");
            cluster.ok("node01", export);
        }
        assert_eq!(digest(&cluster, "node03", "export/a"), original);
        cluster.ok("node01", "cardume backup remove a");
    }
}

#[test]
fn an_interrupted_import_or_clone_has_every_byte_or_leaves_no_instance() {
    let (cluster, original) = with_original();
    let check = |name: &str, has_succeeded: bool| {
        assert_eq!(cluster.status_of("node01", name).is_some(), has_succeeded);
        if has_succeeded {
            assert_eq!(digest(&cluster, "node02", &format!("file-storage/{name}")), original);
            cluster.ok("node01", &format!("cardume instance remove -f --shutdown-timeout=0 {name}"));
        }
    };
    cluster.ok("node01", "cardume backup export -n node03 a");
    for (round, fault) in FAULTS.into_iter().enumerate() {
        let name = format!("import{round}");
        let import =
            format!("cardume backup import --src-dir a --no-name-check --no-ip-check -t file -n node02 {name}");
        check(&name, interrupt_transfer(&cluster, &import, "node02", &format!("file-storage/{name}"), fault));
    }
    // A clone stays on its node, so no link can slow it down.
    for (name, fault) in [("clone0", Fault::Daemon("node02")), ("clone1", Fault::Node("node02"))] {
        cluster.wait_for_stable_daemons();
        let hold = cluster.hold_at("node02", "node.copying.begun").unwrap();
        let job = cluster.submit(&format!("cardume instance clone --submit a {name}"));
        assert!(hold.reached(WAIT_TIMEOUT, None));
        fault.inject(&cluster);
        drop(hold);
        check(name, fault.is_survived(&cluster, &job));
    }
    assert_eq!(digest(&cluster, "node02", "file-storage/a"), original);
    assert_eq!(digest(&cluster, "node03", "export/a"), original);
}
