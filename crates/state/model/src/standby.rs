//! Standby copies of another cluster's instances, and the promotions that say which cluster runs an instance
//! (protocol, section 21).
//!
//! A copy is a stopped instance with the UUID of its original. The clusters share nothing but a backup target.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup::Failed;
use crate::network::Overlay;
use crate::rules::Rule;
use crate::service::Service;
use crate::shared::SharedMap;
use crate::{DiskId, DiskTemplate, InstanceId, JobId, SnapshotId, Timestamp, Uuid};

/// The age above which a copy is a problem, in seconds. A nightly backup may be half a day late.
pub const DEFAULT_MAX_AGE_S: u64 = 36 * 3600;

/// What the cluster knows about other sites. Every key of a map is an instance that exists.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sites {
    /// The instances that are standby copies.
    pub copies: SharedMap<InstanceId, StandbyCopy>,
    /// This cluster's last promotion of each instance.
    pub promoted: SharedMap<InstanceId, Promotion>,
    /// The last promotion of each instance by another cluster, as far as a target has shown it.
    pub elsewhere: SharedMap<InstanceId, Promotion>,
    /// The instances that were restored from another cluster's backup, and can still be promoted for that (Y12).
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub restored: SharedMap<InstanceId, Provenance>,
    /// At most one for each target and source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<Subscription>,
}

/// The order to keep copies of another cluster's instances, also of those that it gets later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Subscription {
    /// The settings of new copies. They always have a source.
    pub settings: CopySettings,
    /// Only the instances with one of these tags; without any, all.
    pub tags: BTreeSet<String>,
    pub disk_template: Option<DiskTemplate>,
    pub pool: Option<String>,
    /// The instances that an operator has removed here, and that must not come back by themselves.
    pub removed: BTreeSet<InstanceId>,
    /// Why its last job has not added every copy.
    pub failure: Option<Failed>,
}

/// A change of the [`Subscription`] to a source on a target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubscriptionChange {
    /// Adds or replaces it.
    Set(Box<Subscription>),
    /// Removes it. Its copies stay.
    End { target: String, source: Uuid },
    /// Records the outcome of its job, unless it is gone.
    Outcome { target: String, source: Uuid, job: JobId, failure: Option<String> },
}

impl Subscription {
    /// Returns whether it follows a cluster through a target.
    pub fn is_to(&self, target: &str, source: Uuid) -> bool {
        self.settings.target == target && self.settings.source.as_ref().is_some_and(|site| site.id == source)
    }
}

/// A cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Site {
    pub id: Uuid,
    pub name: String,
}

/// The decision that a cluster runs an instance from now on. It is also stored on the target, as a *mark*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub instance: InstanceId,
    /// One more than the highest number that the cluster knew. It orders promotions without a common clock.
    pub number: u32,
    /// The cluster.
    pub site: Site,
    /// When it was decided, by that cluster's clock.
    pub at: Timestamp,
    /// The ID of the repository that has the mark.
    pub repository_id: String,
}

/// The backup of another cluster from which an instance was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The ID of its repository, where that cluster looks for marks.
    pub repository_id: String,
    /// See [`SiteNote::promotion`].
    pub promotion: u32,
}

/// What a backup says about the site that made it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteNote {
    /// The number of the promotion under which that site ran the instance; 0 if it has never promoted it.
    pub promotion: u32,
    /// Set if the site had already made the instance a standby copy.
    pub last: Option<LastBackup>,
}

/// Why a site has made its last backup of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastBackup {
    /// Another site is to continue from it.
    Handover,
    /// Another site has continued from an older backup. This one preserves the data that was left behind.
    Superseded,
}

/// An instance that starts only for a test or by its promotion.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StandbyCopy {
    /// What the operator has chosen.
    pub settings: CopySettings,
    /// The backup that it holds. `None` while the disks have data that no backup has, which nothing may overwrite.
    pub content: Option<Content>,
    /// Set while the disks may differ from `content`: the snapshot that has it.
    pub undo: Option<SnapshotId>,
    /// Set during a test: the isolated network that replaces those of all its NICs.
    pub test: Option<Overlay>,
    /// The last failure of an update, unless one has succeeded since.
    pub failure: Option<Failed>,
}

/// The settings of a [`StandbyCopy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopySettings {
    /// The name of the backup target.
    pub target: String,
    /// The cluster whose backups it follows. `None` after a handover.
    pub source: Option<Site>,
    /// The age above which it is a problem, in seconds.
    pub max_age_s: u64,
    /// For networks and bridges of the source, those of this cluster.
    pub networks: BTreeMap<String, String>,
    /// Whether the source's other networks are added here, and its services at the promotion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_networks: bool,
}

/// The backup in a [`StandbyCopy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub backup: String,
    /// The instant that it holds, by its cluster's clock.
    pub time: Timestamp,
    /// The cluster that made it.
    pub made_by: Uuid,
    pub note: SiteNote,
    /// That cluster's rules of start order for the instance's tags.
    pub start_order: BTreeMap<String, Rule>,
    /// Where that cluster had connected each NIC, by MAC address. Empty if it is this cluster.
    pub connections: BTreeMap<String, Connection>,
    /// The ID that each disk had in that cluster. Empty if it is this cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskId>,
    /// That cluster's services that select the instance, if the copy is to [bring them](CopySettings::with_networks).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, Service>,
}

/// Where a NIC is connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The name of its network, or else of its bridge.
    pub to: String,
    pub vlan: Option<String>,
    /// Its IP address.
    pub ip: Option<String>,
}

/// A change of one instance's part in [`Sites`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandbyChange {
    /// Makes a stopped instance a copy, or changes a copy's settings.
    Configure(CopySettings),
    /// Announces that the disks will be written, by an update or a test.
    Begin {
        /// See [`StandbyCopy::undo`].
        undo: SnapshotId,
        /// See [`StandbyCopy::test`].
        test: Option<Overlay>,
    },
    /// Records that the disks hold exactly this backup, and removes the snapshot of [`Self::Begin`].
    Holds(Box<Content>),
    /// Records the outcome of an update. It has no effect on an instance that is no copy.
    Outcome {
        job: JobId,
        /// The cause of its failure, if any.
        failure: Option<String>,
    },
    /// Adds the instance to [`Sites::restored`].
    Restored(Provenance),
    /// Records this cluster's promotion. A copy becomes an ordinary, stopped instance.
    Promote(Promotion),
    /// Records a mark, unless a later promotion is known. It may be this cluster's own, from before the instance was
    /// removed and restored.
    Seen(Promotion),
    /// Removes the records of all promotions of a copy, which may come from forged marks.
    ForgetPromotions,
}

/// Returns whether a promotion's number on a target counts (Y7). Any fixed limit could be forged, and no promotion could
/// overrule that number. So the limit is the number of minutes since 1970, which leaves room above every number.
pub fn is_plausible(number: u32, now: Timestamp) -> bool {
    /// Above the number of any real promotion, so that those never depend on a clock.
    const ALWAYS: u64 = 1 << 16;
    u64::from(number) <= ALWAYS.max(now.0 / 60_000_000)
}

impl Sites {
    /// Returns whether an instance is a standby copy.
    pub fn is_copy(&self, instance: InstanceId) -> bool {
        self.copies.contains_key(&instance)
    }

    /// Returns the note for a backup that this cluster makes now.
    pub fn note(&self, instance: InstanceId) -> SiteNote {
        let last = self.copies.get(&instance).map(|copy| match copy.settings.source {
            None => LastBackup::Handover,
            Some(_) => LastBackup::Superseded,
        });
        SiteNote { promotion: self.promoted.get(&instance).map_or(0, |own| own.number), last }
    }

    /// Returns the highest number of any promotion of an instance that this cluster knows of.
    pub fn last_number(&self, instance: InstanceId) -> u32 {
        let held = self.copies.get(&instance).and_then(|copy| copy.content.as_ref());
        let recorded = self.promoted.get(&instance).into_iter().chain(self.elsewhere.get(&instance));
        let restored = self.restored.get(&instance).map(|provenance| provenance.promotion);
        let of_backups = held.map(|content| content.note.promotion).into_iter().chain(restored);
        recorded.map(|promotion| promotion.number).chain(of_backups).max().unwrap_or(0)
    }

    /// Returns the promotion by which another cluster may run an instance that is no copy here. Two clusters that knew
    /// nothing of each other choose the same number, and each then has a rival.
    pub fn rival(&self, instance: InstanceId) -> Option<&Promotion> {
        let other = self.elsewhere.get(&instance)?;
        (!self.is_copy(instance) && other.number >= self.note(instance).promotion).then_some(other)
    }

    /// Returns whether a copy holds the backup of a handover, after which no cluster is known to have run the instance.
    pub fn is_final(&self, instance: InstanceId) -> bool {
        let held = self.copies.get(&instance).and_then(|copy| copy.content.as_ref());
        let wanted = SiteNote { promotion: self.last_number(instance), last: Some(LastBackup::Handover) };
        held.is_some_and(|content| content.note == wanted)
    }

    /// Returns the subscription to a cluster through a target.
    pub fn subscription(&self, target: &str, source: Uuid) -> Option<&Subscription> {
        self.subscriptions.iter().find(|subscription| subscription.is_to(target, source))
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.copies.is_empty()
            && self.promoted.is_empty()
            && self.elsewhere.is_empty()
            && self.restored.is_empty()
            && self.subscriptions.is_empty()
    }
}

impl crate::State {
    /// Returns whether this cluster has made a promotion.
    pub fn is_own(&self, promotion: &Promotion) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.uuid == promotion.site.id)
    }

    /// Returns why no guest of an instance may be booted here (Y8), as a clause.
    pub fn why_promoted_elsewhere(&self, instance: InstanceId) -> Option<String> {
        self.sites.rival(instance).map(|rival| format!("cluster '{}' has promoted or restored it", rival.site.name))
    }

    /// Returns whether [`StandbyChange::Seen`] would record a mark.
    pub fn is_news(&self, mark: &Promotion) -> bool {
        let known = if self.is_own(mark) { &self.sites.promoted } else { &self.sites.elsewhere };
        self.instances.contains_key(&mark.instance)
            && known.get(&mark.instance).is_none_or(|last| last.number < mark.number)
    }
}

impl SiteNote {
    /// Returns whether it says nothing, as for an instance that has never changed sites.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl CopySettings {
    /// Returns the settings of an instance that is handed over through a target.
    pub fn new(target: &str) -> Self {
        Self {
            target: target.to_owned(),
            source: None,
            max_age_s: DEFAULT_MAX_AGE_S,
            networks: BTreeMap::new(),
            with_networks: false,
        }
    }
}
