//! Failed and overdue backups, and damaged targets.

use model::health::Severity;
use protocol::health::Code;

use super::Findings;
use crate::backups::{of_instance, problem_of};

pub(super) fn check(found: &mut Findings<'_>) {
    let state = found.state;
    for (name, target) in state.backups.targets.iter() {
        let Some((text, advice)) = problem_of(name, target) else { continue };
        let text = format!("On the backup target '{name}', {text}.");
        found.add(Code::BackupTargetFailing, name, Severity::Warning, text, format!("{advice}."));
    }
    for instance in found.instances() {
        let (name, results) = (&instance.name, of_instance(state, instance, found.now));
        if let Some((target, failed)) = results.iter().find_map(|it| Some((&it.target, it.failure.as_ref()?))) {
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
        if let Some(late) = results.iter().find(|it| it.overdue) {
            let text = format!("The scheduled backup of {name} to '{}' is overdue.", late.target);
            let advice = "See 'cardume backup status', and whether 'cardume job list' has a backup that waits.";
            found.add(Code::BackupOverdue, name, Severity::Warning, text, advice);
        }
    }
}
