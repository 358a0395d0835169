//! Failed and overdue backups, and damaged targets.

use model::backup::Maintenance;
use model::health::Severity;
use protocol::health::Code;

use super::Findings;
use crate::backups::{of_instance, problem_of};

pub(super) fn check(found: &mut Findings<'_>) {
    let state = found.state;
    for (name, target) in state.backups.targets.iter() {
        let Some((work, text)) = problem_of(target) else { continue };
        let advice = match work {
            Maintenance::Verify => format!(
                "Make new backups, remove the damaged ones with 'cardume backup forget', then run 'cardume backup \
                 verify --target {name}'."
            ),
            Maintenance::Prune => format!("Remove the cause, then run 'cardume backup prune --target {name}'."),
        };
        let text = format!("On the backup target '{name}', {text}.");
        found.add(Code::BackupTargetFailing, name, Severity::Warning, text, advice);
    }
    for instance in found.instances() {
        let (name, results) = (&instance.name, of_instance(state, instance, found.now));
        if let Some((target, failed)) = results.iter().find_map(|it| Some((&it.target, it.failure.as_ref()?))) {
            let text = format!("The backup of {name} to '{target}' (job {}) failed: {}.", failed.job, failed.text);
            let advice = format!("Remove the cause, then run 'cardume backup run --target {target} {name}'.");
            found.add(Code::BackupFailed, name, Severity::Warning, text, advice);
        }
        if let Some(late) = results.iter().find(|it| it.overdue) {
            let text = format!("The scheduled backup of {name} to '{}' is overdue.", late.target);
            let advice = "See 'cardume backup status', and whether 'cardume job list' has a backup that waits.";
            found.add(Code::BackupOverdue, name, Severity::Warning, text, advice);
        }
    }
}
