//! Loses the master before and after every proposal and RPC. The next master must finish the job and leave the cluster
//! as an uninterrupted job would.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::{JobId, JobStatus};
use protocol::Opcode;
use protocol::op::{RebootType, TestDelay};
use serde_json::json;

use crate::lab::{Fault, Lab, Stop};
use crate::machine::Machine;
use crate::operations::*;

type Check = Box<dyn Fn(&Arc<Lab>, JobId)>;

pub struct Case {
    pub name: &'static str,
    /// Prepares the cluster.
    pub set_up: fn(&Arc<Lab>),
    pub op: fn() -> Opcode,
    /// What must hold after the job has ended, interrupted or not.
    pub check: Check,
    /// Whether the job sends a non-idempotent RPC, and so may fail if the reply is lost.
    pub once: bool,
}

pub fn case(name: &'static str, set_up: fn(&Arc<Lab>), op: fn() -> Opcode, check: fn(&Arc<Lab>, JobId)) -> Case {
    Case { name, set_up, op, check: Box::new(check), once: false }
}

/// Returns a case whose job must succeed, after which `check` must hold.
pub fn succeeds(name: &'static str, set_up: fn(&Arc<Lab>), op: fn() -> Opcode, check: fn(&Arc<Lab>)) -> Case {
    let after_success = move |lab: &Arc<Lab>, job: JobId| {
        success(lab, job);
        check(lab);
    };
    Case { name, set_up, op, check: Box::new(after_success), once: false }
}

fn nothing(_: &Arc<Lab>) {}

pub fn stopped(lab: &Arc<Lab>) {
    lab.run(created("vm1", false)).unwrap();
}

pub fn running(lab: &Arc<Lab>) {
    lab.run(created("vm1", true)).unwrap();
}

pub fn success(lab: &Arc<Lab>, job: JobId) {
    assert_eq!(lab.status(job), JobStatus::Success, "{:?}", lab.outcome(job));
}

pub fn failure(lab: &Arc<Lab>, job: JobId, text: &str) {
    assert_eq!(lab.outcome(job).unwrap_err().text, text);
}

pub fn cases() -> Vec<Case> {
    let mut cases = vec![
        succeeds("create", nothing, || created("vm1", true), |lab| assert_eq!(guest(lab, "vm1"), Some((1, false, 0)))),
        succeeds(
            "create, not started",
            nothing,
            || created("vm1", false),
            |lab| {
                assert_eq!(guest(lab, "vm1"), None);
                assert!(lab.instance("vm1").is_some());
            },
        ),
        case(
            "create that fails",
            |lab| lab.fault("install", 1000, Fault::Failed),
            || created("vm1", true),
            |lab, job| {
                failure(lab, job, "no such luck");
                assert_eq!(lab.instance("vm1"), None);
            },
        ),
        case(
            "create that can't start",
            |lab| lab.fault("start", 1000, Fault::Failed),
            || created("vm1", true),
            |lab, job| {
                failure(lab, job, "Could not start instance 'vm1': no such luck");
                assert_eq!(guest(lab, "vm1"), None);
                assert!(lab.instance("vm1").is_some());
            },
        ),
        succeeds("startup", stopped, || startup("vm1"), |lab| assert_eq!(guest(lab, "vm1"), Some((1, false, 0)))),
        succeeds(
            "startup of what runs",
            running,
            || startup("vm1"),
            |lab| assert_eq!(guest(lab, "vm1"), Some((1, false, 0))),
        ),
        succeeds(
            "startup of what has crashed",
            |lab| {
                running(lab);
                lab.change_machine(1, |machine| machine.kill_guests());
            },
            || startup("vm1"),
            |lab| assert_eq!(guest(lab, "vm1"), Some((2, false, 0))),
        ),
        case(
            "startup that fails",
            |lab| {
                stopped(lab);
                lab.fault("start", 1000, Fault::Failed);
            },
            || startup("vm1"),
            |lab, job| {
                failure(lab, job, "Could not start instance 'vm1': no such luck");
                assert_eq!(lab.instance("vm1").unwrap().owner, None);
            },
        ),
        succeeds(
            "shutdown",
            running,
            || shutdown("vm1"),
            |lab| {
                assert_eq!(guest(lab, "vm1"), None);
                assert_eq!(lab.instance("vm1").unwrap().want, model::AdminState::Down);
            },
        ),
        case("shutdown of what is stopped", stopped, || shutdown("vm1"), success),
        succeeds(
            "hard reboot",
            running,
            || reboot("vm1", RebootType::Hard),
            |lab| assert_eq!(guest(lab, "vm1"), Some((2, false, 0))),
        ),
        Case {
            once: true,
            ..case(
                "soft reboot",
                running,
                || reboot("vm1", RebootType::Soft),
                |lab, job| {
                    let (run, _, resets) = guest(lab, "vm1").unwrap();
                    assert_eq!(run, 1);
                    match lab.outcome(job) {
                        Ok(_) => assert_eq!(resets, 1),
                        Err(failure) => {
                            assert!(resets <= 1);
                            assert!(failure.text.starts_with("It is not known whether instance 'vm1' was restarted: "));
                        }
                    }
                },
            )
        },
        succeeds("remove", running, || remove("vm1", false), |lab| assert_eq!(lab.instance("vm1"), None)),
        succeeds(
            "remove of what is stopped",
            stopped,
            || remove("vm1", false),
            |lab| assert_eq!(lab.instance("vm1"), None),
        ),
        succeeds(
            "remove that ignores failures",
            |lab| {
                running(lab);
                lab.change_machine(1, |machine| machine.guests.clear());
                lab.fault("stop", 1000, Fault::Refused);
            },
            || remove("vm1", true),
            |lab| assert_eq!(lab.instance("vm1"), None),
        ),
        case(
            "instance set_params, with hotplug",
            running,
            || modify("vm1"),
            |lab, job| {
                assert_eq!(lab.outcome(job).unwrap()[2], serde_json::json!(["hotplug", "done"]));
                assert_eq!(lab.instance("vm1").unwrap().nics.len(), 2);
            },
        ),
        succeeds(
            "instance set_params",
            stopped,
            || modify("vm1"),
            |lab| assert_eq!(lab.instance("vm1").unwrap().nics.len(), 2),
        ),
        succeeds(
            "node add",
            |lab| lab.machine_joins(),
            || node_add("node05"),
            |lab| assert!(lab.state().node_by_name("node05").is_some()),
        ),
        case(
            "node add, nobody comes",
            nothing,
            || node_add("node05"),
            |lab, job| {
                failure(lab, job, "'node05' did not join within 5 minutes; run 'cardume node add node05' again");
            },
        ),
        case(
            "node add that fails",
            |lab| {
                lab.machine_joins();
                lab.fault("caught_up", 1000, Fault::Refused);
            },
            || node_add("node05"),
            |lab, job| {
                failure(lab, job, "'node05' joined, but then could not be reached: no such luck");
                assert!(lab.state().node_by_name("node05").is_none());
            },
        ),
        succeeds(
            "node set_params",
            nothing,
            || node_modify("node04", json!({"drained": true})),
            |lab| assert!(lab.state().node_by_name("node04").unwrap().1.drained),
        ),
        Case {
            once: true,
            ..case(
                "node back online",
                |lab| {
                    lab.run(node_modify("node04", json!({"offline": true}))).unwrap();
                },
                || node_modify("node04", json!({"offline": false})),
                |lab, job| {
                    let offline = lab.state().node_by_name("node04").unwrap().1.offline;
                    match lab.outcome(job) {
                        Ok(_) => assert!(!offline),
                        Err(failure) => {
                            assert!(offline);
                            assert!(failure.text.starts_with("Node 'node04' does not answer"), "{failure}");
                        }
                    }
                },
            )
        },
        succeeds("node remove", nothing, || node_remove("node04"), |lab| assert!(lab.machine(4).left)),
        case(
            "verify",
            running,
            || Opcode::ClusterVerify(Default::default()),
            |lab, job| {
                success(lab, job);
                let ids = lab.outcome(job).unwrap();
                assert_eq!(ids, json!({"jobs": [[true, job.0 + 1], [true, job.0 + 2]]}));
                for id in [job.0 + 1, job.0 + 2] {
                    // The findings depend on which nodes answer.
                    assert!(lab.outcome(JobId(id)).unwrap().is_boolean());
                }
            },
        ),
        case("redist-conf", nothing, || Opcode::ClusterRedistConf(protocol::op::Nothing {}), success),
        case(
            "delay",
            nothing,
            || {
                let on_nodes = vec!["node02".to_owned()];
                Opcode::TestDelay(TestDelay { duration: 1.5, on_master: true, on_nodes, ..Default::default() })
            },
            success,
        ),
    ];
    cases.extend(crate::backups::cases());
    cases.extend(crate::backup_health::cases());
    cases.extend(crate::cloud_init::cases());
    cases.extend(crate::crypto::cases());
    cases.extend(crate::guests::cases());
    cases.extend(crate::hooks::cases());
    cases.extend(crate::images::cases());
    cases.extend(crate::images::import_cases());
    cases.extend(crate::os_image::cases());
    cases.extend(crate::restores::cases());
    cases.extend(crate::fills::cases());
    cases.extend(crate::services::cases());
    cases.extend(crate::firewall::cases());
    cases.extend(crate::losses::cases());
    cases.extend(crate::damage::cases());
    cases.extend(crate::deferred::cases());
    cases.extend(crate::disks::cases());
    cases.extend(crate::disk_list::cases());
    cases.extend(crate::drills::cases());
    cases.extend(crate::drives::cases());
    cases.extend(crate::forcing::cases());
    cases.extend(crate::snapshots::cases());
    cases.extend(crate::states::cases());
    cases.extend(crate::systems::cases());
    cases.extend(crate::pools::cases());
    cases.extend(crate::standby::cases());
    cases.extend(crate::ceph::cases());
    cases.extend(crate::updates::cases());
    cases
}

/// Returns the observable state of a cluster, without the master term and anything that depends on time or retries.
pub fn observable_state(lab: &Lab) -> Vec<String> {
    let state = lab.state();
    let instances = state.instances.values().map(|instance| {
        let disks: Vec<u64> = instance.disks.iter().map(|disk| disk.size_mib).collect();
        format!(
            "{} {:?} {:?} {:?} {disks:?} {} {:?} {}",
            instance.name,
            instance.provision,
            instance.want,
            instance.owner,
            instance.nics.len(),
            instance.beparams,
            instance.serial_no,
        )
    });
    let nodes = state.nodes.iter().map(|(id, node)| {
        let flags = (node.master_candidate, node.offline, node.drained, node.serial_no);
        let disks = |machine: Machine| (machine.disks.len(), machine.mirrored.stored.len());
        let disks = if node.vm_capable && id.0 <= 4 { disks(lab.machine(id.0)) } else { (0, 0) };
        format!("{id} {} {flags:?} {disks:?}", node.name)
    });
    let mut observed: Vec<String> = instances.chain(nodes).collect();
    observed.sort();
    observed
}

/// Returns whether a line occurs more than once, and more often than in the log of an uninterrupted job.
fn repeats(said: &[String], undisturbed: &[String]) -> bool {
    let count = |lines: &[String], line: &String| lines.iter().filter(|other| *other == line).count();
    said.iter().any(|line| count(said, line) > count(undisturbed, line).max(1))
}

/// Runs the case uninterrupted. Returns its number of interruption points, its final state and its log.
fn undisturbed(case: &Case, prepared: &Lab) -> (usize, Vec<String>, Vec<String>) {
    let lab = prepared.fork();
    let job = lab.submit((case.op)());
    lab.stop_at(usize::MAX, Stop::Death);
    assert!(lab.become_master(1).settle());
    let points = lab.points();
    (case.check)(&lab, job);
    let (observed, lines) = (observable_state(&lab), lab.lines(job));
    lab.check();
    (points, observed, lines)
}

fn disturbed(case: &Case, prepared: &Lab, points: &[usize], stop: Stop) -> (Arc<Lab>, JobId) {
    let lab = prepared.fork();
    let job = lab.submit((case.op)());
    for (index, point) in points.iter().enumerate() {
        lab.stop_at(*point, stop);
        let finished = lab.become_master(1 + index as u64 % 2).settle();
        if index == 0 {
            assert_eq!(finished, stop == Stop::UnknownOutcome);
        }
    }
    lab.stop_at(usize::MAX, Stop::Death);
    assert!(lab.become_master(2).settle());
    (lab, job)
}

fn check(case: &Case, lab: &Arc<Lab>, job: JobId, before: &[String], lines: &[String]) {
    (case.check)(lab, job);
    if !case.once || lab.outcome(job).is_ok() {
        assert_eq!(observable_state(lab), before);
    }
    let said = lab.lines(job);
    assert!(!repeats(&said, lines), "said twice: {said:?}");
    // The join command names the address of the current master.
    let expected = |line: &String| lines.contains(&line.replace("10.0.0.6", "10.0.0.5")) || line.contains("WARNING");
    // The allocator leaves out a node whose reply was lost.
    let names_chosen_nodes = |line: &String| line.starts_with(" - INFO: Selected nodes for instance");
    assert!(said.iter().all(|line| expected(line) || names_chosen_nodes(line)), "{said:?}");
    lab.check();
}

/// Prints the point at which a check failed.
pub struct PointReporter(pub String);

impl Drop for PointReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("in {}", self.0);
        }
    }
}

/// Stops the first case of each opcode at every point, and the other cases at every `stride`th.
fn interrupt(cases: fn() -> Vec<Case>, stop: Stop, stride: usize) {
    let mut all = 0;
    let mut opcodes = BTreeSet::new();
    for case in cases() {
        let stride = if opcodes.insert((case.op)().id()) { 1 } else { stride };
        let prepared = Lab::after(case.set_up);
        let (points, before, lines) = undisturbed(&case, &prepared);
        for point in (1..=points).step_by(stride) {
            let _place = PointReporter(format!("'{}', {stop:?} at {point}", case.name));
            let (lab, job) = disturbed(&case, &prepared, &[point], stop);
            check(&case, &lab, job, &before, &lines);
        }
        println!("{}: {points} points", case.name);
        all += points;
    }
    println!("{all} points");
    // The scenario is not empty: a job has at least its beginning and its end, each with a before and an after.
    assert!(all > 4 * cases().len());
}

// The strides are odd because points come in pairs, before and after. `long` has every point.
#[test]
fn a_master_that_dies_is_replaced_without_a_trace() {
    interrupt(cases, Stop::Death, 7);
}

#[test]
fn an_unknown_outcome_is_replayed_without_a_trace() {
    interrupt(cases, Stop::UnknownOutcome, 9);
}

mod long {
    use super::*;

    #[test]
    fn a_master_that_dies_anywhere_is_replaced_without_a_trace() {
        interrupt(cases, Stop::Death, 1);
    }

    #[test]
    fn an_unknown_outcome_anywhere_is_replayed_without_a_trace() {
        interrupt(cases, Stop::UnknownOutcome, 1);
    }

    #[test]
    fn the_opcodes_of_a_fill_survive_the_loss_of_the_master() {
        interrupt(crate::fills::cases, Stop::Death, 7);
        interrupt(crate::fills::cases, Stop::UnknownOutcome, 9);
    }

    /// The second master dies as well, anywhere on its way.
    #[test]
    fn two_masters_that_die_anywhere_are_replaced_without_a_trace() {
        let of = ["startup of what has crashed", "hard reboot", "node add"];
        for case in cases().into_iter().filter(|case| of.contains(&case.name)) {
            let prepared = Lab::after(case.set_up);
            let (points, before, lines) = undisturbed(&case, &prepared);
            for first in 1..=points {
                for second in 1..=points {
                    let _place = PointReporter(format!("'{}', deaths at {first} and {second}", case.name));
                    let (lab, job) = disturbed(&case, &prepared, &[first, second], Stop::Death);
                    check(&case, &lab, job, &before, &lines);
                }
            }
        }
    }
}
