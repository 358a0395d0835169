//! `OP_BACKUP_VERIFY_BOOT`: boots a backup without NICs, and discards what the guest writes.
//!
//! A QEMU guest boots [straight from the target](direct). Any other, and every one below feature level 10, is restored
//! as a temporary instance.

mod direct;
pub(super) mod memory;
pub(super) mod result;

use model::backup::MAX_BOOT_TIMEOUT_S;
use model::{ErrorReason, Level};
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::BackupEntry;
use protocol::boot_test::{BootWatch, POLL_INTERVAL};
use protocol::op::replies::{BootedBackup, Evidence};
use protocol::op::{BackupRestore, BackupVerifyBoot, InstanceRemove, InstanceStartup};
use serde_json::Value;

use self::result::Tested;
use super::repository::{self, Selection};
use super::restore;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::{instance, wrong_input, wrong_state};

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

/// Name of the stage that restores the backup.
const RESTORE: &str = "restore";
/// Name of the step that records whether the guest has booted.
const OUTCOME: &str = "outcome";

/// Whether a resumed job is past the boot. The temporary instance may be gone then, so its creation can't be replayed.
pub fn has_outcome(ctx: &Context) -> Result<bool, Halt> {
    Ok(ctx.recorded::<Value>(OUTCOME)?.is_some())
}

pub async fn verify(ctx: &Context, op: BackupVerifyBoot) -> Result<BootedBackup, Halt> {
    let name = temporary_name(&op.instance_name);
    let backup = ctx.step("check", || check(ctx, &op, &name)).await?;
    let what = repository::describe(&backup);
    // A job that has begun to restore the backup goes on, even if the upgrade was finished meanwhile.
    let is_restoring = ctx.stage(RESTORE).is_done("check");
    let plan = if ctx.state().level >= Level::BOOT_TESTS && !is_restoring {
        let planned = ctx.step("plan", || direct::plan(ctx, &op, &backup)).await;
        planned.reword(|why| format!("The {what} was not tested: {why}"))?
    } else {
        None
    };
    let tested = match plan {
        Some(plan) => ctx.step("boot", || direct::boot(ctx, &op.target, plan, &what)).await?,
        None => restore_and_boot(ctx, &op, &backup, &name).await?,
    };
    if ctx.state().level >= Level::BOOT_TESTS {
        let is_kept = result::is_kept(ctx, &op, &backup);
        let command = is_kept.then(|| tested.command(ctx, backup.instance_id, &op.target, &backup.id));
        ctx.commit("record", Vec::from_iter(command)).await?;
    }

    let look = match tested.picture {
        Some(_) => format!("see its screen with 'cardume backup picture {} FILE'", op.instance_name),
        None => "restore it with '--as NAME --no-nics --start' and look at its console".to_owned(),
    };
    match tested.outcome {
        Ok(Evidence::Writes) => Err(unproven(ctx, &format!("the {what}"), &look).into()),
        Ok(evidence) => {
            ctx.log(format!("The {what} boots: {}", evidence.describe())).await?;
            Ok(BootedBackup { backup, evidence })
        }
        Err(why) => {
            Err(Failure::failed(format!("The {what} was not seen to boot: {why}. To find the cause, {look}")).into())
        }
    }
}

async fn restore_and_boot(
    ctx: &Context,
    op: &BackupVerifyBoot,
    backup: &BackupEntry,
    name: &str,
) -> Result<Tested, Halt> {
    let is_current = ctx.state().level >= Level::BOOT_TESTS;
    let began = if is_current { ctx.step("began", || async { Ok(ctx.now()) }).await? } else { ctx.now() };
    let request = BackupRestore {
        backup_id: Some(backup.id.clone()),
        new_name: Some(name.to_owned()),
        no_nics: true,
        // The policy may require a NIC.
        ignore_ipolicy: true,
        ..restore::request(&backup.instance, &op.target)
    };
    if !has_outcome(ctx)? {
        // A restore that fails leaves nothing.
        restore::restore(&ctx.stage(RESTORE), request).await?;
        let names = [name];
        if is_current && let Err(refusal) = ctx.step("memory", || memory::check(ctx, &names)).await.caught()? {
            // As the outcome, so that the instance is removed without having started.
            let outcome = Err::<Evidence, _>(refusal.because(ErrorReason::NotEnoughMemory));
            let _recorded = ctx.step(OUTCOME, || async { Ok(outcome) }).await?;
        }
    }
    match boot_and_remove(ctx, name, BootWatch::new(op.timeout)).await? {
        Err(failure) if ctx.was_killed() || failure.cause.reason == Some(ErrorReason::NotEnoughMemory) => {
            Err(failure.into())
        }
        outcome => Ok(Tested::since(ctx, began, outcome)),
    }
}

/// Starts a temporary instance, watches it, and removes it. Returns whether it has booted.
pub async fn boot_and_remove(ctx: &Context, name: &str, judge: BootWatch) -> Result<Result<Evidence, Failure>, Halt> {
    let outcome: Result<Evidence, Failure> = match ctx.recorded(OUTCOME)? {
        Some(outcome) => outcome,
        None => {
            let outcome = boot(ctx, name, judge).await.caught()?;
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
    if !(1..=MAX_BOOT_TIMEOUT_S).contains(&seconds) {
        return Err(wrong_input(format!("The timeout must be between 1 and {MAX_BOOT_TIMEOUT_S} seconds")));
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
        backup_id: op.backup_id.as_deref(),
        ..Selection::default()
    };
    repository::find(ctx, &op.target, &selection).await
}

async fn boot(ctx: &Context, name: &str, judge: BootWatch) -> Result<Evidence, Halt> {
    ctx.log(format!("* starting {name}, and waiting up to {} s for it to boot", judge.timeout_s())).await?;
    let startup = InstanceStartup { instance_name: name.to_owned(), ..InstanceStartup::default() };
    instance::startup(&ctx.within("start"), startup).await.reword(|why| format!("it could not be started: {why}"))?;
    ctx.step("watch", || async { ctx.unless_killed(watch(ctx, name, judge)).await? }).await
}

pub(super) async fn watch(ctx: &Context, name: &str, mut judge: BootWatch) -> Result<Evidence, Halt> {
    let state = ctx.state();
    let guest = instance::find(&state, name)?;
    let run = instance::current_run(&state, guest).ok_or_else(|| Failure::failed("the guest has stopped"))?;
    let began = ctx.now();
    loop {
        let signs = ctx.call(guest.primary, calls::QueryBoot { hypervisor: guest.hypervisor.clone(), run }).await?;
        let is_late = began.has_elapsed(judge.timeout_s(), ctx.now());
        if let Some(outcome) = judge.judge(signs, is_late) {
            return Ok(outcome.map_err(Failure::failed)?);
        }
        ctx.world().sleep(POLL_INTERVAL).await;
    }
}
