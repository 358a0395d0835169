//! Takes a new drive into a pool, and submits a job for each instance whose replicas the old one had.

use model::pool::Pool;
use model::{Disk, Instance, NodeId, PoolId, Provision, ReplicaId, State};
use protocol::agent::{StoredReplica, calls};
use protocol::disks::ReplicaReport;
use protocol::op::replies::{SubmittedJob, SubmittedJobs};
use protocol::op::{DeviceId, InstanceReplaceDisks, PoolRebuild, ReplaceMode};
use protocol::{Failure, Opcode};
use serde::{Deserialize, Serialize};

use super::{is_up, prepare};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::{mirrors, redundancy};
use crate::ops::node::{evacuate, orphans};
use crate::ops::{expand_opcode, find_node, wrong_state};

#[derive(Serialize, Deserialize)]
struct Plan {
    pool: Pool,
    node: NodeId,
    jobs: Vec<Vec<Opcode>>,
    /// Why other instances are left as they are.
    refused: Vec<String>,
}

/// What a node has of its replicas.
struct Survey {
    node: NodeId,
    stored: Vec<StoredReplica>,
    reports: Vec<ReplicaReport>,
}

impl Survey {
    async fn of(ctx: &Context, node: NodeId) -> Result<Self, Halt> {
        let stored = ctx.call(node, orphans::listing(&ctx.state())).await?;
        Ok(Self { node, stored, reports: ctx.call(node, calls::Replicas { disks: Vec::new() }).await? })
    }

    fn replica(&self, disk: &Disk) -> Option<ReplicaId> {
        Some(disk.mirror.as_ref()?.replica_on(self.node)?.0)
    }

    fn has_data(&self, disk: &Disk) -> bool {
        self.stored.iter().any(|stored| Some(stored.replica) == self.replica(disk) && stored.size_mib > 0)
    }

    /// An open replica does not notice that its drive is gone before its next I/O, so its data must be listed too.
    fn has_intact(&self, disk: &Disk) -> bool {
        self.has_data(disk)
            && self.reports.iter().any(|report| Some(report.replica) == self.replica(disk) && report.failed.is_none())
    }
}

pub async fn run(ctx: &Context, op: PoolRebuild) -> Result<SubmittedJobs, Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    prepare(ctx, &plan.pool, &[plan.node]).await?;
    let mut result = evacuate::submit(ctx, plan.jobs).await?;
    result.jobs.extend(plan.refused.into_iter().map(|why| SubmittedJob(Err(why))));
    Ok(result)
}

async fn check(ctx: &Context, op: &PoolRebuild) -> Result<Plan, Halt> {
    let (state, name) = (ctx.state(), &op.node_name);
    let (pool, node) = (state.find_pool(&op.pool_name).map_err(Failure::from)?, find_node(&state, name)?);
    if pool.ceph_pool().is_some() {
        return Err(wrong_state(format!("Pool '{}' is in Ceph, which rebuilds its data itself", pool.name)).into());
    }
    if !state.nodes_with_pool(&pool).contains(&node) {
        return Err(
            wrong_state(format!("Node '{name}' holds no disks, or is excluded from pool '{}'", pool.name)).into()
        );
    }
    if let Err(Failure { text, .. }) = ctx.call(node, calls::CheckPool(pool.clone())).await.caught()? {
        let text = format!("The storage of the pool is not ready: {text}. Nothing was changed; set the drive up first");
        return Err(wrong_state(text).into());
    }
    let (own, mut others) = (Survey::of(ctx, node).await?, Vec::new());
    for other in state.nodes_with_pool(&pool) {
        if other != node && is_up(&state, other) {
            others.extend(Survey::of(ctx, other).await.caught()?.ok());
        }
    }
    let (mut jobs, mut refused) = (Vec::new(), Vec::new());
    let mut unusable = mirrors::facts(ctx, &state, node).await?.pools;
    unusable.retain(|id, space| *id != pool.id && space.is_err());
    for instance in affected(&state, &pool, node) {
        if !instance.disk_template.is_mirrored() {
            let name = &instance.name;
            ctx.warn(format!("Instance '{name}' is not mirrored. If its disks are lost, restore a backup")).await?;
            continue;
        }
        if let Some(disk) = instance.disks.iter().find(|disk| unusable.contains_key(&disk.pool)) {
            let other = state.pool_name(disk.pool);
            refused.push(format!("instance '{}' is left as it is until pool '{other}' is rebuilt too", instance.name));
            continue;
        }
        match lost_disks(&state, instance, &own, &others) {
            Ok(lost) if lost.is_empty() => {}
            Ok(only_disks) => {
                ctx.log(format!(" - INFO: Instance {} needs {} new replica(s)", instance.name, only_disks.len()))
                    .await?;
                let replacement = InstanceReplaceDisks {
                    instance_name: instance.name.clone(),
                    mode: if instance.primary == node { ReplaceMode::OnPrimary } else { ReplaceMode::OnSecondary },
                    remote_node: None,
                    old_secondary: Some(name.clone()),
                    only_disks,
                    only_deferred: false,
                    // The instance ends on the nodes that it has.
                    ignore_ipolicy: true,
                };
                jobs.push(expand_opcode(&state, Opcode::InstanceReplaceDisks(replacement), false)?);
            }
            Err(why) => refused.push(format!("instance '{}' is left as it is, because {why}", instance.name)),
        }
    }
    if ctx.is_dry_run() && !refused.is_empty() {
        return Err(wrong_state(refused.join("; ")).into());
    }
    Ok(Plan { pool, node, jobs, refused })
}

/// Returns the instances with files on a pool's drive. The default pool has the meta files of all volume groups.
fn affected<'a>(state: &'a State, pool: &Pool, node: NodeId) -> Vec<&'a Instance> {
    let groups = state.pools.values().filter(|other| pool.id == PoolId::DEFAULT && other.volume_group().is_some());
    let in_groups = groups.flat_map(|group| state.instances_in_pool(group.id, Some(node)));
    let mut instances = state.instances_in_pool(pool.id, Some(node));
    instances.extend(in_groups.filter(|instance| instance.disk_template.is_mirrored()));
    instances.sort_by_key(|instance| instance.id);
    instances.dedup_by_key(|instance| instance.id);
    instances
}

/// Returns the disks of an instance that need a new replica, or why they can't get one. Those of other pools count
/// too, because a node can run the instance only with all of them.
fn lost_disks(state: &State, instance: &Instance, own: &Survey, others: &[Survey]) -> Result<Vec<DeviceId>, String> {
    let mut lost = Vec::new();
    for (index, disk) in instance.disks.iter().enumerate() {
        let Some(mirror) = disk.mirror.as_ref().filter(|_| !own.has_intact(disk)) else { continue };
        if instance.provision != Provision::Ready {
            return Err("a job is changing its disks; try again afterwards".to_owned());
        }
        if mirror.kernel.is_some() {
            return Err("the replicas of kernel DRBD can't be replaced".to_owned());
        }
        if !others.iter().any(|other| mirror.is_member_on(other.node) && other.has_intact(disk)) {
            return Err(format!(
                "no other running server has a good copy of its disk {index}. Bring back that server or the old drive, or \
                 restore a backup"
            ));
        }
        if let Some((what, advice)) = redundancy::at_stake(state, instance, own.node).filter(|_| own.has_data(disk)) {
            return Err(format!("its failed replica may be the only intact copy of {what}; {advice}"));
        }
        lost.push(DeviceId::Name(disk.id.to_string()));
    }
    Ok(lost)
}
