//! Disks that are being filled (protocol, section 22).

use std::mem::swap;

use super::{touch, unknown};
use crate::command::{Applied, Rejection};
use crate::disk::{Epoch, Mirror, Version};
use crate::fill::{
    DiskFill, Fill, FillChange, FillProgress, FillSource, SourceFile, map_bytes, map_disk_mib, starts_unzeroed,
};
use crate::ids::{DiskId, InstanceId, NodeId, Timestamp};
use crate::instance::{DiskRole, Instance, NodeGeneration};
use crate::state::State;

impl State {
    pub(super) fn change_fill(
        &mut self,
        id: InstanceId,
        change: &FillChange,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        match change {
            FillChange::Begin { fill, files } => self.begin_fill(id, fill, files, at)?,
            FillChange::AcceptGaps => {
                let (instance, _) = self.fill_of(id)?;
                // Otherwise the acceptance would cover damage that nobody has seen yet.
                if self.fill_progress(instance).is_none_or(|progress| progress.is_copying()) {
                    reject!(State, "Instance '{}' is still being filled", instance.name);
                }
                let mirrors = self.instances.get_mut(&id).into_iter().flat_map(Instance::mirrors_mut);
                for fill in mirrors.filter_map(|mirror| mirror.fill.as_mut()) {
                    fill.accepts_gaps = true;
                }
            }
            FillChange::Repin(files) => self.repin(id, files)?,
            FillChange::End => self.end_fill(id, at)?,
            FillChange::Cancel => self.cancel_fill(id, at)?,
        }
        Ok(Applied::Done)
    }

    fn fill_of(&self, id: InstanceId) -> Result<(&Instance, &Fill), Rejection> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id))?;
        let Some(fill) = self.backups.fills.get(&id) else {
            reject!(State, "Instance '{}' is not being restored", instance.name);
        };
        Ok((instance, fill))
    }

    fn begin_fill(&mut self, id: InstanceId, fill: &Fill, files: &[String], at: Timestamp) -> Result<(), Rejection> {
        if let Some((target, _)) = fill.source.backup() {
            self.backup_target(target)?;
        }
        let staging = fill.former.as_ref().map(|former| former.holder);
        let find = |id| self.instances.get(&id).ok_or_else(|| unknown("Instance", id));
        let (instance, new) = (find(id)?, find(staging.unwrap_or(id))?);
        if self.backups.fills.contains_key(&id) {
            reject!(State, "Instance '{}' is being restored already", instance.name);
        }
        // A disk that has had a primary may not read as zeroes.
        let is_new = |mirror: &Mirror| mirror.kernel.is_none() && mirror.epoch.e == 0;
        let map = new.disks.split_last().filter(|(map, disks)| {
            map.role == Some(DiskRole::FillMap) && map.size_mib >= map_disk_mib(disks) && disks.len() == files.len()
        });
        let (Some((map, _)), true) = (map, new.disks.iter().all(|disk| disk.mirror.as_ref().is_some_and(is_new)))
        else {
            reject!(Invalid, "instance '{}' has no new mirrored disks with a fill map", new.name);
        };
        let map = map.id;
        let unzeroed = Vec::from_iter(new.disks.iter().map(|disk| starts_unzeroed(self, new.disk_template, disk)));
        if let Some(staging) = staging {
            self.exchange_disks(id, staging, at)?;
            self.copy_secrets(id, staging);
        }
        let mut offset = 0;
        let disks = self.instances.get_mut(&id).into_iter().flat_map(|it| &mut it.disks);
        for ((disk, file), is_unzeroed) in disks.zip(files).zip(unzeroed) {
            if let Some(mirror) = &mut disk.mirror {
                mirror.fill = Some(DiskFill { map, offset, file: file.clone(), accepts_gaps: false, is_unzeroed });
            }
            offset += map_bytes(disk.size_mib);
        }
        self.backups.fills.insert(id, fill.clone());
        Ok(())
    }

    /// Records the report of a disk's primary. One without anything left ends the filling of that disk.
    pub(super) fn report_fill(
        &mut self,
        by: NodeGeneration,
        disk: DiskId,
        epoch: Epoch,
        progress: FillProgress,
    ) -> Result<(), Rejection> {
        let (id, mirror) = (self.instance_of(disk)?.id, self.mirror(disk)?);
        if mirror.fill.is_none() || mirror.epoch != epoch || mirror.primary != Some(by) {
            reject!(State, "disk {disk} is not being filled in epoch {epoch}");
        }
        if progress.left_mib == 0 {
            self.mirror_mut(disk)?.fill = None;
        }
        if let Some(fill) = self.backups.fills.get_mut(&id) {
            fill.progress.insert(disk, progress);
        }
        Ok(())
    }

    fn repin(&mut self, id: InstanceId, files: &[Option<SourceFile>]) -> Result<(), Rejection> {
        let name = self.fill_of(id)?.0.name.clone();
        let Some(FillSource::Files(source)) = self.backups.fills.get_mut(&id).map(|fill| &mut fill.source) else {
            reject!(Invalid, "instance '{name}' is not being imported");
        };
        let place = |file: &Option<SourceFile>| file.as_ref().map(|file| (file.path.clone(), file.size));
        if !source.files.iter().map(place).eq(files.iter().map(place)) {
            reject!(State, "An original disk of instance '{name}' has another size now, so it has changed");
        }
        source.files = files.to_vec();
        Ok(())
    }

    fn end_fill(&mut self, id: InstanceId, at: Timestamp) -> Result<(), Rejection> {
        let (instance, fill) = self.fill_of(id)?;
        if !instance.is_filled() || instance.migration.is_some() {
            reject!(State, "Instance '{}' is still being filled, or is migrating", instance.name);
        }
        if let Some(holder) = fill.former.as_ref().map(|former| former.holder) {
            self.remove_instance(holder, at)?;
        }
        self.backups.fills.remove(&id);
        if let Some(instance) = self.instances.get_mut(&id) {
            instance.disks.retain(|disk| disk.role != Some(DiskRole::FillMap));
            for mirror in instance.mirrors_mut() {
                mirror.filled = Some(mirror.ver);
            }
            touch(&mut instance.serial_no, &mut instance.mtime, at);
        }
        Ok(())
    }

    fn cancel_fill(&mut self, id: InstanceId, at: Timestamp) -> Result<(), Rejection> {
        let (instance, fill) = self.fill_of(id)?;
        let Some(holder) = fill.former.as_ref().map(|former| former.holder) else {
            reject!(Invalid, "instance '{}' has no former disks", instance.name);
        };
        self.exchange_disks(id, holder, at)?;
        self.copy_secrets(holder, id);
        self.backups.fills.remove(&id);
        self.remove_instance(holder, at).map(drop)
    }

    /// Exchanges the disks of an instance and its staging instance, with their nodes, snapshots and ended runs.
    fn exchange_disks(&mut self, id: InstanceId, staging: InstanceId, at: Timestamp) -> Result<(), Rejection> {
        let find = |id| self.instances.get(&id).cloned().ok_or_else(|| unknown("Instance", id));
        let (mut one, mut other) = (find(id)?, find(staging)?);
        if id == staging || one.disk_template != other.disk_template {
            reject!(Invalid, "instance '{}' does not hold disks for instance '{}'", other.name, one.name);
        }
        // The epochs of the other disks fence no writer of these (9.4).
        if let Some(node) = self.may_still_run_on(&one).or_else(|| self.may_still_run_on(&other)) {
            reject!(State, "Instance '{}' may still run on node '{}'", one.name, self.node_name(node));
        }
        swap(&mut one.disks, &mut other.disks);
        swap(&mut one.primary, &mut other.primary);
        swap(&mut one.secondaries, &mut other.secondaries);
        swap(&mut one.owner, &mut other.owner);
        swap(&mut one.run, &mut other.run);
        (one.migration, one.standby) = (None, None);
        touch(&mut one.serial_no, &mut one.mtime, at);
        let new_owners = [(id, staging), (staging, id)]
            .into_iter()
            .flat_map(|(from, to)| self.snapshots_of(from).into_iter().map(move |snapshot| (snapshot.id, to)));
        for (snapshot, to) in Vec::from_iter(new_owners) {
            if let Some(snapshot) = self.snapshots.get_mut(&snapshot) {
                snapshot.instance = to;
            }
        }
        self.instances.insert(id, one);
        self.instances.insert(staging, other);
        self.renew_generation_id(id, at);
        Ok(())
    }

    fn copy_secrets(&mut self, from: InstanceId, to: InstanceId) {
        self.cloud_init.remove(&to);
        if let Some(settings) = self.cloud_init.get(&from).cloned() {
            self.cloud_init.insert(to, settings);
        }
        self.private_osparams.instances.remove(&to);
        if let Some(params) = self.private_osparams.instances.get(&from).cloned() {
            self.private_osparams.instances.insert(to, params);
        }
    }

    /// Refuses to force an instance to a node where chunks that count as filled may be missing (Z8).
    pub(super) fn check_filled_on(
        &self,
        instance: &Instance,
        node: NodeId,
        bases: &[(DiskId, Version)],
    ) -> Result<(), Rejection> {
        for disk in &instance.disks {
            let Some(mirror) = &disk.mirror else { continue };
            let Some((rid, replica)) = mirror.replica_on(node).filter(|(_, it)| it.member.is_none()) else { continue };
            // A replica that went back in time has less than it had as a member.
            let base = bases.iter().find(|(id, _)| *id == disk.id && mirror.rewound.contains_key(&rid));
            let reached = base.map_or(replica.left, |(_, base)| *base);
            if instance.fill_map().is_some() || mirror.filled.is_some_and(|filled| reached < filled) {
                reject!(
                    State,
                    "The disks of instance '{}' on node '{}' fell behind before their restore was complete, so they \
                     lack parts of the backup. Nothing was changed; bring another node back, or restore a backup",
                    instance.name,
                    self.node_name(node)
                );
            }
        }
        Ok(())
    }
}
