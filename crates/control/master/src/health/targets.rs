//! Probes what this server would use outside the cluster: fence devices, backup and alert targets, directories, and
//! the name servers behind private networks.
//!
//! Most of these are used only by the master, or only in an emergency, so a server that can't reach one would otherwise
//! find out when it is too late. A probe switches no power, sends no alert, and leaves nothing behind.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use agent::{Member, SharedProbes};
use futures::future::join_all;
use model::alert::Channel;
use model::backup::{Location, Repository};
use model::directory::Directory;
use model::{Fence, Level, NodeId, State};
use protocol::Failure;
use protocol::agent::FenceAction;
use protocol::health::OutsideTarget;
use query::health::used_private_networks;
use tokio::time::{sleep, timeout};

use super::links::MAX_NETWORKS;

/// Each probe is a login that the other side may record, and may wake a NAS.
const PROBE_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval while a target fails: SFTP servers ban clients whose logins fail more often. It also precedes the first
/// round, because after a power failure the other machines may still be booting.
const RETRY_INTERVAL: Duration = Duration::from_secs(900);
/// Delay before a failure is confirmed. A fence device may allow only one session.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);
/// Timeout for opening a backup target. The other probes have their own.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(30);

enum Probe<'a> {
    Fence(&'a Fence),
    Backup(&'a Repository),
    Alert(&'a Channel),
    Directory(&'a Directory),
    NameServers(&'a [Ipv4Addr]),
}

/// Keeps the facts about outside targets current, until it is dropped.
pub(super) async fn watch(member: &Member, results: &SharedProbes) {
    loop {
        sleep(RETRY_INTERVAL).await;
        if probe_all(member, results).await {
            sleep(PROBE_INTERVAL - RETRY_INTERVAL).await;
        }
    }
}

/// Probes all targets, and returns whether they work.
pub(super) async fn probe_all(member: &Member, results: &SharedProbes) -> bool {
    let state = member.state();
    if state.level < Level::NETWORK_PROBES {
        return true;
    }
    let (mut probes, resolver, mut has_resolver) = (Vec::new(), OutsideTarget::NameServers(Vec::new()), false);
    for (target, probe) in targets(&state, member.id) {
        has_resolver |= target == resolver;
        probes.push(async move {
            probe.run(member).await.err()?;
            sleep(CONFIRMATION_DELAY).await;
            Some((target, probe.run(member).await.err()?.text))
        });
    }
    let failing = Vec::from_iter(join_all(probes).await.into_iter().flatten());
    let mut results = results.lock();
    results.has_resolved |= has_resolver && failing.iter().all(|(target, _)| *target != resolver);
    // A site whose name servers have never answered may have none.
    let is_fine = failing.iter().all(|(target, _)| *target == resolver && !results.has_resolved);
    results.unreachable_targets = Some(failing);
    is_fine
}

fn targets(state: &State, from: NodeId) -> Vec<(OutsideTarget, Probe<'_>)> {
    let Some(own) = state.nodes.get(&from).filter(|own| !own.is_witness() && !own.offline) else { return Vec::new() };
    let others = state.nodes.iter().filter(|(id, node)| **id != from && !node.offline && own.may_be_master());
    let fences = others.filter_map(|(id, node)| Some((OutsideTarget::Fence(*id), Probe::Fence(node.fence.as_ref()?))));
    // A removable disk may be away, and a node that is down has a problem of its own.
    let is_expected = |repository: &Repository| match &repository.location {
        Location::Node(directory) => {
            let is_up = state.node_by_name(&directory.node).is_some_and(|(_, node)| !node.dead && !node.offline);
            directory.disk.is_none() && is_up
        }
        Location::Directory(_) | Location::S3(_) | Location::Sftp(_) | Location::Share(_) => true,
    };
    let backups = state.backups.targets.iter().filter(|(_, target)| own.vm_capable && is_expected(&target.repository));
    let backups =
        backups.map(|(name, target)| (OutsideTarget::Backup(name.clone()), Probe::Backup(&target.repository)));
    let alerts = state.alerts.targets.values();
    let alerts = alerts.map(|target| (OutsideTarget::Alert(target.name.clone()), Probe::Alert(&target.channel)));
    let directories = state.accounts.directories.iter().filter(|_| own.may_be_master());
    let directories = directories.map(|(name, it)| (OutsideTarget::Directory(name.clone()), Probe::Directory(it)));
    let forwarding = used_private_networks(state).filter(|_| state.gateway_node() == Some(from));
    let upstream = BTreeSet::from_iter(forwarding.map(|network| &network.settings.nameservers)).into_iter();
    let upstream =
        upstream.take(MAX_NETWORKS).map(|it| (OutsideTarget::NameServers(it.clone()), Probe::NameServers(it)));
    fences.chain(backups).chain(alerts).chain(directories).chain(upstream).collect()
}

impl Probe<'_> {
    async fn run(&self, member: &Member) -> Result<(), Failure> {
        match *self {
            Probe::Fence(fence) => {
                let mut fence = fence.clone();
                for value in fence.secrets_mut() {
                    *value = member.decrypt(value)?;
                }
                agent::run_fence_agent(&fence, FenceAction::Status).await.map(drop)
            }
            Probe::Backup(repository) => {
                let late = |_| Failure::failed(format!("no answer within {} s", BACKUP_TIMEOUT.as_secs()));
                timeout(BACKUP_TIMEOUT, agent::probe_repository(member, repository)).await.map_err(late)?
            }
            Probe::Alert(channel) => crate::alerts::probe(member, channel).await,
            Probe::Directory(directory) => crate::directories::probe(member, directory).await,
            Probe::NameServers(named) => {
                agent::networks::probe_upstream(named).await.map_err(|error| Failure::failed(error.to_string()))
            }
        }
    }
}
