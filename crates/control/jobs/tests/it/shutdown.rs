//! Emptying a node and shutting the cluster down, with a master that dies at any point.

use std::sync::Arc;

use model::{AdminState, Command, HistoryEvent, JobStatus, NodeId};
use serde_json::{Value, json};

use crate::lab::{Fault, Lab, Stop};
use crate::moves::{assert_runs, only, running};

/// Runs a job on a cluster in which vm1 runs on node01, once for each point at which its master can die.
fn at_every_point(op: &Value, set_up: fn(&Arc<Lab>), check: fn(&Arc<Lab>)) {
    let prepared = Lab::after(running);
    set_up(&prepared);
    for (point, lab) in prepared.forks() {
        let job = lab.submit(serde_json::from_value(op.clone()).unwrap());
        lab.stop_at(point, Stop::Death);
        let undisturbed = lab.become_master(1).settle();
        lab.stop_at(usize::MAX, Stop::Death);
        assert!(lab.become_master(2).settle());
        assert_eq!(lab.status(job), JobStatus::Success, "at point {point}: {:?}", lab.outcome(job));
        check(&lab);
        if undisturbed {
            return;
        }
    }
}

fn evacuate() -> Value {
    json!({"OP_ID": "OP_INSTANCE_EVACUATE", "instance_name": "vm1", "node_name": "node01"})
}

fn waits_for_node01(lab: &Arc<Lab>) {
    let vm1 = lab.instance("vm1").unwrap();
    assert_eq!((vm1.primary, vm1.want, vm1.owner, only(lab)), (NodeId(1), AdminState::Up, None, None));
    assert_eq!(lab.state().history.iter().filter(|it| matches!(it.what, HistoryEvent::ShutDown { .. })).count(), 1);
    lab.check();
}

#[test]
fn an_evacuated_guest_is_migrated() {
    at_every_point(&evacuate(), |_| (), |lab| assert_runs(lab, 2, 2));
}

#[test]
fn a_guest_whose_migration_fails_is_restarted_on_the_other_node() {
    at_every_point(&evacuate(), |lab| lab.fault("receive", 1000, Fault::Refused), |lab| assert_runs(lab, 2, 4));
}

#[test]
fn a_guest_that_fits_nowhere_or_whose_other_node_is_stopping_is_shut_down() {
    at_every_point(&evacuate(), |lab| lab.change_machine(2, |it| it.memory_free_mib = 1), waits_for_node01);
    let stopping = |lab: &Arc<Lab>| {
        lab.apply(vec![Command::NodeStopping { by: lab.state().live(NodeId(2)).unwrap() }]).unwrap();
    };
    at_every_point(&evacuate(), stopping, waits_for_node01);
}

#[test]
fn the_cluster_is_shut_down() {
    at_every_point(&json!({"OP_ID": "OP_CLUSTER_SHUTDOWN"}), |_| (), waits_for_node01);
}

#[test]
fn a_shutdown_from_before_an_outage_stops_no_guest() {
    let lab = Lab::after(running);
    let (op, state) = (serde_json::from_value(json!({"OP_ID": "OP_CLUSTER_SHUTDOWN"})).unwrap(), lab.state());
    let job = lab.submit_job(&[op], |job| jobs::ops::bind(&state, job, None));
    lab.boot(NodeId(2));
    assert!(lab.become_master(1).settle());
    assert!(lab.outcome(job).unwrap_err().text.contains("has booted since"));
    assert!(only(&lab).is_some() && lab.state().nodes.values().all(|node| !node.halted));
}
