//! `cardume drive`.

use protocol::Opcode;
use protocol::drives::{Content, Drive, ServerDrives};
use protocol::wire::Request;

use crate::common::{FakeDaemon, Reply, ok, run_with_answers, success};

const REPLACE: &[&str] = &["drive", "replace", "node01", "sdb"];

fn listing() -> Reply {
    let contents = vec![Content { kind: "ntfs".into(), label: "Photos".into(), ..Content::default() }];
    let drives = vec![Drive { device: "/dev/sdb".into(), serial: "WD-1".into(), contents, ..Drive::default() }];
    ok([ServerDrives { node: "node01.example.com".into(), drives, ..ServerDrives::default() }])
}

/// Returns the serial numbers that the submitted jobs may erase.
fn erased(daemon: &FakeDaemon) -> Vec<Vec<String>> {
    let of_job = |request| match request {
        Request::Submit(job) => job.ops.into_iter().find_map(|op| match op {
            Opcode::DriveReplace(op) => Some(op.erase),
            _ => None,
        }),
        _ => None,
    };
    daemon.requests().into_iter().filter_map(of_job).collect()
}

#[test]
fn a_person_sees_what_a_drive_holds_and_the_job_gets_what_they_typed() {
    let daemon = FakeDaemon::script(vec![listing(), ok(7), success(7)]);
    let (_, asked) = run_with_answers(&daemon, vec!["yes"], REPLACE);
    assert!(asked.contains("holds ntfs 'Photos'"), "{asked}");
    assert_eq!(erased(&daemon), [["yes"]]);

    let daemon = FakeDaemon::script(vec![listing()]);
    let (declined, _) = run_with_answers(&daemon, vec![""], REPLACE);
    assert!(declined.code != 0 && erased(&daemon).is_empty(), "{declined:?}");
}
