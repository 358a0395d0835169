//! Live migration (protocol, section 10).
//!
//! The plan is recorded with `Prepare` in one Raft entry. Then either the statistics are recorded with `Handover`, or
//! the error with `Cancel`. All RPCs in between are idempotent, so a new master repeats them from `Prepare` on. The
//! guest is not resumed anywhere until one of the two is committed, and the replicated state shows which one it was.

mod cleanup;
mod end;
mod transfer;

use model::{AdminState, Command, Instance, InstanceId, NodeId, ParamValue, RunId, State, Uuid};
use placement::{Demand, Need, Purpose};
use protocol::Failure;
use protocol::agent::{Hardware, RunState, calls};
use protocol::op::replies::Migrated;
use protocol::op::{DEFAULT_SHUTDOWN_TIMEOUT, InstanceFailover, InstanceMigrate};
use serde::{Deserialize, Serialize};

pub use self::cleanup::unsettled;
use super::{current_run, failover, find};
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::target::{ask_owner, check_destination, check_in_sync, needs_of_run, target};
use crate::ops::common::{damage, fit};
use crate::ops::wrong_state;

/// Names of the steps whose results are read back.
const PLAN: &str = "plan";
const PREPARE: &str = "prepare";
const HANDOVER: &str = "handover";
const STAYED: &str = "stayed";
const DONE: &str = "done";

/// The recorded plan of a migration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    name: String,
    migration: Uuid,
    from: NodeId,
    run: RunId,
    to: NodeId,
    guest: Guest,
}

/// The guest as it is running, which may differ from its current configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Guest {
    /// Versioned machine type.
    machine: String,
    memory_mib: u64,
    vcpus: u32,
    hardware: Option<Hardware>,
}

/// A prepared migration: the plan and the destination's run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct PreparedMigration {
    plan: Plan,
    to_run: RunId,
}

impl PreparedMigration {
    /// The instance, for calls to nodes.
    fn instance<'a>(&self, state: &'a State) -> Result<&'a Instance, Failure> {
        state.instances.get(&self.plan.id).ok_or_else(|| Failure::unknown("Instance", &self.plan.name))
    }

    /// Returns whether the migration is neither handed over nor cancelled.
    fn is_pending(&self, state: &State) -> bool {
        let migration = state.instances.get(&self.plan.id).and_then(|instance| instance.migration);
        migration.is_some_and(|migration| migration.id == self.plan.migration)
    }

    /// Returns whether `node`, in its current generation, owns the instance in `run`.
    fn owns(&self, state: &State, node: NodeId, run: RunId) -> bool {
        state.instances.get(&self.plan.id).is_some_and(|instance| {
            instance.owner.is_some_and(|owner| owner.node == node) && current_run(state, instance) == Some(run)
        })
    }
}

pub async fn migrate(ctx: &Context, op: InstanceMigrate) -> Result<Option<Migrated>, Halt> {
    if op.cleanup {
        return cleanup::cleanup(ctx, &op.instance_name).await.map(|()| None);
    }
    if failover::is_begun(ctx) {
        return failover::failover(ctx, fallback_failover(&op)).await.map(|()| None);
    }
    let plan = match ctx.recorded::<Plan>(PLAN)? {
        Some(plan) => plan,
        None => match check(ctx, &op).await? {
            Some(plan) => plan,
            None => return failover::failover(ctx, fallback_failover(&op)).await.map(|()| None),
        },
    };
    let to = ctx.state().node_name(plan.to);
    let prepare = Command::Prepare { instance: plan.id, migration: plan.migration, to: plan.to };
    let applied = ctx
        .entry(PREPARE, vec![prepare])
        .note(PLAN, &plan)?
        .log(format!("Migrating instance {}", plan.name))
        .log("* checking disk consistency between source and target")
        .log(format!("* preparing {to} to accept the instance"))
        .commit()
        .await?;
    let prepared = PreparedMigration { to_run: failover::run_of(&applied)?, plan };
    // Not `Context::attempt`: the failure must be recorded in the same Raft entry as `Cancel`.
    if let Some(failure) = ctx.recorded::<Failure>(ABORT_STEP)? {
        return end::roll_back(ctx, &prepared, failure).await;
    }
    let stats = match ctx.recorded(transfer::STATS_STEP)? {
        Some(stats) => stats,
        None => match transfer::transfer(ctx, &prepared, op.mode).await.caught()? {
            Ok(stats) => stats,
            Err(failure) => return end::abort(ctx, &prepared, failure).await,
        },
    };
    end::finish(ctx, &prepared, &stats, Some("* done")).await.map(Some)
}

/// Returns the failover that substitutes for a migration.
pub fn fallback_failover(op: &InstanceMigrate) -> InstanceFailover {
    let plain = InstanceFailover::new(&op.instance_name, DEFAULT_SHUTDOWN_TIMEOUT);
    InstanceFailover {
        target_node: op.target_node.clone(),
        ignore_ipolicy: op.ignore_ipolicy,
        ignore_damage: op.ignore_damage,
        ..plain
    }
}

/// Validates the request before anything is changed. Returns `None` if the instance is to be failed over instead.
async fn check(ctx: &Context, op: &InstanceMigrate) -> Result<Option<Plan>, Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let name = &instance.name;
    let to = target(ctx, &state, instance, op.target_node.as_deref(), "migrations", op.ignore_ipolicy)?;
    let beparams = state.filled_beparams(&instance.beparams);
    if beparams.get("always_failover") == Some(&ParamValue::Bool(true)) {
        ctx.log(" - INFO: Instance configured to always failover; fallback to failover").await?;
        return Ok(None);
    }
    let stopped = |why: String| match op.allow_failover {
        true => Ok(None),
        false => Err(Halt::from(wrong_state(format!(
            "Instance '{name}' is {why}, so it can't be migrated; 'cardume instance failover {name}' moves it, and so does '--allow-failover'"
        )))),
    };
    let run = match current_run(&state, instance) {
        Some(run) if instance.want == AdminState::Up => run,
        Some(_) | None if instance.want != AdminState::Up => {
            return stopped(format!("marked to be {}", instance.want.as_str()));
        }
        _ => return stopped("not running".to_owned()),
    };
    crate::ops::pool::ceph::check_can_flush(ctx, instance).await?;
    check_in_sync(&state, instance, to)?;
    damage::admit_move(ctx, instance, to, op.ignore_damage).await?;
    crate::ops::common::place::warn_of_rules(ctx, &state, instance, to).await?;
    let query = calls::QueryRun { hypervisor: instance.hypervisor.clone(), run };
    let live = ask_owner(ctx, &state, instance, query).await?;
    let Some(live) = live.filter(|live| live.state != RunState::Ending) else {
        return stopped("not running".to_owned());
    };
    if !matches!(live.state, RunState::Running | RunState::Paused) {
        return Err(wrong_state(format!(
            "Instance '{name}' has an unfinished migration; run 'cardume instance migrate --cleanup {name}' first"
        ))
        .into());
    }
    if live.hardware.as_ref().is_some_and(|hardware| hardware.unsure.is_some()) {
        return stopped("in the middle of a hotplug that failed".to_owned());
    }
    if live.hardware.as_ref().is_some_and(|hardware| !hardware.backup_slots.is_empty()) {
        return stopped(format!("attached to a backup until 'cardume backup detach {name}'"));
    }
    // QEMU would pause the guest, and then wait for its requests.
    if state.fill_progress(instance).is_some_and(|progress| progress.is_stalled) {
        return stopped("waiting for the source that it is restored or imported from".to_owned());
    }
    let needs = needs_of_run(&state, instance, &live);
    let facts = fit::survey(ctx, &state, instance.primary, &needs).await?;
    let (memory_mib, vcpus) = match facts.instances.iter().find(|live| live.run == run) {
        Some(live) => (live.memory_mib, live.vcpus),
        None => return stopped("not running".to_owned()),
    };
    let source = facts.host();
    let demand = Demand { instance, purpose: Purpose::Migration(&source), needs, memory_mib, in_sync: true };
    check_destination(ctx, &state, &demand, to).await?;
    for need in placement::needs_of(&state, instance) {
        if let Need::Usb(device) = need {
            ctx.warn(format!(
                "Instance '{name}' runs without the USB device {device} until it is restarted on a node with it"
            ))
            .await?;
        }
    }
    let guest = Guest { machine: live.machine, memory_mib, vcpus, hardware: live.hardware };
    Ok(Some(Plan {
        id: instance.id,
        name: name.clone(),
        migration: ctx.new_uuid(),
        from: instance.primary,
        run,
        to,
        guest,
    }))
}
