//! Servers that have failed their start trial.

use model::health::Severity::Warning;
use placement::TrialOutcome;
use protocol::health::Code;

use super::Findings;

pub(super) fn check(found: &mut Findings<'_>) {
    for (id, node) in found.state.nodes.iter().filter(|(_, node)| node.vm_capable) {
        let name = &node.name;
        let Some(trial) = found.survey.facts(*id).and_then(|facts| facts.probes.start_trial.as_ref()) else {
            found.keep(Code::StartFailing, name);
            found.keep(Code::LogsFailing, name);
            continue;
        };
        let failure = trial.hypervisors.iter().find_map(|(hypervisor, outcome)| match outcome {
            TrialOutcome::Failed(why) => Some((hypervisor, why)),
            TrialOutcome::Passed | TrialOutcome::Unknown => None,
        });
        if let Some((hypervisor, why)) = failure {
            let text = format!("{name} has failed a trial start under {hypervisor}: {why}.");
            let advice = "A restart or takeover there may fail too. Repair that; the trial is repeated within 30 s.";
            found.add(Code::StartFailing, name, Warning, text, advice);
        }
        if let Some(why) = &trial.log_failure {
            let text = format!("{name} cannot write the logs of guests: {why}.");
            let advice = "Repair that directory. A guest that starts meanwhile has no logs until its next start.";
            found.add(Code::LogsFailing, name, Warning, text, advice);
        }
    }
}
