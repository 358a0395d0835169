//! What is left when a node fails in the middle of an operation.

use model::{AdminState, Command, Evidence, InstanceChange, NodeId};
use protocol::Opcode;
use serde_json::json;

use crate::converting::convert;
use crate::disks::{add_replica, created_mirrored};
use crate::lab::{Fault, Lab};
use crate::operations::*;
use crate::systems::export;

/// A fault count that outlasts all retries.
const ALWAYS: usize = 1000;

#[test]
fn an_instance_that_can_not_be_made_is_undone() {
    for fault in [Fault::Refused, Fault::Failed, Fault::Unreachable, Fault::AnswerLost] {
        for call in ["facts", "check", "create_disk vm1/0", "create_disk vm1/1", "install"] {
            let lab = Lab::new();
            lab.fault(call, ALWAYS, fault.clone());
            let failure = lab.run(created("vm1", true)).expect_err(call);
            let cause = match fault {
                Fault::Refused | Fault::Failed => "no such luck",
                _ => "Node 'node01' does not answer: connection refused",
            };
            assert_eq!(failure.text, cause, "{call} {fault:?}");
            assert_eq!(lab.instance("vm1"), None, "{call} {fault:?}");
            assert!(lab.machine(1).disks.is_empty(), "{call} {fault:?}");
            lab.check();
        }
    }
}

#[test]
fn a_disk_that_can_not_be_removed_after_a_failure_is_named() {
    let lab = Lab::new();
    lab.fault("install", ALWAYS, Fault::Refused);
    lab.fault("remove_disk vm1/1", ALWAYS, Fault::Refused);
    let id = lab.run_job(created("vm1", true));
    assert_eq!(lab.outcome(id).unwrap_err().text, "no such luck");
    let (warning, left) = (lab.lines(id).pop().unwrap(), lab.machine(1).disks[&("vm1".to_owned(), 1)].id);
    assert!(warning.starts_with(" - WARNING: Could not remove disk 1 of 'vm1' on node 'node01': no such luck."));
    assert!(warning.contains(&format!("delete '{left}.*' under /")), "{warning}");
    assert_eq!(lab.instance("vm1"), None);
    assert_eq!(lab.machine(1).disks.len(), 1);
}

#[test]
fn a_call_that_is_lost_is_repeated() {
    for fault in [Fault::Unreachable, Fault::AnswerLost] {
        let lab = Lab::new();
        for call in ["facts", "check", "create_disk", "install", "start", "stop", "remove_disk"] {
            lab.fault(call, 2, fault.clone());
        }
        lab.run(created("vm1", true)).unwrap();
        lab.check();
        lab.run(reboot("vm1", protocol::op::RebootType::Hard)).unwrap();
        lab.check();
        lab.run(remove("vm1", false)).unwrap();
        lab.check();
    }
}

/// The instance is complete; only the start failed.
#[test]
fn an_instance_that_does_not_start_is_left_stopped() {
    for fault in [Fault::Refused, Fault::Failed, Fault::Unreachable, Fault::AnswerLost] {
        for made in [false, true] {
            let lab = Lab::new();
            if made {
                lab.run(created("vm1", false)).unwrap();
            }
            lab.fault("start", ALWAYS, fault.clone());
            let failure = lab.run(if made { startup("vm1") } else { created("vm1", true) }).unwrap_err();
            assert!(failure.text.starts_with("Could not start instance 'vm1': "), "{failure}");
            let vm1 = lab.instance("vm1").unwrap();
            assert_eq!((vm1.owner, vm1.run), (None, None));
            assert_eq!(guest(&lab, "vm1"), None);
            lab.check();
        }
    }
}

/// It is unknown whether the guest runs, so the node keeps ownership until it answers.
#[test]
fn a_start_with_unknown_outcome_keeps_ownership() {
    let lab = Lab::with(created("vm1", false));
    lab.fault("start", ALWAYS, Fault::AnswerLost);
    lab.fault("stop", 30, Fault::Unreachable);
    let failure = lab.run(startup("vm1")).unwrap_err();
    assert_eq!(
        failure.text,
        "Could not start instance 'vm1': Node 'node01' does not answer: connection refused; its leftover process could \
         not be stopped: Node 'node01' does not answer: connection refused"
    );
    assert!(lab.instance("vm1").unwrap().owner.is_some());
    assert!(guest(&lab, "vm1").is_some());
    // It is running after all.
    lab.run(startup("vm1")).unwrap();
    lab.check();
    lab.run(shutdown("vm1")).unwrap();
    lab.check();
}

#[test]
fn a_stop_that_fails_changes_nothing() {
    let lab = Lab::with(created("vm1", true));
    let before = lab.instance("vm1");
    for op in [shutdown("vm1"), reboot("vm1", protocol::op::RebootType::Hard), remove("vm1", false)] {
        lab.fault("stop", 1, Fault::Refused);
        assert_eq!(lab.run(op).unwrap_err().text, "no such luck");
        assert_eq!(lab.instance("vm1"), before);
        lab.check();
    }
}

#[test]
fn a_restart_in_the_same_process_is_tried_once() {
    for (fault, resets, text) in [
        (Fault::Refused, 0, "no such luck"),
        (
            Fault::AnswerLost,
            1,
            "It is not known whether instance 'vm1' was restarted: node 'node01' does not answer: connection refused",
        ),
    ] {
        let lab = Lab::with(created("vm1", true));
        lab.fault("reset", 1, fault);
        let failure = lab.run(reboot("vm1", protocol::op::RebootType::Soft)).unwrap_err();
        assert_eq!(failure.text, text);
        assert_eq!(guest(&lab, "vm1"), Some((1, false, resets)));
        lab.check();
    }
}

#[test]
fn a_removal_that_fails_can_be_tried_again() {
    let lab = Lab::with(created("vm1", true));
    lab.fault("remove_disk vm1/1", 1, Fault::Refused);
    assert_eq!(lab.run(remove("vm1", false)).unwrap_err().text, "no such luck");
    assert_eq!(lab.instance("vm1").unwrap().provision, model::Provision::Ready);
    lab.run(remove("vm1", false)).unwrap();
    lab.check();
}

#[test]
fn a_removal_that_ignores_failures_removes_the_instance_whatever_its_node_does() {
    for fault in [Fault::Refused, Fault::Unreachable] {
        let lab = Lab::with(created("vm1", false));
        lab.run(created("vm2", true)).unwrap();
        // The node can neither stop its guests nor remove its disks.
        lab.fault("stop", ALWAYS, fault.clone());
        lab.fault("remove_disk", ALWAYS, fault.clone());
        for name in ["vm1", "vm2"] {
            let id = lab.run_to_success(remove(name, true));
            assert_eq!(lab.instance(name), None);
            assert!(lab.lines(id).iter().all(|line| line.starts_with(" - WARNING: Could not ")));
        }
    }
}

#[test]
fn a_machine_that_joins_and_goes_away_leaves_nothing() {
    for call in ["enrol", "caught_up"] {
        let lab = Lab::new();
        lab.fault(call, ALWAYS, Fault::Unreachable);
        lab.machine_joins();
        let failure = lab.run(node_add("node05")).unwrap_err();
        assert!(failure.text.starts_with("'node05' joined, but then could not be reached: "), "{failure}");
        assert_eq!(lab.state().nodes.len(), 4);
        lab.check();
    }
}

#[test]
fn an_unreachable_node_is_removed_with_a_warning() {
    let lab = Lab::new();
    lab.fault("expel", 1, Fault::Unreachable);
    let id = lab.run_to_success(node_remove("node04"));
    assert_eq!(lab.lines(id).len(), 1);
    lab.check();
}

#[test]
fn an_opcode_of_a_newer_version_is_an_error() {
    let lab = Lab::new();
    for input in [json!({"OP_ID": "OP_FROM_THE_FUTURE"}), json!({}), json!(null), json!({"OP_ID": "OP_NODE_ADD"})] {
        let id =
            lab.submit_job(&[Opcode::ClusterRedistConf(protocol::op::Nothing {})], |job| job.ops[0].0 = input.clone());
        lab.become_master(1).settle();
        let failure = lab.outcome(id).unwrap_err();
        assert!(failure.text.starts_with("this version does not know the opcode: "), "{failure}");
    }
    lab.check();
}

#[test]
fn an_export_whose_disks_stay_attached_is_still_rolled_back() {
    let lab = Lab::with(created_mirrored("vm1", true));
    lab.fault("copy", ALWAYS, Fault::Refused);
    lab.fault("detach", ALWAYS, Fault::Unreachable);
    let job = lab.run_job(export("node02"));
    assert_eq!(lab.outcome(job).unwrap_err().text, "no such luck");
    assert!(lab.lines(job).iter().any(|line| line.contains("deactivate-disks vm1")), "{:?}", lab.lines(job));
    assert_eq!(lab.instance("vm1").unwrap().want, AdminState::Up);
    assert!(lab.machine(1).disks.is_empty());
}

#[test]
fn a_rollback_does_not_end_the_run_of_a_takeover() {
    for op in [convert("vm1", None), add_replica("vm1", "node04")] {
        let lab = Lab::with(created_mirrored("vm1", false));
        let instance = lab.instance("vm1").unwrap().id;
        let job = lab.submit(op);
        lab.fault("attach", 1, Fault::Gate);
        lab.become_master(2).settle();

        lab.boot(NodeId(1));
        let up = Command::ModifyInstance { instance, change: Box::new(InstanceChange::want(AdminState::Up)) };
        lab.apply(vec![up, Command::Takeover { instance, to: NodeId(2), reason: String::new() }]).unwrap();
        let run = lab.instance("vm1").unwrap().run.unwrap();
        lab.become_master(2).settle();
        assert!(lab.outcome(job).unwrap_err().text.contains("was restarted"));
        assert_eq!(lab.instance("vm1").unwrap().run, Some(run));
    }
}

pub fn declare_node01_dead(lab: &Lab) {
    let (node, evidence) = (NodeId(1), Evidence::AssertedOff);
    lab.change_machine(1, |machine| machine.down = true);
    lab.apply(vec![Command::NodeDead { node, generation: lab.state().nodes[&node].generation, evidence }]).unwrap();
}

#[test]
fn a_removal_on_a_dead_node_changes_nothing() {
    for creation in [created("vm1", true), created_mirrored("vm1", false)] {
        let lab = Lab::with(creation);
        let master_term = lab.become_master(2);
        declare_node01_dead(&lab);
        let observe = || (lab.instance("vm1"), lab.machine(2).mirrored.stored.len());
        let before = observe();
        let job = lab.submit(remove("vm1", false));
        master_term.settle();
        let failure = lab.outcome(job).unwrap_err();
        assert!(failure.text.contains("Nothing was changed; use --ignore-failures"), "{failure}");
        assert_eq!(observe(), before);
    }
}

#[test]
fn a_start_on_a_dead_node_moves_the_instance_if_that_is_possible() {
    for (creation, can_move) in [(created_mirrored("vm1", false), true), (created("vm1", false), false)] {
        let lab = Lab::with(creation);
        let master_term = lab.become_master(2);
        declare_node01_dead(&lab);
        let job = lab.submit(startup("vm1"));
        master_term.settle();
        if can_move {
            lab.outcome(job).unwrap();
            let instance = lab.instance("vm1").unwrap();
            assert_eq!((instance.primary, instance.run.is_some()), (NodeId(2), true));
        } else {
            let text = lab.outcome(job).unwrap_err().text;
            assert!(text.starts_with("Node 'node01' does not answer") && !text.contains("failover"), "{text}");
        }
    }
}
