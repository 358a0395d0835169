//! `gnt-instance migrate --cleanup`: resolves an unfinished migration. An undecided one is cancelled; a decided one is
//! completed.

use std::collections::{BTreeMap, BTreeSet};

use model::{Command, Instance, InstanceId, JobStatus, Op, State};
use protocol::Failure;
use serde::{Deserialize, Serialize};

use super::transfer::{MigrationStats, STATS_STEP};
use super::{DONE, Guest, PLAN, PREPARE, Plan, PreparedMigration, STAYED, end};
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::target::facts;
use crate::ops::instance::failover::run_of;
use crate::ops::instance::{current_run, find, stop_call, stop_margin};
use crate::ops::wrong_state;

/// Name of the step that records what is to be cleaned up.
const CLEANUP_STEP: &str = "cleanup";

/// The state in which a migration was left.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Leftover {
    /// Neither handed over nor cancelled.
    Undecided(PreparedMigration),
    /// One that was cancelled; the source may not know.
    Cancelled(PreparedMigration),
    /// One whose handover is committed; the destination may not know.
    HandedOver(PreparedMigration, MigrationStats),
    /// Neither the state nor any job shows an unfinished migration.
    Nothing,
}

pub async fn cleanup(ctx: &Context, name: &str) -> Result<(), Halt> {
    let left = match ctx.recorded(CLEANUP_STEP)? {
        Some(left) => left,
        None => {
            let state = ctx.state();
            let left = find_leftover(&state, find(&state, name)?)?;
            ctx.entry("cleanup-begins", Vec::new())
                .note(CLEANUP_STEP, &left)?
                .log(format!("Migrating instance {name}"))
                .log("* checking where the instance actually runs (if this hangs, the hypervisor might be in a bad state)")
                .commit()
                .await?;
            left
        }
    };
    match left {
        Leftover::Undecided(prepared) => {
            let state = ctx.state();
            if prepared.is_pending(&state) || ctx.is_done("cancel") {
                let (from, to) = (state.node_name(prepared.plan.from), state.node_name(prepared.plan.to));
                ctx.entry("cancel", vec![Command::Cancel { migration: prepared.plan.migration }])
                    .log(format!(
                        "* the migration to {to} was not decided: it is cancelled, the instance stays on {from}"
                    ))
                    .commit()
                    .await?;
                resume_or_fail(ctx, &prepared).await?;
            }
        }
        Leftover::Cancelled(prepared) => resume_or_fail(ctx, &prepared).await?,
        Leftover::HandedOver(prepared, stats) => {
            let to = ctx.state().node_name(prepared.plan.to);
            ctx.log(format!("* the instance was handed over to {to}: resuming it there")).await?;
            end::finish(ctx, &prepared, &stats, None).await?;
        }
        Leftover::Nothing => {}
    }
    stop_stray_runs(ctx, name).await?;
    ctx.log("* done").await?;
    Ok(())
}

/// Resumes the guest on the source, or fails with the reason. A guest lost to a node reboot only causes a warning.
async fn resume_or_fail(ctx: &Context, prepared: &PreparedMigration) -> Result<(), Halt> {
    let Some(left) = end::resume_on_source(ctx, prepared).await? else { return Ok(()) };
    if !prepared.owns(&ctx.state(), prepared.plan.from, prepared.plan.run) {
        return ctx.warn(left).await;
    }
    Err(Failure::failed(format!("The migration of instance '{}' could not be cleaned up. {left}", prepared.plan.name))
        .into())
}

fn find_leftover(state: &State, instance: &Instance) -> Result<Leftover, Failure> {
    if !instance.disk_template.runs_on_any_node() && instance.disks.iter().any(|disk| disk.mirror.is_none()) {
        let template = instance.disk_template;
        return Err(wrong_state(format!("Instance's disk layout '{template}' does not allow migrations")));
    }
    if let (Some(migration), Some(owner), Some(run)) = (instance.migration, instance.owner, instance.run) {
        let plan = Plan {
            id: instance.id,
            name: instance.name.clone(),
            migration: migration.id,
            from: owner.node,
            run,
            to: migration.to.node,
            guest: Guest::default(),
        };
        return Ok(Leftover::Undecided(PreparedMigration { plan, to_run: migration.run }));
    }
    // The state holds only the outcome of a decided migration; the details are in the job that decided it.
    let ops = state.jobs.values().rev().flat_map(|job| job.ops.iter().rev());
    let last = ops.filter_map(|op| Some((op, prepared_by(op)?))).find(|(_, prepared)| prepared.plan.id == instance.id);
    let Some((op, prepared)) = last else { return Ok(Leftover::Nothing) };
    let run = current_run(state, instance);
    Ok(match output::<MigrationStats>(op, STATS_STEP) {
        Some(stats) if run == Some(prepared.to_run) && !is_done(op, DONE) => Leftover::HandedOver(prepared, stats),
        None if run == Some(prepared.plan.run) && is_done(op, ABORT_STEP) => Leftover::Cancelled(prepared),
        _ => Leftover::Nothing,
    })
}

/// Returns the instances that may still be paused: their migration failed before it could resume them, and has not been
/// cleaned up since.
pub fn unsettled(state: &State) -> BTreeSet<InstanceId> {
    let mut open: BTreeMap<InstanceId, PreparedMigration> = BTreeMap::new();
    for op in state.jobs.values().flat_map(|job| &job.ops) {
        match op.status {
            JobStatus::Error if !is_done(op, STAYED) => {
                open.extend(prepared_by(op).map(|prepared| (prepared.plan.id, prepared)))
            }
            JobStatus::Success if is_done(op, CLEANUP_STEP) => {
                open.retain(|_, prepared| op.input["instance_name"] != prepared.plan.name)
            }
            _ => {}
        }
    }
    let is_there = |prepared: &PreparedMigration| {
        let named = state.instances.get(&prepared.plan.id).is_some_and(|it| it.name == prepared.plan.name);
        named
            && (prepared.owns(state, prepared.plan.from, prepared.plan.run)
                || prepared.owns(state, prepared.plan.to, prepared.to_run))
    };
    open.into_iter().filter(|(_, prepared)| is_there(prepared)).map(|(id, _)| id).collect()
}

/// The migration that an opcode has begun.
fn prepared_by(op: &Op) -> Option<PreparedMigration> {
    let applied: Vec<model::Applied> = output(op, PREPARE)?;
    Some(PreparedMigration { plan: output(op, PLAN)?, to_run: run_of(&applied).ok()? })
}

fn output<T: serde::de::DeserializeOwned>(op: &Op, step: &str) -> Option<T> {
    let done = op.steps.get(step)?.done.as_ref()?;
    serde_json::from_value(done.output.clone()).ok()
}

fn is_done(op: &Op, step: &str) -> bool {
    op.steps.get(step).is_some_and(|step| step.done.is_some())
}

/// Stops runs of the instance that the state does not know, and logs where the instance runs.
async fn stop_stray_runs(ctx: &Context, name: &str) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find(&state, name)?;
    let current = current_run(&state, instance);
    let mut runs = false;
    for node in std::iter::once(instance.primary).chain(instance.secondaries.iter().copied()) {
        let node_name = state.node_name(node);
        let found = match facts(ctx, &state, node).await.caught()? {
            Ok(facts) => facts.instances,
            Err(failure) => {
                ctx.warn(format!("{}; it is not known whether instance '{name}' runs there", failure.text)).await?;
                continue;
            }
        };
        let found: Vec<_> = found.into_iter().filter(|live| live.instance == name).collect();
        let owned = node == instance.primary && found.iter().any(|live| Some(live.run) == current);
        runs |= owned;
        // From the latest state, because a session begins without the instance's lock.
        let standby = ctx.state().ft.sessions.get(&instance.id).map(|session| session.id);
        for stray in found.iter().filter(|live| ![current, standby].contains(&Some(live.run))) {
            // The tap devices belong to the instance, not the run, and would be removed with the stray run.
            if owned {
                ctx.warn(format!(
                    "Node {node_name} has a stray run {} of instance '{name}' besides the current one",
                    stray.run
                ))
                .await?;
                continue;
            }
            match ctx
                .call(node, stop_call(instance, stray.run, 0, false))
                .timeout(stop_margin(instance))
                .await
                .caught()?
            {
                Ok(_) => {
                    ctx.log(format!("* stray run {} of the instance on {node_name} was stopped", stray.run)).await?
                }
                Err(failure) => {
                    ctx.warn(format!(
                        "Run {} of instance '{name}' on node {node_name} could not be stopped: {}",
                        stray.run, failure.text
                    ))
                    .await?;
                }
            }
        }
    }
    let primary = state.node_name(instance.primary);
    match (current, runs) {
        (Some(_), true) => ctx.log(format!("* instance confirmed to be running on its primary node ({primary})")).await,
        (Some(_), false) => {
            ctx.warn(format!(
                "Instance '{name}' is not running on its primary node ({primary}); 'cardume instance startup {name}' starts it"
            ))
            .await
        }
        (None, _) => ctx.log("* instance is not running").await,
    }
}
