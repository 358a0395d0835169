//! What verify, prune and forget record about a repository.

use std::sync::Arc;

use model::backup::{BackupChange, Condition, Health, HealthChange, Maintenance, SCHEDULER};
use model::{Command, Secret};
use protocol::Opcode;
use serde_json::json;

use crate::backups::{backed_up, backup, op};
use crate::interruption::{Case, succeeds};
use crate::lab::{Fault, Lab};

fn health(lab: &Lab) -> Health {
    lab.state().backup_target("nas").unwrap().health.clone()
}

fn conditions(lab: &Lab) -> Vec<Condition> {
    health(lab).conditions.into_values().collect()
}

fn failures(lab: &Lab) -> Vec<Maintenance> {
    lab.state().backup_target("nas").unwrap().failures.keys().copied().collect()
}

fn prune() -> Opcode {
    op("OP_BACKUP_PRUNE", json!({}))
}

fn verify_part() -> Opcode {
    op("OP_BACKUP_VERIFY", json!({"next_part": true}))
}

/// Runs a job as the scheduler does. Returns whether it is to be repeated.
fn run_scheduled(lab: &Arc<Lab>, opcode: Opcode, work: Maintenance) -> bool {
    lab.submit_job(&[opcode], |job| job.user = SCHEDULER.into());
    let change = HealthChange::Queued { work, previous: health(lab).jobs.get(&work).map(|last| last.job) };
    let target = lab.state().backup_target("nas").unwrap().id;
    lab.apply(vec![Command::Backups(BackupChange::Health { target, change })]).unwrap();
    lab.become_master(1).settle();
    health(lab).jobs[&work].postponed.is_some()
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds("backup verify --next-part", backed_up, verify_part, |lab| assert_eq!(health(lab).next_part, 1)),
        succeeds(
            "backup prune --accept-vanished",
            |lab| {
                backed_up(lab);
                lab.machine(1).repository.lock().clear();
            },
            || op("OP_BACKUP_PRUNE", json!({"accept_vanished": true})),
            |lab| assert_eq!(conditions(lab), [Condition::Forgotten]),
        ),
        succeeds(
            "backup run that repairs",
            |lab| {
                backed_up(lab);
                lab.machine(1).repository.lock()[0].1 = Secret::default();
                lab.run(verify_part()).unwrap_err();
                assert_eq!(conditions(lab), [Condition::Damaged]);
            },
            backup,
            |lab| assert!(conditions(lab).is_empty() && failures(lab).is_empty() && !health(lab).is_repair_due),
        ),
    ]
}

#[test]
fn a_vanished_backup_stops_prunes_until_it_is_back_or_forgotten() {
    let lab = Lab::after(backed_up);
    let repository = lab.machine(1).repository;
    let first = repository.lock().remove(0);
    assert!(lab.run(verify_part()).unwrap_err().text.contains("vanished"));
    lab.run(backup()).unwrap();
    assert!(lab.run(prune()).unwrap_err().text.contains("--accept-vanished"));
    repository.lock().insert(0, first);
    lab.run(prune()).unwrap();
    assert_eq!(conditions(&lab), []);

    let (second, _) = repository.lock().remove(1);
    lab.run(prune()).unwrap_err();
    lab.run(op("OP_BACKUP_FORGET", json!({"backup_ids": [&second.id[..8]]}))).unwrap();
    lab.run(prune()).unwrap();
    assert_eq!(conditions(&lab), [Condition::Forgotten]);
}

#[test]
fn the_damage_of_an_older_backup_is_remembered_until_it_is_disproved() {
    let lab = Lab::after(backed_up);
    lab.run(backup()).unwrap();
    let repository = lab.machine(1).repository;
    let manifest = std::mem::take(&mut repository.lock()[0].1);
    lab.run(verify_part()).unwrap_err();
    let older = repository.lock()[0].0.id.clone();
    assert_eq!(health(&lab).conditions, [(older, Condition::Damaged)].into());
    repository.lock()[0].1 = manifest;
    lab.run(verify_part()).unwrap();
    assert_eq!(conditions(&lab), []);
}

#[test]
fn the_advice_on_damage_rebuilds_the_index_before_it_removes_a_backup() {
    let lab = Lab::after(backed_up);
    lab.machine(1).repository.lock()[0].1 = Secret::default();
    let text = lab.run(verify_part()).unwrap_err().text;
    assert!(text.find("backup prune").unwrap() < text.find("backup forget").unwrap(), "{text}");
}

#[test]
fn a_scheduled_verification_that_fails_is_a_problem_and_skips_no_part() {
    let lab = Lab::after(backed_up);
    lab.fault("backup_task", 1, Fault::Failed);
    assert!(run_scheduled(&lab, verify_part(), Maintenance::Verify));
    assert_eq!((failures(&lab), health(&lab).next_part), (vec![Maintenance::Verify], 0));
    assert!(!run_scheduled(&lab, verify_part(), Maintenance::Verify));
    assert_eq!((failures(&lab), health(&lab).next_part), (vec![], 1));
}

#[test]
fn a_busy_scheduled_prune_is_repeated_and_becomes_a_problem_after_a_day() {
    let lab = Lab::after(backed_up);
    lab.change_machine(1, |machine| machine.is_repository_busy = true);
    for _ in 0..=96 {
        assert!(failures(&lab).is_empty() && run_scheduled(&lab, prune(), Maintenance::Prune));
    }
    assert_eq!(failures(&lab), [Maintenance::Prune]);
    lab.change_machine(1, |machine| machine.is_repository_busy = false);
    assert!(!run_scheduled(&lab, prune(), Maintenance::Prune) && failures(&lab).is_empty());
}

#[test]
fn a_restore_says_that_it_takes_an_older_backup_because_the_last_has_vanished() {
    let lab = Lab::after(backed_up);
    lab.run(backup()).unwrap();
    let (last, _) = lab.machine(1).repository.lock().remove(1);
    let job = lab.run_to_success(op("OP_BACKUP_RESTORE", json!({"instance_name": "vm1", "replace": true})));
    let lines = lab.lines(job);
    assert!(lines.iter().any(|line| line.contains("has vanished") && line.contains(&last.id[..8])), "{lines:?}");
}

#[test]
fn every_use_of_a_backup_says_why_it_may_be_the_wrong_one() {
    for (key, value, warning) in [
        ("doubt", json!(model::backup::Doubt::OtherDisk), "may hold another disk's data"),
        ("unreadable_beside", json!("0123456789"), "among them 01234567"),
    ] {
        for verb in ["VERIFY", "RESTORE", "MOUNT", "VERIFY_BOOT"] {
            let lab = Lab::after(backed_up);
            let repository = lab.machine(1).repository;
            let mut entry = json!(repository.lock()[0].0);
            entry[key] = value.clone();
            repository.lock()[0].0 = serde_json::from_value(entry).unwrap();
            let mut parameters = json!({"instance_name": "vm1"});
            if verb == "RESTORE" {
                parameters["replace"] = true.into();
            }
            parameters["backup_id"] = repository.lock()[0].0.id.clone().into();
            let lines = lab.lines(lab.run_job(op(&format!("OP_BACKUP_{verb}"), parameters)));
            assert!(lines.concat().contains(warning), "{verb}: {lines:?}");
        }
    }
}

#[test]
fn a_full_backup_warns_of_a_busy_target_only_if_that_is_damaged() {
    let lab = Lab::after(crate::backups::with_mirrored);
    for node in 1..=4 {
        lab.change_machine(node, |machine| machine.is_repository_busy = true);
    }
    let warns = || {
        let full = crate::backups::op("OP_BACKUP_RUN", json!({"instance_name": "vm1", "full": true}));
        lab.lines(lab.run_to_success(full)).concat().contains("could not be cleared")
    };
    assert!(!warns());
    lab.machine(1).repository.lock()[0].1 = Secret::default();
    assert!(warns());
}

#[test]
fn backups_count_the_freezes_that_have_failed_in_a_row() {
    for instance in [crate::disks::created_mirrored("vm1", true), crate::operations::created("vm1", true)] {
        let lab = Lab::after(crate::backups::with_target);
        // Without a snapshot, only QEMU freezes the guest.
        lab.change_cluster(|cluster| cluster.hypervisors = vec!["kvm".into()]);
        lab.run_to_success(instance);
        let counts = [true, true, false, true].map(|fails| {
            lab.change_machine(1, |machine| machine.freeze_error = fails.then(|| "busy ".repeat(1000)));
            lab.run_to_success(backup());
            let failed =
                lab.state().backups.last_success(lab.instance("vm1").unwrap().id).unwrap().failed_freeze.clone();
            failed
                .inspect(|failed| assert!(failed.why.starts_with("busy") && failed.why.len() < 400))
                .map(|it| it.count)
        });
        assert_eq!(counts, [Some(1), Some(2), None, Some(1)]);
    }
}
