mod boot_tests;
mod maintenance;

use model::backup::{BackupChange, Location, Repository, Success};
use model::testing::{INSTANCE, mirrored, new_instance, proposal};
use model::{Command, InstanceId, JobChange, JobEnd, JobId, NodeId, Proposal, Rejection, Secret, Uuid};

use super::*;

const HOUR: u64 = 60;
const TARGET: Uuid = Uuid::from_u128(7);

/// A cluster with the schedule `hourly` from minute 60 on, for `vm1` and the tag `prod`. Times are in minutes.
struct Cluster(State);

fn time(minute: u64) -> Timestamp {
    Timestamp(minute * 60_000_000)
}

impl Cluster {
    fn new() -> Self {
        Self::at_level(model::Level::MAX)
    }

    /// Adds the target and the schedule at `level`, as an older release has, and then upgrades.
    fn at_level(level: model::Level) -> Self {
        let mut cluster = Self(State { level, ..mirrored("cc", 2) });
        let repository = Box::new(Repository {
            location: Location::Directory("/b".into()),
            access: Default::default(),
            bandwidth_mbit: None,
            key: Secret("k".into()),
        });
        let (name, repository_id) = ("nas".into(), "r".into());
        let add = BackupChange::AddTarget { name, id: TARGET, repository, repository_id, trusted: true };
        let (instances, tags, keep) = (["vm1".into()].into(), ["prod".into()].into(), Default::default());
        let schedule = Schedule {
            alternates: [].into(),
            target: "nas".into(),
            instances,
            tags,
            interval_s: 3600,
            start: time(HOUR),
            keep,
            verify_days: None,
            boot_test: None,
            time_zone: None,
        };
        let set = BackupChange::SetSchedule { name: "hourly".into(), schedule: Box::new(schedule) };
        cluster.apply(0, vec![Command::Backups(add), Command::Backups(set)]).unwrap();
        cluster.0.level = model::Level::MAX;
        cluster
    }

    fn apply(&mut self, minute: u64, commands: Vec<Command>) -> Result<(), Rejection> {
        let proposal = Proposal { at: time(minute), ..proposal(&self.0, commands) };
        self.0.apply(&proposal).map(drop)
    }

    /// Queues all that is due, and returns the jobs' summaries.
    fn tick(&mut self, minute: u64) -> Vec<String> {
        let mut queued = Vec::new();
        while let Some(commands) = next_job(&self.0, time(minute)) {
            self.apply(minute, commands).unwrap();
            queued.push(self.0.jobs[&JobId(self.0.last_job)].ops[0].summary.clone());
        }
        queued
    }

    /// Ends the newest job, which is a backup of `vm1`.
    fn finish(&mut self, minute: u64, succeeds: bool) {
        let (job, instance, target) = (JobId(self.0.last_job), INSTANCE, TARGET);
        let success = Success {
            backup: "b".into(),
            time: time(minute),
            job,
            bytes_read: 0,
            bytes_stored: 0,
            bytes_differing: None,
            failed_freeze: None,
        };
        let record = match succeeds {
            true => BackupChange::Succeeded { instance, target, success },
            false => BackupChange::Failed { instance, target, job, text: "it is full".into() },
        };
        let changes = vec![JobChange::Running { op: 0 }, JobChange::Ended { op: 0, end: JobEnd::Success(().into()) }];
        self.apply(minute, vec![Command::Backups(record), Command::RecordJob { job, changes }]).unwrap();
    }

    fn is_overdue(&self, minute: u64) -> bool {
        report(&self.0, time(minute)).instances.iter().any(|it| it.overdue)
    }
}

const VM1: [&str; 1] = ["BACKUP_RUN(vm1)"];

#[test]
fn each_time_gets_one_backup_and_missed_times_get_one_together() {
    let mut cluster = Cluster::new();
    assert!(cluster.tick(HOUR - 1).is_empty());
    assert_eq!(cluster.tick(HOUR), VM1);
    cluster.finish(HOUR + 5, true);
    assert!(cluster.tick(2 * HOUR - 1).is_empty());
    assert_eq!([2 * HOUR + 30, 2 * HOUR + 31].map(|minute| cluster.is_overdue(minute)), [false, true]);

    assert_eq!(cluster.tick(9 * HOUR + 40), VM1);
    assert!(cluster.is_overdue(9 * HOUR + 40));
    cluster.finish(9 * HOUR + 45, true);
    assert!(!cluster.is_overdue(9 * HOUR + 45) && cluster.tick(10 * HOUR - 1).is_empty());
    assert_eq!(cluster.tick(10 * HOUR), VM1);
    assert!(cluster.tick(12 * HOUR).is_empty(), "its job has not ended");
}

#[test]
fn targets_are_used_in_turn_and_nothing_is_queued_for_an_absent_one() {
    let mut cluster = Cluster::new();
    let backups = &mut cluster.0.backups;
    let second = Target { id: Uuid::from_u128(8), ..backups.targets[&"nas".to_owned()].clone() };
    backups.targets.insert("usb".into(), second);
    backups.schedules.values_mut().for_each(|schedule| schedule.alternates = ["usb".into()].into());
    assert_eq!(cluster.tick(HOUR), VM1);
    cluster.finish(HOUR, true);
    let next_target =
        |state: &State| report(state, time(HOUR)).instances.into_iter().find(|row| row.due.is_some()).unwrap().target;
    assert_eq!(next_target(&cluster.0), "usb");
    cluster.0.backups.targets.values_mut().for_each(|target| target.health.is_absent = target.id != TARGET);
    assert_eq!(next_target(&cluster.0), "nas");
    cluster.0.backups.targets.values_mut().for_each(|target| target.health.is_absent = true);
    assert!(cluster.tick(50 * HOUR).is_empty() && cluster.is_overdue(50 * HOUR));
}

#[test]
fn a_backup_that_two_masters_propose_is_queued_once() {
    let mut cluster = Cluster::new();
    let commands = next_job(&cluster.0, time(HOUR)).unwrap();
    cluster.apply(HOUR, commands.clone()).unwrap();
    cluster.finish(HOUR, true);
    cluster.apply(HOUR + 1, commands).unwrap_err();
    assert_eq!(cluster.0.jobs.len(), 1);
    assert!(cluster.tick(HOUR - 5).is_empty(), "a new master's clock may be behind");
}

#[test]
fn a_backup_is_due_at_once_after_the_clock_was_ahead() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.tick(20 * HOUR), VM1);
    cluster.finish(20 * HOUR, true);
    assert!(cluster.is_overdue(HOUR + 1));
    assert_eq!(cluster.tick(HOUR + 1), VM1);
    cluster.finish(20 * HOUR, false);
    assert_eq!(cluster.tick(HOUR + 2), VM1);
    cluster.finish(HOUR + 2, true);
    assert!(!cluster.is_overdue(HOUR + 3) && cluster.tick(2 * HOUR - 1).is_empty());
    assert_eq!(cluster.tick(2 * HOUR), VM1);
}

#[test]
fn a_late_start_is_awaited_unless_a_wrong_clock_has_chosen_it() {
    for (set_at, backups) in [(0, 0), (20 * HOUR, 1)] {
        let mut cluster = Cluster::new();
        let name = "hourly".to_owned();
        let schedule = Box::new(Schedule { start: time(20 * HOUR), ..cluster.0.backups.schedules[&name].clone() });
        cluster.apply(set_at, vec![Command::Backups(BackupChange::SetSchedule { name, schedule })]).unwrap();
        assert_eq!(cluster.tick(HOUR).len(), backups);
    }
}

#[test]
fn a_schedule_from_below_level_9_goes_on_when_the_clock_is_reset() {
    let mut cluster = Cluster::at_level(model::Level(8));
    let backups = &mut cluster.0.backups;
    backups.targets.values_mut().for_each(|target| target.ctime = time(20 * HOUR));
    backups.schedules.values_mut().for_each(|schedule| schedule.start = time(21 * HOUR));
    assert_eq!(report(&cluster.0, time(HOUR + 1)).schedules[0].next, time(2 * HOUR));
}

#[test]
fn a_failed_backup_is_retried_and_a_cancelled_one_is_not() {
    let mut cluster = Cluster::new();
    cluster.tick(HOUR);
    cluster.finish(HOUR + 1, false);
    assert!(cluster.tick(HOUR + 15).is_empty());
    assert_eq!(cluster.tick(HOUR + 16), VM1);
    cluster.apply(HOUR + 17, vec![Command::CancelJob { job: JobId(cluster.0.last_job) }]).unwrap();
    assert!(cluster.tick(2 * HOUR - 1).is_empty() && cluster.is_overdue(2 * HOUR - 1));
    assert_eq!(cluster.tick(2 * HOUR), VM1);
    cluster.finish(2 * HOUR + 1, true);
    assert_eq!(report(&cluster.0, time(2 * HOUR + 1)).instances[0].failure, None);
}

#[test]
fn tagged_instances_are_backed_up_two_at_a_time() {
    let mut cluster = Cluster::new();
    for (number, tag) in [(2, "test"), (3, "prod"), (4, "prod")] {
        let mut instance = new_instance(InstanceId(Uuid::from_u128(number)), &format!("vm{number}"), NodeId(1));
        instance.tags.insert(tag.into());
        cluster.apply(1, vec![Command::AddInstance(Box::new(instance))]).unwrap();
    }
    assert_eq!(cluster.tick(HOUR), ["BACKUP_RUN(vm1)", "BACKUP_RUN(vm3)"]);
    cluster.apply(HOUR, vec![Command::CancelJob { job: JobId(1) }]).unwrap();
    assert_eq!(cluster.tick(HOUR), ["BACKUP_RUN(vm4)"]);
}

#[test]
fn a_scheduled_target_is_pruned_once_a_day_between_its_backups() {
    let mut cluster = Cluster::new();
    cluster.0.backups.schedules.values_mut().for_each(|schedule| schedule.verify_days = Some(0));
    assert_eq!(cluster.tick(23 * HOUR), VM1);
    assert!(cluster.tick(24 * HOUR).is_empty());
    cluster.finish(24 * HOUR, true);
    assert_eq!(cluster.tick(24 * HOUR), ["BACKUP_PRUNE(nas)"]);
    let changes = vec![JobChange::Running { op: 0 }, JobChange::Ended { op: 0, end: JobEnd::Success(().into()) }];
    cluster.apply(24 * HOUR, vec![Command::RecordJob { job: JobId(cluster.0.last_job), changes }]).unwrap();
    assert_eq!(cluster.tick(24 * HOUR), VM1);
    cluster.finish(24 * HOUR, true);
    assert_eq!(cluster.tick(47 * HOUR), VM1);
}

#[test]
fn a_mistyped_tag_leaves_two_problems_and_a_schedule_for_all_none() {
    let codes = |cluster: &Cluster, minute| {
        let report =
            crate::health::report(&cluster.0, &crate::health::Survey { now: time(minute), ..Default::default() });
        let codes = report.problems.into_iter().map(|problem| problem.code);
        Vec::from_iter(codes.filter(|code| code == "schedule_empty" || code == "backup_missing")).join(" ")
    };
    let select = |cluster: &mut Cluster, tags: &[&str]| {
        let tags = tags.iter().map(|tag| tag.to_string()).collect();
        let schedule = Box::new(Schedule {
            instances: [].into(),
            tags,
            ..cluster.0.backups.schedules[&"hourly".to_owned()].clone()
        });
        cluster.apply(0, vec![Command::Backups(BackupChange::SetSchedule { name: "hourly".into(), schedule })])
    };
    let mut cluster = Cluster::new();
    select(&mut cluster, &["prodution"]).unwrap();
    assert_eq!([codes(&cluster, 1), codes(&cluster, 2 * HOUR)], ["schedule_empty", "schedule_empty backup_missing"]);
    let survey = crate::health::Survey { now: time(2 * HOUR), ..Default::default() };
    let problems = crate::health::report(&cluster.0, &survey).problems;
    assert!(problems.iter().any(|problem| problem.text.contains("since it was created or restored")));
    select(&mut cluster, &[]).unwrap();
    assert!(codes(&cluster, 2 * HOUR).is_empty() && cluster.is_overdue(2 * HOUR));
    cluster.0.instances.get_mut(&INSTANCE).unwrap().tags.insert("no-backup".into());
    assert!(codes(&cluster, 2 * HOUR).is_empty() && !cluster.is_overdue(2 * HOUR));
}
