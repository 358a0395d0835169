//! Migrations and failovers while masters and machines fail.

use model::{JobId, JobStatus, NodeId};
use protocol::Opcode;
use protocol::op::EvacuationMode;
use serde_json::json;

use crate::evacuation::evacuate;
use crate::interruption::{Case, PointReporter, case, failure, succeeds, success};
use crate::lab::{Fault, Lab};
use crate::moves::*;
use crate::operations::startup;

#[test]
fn a_machine_that_is_lost_on_the_way_never_makes_two_guests_or_none() {
    lose_machines(5);
}

/// Crashes each of the two machines at every `stride`th point, with and without an immediate reboot. Checks the
/// interrupted job and the administrator's recovery.
fn lose_machines(stride: usize) {
    let ops: [fn() -> Opcode; 2] = [|| migrate("vm1", |_| ()), || failover("vm1")];
    let prepared = Lab::after(running);
    for op in ops {
        let lab = prepared.fork();
        let job = lab.submit(op());
        lab.stop_at(usize::MAX, crate::lab::Stop::Death);
        lab.become_master(1).settle();
        assert_eq!(lab.status(job), JobStatus::Success);
        let points = lab.points();
        assert!(points > 10);
        for point in (1..=points).step_by(stride) {
            for node in [1, 2] {
                for back in [false, true] {
                    let place = format!("{}, point {point}, node {node}, back {back}", op().summary());
                    let _place = PointReporter(place.clone());
                    let lab = prepared.fork();
                    let job = lab.submit(op());
                    lab.stop_at(usize::MAX, crate::lab::Stop::Death);
                    lab.crash_at(point, node, back);
                    assert!(lab.become_master(1).settle());
                    assert!(lab.status(job).is_final(), "{place}");
                    if !back {
                        // The error names the unreachable node.
                        if lab.status(job) == JobStatus::Error {
                            let text = lab.outcome(job).unwrap_err().text;
                            assert!(text.contains("node0"), "{place}: {text}");
                        }
                        lab.boot(NodeId(node));
                    }
                    lab.run(cleanup("vm1")).unwrap_or_else(|failure| panic!("{place}: {failure}"));
                    assert_eq!(lab.instance("vm1").unwrap().migration, None, "{place}");
                    lab.run(startup("vm1")).unwrap_or_else(|failure| panic!("{place}: {failure}"));
                    let (at, run, guest) = only(&lab).unwrap_or_else(|| panic!("{place}: it does not run"));
                    let vm1 = lab.instance("vm1").unwrap();
                    assert_eq!((vm1.primary, vm1.run), (NodeId(at), Some(run)), "{place}");
                    assert!(!guest.paused, "{place}");
                    lab.check();
                }
            }
        }
    }
}

/// Interruption cases for migration and failover.
pub fn cases() -> Vec<Case> {
    vec![
        succeeds("migrate", running, || migrate("vm1", |_| ()), |lab| assert_runs(lab, 2, 2)),
        case(
            "migrate that fails",
            |lab| {
                running(lab);
                lab.fault("quiesce", ALWAYS, Fault::Failed);
            },
            || migrate("vm1", |_| ()),
            |lab, job| {
                let why = "its disks could not be closed on node 'node01': no such luck";
                failure(lab, job, &format!("Could not migrate instance 'vm1': {why}"));
                assert_runs(lab, 1, 2);
            },
        ),
        succeeds(
            "migrate that can't be carried out",
            |lab| {
                running(lab);
                lab.fault("continue", ALWAYS, Fault::Refused);
            },
            || migrate("vm1", |_| ()),
            |lab| assert_runs(lab, 2, 4),
        ),
        succeeds(
            "migrate of what is stopped",
            stopped,
            || migrate("vm1", |op| op.allow_failover = true),
            |lab| assert_eq!(lab.instance("vm1").unwrap().primary, NodeId(2)),
        ),
        succeeds(
            "cleanup of a migration that nobody decided",
            |lab| {
                running(lab);
                prepare_migration(lab);
            },
            || cleanup("vm1"),
            |lab| assert_runs(lab, 1, 2),
        ),
        succeeds(
            "cleanup of a migration that was decided",
            |lab| {
                running(lab);
                lab.fault("continue", ALWAYS, Fault::Unreachable);
                lab.run(migrate("vm1", |_| ())).unwrap_err();
                lab.inner().faults.clear();
            },
            || cleanup("vm1"),
            |lab| assert_runs(lab, 2, 2),
        ),
        succeeds("failover", running, || failover("vm1"), |lab| assert_runs(lab, 2, 3)),
        succeeds(
            "failover of what is stopped",
            stopped,
            || failover("vm1"),
            |lab| assert_eq!(lab.instance("vm1").unwrap().primary, NodeId(2)),
        ),
        case(
            "node evacuate",
            running,
            || evacuate(EvacuationMode::All, None),
            |lab, job| {
                success(lab, job);
                assert_eq!(lab.outcome(job).unwrap(), json!({"jobs": [[true, job.0 + 1]]}));
                success(lab, JobId(job.0 + 1));
                let vm1 = lab.instance("vm1").unwrap();
                assert_eq!((vm1.primary, vm1.secondaries), (NodeId(2), vec![NodeId(4)]));
            },
        ),
    ]
}

mod long {
    #[test]
    fn a_machine_that_is_lost_anywhere_on_the_way_never_makes_two_guests_or_none() {
        super::lose_machines(1);
    }
}
