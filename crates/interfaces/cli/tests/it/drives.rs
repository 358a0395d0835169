//! `cardume drive`.

use protocol::Opcode;
use protocol::drives::{Content, Drive, ServerDrives};
use protocol::wire::Request;

use crate::common::{FakeDaemon, Reply, ok, run, session, success};

/// Answers with this text, if the prompt shows what is on the drive.
struct Person(&'static str);

impl cli::Answers for Person {
    fn ask(&mut self, text: &str) -> Option<String> {
        assert!(text.contains("holds ntfs 'Photos'"), "{text}");
        Some(self.0.into())
    }
}

/// Returns the exit code.
fn replace(daemon: &FakeDaemon, answer: &'static str) -> u8 {
    let attended = cli::Session { interactive: true, answers: Box::new(Person(answer)), ..session(daemon.socket()) };
    run(attended, &["drive", "replace", "node01", "sdb"]).code
}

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
    replace(&daemon, "yes");
    assert_eq!(erased(&daemon), [["yes"]]);

    let daemon = FakeDaemon::script(vec![listing()]);
    assert_ne!(replace(&daemon, ""), 0);
    assert!(erased(&daemon).is_empty());
}
