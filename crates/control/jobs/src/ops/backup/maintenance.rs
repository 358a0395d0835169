//! `OP_BACKUP_VERIFY` and `OP_BACKUP_PRUNE`. The repository's own locks order them.

use std::collections::BTreeSet;

use model::backup::{BackupChange, Condition, HealthChange, Maintenance, Part, SCHEDULER};
use model::{Command, NodeId};
use protocol::Failure;
use protocol::agent::{Audit, BackupProgress, BackupTask};
use protocol::backups::{incomplete_listing, short_id, vanished};
use protocol::op::replies::{Pruned, VerifiedBackups};
use protocol::op::{BackupPrune, BackupVerify};

use super::protection;
use super::repository::{self, Selection};
use super::tally::{self, Census};
use super::{inventory, receipts, space};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::progress::human;
use crate::ops::{confirmation, wrong_input, wrong_state};

/// Maximum number of damaged backups, and of damaged packs, that the job log names.
const MAX_DAMAGE_LINES: usize = 100;
/// How often a scheduled prune may find its target in use before that is a problem: for about a day.
const MAX_BUSY_RETRIES: u32 = 96;

/// Returns the command that begins or ends a problem of a target, if that still exists.
fn maintained(ctx: &Context, target: &str, work: Maintenance, failure: Option<String>) -> Option<Command> {
    let target = ctx.state().backup_target(target).ok()?.id;
    Some(Command::Backups(BackupChange::Maintained { target, work, job: ctx.job(), failure }))
}

async fn record(ctx: &Context, step: &str, commands: Vec<Option<Command>>) -> Result<(), Halt> {
    let commands: Vec<_> = commands.into_iter().flatten().collect();
    if commands.is_empty() { Ok(()) } else { ctx.commit(step, commands).await.map(drop) }
}

/// Has a scheduled job repeated soon. `failure` does not replace an earlier one, which may name damage.
async fn postpone(ctx: &Context, target: &str, work: Maintenance, failure: Option<String>) -> Result<(), Halt> {
    let mut commands = vec![inventory::command(ctx, target, HealthChange::Postponed(ctx.job()))];
    if ctx.state().backup_target(target).is_ok_and(|target| !target.failures.contains_key(&work)) {
        commands.push(failure.and_then(|text| maintained(ctx, target, work, Some(text))));
    }
    record(ctx, "postpone", commands).await
}

/// Returns whether nobody sees this job fail.
fn is_unattended(ctx: &Context) -> bool {
    ctx.user() == SCHEDULER && !ctx.was_killed()
}

/// The result of a verification or a repair; see [`BackupProgress::Verified`].
struct Findings {
    /// The IDs of the backups that were checked; empty for all.
    chosen: Vec<String>,
    backups: u64,
    bytes_read: u64,
    damaged: Vec<(String, String)>,
    packs: Vec<String>,
    /// The IDs of the backups that may hold wrong data, which no checksum shows.
    in_doubt: Vec<String>,
}

impl Findings {
    fn new(chosen: Vec<String>, outcome: BackupProgress) -> Result<Self, Halt> {
        match outcome {
            BackupProgress::Verified { backups, bytes_read, damaged, packs } => {
                Ok(Self { chosen, backups, bytes_read, damaged, packs, in_doubt: Vec::new() })
            }
            other => Err(repository::unexpected(other)),
        }
    }

    fn failure(&self) -> Option<String> {
        let (first, count) = (short_id(&self.damaged.first()?.0), self.damaged.len());
        Some(format!("{count} of {} backup(s) are damaged, among them {first}", self.backups))
    }

    /// Returns the commands that record the damaged backups, and with `may_disprove` those that no longer are.
    fn commands(&self, ctx: &Context, target: &str, may_disprove: bool) -> Vec<Option<Command>> {
        let (known, is_whole) = (inventory::health(ctx, target).conditions, self.chosen.is_empty());
        let damaged = BTreeSet::from_iter(self.damaged.iter().map(|(id, _)| id));
        let mut ids = ctx.state().backups.watched_backups(target);
        if ctx.state().level >= model::Level::KEPT_FINDINGS {
            ids.extend(known.keys().cloned());
            ids.extend(damaged.iter().take(model::backup::Health::MAX_EARLIER_CONDITIONS).map(|id| (*id).clone()));
        }
        let changes = ids.into_iter().filter_map(|id| {
            let is_disproved = may_disprove && !damaged.contains(&id) && (is_whole || self.chosen.contains(&id));
            match known.get(&id) {
                None => damaged.contains(&id).then_some((id, Some(Condition::Damaged))),
                Some(Condition::Damaged) => is_disproved.then_some((id, None)),
                Some(Condition::Vanished | Condition::Forgotten) => None,
            }
        });
        let mut commands = vec![inventory::command(ctx, target, HealthChange::Conditions(changes.collect()))];
        if !damaged.is_empty() || is_whole && may_disprove {
            commands.push(maintained(ctx, target, Maintenance::Verify, self.failure()));
        }
        commands
    }
}

fn selection(op: &BackupVerify) -> Selection<'_> {
    Selection { instance_name: op.instance_name.as_deref(), backup_id: op.backup_id.as_deref(), ..Selection::default() }
}

/// Has a node check the backups. Returns the part of the data that it has read too, if that is not all, and the audit.
/// The instance's name in `op` is completed.
async fn check_backups(ctx: &Context, op: &mut BackupVerify) -> Result<(Findings, Option<Part>, Audit), Halt> {
    let is_whole = op.instance_name.is_none() && op.backup_id.is_none();
    if op.next_part && (op.quick || !is_whole) {
        return Err(
            wrong_input("'next_part' reads a part of all backups; omit the instance, the ID and 'quick'").into()
        );
    }
    if op.accept_suspect && op.backup_id.is_none() {
        return Err(wrong_input("'accept_suspect' requires the ID of the backup").into());
    }
    super::suspicions::examine_leftovers(ctx, &op.target).await?;
    let census = Census::begin(&ctx.state(), &op.target, Some(ctx.job()));
    // Outside the step, whose result has no room for the doubts.
    let (node, all) = inventory::list(ctx, &op.target).await?;
    census.finish(ctx, &op.target, &all).await?;
    let audit = receipts::check(ctx, &op.target).await?;
    op.instance_name = selection(op).full_name(&ctx.state(), &all)?;
    let op = &*op;
    let mut chosen = if is_whole { all } else { selection(op).filter(&ctx.state(), &op.target, all)? };
    let ids = if is_whole { Vec::new() } else { chosen.iter().map(|backup| backup.id.clone()).collect() };
    if op.accept_suspect {
        chosen.iter().try_for_each(|backup| super::suspicions::check_acceptance(&ctx.state(), &op.target, backup))?;
    }
    let (node, backups) = ctx.step("check", || async { Ok((node, ids)) }).await?;
    if let Some(backup) = chosen.first_mut().filter(|_| op.accept_suspect) {
        super::suspicions::accept(ctx, node, &op.target, backup).await?;
    }
    let doubts: Vec<_> = chosen.iter().filter_map(|backup| Some((backup.id.clone(), backup.warning()?))).collect();
    for (_, warning) in doubts.iter().take(MAX_DAMAGE_LINES) {
        ctx.warn(warning).await?;
    }
    if op.backup_id.is_some() && chosen.iter().any(|backup| backup.doubt == Some(model::backup::Doubt::DamagedReplica))
    {
        return Err(Failure::failed("The backup holds wrong data. Use another one of 'cardume backup history'").into());
    }
    // A verification of the whole target fails for them.
    if !is_whole && let Some(warning) = incomplete_listing(&chosen) {
        ctx.warn(warning).await?;
    }
    let choose_part = || async { Ok(ctx.state().backups.next_part(&op.target)) };
    let part = if op.next_part { ctx.step("part", choose_part).await? } else { None };
    let task = BackupTask::Verify { backups: backups.clone(), read_data: !op.quick, part };
    let outcome = ctx.step("verify", || repository::run_task(ctx, node, &op.target, task)).await?;
    let in_doubt = doubts.into_iter().map(|(id, _)| id).collect();
    Ok((Findings { in_doubt, ..Findings::new(backups, outcome)? }, part, audit))
}

/// Returns the error for the vanished backups among those that a verification is about.
fn vanished_of(ctx: &Context, op: &BackupVerify, audit: &Audit) -> Option<Failure> {
    if op.backup_id.is_some() {
        return None;
    }
    let (state, mut health) = (ctx.state(), inventory::health(ctx, &op.target));
    if let Some(name) = &op.instance_name {
        // Only a backup whose ID is unknown is not judged below.
        health.account.tally.missing = health.account.tally.missing.saturating_sub(health.identified_losses().1);
        let outcome = state.instance_by_name(name).and_then(|instance| state.backups.outcome(instance.id, &op.target));
        let last = outcome.and_then(|outcome| outcome.success.as_ref());
        health.conditions.retain(|id, _| last.is_some_and(|last| last.backup == *id));
        if let Some(loss) = &mut health.account.loss {
            // A backup that is not described may be of any instance.
            let others = Vec::from_iter(audit.described.iter().filter(|backup| !backup.is_of(&state, name)));
            loss.first.retain(|id| others.iter().all(|other| other.id != *id));
            loss.count = loss.first.len() as u64;
        }
        health.account.loss.take_if(|loss| loss.count == 0 && !loss.lacks_receipts);
    }
    let (text, advice) = vanished(&op.target, &health)?;
    Some(Failure::failed(format!("On the backup target '{}', {text}. {advice}", op.target)))
}

pub async fn verify(ctx: &Context, mut op: BackupVerify) -> Result<VerifiedBackups, Halt> {
    let checked = check_backups(ctx, &mut op).await;
    let target = &op.target;
    let (found, part, audit) = match checked {
        Err(Halt::Failed(failure)) if is_unattended(ctx) => {
            postpone(ctx, target, Maintenance::Verify, Some(failure.text.clone())).await?;
            return Err(failure.into());
        }
        outcome => outcome?,
    };
    for problem in found.packs.iter().take(MAX_DAMAGE_LINES) {
        ctx.warn(format!("On '{target}', {problem}")).await?;
    }
    for (id, problem) in found.damaged.iter().take(MAX_DAMAGE_LINES) {
        ctx.warn(format!("Backup {} is damaged: {problem}", short_id(id))).await?;
    }
    // The check of a part disproves damage too, since it also reads every pack that is noted as damaged.
    let mut commands = found.commands(ctx, target, !op.quick);
    let are_damaged = !found.packs.is_empty();
    if are_damaged || found.chosen.is_empty() {
        commands.push(inventory::command(ctx, target, HealthChange::Packs { are_damaged, is_repair_due: are_damaged }));
    }
    commands.push(part.and_then(|part| inventory::command(ctx, target, HealthChange::PartVerified(part))));
    record(ctx, "record", commands).await?;
    space::measure(ctx, target).await?;

    if let Some(text) = found.failure() {
        let advice = "Make new backups, which store the damaged data again if the disks still have it. Then run \
                      'cardume backup prune', which rebuilds the index, and verify again. Remove only the backups \
                      that stay damaged with 'cardume backup forget --id'";
        return Err(Failure::failed(format!("{text}. {advice}")).into());
    }
    if let Some(failure) = vanished_of(ctx, &op, &audit) {
        return Err(failure.into());
    }
    let Findings { backups, bytes_read, packs, in_doubt, .. } = found;
    let read = human(bytes_read);
    let how = match part {
        _ if !in_doubt.is_empty() => format!("complete, but {} may hold wrong data; {read} read", in_doubt.len()),
        Some(Part { index, count }) => format!("complete, and part {} of {count} is intact; {read} read", index + 1),
        None if op.quick => "complete; their data was not read".into(),
        None => format!("intact; {read} read"),
    };
    ctx.log(format!("{backups} backup(s) are {how}")).await?;
    if are_damaged {
        ctx.warn(format!("Run 'cardume backup prune --target {target}' to replace the damaged files")).await?;
    }
    Ok(VerifiedBackups { backups, bytes_read, damaged_packs: packs, in_doubt })
}

/// Follows a backup that may have stored damaged data again, and deletes the bad copies: restic's prune could keep them
/// and delete the good ones. A failure is only logged, since the backup is complete.
pub(super) async fn repair(ctx: &Context, target: &str, was_full: bool) -> Result<(), Halt> {
    let is_known = inventory::health(ctx, target).is_repair_due;
    // A full backup reads the stored data back, so it may have found damage by itself.
    let is_due = is_known || was_full;
    if !is_due || ctx.is_done("repaired") || !protection::allows_deletion(ctx, target) {
        return Ok(());
    }
    let outcome = run_exclusively(ctx, target, BackupTask::Repair, false).await;
    if !is_known
        && matches!(outcome, Ok(BackupProgress::Busy))
        && is_undamaged(ctx, target).await.caught()?.unwrap_or(false)
    {
        return Ok(());
    }
    let outcome = outcome.and_then(|outcome| match outcome {
        BackupProgress::Busy => Err(Failure::failed("the target is in use").into()),
        outcome => Findings::new(Vec::new(), outcome),
    });
    let advice = format!("Run 'cardume backup prune --target {target}' before any prune by restic");
    let warning = |why| format!("'{target}' could not be cleared of damaged files: {why}. {advice}");
    let Some(left) = ctx.or_warn(outcome, warning).await? else { return Ok(()) };
    let are_damaged = !left.packs.is_empty();
    match left.failure() {
        Some(text) => ctx.warn(format!("On '{target}', still {text}; see 'cardume backup verify --quick'")).await?,
        None if are_damaged => ctx.warn(format!("On '{target}', {}", left.packs[0])).await?,
        None if !is_known => {}
        None => ctx.log(format!(" - INFO: The damage on '{target}' is repaired, and its bad files are pruned")).await?,
    }
    let mut commands = left.commands(ctx, target, true);
    commands.push(inventory::command(ctx, target, HealthChange::Packs { are_damaged, is_repair_due: false }));
    record(ctx, "repaired", commands).await
}

/// Returns whether a quick verification, which can run beside other jobs, finds nothing.
async fn is_undamaged(ctx: &Context, target: &str) -> Result<bool, Halt> {
    let (node, _) = inventory::list(ctx, target).await?;
    let task = BackupTask::Verify { backups: Vec::new(), read_data: false, part: None };
    let found = Findings::new(Vec::new(), repository::run_task(ctx, node, target, task).await?)?;
    Ok(found.damaged.is_empty() && found.packs.is_empty())
}

/// Runs a task that deletes what no listed backup needs.
async fn run_exclusively(
    ctx: &Context,
    target: &str,
    task: BackupTask,
    accept_vanished: bool,
) -> Result<BackupProgress, Halt> {
    protection::check_access(&ctx.state(), target)?;
    match check_vanished(ctx, target, accept_vanished).await? {
        Some(node) => repository::run_task(ctx, node, target, task).await,
        None => Ok(BackupProgress::Busy),
    }
}

/// Fails if backups have vanished, or records that they are gone on purpose. Returns a node that can read the target,
/// unless another job's work there may hide a loss.
async fn check_vanished(ctx: &Context, target: &str, accept_vanished: bool) -> Result<Option<NodeId>, Halt> {
    let census = Census::begin(&ctx.state(), target, Some(ctx.job()));
    let (node, all) = inventory::list(ctx, target).await?;
    let is_exact = census.finish(ctx, target, &all).await?;
    let audit = receipts::check(ctx, target).await?;
    let health = inventory::health(ctx, target);
    if let Some((text, advice)) = vanished(target, &health) {
        let text = format!("On the backup target '{target}', {text}");
        if !accept_vanished {
            return Err(wrong_state(format!("{text}. Nothing was deleted. {advice}")).into());
        }
        protection::check_loss(ctx, target, health.backups(Condition::Vanished).chain(&audit.missing))?;
        confirmation::check_confirmed(ctx, &inventory::preview_of_prune(&ctx.state(), target, &all))?;
        let fate =
            if protection::allows_deletion(ctx, target) { "is deleted for good" } else { "is no longer expected" };
        ctx.warn(format!("{text}. Their data {fate}")).await?;
        inventory::forgotten(ctx, target, &Vec::from_iter(health.backups(Condition::Vanished).cloned())).await?;
        receipts::accept(ctx, target, audit).await?;
        tally::give_up(ctx, target, health.account.tally.missing).await?;
        inventory::watch_newest(ctx, target, &all).await?;
    }
    Ok(is_exact.then_some(node))
}

pub async fn prune(ctx: &Context, op: BackupPrune) -> Result<Pruned, Halt> {
    let (target, work) = (&op.target, Maintenance::Prune);
    // A dry run would end where the listing records a vanished backup, before it has shown that.
    if op.accept_vanished && ctx.is_dry_run() {
        let (_, all) = repository::list(ctx, target).await?;
        let state = inventory::with_audit(&ctx.state(), target, &receipts::read(ctx, target).await?);
        confirmation::announce(ctx, &inventory::preview_of_prune(&state, target, &all)).await?;
    }
    // Whoever prunes such a target may have removed an instance's last backup, and nothing else would end that problem.
    if op.accept_vanished && !protection::allows_deletion(ctx, target) {
        check_vanished(ctx, target, true).await?;
        ctx.log(format!("Nothing was deleted, because this cluster does not have full access to '{target}'")).await?;
        return Ok(Pruned::default());
    }
    match ctx.step("prune", || run_exclusively(ctx, target, BackupTask::Prune, op.accept_vanished)).await {
        Ok(BackupProgress::Pruned { bytes_freed, replaced, keeps_versions }) => {
            for file in replaced.iter().take(MAX_DAMAGE_LINES) {
                ctx.warn(format!("The repository's file {file} was damaged or missing. No backup has lost data"))
                    .await?;
            }
            let packs = HealthChange::Packs { are_damaged: false, is_repair_due: false };
            let commands = vec![maintained(ctx, target, work, None), inventory::command(ctx, target, packs)];
            record(ctx, "record", commands).await?;
            space::measure(ctx, target).await?;
            if keeps_versions {
                ctx.log(format!(
                    "{} were deleted, but the bucket keeps old versions. Only a lifecycle rule that expires those frees \
                     the space",
                    human(bytes_freed)
                ))
                .await?;
                return Ok(Pruned { bytes_freed: 0, bytes_in_old_versions: Some(bytes_freed) });
            }
            ctx.log(format!("{} were freed", human(bytes_freed))).await?;
            Ok(Pruned { bytes_freed, bytes_in_old_versions: None })
        }
        Ok(BackupProgress::Busy) => {
            if is_unattended(ctx) {
                let retries = inventory::health(ctx, target).jobs.get(&work).map_or(0, |last| last.retries);
                let failure = (retries >= MAX_BUSY_RETRIES).then(|| format!("the target was in use {retries} times"));
                postpone(ctx, target, work, failure).await?;
            }
            Err(wrong_state(format!("Backup target '{target}' is in use. Nothing was deleted; try again later")).into())
        }
        Ok(other) => Err(repository::unexpected(other)),
        Err(Halt::Failed(failure)) if is_unattended(ctx) => {
            // Vanished backups are a problem of their own, which ends when they are back.
            if vanished(target, &inventory::health(ctx, target)).is_none() && protection::allows_deletion(ctx, target) {
                record(ctx, "record", vec![maintained(ctx, target, work, Some(failure.text.clone()))]).await?;
            }
            Err(failure.into())
        }
        Err(halt) => Err(halt),
    }
}
