//! Evacuating a node that goes out of service, and shutting down all guests before a power cut.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::join_all;
use model::{AdminState, Command, HistoryEvent, Instance, NodeId, ParamValue, Provision, RunId, State};
use protocol::agent::calls;
use protocol::op::{ClusterShutdown, InstanceEvacuate, InstanceFailover, InstanceMigrate, InstanceShutdown};
use protocol::{Failure, Opcode};

use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::damage;
use crate::ops::common::mirrors::wait_for_sync;
use crate::ops::common::target::{check_in_sync, target};
use crate::ops::instance::{self, current_run, failover, migrate, stop_call, stop_margin};
use crate::ops::{find_node, wrong_state};
use crate::preflight::PreflightGate;

fn priority(state: &State, instance: &Instance) -> i64 {
    state.beparam(&instance.beparams, "ha_priority").as_ref().and_then(ParamValue::as_int).unwrap_or(0)
}

/// The instances that `chosen` accepts, the highest `ha_priority` first. A canary is left to its drill.
pub fn by_priority(state: &State, chosen: impl Fn(&Instance) -> bool) -> Vec<&Instance> {
    let mut instances: Vec<&Instance> =
        state.instances.values().filter(|it| !state.is_canary(it.id) && chosen(it)).collect();
    instances.sort_by_cached_key(|it| (Reverse(priority(state, it)), it.name.clone()));
    instances
}

pub fn runs_on(state: &State, instance: &Instance, node: NodeId) -> bool {
    instance.primary == node && current_run(state, instance).is_some()
}

/// The opcodes that empty a node, one for each job.
pub fn evacuations(state: &State, node: NodeId, shutdown_timeout: u32, ignore_damage: bool) -> Vec<Opcode> {
    let opcode = |instance: &Instance| {
        Opcode::InstanceEvacuate(InstanceEvacuate {
            instance_name: instance.name.clone(),
            node_name: state.node_name(node),
            migrate_only: false,
            ignore_damage,
            shutdown_timeout,
        })
    };
    by_priority(state, |it| runs_on(state, it, node)).into_iter().map(opcode).collect()
}

/// Executes another opcode on the instance, with its hooks, as one step of this one. Returns its failure, if any.
async fn attempt<F: Future<Output = Result<(), Halt>>>(
    ctx: &Context,
    step: &str,
    opcode: Opcode,
    execute: impl FnOnce(Context) -> F,
) -> Result<Option<Failure>, Halt> {
    if let Some(instance) = opcode.object() {
        ctx.lock_guest(&instance).await?;
    }
    ctx.step(step, || async {
        let stage = ctx.stage(step);
        let gate = PreflightGate::new(&stage, &opcode, false);
        let outcome = Box::pin(execute(stage.in_world(gate.clone()))).await;
        gate.finish(outcome).await.caught().map(Result::err)
    })
    .await
}

/// Migrates an instance, as one step.
pub async fn attempt_migration(
    ctx: &Context,
    name: &str,
    to: Option<String>,
    ignore_damage: bool,
) -> Result<Option<Failure>, Halt> {
    let op = InstanceMigrate { instance_name: name.to_owned(), target_node: to, ignore_damage, ..Default::default() };
    let opcode = Opcode::InstanceMigrate(op.clone());
    attempt(ctx, "migration", opcode, |ctx| async move { migrate::migrate(&ctx, op).await.map(drop) }).await
}

pub async fn evacuate(ctx: &Context, op: InstanceEvacuate) -> Result<(), Halt> {
    let InstanceEvacuate { instance_name: name, node_name, migrate_only, ignore_damage, shutdown_timeout: timeout } =
        op;
    let node = find_node(&ctx.state(), &node_name)?;
    let found = ctx.step("check", || async {
        let state = ctx.state();
        let instance = instance::find(&state, &name)?;
        // The migration would turn into a failover.
        let restarts = state.beparam(&instance.beparams, "always_failover") == Some(ParamValue::Bool(true));
        if migrate_only && restarts && runs_on(&state, instance, node) {
            return Err(wrong_state(format!("Instance '{name}' can't be migrated: it has always_failover")).into());
        }
        let to = target(ctx, &state, instance, None, "migrations", false);
        if let Ok(to) = to
            && !ignore_damage
            && runs_on(&state, instance, node)
        {
            damage::check_move(&state, instance, to)?;
        }
        Ok(runs_on(&state, instance, node).then_some((instance.id, to)))
    });
    let Some((id, to)) = found.await? else { return Ok(()) };
    // A difference that is found from here on must not end in the shutdown of the guest.
    let ignore_damage = ctx.state().level >= model::Level::KNOWN_DAMAGE;
    // After a failure: whether to try the next method.
    let should_try = |next: &str| {
        let state = ctx.state();
        let is_here = state.instances.get(&id).is_some_and(|it| runs_on(&state, it, node));
        ctx.is_open(next) || ctx.is_done(next) || is_here && state.jobs.get(&ctx.job()).is_some_and(|job| !job.cancel)
    };
    let unmovable = match to {
        Err(failure) if migrate_only => return Err(failure.into()),
        Err(failure) => failure,
        Ok(to) => {
            // The target may just have rebooted. If the resync fails, the migration reports it.
            let resync = || async {
                let state = ctx.state();
                match check_in_sync(&state, instance::find_id(&state, id)?, to) {
                    Ok(()) => Ok(None),
                    Err(_) => wait_for_sync(ctx, id, &[to]).await.caught().map(Result::err),
                }
            };
            if let Some(failure) = ctx.step("resync", resync).await?.filter(|_| !should_try("migration")) {
                return Err(failure.into());
            }
            let Some(failure) = attempt_migration(ctx, &name, None, ignore_damage).await? else {
                return Ok(());
            };
            if migrate_only || !should_try("restart") {
                return Err(failure.into());
            }
            ctx.warn(format!("Instance '{name}' was not migrated: {}", failure.text)).await?;
            let op = InstanceFailover { ignore_damage, ..InstanceFailover::new(&name, timeout) };
            let opcode = Opcode::InstanceFailover(op.clone());
            match attempt(ctx, "restart", opcode, |ctx| async move { failover::failover(&ctx, op).await }).await? {
                None => return Ok(()),
                Some(failure) if should_try("shutdown") => failure,
                Some(failure) => return Err(failure.into()),
            }
        }
    };
    let why = unmovable.text;
    ctx.warn(format!("Instance '{name}' is shut down until node '{node_name}' is back in service: {why}")).await?;
    let op = InstanceShutdown { no_remember: true, ..InstanceShutdown::new(&name, timeout) };
    let opcode = Opcode::InstanceShutdown(op.clone());
    let failure = attempt(ctx, "shutdown", opcode, |ctx| async move { instance::shutdown(&ctx, op).await }).await?;
    failure.map_or(Ok(()), Err)?;
    ctx.commit("noted", vec![Command::Note(Box::new(HistoryEvent::ShutDown { instance: id, name, node }))]).await?;
    Ok(())
}

/// Shuts down all guests. Needs no lock and no further steps: after `Halt` no run starts or moves, and stopping a run
/// is idempotent.
pub async fn cluster(ctx: &Context, op: ClusterShutdown) -> Result<(), Halt> {
    // A job that was submitted as the last servers powered off is found after their boot.
    if !op.cancel && !ctx.is_done("halt") && crate::ops::confirmation::has_server_booted(ctx)? {
        let text = "The cluster was not shut down, because a server has booted since this job was submitted";
        return Err(wrong_state(text).into());
    }
    ctx.commit("halt", vec![Command::Halt(!op.cancel)]).await?;
    if op.cancel {
        ctx.log("The shutdown is cancelled; the guests that it has stopped are being started").await?;
        return Ok(());
    }
    let state = ctx.state();
    // A job that is resumed after the outage must spare the nodes that have booted since.
    let is_halted = |node| state.nodes.get(&node).is_some_and(|node| node.halted);
    let running =
        by_priority(&state, |instance| current_run(&state, instance).is_some() && is_halted(instance.primary));
    let mut failed = Vec::new();
    for group in running.chunk_by(|one, other| priority(&state, one) == priority(&state, other)).rev() {
        if !ctx.state().nodes.values().any(|node| node.halted) {
            return Err(Failure::failed("The shutdown of the cluster was cancelled").into());
        }
        let level = priority(&state, group[0]);
        ctx.log(format!("* shutting down {} instance(s) with ha_priority {level}", group.len())).await?;
        let stops = group.iter().filter_map(|it| Some((*it, it.run?))).map(|(instance, run)| async move {
            let failure = shut_down(ctx, instance, run, op.shutdown_timeout).await.caught()?.err();
            Ok::<_, Halt>(failure.map(|failure| format!("{} ({})", instance.name, failure.text)))
        });
        for outcome in ctx.unless_killed(join_all(stops)).await? {
            failed.extend(outcome?);
        }
    }
    if !failed.is_empty() {
        let text = format!("These instances may still run: {}. All others are shut down", failed.join(", "));
        return Err(Failure::failed(text).into());
    }
    ctx.log("All guests are shut down. Power the nodes off now; each starts its guests at its next boot").await?;
    Ok(())
}

async fn shut_down(ctx: &Context, instance: &Instance, run: RunId, timeout: u32) -> Result<(), Halt> {
    let (id, name, node) = (instance.id, instance.name.clone(), instance.primary);
    let should_run = instance.want == AdminState::Up && instance.provision == Provision::Ready;
    let query = calls::QueryRun { hypervisor: instance.hypervisor.clone(), run };
    if !should_run && ctx.call(node, query).await?.is_none() {
        // No guest: its disks are attached to the host, for a job or an administrator.
        return Ok(());
    }
    let deadline = stop_margin(instance) + Duration::from_secs(timeout.into());
    let how = ctx.call(node, stop_call(instance, run, timeout, true)).timeout(deadline).await?;
    instance::killed::warn_if_killed(ctx, &name, how, timeout).await?;
    let note = Command::Note(Box::new(HistoryEvent::ShutDown { instance: id, name, node }));
    // A rejection means that another job has disowned the run meanwhile.
    ctx.propose(vec![Command::Disown { instance: id, run, want: None }, note]).await.caught().map(drop)
}
