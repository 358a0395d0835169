//! Commands on snapshots, baselines and rollbacks (protocol, section 17).

use std::collections::{BTreeMap, BTreeSet};

use super::{exists, unknown};
use crate::command::{Applied, Rejection};
use crate::damage::Kept;
use crate::disk::{DiskRejection, Mirror};
use crate::ids::{DiskId, InstanceId, JobId, ReplicaId, SnapshotId, Timestamp};
use crate::instance::{Disk, Instance, Provision};
use crate::limits;
use crate::snapshot::{
    Cut, CutEvent, CutReport, Doubt, Keeps, Purpose, Snapshot, SnapshotChange, SnapshotConfig, check_name,
};
use crate::state::State;

/// Maximum length of a node's reason for losing a cut, in characters.
const MAX_REASON: usize = 256;

impl State {
    pub(super) fn change_snapshots(&mut self, change: &SnapshotChange, at: Timestamp) -> Result<Applied, Rejection> {
        match change {
            SnapshotChange::Begin { id, instance, name, purpose, job } => {
                let config = self.check_new_snapshot(*id, *instance, name, *purpose)?;
                let (id, instance, name, purpose, job) = (*id, *instance, name.clone(), *purpose, *job);
                let (taken, frozen, running, given_up) = Default::default();
                let time = at;
                self.add_snapshot(Snapshot {
                    id,
                    instance,
                    name,
                    purpose,
                    job,
                    time,
                    taken,
                    frozen,
                    running,
                    config,
                    given_up,
                });
            }
            SnapshotChange::Taken { id, holders, frozen, running, source } => {
                if let Some((snapshot, source)) = self.snapshots.get(id).zip(*source) {
                    self.check_cut_source(snapshot, source)?;
                }
                self.set_holders(*id, holders)?;
                if let Some(snapshot) = self.snapshots.get_mut(id) {
                    (snapshot.taken, snapshot.time, snapshot.frozen, snapshot.running) = (true, at, *frozen, *running);
                }
            }
            SnapshotChange::Remove { id } => self.remove_snapshot(*id)?,
            SnapshotChange::Rollback { id } => {
                let snapshot = self.taken_snapshot(*id)?;
                if let Some(why) = &snapshot.given_up {
                    reject!(State, "Snapshot '{}' was given up: {why}", snapshot.name);
                }
                if snapshot.purpose != Purpose::User {
                    reject!(Invalid, "Snapshot '{}' is temporary, and can't be rolled back to", snapshot.name);
                }
                let instance = snapshot.instance;
                self.set_rollback(instance, Some(*id))?;
                self.renew_generation_id(instance, at);
            }
            SnapshotChange::AbortRollback { instance } => self.set_rollback(*instance, None)?,
            SnapshotChange::SetBaseline { name, snapshot } => self.set_baseline(name, *snapshot)?,
            SnapshotChange::Judge { id, disk, holders, trusted } => self.judge_cut(*id, *disk, holders, *trusted)?,
            SnapshotChange::Repaired { disk, source } => self.after_repair(*disk, *source)?,
            SnapshotChange::Damage(change) => self.change_damage(change, at)?,
            SnapshotChange::RemoveBaseline { name, instance } => {
                let has = |it: &&Instance| instance.is_none_or(|id| id == it.id) && self.baseline(it, name).is_some();
                for id in self.instances.values().filter(has).map(|it| it.id).collect::<Vec<_>>() {
                    for (_, mirror) in self.mirrors_of(id) {
                        mirror.baselines.remove(name);
                    }
                    self.ceph.baselines.entry(id).or_default().remove(name);
                    self.settle_snapshots(id);
                }
            }
        }
        Ok(Applied::Done)
    }

    fn mirrors_of(&mut self, instance: InstanceId) -> impl Iterator<Item = (DiskId, &mut Mirror)> {
        let disks = self.instances.get_mut(&instance).into_iter().flat_map(|instance| &mut instance.disks);
        disks.filter_map(|disk| Some((disk.id, disk.mirror.as_mut()?)))
    }

    fn taken_snapshot(&self, id: SnapshotId) -> Result<&Snapshot, Rejection> {
        match self.snapshots.get(&id).ok_or_else(|| unknown("Snapshot", id))? {
            snapshot if snapshot.taken => Ok(snapshot),
            snapshot => reject!(State, "Snapshot '{}' is still being created", snapshot.name),
        }
    }

    /// Checks that a snapshot may be begun, and returns the configuration that it records.
    fn check_new_snapshot(
        &self,
        id: SnapshotId,
        instance: InstanceId,
        name: &str,
        purpose: Purpose,
    ) -> Result<SnapshotConfig, Rejection> {
        let instance = self.instances.get(&instance).ok_or_else(|| unknown("Instance", instance))?;
        check_name(name).map_err(Rejection::Invalid)?;
        if self.snapshots.contains_key(&id) || instance.mirrors().any(|mirror| mirror.cuts.contains_key(&id)) {
            return Err(exists("Snapshot", id));
        }
        if !instance.disk_template.capabilities().snapshots || instance.disks.iter().any(Disk::uses_kernel_drbd) {
            reject!(Invalid, "Instance '{}' can't have snapshots, which need the built-in mirror", instance.name);
        }
        if instance.provision != Provision::Ready {
            reject!(State, "Instance '{}' is being created, converted or removed", instance.name);
        }
        // Cuts lie beneath the engine, where what is not filled reads as zeroes (Z6).
        if instance.fill_map().is_some() {
            reject!(State, "Instance '{}' is still being restored", instance.name);
        }
        if self.rollback(instance).is_some() {
            reject!(State, "Instance '{}' has an unfinished rollback; start it, or roll it back again", instance.name);
        }
        if purpose == Purpose::User {
            if self.snapshot_by_name(instance.id, name).is_some() {
                return Err(exists("Snapshot", name));
            }
            let count = self.snapshots_of(instance.id).iter().filter(|it| it.purpose == Purpose::User).count();
            if let Err(limit) = limits::INSTANCE_SNAPSHOTS.check(count + 1) {
                reject!(State, "One more snapshot of '{}' {limit}; remove one first", instance.name);
            }
        }
        Ok(config_of(instance))
    }

    fn add_snapshot(&mut self, snapshot: Snapshot) {
        let keeps = if snapshot.purpose == Purpose::User { Keeps::Data } else { Keeps::TemporaryData };
        let records_damage = self.records_damage();
        let disks = self.instances.get(&snapshot.instance).into_iter().flat_map(|instance| &instance.disks);
        let damaged = BTreeSet::from_iter(disks.filter(|disk| self.is_damaged(disk)).map(|disk| disk.id));
        for ((_, mirror), disk) in self.mirrors_of(snapshot.instance).zip(&snapshot.config.disks) {
            let tracking_ended = records_damage && mirror.differs();
            let (holders, doubt) =
                (BTreeSet::new(), (tracking_ended || damaged.contains(&disk.id)).then(Doubt::default));
            mirror.cuts.insert(snapshot.id, Cut { size_mib: disk.size_mib, keeps, holders, doubt, tracking_ended });
        }
        self.snapshots.insert(snapshot.id, snapshot);
    }

    fn set_holders(
        &mut self,
        id: SnapshotId,
        holders: &BTreeMap<DiskId, BTreeSet<ReplicaId>>,
    ) -> Result<(), Rejection> {
        let snapshot = self.snapshots.get(&id).ok_or_else(|| unknown("Snapshot", id))?;
        let instance = self.instances.get(&snapshot.instance).ok_or_else(|| unknown("Instance", snapshot.instance))?;
        if snapshot.taken {
            reject!(State, "Snapshot '{}' has been taken already", snapshot.name);
        }
        let shape = |disk: &Disk| (disk.id, disk.size_mib);
        if !instance.disks.iter().map(shape).eq(snapshot.config.disks.iter().map(shape)) {
            reject!(State, "The disks of instance '{}' changed while its snapshot was taken; try again", instance.name);
        }
        let held = |disk: DiskId, mirror: &Mirror| -> BTreeSet<ReplicaId> {
            holders.get(&disk).into_iter().flatten().filter(|rid| mirror.replicas.contains_key(rid)).copied().collect()
        };
        if let Some(disk) = instance.disks.iter().find(|it| it.mirror.iter().any(|of| held(it.id, of).is_empty())) {
            reject!(State, "No replica of disk {} holds snapshot '{}'", disk.id, snapshot.name);
        }
        for (disk, mirror) in self.mirrors_of(instance.id) {
            let holders = held(disk, mirror);
            let Some(cut) = mirror.cuts.get_mut(&id) else { continue };
            if let Some(doubt) = &mut cut.doubt {
                doubt.originals.clone_from(&holders);
            }
            cut.holders = holders;
        }
        Ok(())
    }

    pub(super) fn remove_snapshot(&mut self, id: SnapshotId) -> Result<(), Rejection> {
        let Some(snapshot) = self.snapshots.get(&id) else { return Ok(()) };
        let instance = snapshot.instance;
        if self
            .instances
            .get(&instance)
            .is_some_and(|it| it.disks.iter().any(|disk| self.rollback_of(disk) == Some(id)))
        {
            reject!(State, "Snapshot '{}' is needed by an unfinished rollback, and was not removed", snapshot.name);
        }
        self.snapshots.remove(&id);
        self.settle_snapshots(instance);
        Ok(())
    }

    /// Begins or ends a rollback. A disk that the new snapshot lacks keeps an unfinished one.
    fn set_rollback(&mut self, id: InstanceId, to: Option<SnapshotId>) -> Result<(), Rejection> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id))?;
        if instance.owner.is_some() {
            reject!(State, "Instance '{}' is running or has its disks activated; stop it first", instance.name);
        }
        if instance.provision != Provision::Ready {
            reject!(State, "Instance '{}' is being created, converted or removed", instance.name);
        }
        if instance.disk_template.is_in_ceph() {
            match to.and_then(|to| self.snapshots.get(&to)) {
                Some(snapshot) => {
                    self.ceph.rollbacks.extend(snapshot.config.disks.iter().map(|disk| (disk.id, snapshot.id)));
                    self.ceph.baselines.remove(&id);
                    let earlier = self.needed_snapshots(id);
                    self.ceph.untracked.extend(earlier);
                }
                None => self.ceph.rollbacks.retain(|id, _| instance.disks.iter().all(|disk| disk.id != *id)),
            }
        }
        let n = self.incarnation.n;
        for (_, mirror) in self.mirrors_of(id).filter(|(_, mirror)| to.is_none_or(|to| mirror.cuts.contains_key(&to))) {
            mirror.rollback = to;
            mirror.bump_version(n);
        }
        self.settle_snapshots(id);
        Ok(())
    }

    fn set_baseline(&mut self, name: &str, id: SnapshotId) -> Result<(), Rejection> {
        check_name(name).map_err(Rejection::Invalid)?;
        let instance = self.taken_snapshot(id)?.instance;
        let mirrors = self.instances.get(&instance).into_iter().flat_map(Instance::mirrors);
        let all = mirrors.map(|mirror| &mirror.baselines).chain(self.ceph.baselines.get(&instance));
        let others = all.map(|baselines| baselines.keys().filter(|other| *other != name).count()).max();
        if let Err(limit) = limits::INSTANCE_BASELINES.check(others.unwrap_or(0) + 1) {
            reject!(State, "One more baseline {limit}; remove one first");
        }
        for (_, mirror) in self.mirrors_of(instance) {
            mirror.baselines.insert(name.to_owned(), id);
        }
        if self.instances.get(&instance).is_some_and(|instance| instance.disk_template.is_in_ceph()) {
            let baselines = self.ceph.baselines.entry(instance).or_default();
            baselines.insert(name.to_owned(), id);
            baselines.retain(|_, id| !self.ceph.untracked.contains(id));
        }
        self.settle_snapshots(instance);
        Ok(())
    }

    pub(super) fn report_cut(&mut self, report: &CutReport, at: Timestamp) -> Result<Applied, Rejection> {
        let CutReport { by, disk, replica, id, ref what } = *report;
        let (instance, mirror) = (self.instance_of(disk)?.id, self.mirror(disk)?);
        if self.has_ended(by) {
            return Err(Rejection::Disk(DiskRejection::GenerationEnded(by)));
        }
        if mirror.replica_on(by.node).is_none_or(|(own, _)| own != replica) {
            return Err(unknown("Replica", replica));
        }
        if let CutEvent::RolledBack(epoch) = *what {
            if mirror.epoch != epoch || mirror.primary != Some(by) {
                return Err(Rejection::Disk(DiskRejection::Deposed { now: mirror.epoch, then: epoch }));
            }
            if mirror.rollback != Some(id) {
                reject!(State, "disk {disk} is not being rolled back to snapshot {id}");
            }
        } else if self.damage.findings.get(&disk).is_some_and(|finding| finding.reserved_cut(replica) == id) {
            self.add_kept_snapshot(report, at)?;
        } else if mirror.cuts.get(&id).is_none_or(|cut| cut.holders.is_empty()) {
            return Err(unknown("Snapshot", id));
        }
        let (n, node) = (self.incarnation.n, self.node_name(by.node));
        let mirror = self.mirror_mut(disk)?;
        let mut why = String::new();
        match what {
            CutEvent::Held => drop(mirror.cuts.entry(id).and_modify(|cut| cut.holders.extend([replica]))),
            CutEvent::Lost(reason) => {
                mirror.cuts.entry(id).and_modify(|cut| cut.holders.retain(|holder| *holder != replica));
                why = format!("on node '{node}', {}", reason.chars().take(MAX_REASON).collect::<String>());
            }
            CutEvent::RolledBack(_) => {
                mirror.rollback = None;
                mirror.bump_version(n);
            }
        }
        self.settle_snapshots_after(instance, &why);
        Ok(Applied::Done)
    }

    /// Makes a snapshot of the cut that a replica has taken before its resync (J10). It has that disk alone: the others
    /// join at other instants, or have never left.
    fn add_kept_snapshot(&mut self, report: &CutReport, at: Timestamp) -> Result<(), Rejection> {
        let CutReport { by, disk, replica, id, ref what } = *report;
        let (instance, mirror) = (self.instance_of(disk)?, self.mirror(disk)?);
        let mut kept = self.damage.findings.get(&disk).map(|finding| finding.kept.clone()).unwrap_or_default();
        kept.retain(|old| old.replica != replica || self.snapshots.contains_key(&old.snapshot));
        // A node without space may join again and again, and one report of that is enough.
        let is_repeated_loss = *what != CutEvent::Held
            && kept.iter().any(|old| old.replica == replica && !mirror.cuts.contains_key(&old.snapshot));
        kept.push(Kept { snapshot: id, replica, compared: mirror.compared.map(|comparison| comparison.at) });

        let count = self.snapshots_of(instance.id).iter().filter(|it| it.purpose == Purpose::User).count();
        let name = |number: usize| {
            let name = format!("before-resync-{number}-{}", self.node_name(by.node));
            if check_name(&name).is_ok() { name } else { format!("before-resync-{number}-{}", by.node) }
        };
        let name = (1..=count + 1).map(name).find(|name| self.snapshot_by_name(instance.id, name).is_none());
        // Without a snapshot the reservation still moves on, and the replica then deletes its cut (C5). The resync may
        // have begun, so no limit applies here; the primary has checked [`Mirror::has_room_for_kept_cut`].
        if let Some(name) = name.filter(|_| !is_repeated_loss) {
            let mut config = config_of(instance);
            config.disks.retain(|other| other.id == disk);
            let cut = Cut {
                size_mib: config.disks.iter().map(|disk| disk.size_mib).sum(),
                keeps: Keeps::Data,
                holders: BTreeSet::from([replica]),
                doubt: Some(Doubt::default()),
                tracking_ended: true,
            };
            let snapshot = Snapshot {
                id,
                instance: instance.id,
                name,
                purpose: Purpose::User,
                job: None,
                time: at,
                taken: true,
                frozen: false,
                running: instance.owner.is_some(),
                config,
                given_up: None,
            };
            self.mirror_mut(disk)?.cuts.insert(id, cut);
            self.snapshots.insert(id, snapshot);
        }
        if let Some(finding) = self.finding_mut(disk) {
            finding.kept = kept;
        }
        Ok(())
    }

    /// Removes the snapshots that end with a job.
    pub(super) fn end_snapshots_of(&mut self, job: JobId) {
        let ends = |it: &&Snapshot| it.job == Some(job) && (it.purpose != Purpose::User || !it.taken);
        for (id, instance) in self.snapshots.values().filter(ends).map(|it| (it.id, it.instance)).collect::<Vec<_>>() {
            self.snapshots.remove(&id);
            self.settle_snapshots(instance);
        }
    }

    /// Makes an instance's snapshots, cuts and baselines agree with each other, and with its disks and replicas.
    pub(super) fn settle_snapshots(&mut self, instance: InstanceId) {
        self.settle_snapshots_after(instance, "the last replica that held it was removed");
    }

    /// `why` is recorded in the snapshots that have lost the last holder of a disk.
    fn settle_snapshots_after(&mut self, instance: InstanceId, why: &str) {
        let mut held = BTreeSet::new();
        for (disk, mirror) in self.mirrors_of(instance) {
            for (id, cut) in &mut mirror.cuts {
                cut.holders.retain(|rid| mirror.replicas.contains_key(rid));
                if let Some(doubt) = &mut cut.doubt {
                    doubt.originals.retain(|rid| cut.holders.contains(rid));
                }
                held.extend((!cut.holders.is_empty()).then_some((disk, *id)));
            }
        }
        let mut disks: BTreeSet<DiskId> = self.mirrors_of(instance).map(|(disk, _)| disk).collect();
        let in_ceph = self.instances.get(&instance).filter(|instance| instance.disk_template.is_in_ceph());
        disks.extend(in_ceph.iter().flat_map(|instance| &instance.disks).map(|disk| disk.id));
        let needs_holders = in_ceph.is_none();
        let mut intact = BTreeSet::new();
        for id in self.snapshots_of(instance).iter().map(|snapshot| snapshot.id).collect::<Vec<_>>() {
            let Some(snapshot) = self.snapshots.get_mut(&id) else { continue };
            snapshot.config.disks.retain(|disk| disks.contains(&disk.id));
            if needs_holders
                && snapshot.taken
                && snapshot.config.disks.iter().any(|disk| !held.contains(&(disk.id, id)))
            {
                snapshot.given_up.get_or_insert_with(|| why.to_owned());
            }
            if snapshot.config.disks.is_empty() {
                self.snapshots.remove(&id);
            } else if snapshot.given_up.is_none() {
                intact.insert(id);
            }
        }
        for (disk, mirror) in self.mirrors_of(instance) {
            let has_ended = |id: &SnapshotId| mirror.cuts.get(id).is_some_and(|cut| cut.tracking_ended);
            mirror.baselines.retain(|_, id| held.contains(&(disk, *id)) && !has_ended(id));
            mirror.cuts.retain(|id, cut| {
                if intact.contains(id) || (mirror.rollback == Some(*id) && !cut.holders.is_empty()) {
                    return true;
                }
                cut.keeps = Keeps::Changes;
                mirror.baselines.values().any(|baseline| baseline == id)
            });
        }
        self.settle_ceph_snapshots(instance);
    }
}

fn config_of(instance: &Instance) -> SnapshotConfig {
    SnapshotConfig {
        hypervisor: instance.hypervisor.clone(),
        os: instance.os.clone(),
        hvparams: instance.hvparams.clone(),
        beparams: instance.beparams.clone(),
        osparams: instance.osparams.clone(),
        disks: instance.disks.iter().map(|disk| Disk { mirror: None, ..disk.clone() }).collect(),
        nics: instance.nics.clone(),
    }
}

/// Refuses to serve disks whose rollback can never finish.
pub(super) fn check_rollback(instance: &Instance) -> Result<(), Rejection> {
    if instance.mirrors().any(|mirror| mirror.rollback.is_some_and(|id| !mirror.cuts.contains_key(&id))) {
        reject!(
            State,
            "The snapshot to which instance '{}' was being rolled back is lost, and its disks are a mixture of both \
             states. Roll back to another snapshot, restore a backup, or abort the rollback",
            instance.name
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests;
