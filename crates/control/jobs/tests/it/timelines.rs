//! What opcodes add to the timelines of instances.

use std::sync::Arc;

use model::timeline::EntryKind::{self, *};
use protocol::Opcode;
use serde_json::{Value, json};

use crate::lab::{Fault, Lab, Stop};
use crate::operations::{created, startup};

fn with_instance() -> Arc<Lab> {
    let lab = Lab::new();
    lab.run_to_success(created("vm1", false));
    lab
}

fn set(beparams: Value) -> Opcode {
    serde_json::from_value(json!({"OP_ID": "OP_INSTANCE_SET_PARAMS", "instance_name": "vm1", "beparams": beparams}))
        .unwrap()
}

/// The entries after the creation.
fn entries(lab: &Lab) -> Vec<(EntryKind, String)> {
    let (state, id) = (lab.state(), lab.instance("vm1").unwrap().id);
    state.timelines[&id].entries().skip(1).map(|entry| (entry.kind, entry.details.concat())).collect()
}

#[test]
fn only_what_has_changed_or_failed_is_an_event() {
    let lab = with_instance();
    lab.run_to_success(set(json!({"vcpus": 1, "maxmem": 256, "minmem": 256})));
    lab.run(set(json!({"minmem": 512}))).unwrap_err();
    let dry_run = lab.submit_job(&[set(json!({"vcpus": 2}))], |job| job.ops[0].0[jobs::DRY_RUN] = true.into());
    assert!(lab.become_master(1).settle());
    lab.outcome(dry_run).unwrap();
    lab.fault("start", 1, Fault::Refused);
    lab.run(startup("vm1")).unwrap_err();
    assert_eq!(entries(&lab), [(MemorySet, "256 MiB".into()), (StartFailed, String::new())]);
}

#[test]
fn an_event_says_which_disk_or_nic_it_means() {
    let lab = with_instance();
    let mac = lab.instance("vm1").unwrap().nics[0].mac.clone();
    let removal = json!({"OP_ID": "OP_INSTANCE_SET_PARAMS", "instance_name": "vm1",
        "disks": [{"action": "remove", "index": -1}], "nics": [{"action": "remove", "index": 0}]});
    lab.run_to_success(serde_json::from_value(removal).unwrap());
    assert_eq!(entries(&lab), [(DiskRemoved, "#164 MiB".into()), (NicRemoved, format!("#0{mac}"))]);
}

#[test]
fn the_refusal_of_a_scheduled_backup_is_an_event() {
    let lab = with_instance();
    let backup = json!({"OP_ID": "OP_BACKUP_RUN", "instance_name": "vm1", "target": "gone"});
    lab.submit_job(&[serde_json::from_value(backup).unwrap()], |job| job.user = "schedule".into());
    assert!(lab.become_master(1).settle());
    assert_eq!(entries(&lab), [(BackupFailed, String::new())]);
}

#[test]
fn a_change_is_recorded_once_wherever_the_master_dies() {
    for (point, lab) in with_instance().forks() {
        lab.submit(set(json!({"vcpus": 2})));
        lab.stop_at(point, Stop::Death);
        let was_undisturbed = lab.become_master(1).settle();
        lab.stop_at(usize::MAX, Stop::Death);
        assert!(lab.become_master(2).settle());
        assert_eq!(entries(&lab), [(VcpusSet, "2".into())], "point {point}");
        if was_undisturbed {
            assert!(point > 2);
            break;
        }
    }
}
