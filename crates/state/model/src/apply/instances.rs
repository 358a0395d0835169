//! Commands on instances.

use std::collections::{BTreeMap, BTreeSet};

use super::{exists, touch, unknown};
use crate::command::{Applied, Rejection};
use crate::event::InstanceEvent;
use crate::firewall::Peer;
use crate::history::HistoryEvent;
use crate::ids::{InstanceId, NodeId, RunId, Timestamp};
use crate::instance::{AdminState, Disk, Instance, InstanceChange, NodeGeneration, Provision};
use crate::params::{ParamValue, Params};
use crate::state::State;
use crate::tags;

/// VNC ports: from display 0 up to the first kernel DRBD port.
const VNC_PORTS: std::ops::Range<u16> = 5900..11_000;

impl State {
    fn assign_vnc_port(&self, instance: &mut Instance) {
        let defs = crate::params::hypervisor(&instance.hypervisor).unwrap_or_default();
        if instance.network_port.is_none() && defs.iter().any(|def| def.name == crate::hv_key!(vnc_bind_address)) {
            let taken: BTreeSet<u16> = self.instances.values().filter_map(|other| other.network_port).collect();
            instance.network_port = VNC_PORTS.into_iter().find(|port| !taken.contains(port));
        }
    }

    pub(super) fn add_instance(&mut self, new: &Instance, at: Timestamp) -> Result<Applied, Rejection> {
        if self.instance_by_name(&new.name).is_some() {
            return Err(exists("Instance", &new.name));
        }
        if self.instances.contains_key(&new.id) {
            return Err(exists("Instance", new.id));
        }
        for node in std::iter::once(&new.primary).chain(&new.secondaries) {
            self.check_vm_capable(*node)?;
        }
        if new.disk_template.has_disks() == new.disks.is_empty() {
            reject!(Invalid, "No disk information specified");
        }
        self.check_new_mirrors(new, &[])?;
        self.check_pools(new)?;
        self.check_cdroms(&new.hvparams, &Params::new())?;
        if new.owner.is_some() || new.run.is_some() || new.migration.is_some() {
            reject!(Invalid, "a new instance ('{}') can't be running already", new.name);
        }
        let mut instance = Instance { ctime: at, mtime: at, serial_no: 1, tags: BTreeSet::new(), ..new.clone() };
        tags::change(&mut instance.tags, &new.tags, &BTreeSet::new()).map_err(Rejection::Invalid)?;
        if self.level >= crate::Level::XEN_REWINDS {
            // It may come from a backup or an export of version 0.9.0.
            crate::ft::drop_obsolete_mode(&mut instance.hvparams);
        }
        self.assign_vnc_port(&mut instance);
        self.allocate_addresses(&mut instance)?;
        self.check_nics(&instance, &[])?;
        self.init_new_mirrors(&mut instance, &[])?;
        self.instances.insert(new.id, instance);
        self.assign_generation_id(new.id, at);
        if new.provision == Provision::Ready {
            self.add_instance_event(new.id, InstanceEvent::Created, at);
        }
        Ok(Applied::Done)
    }

    pub(super) fn modify_instance(
        &mut self,
        id: InstanceId,
        change: &InstanceChange,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id))?;
        let mut next = instance.clone();
        // The standby VM was created from the old configuration.
        next.standby = None;
        if let Some(name) = change.name.as_ref().filter(|name| **name != next.name) {
            if next.owner.is_some_and(|owner| !self.has_ended(owner)) {
                reject!(State, "Instance '{}' is running, it can't be renamed", next.name);
            }
            if self.instance_by_name(name).is_some() {
                return Err(exists("Instance", name));
            }
            next.name.clone_from(name);
        }
        if let Some(want) = change.want {
            if want == AdminState::Offline && next.owner.is_some_and(|owner| !self.has_ended(owner)) {
                reject!(State, "Instance '{}' is running, stop it before it is marked offline", next.name);
            }
            self.sites.check_want(&next, want)?;
            next.want = want;
        }
        next.provision = change.provision.unwrap_or(next.provision);
        if let Some(node) = change.primary.filter(|node| *node != next.primary) {
            if next.owner.is_some_and(|owner| !self.has_ended(owner)) {
                reject!(State, "Instance '{}' is running, its primary node can't be changed", next.name);
            }
            let old = next.primary;
            if next.disk_template.runs_on_any_node() && self.level >= crate::replay::ANY_PRIMARY {
                // An ended owner stays on record, so that `own` still waits until it is fenced.
                self.check_vm_capable(node)?;
            } else if let Some(place) = next.secondaries.iter_mut().find(|secondary| **secondary == node) {
                *place = old;
            } else {
                reject!(Invalid, "Node '{}' is not a secondary node of instance '{}'", self.node_name(node), next.name);
            }
            next.primary = node;
        }
        if let Some(storage) = &change.storage {
            let owner = next.owner.filter(|owner| !self.has_ended(*owner));
            if next.fill_map().is_some() {
                reject!(State, "Instance '{}' is still being restored, so its disks can't be changed", next.name);
            }
            let in_place = storage.template == next.disk_template
                && storage.primary.is_none()
                && storage.secondaries == next.secondaries
                && next.migration.is_none();
            // Hotplug requires the same run: a later one may use an unplugged disk, or lack a new one.
            let is_allowed = match change.under {
                Some(run) => owner.is_some() && next.run == Some(run) && in_place,
                None => owner.is_none(),
            };
            if !is_allowed && change.under.is_some() {
                reject!(State, "Instance '{}' has stopped or moved meanwhile; try again", next.name);
            }
            if !is_allowed {
                reject!(State, "Instance '{}' is running, its disks can't be replaced by others", next.name);
            }
            for node in storage.primary.iter().chain(&storage.secondaries) {
                self.check_vm_capable(*node)?;
            }
            if storage.template.has_disks() == storage.disks.is_empty() {
                reject!(Invalid, "No disk information specified");
            }
            next.primary = storage.primary.unwrap_or(next.primary);
            next.disk_template = storage.template;
            next.disks.clone_from(&storage.disks);
            next.secondaries.clone_from(&storage.secondaries);
            let old = |disk: &Disk| instance.disks.iter().find(|old| old.id == disk.id);
            if owner.is_none() && next.disks.iter().all(|disk| old(disk).is_none()) {
                next.owner = None;
                next.run = None;
            }
            // Disks that remain keep their current replication record and pool.
            for disk in &mut next.disks {
                if let Some(old) = old(disk) {
                    disk.mirror.clone_from(&old.mirror);
                    disk.pool = old.pool;
                }
            }
            self.check_new_mirrors(&next, &instance.disks)?;
            self.check_pools(&next)?;
            self.init_new_mirrors(&mut next, &instance.disks)?;
            if let Some((owner, run)) = owner.zip(change.under) {
                for mirror in
                    next.disks.iter_mut().filter(|disk| old(disk).is_none()).filter_map(|disk| disk.mirror.as_mut())
                {
                    self.prepare_members(mirror, owner.node);
                    if mirror.kernel.is_some() && mirror.in_sync().len() < 2 {
                        reject!(State, "A kernel DRBD disk can be added only while both of its nodes are up");
                    }
                    mirror.promote(self.incarnation.n, owner, run);
                }
            }
        }
        if let Some(os) = &change.os {
            next.os.clone_from(os);
        }
        if let Some(notes) = &change.notes {
            next.notes.clone_from(notes);
        }
        self.assign_vnc_port(&mut next);
        overlay(&mut next.hvparams, &change.hvparams);
        self.check_cdroms(&next.hvparams, &instance.hvparams)?;
        overlay(&mut next.beparams, &change.beparams);
        super::projects::check_template(&next)?;
        overlay(&mut next.osparams, &change.osparams);
        if let Some(nics) = &change.nics {
            next.nics.clone_from(nics);
            self.allocate_addresses(&mut next)?;
            self.check_nics(&next, &instance.nics)?;
        }
        tags::change(&mut next.tags, &change.add_tags, &change.remove_tags).map_err(Rejection::Invalid)?;
        touch(&mut next.serial_no, &mut next.mtime, at);
        let is_created = matches!((instance.provision, next.provision), (Provision::Creating(_), Provision::Ready));
        let renamed = (instance.name != next.name).then(|| InstanceEvent::Renamed { from: instance.name.clone() });
        if renamed.is_some() {
            let old = instance.name.clone();
            self.rename_peer(&Peer::Instance(old.clone()), &Peer::Instance(next.name.clone()))?;
            self.backups.rename_instance(&old, &next.name);
        }
        self.instances.insert(id, next);
        self.assign_generation_id(id, at);
        if change.storage.is_some() {
            self.settle_snapshots(id);
        }
        if let Some(event) = is_created.then_some(InstanceEvent::Created).or(renamed) {
            self.add_instance_event(id, event, at);
        }
        self.account_admin_state(id, at);
        Ok(Applied::Done)
    }

    pub(super) fn remove_instance(&mut self, id: InstanceId, at: Timestamp) -> Result<Applied, Rejection> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id))?;
        if let Some(owner) = instance.owner
            && !self.has_ended(owner)
        {
            reject!(State, "Instance '{}' is still running on node '{}'", instance.name, self.node_name(owner.node));
        }
        if !matches!(instance.provision, Provision::Creating(_)) {
            self.add_instance_event(id, InstanceEvent::Removed, at);
            self.revoke_grants_on(id);
        }
        self.instances.remove(&id);
        self.settle_snapshots(id);
        self.availability.remove(&id);
        self.timelines.remove(&id);
        self.private_osparams.instances.remove(&id);
        self.cloud_init.remove(&id);
        self.detach_rule_sets(id);
        self.leave_projects(id);
        self.backups.records.remove(&id);
        self.backups.fills.remove(&id);
        self.sites.forget(id);
        Ok(Applied::Done)
    }

    pub(super) fn own(&mut self, id: InstanceId, node: NodeId, time: Timestamp) -> Result<Applied, Rejection> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id))?;
        let at = self.nodes.get(&node).ok_or_else(|| unknown("Node", node))?;
        if let Some(owner) = instance.owner
            && !self.has_ended(owner)
        {
            reject!(State, "Instance '{}' is already running on node '{}'", instance.name, self.node_name(owner.node));
        }
        if let Some(owner) = instance.owner.filter(|owner| owner.node != node && !self.is_fenced(*owner))
            && instance.disk_template.runs_on_any_node()
            && !instance.disk_template.fences_writers()
        {
            let dead = self.node_name(owner.node);
            reject!(
                State,
                "Instance '{}' may still run on node '{dead}', which was declared dead but is not fenced. If you are \
                 certain that the node is powered off, run 'cardume instance failover --ignore-consistency {}'",
                instance.name,
                instance.name
            );
        }
        if instance.disk_template.is_mirrored() {
            self.check_own_mirrors(instance, node)?;
        } else if instance.primary != node && !instance.disk_template.runs_on_any_node() {
            reject!(State, "node '{}' does not hold the disks of instance '{}'", at.name, instance.name);
        }
        if matches!(instance.provision, Provision::Removing(_)) {
            reject!(State, "Instance '{}' is being removed", instance.name);
        }
        self.check_not_shutting_down(node)?;
        if at.left {
            reject!(State, "node '{}' was shut down, and has not come back since", at.name);
        }
        if at.dead {
            reject!(State, "node '{}' was declared dead, and can't run instances until it has rejoined", at.name);
        }
        self.check_ceph_access(instance, node)?;
        let (from, name) = (instance.primary, instance.name.clone());
        let owner = NodeGeneration { node, generation: at.generation };
        let run = self.next_run();
        self.own_mirrors(id, owner, run);
        if from != node {
            self.record(time, HistoryEvent::Moved { instance: id, name, from, to: node, live: false });
        }
        Ok(Applied::Run(run))
    }

    pub(super) fn disown(
        &mut self,
        id: InstanceId,
        run: RunId,
        want: Option<AdminState>,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let n = self.incarnation.n;
        if self.instances.get(&id).is_some_and(|instance| instance.run == Some(run)) {
            self.outdate_if_ahead(id);
        }
        let instance = self.instances.get_mut(&id).ok_or_else(|| unknown("Instance", id))?;
        if instance.run != Some(run) {
            reject!(State, "instance '{}' is not in run {run} any more", instance.name);
        }
        instance.owner = None;
        instance.run = None;
        Self::disown_mirrors(instance, n);
        if let Some(want) = want
            && instance.want != want
        {
            instance.want = want;
            touch(&mut instance.serial_no, &mut instance.mtime, at);
        }
        // A stopped session would otherwise count as deposed.
        self.ft.sessions.remove(&id);
        self.account_disown(id, run, at);
        Ok(Applied::Done)
    }
}

/// Sets the parameters that are `Some`, and removes those that are `None` so that they are inherited again.
fn overlay(params: &mut Params, change: &BTreeMap<String, Option<ParamValue>>) {
    for (name, value) in change {
        match value {
            Some(value) => params.insert(name.clone(), value.clone()),
            None => params.remove(name),
        };
    }
}
