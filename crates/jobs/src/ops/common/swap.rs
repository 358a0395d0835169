//! Adding and replacing an instance's disks: the new disks are created first, one Raft entry assigns them to the
//! instance, and then the old ones are removed.

use model::{Command, Instance, InstanceChange, InstanceId, NewStorage, NodeId, State};
use protocol::Failure;
use protocol::agent::{DiskRef, calls};
use serde::{Deserialize, Serialize};

use super::attachment::check_not_running;
use super::mirrors::holders;
use super::spec::disks;
use crate::context::{Context, Halt};
use crate::ops::instance::find_id;
use crate::ops::wrong_state;

/// Name of the step that records why the change was aborted. A new master that finds it continues the rollback.
const ABORT_STEP: &str = "given-up";

/// How long a node may take to remove a disk.
const REMOVE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// The recorded plan. It is complete, so that a replay creates the same disks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub id: InstanceId,
    /// The instance's storage after the change.
    pub storage: NewStorage,
    /// Other changes to commit with it.
    pub change: InstanceChange,
    /// The indices of the new disks.
    pub fresh: Vec<usize>,
    /// The disks to remove, each with its nodes.
    pub old: Vec<(DiskRef, Vec<NodeId>)>,
}

impl Plan {
    /// Returns the command that commits the change.
    pub fn command(&self) -> Command {
        let change = Box::new(InstanceChange { storage: Some(self.storage.clone()), ..self.change.clone() });
        Command::ModifyInstance { instance: self.id, change }
    }
}

/// Fails if the instance's disks are in use by its guest or by the host.
pub async fn check_unused(ctx: &Context, instance: &Instance, doing: &str) -> Result<(), Halt> {
    match check_not_running(ctx, instance, doing).await? {
        None => Ok(()),
        Some(_) => Err(wrong_state(format!(
            "The disks of instance '{0}' are in use on its node; run 'gnt-instance deactivate-disks {0}' first",
            instance.name
        ))
        .into()),
    }
}

pub async fn swap(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let failure = match ctx.recorded::<Failure>(ABORT_STEP)? {
        Some(failure) => failure,
        None => match execute_plan(ctx, plan).await {
            Err(Halt::Failed(failure)) if !ctx.is_done("swap") => {
                ctx.step(ABORT_STEP, || async { Ok(failure) }).await?
            }
            outcome => return outcome,
        },
    };
    if ctx.is_open("unplug") || ctx.is_done("unplug") {
        ctx.warn("No disk was removed, but one may have been unplugged from the guest until its next start").await?;
    }
    remove(ctx, fresh(&ctx.state(), plan)?).await?;
    Err(failure.into())
}

async fn execute_plan(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    for (disk, nodes) in fresh(&ctx.state(), plan)? {
        for node in nodes {
            ctx.step(&format!("disk-{}-{node}", disk.index), || super::volumes::create(ctx, node, &disk)).await?;
        }
    }
    if let Some(run) = plan.change.under.filter(|_| !plan.old.is_empty()) {
        let old = plan.old.iter().map(|(disk, _)| disk.disk.id).collect();
        ctx.step("unplug", || crate::ops::instance::hotplug::unplug_disks(ctx, plan.id, run, old)).await?;
    }
    ctx.commit("swap", vec![plan.command()]).await?;
    ctx.step("removed", || remove(ctx, plan.old.clone())).await
}

/// The new disks, each with its nodes.
fn fresh(state: &State, plan: &Plan) -> Result<Vec<(DiskRef, Vec<NodeId>)>, Failure> {
    let instance = find_id(state, plan.id)?;
    let instance = Instance {
        primary: plan.storage.primary.unwrap_or(instance.primary),
        disks: plan.storage.disks.clone(),
        secondaries: plan.storage.secondaries.clone(),
        ..instance.clone()
    };
    let refs = disks(state, &instance).into_iter().filter(|disk| plan.fresh.contains(&disk.index));
    Ok(refs.map(|disk| (disk.clone(), holders(&instance, &disk.disk))).collect())
}

/// Removes disks from their nodes. A failure only causes a warning.
pub async fn remove(ctx: &Context, disks: Vec<(DiskRef, Vec<NodeId>)>) -> Result<(), Halt> {
    for (disk, nodes) in disks {
        for node in nodes {
            let state = ctx.state();
            let why = match state.nodes.get(&node) {
                None => continue,
                Some(it) if it.offline || it.dead => "the node is offline or dead".to_owned(),
                Some(_) => {
                    match ctx.call(node, calls::RemoveDisk(disk.clone())).timeout(REMOVE_TIMEOUT).retry_briefly().await
                    {
                        Ok(_) => continue,
                        Err(Halt::Failed(failure)) => failure.text,
                        Err(halt) => return Err(halt),
                    }
                }
            };
            let name = state.node_name(node);
            ctx.warn(format!("Could not remove disk {} on node '{name}', if it exists there: {why}", disk.index))
                .await?;
        }
    }
    Ok(())
}
