//! The replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, JoinToken, OsSettings};
use crate::exemption::{Exemptions, HaSettings};
use crate::filter::JobFilter;
use crate::group::Group;
use crate::history::History;
use crate::ids::{GroupId, InstanceId, JobId, NetworkId, NodeId, Timestamp, Uuid};
use crate::incarnation::{ForkPoint, Incarnation};
use crate::instance::{DiskTemplate, Instance, Nic};
use crate::job::Job;
use crate::level::Level;
use crate::network::Network;
use crate::node::{Node, NodeRole};
use crate::params::{self, Params};
use crate::secret::{Keys, Signed};
use crate::shared::SharedMap;
use crate::user::Accounts;

/// The current master and its term. Only this record, not Raft leadership, authorizes a node to act as master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterTerm {
    /// The master.
    pub node: NodeId,
    /// The Raft term in which it became master.
    pub term: u64,
}

/// Everything that the nodes of a cluster agree on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// Incarnation of the cluster.
    pub incarnation: Incarnation,
    /// Earlier incarnations and where they ended.
    #[serde(default)]
    pub lineage: Vec<(Incarnation, ForkPoint)>,
    /// Configuration; `None` before `init` and after `destroy`.
    pub cluster: Option<Cluster>,
    /// The current master.
    #[serde(rename = "office")]
    pub master_term: Option<MasterTerm>,
    /// Set from the time the lease duration is shortened until all longer leases have expired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_lease: Option<crate::OldLease>,
    /// The holder of the master IP.
    pub address_owner: Option<NodeId>,
    pub groups: BTreeMap<GroupId, Group>,
    pub nodes: BTreeMap<NodeId, Node>,
    /// The IDs whose Raft store went back in time, each with the node's new ID once that is reserved. An entry
    /// outlasts the change of ID, because the history names the old one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rewound: BTreeMap<NodeId, Option<NodeId>>,
    /// See [`Self::recorded_start`].
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub replica_starts: SharedMap<NodeId, crate::rewind::Starts>,
    /// Unused join tokens.
    pub tokens: BTreeMap<Uuid, JoinToken>,
    /// The node that each used token created, kept while the job that waits for it exists.
    #[serde(default)]
    pub joined: BTreeMap<Uuid, NodeId>,
    /// IP networks.
    #[serde(default)]
    pub networks: BTreeMap<NetworkId, Network>,
    /// Virtual services, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, crate::service::Service>,
    /// The firewall for guests.
    #[serde(default, skip_serializing_if = "crate::firewall::Firewall::is_unused")]
    pub firewall: Arc<crate::firewall::Firewall>,
    /// See [`Self::gateway_node`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred_gateway: Option<crate::NodeGeneration>,
    /// The storage pools that were added. See also [`Self::all_pools`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<crate::PoolId, crate::pool::Pool>,
    /// The Ceph cluster of the `rbd` pools.
    #[serde(default, skip_serializing_if = "crate::ceph::Ceph::is_unused")]
    pub ceph: crate::ceph::Ceph,
    pub instances: SharedMap<InstanceId, Instance>,
    /// Snapshots of instances.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub snapshots: SharedMap<crate::SnapshotId, crate::snapshot::Snapshot>,
    /// Damaged replicas, and the backups that may have read them.
    #[serde(default, skip_serializing_if = "crate::damage::Damage::is_unused")]
    pub damage: Arc<crate::damage::Damage>,
    /// Private parameters of instances and operating systems.
    #[serde(default, skip_serializing_if = "crate::private_params::PrivateOsParams::is_empty")]
    pub private_osparams: crate::private_params::PrivateOsParams,
    /// The cloud-init settings of the instances that have a seed.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub cloud_init: SharedMap<InstanceId, crate::cloud_init::CloudInit>,
    /// Where the remote API may name files and programs.
    #[serde(default, skip_serializing_if = "crate::AllowedPaths::is_default")]
    pub allowed_paths: crate::AllowedPaths,
    /// The catalogue of the image library, by name.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub images: SharedMap<String, crate::image::Image>,
    /// Jobs that are not archived.
    pub jobs: SharedMap<JobId, Job>,
    /// Highest node id assigned so far.
    pub last_node: u64,
    /// Highest job id assigned so far.
    pub last_job: u64,
    /// Highest node generation assigned so far.
    #[serde(rename = "last_life")]
    pub last_generation: u64,
    /// Highest run id assigned so far.
    pub last_run: u64,
    /// Users of the remote API and their tokens.
    #[serde(default, skip_serializing_if = "Accounts::is_empty")]
    pub accounts: Arc<Accounts>,
    #[serde(default)]
    pub filters: BTreeMap<Uuid, JobFilter>,
    /// Automatic restarts of stopped instances are suspended until this time.
    #[serde(default)]
    pub watcher_pause: Option<Timestamp>,
    /// When that pause was set. Recorded from level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watcher_paused_at: Option<Timestamp>,
    /// Recent events, for `cardume why`.
    #[serde(default)]
    pub history: History,
    /// Recent events, for `cardume events` and alerts.
    #[serde(default, skip_serializing_if = "crate::event::EventLog::is_empty")]
    pub events: crate::event::EventLog,
    /// When each instance did not run.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub availability: SharedMap<InstanceId, crate::availability::Availability>,
    /// Each instance's own events.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub timelines: SharedMap<InstanceId, crate::timeline::Timeline>,
    /// Alert targets and silences.
    #[serde(default, skip_serializing_if = "crate::alert::Alerts::is_unused")]
    pub alerts: crate::alert::Alerts,
    /// The open problems.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub problems: SharedMap<crate::health::ProblemId, crate::health::Problem>,
    /// The certificate that is ordered by ACME.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<Arc<crate::certificate::Acme>>,
    /// The schedule and the results of drills.
    #[serde(default, skip_serializing_if = "crate::drill::Drills::is_unused")]
    pub drills: Arc<crate::drill::Drills>,
    /// Placement rules and automatic balancing.
    #[serde(default, skip_serializing_if = "crate::rules::Placement::is_unused")]
    pub placement: Arc<crate::rules::Placement>,
    /// Backup targets, schedules and results.
    #[serde(default, skip_serializing_if = "crate::backup::Backups::is_unused")]
    pub backups: crate::backup::Backups,
    /// Standby copies and promotions.
    #[serde(default, skip_serializing_if = "crate::standby::Sites::is_unused")]
    pub sites: crate::standby::Sites,
    /// The nodes that run their guests without a lease.
    #[serde(default, skip_serializing_if = "Exemptions::is_unused")]
    pub exemptions: Exemptions,
    /// The sessions of fault tolerance.
    #[serde(default, skip_serializing_if = "crate::ft::Protection::is_empty")]
    pub ft: crate::ft::Protection,
    /// The settings of automatic failover.
    #[serde(default, skip_serializing_if = "HaSettings::is_default")]
    pub ha_settings: HaSettings,
    /// Which keys are in use; `None` until a cluster of the first release has got its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Keys>,
    /// Whether commands that are typed on a witness may change the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness_commands: bool,
    /// Progress of Raft log authentication.
    #[serde(default, skip_serializing_if = "Signed::is_unused")]
    pub signed: Signed,
    /// The feature level: what every member is known to understand.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
}

impl State {
    /// Looks up a node by name.
    pub fn node_by_name(&self, name: &str) -> Option<(NodeId, &Node)> {
        self.nodes.iter().find(|(_, node)| node.name == name).map(|(id, node)| (*id, node))
    }

    /// Looks up an instance by name.
    pub fn instance_by_name(&self, name: &str) -> Option<&Instance> {
        self.instances.values().find(|instance| instance.name == name)
    }

    /// Returns a node's name, or `#id` if it has been removed.
    pub fn node_name(&self, id: NodeId) -> String {
        let mut ids = std::iter::successors(Some(id), |old| self.successor(*old));
        ids.find_map(|id| self.nodes.get(&id)).map_or_else(|| format!("#{id}"), |node| node.name.clone())
    }

    /// The master candidates.
    pub fn candidates(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.master_candidate).map(|(id, _)| *id)
    }

    /// The jobs that have started and not ended.
    pub fn jobs_in_progress(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values().filter(|job| job.start.is_some() && !job.status.is_final())
    }

    /// Returns whether `node` is the master.
    pub(crate) fn is_master(&self, node: NodeId) -> bool {
        self.master_term.is_some_and(|master_term| master_term.node == node)
    }

    pub fn role(&self, id: NodeId) -> Option<NodeRole> {
        let node = self.nodes.get(&id)?;
        Some(if self.is_master(id) {
            NodeRole::Master
        } else if node.offline {
            NodeRole::Offline
        } else if node.drained {
            NodeRole::Drained
        } else if node.master_candidate {
            NodeRole::MasterCandidate
        } else {
            NodeRole::Regular
        })
    }

    /// Returns the effective back-end parameters, given an instance's own.
    pub fn filled_beparams(&self, instance: &Params) -> Params {
        let none = Params::new();
        let cluster = self.cluster.as_ref().map_or(&none, |cluster| &cluster.beparams);
        let mut filled = params::fill(params::BACKEND, &[cluster, instance]);
        self.leave_out_later(params::BACKEND, &mut filled);
        filled
    }

    /// Returns one of [`Self::filled_beparams`] without computing the others, as a pass over all instances needs it.
    pub fn beparam(&self, instance: &Params, name: &str) -> Option<crate::ParamValue> {
        let def = params::BACKEND.iter().find(|def| def.name == name && def.since <= self.level.max(Level::MIN))?;
        let set = instance.get(name).or_else(|| self.cluster.as_ref()?.beparams.get(name));
        Some(set.cloned().unwrap_or_else(|| def.default_value()))
    }

    /// Leaves out the parameters of later levels. An older node would record them for a run without having their
    /// devices (see `HvParams`), and would refuse a backup that names them.
    fn leave_out_later(&self, defs: &[params::ParamDef], filled: &mut Params) {
        for def in defs.iter().filter(|def| def.since > self.level.max(Level::MIN)) {
            filled.remove(def.name);
        }
    }

    /// Returns the effective hypervisor parameters, given an instance's own, ignoring per-OS settings.
    pub fn filled_hvparams(&self, hypervisor: &str, instance: &Params) -> Params {
        let none = Params::new();
        let cluster = self.cluster.as_ref().and_then(|cluster| cluster.hvparams.get(hypervisor)).unwrap_or(&none);
        let defs = params::hypervisor(hypervisor).unwrap_or(&[]);
        let later = defs.iter().filter_map(|def| {
            let (word, _) = def.later_default.filter(|(_, level)| self.level >= *level)?;
            Some((def.name.to_owned(), crate::ParamValue::Text(word.into())))
        });
        let mut filled = params::fill(defs, &[&later.collect(), cluster, instance]);
        self.leave_out_later(defs, &mut filled);
        filled
    }

    /// Returns the settings for `os+variant`: first those of the OS, then those of the variant.
    pub fn os_settings<'a>(&'a self, os: &'a str) -> impl Iterator<Item = &'a OsSettings> {
        let (name, variant) = os.split_once('+').map_or((os, None), |(name, _)| (name, Some(os)));
        let all = self.cluster.as_ref().map(|cluster| &cluster.os);
        [Some(name), variant].into_iter().flatten().filter_map(move |name| all?.get(name))
    }

    /// Returns the effective OS parameters of an instance.
    pub fn osparams_of(&self, instance: &Instance) -> Params {
        let mut filled = Params::new();
        for params in self.os_settings(&instance.os).map(|settings| &settings.osparams).chain([&instance.osparams]) {
            filled.extend(params.clone());
        }
        filled
    }

    /// Returns an instance's effective hypervisor parameters: the cluster's, overridden by its OS's, then by `own`.
    /// The [`FIRMWARE_PARAMS`](crate::FIRMWARE_PARAMS) are not inherited.
    pub fn hvparams_of(&self, instance: &Instance, own: &Params) -> Params {
        let mut filled = self.inherited_hvparams(&instance.hypervisor, &instance.os, own);
        crate::firmware::reset_inherited(&mut filled, own);
        filled
    }

    pub(crate) fn inherited_hvparams(&self, hypervisor: &str, os: &str, own: &Params) -> Params {
        let mut params = Params::new();
        for settings in self.os_settings(os) {
            params.extend(settings.hvparams.get(hypervisor).cloned().unwrap_or_default());
        }
        params.extend(own.clone());
        self.filled_hvparams(hypervisor, &params)
    }

    /// Returns whether an instance stays off when its guest powers itself off. As in Ganeti, the cluster must allow it,
    /// and under `kvm` the hypervisor parameter too.
    pub fn allows_user_shutdown(&self, instance: &Instance) -> bool {
        let parameter = || self.hvparams_of(instance, &instance.hvparams).remove(crate::hv_key!(user_shutdown));
        self.cluster.as_ref().is_some_and(|cluster| cluster.user_shutdown)
            && parameter().is_none_or(|value| value.as_bool() == Some(true))
    }

    /// Returns the effective NIC parameters, ignoring the NIC's network.
    pub fn filled_nicparams(&self, nic: &Params) -> Params {
        let none = Params::new();
        let cluster = self.cluster.as_ref().map_or(&none, |cluster| &cluster.nicparams);
        params::fill(params::NIC, &[cluster, nic])
    }

    /// Returns the effective parameters of an instance's NIC: the cluster's, overridden by its network's in the primary
    /// node's group, then by its own.
    pub fn nicparams_of(&self, instance: &Instance, nic: &Nic) -> Params {
        let network = nic.network.and_then(|id| self.networks.get(&id));
        let group = self.nodes.get(&instance.primary).map(|node| node.group);
        let mut params = group.and_then(|group| network?.groups.get(&group)).cloned().unwrap_or_default();
        params.extend(nic.params.clone());
        let isolated = self.sites.copies.get(&instance.id).and_then(|copy| copy.test);
        if let Some(overlay) = isolated.or(network.and_then(|network| network.settings.private)) {
            params.extend(overlay.nicparams());
        }
        self.filled_nicparams(&params)
    }

    /// Returns the effective parameters of a disk template in a group, or in the cluster for `None`.
    pub fn filled_diskparams(&self, template: DiskTemplate, group: Option<GroupId>) -> Params {
        let none = Params::new();
        let cluster = self.cluster.as_ref().and_then(|cluster| cluster.diskparams.get(&template)).unwrap_or(&none);
        let group = group.and_then(|group| self.groups.get(&group)?.diskparams.get(&template)).unwrap_or(&none);
        params::fill(params::disk(template), &[cluster, group])
    }

    /// Returns the effective node parameters: the cluster's, overridden by the group's, then by `own`.
    pub fn filled_ndparams(&self, group: Option<GroupId>, own: &Params) -> Params {
        let cluster = self.cluster.iter().map(|cluster| &cluster.ndparams);
        let group = group.and_then(|group| self.groups.get(&group)).map(|group| &group.ndparams);
        params::fill(params::NODE, &cluster.chain(group).chain([own]).collect::<Vec<_>>())
    }

    /// Returns the effective value of a node parameter.
    pub fn ndparam(&self, node: NodeId, name: &str) -> Option<params::ParamValue> {
        let node = self.nodes.get(&node)?;
        self.filled_ndparams(Some(node.group), &node.ndparams).remove(name)
    }

    pub fn group_of(&self, node: NodeId) -> Option<GroupId> {
        self.nodes.get(&node).map(|node| node.group)
    }

    /// Looks up a node group by name.
    pub fn group_by_name(&self, name: &str) -> Option<(GroupId, &Group)> {
        self.groups.iter().find(|(_, group)| group.name == name).map(|(id, group)| (*id, group))
    }

    /// Looks up an IP network by name.
    pub fn network_by_name(&self, name: &str) -> Option<(NetworkId, &Network)> {
        self.networks.iter().find(|(_, network)| network.name == name).map(|(id, network)| (*id, network))
    }

    /// Returns the private network that contains an address.
    pub fn private_network_of(&self, address: std::net::Ipv4Addr) -> Option<(NetworkId, &Network)> {
        self.networks.iter().find(|(_, it)| it.is_private() && it.contains_address(address)).map(|(id, it)| (*id, it))
    }

    /// Memory that an instance is given when it starts, MiB.
    pub fn memory_mib(&self, instance: &Instance) -> u64 {
        self.beparam(&instance.beparams, "maxmem").and_then(|value| u64::try_from(value.as_int()?).ok()).unwrap_or(0)
    }
}
