//! Commands on the cluster as a whole.

use std::collections::BTreeSet;

use super::{touch, unknown};
use crate::capabilities::StorageKind;
use crate::cluster::{Cluster, ClusterChange, OsSettings};
use crate::command::{Applied, Rejection};
use crate::disk::MirrorMode;
use crate::group::{AllocPolicy, Group};
use crate::history::HistoryEvent;
use crate::ids::{GroupId, NodeId, Timestamp, Uuid};
use crate::incarnation::{ForkPoint, Incarnation};
use crate::level::Level;
use crate::node::NewNode;
use crate::params;
use crate::policy::{OwnPolicy, Policy, PolicyChange};
use crate::state::{MasterTerm, State};
use crate::tags;

impl State {
    pub(super) fn init(
        &mut self,
        cluster: &Cluster,
        incarnation: Uuid,
        group: Uuid,
        node: &NewNode,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let mut fresh = State {
            incarnation: Incarnation { n: self.incarnation.n + 1, id: incarnation },
            cluster: Some(Cluster { ctime: at, mtime: at, serial_no: 1, ..cluster.clone() }),
            ..self.cleared()
        };
        fresh.groups.insert(
            GroupId(group),
            Group {
                name: "default".into(),
                alloc_policy: AllocPolicy::Preferred,
                ndparams: Default::default(),
                diskparams: Default::default(),
                ipolicy: Default::default(),
                ctime: at,
                mtime: at,
                serial_no: 1,
                tags: Default::default(),
            },
        );
        let id = fresh.insert_node(node, at)?;
        *self = fresh;
        Ok(Applied::Node(id))
    }

    pub(super) fn destroy(&mut self) -> Result<Applied, Rejection> {
        if let Some(instance) = self.instances.values().next() {
            reject!(
                State,
                "There are still {} instance(s) in this cluster, '{}' for one; remove them first",
                self.instances.len(),
                instance.name
            );
        }
        if self.nodes.len() > 1 {
            reject!(
                State,
                "There are still {} node(s) in this cluster; remove all but the master first",
                self.nodes.len()
            );
        }
        *self = self.cleared();
        Ok(Applied::Done)
    }

    /// Returns an empty state that keeps only the counters, so that a later cluster reuses no id.
    fn cleared(&self) -> State {
        let State { incarnation, last_node, last_job, last_generation, last_run, .. } = *self;
        State { incarnation, last_node, last_job, last_generation, last_run, ..State::default() }
    }

    pub(super) fn modify_cluster(&mut self, change: &ClusterChange, at: Timestamp) -> Result<Applied, Rejection> {
        let mut next = self.cluster.clone().ok_or(Rejection::NoCluster)?;
        self.change_parameters(&mut next, change)?;
        if let Some(name) = &change.name {
            next.name.clone_from(name);
        }
        if let Some(address) = change.address.filter(|address| *address != next.address) {
            self.check_unclaimed(address, None)?;
            if self.address_owner.is_some() {
                reject!(State, "the master IP is active, and can't be changed until it is deactivated");
            }
            next.address = address;
        }
        next.drained = change.drained.unwrap_or(next.drained);
        next.ha = change.ha.unwrap_or(next.ha);
        if let Some(prefix) = &change.mac_prefix {
            next.mac_prefix.clone_from(prefix);
        }
        if let Some(pool) = &change.uid_pool {
            next.uid_pool.clone_from(pool);
        }
        if [change.candidate_pool_size, change.max_running_jobs].contains(&Some(0)) {
            reject!(Invalid, "The candidate pool size and the maximum number of running jobs have to be at least 1");
        }
        next.candidate_pool_size = change.candidate_pool_size.unwrap_or(next.candidate_pool_size);
        next.max_running_jobs = change.max_running_jobs.unwrap_or(next.max_running_jobs);
        next.user_shutdown = change.user_shutdown.unwrap_or(next.user_shutdown);
        change.settings.check().map_err(Rejection::Invalid)?;
        next.settings.change(&change.settings);
        next.os.extend(change.os.clone());
        next.os.retain(|_, settings| *settings != OsSettings::default());
        tags::change(&mut next.tags, &change.add_tags, &change.remove_tags).map_err(Rejection::Invalid)?;
        touch(&mut next.serial_no, &mut next.mtime, at);
        // This mutates the state, so it must follow all other checks.
        if let Some(lease_ms) = change.lease_ms {
            crate::check_lease(lease_ms).map_err(Rejection::Invalid)?;
            self.record_old_lease(lease_ms, next.serial_no);
            next.lease_ms = lease_ms;
        }
        self.witness_commands = change.witness_commands.unwrap_or(self.witness_commands);
        self.cluster = Some(next);
        self.update_mirror_modes();
        Ok(Applied::Done)
    }

    /// Applies changes to the enabled hypervisors and disk templates, the default parameters and the policy.
    fn change_parameters(&self, next: &mut Cluster, change: &ClusterChange) -> Result<(), Rejection> {
        if let Some(names) = &change.hypervisors {
            if let Some(name) = names.iter().find(|name| params::hypervisor(name).is_none()) {
                return Err(unknown("Hypervisor", name));
            }
            let lost = self.instances.values().find(|instance| !names.contains(&instance.hypervisor));
            if let Some(instance) = lost {
                reject!(
                    State,
                    "Hypervisor '{}' can't be disabled: instance '{}' uses it",
                    instance.hypervisor,
                    instance.name
                );
            }
            next.hypervisors.clone_from(names);
        }
        if let Some(templates) = &change.disk_templates {
            let lost = self.instances.values().find(|instance| !templates.contains(&instance.disk_template));
            if let Some(instance) = lost {
                reject!(
                    State,
                    "Disk template '{}' can't be disabled: instance '{}' uses it",
                    instance.disk_template,
                    instance.name
                );
            }
            next.disk_templates.clone_from(templates);
        }
        for (kind, dir, new) in [
            (StorageKind::Files, &mut next.file_storage_dir, &change.file_storage_dir),
            (StorageKind::SharedFiles, &mut next.shared_file_storage_dir, &change.shared_file_storage_dir),
        ] {
            let Some(new) = new.as_ref().filter(|new| *new != dir) else { continue };
            // The other directory also holds the temporary files of captures, so it is always needed.
            let may_be_empty =
                kind == StorageKind::SharedFiles && self.level >= crate::replay::OPTIONAL_SHARED_DIRECTORY;
            if !(new.starts_with('/') || new.is_empty() && may_be_empty) {
                reject!(Invalid, "The storage directory '{new}' has to be an absolute path");
            }
            if let Some(pool) = self.pools.values().find(|pool| pool.location() == Some(new.as_str())) {
                reject!(State, "'{new}' belongs to pool '{}' already", pool.name);
            }
            let mut of_kind = self.instances.values().filter(|instance| instance.disk_template.is_stored_in(kind));
            if let Some(instance) = of_kind.find(|instance| instance.disks.iter().any(|disk| disk.pool.is_implicit())) {
                reject!(State, "The disks of instance '{}' are in {dir}", instance.name);
            }
            dir.clone_from(new);
        }
        if let Some(group) = &change.volume_group {
            if let Some(pool) = self.pools.values().find(|pool| pool.volume_group() == Some(group.as_str())) {
                reject!(State, "Volume group '{group}' belongs to pool '{}' already", pool.name);
            }
            next.volume_group.clone_from(group);
        }
        if next.hypervisors.is_empty() || next.disk_templates.is_empty() {
            reject!(Invalid, "At least one hypervisor and one disk template have to be enabled");
        }
        for (template, changes) in &change.diskparams {
            params::change(params::disk(*template), next.diskparams.entry(*template).or_default(), changes)
                .map_err(|error| Rejection::Invalid(format!("Disk template '{template}': {error}")))?;
        }
        for (name, changes) in &change.hvparams {
            let defs = params::hypervisor(name).ok_or_else(|| unknown("Hypervisor", name))?;
            params::change(defs, next.hvparams.entry(name.clone()).or_default(), changes)
                .map_err(|error| Rejection::Invalid(format!("Hypervisor '{name}': {error}")))?;
        }
        for defaults in next.hvparams.values().chain(change.os.values().flat_map(|os| os.hvparams.values())) {
            crate::identity::check_inheritable(defaults).map_err(Rejection::Invalid)?;
        }
        let invalid = |error: params::ParamError| Rejection::Invalid(error.to_string());
        params::change(params::BACKEND, &mut next.beparams, &change.beparams).map_err(invalid)?;
        params::change(params::NIC, &mut next.nicparams, &change.nicparams).map_err(invalid)?;
        params::change(params::NODE, &mut next.ndparams, &change.ndparams).map_err(invalid)?;
        if *change.ipolicy != PolicyChange::default() {
            next.ipolicy.change(&change.ipolicy, &next.disk_templates).map_err(Rejection::Invalid)?;
            let filled = Policy::fill(&next.disk_templates, &next.ipolicy, &OwnPolicy::default());
            filled.check_cluster().map_err(Rejection::Invalid)?;
        }
        Ok(())
    }

    pub(super) fn set_level(
        &mut self,
        level: Level,
        stamped: &BTreeSet<NodeId>,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        if level < self.level {
            reject!(State, "The feature level is {}, and can't be lowered", self.level);
        }
        if let Some((_, node)) = self.nodes.iter().find(|(id, _)| !stamped.contains(id)) {
            reject!(State, "Node '{}' has not confirmed feature level {level}", node.name);
        }
        // Names and results of a job's steps may differ between levels.
        if let Some(job) = self.jobs_in_progress().next() {
            reject!(State, "Job {} is in progress", job.id);
        }
        self.pass_old_levels(level, at);
        if self.level < Level::DRAINED_VOTERS && level >= Level::DRAINED_VOTERS {
            self.restore_drained_candidates(at);
        }
        if self.level < Level::XEN_REWINDS && level >= Level::XEN_REWINDS {
            self.drop_obsolete_ft_modes();
        }
        self.level = level;
        Ok(Applied::Done)
    }

    fn drop_obsolete_ft_modes(&mut self) {
        let inherited = self.cluster.iter_mut().flat_map(|cluster| {
            let systems = cluster.os.values_mut().flat_map(|settings| settings.hvparams.values_mut());
            cluster.hvparams.values_mut().chain(systems)
        });
        let own = self.instances.values_mut().map(|instance| &mut instance.hvparams);
        inherited.chain(own).for_each(crate::ft::drop_obsolete_mode);
    }

    pub(super) fn begin_master_term(&mut self, node: NodeId, term: u64, at: Timestamp) -> Result<Applied, Rejection> {
        if let Some(master_term) = self.master_term
            && term <= master_term.term
        {
            return Err(Rejection::StaleTerm { now: master_term.term, then: term });
        }
        let candidate = self.nodes.get(&node).ok_or_else(|| unknown("Node", node))?;
        if !candidate.may_be_master() {
            reject!(State, "Node '{}' is not a master candidate", candidate.name);
        }
        let before = self.master_term.replace(MasterTerm { node, term });
        if before.is_none_or(|before| before.node != node) {
            self.record(at, HistoryEvent::NewMaster { node });
        }
        Ok(Applied::Done)
    }

    pub(super) fn set_address_owner(&mut self, owner: Option<NodeId>) -> Result<Applied, Rejection> {
        // The master IP must be released before another node may take it.
        if let (Some(old), Some(new)) = (self.address_owner, owner)
            && old != new
        {
            reject!(State, "the master IP is still held by node '{}'", self.node_name(old));
        }
        if let Some(node) = owner {
            self.check_node_exists(node)?;
        }
        self.address_owner = owner;
        Ok(Applied::Done)
    }

    pub(super) fn force_recovery(
        &mut self,
        incarnation: Incarnation,
        fork_point: ForkPoint,
        node: Option<NodeId>,
        off: &[NodeId],
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        if incarnation.n <= self.incarnation.n {
            return Err(Rejection::Incarnation { now: self.incarnation.n, then: incarnation.n });
        }
        self.lineage.push((self.incarnation, fork_point));
        self.incarnation = incarnation;
        self.master_term = None;
        self.address_owner = None;
        // Every other node discards its Raft store before it joins the new incarnation.
        self.rewound.retain(|id, _| !self.nodes.contains_key(id));
        for id in off.iter().filter(|id| node != Some(**id)) {
            self.mark_dead(*id);
            // The lost entries may have written to a disk that is idle in this state.
            self.outdate_ended_node(*id, |mirror| mirror.primary.is_none());
            // The lost entries may have lifted a fence that this state still has.
            self.begin_ceph_fence(*id);
            for client in self.ceph.clients.values_mut() {
                client.senders.remove(id);
            }
        }
        for (id, node) in &mut self.nodes {
            node.armed = false;
            self.exemptions.remove(*id);
        }
        for instance in self.instances.values_mut() {
            instance.migration = None;
        }
        // This node's Raft log may be stale. Only the records of disks that it serves itself can be trusted.
        let own = node.and_then(|node| self.live(node));
        for mirror in self.mirrors_mut() {
            mirror.mode = MirrorMode::Manual;
            mirror.unverified |= own.is_none() || mirror.primary != own;
            mirror.bump_version(incarnation.n);
        }
        if let Some(node) = node {
            self.record(at, HistoryEvent::ForcedRecovery { node, off: off.to_vec() });
        }
        Ok(Applied::Done)
    }
}
