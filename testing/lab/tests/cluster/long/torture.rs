//! A series of random faults under writing guests. No guest runs twice, no acknowledged write is lost, and the cluster
//! returns to health after each fault.

use lab::torture::Torture;
use lab::{Config, LabLock};

use crate::support::*;

/// The number of faults, unless `CARDUME_TEST_FAULTS` is set.
const FAULTS: u32 = 4;

fn faults() -> u32 {
    std::env::var("CARDUME_TEST_FAULTS").map_or(FAULTS, |count| count.parse().expect("a number of faults"))
}

#[test]
fn random_faults_are_survived() {
    survive(faults(), |_| {});
}

#[test]
fn a_protected_guest_survives_random_faults() {
    survive(faults(), |torture| torture.ft = true);
}

#[test]
fn each_grey_fault_is_named_and_heals() {
    survive(26, |torture| torture.grey = true);
}

#[test]
fn an_unplugged_ceph_is_named_and_costs_mirrored_guests_nothing() {
    survive(1, |torture| (torture.grey, torture.config.ceph_osds) = (true, 1));
}

#[test]
fn each_fault_of_a_standby_site_is_named_and_heals_as_advised() {
    survive(3, |torture| (torture.grey, torture.standby) = (true, true));
}

#[test]
fn imports_test_boots_and_updates_end_cleanly_after_each_fault() {
    survive(11, |torture| torture.jobs = true);
}

#[test]
fn failed_guests_come_back_at_a_busy_site() {
    survive(faults(), |torture| torture.busy = true);
}

fn survive(faults: u32, change: impl FnOnce(&mut Torture)) {
    let lock = LabLock::exclusive().unwrap();
    let config = Config { dir: lock.dir().into(), binary: binary(), ..Config::default() };
    let logs = std::env::temp_dir().join("cardume-torture-test");
    let mut torture = Torture {
        config,
        faults,
        grey: false,
        jobs: false,
        busy: false,
        standby: false,
        ft: false,
        seed: seed(),
        skip: 0,
        logs,
        keep: false,
    };
    change(&mut torture);
    let report = torture.run(&mut |text| print!("{text}")).unwrap();
    assert_eq!(report.failure, None, "logs are kept in {}", torture.logs.display());
    assert!(report.answers > 0 && report.faults.len() == faults as usize, "{report:?}");
}
