//! The commands of the operations on removable disks. A disk's backups are compared while it is connected.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};

use super::setup::SHARED;
use super::{Driver, SETTLE_TIMEOUT};
use crate::UsbDisk;
use crate::lifecycle::model::{Content, Outcome};
use crate::lifecycle::operation::{Label, Site};
use crate::wait::eventually;

const SITE: Site = Site::First;
const NODE: &str = "node02";
const TARGETS: [&str; 2] = ["usb1", "usb2"];

pub(super) struct Removable {
    disk: UsbDisk,
    backup_ids: BTreeSet<String>,
}

impl Driver {
    /// The schedule names both disks. It has to wait while none is connected, and then take the one that is.
    pub(super) fn back_up_to_removable(&mut self, name: &str, usb: usize, label: Label) -> anyhow::Result<()> {
        self.add_removable_targets()?;
        let targets = format!("--target {} --alternate {}", TARGETS[0], TARGETS[1]);
        self.run_schedule(SITE, &targets, name, label, |driver| driver.plug(usb))?;
        let (found, known) = (self.history(SITE, TARGETS[usb])?, &self.removable[usb].backup_ids);
        ensure!(found.is_superset(known), "{} has lost the backups {:?}", TARGETS[usb], known - &found);
        let new = Vec::from_iter(&found - known);
        let [id] = &new[..] else { bail!("{} should have one new backup, and has {new:?}", TARGETS[usb]) };
        self.note_backup(label, id);
        self.removable[usb].backup_ids = found;
        self.check_removable(usb, label, name, &self.expected(SITE, name)?.contents())?;
        for backup in &self.model.removable[usb] {
            self.check_removable(usb, backup.label, &backup.name, &backup.disks)?;
        }
        self.unplug(usb)
    }

    pub(super) fn restore_from_removable(&mut self, name: &str, usb: usize, label: Label) -> anyhow::Result<()> {
        let backup = self.model.removable[usb].iter().find(|backup| backup.label == label);
        let (id, saved) = (self.backup_id(label)?, &backup.context("the model lacks the backup")?.name);
        let restore =
            format!("backup restore --target {} -f --shutdown-timeout=0 --as {name} --id {id} {saved}", TARGETS[usb]);
        self.cardume(SITE, &restore, Outcome::Fails)?;
        self.plug(usb)?;
        self.cardume(SITE, &restore, Outcome::Succeeds)?;
        self.unplug(usb)
    }

    fn check_removable(&self, usb: usize, label: Label, name: &str, disks: &[Content]) -> anyhow::Result<()> {
        let (target, id) = (TARGETS[usb], self.backup_id(label)?);
        let found = self.read_backup(SITE, target, &format!("--id {id} {name}"))?;
        self.compare_backup(&format!("backup {id} of {name} on {target}"), disks, found)
    }

    fn add_removable_targets(&mut self) -> anyhow::Result<()> {
        for (usb, target) in TARGETS.iter().enumerate().skip(self.removable.len()) {
            let disk = UsbDisk::new(&self.lab)?;
            let add = format!("backup target add --key-file {SHARED}/key --node {NODE} {target} UUID={}", disk.uuid);
            self.removable.push(Removable { disk, backup_ids: BTreeSet::new() });
            self.plug(usb)?;
            self.cardume(SITE, &add, Outcome::Succeeds)?;
            self.unplug(usb)?;
        }
        Ok(())
    }

    fn plug(&mut self, usb: usize) -> anyhow::Result<()> {
        self.commands.push(format!("# {} is connected to {NODE}", TARGETS[usb]));
        self.removable[usb].disk.plug(&self.lab, NODE)
    }

    fn unplug(&mut self, usb: usize) -> anyhow::Result<()> {
        self.commands.push(format!("# {} is disconnected", TARGETS[usb]));
        self.removable[usb].disk.unplug(&self.lab, NODE)?;
        eventually("the cluster knows that no disk is connected", SETTLE_TIMEOUT, || {
            let targets = self.lab.run_checked(NODE, "cardume backup target list")?;
            ensure!(targets.matches("not connected").count() == self.removable.len(), "{targets}");
            Ok(())
        })
    }
}
