//! Checks of the cluster as a whole: its configuration, votes, lease and certificates.

use ha_rules::failover_warning;
use model::{Provision, params};
use protocol::Failure;
use protocol::agent::Problem;

use super::report::Report;
use super::{cross_node, unchecked};
use crate::context::Halt;

pub(super) async fn check(report: &mut Report<'_>) -> Result<(), Halt> {
    let world = report.world;
    let state = world.state();
    let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
    for instance in state.instances.values() {
        if !state.nodes.contains_key(&instance.primary) {
            let text = format!("instance {} has a primary node that does not exist", instance.name);
            report.error("ECLUSTERDANGLINGINST", "node", &state.node_name(instance.primary), text).await?;
        }
        if let Provision::Creating(job) | Provision::Converting(job) | Provision::Removing(job) = instance.provision
            && state.jobs.get(&job).is_none_or(|job| job.status.is_final())
            && state.holds_former_disks_of(instance.id).is_none()
        {
            let text = format!("was left incomplete by job {job}");
            report.error("ECLUSTERCFG", "instance", &instance.name, text).await?;
        }
    }
    for text in world.conflicts() {
        report.error("ECLUSTERCFG", "cluster", &cluster.name, text).await?;
    }
    for problem in world.check_secrets().await {
        report.problem(&problem).await?;
    }
    if let Some(why) = failover_warning(&state) {
        let text = format!("there is no automatic failover: {why}");
        report.warning("ECLUSTERHA", "cluster", &cluster.name, text).await?;
    }
    for node in state.nodes.values() {
        if let Some(flaw) = node.fence.as_ref().and_then(model::Fence::unsafe_option) {
            let text = format!("its fence agent is not used for takeovers: {flaw} ('cardume ha fence' sets it again)");
            report.error("ECLUSTERHA", "node", &node.name, text).await?;
        }
    }
    if state.allowed_paths.is_unrestricted() {
        report
            .warning("ECLUSTERCFG", "cluster", &cluster.name, crate::ops::cluster::paths::UNRESTRICTED.into())
            .await?;
    }
    if state.witness_commands && state.nodes.values().any(model::Node::is_witness) {
        let text = "root on a witness may change the cluster, and so is root on all servers; unless a script there needs \
                    that, run 'cardume cluster modify --witness-commands=no'";
        report.warning("ECLUSTERCFG", "cluster", &cluster.name, text.into()).await?;
    }
    report.notice(unchecked::BROWSERS).await?;
    for text in unchecked::paths(&state) {
        report.warning(Problem::UNCHECKED_CODE, "cluster", &cluster.name, text).await?;
    }
    cross_node::votes(report, &state, &cluster.name).await?;
    cross_node::lease(report, &state, &cluster.name).await?;
    report.stage("Verifying cluster certificate files").await?;
    for text in world.check_certificates() {
        report.error("ECLUSTERCERT", "cluster", "", text).await?;
    }
    report.stage("Verifying hypervisor parameters").await?;
    let of_cluster = cluster.hvparams.iter().map(|(hypervisor, given)| (hypervisor, given, String::new()));
    let of_instances =
        state.instances.values().map(|instance| (&instance.hypervisor, &instance.hvparams, instance.name.clone()));
    for (hypervisor, given, name) in of_cluster.chain(of_instances) {
        let checked = params::check(params::hypervisor(hypervisor).unwrap_or(&[]), given);
        if let Err(error) = checked {
            let kind = if name.is_empty() { "cluster" } else { "instance" };
            report.error("ECLUSTERCFG", kind, &name, format!("hypervisor {hypervisor}: {error}")).await?;
        }
    }
    report.stage("Verifying all nodes belong to an existing group").await?;
    for node in state.nodes.values().filter(|node| !state.groups.contains_key(&node.group)) {
        report.error("ECLUSTERDANGLINGNODES", "node", &node.name, "is in a group that does not exist".into()).await?;
    }
    Ok(())
}
