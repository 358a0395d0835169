//! No backup vanishes in silence, whether or not it is an instance's last.

use std::sync::Arc;

use model::backup::Access;
use protocol::Opcode;
use serde_json::json;

use crate::backups::{STAND_IN, op};
use crate::identity::{back_up, with_two};
use crate::lab::{Lab, Stop};
use crate::operations::remove;
use crate::retention::protect;

fn verify() -> Opcode {
    op("OP_BACKUP_VERIFY", json!({}))
}

fn prune(accept_vanished: bool) -> Opcode {
    op("OP_BACKUP_PRUNE", json!({"accept_vanished": accept_vanished}))
}

fn forget(id: &str) -> Opcode {
    op("OP_BACKUP_FORGET", json!({"backup_ids": [&id[..8]]}))
}

fn lose(lab: &Lab, id: &str) {
    lab.machine(1).repository.lock().retain(|(backup, _)| backup.id != id);
}

fn set_access(lab: &Lab, access: Access) {
    protect(lab, model::backup::ProtectionChange::Settings { access: Some(access), min_age_s: None });
}

#[track_caller]
fn assert_stops_both(lab: &Arc<Lab>, words: &str) {
    for opcode in [verify(), prune(false)] {
        let failure = lab.run(opcode).unwrap_err();
        assert!(failure.text.contains(words), "{failure}");
    }
}

#[test]
fn an_older_backup_is_missed_until_it_is_back_forgotten_or_given_up() {
    for remedy in ["back", "forgotten", "given up"] {
        let lab = with_two();
        let [first, _] = ["vm1"; 2].map(|name| back_up(&lab, name));
        let stored = lab.machine(1).repository.lock().remove(0);
        assert_stops_both(&lab, &first[..8]);
        lab.run(op("OP_BACKUP_VERIFY", json!({"instance_name": "vm1"}))).unwrap_err();
        match remedy {
            "back" => lab.machine(1).repository.lock().insert(0, stored),
            "forgotten" => assert_eq!(lab.run(forget(&first)).unwrap(), json!([first])),
            _ => drop(lab.run_to_success(prune(true))),
        }
        lab.run_to_success(verify());
        lab.run_to_success(prune(false));
    }
}

#[test]
fn a_target_that_goes_back_in_time_is_noticed_without_any_instances_last_backup() {
    let lab = with_two();
    let [_, lost, forgotten] = ["vm1", "new", "new"].map(|name| back_up(&lab, name));
    lab.run_to_success(remove("new", false));
    lab.run_to_success(forget(&forgotten));
    lose(&lab, &lost);
    lab.machine(1).receipts.lock().remove(&lost);
    back_up(&lab, "vm1");
    assert_stops_both(&lab, &lost[..8]);
}

#[test]
fn backups_are_adopted_and_lost_receipts_are_a_loss() {
    let lab = with_two();
    let [first, _] = ["vm1"; 2].map(|name| back_up(&lab, name));
    lab.machine(1).receipts.lock().clear();
    lab.run_to_success(verify());
    lab.machine(1).receipts.lock().clear();
    assert_stops_both(&lab, "receipts of the backups are gone");
    lab.run_to_success(prune(true));
    lab.run_to_success(verify());
    lose(&lab, &first);
    assert_stops_both(&lab, &first[..8]);
}

#[test]
fn a_loss_that_is_accepted_on_a_read_only_target_excuses_no_other() {
    let lab = with_two();
    let [first, second, _] = ["vm1"; 3].map(|name| back_up(&lab, name));
    set_access(&lab, Access::ReadOnly);
    for id in [&first, &second] {
        lose(&lab, id);
        lab.run(verify()).unwrap_err();
        lab.run_to_success(prune(true));
        lab.run_to_success(verify());
    }
    set_access(&lab, Access::Full);
    assert_stops_both(&lab, "2 backup(s) have vanished");
}

#[test]
fn the_state_does_not_grow_with_the_number_of_vanished_backups() {
    let lab = with_two();
    lab.machine(1).receipts.lock().extend((0..5000).map(|number| format!("{number:064}")));
    assert_stops_both(&lab, "5000 backup(s) have vanished");
    assert!(json!(lab.state().backups).to_string().len() < 10_000);
    lab.run_to_success(prune(true));
    lab.run_to_success(verify());
}

#[test]
fn an_older_backup_that_vanishes_with_its_receipt_is_missed_by_the_count() {
    for is_back in [true, false] {
        let lab = with_two();
        let [first, second, _, _] = ["vm1"; 4].map(|name| back_up(&lab, name));
        let stored = lab.machine(1).repository.lock().remove(0);
        lab.machine(1).receipts.lock().remove(&first);
        // None of these may balance the count.
        back_up(&lab, "vm1");
        lab.run_to_success(forget(&second));
        assert!(lab.machine(1).receipts.lock().contains(STAND_IN), "other clusters must not prune either");
        lab.run_to_success(forget("ffffffff"));
        assert_stops_both(&lab, "1 older backup(s) of this cluster have vanished");
        lab.run(op("OP_BACKUP_VERIFY", json!({"instance_name": "vm1"}))).unwrap_err();
        if is_back {
            lab.machine(1).repository.lock().insert(0, stored);
        } else {
            lab.run_to_success(prune(true));
            assert!(!lab.machine(1).receipts.lock().contains(STAND_IN));
        }
        lab.run_to_success(verify());
        assert!(!lab.machine(1).receipts.lock().contains(STAND_IN));
        lab.run_to_success(prune(false));
    }
}

#[test]
fn an_interrupted_backup_or_removal_leaves_the_count_right() {
    for opcode in [crate::backups::backup(), crate::identity::keep_last("vm1")] {
        let prepared = with_two();
        let _ = ["vm1"; 3].map(|name| back_up(&prepared, name));
        for (point, lab) in prepared.forks() {
            let job = lab.submit(opcode.clone());
            lab.stop_at(point, Stop::Death);
            lab.become_master(1).settle();
            let was_finished = lab.status(job).is_final();
            lab.stop_at(usize::MAX, Stop::Death);
            lab.become_master(2).settle();
            let count = lab.state().backup_target("nas").unwrap().health.account.tally.count;
            assert_eq!(count, lab.machine(1).repository.lock().len() as u64, "at point {point}");
            lab.run_to_success(prune(false));
            if was_finished {
                break;
            }
        }
    }
}
