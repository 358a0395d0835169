//! Commands on mirrored disks (protocol, section 3). Every change to a disk's record calls [`Mirror::bump_version`], so
//! each accepted command increments the version.

use std::collections::BTreeSet;

use super::disk_owners::assign_owner;
use super::unknown;
use crate::command::{Applied, Rejection};
use crate::disk::{Comparison, DiskRejection, Epoch, Forced, MAX_REPLICAS, Mirror, MirrorMode, MirrorReplica, Version};
use crate::history::HistoryEvent;
use crate::ids::{DiskId, Generation, InstanceId, NodeId, ReplicaId, RunId, Timestamp};
use crate::instance::{Disk, Instance, NodeGeneration, Provision};
use crate::state::State;

/// The identity, epoch and version under which a primary proposes.
pub(super) struct Primary {
    pub disk: DiskId,
    pub by: NodeGeneration,
    pub epoch: Epoch,
    pub ver: Version,
}

impl Mirror {
    /// Increments the version, in incarnation `n`.
    pub(super) fn bump_version(&mut self, n: u64) {
        self.ver = Version { n, v: self.ver.v + 1 };
    }

    /// Makes `owner` the primary, in a new epoch.
    pub(super) fn promote(&mut self, n: u64, owner: NodeGeneration, run: RunId) {
        self.epoch = Epoch { n, e: self.epoch.e + 1 };
        self.primary = Some(owner);
        self.run = Some(run);
        self.bump_version(n);
    }

    pub(super) fn remove_members(&mut self, replicas: &[ReplicaId]) {
        for rid in replicas {
            if let Some(replica) = self.replicas.get_mut(rid)
                && replica.member.take().is_some()
            {
                replica.left = self.ver;
            }
        }
    }
}

impl State {
    pub(super) fn mirror(&self, disk: DiskId) -> Result<&Mirror, Rejection> {
        let mut disks = self.instances.values().flat_map(|instance| &instance.disks);
        disks.find(|it| it.id == disk).and_then(|it| it.mirror.as_ref()).ok_or_else(|| unknown("Mirrored disk", disk))
    }

    pub(super) fn mirror_mut(&mut self, disk: DiskId) -> Result<&mut Mirror, Rejection> {
        let id = self.instance_of(disk)?.id;
        let mut disks = self.instances.get_mut(&id).into_iter().flat_map(|instance| &mut instance.disks);
        disks.find(|it| it.id == disk).and_then(|it| it.mirror.as_mut()).ok_or_else(|| unknown("Mirrored disk", disk))
    }

    /// Returns whether `node` must stay in sync because no other usable node is a member of all the instance's disks
    /// (T10). Only such a node can become primary, and only a primary resynchronizes the others.
    pub fn is_last_complete_node(&self, instance: &Instance, node: NodeId) -> bool {
        // A single disk keeps its last member anyway.
        if self.level < crate::replay::LAST_COMPLETE_NODE || instance.mirrors().count() < 2 {
            return false;
        }
        let is_complete =
            |id: NodeId| !self.rewound.contains_key(&id) && instance.mirrors().all(|mirror| mirror.is_member_on(id));
        is_complete(node) && !self.nodes.iter().any(|(id, other)| *id != node && !other.dead && is_complete(*id))
    }

    /// Takes a node whose generation has ended out of the in-sync sets of the `chosen` disks, unless it is a disk's
    /// last member or an instance's last complete node. Staying is safe: a primary waits for every member (W6).
    pub(super) fn outdate_ended_node(&mut self, node: NodeId, chosen: impl Fn(&Mirror) -> bool) {
        let n = self.incarnation.n;
        let kept = self.instances.values().filter(|instance| self.is_last_complete_node(instance, node));
        let kept: Vec<InstanceId> = kept.map(|instance| instance.id).collect();
        for instance in self.instances.values_mut().filter(|instance| !kept.contains(&instance.id)) {
            for mirror in instance.mirrors_mut() {
                let Some((rid, _)) = mirror.replica_on(node) else { continue };
                if chosen(mirror) && mirror.is_member(rid) && mirror.in_sync().len() > 1 {
                    mirror.remove_members(&[rid]);
                    mirror.bump_version(n);
                }
            }
        }
    }

    /// Checks that the proposer is the disk's primary and knows the current version.
    fn check_primary(&self, proposer: &Primary) -> Result<&Mirror, Rejection> {
        let mirror = self.mirror(proposer.disk)?;
        if self.has_ended(proposer.by) {
            return Err(Rejection::Disk(DiskRejection::GenerationEnded(proposer.by)));
        }
        if mirror.epoch != proposer.epoch || mirror.primary != Some(proposer.by) {
            return Err(Rejection::Disk(DiskRejection::Deposed { now: mirror.epoch, then: proposer.epoch }));
        }
        check_version(mirror, proposer.ver)?;
        Ok(mirror)
    }

    pub(super) fn outdate(
        &mut self,
        proposer: Primary,
        replicas: &[ReplicaId],
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let mirror = self.check_primary(&proposer)?;
        if mirror.in_sync().iter().all(|member| replicas.contains(member)) {
            reject!(State, "disk {} would be left without a replica that holds its data", proposer.disk);
        }
        let left: Vec<NodeId> = mirror
            .replicas
            .iter()
            .filter(|(rid, replica)| replica.member.is_some() && replicas.contains(rid))
            .map(|(_, replica)| replica.node)
            .collect();
        let n = self.incarnation.n;
        let mirror = self.mirror_mut(proposer.disk)?;
        mirror.remove_members(replicas);
        mirror.bump_version(n);
        if !left.is_empty() {
            let (instance, name, index) = self.locate_disk(proposer.disk)?;
            self.record(at, HistoryEvent::Outdated { instance, name, index, nodes: left });
        }
        Ok(Applied::Done)
    }

    pub(super) fn solo(
        &mut self,
        proposer: Primary,
        replicas: &[ReplicaId],
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        if self.check_primary(&proposer)?.mode != MirrorMode::Manual {
            reject!(State, "disk {} is in strict mode", proposer.disk);
        }
        self.outdate(proposer, replicas, at)
    }

    pub(super) fn in_sync(
        &mut self,
        proposer: Primary,
        replica: ReplicaId,
        generation: Generation,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let mirror = self.check_primary(&proposer)?;
        let joining = mirror.replicas.get(&replica).ok_or_else(|| unknown("Replica", replica))?;
        let (node, joins) = (joining.node, joining.member.is_none());
        if joining.deferred {
            reject!(State, "replica {replica} has no storage on node '{}'", self.node_name(node));
        }
        if self.has_ended(NodeGeneration { node, generation }) {
            reject!(
                State,
                "node '{}' rebooted or was declared dead after its replica was resynchronized",
                self.node_name(node)
            );
        }
        let boot = self.boot(node);
        let n = self.incarnation.n;
        let mirror = self.mirror_mut(proposer.disk)?;
        if let Some(joining) = mirror.replicas.get_mut(&replica) {
            joining.member = Some(boot);
        }
        mirror.rewound.remove(&replica);
        mirror.bump_version(n);
        if joins {
            let (instance, name, index) = self.locate_disk(proposer.disk)?;
            self.record(at, HistoryEvent::InSync { instance, name, index, node });
            self.after_resync(proposer.disk, replica)?;
            self.follow_resync(proposer.disk, replica)?;
        }
        Ok(Applied::Done)
    }

    pub(super) fn add_replica(
        &mut self,
        disk: DiskId,
        ver: Version,
        replica: ReplicaId,
        node: NodeId,
        slot: u8,
    ) -> Result<Applied, Rejection> {
        let mirror = self.mirror(disk)?;
        check_version(mirror, ver)?;
        check_changeable(mirror, disk)?;
        self.check_vm_capable(node)?;
        self.check_node_has_pools(disk, node)?;
        if usize::from(slot) >= MAX_REPLICAS {
            reject!(Invalid, "a disk can have at most {MAX_REPLICAS} replicas");
        }
        if mirror.replicas.contains_key(&replica)
            || mirror.replicas.values().any(|it| it.node == node || it.slot == slot)
        {
            reject!(State, "disk {disk} has a replica on node '{}' or in slot {slot} already", self.node_name(node));
        }
        let n = self.incarnation.n;
        let instance = self.instance_of(disk)?;
        let id = instance.id;
        let follow = instance.primary != node && !instance.secondaries.contains(&node);
        let mirror = self.mirror_mut(disk)?;
        mirror.replicas.insert(replica, MirrorReplica::added(node, slot));
        mirror.bump_version(n);
        if follow && let Some(instance) = self.instances.get_mut(&id) {
            instance.secondaries.push(node);
        }
        self.update_mirror_modes();
        Ok(Applied::Done)
    }

    pub(super) fn remove_replica(
        &mut self,
        disk: DiskId,
        ver: Version,
        replica: ReplicaId,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let mirror = self.mirror(disk)?;
        check_version(mirror, ver)?;
        check_changeable(mirror, disk)?;
        let removed = mirror.replicas.get(&replica).ok_or_else(|| unknown("Replica", replica))?;
        let instance = self.instance_of(disk)?;
        if removed.member.is_some() {
            // The remaining members hold every acknowledged write.
            if mirror.in_sync().len() == 1 {
                reject!(State, "replica {replica} is the only one that is in sync");
            }
            if removed.node == instance.primary {
                reject!(
                    State,
                    "replica {replica} is in sync on node '{}', the primary node of instance '{}'",
                    self.node_name(removed.node),
                    instance.name
                );
            }
            if self.is_last_complete_node(instance, removed.node) {
                reject!(
                    State,
                    "node '{}' is the only one that is in sync for all disks of instance '{}'",
                    self.node_name(removed.node),
                    instance.name
                );
            }
        }
        if let Some(migration) = instance.migration.filter(|migration| migration.to.node == removed.node) {
            reject!(
                State,
                "instance '{}' is about to move to node '{}', where replica {replica} is",
                instance.name,
                self.node_name(migration.to.node)
            );
        }
        let (n, id) = (self.incarnation.n, instance.id);
        self.before_removal(disk, replica)?;
        self.follow_removal(disk, replica, at)?;
        let mirror = self.mirror_mut(disk)?;
        mirror.replicas.remove(&replica);
        mirror.rewound.remove(&replica);
        mirror.bump_version(n);
        if let Some(instance) = self.instances.get_mut(&id) {
            let disks = &instance.disks;
            instance.secondaries.retain(|node| {
                disks.iter().filter_map(|disk| disk.mirror.as_ref()).any(|mirror| mirror.replica_on(*node).is_some())
            });
        }
        self.settle_snapshots(id);
        self.update_mirror_modes();
        Ok(Applied::Done)
    }

    pub(super) fn grow(&mut self, disk: DiskId, ver: Version, size_mib: u64) -> Result<Applied, Rejection> {
        let disks = &self.instance_of(disk)?.disks;
        if self.instance_of(disk)?.fill_map().is_some() {
            reject!(State, "disk {disk} is still being restored, so it can't grow");
        }
        if let Some(mirror) = disks.iter().find(|it| it.id == disk).and_then(|it| it.mirror.as_ref()) {
            check_version(mirror, ver)?;
        }
        let n = self.incarnation.n;
        let disks = self.instances.values_mut().flat_map(|instance| &mut instance.disks);
        for it in disks.filter(|it| it.id == disk) {
            if size_mib < it.size_mib {
                reject!(Invalid, "a disk of {} MiB can't shrink to {size_mib} MiB", it.size_mib);
            }
            it.size_mib = size_mib;
            if let Some(mirror) = &mut it.mirror {
                mirror.bump_version(n);
            }
        }
        Ok(Applied::Done)
    }

    pub(super) fn compared(&mut self, disk: DiskId, differing: u64, at: Timestamp) -> Result<Applied, Rejection> {
        self.before_comparison_is_recorded(disk, differing)?;
        self.follow_comparison(disk, differing, at)?;
        let n = self.incarnation.n;
        let mirror = self.mirror_mut(disk)?;
        mirror.compared = Some(Comparison { at, differing });
        mirror.bump_version(n);
        Ok(Applied::Done)
    }

    pub(super) fn force(
        &mut self,
        id: InstanceId,
        node: NodeId,
        bases: &[(DiskId, Version)],
        asserted_off: bool,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id))?;
        self.check_node_exists(node)?;
        let Some(owner) = self.live(node) else {
            reject!(State, "Node '{}' is dead or has not joined", self.node_name(node));
        };
        if !asserted_off && instance.owner.is_some_and(|owner| !self.has_ended(owner)) {
            reject!(
                State,
                "Instance '{}' is owned by a node that is not known to be dead; you have to confirm that the node is \
                 powered off",
                instance.name
            );
        }
        if matches!(instance.provision, Provision::Removing(_)) {
            reject!(State, "Instance '{}' is being removed", instance.name);
        }
        if instance.deferred_nodes().contains(&node) {
            reject!(
                State,
                "A disk of instance '{}' was never copied to node '{}'",
                instance.name,
                self.node_name(node)
            );
        }
        for disk in &instance.disks {
            let known = bases.iter().any(|(id, _)| *id == disk.id);
            if !known || disk.mirror.as_ref().is_none_or(|mirror| mirror.replica_on(node).is_none()) {
                reject!(
                    State,
                    "disk {} of instance '{}' has no replica on node '{}' whose version is known",
                    disk.id,
                    instance.name,
                    self.node_name(node)
                );
            }
        }
        self.check_filled_on(instance, node, bases)?;
        let (n, boot) = (self.incarnation.n, self.boot(node));
        let (name, from) = (instance.name.clone(), instance.owner.map(|owner| owner.node));
        let run = self.next_run();
        if let Some(instance) = self.instances.get_mut(&id) {
            for disk in &mut instance.disks {
                let base = bases.iter().find(|(id, _)| *id == disk.id).map(|(_, base)| *base);
                if let (Some(mirror), Some(base)) = (&mut disk.mirror, base) {
                    let to = mirror.replica_on(node).map(|(rid, _)| rid);
                    let others: Vec<_> = mirror.replicas.keys().copied().filter(|rid| Some(*rid) != to).collect();
                    mirror.remove_members(&others);
                    if let Some(replica) = to.and_then(|rid| mirror.replicas.get_mut(&rid)) {
                        replica.member = Some(boot.clone());
                    }
                    mirror.unverified = false;
                    let was_rewound = to.is_some_and(|rid| mirror.rewound.remove(&rid).is_some());
                    // The replica has followed versions that the Raft log has lost, so a guest may have written since (C9).
                    mirror.rollback = mirror.rollback.filter(|_| base <= mirror.ver);
                    // An image may lack writes of its own version, so a replica of that version has diverged too (B2).
                    let base = Version { v: base.v.saturating_sub(u64::from(was_rewound)), ..base };
                    mirror.forces.push(Forced { base, at: Version { n, v: mirror.ver.v + 1 } });
                }
            }
            assign_owner(instance, n, owner, run);
        }
        self.renew_generation_id(id, at);
        self.record(at, HistoryEvent::Forced { instance: id, name, from, to: node });
        Ok(Applied::Run(run))
    }

    /// Checks that an instance's disks match its template and nodes. `old` lists its previous disks, which may remain.
    pub(super) fn check_new_mirrors(&self, new: &Instance, old: &[Disk]) -> Result<(), Rejection> {
        for disk in &new.disks {
            let Some(mirror) = &disk.mirror else {
                if new.disk_template.is_mirrored() {
                    reject!(Invalid, "disk {} of '{}' has no replicas", disk.id, new.name);
                }
                continue;
            };
            let nodes: BTreeSet<NodeId> = mirror.replicas.values().map(|replica| replica.node).collect();
            let slots: BTreeSet<u8> = mirror.replicas.values().map(|replica| replica.slot).collect();
            let unused = !mirror.in_sync().is_empty() && mirror.primary.is_none() && mirror.run.is_none();
            let known = std::iter::once(&new.primary).chain(&new.secondaries).all(|node| nodes.contains(node));
            let right = new.disk_template.is_mirrored()
                && known
                && nodes.len() == mirror.replicas.len()
                && nodes.len() == 1 + new.secondaries.len()
                && (mirror.kernel.is_none() || nodes.len() == 2)
                && slots.len() == nodes.len()
                && slots.iter().all(|slot| usize::from(*slot) < MAX_REPLICAS)
                && (unused || old.iter().any(|old| old.id == disk.id));
            if !right {
                reject!(Invalid, "the replicas of disk {} don't fit the nodes of instance '{}'", disk.id, new.name);
            }
            if disk.deferred_nodes().next().is_some() && old.iter().all(|old| old.id != disk.id) {
                self.check_deferral(new, mirror)?;
            }
        }
        Ok(())
    }

    /// Checks a new disk that has deferred replicas.
    fn check_deferral(&self, instance: &Instance, mirror: &Mirror) -> Result<(), Rejection> {
        if mirror.kernel.is_some()
            || mirror.replicas.values().any(|replica| replica.deferred && replica.member.is_some())
        {
            reject!(Invalid, "a deferred replica of instance '{}' is in sync, or of kernel DRBD", instance.name);
        }
        // Otherwise no node might be in sync for all disks, and none could become their primary (T10).
        if !instance.mirrors().all(|mirror| mirror.is_member_on(instance.primary)) {
            reject!(
                State,
                "Instance '{}' is not in sync on its primary node '{}', so a new disk needs all of its nodes. Nothing \
                 was changed; bring them back first",
                instance.name,
                self.node_name(instance.primary)
            );
        }
        Ok(())
    }

    /// Initializes the epoch, version and mode of each disk that is not in `old`, and allocates kernel DRBD minors.
    pub(super) fn init_new_mirrors(&self, new: &mut Instance, old: &[Disk]) -> Result<(), Rejection> {
        let n = self.incarnation.n;
        let mirrors = self.instances.values().flat_map(Instance::mirrors);
        let mut minors: BTreeSet<u32> = mirrors.filter_map(|mirror| Some(mirror.kernel?.minor)).collect();
        let fresh = new.disks.iter_mut().filter(|disk| old.iter().all(|old| old.id != disk.id));
        for mirror in fresh.filter_map(|disk| disk.mirror.as_mut()) {
            if let Some(kernel) = &mut mirror.kernel {
                let full = || Rejection::State("no kernel DRBD minor number is free".to_owned());
                *kernel = kernel.with_free_minor(&minors).ok_or_else(full)?;
                minors.insert(kernel.minor);
            }
            (mirror.cuts, mirror.baselines, mirror.rollback, mirror.moving_to) = Default::default();
            (mirror.fill, mirror.filled) = (None, None);
            mirror.mode = self.mode_of(mirror);
            mirror.epoch = Epoch { n, e: 0 };
            mirror.ver = Version { n, v: 1 };
            for replica in mirror.replicas.values_mut() {
                replica.left = Version { n, v: 0 };
            }
        }
        Ok(())
    }

    pub(super) fn instance_of(&self, disk: DiskId) -> Result<&Instance, Rejection> {
        let has = |instance: &&Instance| instance.disks.iter().any(|it| it.id == disk);
        self.instances.values().find(has).ok_or_else(|| unknown("Disk", disk))
    }

    /// Returns the id and name of a disk's instance, and the disk's index.
    fn locate_disk(&self, disk: DiskId) -> Result<(InstanceId, String, usize), Rejection> {
        let instance = self.instance_of(disk)?;
        let index = instance.disks.iter().position(|it| it.id == disk).unwrap_or_default();
        Ok((instance.id, instance.name.clone(), index))
    }

    pub(super) fn boot(&self, node: NodeId) -> String {
        self.nodes.get(&node).map(|node| node.boot.clone()).unwrap_or_default()
    }

    pub(super) fn check_vm_capable(&self, node: NodeId) -> Result<(), Rejection> {
        let node = self.nodes.get(&node).ok_or_else(|| unknown("Node", node))?;
        if !node.vm_capable {
            reject!(State, "Node '{}' is not vm_capable", node.name);
        }
        Ok(())
    }
}

fn check_version(mirror: &Mirror, then: Version) -> Result<(), Rejection> {
    if mirror.ver != then {
        return Err(Rejection::Disk(DiskRejection::VersionMoved { now: mirror.ver, then }));
    }
    Ok(())
}

/// Refuses replica changes on kernel DRBD disks, whose two nodes are fixed at creation.
fn check_changeable(mirror: &Mirror, disk: DiskId) -> Result<(), Rejection> {
    if mirror.kernel.is_some() {
        reject!(State, "disk {disk} is replicated by the kernel's DRBD, between the two nodes on which it was made");
    }
    Ok(())
}

/// Takes a node's replicas out of the in-sync sets of an instance's disks. The caller increments their versions.
pub(super) fn outdate_node(instance: &mut Instance, node: NodeId) {
    for mirror in instance.mirrors_mut() {
        let member = mirror.replica_on(node).map(|(rid, _)| rid);
        mirror.remove_members(member.as_slice());
    }
}

#[cfg(test)]
mod tests;
