//! A restart beside other jobs (protocol, 9.5).

use std::sync::Arc;

use jobs::guests::{controlled, has_run_of_job};
use model::{Command, Evidence, JobId, JobStatus, NodeId, SystemUser};
use protocol::Opcode;
use protocol::op::{InstanceRestart, TestDelay};
use serde_json::json;

use crate::disks::{add_replica, created_mirrored, in_sync, outdate, replace};
use crate::lab::{Fault, Lab};
use crate::master::MasterTerm;
use crate::moves::{failover, migrate, only, running};
use crate::operations::*;
use crate::snapshots::{op, roll_back, take};

/// Submits the restart of vm1 on node01, as the watcher does.
pub fn submit_restart(lab: &Lab) -> JobId {
    let run = lab.instance("vm1").unwrap().run;
    let restart = InstanceRestart { instance_name: "vm1".into(), run, target_node: "node01".into() };
    lab.submit_job(&[Opcode::InstanceRestart(restart)], |job| {
        (job.user, job.priority) = (model::WATCHER.into(), SystemUser::Watcher.priority());
    })
}

fn crash(lab: &Lab) -> JobId {
    lab.change_machine(1, |machine| machine.guests.clear());
    submit_restart(lab)
}

/// Runs an opcode until it waits for a resync, and holds it at the gate there. Its checks may send the same RPC.
fn hold_in_resync(lab: &Arc<Lab>, opcode: Opcode) -> (MasterTerm, JobId) {
    let (job, master) = (lab.submit(opcode), lab.become_master(1));
    while !lab.lines(job).concat().contains("to sync disks") {
        assert!(!lab.status(job).is_final(), "{:?}", lab.outcome(job));
        lab.fault("replicas", 1, Fault::Gate);
        lab.open_gate();
        master.settle();
    }
    (master, job)
}

fn evacuation() -> Opcode {
    op("OP_INSTANCE_EVACUATE", json!({"node_name": "node01"}))
}

#[test]
fn a_restart_passes_jobs_that_wait_for_locks_and_those_that_hold_its_node() {
    let lab = Lab::after(running);
    lab.fault("delay", 1, Fault::Gate);
    let on_nodes = vec!["node01".to_owned()];
    let holder = lab.submit(Opcode::TestDelay(TestDelay { on_master: false, on_nodes, ..Default::default() }));
    let master = lab.become_master(1);
    master.settle();
    let waiter = lab.submit_job(&[shutdown("vm1")], |job| job.priority = -20);
    master.settle();
    assert!(controlled(&lab.state()).is_empty());
    let restart = crash(&lab);
    master.settle();
    lab.outcome(restart).unwrap();
    assert_eq!([holder, waiter].map(|job| lab.status(job)), [JobStatus::Running, JobStatus::Waiting]);
    assert!(only(&lab).is_some());

    // The job that has waited acts on the new run.
    lab.open_gate();
    master.settle();
    lab.outcome(waiter).unwrap();
    assert_eq!(only(&lab), None);
}

#[test]
fn a_job_that_waits_for_a_resync_goes_on_beside_the_restart() {
    for (opcode, node) in [(replace("vm1", Some("node04")), 1), (evacuation(), 2)] {
        let lab = Lab::after(running);
        if node == 2 {
            outdate(&lab, "vm1", 2);
        }
        let (master, job) = hold_in_resync(&lab, opcode);
        assert!(controlled(&lab.state()).is_empty());
        let restart = crash(&lab);
        master.settle();
        lab.outcome(restart).unwrap();
        assert_eq!(lab.status(job), JobStatus::Running);

        lab.open_gate();
        master.settle();
        lab.outcome(job).unwrap();
        assert_eq!(only(&lab).unwrap().0, node);
        assert!(in_sync(&lab, "vm1").iter().all(|nodes| nodes.len() == 2));
    }
}

#[test]
fn only_the_evacuation_of_a_node_that_shuts_down_aborts_bulk_work() {
    let lab = Lab::after(running);
    lab.fault("replicas", 1, Fault::Gate);
    let jobs = [lab.submit(add_replica("vm1", "node04")), lab.submit(evacuation())];
    let master = lab.become_master(2);
    master.settle();
    assert_eq!((lab.job(jobs[0]).cancel, lab.status(jobs[1])), (false, JobStatus::Waiting));
    lab.apply(vec![Command::NodeStopping { by: lab.state().live(NodeId(1)).unwrap() }]).unwrap();
    master.settle();
    lab.open_gate();
    master.settle();
    assert_eq!(jobs.map(|job| lab.status(job)), [JobStatus::Error, JobStatus::Success]);
    assert!(lab.lines(jobs[0]).concat().contains("aborted for the migration"));
    assert_eq!(only(&lab).unwrap().0, 2);
}

/// Holds a job at an RPC that it sends when it has stopped vm1's guest, and has a new master resume it there. A restart
/// that was decided before must wait, and then find nothing to do.
#[test]
fn a_guest_that_a_job_has_stopped_is_not_started_under_it() {
    let unmovable: fn(&Arc<Lab>) = |lab| lab.mark_drained(2);
    let nothing: fn(&Arc<Lab>) = |_| {};
    for (opcode, prepare, node) in [(failover("vm1"), nothing, Some(2)), (evacuation(), unmovable, None)] {
        let lab = Lab::after(running);
        prepare(&lab);
        lab.fault("stop", 2, Fault::Gate);
        let job = lab.submit(opcode);
        lab.become_master(1).settle();
        assert_eq!(controlled(&lab.state()).get("vm1"), Some(&job));
        let restart = crash(&lab);
        let master = lab.become_master(2);
        master.settle();
        assert_eq!([job, restart].map(|job| lab.status(job)), [JobStatus::Running, JobStatus::Waiting]);

        lab.open_gate();
        master.settle();
        lab.outcome(job).unwrap();
        assert!(lab.lines(restart).concat().contains("no longer needs a restart"));
        assert_eq!(only(&lab).map(|(node, ..)| node), node);
    }
}

#[test]
fn a_guest_stays_stopped_between_the_opcodes_of_its_job() {
    let lab = Lab::after(running);
    lab.fault("delay", 1, Fault::Gate);
    let delay = TestDelay { on_master: false, on_nodes: vec!["node04".into()], ..Default::default() };
    let stop = op("OP_INSTANCE_SHUTDOWN", json!({"no_remember": true}));
    let job = lab.submit_job(&[stop, Opcode::TestDelay(delay), startup("vm1")], |_| {});
    lab.become_master(1).settle();
    assert_eq!(only(&lab), None);
    assert_eq!(controlled(&lab.state()).get("vm1"), Some(&job));
    lab.fault("delay", 1, Fault::Gate);
    let restart = submit_restart(&lab);
    lab.become_master(1).settle();
    assert_eq!((lab.status(restart), only(&lab)), (JobStatus::Success, None));
}

#[test]
fn moves_that_wait_for_bulk_work_leave_their_slots_to_others() {
    for holder in [Some(add_replica("vm1", "node04")), None] {
        let lab = Lab::after(running);
        lab.change_cluster(|cluster| cluster.max_running_jobs = 1);
        outdate(&lab, "vm1", 2);
        lab.fault("replicas", 1, Fault::Gate);
        let master = lab.become_master(1);
        if let Some(opcode) = holder {
            lab.submit(opcode);
        }
        master.settle();
        let jobs = [evacuation(), Opcode::TestDelay(TestDelay::default())].map(|opcode| lab.submit(opcode));
        master.settle();
        assert_eq!(jobs.map(|job| lab.status(job).is_final()), [false, true]);
    }
}

#[test]
fn a_hung_guest_is_restarted_beside_a_resync() {
    let lab = Lab::after(running);
    let (master, job) = hold_in_resync(&lab, replace("vm1", Some("node04")));
    let reboot = reboot("vm1", protocol::op::RebootType::Full);
    let reboot = lab.submit_job(&[reboot], |job| job.user = SystemUser::Repair.name().into());
    master.settle();
    lab.outcome(reboot).unwrap();
    lab.open_gate();
    master.settle();
    lab.outcome(job).unwrap();
}

#[test]
fn a_resync_outlasts_the_time_between_two_runs() {
    let lab = Lab::after(running);
    let (master, job) = hold_in_resync(&lab, replace("vm1", Some("node04")));
    lab.fault("start", 1, Fault::Refused);
    let failed = crash(&lab);
    master.settle();
    lab.outcome(failed).unwrap_err();
    lab.fault("replicas", 1, Fault::Gate);
    lab.open_gate();
    master.settle();
    assert_eq!((lab.instance("vm1").unwrap().run, lab.status(job)), (None, JobStatus::Running));
    submit_restart(&lab);
    master.settle();
    lab.open_gate();
    master.settle();
    lab.outcome(job).unwrap();
}

#[test]
fn the_run_of_a_rollback_is_told_from_that_of_a_guest() {
    let is_jobs = |lab: &Lab| has_run_of_job(&lab.state(), &lab.instance("vm1").unwrap());
    let lab = Lab::after(running);
    lab.run_to_success(take());
    assert!(!is_jobs(&lab));
    lab.run_to_success(op("OP_INSTANCE_SHUTDOWN", json!({"no_remember": true})));
    lab.fault("detach", 1, Fault::Gate);
    let job = lab.submit(roll_back());
    lab.become_master(1).settle();
    assert_eq!(lab.status(job), JobStatus::Running);
    assert!(is_jobs(&lab));
}

#[test]
fn only_a_dead_node_is_marked_offline_beside_a_resync() {
    for is_dead in [false, true] {
        let lab = Lab::after(running);
        let (master, resync) = hold_in_resync(&lab, add_replica("vm1", "node04"));
        if is_dead {
            let (node, evidence) = (NodeId(2), Evidence::AssertedOff);
            lab.apply(vec![Command::NodeDead { node, generation: lab.state().nodes[&node].generation, evidence }])
                .unwrap();
        }
        let job = lab.submit(node_modify("node02", json!({"offline": true})));
        master.settle();
        assert_eq!(lab.state().nodes[&NodeId(2)].offline, is_dead);
        assert_eq!(lab.status(job), if is_dead { JobStatus::Success } else { JobStatus::Error });
        if let Err(failure) = lab.outcome(job) {
            assert!(failure.text.contains(&format!("job(s) {resync} use it")), "{failure}");
        }
    }
}

#[test]
fn the_offline_mark_waits_for_a_short_job() {
    let lab = Lab::after(running);
    lab.fault("receive", 1, Fault::Gate);
    let jobs = [migrate("vm1", |_| ()), node_modify("node02", json!({"offline": true}))].map(|op| lab.submit(op));
    let master = lab.become_master(1);
    master.settle();
    assert_eq!(jobs.map(|job| lab.status(job)), [JobStatus::Running, JobStatus::Waiting]);
    lab.open_gate();
    master.settle();
    assert_eq!(jobs.map(|job| lab.status(job)), [JobStatus::Success; 2]);
}

#[test]
fn a_node_is_drained_beside_a_resync_and_holds_up_no_later_job() {
    let lab = Lab::after(running);
    lab.run_to_success(created_mirrored("vm2", true));
    let (master, resync) = hold_in_resync(&lab, add_replica("vm1", "node04"));
    // The second is what the remote API makes of the role 'drained'.
    let drains = [("node04", json!({"drained": true})), ("node02", json!({"drained": true, "offline": false}))];
    let drains = drains.map(|(node, change)| lab.submit(node_modify(node, change)));
    let later = lab.submit(shutdown("vm2"));
    let readdress = lab.submit(node_modify("node02", json!({"secondary_ip": "10.9.9.9"})));
    master.settle();
    assert_eq!([drains[0], drains[1], later].map(|job| lab.status(job)), [JobStatus::Success; 3]);
    assert_eq!([resync, readdress].map(|job| lab.status(job)), [JobStatus::Running, JobStatus::Waiting]);
    assert!(lab.lines(drains[0]).concat().contains(&format!("Job(s) {resync} began earlier")));
    lab.open_gate();
    master.settle();
    lab.outcome(resync).unwrap();
}

#[test]
fn a_drain_sees_a_migration_on_shared_storage_that_is_on_its_way() {
    let lab = crate::states::lab_with(model::DiskTemplate::SharedFile, "running");
    lab.fault("receive", 1, Fault::Gate);
    let arrival = lab.submit(migrate("vm1", |op| op.target_node = Some("node04".into())));
    let master = lab.become_master(1);
    master.settle();
    let drain = lab.submit(node_modify("node04", json!({"drained": true})));
    master.settle();
    assert!(lab.lines(drain).concat().contains(&format!("Job(s) {arrival} began earlier")), "{:?}", lab.lines(drain));
    lab.open_gate();
    master.settle();
    lab.outcome(arrival).unwrap();
}

#[test]
fn an_evacuation_takes_away_what_an_earlier_job_brings_to_a_drained_node() {
    for id in ["OP_NODE_MIGRATE", "OP_NODE_EVACUATE"] {
        for changes_master in [false, true] {
            let lab = Lab::after(running);
            lab.run_to_success(created_mirrored("vm2", true));
            lab.run_to_success(migrate("vm2", |_| ()));
            lab.fault("receive", 1, Fault::Gate);
            let (arrival, mut master) = (lab.submit(migrate("vm1", |_| ())), lab.become_master(1));
            master.settle();
            let mut parameters = json!({"OP_ID": id, "node_name": "node02"});
            if id == "OP_NODE_EVACUATE" {
                parameters["mode"] = "primary-only".into();
            }
            let ops = [node_modify("node02", json!({"drained": true})), serde_json::from_value(parameters).unwrap()];
            let job = lab.submit_job(&ops, |_| ());
            master.settle();
            // The instance that no job has is not held up.
            assert_eq!(lab.instance("vm2").unwrap().primary, NodeId(1), "{id}");
            assert_eq!([arrival, job].map(|job| lab.status(job)), [JobStatus::Running; 2], "{id}");
            if changes_master {
                drop(master);
                master = lab.become_master(1);
            }
            lab.open_gate();
            master.settle();
            assert_eq!([arrival, job].map(|job| lab.status(job)), [JobStatus::Success; 2], "{id}");
            assert_eq!(lab.instance("vm1").unwrap().primary, NodeId(1), "{id}");
            assert_eq!(lab.state().last_job, job.0 + 2, "one job for each instance");
        }
    }
}
