//! Projects whose running instances are about to be stopped.

use model::health::Severity;
use protocol::format::date_time_utc;
use protocol::health::Code;

use super::Findings;

pub(super) fn check(found: &mut Findings<'_>) {
    let (state, now) = (found.state, found.now);
    for (name, project) in &state.accounts.projects.all {
        let Some(ends) = project.ends.filter(|_| project.ends_soon(now)) else { continue };
        if state.project_usage(name, None).running > 0 {
            let text = format!("Project {name} ends at {}, and its instances are then stopped.", date_time_utc(ends));
            let advice = format!("To keep them running, run 'cardume project modify --ends DATE {name}'.");
            found.add(Code::ProjectEnding, name, Severity::Warning, text, advice);
        }
    }
}
