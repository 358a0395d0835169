//! The results of boot tests, and the decision which one to queue.
//!
//! An instance's test is due as soon as it has a backup, and then an interval after its last result, whoever has asked
//! for that. After a failure it is also due with the next backup. An attempt without a result is repeated.

use model::backup::{BackupChange, BootChange, BootSchedule, BootTest, Success};
use model::{Command, Instance, Provision, State, Timestamp, capabilities};
use protocol::Opcode;
use protocol::boot_test::{BootTestInfo, BootTestResult};
use protocol::format::natural_cmp;
use protocol::op::BackupVerifyBoot;

use super::is_absent;
use super::schedule::queue;

/// Seconds after which an attempt without a result is repeated, unless the interval is shorter.
const RETRY_DELAY_S: u64 = 3600;

/// The scheduled tests of one instance.
pub(crate) struct Series<'a> {
    state: &'a State,
    instance: &'a Instance,
    settings: BootSchedule,
    /// The target with the backup to test.
    pub target: &'a String,
    backup: &'a Success,
    now: Timestamp,
}

/// Of several schedules, the one with the most frequent tests counts, among those that have a backup.
pub(crate) fn series_of<'a>(state: &'a State, instance: &'a Instance, now: Timestamp) -> Option<Series<'a>> {
    let schedules = state.backups.schedules.values().filter_map(|schedule| Some((schedule, schedule.boot_test?)));
    let with_backup = schedules.filter(|(schedule, _)| schedule.covers(instance)).filter_map(|(schedule, settings)| {
        let last = |target: &'a String| Some((target, state.backups.outcome(instance.id, target)?.success.as_ref()?));
        let backups = schedule.targets().filter_map(last);
        let (target, backup) = backups.max_by_key(|(target, backup)| (!is_absent(state, target), backup.job))?;
        Some(Series { state, instance, settings, target, backup, now })
    });
    with_backup.min_by_key(|series| series.settings.interval_s).filter(|_| can_be_tested(state, instance))
}

fn can_be_tested(state: &State, instance: &Instance) -> bool {
    capabilities::hypervisor(&instance.hypervisor).runs_guest
        && !instance.disks.is_empty()
        && !state.sites.is_copy(instance.id)
}

impl Series<'_> {
    fn last(&self) -> Option<&BootTest> {
        self.state.backups.boot_test(self.instance.id)
    }

    /// Returns when the last result expires. One from the future has.
    fn expiry(&self) -> Option<Timestamp> {
        Some(self.last()?.at.unless_future(self.now)?.plus_seconds(self.settings.interval_s))
    }

    fn due(&self) -> Timestamp {
        let may_be_mended = |last: &BootTest| last.is_problem() && last.job < self.backup.job;
        let expiry = self.expiry().filter(|_| !self.last().is_some_and(may_be_mended));
        expiry.unwrap_or(self.backup.time.min(self.now))
    }

    /// Returns whether a test has been due for half of the interval. Without a result, that counts from the first
    /// attempt: the backup's time advances, and the schedule may just have got its tests.
    pub fn is_overdue(&self) -> bool {
        let first_attempt = || self.state.backups.boot_attempt(self.instance.id)?.waiting_since;
        self.expiry()
            .or_else(first_attempt)
            .is_some_and(|since| self.now > since.plus_seconds(self.settings.interval_s / 2))
    }

    fn may_start(&self) -> bool {
        let attempt = self.state.backups.boot_attempt(self.instance.id).filter(|last| last.waiting_since.is_some());
        let delay_s = RETRY_DELAY_S.min(self.settings.interval_s);
        self.due() <= self.now
            && attempt.is_none_or(|last| last.queued.has_elapsed(delay_s, self.now))
            && self.instance.provision == Provision::Ready
    }
}

/// Returns whether a scheduled test is queued or running.
pub(super) fn is_running(state: &State) -> bool {
    let mut jobs = state.backups.records.values().filter_map(|record| state.jobs.get(&record.boot_attempt?.job));
    jobs.any(|job| !job.status.is_final())
}

/// Returns the commands that queue a test. `is_free` tells whether a target can take another job.
pub(super) fn next_job(state: &State, now: Timestamp, is_free: impl Fn(&String) -> bool) -> Option<Vec<Command>> {
    let previous = |instance: &Instance| state.backups.boot_attempt(instance.id).map(|attempt| attempt.job);
    let all = state.instances.values().filter_map(|instance| series_of(state, instance, now));
    // In turn, so that one which can't be completed keeps no other waiting.
    let due = all.filter(|series| series.may_start() && is_free(series.target));
    let Series { instance, settings, target, .. } = due.min_by_key(|series| previous(series.instance))?;
    let (instance_name, target) = (instance.name.clone(), target.clone());
    let test = BackupVerifyBoot { instance_name, target, backup_id: None, timeout: settings.timeout_s };
    let change = BootChange::Queued { previous: previous(instance) };
    Some(queue(&Opcode::BackupVerifyBoot(test), BackupChange::BootTest { instance: instance.id, change }))
}

/// Returns the instances that have a result or a schedule, sorted by name.
pub fn list(state: &State, now: Timestamp) -> Vec<BootTestInfo> {
    let result = |test: &BootTest| BootTestResult {
        verdict: test.verdict,
        text: test.text.clone(),
        at: test.at,
        duration_s: test.duration_s,
        backup: test.backup.clone(),
        job: Some(test.job),
        has_picture: test.picture.is_some(),
    };
    let info = |instance: &Instance| {
        let series = series_of(state, instance, now);
        BootTestInfo {
            instance: instance.name.clone(),
            last: state.backups.boot_test(instance.id).map(result),
            due: series.as_ref().map(Series::due),
            overdue: series.as_ref().is_some_and(Series::is_overdue),
        }
    };
    let mut all = Vec::from_iter(state.instances.values().map(info));
    all.retain(|info| info.last.is_some() || info.due.is_some());
    all.sort_by(|one, other| natural_cmp(&one.instance, &other.instance));
    all
}
