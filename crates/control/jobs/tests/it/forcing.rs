//! Failover from a node that an operator asserts to be off or that was declared dead.

use std::sync::Arc;

use model::{
    AdminState, Command, Evidence, ForkPoint, Incarnation, InstanceChange, JobStatus, NodeId, Proposal, State,
    Timestamp, Uuid,
};
use protocol::Opcode;
use protocol::op::*;
use serde_json::json;

use crate::disks::mirrored;
use crate::interruption::{Case, case, succeeds, success};
use crate::lab::Lab;
use crate::moves::failover;
use crate::operations::*;

fn forced(name: &str) -> Opcode {
    Opcode::InstanceFailover(InstanceFailover { ignore_consistency: true, ..InstanceFailover::new(name, 30) })
}

/// Mirrored from node04, which is never the master, to node01.
fn create(lab: &Arc<Lab>, name: &str, start: bool) {
    let (pnode, snode) = (Some("node04".into()), Some("node01".into()));
    lab.run(Opcode::InstanceCreate(Box::new(InstanceCreate { pnode, snode, start, ..mirrored(name) }))).unwrap();
}

/// As in a cluster without a witness.
fn in_manual_mode(lab: &Arc<Lab>) {
    for node in 1..=4 {
        lab.apply(vec![Command::Disarm { node: NodeId(node) }]).unwrap();
    }
}

fn loses_power(lab: &Lab, node: u64) {
    lab.change_machine(node, |machine| {
        machine.down = true;
        machine.kill_guests();
        machine.mirrored.served.clear();
    });
}

fn set_up(lab: &Arc<Lab>) {
    create(lab, "vm1", true);
    in_manual_mode(lab);
    loses_power(lab, 4);
    lab.take_journal();
}

fn declare_dead(lab: &Arc<Lab>, evidence: Evidence) {
    let generation = lab.state().nodes[&NodeId(4)].generation;
    lab.apply(vec![Command::NodeDead { node: NodeId(4), generation, evidence }]).unwrap();
}

pub fn by_lease() -> Evidence {
    Evidence::LeaseEnded { silent_ms: 1500, wait_ms: 1450, of_older_master: false, voters: vec![NodeId(1), NodeId(3)] }
}

/// The nodes that have a guest of that name.
fn nodes_running(lab: &Lab, name: &str) -> Vec<u64> {
    (1..=4).filter(|node| lab.machine(*node).guests.values().any(|guest| guest.name == name)).collect()
}

/// vm1 runs on node01 and nowhere else.
fn assert_moved(lab: &Arc<Lab>) {
    assert_eq!(nodes_running(lab, "vm1"), [1]);
    let vm1 = lab.instance("vm1").unwrap();
    assert_eq!((vm1.primary, vm1.secondaries), (NodeId(1), vec![NodeId(4)]));
    assert!(lab.state().nodes[&NodeId(4)].dead);
    lab.check();
}

fn forced_to(node: &str) -> Opcode {
    let op = InstanceFailover::new("vm1", 30);
    Opcode::InstanceFailover(InstanceFailover { ignore_consistency: true, target_node: Some(node.into()), ..op })
}

/// Outdates a replica of vm1, which runs.
fn outdate(lab: &Arc<Lab>, outdated: u64) {
    lab.inner().no_resync = true;
    let disk = lab.instance("vm1").unwrap().disks[0].clone();
    let mirror = disk.mirror.unwrap();
    let (by, replicas) = (mirror.primary.unwrap(), vec![mirror.replica_on(NodeId(outdated)).unwrap().0]);
    lab.apply(vec![Command::Outdate { disk: disk.id, by, epoch: mirror.epoch, ver: mirror.ver, replicas }]).unwrap();
}

fn fail_replica(lab: &Lab, node: u64) {
    lab.change_machine(node, |machine| machine.mirrored.failed = machine.mirrored.stored.keys().copied().collect());
}

/// vm1 runs on this node from its replica alone, and node04 was not declared dead.
fn assert_forced_on(lab: &Arc<Lab>, node: u64) {
    assert_eq!(nodes_running(lab, "vm1"), [node]);
    let mirror = lab.instance("vm1").unwrap().disks[0].mirror.clone().unwrap();
    assert!(mirror.is_member_on(NodeId(node)) && mirror.in_sync().len() == 1 && mirror.forces.len() == 1, "{mirror:?}");
    assert!(!lab.state().nodes[&NodeId(4)].dead);
}

#[test]
fn an_outdated_replica_is_forced_only_by_name_and_only_if_no_member_works() {
    for (outdated, member) in [(1, 4), (4, 1)] {
        let lab = Lab::new();
        create(&lab, "vm1", true);
        outdate(&lab, outdated);
        let (named, run) = (format!("node0{outdated}"), lab.instance("vm1").unwrap().run);
        lab.run(forced_to(&named)).unwrap_err();
        fail_replica(&lab, member);
        if outdated == 1 {
            lab.run(forced("vm1")).unwrap_err();
        }
        lab.change_machine(outdated, |machine| machine.mirrored.inconsistent = true);
        let refused = lab.run(forced_to(&named)).unwrap_err();
        assert!(refused.text.ends_with("repair its storage, or restore a backup"), "{refused}");
        assert_eq!((nodes_running(&lab, "vm1"), lab.instance("vm1").unwrap().run), (vec![4], run));

        lab.change_machine(outdated, |machine| machine.mirrored.inconsistent = false);
        let job = lab.run_job(forced_to(&named));
        success(&lab, job);
        let lines = lab.lines(job).join("\n");
        assert!(lines.contains("fell out of sync there is lost") && !lines.contains("is off"), "{lines}");
        assert_forced_on(&lab, outdated);
    }
}

#[test]
fn an_outdated_primary_can_be_forced_when_the_node_of_the_last_member_is_dead() {
    let lab = Lab::new();
    let (pnode, snode) = (Some("node01".into()), Some("node04".into()));
    lab.run(Opcode::InstanceCreate(Box::new(InstanceCreate { pnode, snode, start: true, ..mirrored("vm1") }))).unwrap();
    outdate(&lab, 1);
    loses_power(&lab, 4);
    declare_dead(&lab, by_lease());
    lab.run(forced_to("node01")).unwrap();
    assert_eq!(nodes_running(&lab, "vm1"), [1]);
    assert!(lab.instance("vm1").unwrap().disks[0].mirror.as_ref().unwrap().is_member_on(NodeId(1)));
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds(
            "forced failover from a failed replica",
            |lab| {
                create(lab, "vm1", true);
                outdate(lab, 1);
                fail_replica(lab, 4);
            },
            || forced_to("node01"),
            |lab| assert_forced_on(lab, 1),
        ),
        succeeds("forced failover", set_up, || forced("vm1"), assert_moved),
        case(
            "forced failover of what is stopped",
            |lab| {
                create(lab, "vm1", false);
                in_manual_mode(lab);
                loses_power(lab, 4);
            },
            || forced("vm1"),
            |lab, job| {
                success(lab, job);
                let vm1 = lab.instance("vm1").unwrap();
                assert_eq!((vm1.primary, vm1.owner, vm1.want), (NodeId(1), None, AdminState::Down));
            },
        ),
    ]
}

/// In manual mode an unreachable node may have written alone, whatever the in-sync set says (7.2).
#[test]
fn in_manual_mode_only_an_operator_takes_an_instance_off_a_node_that_is_silent() {
    let lab = Lab::after(set_up);
    let refused = lab.run(failover("vm1")).unwrap_err();
    for text in [
        "Node 'node04', which has instance 'vm1', does not answer (no route to host)",
        "nothing was changed",
        "'cardume instance failover --ignore-consistency vm1' starts the instance on 'node01' from the replicas there",
        "that 'node04' wrote after it lost contact with 'node01' will be lost",
    ] {
        assert!(refused.text.contains(text), "{refused}");
    }
    assert!(!lab.state().nodes[&NodeId(4)].dead);

    let before = lab.instance("vm1").unwrap().disks[0].mirror.clone().unwrap();
    let job = lab.run_job(forced("vm1"));
    assert_eq!(lab.outcome(job).unwrap(), json!(null));
    assert_eq!(
        lab.lines(job),
        [
            "Failover instance vm1",
            "* not checking disk consistency, as node node04 is assumed to be off",
            " - WARNING: Please make sure that node node04 is off",
            "* activating the instance's disks on target node node01",
            "* starting the instance on the target node node01",
        ]
    );
    assert_moved(&lab);
    let after = lab.instance("vm1").unwrap().disks[0].mirror.clone().unwrap();
    assert_eq!(after.in_sync().len(), 1);
    assert!(after.is_member_on(NodeId(1)) && after.epoch > before.epoch);
    assert_eq!(after.forces.len(), 1);
    assert_eq!(after.forces[0].base, before.ver, "what node01's replica had followed");
}

#[test]
fn failover_from_a_dead_node_needs_no_force_when_in_sync() {
    let lab = Lab::new();
    create(&lab, "vm1", true);
    loses_power(&lab, 4);
    declare_dead(&lab, by_lease());
    let job = lab.run_job(failover("vm1"));
    assert_eq!(lab.outcome(job).unwrap(), json!(null));
    assert_eq!(lab.lines(job)[1], "* checking disk consistency between source and target");
    assert_moved(&lab);
    assert_eq!(lab.instance("vm1").unwrap().disks[0].mirror.as_ref().unwrap().forces, []);
}

#[test]
fn a_dead_nodes_replica_is_not_given_up_for_one_that_has_failed() {
    for (primary, secondary) in [("node04", "node01"), ("node01", "node04")] {
        let lab = Lab::new();
        let (pnode, snode) = (Some(primary.into()), Some(secondary.into()));
        let op = InstanceCreate { pnode, snode, start: false, ..mirrored("vm1") };
        lab.run(Opcode::InstanceCreate(Box::new(op))).unwrap();
        loses_power(&lab, 4);
        declare_dead(&lab, by_lease());
        let mirror = || lab.instance("vm1").unwrap().disks[0].mirror.clone().unwrap();
        let (failed, _) = mirror().replica_on(NodeId(1)).unwrap();
        lab.change_machine(1, |machine| machine.mirrored.failed = [failed].into());

        let op = |id: &str| serde_json::from_value::<Opcode>(json!({"OP_ID": id, "instance_name": "vm1"})).unwrap();
        let refused = lab.run(op("OP_INSTANCE_VERIFY_DISKS")).unwrap_err();
        assert!(refused.text.contains("Node 'node04' is down"), "{refused}");
        let other = if primary == "node04" { failover("vm1") } else { op("OP_INSTANCE_ACTIVATE_DISKS") };
        for op in [other, op("OP_INSTANCE_STARTUP")] {
            let refused = lab.run(op).unwrap_err();
            assert!(refused.text.contains("bring 'node04' back"), "{refused}");
            assert_eq!(mirror().in_sync().len(), 2);
        }

        lab.change_machine(1, |machine| machine.mirrored.failed.clear());
        lab.run(op("OP_INSTANCE_STARTUP")).unwrap();
        assert_eq!((nodes_running(&lab, "vm1"), mirror().in_sync()), (vec![1], [failed].into()));
    }
}

#[test]
fn manual_mode_refusal_names_the_forced_failover() {
    for (is_offline, how) in [(true, "is marked offline"), (false, "was declared dead")] {
        let lab = Lab::after(set_up);
        match is_offline {
            true => lab.mark_offline(4),
            false => declare_dead(&lab, Evidence::AssertedOff),
        }
        let refused = lab.run(failover("vm1")).unwrap_err();
        assert!(refused.text.starts_with(&format!("Node 'node04', which has instance 'vm1', {how}. ")), "{refused}");
        assert!(refused.text.contains("'cardume node failover --ignore-consistency node04'"), "{refused}");
        assert_eq!(lab.take_journal(), [""; 0], "a node is asked of which the state says that it is away");
        lab.run(forced("vm1")).unwrap();
        assert_moved(&lab);
    }
}

/// `gnt-node failover`: all at the same time, and the node is declared dead once.
#[test]
fn all_instances_of_a_node_are_taken_off_it_at_once() {
    let lab = Lab::new();
    create(&lab, "vm2", true);
    set_up(&lab);
    let jobs = [lab.submit(forced("vm1")), lab.submit(forced("vm2"))];
    lab.become_master(1).settle();
    for job in jobs {
        assert_eq!(lab.status(job), JobStatus::Success, "{:?}", lab.outcome(job));
    }
    assert_moved(&lab);
    assert_eq!(nodes_running(&lab, "vm2"), [1]);
}

#[test]
fn a_replica_in_the_middle_of_a_resync_is_not_promoted() {
    let lab = Lab::after(set_up);
    lab.change_machine(1, |machine| machine.mirrored.inconsistent = true);
    let refused = lab.run(forced("vm1")).unwrap_err();
    assert!(refused.text.contains("its replica there was in the middle of a resync"), "{refused}");
    assert!(refused.text.ends_with("start that node and try again"), "{refused}");
    assert!(!lab.state().nodes[&NodeId(4)].dead);
}

#[test]
fn the_option_does_not_take_an_instance_off_a_node_that_answers() {
    let lab = Lab::new();
    create(&lab, "vm1", true);
    in_manual_mode(&lab);
    // The replicas are in sync, so this is a clean failover.
    lab.run(forced("vm1")).unwrap();
    assert_eq!(nodes_running(&lab, "vm1"), [1]);
    assert_eq!(lab.instance("vm1").unwrap().disks[0].mirror.as_ref().unwrap().forces, []);

    let vm1 = lab.instance("vm1").unwrap();
    let mirror = vm1.disks[0].mirror.clone().unwrap();
    let (replica, by) = (mirror.replica_on(NodeId(4)).unwrap().0, mirror.primary.unwrap());
    lab.inner().no_resync = true;
    let (disk, epoch, ver) = (vm1.disks[0].id, mirror.epoch, mirror.ver);
    lab.apply(vec![Command::Outdate { disk, by, epoch, ver, replicas: vec![replica] }]).unwrap();
    let refused = lab.run(forced("vm1")).unwrap_err();
    assert!(
        refused.text.ends_with("'--ignore-consistency' is for an instance whose node is off, and 'node01' answers")
    );
    assert_eq!(nodes_running(&lab, "vm1"), [1]);
}

/// After a forced recovery on node01, node04 may have kept serving disks without node01's Raft log showing it.
#[test]
fn unverified_disks_are_promoted_only_with_ignore_consistency() {
    let recover = |lab: &Arc<Lab>| {
        let (incarnation, fork_point) = (Incarnation { n: 2, id: Uuid::from_u128(2) }, ForkPoint { term: 1, index: 1 });
        let off = vec![NodeId(2), NodeId(3), NodeId(4)];
        let recover = Command::ForceRecovery { incarnation, fork_point, node: Some(NodeId(1)), off };
        let mut inner = lab.inner();
        let mut next = State::clone(&inner.state);
        let (incarnation, at) = (next.incarnation, Timestamp(5));
        next.apply(&Proposal { incarnation, master_term: None, at, commands: vec![recover] }).unwrap();
        // Raft terms continue from the old ones.
        next.master_term = inner.state.master_term;
        inner.state = Arc::new(next);
        lab.states.send_replace(Arc::clone(&inner.state));
    };
    let lab = Lab::after(set_up);
    recover(&lab);
    let refused = lab.run(failover("vm1")).unwrap_err();
    assert!(refused.text.starts_with("Node 'node04', which has instance 'vm1', was declared dead. "), "{refused}");
    let job = lab.run_job(forced("vm1"));
    success(&lab, job);
    assert!(lab.lines(job).contains(&" - WARNING: ignoring degraded disk 0 on target node node01".to_owned()));
    assert_moved(&lab);

    // A stopped instance whose primary is the surviving node stays there.
    let lab = Lab::new();
    create(&lab, "vm1", false);
    lab.run(failover("vm1")).unwrap();
    in_manual_mode(&lab);
    loses_power(&lab, 4);
    recover(&lab);
    let refused = lab.run(startup("vm1")).unwrap_err();
    let typed = ". 'cardume instance failover --ignore-consistency vm1' continues with the data on node 'node01'";
    assert!(refused.text.ends_with(typed), "{refused}");
    let instance = lab.instance("vm1").unwrap().id;
    let change = Box::new(InstanceChange::want(AdminState::Down));
    lab.apply(vec![Command::ModifyInstance { instance, change }]).unwrap();
    lab.run(forced("vm1")).unwrap();
    lab.run(startup("vm1")).unwrap();
    assert_moved(&lab);
}

#[test]
fn failover_warning_persists_while_an_operator_is_needed() {
    // node01 and node02 may vote, node03 is the witness; node04 may not be master.
    let healthy = Lab::new().state();
    let of = |change: &dyn Fn(&mut State)| {
        let mut state = State::clone(&healthy);
        change(&mut state);
        ha_rules::failover_warning(&state)
    };
    let without_witness = |state: &mut State| state.nodes.retain(|node, _| node.0 <= 2);
    assert_eq!(of(&|_| ()), None);
    assert_eq!(of(&|state| state.nodes.retain(|node, _| node.0 == 1)), None, "there is nothing to fail over to");
    let says = |warning: Option<String>, text: &str| {
        assert!(warning.as_ref().is_some_and(|it| it.contains(text)), "{warning:?}")
    };
    says(of(&without_witness), "it needs 3 voters and this cluster has 1 voter. Add a witness");
    says(of(&|state| state.nodes.get_mut(&NodeId(2)).unwrap().armed = false), "not armed on node02");
    says(of(&|state| state.cluster.as_mut().unwrap().ha = false), "disabled; run 'cardume ha arm'");
}

#[test]
fn an_instance_is_not_moved_off_the_node_that_may_have_written_alone() {
    let lab = Lab::after(in_manual_mode);
    create(&lab, "vm1", true);
    lab.boot(NodeId(4));
    let failure = lab.run(failover("vm1")).unwrap_err();
    assert!(failure.text.contains("to resynchronize the replicas"), "{failure:?}");
    assert_eq!(lab.instance("vm1").unwrap().primary, NodeId(4));
}
