//! `OP_BACKUP_RESTORE_SITE`: carries out the [plan](super::plan) for a lost site.
//!
//! Each instance is restored by a job of its own, and gets its state from a second one. A guest waits only for its own
//! disks and for the guests that its rules name, so a large disk delays nothing else.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, try_join_all};
use model::State;
use model::instance_list::LastState;
use protocol::agent::calls;
use protocol::op::{
    BackupRestore, BackupRestoreSite, InstanceSetParams, InstanceStartup, OpId, RestoredSite, SiteAction,
    StandbyPromote,
};
use protocol::{Failure, Opcode};
use tokio::sync::Semaphore;

use super::children::{self, Child, MAX_COPIES, Outcome};
use super::plan::{Entry, Plan, Readings};
use crate::context::{Context, Halt};
use crate::ops::backup::{repository, restore};
use crate::ops::confirmation;

/// The work on one instance, for which others can wait.
type Recovery<'a> = Shared<BoxFuture<'a, Result<Outcome, Halt>>>;

pub async fn run(ctx: &Context, op: BackupRestoreSite) -> Result<RestoredSite, Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    if ctx.is_dry_run() {
        ctx.log(crate::preflight::DRY_RUN_PASSED).await?;
        return Ok(plan.report());
    }
    let site = Site { ctx, op: &op, plan: &plan, copies: Semaphore::new(MAX_COPIES) };
    let outcomes = children::supervise(ctx, try_join_all(site.recoveries())).await?;
    let failed = plan.entries.iter().zip(outcomes);
    let failures = Vec::from_iter(failed.filter_map(|(entry, end)| Some((entry.shown.name.clone(), end.err()?))));
    if !failures.is_empty() {
        return Err(Failure::failed(format!(
            "{} instance(s) are not back: {}. The rest of the plan is done. Remove the causes, and repeat this command",
            failures.len(),
            children::describe(&failures)
        ))
        .into());
    }
    let restored = plan.entries.iter().filter(|entry| entry.shown.action == SiteAction::Restore).count();
    let started = plan.entries.iter().filter(|entry| entry.shown.start).count();
    ctx.log(format!("{restored} instance(s) of cluster '{}' are restored, and {started} started", plan.source.name))
        .await?;
    if plan.entries.iter().any(|entry| entry.starts_now) {
        ctx.log("Guests depend on the backup target until their data is copied; see 'cardume status'").await?;
    }
    Ok(plan.report())
}

async fn check(ctx: &Context, op: &BackupRestoreSite) -> Result<Plan, Halt> {
    children::check_alone(ctx, OpId::BackupRestoreSite, &op.target)?;
    let marks = repository::on_any_node(ctx, calls::ListPromotions { repository: repository::of(ctx, &op.target)? });
    let ((_, backups), lists, (_, marks)) =
        futures::try_join!(repository::list(ctx, &op.target), super::read_lists(ctx, &op.target, op.at), marks)?;
    let plan = Plan::new(&ctx.state(), op, &Readings { backups, lists, marks }, ctx.now())?;
    confirmation::announce(ctx, &plan.preview(op)).await?;
    Ok(plan)
}

struct Site<'a> {
    ctx: &'a Context,
    op: &'a BackupRestoreSite,
    plan: &'a Plan,
    /// It is fair, so the disks are copied in the order of the plan.
    copies: Semaphore,
}

impl Site<'_> {
    /// A guest waits only for those before it in the plan, so a cycle of rules stops nothing.
    fn recoveries(&self) -> Vec<Recovery<'_>> {
        let mut all: Vec<Recovery<'_>> = Vec::new();
        for (index, entry) in self.plan.entries.iter().enumerate() {
            let earlier =
                self.plan.entries.iter().zip(&all).filter(|(other, _)| entry.shown.start && other.shown.start);
            let awaited = Vec::from_iter(earlier.filter_map(|(other, recovery)| {
                let delay = ha_rules::order::delay_between(&self.plan.start_order, &other.tags, &entry.tags)?;
                Some((recovery.clone(), delay))
            }));
            all.push(self.recover(index, entry, awaited).boxed().shared());
        }
        all
    }

    async fn recover<'a>(
        &'a self,
        index: usize,
        entry: &'a Entry,
        awaited: Vec<(Recovery<'a>, Duration)>,
    ) -> Result<Outcome, Halt> {
        if entry.shown.action == SiteAction::Fail {
            return Ok(Err(entry.shown.reason.clone().unwrap_or_default()));
        }
        if !entry.is_pending {
            return Ok(Ok(()));
        }
        let (ctx, step) = (self.ctx, format!("state-{index}"));
        let turn = async {
            let mut longest = Duration::ZERO;
            // As after a takeover, a guest does not wait for ever for one that has failed (T9).
            for (recovery, delay) in awaited {
                if recovery.await?.is_ok() {
                    longest = longest.max(delay);
                }
            }
            if !longest.is_zero() && !ctx.is_done(&step) {
                ctx.world().sleep(longest).await;
            }
            Ok::<(), Halt>(())
        };
        let restored = if entry.starts_now {
            turn.await?;
            self.restore(index, entry).await?
        } else {
            futures::try_join!(self.restore(index, entry), turn)?.0
        };
        let ops = self.state_changes(&ctx.state(), entry);
        if restored.is_err() || ops.is_empty() && !ctx.is_done(&step) {
            return Ok(restored);
        }
        let words = match entry.shown.state {
            _ if entry.shown.start => ("starting", "started"),
            LastState::Offline => ("marking", "offline"),
            _ => ("promoting", "promoted"),
        };
        Child { step, instance: &entry.shown.name, words, ops }.run(ctx).await
    }

    async fn restore(&self, index: usize, entry: &Entry) -> Result<Outcome, Halt> {
        if entry.shown.action != SiteAction::Restore {
            return Ok(Ok(()));
        }
        let (op, name) = (self.op, &entry.shown.name);
        let request = BackupRestore {
            backup_id: entry.shown.backup.clone(),
            new_name: (*name != entry.former_name).then(|| name.clone()),
            recovery: true,
            source_is_off: op.source_is_off,
            start_now: entry.starts_now,
            disk_template: op.disk_template,
            pool: op.pool.clone(),
            ignore_ipolicy: op.ignore_ipolicy,
            ..restore::request(&entry.former_name, &op.target)
        };
        let (step, ops) = (format!("restore-{index}"), vec![Opcode::BackupRestore(request)]);
        // Such a job copies nothing itself, and must not wait behind the disks of a stopped instance.
        let _turn = if entry.starts_now { None } else { Some(self.copies.acquire().await) };
        let done = if entry.starts_now { "ready to start" } else { "restored" };
        Child { step, instance: name, words: ("restoring", done), ops }.run(self.ctx).await
    }

    /// Returns the opcodes that give a restored instance the state that it had.
    fn state_changes(&self, state: &State, entry: &Entry) -> Vec<Opcode> {
        let (instance_name, mut ops) = (entry.shown.name.clone(), Vec::new());
        // A mark keeps the source from booting the guest if it returns (Y12). Its own would do that here (Y8).
        let is_due = match state.sites.rival(entry.shown.uuid) {
            Some(rival) => Some(rival.site.id) == self.plan.source.id || rival.number < entry.promotion,
            None => state.sites.restored.contains_key(&entry.shown.uuid),
        };
        if is_due && self.op.source_is_off {
            ops.push(Opcode::StandbyPromote(StandbyPromote {
                instance_names: [instance_name.clone()].into(),
                planned: false,
                update: false,
                start: false,
                network_map: Default::default(),
            }));
        }
        if entry.shown.start {
            ops.push(Opcode::InstanceStartup(InstanceStartup { instance_name, ..InstanceStartup::default() }));
        } else if entry.shown.state == LastState::Offline {
            let change = InstanceSetParams { instance_name, offline: Some(true), ..InstanceSetParams::default() };
            ops.push(Opcode::InstanceSetParams(Box::new(change)));
        }
        ops
    }
}
