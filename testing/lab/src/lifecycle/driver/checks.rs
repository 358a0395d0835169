//! Compares the clusters with the model after an operation.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use protocol::wire::Resource;

use super::observe::{Listed, ListedSnapshot};
use super::{Check, Driver, SETTLE_TIMEOUT};
use crate::layout::CEPH;
use crate::lifecycle::kinds::KINDS;
use crate::lifecycle::model::{Backup, Content, Instance, Model};
use crate::lifecycle::operation::{Action, ClusterAction, InstanceAction, Operation, Site, Template};
use crate::nbd::{self, NBD_SOCKET};
use crate::wait::eventually;

impl Driver {
    /// Compares what an operation may have changed. Harm to anything else shows when that is next used, or at the end.
    pub(super) fn check(&mut self, operation: &Operation, before: &Model) -> Result<(), (Check, anyhow::Error)> {
        use ClusterAction::*;
        use InstanceAction::{Expire, ScheduledBackup};
        let (all_instances, all_backups) = match &operation.action {
            Action::Cluster(CompareAll) => (true, true),
            Action::Standby { action, .. } => (action.power_failure().is_some(), false),
            Action::Cluster(
                PowerOff { .. }
                | PowerOn
                | PowerOnUnattended
                | CutReplication
                | HealReplication
                | ResyncFromDamage { .. }
                | Rewind
                | PowerCycle { .. }
                | StepClock { .. }
                | RemoveOrphans { .. },
            ) => (true, false),
            Action::Cluster(Prune | RelocateTarget { .. } | DamagePack { .. }) => (false, true),
            Action::Cluster(
                Forget { .. }
                | Protect { .. }
                | Unprotect { .. }
                | SetMinAge
                | ClearMinAge
                | AddRuleSet { .. }
                | RemoveRuleSet { .. }
                | VerifyBackups
                | HideBackup { .. }
                | RestoreDamaged { .. }
                | RestoreWithGaps { .. },
            )
            | Action::Instance { .. } => (false, false),
        };
        let failed = |check| move |error| (check, error);
        let is_standby = matches!(operation.action, Action::Standby { .. });
        for site in Site::ALL.into_iter().filter(|site| all_instances || *site == operation.site) {
            if is_standby {
                self.check_copies(site).map_err(failed(Check::Instances))?;
            }
            for listed in self.check_instances(site).map_err(failed(Check::Instances))? {
                let instance = self.expected(site, &listed.name).map_err(failed(Check::Instances))?;
                let is_new = before.instance(site, &listed.name).is_none();
                if all_instances || is_new || operation.instance() == Some(&listed.name) {
                    self.check_disks(site, &listed, &instance.contents()).map_err(failed(Check::Disks))?;
                    self.check_snapshots(site, &listed, instance).map_err(failed(Check::Snapshots))?;
                }
            }
            self.check_settings(site).map_err(failed(Check::Settings))?;
        }
        let expires = matches!(
            operation.action,
            Action::Instance { action: Expire { .. } | ScheduledBackup { .. }, .. } | Action::Cluster(Forget { .. })
        );
        if all_backups || expires || is_standby || self.model.backups.len() < before.backups.len() {
            self.check_history(operation.site).map_err(failed(Check::Backups))?;
        }
        let is_news = |backup: &Backup| before.backup(backup.label).is_none_or(|old| old.judged_at != backup.judged_at);
        let due = self.model.backups.iter().filter(|backup| all_backups || is_news(backup));
        for backup in Vec::from_iter(due.cloned()) {
            self.check_backup(operation.site, &backup).map_err(failed(Check::Backups))?;
        }
        Ok(())
    }

    /// Checks that a kind submits the opcodes that it claims to cover.
    pub(super) fn check_opcodes(&mut self, operation: &Operation) -> anyhow::Result<()> {
        let name = operation.kind();
        for opcode in KINDS.iter().filter(|kind| kind.name == name).flat_map(|kind| kind.opcodes) {
            if !self.seen_opcodes.contains(*opcode) {
                let jobs: Vec<(Vec<String>,)> = self.query(operation.site, Resource::Job, "summary")?;
                let summaries = jobs.iter().flat_map(|(summaries,)| summaries);
                self.seen_opcodes.extend(summaries.filter_map(|summary| summary.split('(').next()).map(str::to_owned));
            }
            ensure!(self.seen_opcodes.contains(*opcode), "{name} has submitted no OP_{opcode}");
        }
        Ok(())
    }

    /// Checks a site's list of instances, once each has its status, and returns it.
    fn check_instances(&mut self, site: Site) -> anyhow::Result<Vec<Listed>> {
        let all = eventually("the instances have settled", SETTLE_TIMEOUT, || self.settled_instances(site))?;
        let names = BTreeSet::from_iter(all.iter().map(|listed| &listed.name));
        let expected = BTreeSet::from_iter(self.model.instances_of(site).map(|(name, _)| name));
        ensure!(names == expected, "{} has the instances {names:?}, and should have {expected:?}", site.cluster());
        for listed in &all {
            let Listed { name, uuid, .. } = listed;
            let &Instance { identity, template, secondaries, .. } = self.expected(site, name)?;
            ensure!(
                listed.template == template && listed.secondaries.len() == secondaries,
                "{name} should have the template {} and {secondaries} secondaries: {listed:?}",
                template.name()
            );
            let known = self.instance_uuids.entry(identity).or_insert_with(|| uuid.clone());
            ensure!(known == uuid, "{name} has the UUID {uuid}, and should have {known}");
            let users = self.instance_uuids.values().filter(|known| *known == uuid).count();
            ensure!(users == 1, "{name} has the UUID {uuid} of another instance");
        }
        Ok(all)
    }

    fn settled_instances(&self, site: Site) -> anyhow::Result<Vec<Listed>> {
        let all = self.instances(site)?;
        for Listed { name, status, primary, .. } in &all {
            let Some(instance) = self.model.instance(site, name) else { continue };
            if self.is_up(primary) || instance.is_taken_over() {
                let stopped = if instance.held.is_some() { "ADMIN_offline" } else { "ADMIN_down" };
                let expected = if instance.running { "running" } else { stopped };
                ensure!(status == expected && self.is_up(primary), "{name} is {status} on {primary}");
            }
        }
        for disk in self.api(site)?.disks(&[])? {
            let is_running = self.model.instance(site, &disk.instance).is_some_and(|instance| instance.running);
            for replica in disk.replicas.iter().filter(|replica| self.is_up(&replica.node)) {
                let is_current =
                    !is_running || replica.report.as_ref().is_some_and(|report| report.state == "UpToDate");
                let (name, node) = (&disk.instance, &replica.node);
                ensure!(is_current && disk.in_sync.contains(node), "disk {} of {name} is behind on {node}", disk.index);
            }
            // A disconnected replica of an idle disk stays in sync (O1).
            let reports = disk.replicas.iter().filter_map(|replica| replica.report.as_ref());
            for peer in reports.filter(|report| report.serving.is_some()).flat_map(|report| &report.peers) {
                let is_settled = peer.connection == "Connected" || !self.is_up(&peer.node);
                ensure!(is_settled, "disk {} of {} has the peer {peer:?}", disk.index, disk.instance);
            }
        }
        Ok(all)
    }

    pub(super) fn compare(&self, content: &Content, found: &[u8]) -> anyhow::Result<()> {
        self.compared_bytes.set(self.compared_bytes.get() + found.len());
        content.compare(found)
    }

    /// Compares each disk as the guest reads it, and as each node stores it.
    pub(super) fn check_disks(&self, site: Site, listed: &Listed, contents: &[Content]) -> anyhow::Result<()> {
        let (name, count) = (&listed.name, listed.disks.len());
        ensure!(count == contents.len(), "{name} has {count} disks, and should have {}", contents.len());
        for (disk, content) in contents.iter().enumerate() {
            if listed.template == Template::Drbd && listed.status == "running" {
                let export = self.guest_export(listed, disk)?;
                let found = nbd::read(&self.host_path(&listed.primary, NBD_SOCKET)?, &export);
                found
                    .and_then(|found| self.compare(content, &found))
                    .with_context(|| format!("disk {disk} of {name}"))?;
            }
            for node in self.holders(listed) {
                let found = self.read_disk(site, listed, disk, node)?;
                self.compare(content, &found).with_context(|| format!("disk {disk} of {name} on {node}"))?;
            }
        }
        Ok(())
    }

    /// Compares each snapshot on each node, once the new and the returned replicas have fetched it.
    fn check_snapshots(&self, site: Site, listed: &Listed, instance: &Instance) -> anyhow::Result<()> {
        let (name, nodes) = (&listed.name, self.holders(listed));
        let snapshots = eventually(&format!("{nodes:?} hold the snapshots of {name}"), SETTLE_TIMEOUT, || {
            let snapshots = self.snapshots(site, name)?;
            let is_held = |snapshot: &ListedSnapshot| {
                nodes.iter().all(|node| *node == CEPH || snapshot.nodes.iter().any(|holder| holder == node))
            };
            ensure!(snapshots.iter().all(is_held), "it has {snapshots:?}");
            Ok(snapshots)
        })?;
        let names = BTreeSet::from_iter(snapshots.iter().map(|snapshot| &snapshot.name));
        let expected = BTreeSet::from_iter(instance.snapshots.keys());
        ensure!(names == expected, "{name} has the snapshots {names:?}, and should have {expected:?}");
        for snapshot in &snapshots {
            for saved in &instance.snapshots[&snapshot.name] {
                let disk = instance.disks.iter().position(|disk| disk.serial == saved.serial);
                let disk = disk.context("the model has a snapshot of a removed disk")?;
                for node in &nodes {
                    let what = format!("disk {disk} of {name} in snapshot {} on {node}", snapshot.name);
                    let found = self.read_snapshot(snapshot, &listed.disks[disk], node);
                    found.and_then(|found| self.compare(&saved.content, &found)).context(what)?;
                }
            }
        }
        Ok(())
    }

    fn check_history(&self, site: Site) -> anyhow::Result<()> {
        let mut ids = self.history(site, "nas")?;
        for Backup { label, name, site, .. } in &self.model.backups {
            let id = self.backup_ids.get(label).with_context(|| format!("a backup of {name} was not made"))?;
            ensure!(ids.remove(id), "backup {id:.8}, which {} made of {name}, is gone", site.cluster());
        }
        ensure!(ids.is_empty(), "the backups {ids:?} should be gone");
        Ok(())
    }

    /// Compares a backup. One that may use a damaged pack may be unreadable, unless it was read after that damage.
    pub(super) fn check_backup(&mut self, site: Site, backup: &Backup) -> anyhow::Result<()> {
        let what = format!("backup {} of {}", self.backup_id(backup.label)?, backup.name);
        let found = self.read_backup(site, "nas", &self.backup_choice(backup.label)?);
        let was_readable = self.readable.insert(backup.label, found.is_ok()) == Some(true);
        if found.is_err() && backup.at_risk && !was_readable {
            return Ok(());
        }
        let found = found.with_context(|| format!("{what} can't be read"))?;
        self.check_mark(site, backup, &found)?;
        self.compare_backup(&what, &backup.disks, found)
    }

    pub(super) fn compare_backup(&self, what: &str, disks: &[Content], found: Vec<Vec<u8>>) -> anyhow::Result<()> {
        let count = disks.len();
        ensure!(found.len() == count, "{what} has {} disks, and should have {count}", found.len());
        for (disk, (content, found)) in disks.iter().zip(found).enumerate() {
            self.compare(content, &found).with_context(|| format!("disk {disk} in {what}"))?;
        }
        Ok(())
    }
}
