//! Backup targets, schedules and results.

mod boot_test;
mod health;
mod protection;

use super::{exists, unknown};
use crate::backup::{
    Attempt, BackupChange, Backups, Failed, INTERVAL_RANGE, MAX_VERIFY_DAYS, Record, Schedule, Target,
};
use crate::limits::{BACKUP_SCHEDULE_SIZE, BACKUP_SCHEDULES, BACKUP_TARGETS, json_size};
use crate::{Applied, InstanceId, JobId, Rejection, State, Timestamp, Uuid};

/// Maximum length of a recorded error, in characters.
pub(super) const MAX_FAILURE_CHARS: usize = 500;

impl State {
    pub(super) fn change_backups(&mut self, change: &BackupChange, at: Timestamp) -> Result<Applied, Rejection> {
        let failed = |job: JobId, text: &str| Failed { at, job, text: text.chars().take(MAX_FAILURE_CHARS).collect() };
        match change {
            BackupChange::AddTarget { name, id, repository, repository_id, trusted } => {
                let (id, repository, repository_id) = (*id, (**repository).clone(), repository_id.clone());
                let (prune_queued, failures, health) = Default::default();
                let new = Target {
                    id,
                    repository,
                    repository_id,
                    trusted: *trusted,
                    ctime: at,
                    prune_queued,
                    failures,
                    health,
                };
                self.backups.add_target(name, new)?;
                self.backups.copy_access(name);
            }
            BackupChange::Protection { repository_id, change, by_root } => {
                self.backups.change_protection(repository_id, change, *by_root)?;
                // A step of the clock before the master's first report must not age a backup either.
                if self.level >= crate::Level::COUNTED_AGES
                    && self.backups.has_min_age()
                    && self.backups.uptime.is_none()
                {
                    self.backups.uptime.insert(Default::default()).advance(0, at);
                }
            }
            BackupChange::Fill { instance, change } => return self.change_fill(*instance, change, at),
            BackupChange::LimitBandwidth { name, mbit } => {
                let target = self.backups.targets.get_mut(name).ok_or_else(|| unknown("Backup target", name))?;
                target.repository.bandwidth_mbit = std::num::NonZeroU32::new(*mbit);
            }
            BackupChange::RemoveTarget { name } => {
                self.sites.check_unused(name)?;
                self.backup_target(name)?;
                let filled = self
                    .backups
                    .fills
                    .iter()
                    .find(|(_, fill)| fill.source.backup().is_some_and(|(target, _)| target == name));
                if let Some(instance) = filled.and_then(|(id, _)| self.instances.get(id)) {
                    reject!(
                        State,
                        "Instance '{}' is still being restored from backup target '{name}'. Nothing was changed; wait \
                         until 'cardume status' no longer says so",
                        instance.name
                    );
                }
                if let Some((schedule, _)) = self.backups.schedules.iter().find(|(_, it)| it.uses(name)) {
                    reject!(
                        State,
                        "Schedule '{schedule}' uses backup target '{name}'. Nothing was changed; run 'cardume backup \
                         schedule remove {schedule}' first"
                    );
                }
                self.backups.targets.remove(name);
                for record in self.backups.records.values_mut() {
                    record.targets.remove(name);
                    record.boot_test.take_if(|test| test.target == *name);
                }
                // Without a target or a protection nothing of this is stored, so nothing else may be left.
                if self.backups.targets.is_empty() {
                    let Backups { protections, uptime, .. } = std::mem::take(&mut self.backups);
                    self.backups = Backups { protections, uptime, ..Backups::default() };
                }
            }
            BackupChange::AddSchedule { name, .. } if self.backups.schedules.contains_key(name) => {
                return Err(exists("Schedule", name));
            }
            BackupChange::AddSchedule { name, schedule } | BackupChange::SetSchedule { name, schedule } => {
                schedule.targets().try_for_each(|target| self.writable_backup_target(target).map(drop))?;
                let has_new_start = self.backups.schedules.get(name).is_none_or(|old| old.start != schedule.start);
                self.backups.set_schedule(name, schedule, self.level)?;
                if has_new_start && self.level >= crate::replay::CLOCK_STEPS {
                    self.backups.starts_set.insert(name.clone(), at);
                }
            }
            BackupChange::RemoveSchedule { name } => {
                self.backups.schedule(name)?;
                self.backups.schedules.remove(name);
                self.backups.starts_set.remove(name);
                self.backups.forget_attempts(name);
            }
            BackupChange::Subscription(change) => self.change_subscription(change, at)?,
            BackupChange::Queued { schedule, instance, previous } => {
                self.backups.schedule(schedule)?;
                let last = self.backups.attempt(*instance, schedule).copied();
                if last.map(|it| it.job) != *previous {
                    reject!(State, "schedule '{schedule}' has queued this backup already");
                }
                let (job, satisfied) = (JobId(self.last_job), last.and_then(|it| it.satisfied));
                let record = self.backup_record(*instance).ok_or_else(|| unknown("Instance", instance))?;
                record.schedules.insert(schedule.clone(), Attempt { job, queued: at, failed: None, satisfied });
            }
            BackupChange::PruneQueued { target, previous } => {
                let found = self.backups.targets.get_mut(target).filter(|it| it.prune_queued == *previous);
                let Some(found) = found else { reject!(State, "no prune of backup target '{target}' is due") };
                found.prune_queued = Some(at);
            }
            BackupChange::Succeeded { instance, target, success } => {
                self.backups.supersede_last_backup(*instance, *target);
                self.follow_backup(*instance, *target, success);
                if self.level >= crate::Level::BACKUP_ACCOUNTING
                    && let Some(target) =
                        self.backups.name_of(*target).and_then(|name| self.backups.targets.get_mut(&name))
                {
                    target.health.account.newest = Some(success.backup.clone());
                    target.health.account.tally.add(success.job);
                }
                if let Some((name, record)) = self.backups.name_of(*target).zip(self.backup_record(*instance)) {
                    let outcome = record.targets.entry(name).or_default();
                    (outcome.success, outcome.failure) = (Some(success.clone()), None);
                    for attempt in record.schedules.values_mut().filter(|it| it.job == success.job) {
                        attempt.satisfied = Some(attempt.queued);
                    }
                }
            }
            BackupChange::Failed { instance, target, job, text } => {
                if let Some((name, record)) = self.backups.name_of(*target).zip(self.backup_record(*instance)) {
                    record.targets.entry(name).or_default().failure = Some(failed(*job, text));
                    record.schedules.values_mut().filter(|it| it.job == *job).for_each(|it| it.failed = Some(at));
                }
            }
            BackupChange::BootTest { instance, change } => self.change_boot_test(*instance, change, at)?,
            BackupChange::Health { target, change } => self.change_health(*target, change, at)?,
            BackupChange::Elapsed(seconds) if self.backups.has_min_age() => {
                self.backups.uptime.get_or_insert_default().advance(*seconds, at);
            }
            BackupChange::Elapsed(_) => {}
            BackupChange::Maintained { target, work, job, failure } => {
                if let Some(target) = self.backups.targets.values_mut().find(|it| it.id == *target) {
                    match failure {
                        Some(text) => target.failures.insert(*work, failed(*job, text)),
                        None => target.failures.remove(work),
                    };
                }
            }
        }
        Ok(Applied::Done)
    }

    /// Returns the record of an instance that exists, after creating it if necessary.
    fn backup_record(&mut self, instance: InstanceId) -> Option<&mut Record> {
        let is_needed = self.instances.contains_key(&instance) && !self.backups.targets.is_empty();
        if is_needed && !self.backups.records.contains_key(&instance) {
            self.backups.records.insert(instance, Record::default());
        }
        self.backups.records.get_mut(&instance)
    }
}

impl Backups {
    fn name_of(&self, id: Uuid) -> Option<String> {
        self.targets.iter().find(|(_, target)| target.id == id).map(|(name, _)| name.clone())
    }

    fn schedule(&self, name: &String) -> Result<&Schedule, Rejection> {
        self.schedules.get(name).ok_or_else(|| unknown("Backup schedule", name))
    }

    fn add_target(&mut self, name: &String, new: Target) -> Result<(), Rejection> {
        if let Some((other, _)) = self.targets.iter().find(|it| it.0 != name && it.1.repository_id == new.repository_id)
        {
            reject!(State, "This repository is the backup target '{other}' already. Nothing was changed");
        }
        match self.targets.get_mut(name) {
            Some(old) if old.repository_id == new.repository_id => {
                (old.repository, old.trusted) = (new.repository, new.trusted);
                old.health.is_absent = false;
                // A repository can have several keys.
                old.health.is_key_checked = false;
            }
            Some(_) => reject!(State, "Backup target '{name}' exists, with another repository. Choose another name"),
            None => {
                if let Err(limit) = BACKUP_TARGETS.check(self.targets.len() + 1) {
                    reject!(Invalid, "One more target {limit}. Nothing was changed; remove one first");
                }
                self.targets.insert(name.clone(), new);
            }
        }
        Ok(())
    }

    fn set_schedule(&mut self, name: &String, schedule: &Schedule, level: crate::Level) -> Result<(), Rejection> {
        crate::user::check_name("schedule", name)?;
        if !INTERVAL_RANGE.contains(&schedule.interval_s) {
            reject!(Invalid, "The interval between backups has to be from 1 minute to 366 days");
        }
        if schedule.verify_days.is_some_and(|days| days > MAX_VERIFY_DAYS) {
            reject!(Invalid, "A target is verified in 1 to {MAX_VERIFY_DAYS} days, or with 0 never");
        }
        schedule.boot_test.map_or(Ok(()), boot_test::check_schedule)?;
        if schedule.covers_all() && level < crate::replay::SCHEDULES_FOR_ALL {
            reject!(Invalid, "A schedule needs at least one instance or tag");
        }
        if let Err(limit) = BACKUP_SCHEDULE_SIZE.check(json_size(schedule)) {
            reject!(Invalid, "The schedule {limit}. Nothing was changed; select the instances by a tag");
        }
        match self.schedules.get(name) {
            Some(old) if old.target != schedule.target => self.forget_attempts(name),
            Some(_) => {}
            None => {
                if let Err(limit) = BACKUP_SCHEDULES.check(self.schedules.len() + 1) {
                    reject!(Invalid, "One more schedule {limit}. Nothing was changed; remove one first");
                }
            }
        }
        self.schedules.insert(name.clone(), schedule.clone());
        Ok(())
    }

    fn forget_attempts(&mut self, schedule: &str) {
        for record in self.records.values_mut() {
            record.schedules.remove(schedule);
        }
    }

    pub(super) fn rename_instance(&mut self, from: &str, to: &str) {
        for schedule in self.schedules.values_mut() {
            if schedule.instances.remove(from) {
                schedule.instances.insert(to.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests;
