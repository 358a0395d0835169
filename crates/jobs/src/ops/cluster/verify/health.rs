//! The problems of `cardume status` among the findings of a verification.

use protocol::health::Code;

use super::Report;
use crate::context::Halt;

/// Returns whether another check reports this problem, under a code and with a severity that scripts rely on.
fn has_own_check(code: Code) -> bool {
    use Code::*;
    match code {
        NodeRewound | ReplicaRewound => false,
        ReplicasDiffer => true,
        RollbackUnfinished => false,
        NoQuorum | NodeDown | WitnessAway | NodeMaintenance | GuestDown | SingleCopy | Resync | NoAutomaticFailover
        | NoTakeoverTarget | SlowFsync | CertificateExpiring | UpgradeUnfinished => true,
        ClockJumped | TimeInFuture | BackupDiffered => false,
        DiskFilling | GuestPaused | SnapshotGivenUp | ClockSkew | DrillFailed | DrillOverdue | AlertFailing => false,
        BackupFailed | BackupOverdue | BackupTargetFailing | NetworkFailing | BackendDown | RuleBroken => false,
    }
}

/// Reports the other problems. They are warnings, so that they do not change the exit code.
pub(super) async fn problems(report: &mut Report<'_>) -> Result<(), Halt> {
    for problem in report.ctx.world().problems().await {
        if !Code::ALL.iter().any(|code| code.as_str() == problem.code && has_own_check(*code)) {
            let text = format!("{} {}", problem.text, problem.advice);
            report.warning(&problem.code, problem.kind.as_str(), &problem.name, text).await?;
        }
    }
    Ok(())
}
