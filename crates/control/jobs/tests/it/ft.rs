//! Fault tolerance: what is refused, and what jobs do during a session.

use std::sync::Arc;

use model::ft::{Change, Report, Session};
use model::{Command, InstanceChange, Level, NodeId, ParamValue};
use protocol::Opcode;
use serde_json::{Value, json};

use crate::disks::{created_mirrored, mirrored};
use crate::lab::{Lab, Stop};
use crate::machine::{Guest, Machine};
use crate::states::{modification, opcode};
use crate::{images, snapshots};

fn lab(start: bool) -> Arc<Lab> {
    let lab = Lab::new();
    lab.change_cluster(|cluster| cluster.hypervisors = vec!["kvm".into()]);
    lab.run_to_success(created_mirrored("vm1", start));
    lab
}

fn set(hvparams: Value) -> Opcode {
    modification(json!({ "hvparams": hvparams }))
}

fn set_default(hvparams: Value) -> Opcode {
    images::op("OP_CLUSTER_SET_PARAMS", json!({"hvparams": {"kvm": hvparams}}))
}

fn with_session() -> (Arc<Lab>, Session) {
    let lab = lab(true);
    lab.run_to_success(set(json!({"ft": true})));
    let vm = lab.instance("vm1").unwrap();
    let change = Change::Protect { run: vm.run.unwrap(), backup: NodeId(2) };
    lab.apply(vec![Command::Ft(Report { by: vm.owner.unwrap(), instance: vm.id, change })]).unwrap();
    let session = lab.state().ft.sessions[&vm.id].clone();
    (lab, session)
}

#[track_caller]
fn assert_refused(lab: &Arc<Lab>, op: Opcode, reason: &str) {
    let before = lab.state();
    let text = lab.run(op).unwrap_err().text;
    assert!(text.contains(reason), "{text}");
    assert_eq!((&lab.state().instances, &lab.state().cluster), (&before.instances, &before.cluster));
}

#[test]
fn a_backup_node_that_cannot_run_the_standby_vm_is_refused() {
    let check = |spoil: fn(&mut Machine), reason| {
        let lab = lab(true);
        lab.change_machine(2, spoil);
        let mut create = mirrored("vm2");
        create.hvparams.insert("ft".into(), ParamValue::Bool(true));
        for op in [set(json!({"ft": true})), set_default(json!({"ft": true})), Opcode::InstanceCreate(Box::new(create))]
        {
            assert_refused(&lab, op, reason);
        }
    };
    check(|machine| machine.ft_support.refusal = Some("QEMU is too old".into()), "on node02, QEMU is too old");
    check(|machine| machine.ft_support.version = "11.1.5".into(), "node02 has version 11.1.5");
    check(|machine| machine.memory_free_mib = 1, "Not enough memory on backup node node02");
}

#[test]
fn an_unsupported_configuration_is_refused_on_every_path() {
    let lab = lab(false);
    let startup = |hvparams: Value| opcode("OP_INSTANCE_STARTUP", json!({ "hvparams": hvparams }));
    assert_refused(&lab, set(json!({"ft": true, "virtio_net_queues": 2})), "several queues");
    assert_refused(&lab, startup(json!({"ft": true})), "one start only");
    lab.run_to_success(set(json!({"ft": true})));
    for op in [set, set_default, startup] {
        assert_refused(&lab, op(json!({"virtio_net_queues": 2})), "several queues");
    }
    assert_refused(&lab, modification(json!({"disk_template": "file"})), "its disk template is file");
    let clone = json!({"source_name": "vm1", "instance_name": "vm2", "disk_template": "file"});
    assert_refused(&lab, opcode("OP_INSTANCE_CLONE", clone), "its disk template is file");
    lab.run_to_success(set(json!({"ft": false, "virtio_net_queues": 2})));
}

#[test]
fn xen_has_only_the_rewind() {
    let lab = Lab::new();
    lab.change_cluster(|cluster| cluster.hypervisors = vec!["xen-pvm".into(), "xen-hvm".into()]);
    lab.run_to_success(created_mirrored("vm1", false));
    let cluster = |change: Value| images::op("OP_CLUSTER_SET_PARAMS", change);
    for mode in ["boot", "resume"] {
        let given = json!({ "ft_written": mode });
        let mut create = mirrored("vm2");
        create.hvparams.insert("ft_written".into(), ParamValue::Text(mode.into()));
        for op in [
            set(given.clone()),
            opcode("OP_INSTANCE_STARTUP", json!({ "hvparams": given })),
            cluster(json!({"hvparams": {"xen-pvm": given}})),
            cluster(json!({"os_hvp": {"busybox": {"xen-pvm": given}}})),
            Opcode::InstanceCreate(Box::new(create)),
        ] {
            assert_refused(&lab, op, "no longer exists");
        }
    }
    // This default is shown, so a client may send it back.
    lab.run_to_success(cluster(json!({"hvparams": {"xen-hvm": {"ft_written": "boot"}}})));
    for hvparams in [json!({"ft": true}), json!({"ft": true, "ft_written": "rewind"})] {
        lab.run_to_success(set(hvparams));
        assert!(lab.state().wants_session(&lab.instance("vm1").unwrap()));
    }
    let mut create = mirrored("vm2");
    create.hypervisor = Some("xen-hvm".into());
    create.hvparams.insert("ft".into(), ParamValue::Bool(true));
    assert_refused(&lab, Opcode::InstanceCreate(Box::new(create)), "under xen-hvm can't be held");
}

#[test]
fn an_instance_with_a_mode_of_the_last_release_is_cloned_without_protection() {
    let lab = Lab::at_level(Level(9));
    lab.change_cluster(|cluster| cluster.hypervisors = vec!["xen-pvm".into()]);
    lab.run_to_success(created_mirrored("vm1", false));
    let hvparams = serde_json::from_value(json!({"ft": true, "ft_written": "resume"})).unwrap();
    let change = Box::new(InstanceChange { hvparams, ..InstanceChange::default() });
    lab.apply(vec![Command::ModifyInstance { instance: lab.instance("vm1").unwrap().id, change }]).unwrap();
    let log = lab.lines(lab.run_to_success(snapshots::clone_with(json!({})))).concat();
    assert!(log.contains("It is created without that protection"), "{log}");
}

#[test]
fn the_parameter_takes_effect_at_once() {
    let (lab, session) = with_session();
    for (on, expected) in [(false, "ft=off takes effect at once"), (true, "ft=on takes effect at once")] {
        let lines = lab.lines(lab.run_to_success(set(json!({ "ft": on }))));
        assert!(lines.iter().any(|line| line.contains(expected)), "{lines:?}");
        assert_eq!(session.phase_in(&lab.state()), None);
    }
}

#[test]
fn a_standby_vm_is_not_a_stray_run() {
    let (lab, session) = with_session();
    let standby = Guest { paused: true, ..lab.machine(1).guests[&session.run].clone() };
    lab.change_machine(2, |machine| machine.guests = [(session.id, standby)].into());
    lab.run_to_success(opcode("OP_INSTANCE_MIGRATE", json!({"cleanup": true})));
    assert!(lab.machine(2).guests.contains_key(&session.id));
}

#[test]
fn a_snapshot_that_was_begun_before_a_takeover_is_never_completed() {
    let mut rejected_cuts = 0;
    let (prepared, session) = with_session();
    for (point, lab) in prepared.forks() {
        let job = lab.submit(snapshots::take());
        lab.stop_at(point, Stop::Death);
        if lab.become_master(1).settle() {
            lab.outcome(job).unwrap();
            break;
        }
        if lab.state().snapshots.values().all(|snapshot| snapshot.taken) {
            continue;
        }
        lab.boot(NodeId(1));
        lab.apply(vec![Command::Takeover { instance: session.instance, to: NodeId(2), reason: String::new() }])
            .unwrap();
        assert!(lab.become_master(2).settle());
        rejected_cuts += usize::from(lab.outcome(job).unwrap_err().text.contains("taken over during its snapshot"));
        assert!(lab.state().snapshots.is_empty(), "point {point}");
    }
    assert!(rejected_cuts > 0);
}
