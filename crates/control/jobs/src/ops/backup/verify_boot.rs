//! `OP_BACKUP_VERIFY_BOOT`: restores a backup as a temporary instance without NICs, starts it, and removes it again.

use std::time::Duration;

use model::{ErrorReason, Level};
use protocol::Failure;
use protocol::agent::{BootSigns, calls};
use protocol::backups::BackupEntry;
use protocol::op::replies::{BootedBackup, Evidence};
use protocol::op::{BackupRestore, BackupVerifyBoot, InstanceRemove, InstanceStartup};
use serde_json::Value;

use super::repository::{self, Selection};
use super::restore;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::{instance, wrong_input, wrong_state};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a guest that has only written to its disks must go on running, in polls.
const MIN_SETTLING_POLLS: u32 = 20;
/// Waits for a better sign than writes until the timeout.
pub(super) const SETTLING_POLLS: u32 = u32::MAX;
/// A boot loader writes at most a few sectors; an OS that mounts its root file system writes at least this many bytes.
const MIN_WRITTEN: u64 = 4096;
const MAX_TIMEOUT_S: u32 = 3600;

/// Returns the error of a test whose only evidence is [`Evidence::Writes`]. `what` names the subject.
pub(super) fn unproven(ctx: &Context, what: &str, advice: &str) -> Failure {
    let failure = Failure::failed(format!(
        "Whether {what} boots is unknown: {}. Give the guest one of them, or {advice}",
        Evidence::Writes.describe()
    ));
    if ctx.state().level >= Level::UNPROVEN_RESULTS { failure.because(ErrorReason::Unproven) } else { failure }
}

/// Returns the name of the temporary instance.
pub fn temporary_name(original: &str) -> String {
    format!("boot-test.{original}")
}

/// Name of the step that records whether the guest has booted.
const OUTCOME: &str = "outcome";

/// Whether a resumed job is past the boot. The temporary instance may be gone then, so its creation can't be replayed.
pub fn has_outcome(ctx: &Context) -> Result<bool, Halt> {
    Ok(ctx.recorded::<Value>(OUTCOME)?.is_some())
}

pub async fn verify(ctx: &Context, op: BackupVerifyBoot) -> Result<BootedBackup, Halt> {
    let name = temporary_name(&op.instance_name);
    let backup = ctx.step("check", || check(ctx, &op, &name)).await?;
    let request = BackupRestore {
        backup_id: Some(backup.id.clone()),
        new_name: Some(name.clone()),
        no_nics: true,
        // The policy may require a NIC.
        ignore_ipolicy: true,
        ..restore::request(&op.instance_name, &op.target)
    };
    if !has_outcome(ctx)? {
        // A restore that fails leaves nothing.
        restore::restore(&ctx.stage("restore"), request).await?;
    }

    let outcome = boot_and_remove(ctx, &name, op.timeout, SETTLING_POLLS).await?;
    let what = repository::describe(&backup);
    match outcome {
        Ok(Evidence::Writes) => {
            let advice = "restore it with '--as NAME --no-nics --start' and look at its console";
            Err(unproven(ctx, &format!("the {what}"), advice).into())
        }
        Ok(evidence) => {
            ctx.log(format!("The {what} boots: {}", evidence.describe())).await?;
            Ok(BootedBackup { backup, evidence })
        }
        Err(failure) if ctx.was_killed() => Err(failure.into()),
        Err(failure) => Err(Failure::failed(format!(
            "The {what} was restored, but was not seen to boot: {}. To look at its console, restore it with '--as NAME \
             --no-nics --start'",
            failure.text
        ))
        .into()),
    }
}

/// Starts a temporary instance, watches it, and removes it. Returns whether it has booted.
pub async fn boot_and_remove(
    ctx: &Context,
    name: &str,
    timeout_s: u32,
    settling_polls: u32,
) -> Result<Result<Evidence, Failure>, Halt> {
    let outcome: Result<Evidence, Failure> = match ctx.recorded(OUTCOME)? {
        Some(outcome) => outcome,
        None => {
            let outcome = boot(ctx, name, timeout_s, settling_polls).await.caught()?;
            ctx.step(OUTCOME, || async { Ok(outcome) }).await?
        }
    };
    ctx.log(format!("* removing {name}")).await?;
    let removal = InstanceRemove { instance_name: name.to_owned(), shutdown_timeout: 0, ignore_failures: false };
    let removed = instance::remove(&ctx.within("remove"), removal).await;
    ctx.or_warn(removed, |why| format!("Could not remove '{name}': {why}. Use 'cardume instance remove {name}'"))
        .await?;
    Ok(outcome)
}

pub fn check_timeout(seconds: u32) -> Result<(), Failure> {
    if !(1..=MAX_TIMEOUT_S).contains(&seconds) {
        return Err(wrong_input(format!("The timeout must be between 1 and {MAX_TIMEOUT_S} seconds")));
    }
    Ok(())
}

async fn check(ctx: &Context, op: &BackupVerifyBoot, name: &str) -> Result<BackupEntry, Halt> {
    check_timeout(op.timeout)?;
    if ctx.state().instance_by_name(name).is_some() {
        return Err(wrong_state(format!("The test needs the name '{name}'; remove or rename that instance")).into());
    }
    let selection = Selection {
        instance_name: Some(&op.instance_name),
        at: None,
        backup_id: op.backup_id.as_deref(),
        cluster: None,
    };
    repository::find(ctx, &op.target, &selection).await
}

async fn boot(ctx: &Context, name: &str, timeout_s: u32, settling_polls: u32) -> Result<Evidence, Halt> {
    ctx.log(format!("* starting {name}, and waiting up to {timeout_s} s for it to boot")).await?;
    let startup = InstanceStartup { instance_name: name.to_owned(), ..InstanceStartup::default() };
    instance::startup(&ctx.within("start"), startup).await.reword(|why| format!("it could not be started: {why}"))?;
    ctx.step("watch", || async { ctx.unless_killed(watch(ctx, name, timeout_s, settling_polls)).await? }).await
}

pub(super) async fn watch(ctx: &Context, name: &str, timeout_s: u32, settling_polls: u32) -> Result<Evidence, Halt> {
    let (state, stopped) = (ctx.state(), || Failure::failed("the guest has stopped"));
    let guest = instance::find(&state, name)?;
    let run = instance::current_run(&state, guest).ok_or_else(stopped)?;
    let began = ctx.now();
    let mut polls_since_writing = 0;
    loop {
        let query = calls::QueryBoot { hypervisor: guest.hypervisor.clone(), run };
        match ctx.call(guest.primary, query).await? {
            BootSigns { is_running: false, .. } => return Err(stopped().into()),
            BootSigns { has_failed: true, has_prompt: false, .. } => {
                return Err(Failure::failed("its serial console shows a kernel panic or an emergency shell").into());
            }
            BootSigns { has_agent: true, .. } => return Ok(Evidence::Agent),
            BootSigns { has_prompt: true, .. } => return Ok(Evidence::Prompt),
            BootSigns { bytes_written: MIN_WRITTEN.., .. } => polls_since_writing += 1,
            _ => polls_since_writing = 0,
        }
        let is_late = began.has_elapsed(timeout_s.into(), ctx.now());
        if polls_since_writing > settling_polls || is_late && polls_since_writing > MIN_SETTLING_POLLS {
            return Ok(Evidence::Writes);
        }
        if polls_since_writing == 0 && is_late {
            let text = format!(
                "within {timeout_s} s, no guest agent answered, no login prompt appeared, and nothing was written"
            );
            return Err(Failure::failed(text).into());
        }
        ctx.world().sleep(POLL_INTERVAL).await;
    }
}
