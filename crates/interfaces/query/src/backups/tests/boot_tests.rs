use model::backup::{BootChange, BootSchedule, BootTest, BootVerdict};

use super::*;
use crate::backups::boot_tests::list;

const TEST: [&str; 1] = ["BACKUP_VERIFY_BOOT(vm1)"];
const WEEK: u64 = 7 * 24 * HOUR;

/// Has a weekly backup and a test every four hours, and has made its first backup in minute 60.
fn backed_up() -> Cluster {
    let mut cluster = Cluster::new();
    for schedule in cluster.0.backups.schedules.values_mut() {
        schedule.interval_s = WEEK * 60;
        schedule.boot_test = Some(BootSchedule { interval_s: 4 * 3600, timeout_s: 300 });
    }
    cluster.0.instances.get_mut(&INSTANCE).unwrap().hypervisor = "kvm".into();
    assert_eq!(cluster.tick(HOUR), VM1, "there is nothing to test yet");
    cluster.finish(HOUR, true);
    cluster
}

/// Ends the newest job, which is a test of `vm1`.
fn end(cluster: &mut Cluster, minute: u64, verdict: Option<BootVerdict>) {
    let job = JobId(cluster.0.last_job);
    let record = verdict.map(|verdict| {
        let (target, backup, text) = ("nas".into(), "b".into(), "seen".into());
        let (at, used_to_pass) = (time(minute), false);
        let test = BootTest { job, at, target, backup, verdict, text, duration_s: 9, picture: None, used_to_pass };
        Command::Backups(BackupChange::BootTest { instance: INSTANCE, change: BootChange::Ended(Box::new(test)) })
    });
    let changes = vec![JobChange::Running { op: 0 }, JobChange::Ended { op: 0, end: JobEnd::Success(().into()) }];
    cluster.apply(minute, record.into_iter().chain([Command::RecordJob { job, changes }]).collect()).unwrap();
}

fn is_overdue(cluster: &Cluster, minute: u64) -> bool {
    list(&cluster.0, time(minute))[0].overdue
}

#[test]
fn a_test_follows_the_first_backup_and_then_each_result_by_the_interval() {
    let mut cluster = backed_up();
    let commands = next_job(&cluster.0, time(HOUR)).unwrap();
    assert_eq!(cluster.tick(HOUR), TEST);
    assert!(cluster.apply(HOUR, commands).is_err(), "a second master has queued it too");
    end(&mut cluster, HOUR + 5, Some(BootVerdict::Unknown));
    assert!(cluster.tick(5 * HOUR + 4).is_empty());
    assert_eq!([7 * HOUR + 5, 7 * HOUR + 6].map(|minute| is_overdue(&cluster, minute)), [false, true]);
    assert_eq!(cluster.tick(5 * HOUR + 5), TEST);
    assert!(cluster.tick(20 * HOUR).is_empty(), "its job has not ended");
}

#[test]
fn an_attempt_without_a_result_is_repeated_and_makes_the_test_overdue() {
    let mut cluster = backed_up();
    for minute in [HOUR, 2 * HOUR, 3 * HOUR] {
        assert_eq!(cluster.tick(minute), TEST);
        end(&mut cluster, minute, None);
        assert!(cluster.tick(minute + 59).is_empty() && !is_overdue(&cluster, minute));
    }
    assert!(is_overdue(&cluster, 3 * HOUR + 1));
    assert_eq!(cluster.tick(4 * HOUR), TEST);
    end(&mut cluster, 4 * HOUR, Some(BootVerdict::Passed));
    assert!(!is_overdue(&cluster, 4 * HOUR));
}

#[test]
fn a_failed_test_is_repeated_with_the_next_backup_and_goes_with_its_target() {
    let mut cluster = backed_up();
    assert_eq!(cluster.tick(HOUR), TEST);
    end(&mut cluster, HOUR, Some(BootVerdict::Failed));
    assert!(cluster.tick(2 * HOUR).is_empty());
    cluster.0.backups.schedules.values_mut().for_each(|schedule| schedule.interval_s = 3600);
    assert_eq!(cluster.tick(2 * HOUR), VM1);
    cluster.finish(2 * HOUR, true);
    assert_eq!(cluster.tick(2 * HOUR), TEST);

    let removals =
        [BackupChange::RemoveSchedule { name: "hourly".into() }, BackupChange::RemoveTarget { name: "nas".into() }];
    cluster.apply(2 * HOUR, removals.map(Command::Backups).into()).unwrap();
    assert_eq!(list(&cluster.0, time(2 * HOUR)), []);
}
