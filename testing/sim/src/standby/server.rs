//! A site's server: its disks, snapshots and guest, and its answers to RPCs.

use std::collections::BTreeMap;

use model::snapshot::{CutEvent, CutReport};
use model::standby::LastBackup;
use model::{Command, DiskId, RunId, Uuid};
use protocol::Failure;
use protocol::agent::{
    BackupProgress, BackupTask, BootSigns, Call, CaptureSource, CutResult, Facts, Freezing, LiveInstance, NewBackup,
    Onto, Reply, Stopped,
};
use protocol::backups::{BackupDisk, BackupEntry};

use super::Mutant;
use super::steps::Operation;
use super::world::{Backup, Blocks, NAME, NODE, Site, World};

#[derive(Default)]
pub struct Server {
    pub disks: BTreeMap<DiskId, Blocks>,
    cuts: BTreeMap<Uuid, Blocks>,
    pub guest: Option<Guest>,
    pub ignores_shutdown: bool,
    /// Whether the disk has changed by itself since this site's last backup.
    pub is_damaged: bool,
}

#[derive(Clone, Copy)]
pub struct Guest {
    pub run: RunId,
    /// The disk with the last write, which is only in the guest's memory.
    cached: Blocks,
}

impl Site {
    fn set_blocks(&mut self, blocks: Blocks) {
        let disk = self.instance().map(|instance| instance.disks[0].id);
        self.server.disks.extend(disk.map(|disk| (disk, blocks)));
    }

    /// Ends the guest in a way that is known to lose its memory.
    pub fn kill_guest(&mut self) {
        if self.server.guest.take().is_some() && self.copy().is_none() {
            self.written = self.blocks();
        }
    }

    fn facts(&self) -> Facts {
        const PLENTY_MIB: u64 = 1 << 20;
        let live = |guest: &Guest| LiveInstance {
            instance: NAME.into(),
            run: guest.run,
            state: "running".into(),
            memory_mib: 128,
            vcpus: 1,
            balloon_mib: 0,
            checkpoint_age_ms: None,
            guest: None,
            qemu_outdated: None,
        };
        let instances = self.server.guest.iter().map(live).collect();
        Facts { memory_free_mib: PLENTY_MIB, mirror_free_mib: PLENTY_MIB, cpus: 8, instances, ..Facts::default() }
    }
}

impl World {
    /// Has the guest flush its previous write, and change two blocks.
    pub fn write_in_guest(&mut self, site: usize) {
        let value = self.new_value();
        let own = &mut self.sites[site];
        let Some(mut guest) = own.server.guest else { return };
        own.set_blocks(guest.cached);
        guest.cached[value as usize % 3..][..2].fill(value);
        own.server.guest = Some(guest);
        if own.copy().is_none() {
            own.written = Some(guest.cached);
        }
    }

    /// Overwrites the whole disk from outside the guest.
    pub fn write_on_host(&mut self, site: usize) {
        let value = self.new_value();
        self.sites[site].set_blocks([value; 4]);
    }

    /// Does what the mirror does when a disk with an unfinished rollback is served.
    pub fn finish_rollback(&mut self, site: usize) {
        let own = &self.sites[site];
        let pending = || {
            let disk = &own.instance()?.disks[0];
            let mirror = disk.mirror.as_ref()?;
            let (id, by) = (mirror.rollback?, mirror.primary.filter(|by| own.state.live(NODE) == Some(*by))?);
            let (replica, what) = (mirror.replica_on(NODE)?.0, CutEvent::RolledBack(mirror.epoch));
            Some((own.server.cuts[&id.0], CutReport { by, disk: disk.id, replica, id, what }))
        };
        let Some((blocks, report)) = pending() else { return };
        self.sites[site].set_blocks(blocks);
        self.tally.rollbacks += 1;
        self.must_commit(site, Command::ReportCut(report));
    }

    pub fn execute(&mut self, site: usize, call: Call) -> Result<Reply, Failure> {
        let own = &mut self.sites[site];
        match call {
            Call::Ping | Call::CaughtUp { .. } | Call::CheckInstance { .. } | Call::DetachDisks { .. } => {}
            Call::RunHooks { .. } => return Ok(Reply::Hooks(Vec::new())),
            Call::ResolvePaths { paths } => return Ok(Reply::Paths(paths)),
            Call::CheckNetwork { .. } => return Ok(Reply::Mtu(1500)),
            Call::ProbeAddresses { .. } => return Ok(Reply::Holders([].into())),
            Call::Facts { .. } => return Ok(Reply::Facts(Box::new(own.facts()))),
            Call::Replicas { .. } => return Ok(Reply::Replicas(Vec::new())),
            Call::QueryRollback { .. } | Call::SnapshotSpace => return Ok(Reply::Mib(0)),
            Call::CreateDisk(new) => drop(own.server.disks.insert(new.disk.id, Blocks::default())),
            Call::RemoveDisk(old) => drop(own.server.disks.remove(&old.disk.id)),
            Call::AttachDisks { .. } => {
                if own.operation == Some(Operation::WriteOnHost) {
                    self.write_on_host(site);
                }
                return Ok(Reply::Paths(vec!["/dev/nbd0".into()]));
            }
            Call::Start { run, .. } => {
                self.observe_start(site);
                let own = &mut self.sites[site];
                own.server.guest = own.blocks().map(|cached| Guest { run, cached });
                // A boot reaches the disk.
                self.write_in_guest(site);
                self.write_in_guest(site);
            }
            Call::Stop { timeout, only_cleanly, .. } => {
                return self.stop(site, timeout, only_cleanly).map(Reply::Stopped);
            }
            Call::QueryBoot { .. } => {
                let is_running = own.server.guest.is_some();
                return Ok(Reply::Boot(BootSigns { is_running, has_prompt: true, ..BootSigns::default() }));
            }
            Call::CutSnapshot { snapshot, disks, .. } => {
                own.server.cuts.insert(snapshot.0, own.server.disks[&disks[0]]);
                let mirrors = own.instance().into_iter().flat_map(|instance| instance.mirrors());
                let holders = mirrors.map(|mirror| (disks[0], mirror.in_sync())).collect();
                return Ok(Reply::Cut(CutResult { holders, freezing: Freezing::Skipped }));
            }
            Call::OpenCapture { .. } => return Ok(Reply::Sources(vec![CaptureSource::File { path: "/cut".into() }])),
            other => return self.use_target(site, other),
        }
        Ok(Reply::Done)
    }

    fn stop(&mut self, site: usize, timeout: u32, only_cleanly: bool) -> Result<Stopped, Failure> {
        let may_kill = !only_cleanly || self.has(Mutant::HandoverKillsGuest);
        let own = &mut self.sites[site];
        let Some(guest) = own.server.guest else { return Ok(Stopped::NotRunning) };
        if timeout > 0 && !own.server.ignores_shutdown {
            own.set_blocks(guest.cached);
            own.server.guest = None;
            return Ok(Stopped::Clean);
        }
        if !may_kill {
            return Err(Failure::failed("the guest did not shut down"));
        }
        // Only the operator's own shutdown excuses the loss.
        if own.operation == Some(Operation::Shutdown) {
            own.kill_guest();
        }
        own.server.guest = None;
        Ok(Stopped::Forced)
    }

    fn use_target(&mut self, site: usize, call: Call) -> Result<Reply, Failure> {
        if self.sites[site].is_cut_off {
            return Err(Failure::failed("the target does not answer"));
        }
        let reply = match call {
            Call::ListBackups { .. } => Some(Reply::Backups(self.listing(site))),
            Call::MeasureBackupTarget { .. } => Some(Reply::TargetSpace(None)),
            Call::ReadInstanceLists { .. } => Some(Reply::InstanceLists(self.last_lists())),
            Call::WriteInstanceList { list, .. } => {
                self.lists.push((*list, false));
                Some(Reply::Done)
            }
            Call::ListPromotions { .. } => Some(Reply::Promotions(self.marks.clone())),
            Call::MarkPromotions { promotions, .. } => {
                self.marks.extend(promotions);
                Some(Reply::Done)
            }
            Call::ReadBackupManifest { backup, .. } => {
                self.find_backup(&backup).map(|backup| Reply::Manifest(backup.manifest.clone()))
            }
            Call::RunBackupTask { task: BackupTask::Store(new), .. } => Some(Reply::Backup(self.store(site, *new))),
            Call::RunBackupTask { task: BackupTask::Restore { backup, disks, onto, .. }, .. } => {
                self.restore_block(site, &backup, disks[0].1.disk.id, &onto).map(Reply::Backup)
            }
            other => {
                self.violate(site, "simulation", format!("it lacks the RPC {}", other.name()));
                None
            }
        };
        reply.ok_or_else(|| Failure::failed("the backup does not exist"))
    }

    fn store(&mut self, site: usize, new: NewBackup) -> BackupProgress {
        let mut entry = BackupEntry {
            id: format!("{:08x}{:056}", self.backups.len(), 0),
            instance: new.instance,
            instance_id: new.instance_id,
            cluster: new.cluster,
            cluster_id: new.cluster_id,
            time: new.time,
            schedule: None,
            frozen: false,
            site: new.site,
            disks: new.disks.into_iter().map(|(name, mib, _)| BackupDisk { name, size: mib << 20 }).collect(),
            doubt: None,
            unreadable_beside: None,
            protected: false,
            last_state: None,
            replicas_differed: false,
        };
        if self.has(Mutant::SkipsLastBackup) && new.site.last == Some(LastBackup::Superseded) {
            entry = self.backups[0].entry.clone();
        } else {
            let blocks = self.sites[site].server.cuts[&new.capture];
            self.backups.push(Backup { entry: entry.clone(), manifest: new.manifest, blocks, is_expired: false });
        }
        let (bytes_read, bytes_stored, full_reads, differing) = Default::default();
        BackupProgress::Stored { backup: entry, bytes_read, bytes_stored, full_reads, differing }
    }

    /// Writes one block for each RPC. Like the real task, it skips those in which the two backups agree.
    fn restore_block(&mut self, site: usize, id: &str, disk: DiskId, onto: &Onto) -> Option<BackupProgress> {
        let wanted = self.find_backup(id)?.blocks;
        let assumed = match onto {
            Onto::Backup(held) => self.find_backup(held).map(|backup| backup.blocks),
            Onto::NewDisks => Some(Blocks::default()),
            Onto::Unknown => None,
        };
        let blocks = self.sites[site].server.disks.get_mut(&disk)?;
        let is_due = |&at: &usize| blocks[at] != wanted[at] && assumed.is_none_or(|old| old[at] != wanted[at]);
        let due = (0..wanted.len()).find(is_due);
        Some(match due {
            Some(at) => {
                blocks[at] = wanted[at];
                BackupProgress::Running { stage: "restoring".into(), done: at as u64, total: None }
            }
            None if onto.is_new() => BackupProgress::Restored,
            None => BackupProgress::Updated { bytes_fetched: 0 },
        })
    }
}
