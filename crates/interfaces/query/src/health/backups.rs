//! Failed, overdue and missing backups, and damaged targets.

use model::Instance;
use model::backup::{BootVerdict, EXEMPT_TAG, FailedFreeze};
use model::health::Severity;
use protocol::backups::short_id;
use protocol::health::Code;

use super::Findings;
use crate::backups::{boot_tests, is_absent, lack_of_space, of_instance, problem_of};

/// Seconds in which a new instance, or the first target, may get a schedule.
const GRACE_S: u64 = 3600;
/// Seconds for which a backup without a schedule counts, as from a script's weekly run.
const MANUAL_BACKUP_AGE_S: u64 = 8 * 86_400;
/// One freeze may fail because the guest was booting or busy.
const MIN_FAILED_FREEZES: u32 = 2;

pub(super) fn check(found: &mut Findings<'_>) {
    let (state, now) = (found.state, found.now);
    let expects_backups = state.backups.targets.values().any(|target| target.ctime.has_elapsed(GRACE_S, now));
    for (name, schedule) in state.backups.schedules.iter() {
        if !schedule.covers_all() && !found.instances().any(|instance| schedule.covers(instance)) {
            let advice = "Correct its tags and instances, or remove it; see 'cardume backup schedule list'.";
            found.add(
                Code::ScheduleEmpty,
                name,
                Severity::Warning,
                format!("The backup schedule '{name}' covers no instance."),
                advice,
            );
        }
    }
    for (name, target) in state.backups.targets.iter() {
        if let Some(text) = lack_of_space(target) {
            let advice = format!(
                "Keep fewer backups and run 'cardume backup prune --target {name}', or make room by other means and \
                 run 'cardume backup verify --target {name} --quick'."
            );
            let text = format!("On the backup target '{name}', {text}.");
            found.add(Code::BackupTargetFilling, name, Severity::Warning, text, advice);
        }
        let Some((text, advice)) = problem_of(state, name, target) else { continue };
        let text = format!("On the backup target '{name}', {text}.");
        found.add(Code::BackupTargetFailing, name, Severity::Warning, text, format!("{advice}."));
    }
    for instance in found.instances() {
        let (name, results) = (&instance.name, of_instance(state, instance, found.now));
        let is_backed_up = results.iter().any(|result| {
            result.due.is_some()
                || result.last_success.as_ref().is_some_and(|last| !last.time.has_elapsed(MANUAL_BACKUP_AGE_S, now))
        });
        let is_exempt = instance.tags.contains(EXEMPT_TAG)
            || instance.disks.is_empty()
            || state.sites.is_copy(instance.id)
            || instance.provision != model::Provision::Ready;
        if expects_backups && !is_backed_up && !is_exempt && instance.ctime.has_elapsed(GRACE_S, now) {
            let advice =
                format!("Add it to a schedule, or exempt it with 'cardume instance add-tags {name} {EXEMPT_TAG}'.");
            // The backups from before a removal are known only to their target.
            let lack = match state.backups.last_success(instance.id) {
                Some(_) => "has no recent backup",
                None => "has not been backed up since it was created or restored",
            };
            let text = format!("{name} {lack}, and no schedule covers it.");
            found.add(Code::BackupMissing, name, Severity::Warning, text, advice);
        }
        // A disk that was unplugged during a backup may be away for weeks, while another has taken its place.
        let last_success = results.iter().filter_map(|result| Some(result.last_success.as_ref()?.job)).max();
        let mut failures = results.iter().filter_map(|result| Some((&result.target, result.failure.as_ref()?)));
        if let Some((target, failed)) =
            failures.find(|(target, failed)| !is_absent(state, target) || Some(failed.job) > last_success)
        {
            let text = format!("The backup of {name} to '{target}' (job {}) failed: {}.", failed.job, failed.text);
            let advice = format!("Remove the cause, then run 'cardume backup run --target {target} {name}'.");
            found.add(Code::BackupFailed, name, Severity::Warning, text, advice);
        }
        for result in &results {
            let Some(last) = result.last_success.as_ref().filter(|last| last.bytes_differing.is_some()) else {
                continue;
            };
            let text = format!(
                "A disk of {name} differed from its backup on '{}' where nothing had been written (job {}).",
                result.target, last.job
            );
            let advice = format!("A replica may be damaged. Run 'cardume disk verify {name}', then make a new backup.");
            found.add(Code::BackupDiffered, name, Severity::Warning, text, advice);
        }
        let unfrozen = state.backups.last_success(instance.id).and_then(|last| last.failed_freeze.as_ref());
        if let Some(FailedFreeze { count, why }) = unfrozen.filter(|failed| failed.count >= MIN_FAILED_FREEZES) {
            let text = format!(
                "The last {count} backups of {name} are like its disks after a power failure, because its file systems \
                 could not be frozen: {}.",
                why.trim_end_matches('.')
            );
            let advice = format!(
                "Remove the cause in the guest, or accept it with 'cardume instance modify -H guest_freeze=never \
                 {name}'. Then make a backup."
            );
            found.add(Code::FreezeFailing, name, Severity::Warning, text, advice);
        }
        if let Some(late) = results.iter().find(|it| it.overdue) {
            let text = format!("The scheduled backup of {name} to '{}' is overdue.", late.target);
            let advice = if is_absent(state, &late.target) {
                "Connect one of the schedule's disks to its server; see 'cardume backup target list'."
            } else {
                "See 'cardume backup status', and whether 'cardume job list' has a backup that waits."
            };
            found.add(Code::BackupOverdue, name, Severity::Warning, text, advice);
        }
        check_boot_tests(found, instance);
    }
}

fn check_boot_tests(found: &mut Findings<'_>, instance: &Instance) {
    let (state, name) = (found.state, &instance.name);
    let repeat = |target: &str| format!("'cardume backup verify --target {target} --boot {name}'");
    // A standby copy's test is part of its own problem.
    let last = state.backups.boot_test(instance.id).filter(|_| !state.sites.is_copy(instance.id));
    if let Some(test) = last.filter(|test| test.is_problem()) {
        let outcome = match test.verdict {
            BootVerdict::Failed => "did not boot",
            BootVerdict::Passed | BootVerdict::Unknown => "did not show that it boots, as earlier ones did",
        };
        let text = format!("Backup {} of {name} {outcome} (job {}): {}.", short_id(&test.backup), test.job, test.text);
        let look = test.picture.map(|_| format!("See its screen with 'cardume backup picture {name} FILE'. "));
        let advice = format!(
            "{}Remove the cause, make a new backup, and run {}.",
            look.unwrap_or_default(),
            repeat(&test.target)
        );
        found.add(Code::BootTestFailed, name, Severity::Warning, text, advice);
    }
    if let Some(series) = boot_tests::series_of(state, instance, found.now).filter(boot_tests::Series::is_overdue) {
        let text = format!("The boot test of the backups of {name} is overdue.");
        let advice = format!("Run {}, which says what prevents it.", repeat(series.target));
        found.add(Code::BootTestOverdue, name, Severity::Warning, text, advice);
    }
}
