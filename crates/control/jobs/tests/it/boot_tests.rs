//! Which boot tests leave a result.

use std::sync::Arc;

use model::backup::{BootTest, BootVerdict, SCHEDULER};
use serde_json::{Value, json};

use crate::backups::{backed_up, backup, op, verify_boot};
use crate::lab::{Fault, Lab};

/// Has the backup of `vm1` describe a QEMU guest.
pub fn with_qemu_backup(lab: &Arc<Lab>) {
    backed_up(lab);
    change_saved(lab, "hypervisor", json!("kvm"));
    change_saved(lab, "hvparams", json!({}));
}

fn change_saved(lab: &Lab, key: &str, value: Value) {
    let repository = lab.machine(1).repository;
    let mut stored = repository.lock();
    let mut manifest: Value = serde_json::from_str(&stored[0].1.0).unwrap();
    manifest["instance"][key] = value;
    stored[0].1.0 = manifest.to_string();
}

fn last_test(lab: &Lab) -> Option<BootTest> {
    lab.state().backups.boot_test(lab.instance("vm1").unwrap().id).cloned()
}

#[test]
fn a_result_is_replaced_only_by_a_complete_test_of_the_newest_backup() {
    let lab = Lab::after(with_qemu_backup);
    lab.take_journal();
    lab.run(verify_boot()).unwrap();
    assert!(!lab.take_journal().concat().contains("create_disk"));
    let passed = last_test(&lab).unwrap();
    assert_eq!((passed.verdict, passed.duration_s, passed.picture.is_some()), (BootVerdict::Passed, 7, true));

    lab.inner().machines.values_mut().for_each(|machine| machine.only_writes = true);
    assert_eq!(lab.run(verify_boot()).unwrap_err().exit_code(), 3);
    let unknown = last_test(&lab).unwrap();
    assert_eq!(unknown.verdict, BootVerdict::Unknown);

    lab.run(backup()).unwrap();
    lab.inner().machines.values_mut().for_each(|machine| machine.only_writes = false);
    lab.run(op("OP_BACKUP_VERIFY_BOOT", json!({"instance_name": "vm1", "backup_id": passed.backup}))).unwrap();
    assert_eq!(last_test(&lab), Some(unknown));
}

#[test]
fn a_guest_that_no_longer_proves_its_boot_is_a_problem_until_a_person_has_tested_it() {
    let lab = Lab::after(with_qemu_backup);
    let is_problem_after = |user: &str, only_writes: bool| {
        lab.inner().machines.values_mut().for_each(|machine| machine.only_writes = only_writes);
        lab.submit_job(&[verify_boot()], |job| job.user = user.into());
        lab.become_master(1).settle();
        last_test(&lab).unwrap().is_problem()
    };
    let tests = [
        (SCHEDULER, true),
        (SCHEDULER, false),
        (SCHEDULER, true),
        (SCHEDULER, true),
        ("root", true),
        (SCHEDULER, true),
    ];
    let problems = tests.map(|(user, only_writes)| is_problem_after(user, only_writes));
    assert_eq!(problems, [false, false, true, true, false, false]);
}

#[test]
fn a_test_without_memory_has_no_result() {
    let lab = Lab::after(with_qemu_backup);
    lab.inner().machines.values_mut().for_each(|machine| machine.memory_free_mib = 1);
    let failure = lab.run(verify_boot()).unwrap_err();
    assert!(failure.text.contains("was not tested: Not enough memory"), "{failure}");
    assert_eq!(last_test(&lab), None);
}

#[test]
fn a_restored_guest_that_does_not_boot_has_failed_its_test() {
    let lab = Lab::after(backed_up);
    lab.fault("query_boot", 1000, Fault::Failed);
    lab.run(verify_boot()).unwrap_err();
    assert_eq!(last_test(&lab).map(|test| test.verdict), Some(BootVerdict::Failed));
}
