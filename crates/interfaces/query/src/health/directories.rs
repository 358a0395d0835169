//! Directories that the master can't ask.

use model::health::Severity;
use protocol::health::Code;

use super::Findings;

pub(super) fn check(found: &mut Findings<'_>) {
    let (state, survey) = (found.state, found.survey);
    for name in state.accounts.directories.keys() {
        match survey.directories.as_ref().map(|failures| failures.get(name)) {
            None => found.keep(Code::DirectoryFailing, name),
            Some(None) => {}
            Some(Some(why)) => {
                let text = format!("The directory '{name}' can't be used, so its users can't sign in: {why}.");
                let advice = format!("Repair it, then run 'cardume directory test {name}'. Local users can sign in.");
                found.add(Code::DirectoryFailing, name, Severity::Warning, text, advice);
            }
        }
    }
}
