//! The results of boot tests that the replicated state keeps.

use model::backup::{BackupChange, BootChange, BootTest, BootVerdict, SCHEDULER};
use model::{Command, InstanceId, NodeId, Timestamp};
use protocol::Failure;
use protocol::backups::BackupEntry;
use protocol::op::BackupVerifyBoot;
use protocol::op::replies::Evidence;
use serde::{Deserialize, Serialize};

use crate::context::Context;

/// A test that was completed.
#[derive(Serialize, Deserialize)]
pub struct Tested {
    /// What shows that the guest has booted, or a clause about its failure.
    pub outcome: Result<Evidence, String>,
    pub duration_s: u64,
    /// The node that has a picture of the screen.
    pub picture: Option<NodeId>,
}

impl Tested {
    /// Returns a test without a picture that has just ended.
    pub fn since(ctx: &Context, began: Timestamp, outcome: Result<Evidence, Failure>) -> Self {
        let outcome = outcome.map_err(|failure| failure.text.trim_end_matches('.').to_owned());
        Self { outcome, duration_s: ctx.now().0.saturating_sub(began.0) / 1_000_000, picture: None }
    }

    /// Returns the command that records it.
    pub fn command(&self, ctx: &Context, instance: InstanceId, target: &str, backup: &str) -> Command {
        let (verdict, text) = match &self.outcome {
            Ok(evidence @ (Evidence::Agent | Evidence::Prompt)) => (BootVerdict::Passed, evidence.describe()),
            Ok(evidence @ Evidence::Writes) => (BootVerdict::Unknown, evidence.describe()),
            Err(why) => (BootVerdict::Failed, why.as_str()),
        };
        let test = BootTest {
            job: ctx.job(),
            at: ctx.now(),
            target: target.to_owned(),
            backup: backup.to_owned(),
            verdict,
            text: text.to_owned(),
            duration_s: self.duration_s,
            picture: self.picture,
            used_to_pass: ctx.user() == SCHEDULER
                && ctx.state().backups.boot_test(instance).is_some_and(BootTest::has_passed),
        };
        Command::Backups(BackupChange::BootTest { instance, change: BootChange::Ended(Box::new(test)) })
    }
}

/// Returns whether a test's result becomes that of the instance. An old backup says nothing about the newest, and a
/// standby copy has the results of its own tests. A test by hand does not hide a failure on another target.
pub(super) fn is_kept(ctx: &Context, op: &BackupVerifyBoot, backup: &BackupEntry) -> bool {
    let (state, instance) = (ctx.state(), backup.instance_id);
    let is_other_failure = |test: &BootTest| test.is_problem() && test.target != op.target;
    if ctx.user() != SCHEDULER && state.backups.boot_test(instance).is_some_and(is_other_failure) {
        return false;
    }
    let last = state.backups.outcome(instance, &op.target).and_then(|outcome| outcome.success.as_ref());
    let is_newest = op.backup_id.is_none() || last.is_some_and(|last| last.backup == backup.id);
    is_newest && state.instances.contains_key(&instance) && !state.sites.is_copy(instance)
}
