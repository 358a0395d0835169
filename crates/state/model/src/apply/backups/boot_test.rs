//! Boot tests.

use super::{MAX_FAILURE_CHARS, unknown};
use crate::backup::{BootAttempt, BootChange, BootSchedule, BootTest, INTERVAL_RANGE, MAX_BOOT_TIMEOUT_S};
use crate::{InstanceId, JobId, Rejection, State, Timestamp};

pub(super) fn check_schedule(tests: BootSchedule) -> Result<(), Rejection> {
    if !INTERVAL_RANGE.contains(&tests.interval_s) {
        reject!(Invalid, "The interval between boot tests has to be from 1 minute to 366 days");
    }
    if !(1..=MAX_BOOT_TIMEOUT_S).contains(&tests.timeout_s) {
        reject!(Invalid, "The timeout of a boot test has to be from 1 to {MAX_BOOT_TIMEOUT_S} seconds");
    }
    Ok(())
}

impl State {
    pub(super) fn change_boot_test(
        &mut self,
        instance: InstanceId,
        change: &BootChange,
        at: Timestamp,
    ) -> Result<(), Rejection> {
        match change {
            BootChange::Queued { previous } => {
                let last = self.backups.boot_attempt(instance).copied();
                if last.map(|attempt| attempt.job) != *previous {
                    reject!(State, "this boot test has been queued already");
                }
                // A time that a wrong clock has recorded would keep the test overdue.
                let waiting_since = last.and_then(|attempt| attempt.waiting_since).map_or(at, |since| since.min(at));
                let attempt = BootAttempt { job: JobId(self.last_job), queued: at, waiting_since: Some(waiting_since) };
                self.backup_record(instance).ok_or_else(|| unknown("Instance", instance))?.boot_attempt = Some(attempt);
            }
            BootChange::Ended(test) => {
                if self.backups.targets.contains_key(&test.target)
                    && let Some(record) = self.backup_record(instance)
                {
                    let text = test.text.chars().take(MAX_FAILURE_CHARS).collect();
                    record.boot_test = Some(BootTest { text, ..(**test).clone() });
                    if let Some(attempt) = &mut record.boot_attempt {
                        attempt.waiting_since = None;
                    }
                }
            }
        }
        Ok(())
    }

    /// A test of a standby copy says nothing about the instance's own backups, nor the reverse.
    pub(in crate::apply) fn forget_boot_test(&mut self, instance: InstanceId) {
        if let Some(record) = self.backups.records.get_mut(&instance) {
            (record.boot_test, record.boot_attempt) = (None, None);
        }
    }
}
