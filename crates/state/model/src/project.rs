//! Projects: whose instances are whose, and how much each may use.
//!
//! Usage is never stored. It is computed from the instances and snapshots, so it can't drift from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::shared::SharedMap;
use crate::snapshot::Purpose;
use crate::user::Accounts;
use crate::{AdminState, Instance, InstanceId, NetworkId, ParamValue, PoolId, Provision, State, Timestamp, params};

/// How long before a project's end its members and the admins are warned, in seconds.
pub const NOTICE_S: u64 = 7 * 86_400;
/// The word for no project, which therefore is no project's name.
pub const NONE: &str = "none";
/// The longest name of a project, and the longest part that a member's name adds to those of instances. Both must
/// leave room in the 63 characters of a host name.
pub const MAX_LABEL: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Projects {
    /// By name, which never changes.
    pub all: BTreeMap<String, Arc<Project>>,
    /// The instances that are in a project.
    pub instances: SharedMap<InstanceId, Assignment>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Project {
    /// The users who are members by name.
    pub members: BTreeSet<String>,
    /// The groups whose users are members.
    pub groups: BTreeSet<String>,
    /// The instances that members may clone, for as long as these are templates.
    pub templates: BTreeSet<InstanceId>,
    /// The networks that members may choose. The first is the default.
    pub networks: Vec<NetworkId>,
    /// Likewise the pools. Without any, a clone's disks are in the pools of its source.
    pub pools: Vec<PoolId>,
    /// The limits of all its instances together.
    pub quota: Quota,
    /// The limits of each member's instances.
    pub member_quota: Quota,
    pub ends: Option<Timestamp>,
    /// Whether the master has seen [`Self::ends`] pass on a clock that it trusts. Nothing else reads a clock for that.
    pub has_ended: bool,
}

/// An instance's place in a project.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    pub project: String,
    /// The user whose instance it is.
    pub member: Option<String>,
    /// The template from which a reset makes it again.
    pub template: Option<InstanceId>,
    /// Whether its creation ends with a start. It counts as running until then, so that the start can't be refused.
    pub starts: bool,
}

/// What quotas limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "QuotaResource")]
pub enum Resource {
    Instances,
    /// The instances that should run.
    Running,
    /// Of running instances.
    Vcpus,
    /// Of running instances, in MiB.
    Memory,
    /// In MiB. A snapshot counts with the size of its disks, which is the most that it can take.
    Disk,
    Snapshots,
}

impl Resource {
    pub const ALL: [Self; 6] = [Self::Instances, Self::Running, Self::Vcpus, Self::Memory, Self::Disk, Self::Snapshots];

    /// Returns its name in JSON and in options.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Instances => "instances",
            Self::Running => "running",
            Self::Vcpus => "vcpus",
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Snapshots => "snapshots",
        }
    }

    /// Returns the words that follow an amount of it.
    pub fn unit(self) -> &'static str {
        match self {
            Self::Instances => "instance(s)",
            Self::Running => "running instance(s)",
            Self::Vcpus => "vCPU(s) in running instances",
            Self::Memory => "MiB of memory in running instances",
            Self::Disk => "MiB of disks and snapshots",
            Self::Snapshots => "snapshot(s)",
        }
    }
}

/// The limit of each resource that has one.
pub type Quota = BTreeMap<Resource, u64>;

/// What each member of a new project gets, unless it is told otherwise. Members choose no disk sizes, so these bound
/// the disks too.
pub const DEFAULT_MEMBER_QUOTA: [(Resource, u64); 4] =
    [(Resource::Instances, 5), (Resource::Vcpus, 8), (Resource::Memory, 16 << 10), (Resource::Snapshots, 10)];

/// An amount of each resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QuotaUsage")]
pub struct Usage {
    pub instances: u64,
    pub running: u64,
    pub vcpus: u64,
    /// In MiB.
    pub memory: u64,
    /// In MiB.
    pub disk: u64,
    pub snapshots: u64,
}

impl Usage {
    pub fn of(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Instances => self.instances,
            Resource::Running => self.running,
            Resource::Vcpus => self.vcpus,
            Resource::Memory => self.memory,
            Resource::Disk => self.disk,
            Resource::Snapshots => self.snapshots,
        }
    }

    fn add_disks<'a>(&mut self, disks: impl IntoIterator<Item = &'a crate::Disk>) {
        let sizes = disks.into_iter().filter(|disk| disk.role.is_none()).map(|disk| disk.size_mib);
        self.disk = sizes.fold(self.disk, u64::saturating_add);
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProjectChange {
    /// Adds or replaces a project. A limit below the present usage is accepted, and only prevents growth.
    Set {
        name: String,
        project: Box<Project>,
        /// The [`Project::revision`] from which it was derived; `None` for a new project.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replaces: Option<u64>,
    },
    /// Removes a project without instances.
    Remove { name: String },
    /// Puts an instance into a project, or takes it out.
    Assign { instance: InstanceId, to: Option<Assignment> },
    /// Sets an instance's admin state to *up*, if the quotas allow it. A job that only puts that state back after its
    /// own work uses [`Command::ModifyInstance`](crate::Command::ModifyInstance), which no quota refuses for that.
    Start { instance: InstanceId },
    /// Records whether the end date has passed at the proposal's time, unless that date has been changed since.
    End { name: String, ends: Timestamp },
}

/// Returns the name of the private network and of the rule set that a project gets by default.
pub fn own_name(project: &str) -> String {
    format!("project-{project}")
}

impl Project {
    /// Identifies its settings. That it has ended is none of them.
    pub fn revision(&self) -> u64 {
        crate::secret::digest(&serde_json::json!(Self { has_ended: false, ..self.clone() }).to_string())
    }

    /// Returns whether it is time to warn of its end.
    pub fn ends_soon(&self, now: Timestamp) -> bool {
        !self.has_ended && self.ends.is_some_and(|ends| ends <= now.plus_seconds(NOTICE_S))
    }
}

impl Projects {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Another user of that name must inherit nothing.
    pub(crate) fn forget_user(&mut self, user: &str) {
        for project in self.all.values_mut().filter(|project| project.members.contains(user)) {
            Arc::make_mut(project).members.remove(user);
        }
        let owned = self.instances.iter().filter(|(_, assigned)| assigned.member.as_deref() == Some(user));
        for (id, assigned) in Vec::from_iter(owned.map(|(id, assigned)| (*id, assigned.clone()))) {
            self.instances.insert(id, Assignment { member: None, ..assigned });
        }
    }
}

impl Accounts {
    /// Returns whether a user is a member of a project, by name or through a group.
    pub fn is_in_project(&self, project: &Project, user: &str) -> bool {
        let is_listed =
            project.members.contains(user) || project.groups.iter().any(|group| self.is_member(user, group));
        is_listed && self.has_rights(user)
    }

    /// Returns whether a user is a member of any project.
    pub fn has_project(&self, user: &str) -> bool {
        self.projects.all.values().any(|project| self.is_in_project(project, user))
    }

    /// Returns the members of a project, in the order of their names.
    pub fn project_members<'a>(&'a self, project: &'a Project) -> impl Iterator<Item = &'a str> {
        self.users.keys().map(String::as_str).filter(|user| self.is_in_project(project, user))
    }

    /// Returns whether an instance belongs to a user who is still a member of its project.
    pub fn owns(&self, user: &str, instance: InstanceId) -> bool {
        let assigned = self.projects.instances.get(&instance).filter(|it| it.member.as_deref() == Some(user));
        assigned
            .and_then(|it| self.projects.all.get(&it.project))
            .is_some_and(|project| self.is_in_project(project, user))
    }

    /// Returns what stands for a user in the names of instances: `ana-lima` for `Ana.Lima@example.org`. If that would
    /// stand for another user too, it ends with a hash.
    pub fn label_of(&self, user: &str) -> String {
        let own = plain_label(user);
        if own == user || !own.is_empty() && self.users.keys().all(|other| other == user || plain_label(other) != own) {
            return own;
        }
        hashed_label(user)
    }
}

/// Returns whether [`Accounts::label_of`] gives a user this label, with or without a namesake.
pub fn can_stand_for(label: &str, user: &str) -> bool {
    label == plain_label(user) || label == hashed_label(user)
}

fn hashed_label(user: &str) -> String {
    format!("{:.14}x{:05x}", plain_label(user), crate::secret::digest(user) & 0xf_ffff)
}

fn plain_label(user: &str) -> String {
    let local = user.split('@').next().unwrap_or_default().chars().take(MAX_LABEL);
    let label =
        String::from_iter(local.map(|it| if it.is_ascii_alphanumeric() { it.to_ascii_lowercase() } else { '-' }));
    label.trim_matches('-').to_owned()
}

impl Instance {
    /// Whether it only serves as the source of clones. This is never inherited from the cluster's defaults.
    pub fn is_template(&self) -> bool {
        self.beparams.get(params::TEMPLATE) == Some(&ParamValue::Bool(true))
    }
}

impl State {
    pub fn project(&self, name: &str) -> Option<&Project> {
        self.accounts.projects.all.get(name).map(Arc::as_ref)
    }

    /// Returns an instance's place in a project.
    pub fn assignment(&self, instance: InstanceId) -> Option<&Assignment> {
        self.accounts.projects.instances.get(&instance)
    }

    /// Returns a project's instances, including those that are still being created.
    pub fn instances_of_project<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a Instance, &'a Assignment)> {
        let assigned = self.accounts.projects.instances.iter().filter(move |(_, assigned)| assigned.project == name);
        assigned.filter_map(|(id, assigned)| Some((self.instances.get(id)?, assigned)))
    }

    /// Returns the templates that a project's members can clone now.
    pub fn templates_of<'a>(&'a self, project: &'a Project) -> impl Iterator<Item = &'a Instance> {
        project.templates.iter().filter_map(|id| self.instances.get(id)).filter(|instance| instance.is_template())
    }

    /// Returns what a project's instances use, or only those of one member.
    ///
    /// An instance counts as running while it should run. So a crash, a restart and a takeover change no usage, and no
    /// quota can refuse them.
    pub fn project_usage(&self, project: &str, member: Option<&str>) -> Usage {
        let (mut usage, mut counted) = (Usage::default(), BTreeSet::new());
        for (instance, assigned) in self.instances_of_project(project) {
            if member.is_some() && assigned.member.as_deref() != member {
                continue;
            }
            counted.insert(instance.id);
            usage.instances += 1;
            usage.add_disks(&instance.disks);
            let is_starting = assigned.starts && matches!(instance.provision, Provision::Creating(_));
            if instance.want == AdminState::Up || is_starting {
                let size = self.size_of(instance);
                usage.running += 1;
                usage.vcpus = usage.vcpus.saturating_add(size.cpus);
                usage.memory = usage.memory.saturating_add(size.memory_mib);
            }
        }
        // The other snapshots are temporary, and a backup must not fail for a quota.
        for snapshot in
            self.snapshots.values().filter(|it| it.purpose == Purpose::User && counted.contains(&it.instance))
        {
            usage.snapshots += 1;
            usage.add_disks(&snapshot.config.disks);
        }
        usage
    }
}
