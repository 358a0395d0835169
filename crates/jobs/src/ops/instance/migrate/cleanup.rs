//! `gnt-instance migrate --cleanup`: resolves an unfinished migration. An undecided one is cancelled; a decided one is
//! completed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{Command, Instance, InstanceId, JobStatus, Op, State};
use protocol::Failure;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::transfer::{FIGURES, Figures};
use super::{DONE, GIVEN_UP, Guest, PLAN, PREPARE, Plan, STAYED, Trip, end};
use crate::context::{Context, Halt};
use crate::ops::common::target::facts;
use crate::ops::instance::failover::run_of;
use crate::ops::instance::{current_run, find, stop_call};
use crate::ops::wrong_state;

/// Timeout for stopping a VM process.
const STOP: Duration = Duration::from_secs(30);

/// Name of the step that records what is to be cleaned up.
const LEFT: &str = "cleanup";

/// The state in which a migration was left.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Left {
    /// Neither handed over nor cancelled.
    Undecided(Trip),
    /// One that was cancelled; the source may not know.
    Cancelled(Trip),
    /// One whose handover is committed; the destination may not know.
    HandedOver(Trip, Figures),
    /// Neither the state nor any job shows an unfinished migration.
    Nothing,
}

pub async fn cleanup(ctx: &Context, name: &str) -> Result<Value, Halt> {
    let left = match ctx.recorded(LEFT)? {
        Some(left) => left,
        None => {
            let state = ctx.state();
            let left = look(&state, find(&state, name)?)?;
            ctx.entry("cleanup-begins", Vec::new())
                .note(LEFT, &left)?
                .say(format!("Migrating instance {name}"))
                .say("* checking where the instance actually runs (if this hangs, the hypervisor might be in a bad state)")
                .commit()
                .await?;
            left
        }
    };
    match left {
        Left::Undecided(trip) => {
            let state = ctx.state();
            if trip.is_pending(&state) || ctx.is_done("cancel") {
                let (from, to) = (state.node_name(trip.plan.from), state.node_name(trip.plan.to));
                ctx.entry("cancel", vec![Command::Cancel { migration: trip.plan.migration }])
                    .say(format!(
                        "* the migration to {to} was not decided: it is cancelled, the instance stays on {from}"
                    ))
                    .commit()
                    .await?;
                stay(ctx, &trip).await?;
            }
        }
        Left::Cancelled(trip) => stay(ctx, &trip).await?,
        Left::HandedOver(trip, figures) => {
            let to = ctx.state().node_name(trip.plan.to);
            ctx.say(format!("* the instance was handed over to {to}: resuming it there")).await?;
            end::finish(ctx, &trip, &figures, None).await?;
        }
        Left::Nothing => {}
    }
    end_strays(ctx, name).await?;
    ctx.say("* done").await?;
    Ok(Value::Null)
}

/// Resumes the guest on the source, or fails with the reason. A guest lost to a node reboot only causes a warning.
async fn stay(ctx: &Context, trip: &Trip) -> Result<(), Halt> {
    let Some(left) = end::stay(ctx, trip).await? else { return Ok(()) };
    if !trip.owns(&ctx.state(), trip.plan.from, trip.plan.run) {
        return ctx.warn(left).await;
    }
    Err(Failure::failed(format!("The migration of instance '{}' could not be cleaned up. {left}", trip.plan.name))
        .into())
}

fn look(state: &State, instance: &Instance) -> Result<Left, Failure> {
    if !instance.disk_template.is_anywhere() && instance.disks.iter().any(|disk| disk.mirror.is_none()) {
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
        return Ok(Left::Undecided(Trip { plan, to_run: migration.run }));
    }
    // The state holds only the outcome of a decided migration; the details are in the job that decided it.
    let ops = state.jobs.values().rev().flat_map(|job| job.ops.iter().rev());
    let last = ops.filter_map(|op| Some((op, trip(op)?))).find(|(_, trip)| trip.plan.id == instance.id);
    let Some((op, trip)) = last else { return Ok(Left::Nothing) };
    let run = current_run(state, instance);
    Ok(match output::<Figures>(op, FIGURES) {
        Some(figures) if run == Some(trip.to_run) && !is_done(op, DONE) => Left::HandedOver(trip, figures),
        None if run == Some(trip.plan.run) && is_done(op, GIVEN_UP) => Left::Cancelled(trip),
        _ => Left::Nothing,
    })
}

/// Returns the instances that may still be paused: their migration failed before it could resume them, and has not been
/// cleaned up since.
pub fn unsettled(state: &State) -> BTreeSet<InstanceId> {
    let mut open: BTreeMap<InstanceId, Trip> = BTreeMap::new();
    for op in state.jobs.values().flat_map(|job| &job.ops) {
        match op.status {
            JobStatus::Error if !is_done(op, STAYED) => open.extend(trip(op).map(|trip| (trip.plan.id, trip))),
            JobStatus::Success if is_done(op, LEFT) => {
                open.retain(|_, trip| op.input["instance_name"] != trip.plan.name)
            }
            _ => {}
        }
    }
    let is_there = |trip: &Trip| {
        let named = state.instances.get(&trip.plan.id).is_some_and(|it| it.name == trip.plan.name);
        named && (trip.owns(state, trip.plan.from, trip.plan.run) || trip.owns(state, trip.plan.to, trip.to_run))
    };
    open.into_iter().filter(|(_, trip)| is_there(trip)).map(|(id, _)| id).collect()
}

/// The migration that an opcode has begun.
fn trip(op: &Op) -> Option<Trip> {
    let applied: Vec<model::Applied> = output(op, PREPARE)?;
    Some(Trip { plan: output(op, PLAN)?, to_run: run_of(&applied).ok()? })
}

fn output<T: serde::de::DeserializeOwned>(op: &Op, step: &str) -> Option<T> {
    let done = op.steps.get(step)?.done.as_ref()?;
    serde_json::from_value(done.output.clone()).ok()
}

fn is_done(op: &Op, step: &str) -> bool {
    op.steps.get(step).is_some_and(|step| step.done.is_some())
}

/// Stops runs of the instance that the state does not know, and logs where the instance runs.
async fn end_strays(ctx: &Context, name: &str) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find(&state, name)?;
    let current = current_run(&state, instance);
    let mut runs = false;
    for node in std::iter::once(instance.primary).chain(instance.secondaries.iter().copied()) {
        let node_name = state.node_name(node);
        let found = match facts(ctx, &state, node).await {
            Ok(facts) => facts.instances,
            Err(Halt::Failed(failure)) => {
                ctx.warn(format!("{}; what it has of instance '{name}' is not known", failure.text)).await?;
                continue;
            }
            Err(halt) => return Err(halt),
        };
        let found: Vec<_> = found.into_iter().filter(|live| live.instance == name).collect();
        let owned = node == instance.primary && found.iter().any(|live| Some(live.run) == current);
        runs |= owned;
        for stray in found.iter().filter(|live| Some(live.run) != current) {
            // The tap devices belong to the instance, not the run, and would be removed with the stray run.
            if owned {
                ctx.warn(format!(
                    "Node {node_name} has a stray run {} of instance '{name}' besides the current one",
                    stray.run
                ))
                .await?;
                continue;
            }
            match ctx.call_within(node, stop_call(instance, stray.run, 0, false), STOP).await {
                Ok(_) => {
                    ctx.say(format!("* stray run {} of the instance on {node_name} was stopped", stray.run)).await?
                }
                Err(Halt::Failed(failure)) => {
                    ctx.warn(format!(
                        "Run {} of instance '{name}' on node {node_name} could not be stopped: {}",
                        stray.run, failure.text
                    ))
                    .await?;
                }
                Err(halt) => return Err(halt),
            }
        }
    }
    let primary = state.node_name(instance.primary);
    match (current, runs) {
        (Some(_), true) => ctx.say(format!("* instance confirmed to be running on its primary node ({primary})")).await,
        (Some(_), false) => {
            ctx.warn(format!(
                "Instance '{name}' is not running on its primary node ({primary}); 'gnt-instance startup {name}' starts it"
            ))
            .await
        }
        (None, _) => ctx.say("* instance is not running").await,
    }
}
