//! The commands of the operations on an instance.

use std::ops::Range;

use anyhow::{Context as _, ensure};
use protocol::wire::Resource;
use serde_json::Value;

use super::setup::{POOL, RENAME_WRITES, USER};
use super::{Driver, SETTLE_TIMEOUT};
use crate::Ceph;
use crate::layout::CEPH;
use crate::lifecycle::model::{Instance, Outcome, SECTOR_SIZE};
use crate::lifecycle::operation::{InstanceAction, Label, Placement, Role, Site, Template};
use crate::nbd::NBD_SOCKET;
use crate::wait::eventually;

pub(super) const NO_CHECKS: &str = "--no-name-check --no-ip-check";

pub(super) fn placement_options(site: Site, Placement { template, node }: Placement) -> String {
    let has_secondary = template == Template::Drbd && site == Site::First;
    let secondary = if has_secondary { format!(":{}", site.node(node + 1)) } else { String::new() };
    format!("-t {} -n {}{secondary}", template.name(), site.node(node))
}

pub(super) fn qemu_io(verb: &str, sectors: &Range<usize>, image: &str) -> String {
    let (offset, length) = (sectors.start * SECTOR_SIZE, sectors.len() * SECTOR_SIZE);
    format!("qemu-io -f raw -c '{verb} {offset} {length}' -c flush '{image}'")
}

impl Driver {
    pub(super) fn act_on_instance(
        &mut self,
        site: Site,
        name: &str,
        action: &InstanceAction,
        outcome: Outcome,
    ) -> anyhow::Result<()> {
        use InstanceAction::*;
        let node_with = |role| anyhow::Ok(self.listed(site, name)?.node(role)?.to_owned());
        let spare_node = || self.listed(site, name)?.spare_node();
        let restore = |placement: &Placement| match self.model.instance(site, name) {
            Some(_) => "backup restore --target nas -f".to_owned(),
            None => format!("backup restore --target nas {}", placement_options(site, *placement)),
        };
        let arguments = match action {
            Add { placement, sizes_mib, byte } => {
                let disks = sizes_mib.iter().enumerate().map(|(disk, mib)| format!(" --disk {disk}:size={mib}m"));
                let storage = placement_options(site, *placement) + &String::from_iter(disks);
                format!("instance add {storage} -o pattern -O byte={byte} --no-nics {NO_CHECKS} {name}")
            }
            Remove => format!("instance remove -f {name}"),
            // No script may write to a standby copy.
            Rename { to } if outcome == Outcome::Succeeds && self.expected(site, name)?.held.is_some() => {
                self.run(self.console(site), &format!("touch {RENAME_WRITES}"), outcome)?;
                format!("instance rename {NO_CHECKS} {name} {to} && rm {RENAME_WRITES}")
            }
            Rename { to } => format!("instance rename {NO_CHECKS} {name} {to}"),
            Start => format!("instance startup {name}"),
            Stop => format!("instance shutdown {name}"),
            Reboot => format!("instance reboot {name}"),
            FtOn => format!("instance modify -H ft=on {name}"),
            FtOff => format!("instance modify -H ft=off {name}"),
            SetNotes { notes } => format!("instance modify --notes '{notes}' {name}"),
            AttachRuleSet { set } => format!("firewall modify --attach {name} {set}"),
            DetachRuleSet { set } => format!("firewall modify --detach {name} {set}"),
            Grant => format!("user grant --role operate --instance {name} {USER}"),
            Revoke => format!("user revoke --instance {name} {USER}"),
            // A foreign machine has no OS definition.
            Reinstall { byte } => format!("instance reinstall -f -o pattern -O byte={byte} {name}"),
            Write { disk, sectors, byte: 0 } => return self.write(site, name, *disk, "write -z -u", sectors),
            Write { disk, sectors, byte } => {
                return self.write(site, name, *disk, &format!("write -P {byte}"), sectors);
            }
            Discard { disk, sectors } => return self.write(site, name, *disk, "discard", sectors),

            AddDisk { disk, size_mib } => format!("instance modify --disk {disk}:add,size={size_mib}m {name}"),
            RemoveDisk { disk } => format!("instance modify --disk {disk}:remove {name}"),
            GrowDisk { disk } => format!("instance grow-disk {name} {disk} 1m"),
            MoveDisk { disk } => {
                let pool = if self.listed(site, name)?.pools[*disk] == POOL { "default" } else { POOL };
                format!("disk move --pool {pool} {name} {disk}")
            }
            RecreateDisk { disk } => {
                self.lose_disk(site, name, *disk)?;
                format!("instance recreate-disks --disk {disk} {name}")
            }
            Convert { template: Template::Drbd } => format!("instance modify -t drbd -n {} {name}", spare_node()?),
            Convert { template } => format!("instance modify -t {} {name}", template.name()),

            Migrate => format!("instance migrate -f -n {} {name}", node_with(Role::Secondary)?),
            Failover => format!("instance failover -f -n {} {name}", node_with(Role::Secondary)?),
            Move => format!("instance move -f -n {} {name}", spare_node()?),
            ReplaceReplica { role: Role::Primary, .. } => format!("instance replace-disks -p {name}"),
            ReplaceReplica { role: Role::Secondary, .. } => format!("instance replace-disks -s {name}"),
            &RollBackData { role, disk, ref sectors, byte } => {
                return self.roll_back_data(site, name, role, disk, &Write { disk, sectors: sectors.clone(), byte });
            }
            MoveReplica => format!("instance replace-disks -n {} {name}", spare_node()?),
            AddReplica => format!("disk add-replica {name} {}", spare_node()?),
            RemoveReplica => format!("disk remove-replica -f {name} {}", node_with(Role::Secondary)?),
            &DamageReplica { role, disk, sector } => return self.damage_replica(site, name, role, disk, sector, false),
            VerifyReplicas => format!("disk verify {name}"),
            &RepairReplica { label } => return self.mend(site, name, label, |driver| driver.repair(site, name)),
            &SelfRepair { role, disk, sector, label } => {
                self.cardume(site, &format!("disk verify {name}"), outcome)?;
                self.damage_replica(site, name, role, disk, sector, true)?;
                self.back_up(site, name, label, true)?;
                return self.mend(site, name, label + 1, |driver| driver.self_repair(site, name, sector));
            }

            Snapshot { snapshot } => format!("snapshot create {name} {snapshot}"),
            RemoveSnapshot { snapshot } => format!("snapshot remove -f {name} {snapshot}"),
            Rollback { snapshot } => format!("snapshot rollback -f {name} {snapshot}"),
            Clone { to, snapshot, template } => {
                let mut options = format!("-t {}", template.name());
                if *template == Template::Drbd {
                    options += &format!(" -n {}:{}", node_with(Role::Primary)?, node_with(Role::Secondary)?);
                }
                options.extend(snapshot.iter().map(|snapshot| format!(" --snapshot {snapshot}")));
                format!("instance clone {options} {name} {to}")
            }
            Class { to } => return self.clone_for_class(site, name, to),
            ThinClone { to, snapshot } => return self.thin_clone(site, name, to, snapshot.as_deref()),
            Export { node, shutdown: true } => format!("backup export -n {} {name}", site.node(*node)),
            Export { node, shutdown: false } => format!("backup export --noshutdown -n {} {name}", site.node(*node)),
            RemoveExport => format!("backup remove {name}"),
            ImportGaneti { placement, source, size_mib, sectors, byte } => {
                let node = site.node(*source);
                self.write_ganeti_export(node, name, *size_mib, sectors, *byte)?;
                return self.import_ganeti_export(site, node, name, *placement, outcome);
            }
            ImportForeign { placement, machine, size_mib, sectors, byte } => {
                let descriptor = self.write_foreign_machine(site, *machine, *size_mib, sectors, *byte)?;
                format!("instance import --no-start {} {descriptor} {name}", placement_options(site, *placement))
            }
            ImportHost { node, machine, size_mib, sectors, byte } => {
                self.start_old_host(site, *machine, *size_mib, sectors, *byte)?;
                return self.import_from_old_host(site, name, *node);
            }
            TestBoot => return self.test_boot(site, name),
            BootBackup { label } => return self.boot_backup(site, name, *label),
            Import { to, placement } => {
                format!(
                    "backup import --no-start --src-dir {name} {} {NO_CHECKS} {to}",
                    placement_options(site, *placement)
                )
            }

            Backup { label, full } => return self.back_up(site, name, *label, *full),
            ScheduledBackup { label } => return self.back_up_by_schedule(site, name, *label),
            RemovableBackup { usb, label } => return self.back_up_to_removable(name, *usb, *label),
            RemovableRestore { usb, label } => return self.restore_from_removable(name, *usb, *label),
            Expire { keep } => format!("backup forget --target nas -f --keep-last {keep} {name}"),
            Restore { placement } => format!("{} {name}", restore(placement)),
            RestoreId { label, placement } => {
                format!("{} --as {name} {}", restore(placement), self.backup_choice(*label)?)
            }
            RestoreNow { label } => return self.restore_now(site, name, *label),
            RestoreSite { label, template } => {
                let (source, tag) = (site.other(), format!("site-{label}"));
                self.cardume(source, &format!("instance add-tags {name} {tag}"), outcome)?;
                self.act_on_instance(source, name, &Backup { label: *label, full: false }, outcome)?;
                let (cluster, template) = (source.cluster(), template.name());
                format!("backup restore --target nas -f --cluster {cluster} --tag {tag} --source-is-off -t {template}")
            }
            RestoreLost { label } => {
                self.lose_disk(site, name, 0)?;
                format!("backup restore --target nas -f --as {name} {}", self.backup_choice(*label)?)
            }
        };
        let options = if self.kvm { super::kvm::options(action, self.ft) } else { "" };
        let damage = self.model.instance(site, name).and_then(|instance| instance.damage);
        match (action, damage) {
            // A scheduled comparison or backup may have found it.
            (Migrate | Failover, Some(damage)) if !damage.is_known => {
                self.cardume(site, &format!("{arguments}{options} --ignore-damage"), outcome).map(drop)
            }
            (&ReplaceReplica { label, .. }, Some(_)) => self.mend(site, name, label, |driver| {
                driver.cardume(site, &(arguments + options), outcome)?;
                // Until a comparison is clean, new snapshots are in doubt.
                driver.cardume(site, &format!("disk verify {name}"), outcome).map(drop)
            }),
            _ => self.cardume(site, &(arguments + options), outcome).map(drop),
        }
    }

    /// Replaces a running instance, which starts before its disks are filled.
    fn restore_now(&mut self, site: Site, name: &str, label: Label) -> anyhow::Result<()> {
        let disks = self.model.backup(label).context("the backup should not exist")?.disks.len();
        let restore = format!("backup restore --target nas -f --start-now --as {name} {}", self.backup_choice(label)?);
        self.cardume(site, &restore, Outcome::Succeeds)?;
        crate::wait_until_restored(&self.lab.node(self.console(site))?, name, disks, SETTLE_TIMEOUT)
    }

    pub(super) fn expected(&self, site: Site, name: &str) -> anyhow::Result<&Instance> {
        self.model.instance(site, name).with_context(|| format!("{name} should not exist"))
    }

    /// Writes as the guest would, or as an operator does while the instance is stopped.
    fn write(&mut self, site: Site, name: &str, disk: usize, verb: &str, sectors: &Range<usize>) -> anyhow::Result<()> {
        let (listed, running) = (self.listed(site, name)?, self.expected(site, name)?.running);
        let mut node = listed.primary.as_str();
        let image = if !running {
            let activated = self.cardume(site, &format!("instance activate-disks {name}"), Outcome::Succeeds)?.stdout;
            let path =
                activated.lines().find_map(|line| line.strip_prefix(&format!("{}:disk/{disk}:", listed.primary)));
            path.with_context(|| format!("disk {disk} was not activated: {activated}"))?.to_owned()
        } else if listed.template == Template::Drbd {
            format!("nbd+unix:///{}?socket={NBD_SOCKET}", self.guest_export(&listed, disk)?)
        } else if listed.template == Template::Rbd {
            node = CEPH;
            format!("rbd:rbd/{}", Ceph::image_of(&listed.disks[disk]))
        } else {
            self.disk_file(site, &listed, disk, &listed.primary)?
        };
        let line = format!("{}    # disk {disk} of {name}", qemu_io(verb, sectors, &image));
        self.run(node, &line, Outcome::Succeeds)?;
        if !running {
            self.cardume(site, &format!("instance deactivate-disks {name}"), Outcome::Succeeds)?;
        }
        Ok(())
    }

    /// Removes a disk's data from all of its nodes.
    fn lose_disk(&mut self, site: Site, name: &str, disk: usize) -> anyhow::Result<()> {
        let listed = self.listed(site, name)?;
        if listed.template == Template::Rbd {
            let image = Ceph::image_of(&listed.disks[disk]);
            let line = format!("rbd snap purge {image} && rbd rm {image}    # disk {disk} of {name}");
            return self.run(CEPH, &line, Outcome::Succeeds).map(drop);
        }
        for node in listed.nodes() {
            let file = self.disk_file(site, &listed, disk, node)?;
            self.run(node, &format!("rm {file}    # disk {disk} of {name}"), Outcome::Succeeds)?;
            if listed.template == Template::Drbd {
                // The data is not lost while the disk process has the file open.
                self.commands.push(format!("host# cardume lab kill {node} disks"));
                self.lab.node(node)?.kill_disks()?;
            }
        }
        eventually("the nodes have noticed the loss", SETTLE_TIMEOUT, || {
            let reports = if listed.template == Template::Drbd { self.api(site)?.disks(&[name])? } else { Vec::new() };
            let mut replicas = reports.get(disk).into_iter().flat_map(|report| &report.replicas);
            let have_failed =
                replicas.all(|replica| replica.report.as_ref().is_some_and(|report| report.failed.is_some()));
            ensure!(have_failed, "they report {reports:?}");
            Ok(())
        })
    }

    fn back_up_by_schedule(&mut self, site: Site, name: &str, label: Label) -> anyhow::Result<()> {
        self.run_schedule(site, "--target nas", name, label, |_| Ok(()))?;
        self.note_unknown_backup(site, label)?;
        self.backup_id(label).map(drop).context("the schedule has made no backup")
    }

    /// Has a schedule make one backup, which may wait for `then`. The master may also prune and verify meanwhile.
    pub(super) fn run_schedule(
        &mut self,
        site: Site,
        targets: &str,
        name: &str,
        label: Label,
        then: impl FnOnce(&mut Driver) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let jobs =
            |driver: &Driver| driver.query::<(u64, String, Vec<String>)>(site, Resource::Job, "id,status,summary");
        let last_job = jobs(self)?.iter().map(|(id, ..)| *id).max().unwrap_or(0);
        let wait_for_jobs = |driver: &Driver| {
            eventually("the scheduled jobs have ended", SETTLE_TIMEOUT, || {
                let new = Vec::from_iter(jobs(driver)?.into_iter().filter(|(id, ..)| *id > last_job));
                let has_backup = new.iter().any(|(_, _, summary)| summary.concat().starts_with("BACKUP_RUN"));
                let have_ended = new.iter().all(|(_, status, _)| status == "success" || status == "error");
                ensure!(has_backup && have_ended, "they are {new:?}");
                Ok(())
            })
        };
        // Its retention must spare the backups that it has not made.
        let schedule = format!("backup schedule set {targets} --every 1d --keep-last 1 daily{label} {name}");
        self.cardume(site, &schedule, Outcome::Succeeds)?;
        then(self)?;
        wait_for_jobs(self)?;
        self.cardume(site, &format!("backup schedule remove daily{label}"), Outcome::Succeeds)?;
        wait_for_jobs(self)
    }

    /// Gives a label to the backup on the target that has none, if there is one.
    pub(super) fn note_unknown_backup(&mut self, site: Site, label: Label) -> anyhow::Result<()> {
        if let Some(id) =
            self.history(site, "nas")?.iter().find(|id| self.backup_ids.values().all(|known| known != *id))
        {
            self.note_backup(label, id);
        }
        Ok(())
    }

    pub(super) fn back_up(&mut self, site: Site, name: &str, label: Label, full: bool) -> anyhow::Result<()> {
        let options = if full { "--json --full" } else { "--json" };
        let output = self.cardume(site, &format!("backup run --target nas {options} {name}"), Outcome::Succeeds)?;
        let results: Value = serde_json::from_str(&output.stdout)?;
        let id = results[0]["result"]["backup"].as_str().with_context(|| format!("no backup in {results}"))?;
        self.note_backup(label, id);
        Ok(())
    }

    pub(super) fn note_backup(&mut self, label: Label, id: &str) {
        self.backup_ids.insert(label, id.to_owned());
        if let Some(command) = self.commands.last_mut() {
            *command += &format!("    # backup {id:.8}");
        }
    }
}
