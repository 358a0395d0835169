//! `cardume disk` and `gnt-cluster verify-disks`.

use model::{DiskId, JobStatus, ReplicaId, RunId, Uuid};
use protocol::disks::{DiskComparison, DiskCounters, DiskReport, NodeReplica, PeerReport, ReplicaReport, ResyncReport};
use protocol::wire::Request;
use protocol::{ErrorCode, Failure};
use serde_json::{Value, json};

use crate::common::{self, FakeDaemon, Reply, failed, job, run, session};

fn replica(role: &str, state: &str, other: &str, connection: &str, peer: (&str, &str)) -> ReplicaReport {
    ReplicaReport {
        disk: DiskId(Uuid::from_u128(1)),
        replica: ReplicaId(Uuid::from_u128(2)),
        role: role.into(),
        state: state.into(),
        peers: vec![PeerReport {
            node: other.into(),
            connection: connection.into(),
            role: peer.0.into(),
            state: peer.1.into(),
            out_of_sync: 0,
            resync: None,
            refused: None,
        }],
        serving: (role == "Primary").then_some(RunId(7)),
        counters: DiskCounters { sent: 0, received: 0, written: 2048, read: 0 },
        pending: 0,
        waiting: 0,
        holding: false,
        suspended: false,
        verify: None,
        failed: None,
        held: None,
        generations: None,
        slowdown: None,
    }
}

/// A disk that is served on node01 and in sync.
fn healthy() -> DiskReport {
    DiskReport {
        instance: "vm1".into(),
        index: 0,
        disk: DiskId(Uuid::from_u128(1)),
        size_mib: 4096,
        mode: "strict".into(),
        epoch: "1.1".into(),
        version: "1.2".into(),
        in_sync: vec!["node01".into(), "node02".into()],
        primary: Some("node01".into()),
        minor: None,
        compared: None,
        replicas: vec![
            NodeReplica {
                node: "node01".into(),
                deferred: false,
                report: Some(replica("Primary", "UpToDate", "node02", "Connected", ("Secondary", "UpToDate"))),
                why: None,
            },
            NodeReplica {
                node: "node02".into(),
                deferred: false,
                report: Some(replica("Secondary", "UpToDate", "node01", "Connected", ("Primary", "UpToDate"))),
                why: None,
            },
        ],
    }
}

/// The same disk during a resync to node02.
fn syncing() -> DiskReport {
    let mut disk = healthy();
    disk.in_sync.pop();
    let report = disk.replicas[0].report.as_mut().unwrap();
    report.peers[0].connection = "SyncSource".into();
    report.peers[0].state = "Inconsistent".into();
    report.peers[0].out_of_sync = 1024;
    report.peers[0].resync = Some(ResyncReport { total: 4096, done: 3072, rate: 1024, eta_s: Some(1) });
    disk
}

fn disks(disks: &[DiskReport]) -> Reply {
    Reply::Ok(serde_json::to_value(disks).unwrap())
}

const HEALTHY: &str = "\
vm1 disk/0  4.0 GiB  node01 Primary/UpToDate <-> node02 Secondary/UpToDate  Connected C
  epoch 1.1  version 1.2  mode strict  in sync: node01, node02
  node01  cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C  ns:0 nr:0 dw:2 dr:0 pe:0 oos:0
  node02  cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C  ns:0 nr:0 dw:2 dr:0 pe:0 oos:0

All replicas are in sync.
";

#[test]
fn the_status_of_disks_is_shown() {
    let daemon = FakeDaemon::script(vec![disks(&[healthy()])]);
    daemon.run(&["disk", "status", "vm1"]).is(0, HEALTHY, "");
    assert_eq!(daemon.requests(), [Request::Disks { names: vec!["vm1".into()] }]);
    let daemon = FakeDaemon::script(vec![disks(&[healthy(), healthy()])]);
    let first = HEALTHY.strip_suffix("All replicas are in sync.\n").unwrap();
    daemon.run(&["disk", "status"]).is(0, &format!("{first}{HEALTHY}"), "");
    FakeDaemon::script(vec![disks(&[])]).run(&["disk", "status"]).is(0, "There are no mirrored disks.\n", "");
    let unknown = Failure::unknown("Instance", "vm9");
    let done = FakeDaemon::script(vec![Reply::Refused(unknown)]).run(&["disk", "status", "vm9"]);
    assert!(done.code == 1 && done.err.contains("Instance 'vm9' not known"), "{done:?}");
}

#[test]
fn the_status_as_json_is_what_the_daemon_said() {
    let daemon = FakeDaemon::script(vec![disks(&[syncing()])]);
    let done = daemon.run(&["disk", "status", "--json"]);
    let shown: Vec<DiskReport> = serde_json::from_str(&done.out).unwrap();
    assert_eq!((done.code, shown), (0, vec![syncing()]));
}

#[test]
fn watch_survives_a_daemon_restart_and_ends_on_a_permanent_error() {
    let script = || {
        vec![
            disks(&[syncing()]),
            Reply::Disconnect,
            disks(&[healthy()]),
            Reply::Refused(Failure::unknown("Instance", "vm1")),
        ]
    };
    let line = ["disk", "status", "--watch", "--interval=0.001", "vm1"];
    let done = FakeDaemon::script(script()).run(&line);
    assert_eq!(done.code, 1);
    assert!(done.err.contains("Instance 'vm1' not known"), "{}", done.err);
    let (first, rest) = done.out.split_once("broke before it replied").unwrap();
    assert!(
        first.contains("sync'ed: 75.0% (1/4)K  node01 ==> node02\n    finish: 0:00:01 speed: 1 K/sec\n"),
        "{first}"
    );
    assert!(rest.ends_with(&format!("  every 1ms\n\n{HEALTHY}\n")), "{rest}");
    assert!(!done.out.contains('\x1b'), "no colours and no cursor where there is no terminal");

    let daemon = FakeDaemon::script(script());
    let mut session = session(daemon.socket());
    session.stdout_is_terminal = true;
    let done = run(session, &line);
    assert!(done.out.starts_with("\x1b[2J\x1b[H") && done.out.ends_with("\x1b[J"), "{:?}", done.out);
    assert_eq!(common::run_without_daemon(&["disk", "status", "--watch", "--json"]).code, 2);
    assert_eq!(common::run_without_daemon(&["disk", "status", "--watch", "--interval=0"]).code, 2);
}

#[test]
fn replicas_are_compared() {
    let disk = |index| DiskComparison {
        index,
        replicas: vec!["node01".into(), "node02".into()],
        bytes: 64 << 20,
        ..DiskComparison::default()
    };
    let verify = |change: fn(&mut DiskComparison), line: &[&str]| {
        let mut disks = [disk(0), disk(1)];
        change(&mut disks[1]);
        let result = json!({ "disks": disks });
        FakeDaemon::script(vec![Reply::Ok(json!(9)), job(9, JobStatus::Success, &[], result)]).run(line)
    };
    let same = "All replicas of the disks of vm1 are identical.\n";
    verify(|_| (), &["disk", "verify", "vm1"]).is(0, same, "");
    let two = |disk: &mut DiskComparison| (disk.differing, disk.differing_bytes) = (vec![(0, 4096), (8192, 512)], 4608);
    let expected = "vm1 disk/1: node01 and node02 differ in these bytes: 4096 at 0, 512 at 8192\n";
    verify(two, &["disk", "verify", "vm1"]).is(1, expected, "");
    let many = |disk: &mut DiskComparison| {
        disk.differing = (0..20).map(|number| (number * 8192, 512)).collect();
        disk.differing_bytes = 20 * 512;
    };
    assert!(verify(many, &["disk", "verify", "vm1"]).out.ends_with("512 at 49152, 512 at 57344, ...\n"));
    let done = verify(two, &["disk", "verify", "--json", "vm1"]);
    let shown: Value = serde_json::from_str(&done.out).unwrap();
    assert_eq!((done.code, &shown["disks"][1]["differing"]), (1, &json!([[0, 4096], [8192, 512]])));
    for failure in [
        Failure::refused(ErrorCode::WrongState, "The disks of instance 'vm1' are in use on node 'node01'"),
        Failure::failed("The replicas of disk/0 of instance 'vm1' are not equal"),
    ] {
        let daemon = FakeDaemon::script(vec![Reply::Ok(json!(9)), failed(9, &failure)]);
        daemon.run(&["disk", "verify", "--json", "vm1"]).fails_with(&format!("{failure}\n{{\"error\":"));
    }
}

#[test]
fn differing_replicas_are_not_called_in_sync_and_a_repair_asks_only_on_a_terminal() {
    let compared = Some(model::Comparison { at: common::at(0), differing: 4096 });
    let differing = || disks(&[DiskReport { compared, ..healthy() }]);
    let shown = FakeDaemon::script(vec![differing()]).run(&["disk", "status"]).out;
    assert!(shown.contains("1 of 1 disk(s) differ") && !shown.contains("in sync"), "{shown}");

    let terminal =
        |daemon: &FakeDaemon| cli::Session { interactive: true, stdout_is_terminal: true, ..session(daemon.socket()) };
    let daemon = FakeDaemon::script(vec![differing()]);
    let declined = run(terminal(&daemon), &["disk", "verify", "--repair", "--from", "node02", "vm1"]);
    assert!(declined.err.contains("on node02 will overwrite the data on node01"), "{}", declined.err);
    assert_eq!((declined.code, daemon.requests().len()), (13, 1));

    let repairing =
        || FakeDaemon::script(vec![Reply::Ok(json!(9)), job(9, JobStatus::Success, &[], json!({"disks": []}))]);
    assert_eq!(repairing().run(&["disk", "verify", "--repair", "vm1"]).code, 0);
    assert_eq!(run(terminal(&repairing()), &["disk", "verify", "--repair", "-f", "vm1"]).code, 0);
}

#[test]
fn disks_that_lost_a_replica_are_found() {
    let verify = |found: &[DiskReport]| FakeDaemon::script(vec![disks(found)]).run(&["gnt-cluster", "verify-disks"]);
    verify(&[healthy()]).is(0, "No disks need to be activated.\n", "");
    verify(&[]).is(0, "No disks need to be activated.\n", "");
    verify(&[healthy(), syncing()]).is(
        1,
        "Instance vm1 disk/0 is degraded: node02 is not in sync; it is brought up to date as soon as it answers\n",
        "",
    );
    let mut stopped = syncing();
    stopped.primary = None;
    stopped.replicas[1] = NodeReplica {
        node: "node02".into(),
        deferred: false,
        report: None,
        why: Some("the node does not answer".into()),
    };
    verify(&[stopped]).is(
        1,
        "Error gathering data on node node02: the node does not answer\n\
         Instance vm1 disk/0 is degraded: node02 is not in sync; 'gnt-instance startup vm1' or 'gnt-instance \
         activate-disks --wait-for-sync vm1' brings it up to date\n",
        "",
    );
    let mut broken = healthy();
    broken.replicas[1].report.as_mut().unwrap().failed = Some("its backing device failed".into());
    let done = verify(&[broken]);
    assert!(
        done.code == 1 && done.out.contains("the replica on node02 can't be used: its backing device failed"),
        "{done:?}"
    );
}
