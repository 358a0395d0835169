//! The list of a cluster's instances that its backup targets hold.
//!
//! A backup shows an instance as it was then. It can't show that the instance was stopped, renamed or removed
//! afterwards, which whoever recovers the site has to know.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rules::Rule;
use crate::{AdminState, Instance, InstanceId, Level, Provision, State, Timestamp, Uuid};

/// The instances of one cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceList {
    pub cluster: Uuid,
    /// When it was made, by that cluster's clock. A list is stored only if it differs from the one before.
    pub at: Timestamp,
    pub instances: BTreeMap<InstanceId, ListedInstance>,
    /// The rules that have a start order, by tag.
    pub start_order: BTreeMap<String, Rule>,
}

/// An instance in an [`InstanceList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedInstance {
    pub name: String,
    pub state: LastState,
    pub tags: BTreeSet<String>,
    /// The names of the networks of its NICs.
    pub networks: BTreeSet<String>,
    /// The names of the added pools of its disks.
    pub pools: BTreeSet<String>,
    pub is_mirrored: bool,
    /// Whether the target that holds this list has had a backup of it, or is to get them on a schedule.
    pub is_expected: bool,
}

/// What has become of an instance in the cluster that has backed it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LastState {
    /// It was meant to run, even if it had just crashed.
    Running,
    Stopped,
    Offline,
    /// It was a standby copy, so another site had it.
    Standby,
    Removed,
    /// The target has no list from that cluster, or only one that is older than the instance.
    Unknown,
}

impl LastState {
    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Stopped => "stopped",
            Self::Offline => "offline",
            Self::Standby => "standby",
            Self::Removed => "removed",
            Self::Unknown => "unknown",
        }
    }
}

impl InstanceList {
    /// Returns whether two lists differ in nothing but their time.
    pub fn says_the_same(&self, other: &Self) -> bool {
        (self.cluster, &self.instances, &self.start_order) == (other.cluster, &other.instances, &other.start_order)
    }

    /// Returns the state of an instance whose newest backup is from `backed_up`.
    pub fn state_of(&self, instance: InstanceId, backed_up: Timestamp) -> LastState {
        match self.instances.get(&instance) {
            Some(listed) => listed.state,
            None if backed_up <= self.at => LastState::Removed,
            // It was created after this list, and the next one did not reach the target.
            None => LastState::Unknown,
        }
    }
}

impl State {
    /// Returns this cluster's list for a target, unless its nodes may be too old to store one.
    pub fn instance_list(&self, target: &str, now: Timestamp) -> Option<InstanceList> {
        let cluster = self.cluster.as_ref().filter(|_| self.level >= Level::SITE_RECOVERY)?.uuid;
        let exists = |instance: &&Instance| {
            !matches!(instance.provision, Provision::Creating(_) | Provision::Removing(_))
                && !self.is_canary(instance.id)
        };
        let instances =
            self.instances.values().filter(exists).map(|instance| (instance.id, self.listed(instance, target)));
        let ordering = self.placement.rules.iter().filter(|(_, rule)| !rule.after.is_empty());
        let start_order = ordering.map(|(tag, rule)| (tag.clone(), rule.clone())).collect();
        Some(InstanceList { cluster, at: now, instances: instances.collect(), start_order })
    }

    fn listed(&self, instance: &Instance, target: &str) -> ListedInstance {
        let networks = instance.nics.iter().filter_map(|nic| self.networks.get(&nic.network?));
        let pools = instance.disks.iter().filter(|disk| !disk.pool.is_implicit());
        ListedInstance {
            name: instance.name.clone(),
            state: match instance.want {
                _ if self.sites.is_copy(instance.id) => LastState::Standby,
                AdminState::Up => LastState::Running,
                AdminState::Down | AdminState::UserDown => LastState::Stopped,
                AdminState::Offline => LastState::Offline,
            },
            tags: instance.tags.clone(),
            networks: networks.map(|network| network.name.clone()).collect(),
            pools: pools.filter_map(|disk| Some(self.pools.get(&disk.pool)?.name.clone())).collect(),
            is_mirrored: instance.disk_template.is_mirrored(),
            is_expected: self.backups.outcome(instance.id, target).is_some_and(|outcome| outcome.success.is_some())
                || self.backups.schedules.values().any(|schedule| schedule.uses(target) && schedule.covers(instance)),
        }
    }
}
