//! Operations on the cluster as a whole.

pub mod certificate;
pub mod crypto;
pub mod delay;
pub mod drill;
pub mod paths;
pub mod queue;
pub mod rekey;
pub mod remote;
pub mod rules;
pub mod shutdown;
pub mod tags;
pub mod upgrade;
pub mod verify;

use std::collections::BTreeMap;
use std::time::Duration;

use model::private_params::OsScope;
use model::{ClusterChange, Command, OsSettings, State, UidPool, params};
use protocol::agent::calls;
use protocol::op::{ClusterRename, ClusterSetParams, ListAction};
use protocol::{ErrorCode, Failure};

use crate::CallError;
use crate::context::{Context, Halt};
use crate::ops::common::{ft, policy, private};
use crate::ops::instance::addresses;
use crate::ops::instance::create::check_memory_bounds;
use crate::ops::instance::modify::{checked, overlay};
use crate::ops::network::checked_mac_prefix;
use crate::ops::wrong_input;

/// How long a node may take to catch up with the Raft log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Modifies cluster-wide settings.
pub async fn set_params(ctx: &Context, op: ClusterSetParams) -> Result<(), Halt> {
    let change = ctx.step("check", || check(ctx, &op)).await?;
    let change = Command::ModifyCluster(change);
    policy::warn_of(ctx, &change).await?;
    let private = op.osparams_private_cluster.into_iter();
    let private = private.filter_map(|(name, changes)| private::command(OsScope::System(name), changes));
    ctx.commit("change", std::iter::once(change).chain(private).collect()).await?;
    if op.enabled_user_shutdown == Some(true) {
        ctx.log(" - INFO: Instances under kvm stay off only if they also have the hypervisor parameter user_shutdown")
            .await?;
    }
    if op.lease_ms.is_some() {
        if let Some(old) = ctx.state().old_lease {
            let ms = old.lease_ms;
            ctx.log(format!(" - INFO: Takeovers wait for the old lease of {ms} ms until all such leases have ended"))
                .await?;
        }
        crate::latency::report(ctx, None).await?;
    }
    Ok(())
}

async fn check(ctx: &Context, op: &ClusterSetParams) -> Result<ClusterChange, Halt> {
    let state = ctx.state();
    let change = planned(&state, op)?;
    if let Some(group) = op.vg_name.as_deref().filter(|group| !group.is_empty()) {
        // Every node that can run instances needs this volume group.
        let nodes = state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline);
        for (id, node) in nodes {
            let call = calls::Facts {
                file_storage_dir: "/".into(),
                volumes: format!("/dev/{group}"),
                soon: false,
                pools: Vec::new(),
                survey: None,
            };
            if ctx.call(*id, call).await?.volumes_total_mib == 0 {
                let text = format!("Node '{}' has no volume group '{group}' that can be used", node.name);
                return Err(crate::ops::wrong_state(text).into());
            }
        }
    }
    ft::check_defaults(ctx, &state, &change).await?;
    Ok(change)
}

pub(super) fn planned(state: &State, op: &ClusterSetParams) -> Result<ClusterChange, Failure> {
    if let Some(lease_ms) = op.lease_ms {
        model::check_lease(lease_ms).map_err(wrong_input)?;
    }
    op.settings.check().map_err(wrong_input)?;
    let change = ClusterChange {
        witness_commands: op.witness_commands,
        user_shutdown: op.enabled_user_shutdown,
        settings: op.settings.values.clone(),
        lease_ms: op.lease_ms,
        mac_prefix: op.mac_prefix.as_deref().map(checked_mac_prefix).transpose()?,
        candidate_pool_size: op.candidate_pool_size,
        max_running_jobs: op.max_running_jobs,
        uid_pool: uid_pool(state, op),
        hypervisors: op.enabled_hypervisors.clone(),
        disk_templates: op.enabled_disk_templates.clone(),
        volume_group: op.vg_name.clone(),
        hvparams: op.hvparams.clone(),
        beparams: checked(params::BACKEND, &op.beparams)?,
        nicparams: op.nicparams.clone(),
        diskparams: op.diskparams.clone(),
        ipolicy: op.ipolicy.clone(),
        ndparams: op.ndparams.clone(),
        file_storage_dir: op.file_storage_dir.clone(),
        shared_file_storage_dir: op.shared_file_storage_dir.clone(),
        os: os_settings_after(state, op)?,
        ..ClusterChange::default()
    };
    if change == ClusterChange::default() && op.osparams_private_cluster.is_empty() {
        return Err(wrong_input("Please pass at least one modification"));
    }
    if let Some(cluster) = &state.cluster {
        for name in op.osparams.keys().chain(op.osparams_private_cluster.keys()) {
            let Some(settings) = change.os.get(name).or(cluster.os.get(name)) else { continue };
            let changes = op.osparams_private_cluster.get(name).cloned().unwrap_or_default();
            private::check(state, &OsScope::System(name.clone()), &settings.osparams, &changes)?;
        }
        let mut next = cluster.beparams.clone();
        overlay(&mut next, &change.beparams);
        check_memory_bounds(&params::fill(params::BACKEND, &[&next]))?;
    }
    Ok(change)
}

/// Returns the new user ID pool, if the opcode changes it.
fn uid_pool(state: &State, op: &ClusterSetParams) -> Option<UidPool> {
    op.uid_pool.as_ref().or(op.add_uids.as_ref()).or(op.remove_uids.as_ref())?;
    let pool = op.uid_pool.as_ref().or(state.cluster.as_ref().map(|cluster| &cluster.uid_pool))?;
    Some(pool.changed(&op.add_uids.clone().unwrap_or_default(), &op.remove_uids.clone().unwrap_or_default()))
}

/// Returns the new settings of each OS that the opcode names.
fn os_settings_after(state: &State, op: &ClusterSetParams) -> Result<BTreeMap<String, OsSettings>, Failure> {
    let before =
        |name: &String| state.cluster.as_ref().and_then(|cluster| cluster.os.get(name)).cloned().unwrap_or_default();
    let mut settings_by_os = BTreeMap::new();
    for (action, name) in op.hidden_os.iter().flatten() {
        settings_by_os.entry(name.clone()).or_insert_with(|| before(name)).hidden = *action == ListAction::Add;
    }
    for (action, name) in op.blacklisted_os.iter().flatten() {
        settings_by_os.entry(name.clone()).or_insert_with(|| before(name)).blacklisted = *action == ListAction::Add;
    }
    for (name, changes) in &op.osparams {
        overlay(&mut settings_by_os.entry(name.clone()).or_insert_with(|| before(name)).osparams, changes);
    }
    for (name, hypervisors) in &op.os_hvp {
        let hvparams = &mut settings_by_os.entry(name.clone()).or_insert_with(|| before(name)).hvparams;
        for (hypervisor, changes) in hypervisors {
            let defs = params::hypervisor(hypervisor)
                .ok_or_else(|| wrong_input(format!("There is no hypervisor '{hypervisor}'")))?;
            let own = hvparams.entry(hypervisor.clone()).or_default();
            overlay(own, &checked(defs, changes)?);
            if own.is_empty() {
                hvparams.remove(hypervisor);
            }
        }
    }
    Ok(settings_by_os)
}

/// Renames the cluster, and changes the master IP to the given address or that of the new name.
pub async fn rename(ctx: &Context, op: ClusterRename) -> Result<String, Halt> {
    let (old, new) = ctx
        .step("check", || async {
            let state = ctx.state();
            let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
            let new = match op.master_ip {
                Some(address) => address,
                None => ctx.resolve(&op.name).await?,
            };
            if op.name == cluster.name && new == cluster.address {
                return Err(wrong_input("Neither the name nor the IP address of the cluster has changed").into());
            }
            let own = |node: &model::Node| node.primary_ip == new || node.secondary_ip == new;
            let taken = state.nodes.values().any(own)
                || new.is_loopback()
                || new.is_unspecified()
                || new.is_multicast()
                || new.is_broadcast();
            if taken || new != cluster.address && ctx.world().answers(new, protocol::wire::NODE_PORT).await {
                let text =
                    format!("The given cluster IP address ({new}) is already in use, or is not valid as a master IP");
                return Err(Failure::refused(ErrorCode::ResourceNotUnique, text).into());
            }
            if new != cluster.address {
                addresses::check_master_ip(ctx, &state, new).await?;
            }
            Ok((cluster.address, new))
        })
        .await?;
    let change = ClusterChange { name: Some(op.name.clone()), address: Some(new), ..ClusterChange::default() };
    // The master IP has no owner for a moment; then the master takes the new one.
    let mut commands = vec![Command::ModifyCluster(change)];
    if old != new {
        commands.insert(0, Command::SetAddressOwner(None));
    }
    ctx.commit("rename", commands).await?;
    if old != new {
        let state = ctx.state();
        let (Some(cluster), Some(master_term)) = (&state.cluster, state.master_term) else {
            return Err(Halt::Interrupted);
        };
        let (netmask, netdev) = (cluster.netmask, cluster.netdev.clone());
        ctx.call(master_term.node, calls::AddressDown { address: old, netmask, netdev }).await?;
        ctx.log(format!(" - INFO: The master IP is {new} now")).await?;
    }
    // Reissue the node certificates, which must contain the new name.
    crypto::renew_all_nodes(ctx).await?;
    Ok(op.name)
}

/// Waits until every node that is not marked offline has the newest configuration.
pub async fn redistribute(ctx: &Context) -> Result<(), Halt> {
    let state = ctx.state();
    let index = ctx.world().applied_index();
    let calls = state.nodes.iter().filter(|(_, node)| !node.offline).map(|(id, node)| async move {
        (node.name.clone(), ctx.call(*id, calls::CaughtUp { index }).timeout(CATCH_UP_TIMEOUT).once().raw_reply().await)
    });
    for (name, outcome) in futures::future::join_all(calls).await {
        match outcome {
            Ok(_) => {}
            Err(CallError::Deposed) => return Err(Halt::Interrupted),
            Err(CallError::Unreachable(why) | CallError::Failed(Failure { text: why, .. })) => {
                ctx.warn(format!("Copy of the configuration to node {name} failed: {why}")).await?;
            }
        }
    }
    Ok(())
}
