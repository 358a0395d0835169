//! What the cluster knows of this machine. It is never an error, since the exit code judges the machine alone.

use std::time::Duration;

use agent::equipment::{Finding, ok, warning};
use cli::client::Client;
use model::health::ObjectKind;
use protocol::agent::Problem;
use protocol::health::HealthReport;
use protocol::wire::requests;
use tokio::time::timeout;

const DAEMON_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// Has the daemon repeat its probes, and returns this node's problems and notes; nothing unless it is a member.
pub async fn findings() -> Vec<Finding> {
    let client = Client::local();
    let status = timeout(DAEMON_TIMEOUT, client.ask(requests::Status)).await;
    let Some(node) = status.ok().and_then(|status| status.ok()?.node) else { return Vec::new() };
    // Refused to a user who may only read, and during an upgrade. The report then has the periodic results.
    let _ = timeout(PROBE_TIMEOUT, client.ask(requests::Probe)).await;
    match timeout(DAEMON_TIMEOUT, client.ask(requests::Health)).await {
        Ok(Ok(report)) => judge(&report, &node),
        _ => vec![Finding::new(
            "cluster",
            warning("the daemon does not report the cluster's health", "Run 'cardume status'."),
        )],
    }
}

fn judge(report: &HealthReport, node: &str) -> Vec<Finding> {
    let is_own = |kind, name: &str| kind == ObjectKind::Node && name == node;
    let (own, others): (Vec<_>, Vec<_>) =
        report.problems.iter().partition(|problem| is_own(problem.kind, &problem.name));
    let mut outcomes = Vec::from_iter(own.iter().map(|problem| warning(&problem.text, &problem.advice)));
    // The other checks have just examined the host and KVM.
    let notes = report.notes.iter().filter(|note| ![Problem::HOST_CODE, "ENODEKVM"].contains(&note.code.as_str()));
    let notes = notes.filter(|note| is_own(note.kind, &note.name));
    outcomes.extend(notes.map(|note| warning(&note.text, "'cardume cluster verify' checks that again.")));
    if let Some(worst) = others.first() {
        let text = format!("the cluster has {} other problem(s), such as: {}", others.len(), worst.text);
        outcomes.push(warning(text, "'cardume status' lists them."));
    }
    if outcomes.is_empty() {
        outcomes.push(ok(format!("{} knows of no problem", report.cluster)));
    }
    outcomes.into_iter().map(|outcome| Finding::new("cluster", outcome)).collect()
}
