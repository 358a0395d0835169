//! Damages replicas, repairs them, and checks that the backups which have read the damage are marked.

use anyhow::{Context as _, ensure};

use super::instance::{NO_CHECKS, qemu_io};
use super::{Driver, SETTLE_TIMEOUT};
use crate::lifecycle::model::{Backup, DAMAGE_BYTE, Outcome, SECTOR_SIZE};
use crate::lifecycle::operation::{Label, Role, Site};
use crate::wait::eventually;

impl Driver {
    /// The model does not follow which digests are current, so unless they are to prove the damage, they are deleted.
    pub(super) fn damage_replica(
        &mut self,
        site: Site,
        name: &str,
        role: Role,
        disk: usize,
        sector: usize,
        is_provable: bool,
    ) -> anyhow::Result<()> {
        let listed = self.listed(site, name)?;
        let node = listed.node(role)?;
        let file = self.disk_file(site, &listed, disk, node)?;
        let mut line = qemu_io(&format!("write -P {DAMAGE_BYTE}"), &(sector..sector + 1), &file);
        if !is_provable {
            line += &format!(" && rm -f '{}.digests'", file.trim_end_matches(".data"));
        }
        self.run(node, &line, Outcome::Succeeds).map(drop)
    }

    /// Runs a repair, and makes the backup that follows it. The master would queue that only if there was one before.
    pub(super) fn mend(
        &mut self,
        site: Site,
        name: &str,
        label: Label,
        repair: impl FnOnce(&mut Driver) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.cardume(site, "cluster watcher pause 3600", Outcome::Succeeds)?;
        repair(self)?;
        self.back_up(site, name, label, false)?;
        self.cardume(site, "cluster watcher continue", Outcome::Succeeds).map(drop)
    }

    /// Every form of the comparison must repair provable damage, whichever replica has it.
    pub(super) fn self_repair(&mut self, site: Site, name: &str, sector: usize) -> anyhow::Result<()> {
        let option = ["", "--repair ", "--self-repair "][sector % 3];
        self.cardume(site, &format!("disk verify {option}{name}"), Outcome::Succeeds)?;
        let kept = self.snapshots(site, name)?.pop().context("the repair has kept no snapshot")?;
        self.cardume(site, &format!("snapshot remove -f {name} {}", kept.name), Outcome::Succeeds).map(drop)
    }

    /// Repairs the damaged replica. What that overwrites must be kept in a snapshot, which is then removed.
    pub(super) fn repair(&mut self, site: Site, name: &str) -> anyhow::Result<()> {
        let (listed, instance) = (self.listed(site, name)?, self.expected(site, name)?.clone());
        let (role, disk, content) = instance.damaged_disk().context("no replica is damaged")?;
        let (damaged, intact) = (listed.node(role)?, listed.node(role.other())?);
        // The exit code says that the replicas differed.
        self.cardume(
            site,
            &format!("disk verify --repair --from {intact} --replace-snapshots {name}"),
            Outcome::Fails,
        )?;
        let mut snapshots = self.snapshots(site, name)?.into_iter();
        let kept = snapshots.find(|snapshot| !instance.snapshots.contains_key(&snapshot.name));
        let kept = kept.context("the repair has kept no snapshot of what it overwrote")?;
        let found = self.read_snapshot(&kept, &listed.disks[disk], damaged)?;
        self.compare(&content, &found).with_context(|| format!("disk {disk} of {name} in snapshot {}", kept.name))?;
        self.cardume(site, &format!("snapshot remove -f {name} {}", kept.name), Outcome::Succeeds).map(drop)
    }

    /// Has a resync copy damage over the only intact replica, whose data must be in a snapshot then (protocol, J10). The
    /// backups of such an instance would all be suspect, so this uses one of its own.
    pub(super) fn resync_from_damage(
        &mut self,
        site: Site,
        node: usize,
        sector: usize,
        byte: u8,
    ) -> anyhow::Result<()> {
        const NAME: &str = "resynced";
        let (primary, secondary) = (site.node(node), site.node((node + 1) % site.nodes().len()));
        let disks = format!("-t drbd -n {primary}:{secondary} --disk 0:size=1m --disk 1:size=1m");
        let add = format!("instance add {disks} --no-install --no-start --no-nics {NO_CHECKS} {NAME}");
        self.cardume(site, &add, Outcome::Succeeds)?;
        let paths = self.cardume(site, &format!("instance activate-disks {NAME}"), Outcome::Succeeds)?.stdout;
        let path = paths.trim().rsplit(':').next().context("no disk was activated")?;
        let write = |sector: usize| qemu_io(&format!("write -P {byte}"), &(sector..sector + 1), path);
        self.run(primary, &write(sector), Outcome::Succeeds)?;
        self.damage_replica(site, NAME, Role::Primary, 1, sector, false)?;
        self.cardume(site, &format!("disk verify {NAME}"), Outcome::Fails)?;

        // The secondary misses a write to the same block.
        let listed = self.listed(site, NAME)?;
        let file = self.disk_file(site, &listed, 1, secondary)?;
        let away = file.replace(".data", ".away");
        self.run(secondary, &format!("mv {file} {away}"), Outcome::Succeeds)?;
        self.commands.push(format!("host# cardume lab kill {secondary} disks"));
        self.lab.node(secondary)?.kill_disks()?;
        self.run(primary, &write(sector ^ 1), Outcome::Succeeds)?;
        self.run(secondary, &format!("mv {away} {file}"), Outcome::Succeeds)?;

        let kept = eventually("the replica has saved its data, and is resynchronised", 2 * SETTLE_TIMEOUT, || {
            ensure!(self.api(site)?.disks(&[NAME])?.iter().all(|disk| disk.in_sync.len() == 2), "it is out of sync");
            self.snapshots(site, NAME)?.pop().context("it has no snapshot")
        })?;
        let found = self.read_snapshot(&kept, &listed.disks[1], secondary)?;
        let mut intact = vec![0; found.len()];
        intact[sector * SECTOR_SIZE..][..SECTOR_SIZE].fill(byte);
        ensure!(found == intact, "snapshot {} does not have the intact data", kept.name);
        let exports = self.cardume(site, &format!("snapshot nbd --json {NAME} {}", kept.name), Outcome::Succeeds)?;
        let exports: serde_json::Value = serde_json::from_str(&exports.stdout)?;
        ensure!(exports[0]["disk"] == 1, "the snapshot has disk 1, and its exports are {exports}");
        self.cardume(site, &format!("instance remove -f {NAME}"), Outcome::Succeeds).map(drop)
    }

    /// `found` is what the backup holds.
    pub(super) fn check_mark(&self, site: Site, backup: &Backup, found: &[Vec<u8>]) -> anyhow::Result<()> {
        let is_damaged = |(disk, sector): (usize, usize)| {
            found.get(disk).and_then(|disk| disk.get(sector * SECTOR_SIZE)) == Some(&DAMAGE_BYTE)
        };
        if backup.judged_at.is_some_and(is_damaged) {
            let (id, all) = (self.backup_id(backup.label)?, self.listing(site, "nas")?);
            let is_examined = |doubt| backup.at_risk || doubt != Some(model::backup::Doubt::Unexamined);
            let is_marked = all
                .iter()
                .any(|entry| entry.id.starts_with(id) && entry.warning().is_some() && is_examined(entry.doubt));
            ensure!(is_marked, "backup {id} of {} has the data of a damaged replica, and is not marked", backup.name);
        }
        Ok(())
    }
}
