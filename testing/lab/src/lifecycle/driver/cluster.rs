//! The commands and faults that concern a cluster, its nodes or the backup target.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context as _, ensure};
use protocol::wire::{NodeLease, Request};
use serde::Deserialize;

use super::setup::SHARED;
use super::{Driver, SETTLE_TIMEOUT};
use crate::layout::CEPH;
use crate::lifecycle::model::{Outcome, SECTOR_SIZE};
use crate::lifecycle::operation::{ClusterAction, Label, PackDamage, Route, Site, Template};
use crate::metrics::Metrics;
use crate::wait::eventually;
use crate::{Api, Link, LinkFault, other_node};

#[derive(Deserialize)]
struct Restored {
    #[serde(default)]
    gaps: Vec<Gap>,
}

#[derive(Debug, Deserialize)]
struct Gap {
    disk: String,
    offset: usize,
    length: usize,
}

#[derive(Deserialize)]
struct Health {
    problems: Vec<Problem>,
}

#[derive(Debug, Deserialize)]
struct Problem {
    advice: String,
    code: String,
    name: String,
}

impl Driver {
    pub(super) fn act_on_cluster(
        &mut self,
        site: Site,
        action: &ClusterAction,
        outcome: Outcome,
    ) -> anyhow::Result<()> {
        use ClusterAction::*;
        // The model expects backups to work during these faults.
        if self.is_target_on_node && matches!(action, PowerOff { .. } | CutReplication) {
            self.relocate_target(site, Route::Sftp)?;
        }
        if matches!(action, PowerOff { .. } | PowerCycle { .. } | Rewind) {
            self.wait_for_checkpoints(site)?;
        }
        let arguments = match action {
            Forget { label } => format!("backup forget --target nas -f --id {}", self.backup_id(*label)?),
            Protect { label } => format!("backup protect --target nas --id {}", self.backup_id(*label)?),
            Unprotect { label } => format!("backup unprotect --target nas --id {}", self.backup_id(*label)?),
            SetMinAge => "backup target modify --min-age 1d nas".to_owned(),
            ClearMinAge => "backup target modify --min-age 0 nas".to_owned(),
            RelocateTarget { route } => return self.relocate_target(site, *route),
            Prune => "backup prune --target nas".to_owned(),
            VerifyBackups => return self.verify_backups(site, outcome),
            DamagePack { pack, offset, damage } => return self.damage_pack(site, *pack, *offset, *damage),
            HideBackup { label, with_receipt } => return self.hide_backup(site, *label, *with_receipt),
            RestoreDamaged { label } => return self.restore_damaged(site, *label, false),
            RestoreWithGaps { label } => return self.restore_damaged(site, *label, true),
            AddRuleSet { set } => format!("firewall add --rule 'in allow icmp' {set}"),
            RemoveRuleSet { set, force } => format!("firewall remove{} {set}", if *force { " --force" } else { "" }),
            RemoveOrphans { node } => format!("disk remove-orphans -f {}", site.node(*node)),
            PowerOff { node, torn } => {
                let node = site.node(*node);
                let protected = self.protected_on(site, node)?;
                let idle = self.idle_in_sync(node)?;
                self.power_off(node, *torn)?;
                self.wait_for_nodes(site, Some(node))?;
                // P4: a dead node stays a member of the disks that nobody serves.
                let kept = self.idle_in_sync(other_node(node))?;
                ensure!(
                    idle.is_subset(&kept),
                    "of the stopped instances {idle:?}, {node} is in sync only for {kept:?}"
                );
                self.awaited_resumes = protected;
                return Ok(());
            }
            PowerOn | PowerOnUnattended => return self.end_outage(site, *action == PowerOnUnattended),
            CutReplication | HealReplication => return self.set_replication(site, *action == CutReplication),
            &ResyncFromDamage { node, sector, byte } => return self.resync_from_damage(site, node, sector, byte),
            Rewind => return self.rewind(site),
            PowerCycle { torn } => {
                self.power_cycle(site, *torn)?;
                return self.resync_stopped_instances(site);
            }
            StepClock { node, offset_s } => return self.step_clock(site, *node, *offset_s),
            CompareAll => return Ok(()),
        };
        self.cardume(site, &arguments, outcome).map(drop)
    }

    fn relocate_target(&mut self, site: Site, route: Route) -> anyhow::Result<()> {
        let path = format!("{SHARED}/backups");
        let location = match route {
            Route::Shared => path,
            Route::Sftp => crate::Nas::target(&path),
            Route::Node(node) => format!("{path} --node {}", site.node(node)),
        };
        if site == Site::First {
            self.is_target_on_node = matches!(route, Route::Node(_));
        }
        self.cardume(site, &format!("backup target add --key-file {SHARED}/key nas {location}"), Outcome::Succeeds)
            .map(drop)
    }

    /// A verification may succeed only if every backup can be read.
    fn verify_backups(&mut self, site: Site, outcome: Outcome) -> anyhow::Result<()> {
        if self.cardume(site, "backup verify --target nas", outcome)?.status.success() {
            self.may_have_damaged_pack = false;
            // A later backup may have stored the damaged data again.
            let unreadable = self.model.backups.iter().filter(|backup| self.readable.get(&backup.label) != Some(&true));
            for backup in Vec::from_iter(unreadable.cloned()) {
                self.readable.insert(backup.label, true);
                self.check_backup(site, &backup).context("the verification found no damage")?;
            }
        }
        Ok(())
    }

    fn damage_pack(&mut self, site: Site, index: usize, offset: usize, damage: PackDamage) -> anyhow::Result<()> {
        let node = self.console(site);
        let mut packs = Vec::new();
        for dir in self.entries(node, &format!("{SHARED}/backups/data"))? {
            for pack in self.entries(node, &dir)? {
                packs.push((fs::metadata(self.host_path(node, &pack)?)?.modified()?, pack));
            }
        }
        // Their names are random, so a replay finds the same pack by its age.
        packs.sort();
        let Some((_, pack)) = packs.iter().cycle().nth(index) else { return Ok(()) };
        let line = match damage {
            PackDamage::Overwrite => {
                let bytes = fs::read(self.host_path(node, pack)?)?;
                let offset = offset.checked_rem(bytes.len()).with_context(|| format!("{pack} is empty"))?;
                format!("printf '\\{:o}' | dd of={pack} bs=1 seek={offset} conv=notrunc", !bytes[offset])
            }
            PackDamage::Truncate => format!("truncate -s -1 {pack}"),
            PackDamage::Remove => format!("rm {pack}"),
        };
        self.readable.clear();
        self.may_have_damaged_pack = true;
        self.run(node, &line, Outcome::Succeeds).map(drop)
    }

    /// Restores a backup that may be damaged. That must be exact but for the gaps that it lists, or leave no instance.
    fn restore_damaged(&mut self, site: Site, label: Label, allow_gaps: bool) -> anyhow::Result<()> {
        let has_readable_disks = self.readable.get(&label) == Some(&true);
        // A restore also needs the backup's configuration, which a verification reads and a mount does not.
        let may_lack_config =
            self.may_have_damaged_pack && self.model.backup(label).is_some_and(|backup| backup.at_risk);
        let outcome = if has_readable_disks && !may_lack_config { Outcome::Succeeds } else { Outcome::Either };
        let options = format!("--json{} -t file -n {}", if allow_gaps { " --allow-gaps" } else { "" }, site.node(0));
        let restore = format!("backup restore --target nas {options} --as trial {}", self.backup_choice(label)?);
        let output = self.cardume(site, &restore, outcome)?;
        if !output.status.success() {
            let blames_config = output.stderr.contains("the backup's configuration");
            ensure!(!has_readable_disks || blames_config, "its disks can be read, but: {}", output.stderr);
            return Ok(());
        }
        let Restored { gaps } = serde_json::from_str(&output.stdout)?;
        ensure!(gaps.is_empty() || (allow_gaps && !has_readable_disks), "the restore has gaps: {gaps:?}");
        let backup = self.model.backup(label).context("the model lacks the backup")?;
        let (mut disks, new_sets) = (backup.disks.clone(), &backup.settings.rule_sets - &self.model.rule_sets_of(site));
        for (disk, content) in disks.iter_mut().enumerate() {
            for gap in gaps.iter().filter(|gap| gap.disk == format!("disk{disk}.raw")) {
                let sectors = gap.offset / SECTOR_SIZE..(gap.offset + gap.length) / SECTOR_SIZE;
                content.fill(sectors, 0).with_context(|| format!("{gap:?} is beyond its disk"))?;
            }
        }
        self.check_disks(site, &self.listed(site, "trial")?, &disks)?;
        // The model does not know whether the restore succeeds, so it must leave nothing behind.
        for set in new_sets {
            self.cardume(site, &format!("firewall remove --force {set}"), Outcome::Succeeds)?;
        }
        self.cardume(site, "instance remove -f trial", Outcome::Succeeds).map(drop)
    }

    /// Runs a shell command in the directory that has a node's state as `var`.
    fn run_on_host(&mut self, node: &str, line: &str) -> anyhow::Result<()> {
        let dir = self.lab.node(node)?.files.of(node);
        self.commands.push(format!("host# cd {} && {line}", dir.display()));
        let status = Command::new("sh").args(["-c", line]).current_dir(dir).status()?;
        ensure!(status.success(), "'{line}' ended with {status}");
        Ok(())
    }

    /// Waits until `node` has applied the Raft entries that `other` has applied by now.
    fn wait_for_log(&self, node: &str, other: &str) -> anyhow::Result<()> {
        let applied = |node| Metrics::scrape(&self.lab, node)?.value("cardume_raft_applied_index");
        let wanted = applied(other)?;
        eventually(&format!("{node} has the Raft entries of {other}"), SETTLE_TIMEOUT, || {
            let index = applied(node)?;
            ensure!(index >= wanted, "it has applied {index} of {wanted}");
            Ok(())
        })
    }

    /// Restores a node from its image, waits until that is noticed, and follows the runbook.
    fn rewind(&mut self, site: Site) -> anyhow::Result<()> {
        let node = self.model.imaged.context("no node has an image")?;
        let other = other_node(node);
        // A node counts as up before it has received the log, and applies entries before it acknowledges them. B6 needs
        // the acknowledgement. The leader sends the job's entries only after it has that of the earlier ones.
        self.wait_for_log(node, other)?;
        self.run(other, "gnt-debug delay 0", Outcome::Succeeds)?;
        self.wait_for_log(node, other)?;
        self.power_off(node, 0)?;
        self.run_on_host(node, "rm -r var && mv image var")?;
        self.commands.push(format!("host# cardume lab start {node}"));
        self.lab.start(node)?;
        let api = Api::of(&self.lab.node(other)?)?;
        let objects_with = |code: &str| {
            let Health { problems } = api.call(&Request::Health)?;
            let matching = problems.into_iter().filter(|problem| problem.code == code);
            anyhow::Ok(Vec::from_iter(matching.map(|problem| problem.name)))
        };
        eventually(&format!("the cluster notices that {node} went back in time"), SETTLE_TIMEOUT, || {
            ensure!(objects_with("node_rewound")? == [node], "it has no problem node_rewound");
            Ok(())
        })?;
        let readded = self.run(other, &format!("cardume node add --readd {node}"), Outcome::Succeeds)?;
        self.wait_for_nodes(site, None)?;
        for name in objects_with("replica_rewound")? {
            if !self.expected(site, &name)?.running {
                self.cardume(site, &format!("instance replace-disks --auto {name}"), Outcome::Succeeds)?;
            }
        }
        self.resync_stopped_instances(site)?;
        // The job names a command for each disk that changed its pool after the image was taken.
        for advice in readded.stdout.split('\'').filter(|quoted| quoted.starts_with("cardume disk move ")) {
            self.run(other, advice, Outcome::Succeeds)?;
        }
        self.cardume(site, &format!("disk remove-orphans -f {node}"), Outcome::Succeeds).map(drop)
    }

    /// Returns the instances whose disks nobody serves, and whose replicas are all in sync, as `node` sees them.
    fn idle_in_sync(&self, node: &str) -> anyhow::Result<BTreeSet<String>> {
        let disks = Api::of(&self.lab.node(node)?)?.disks(&[])?;
        let mut names = BTreeSet::from_iter(disks.iter().map(|disk| disk.instance.clone()));
        for disk in disks.iter().filter(|disk| disk.primary.is_some() || disk.in_sync.len() < disk.replicas.len()) {
            names.remove(&disk.instance);
        }
        Ok(names)
    }

    /// Does what the manual says for the stopped instances that have a replica on a node that was declared dead.
    pub(super) fn resync_stopped_instances(&mut self, site: Site) -> anyhow::Result<()> {
        for listed in self.instances(site)? {
            let name = &listed.name;
            if self.expected(site, name)?.running || listed.template != Template::Drbd {
                continue;
            }
            let disks = self.api(site)?.disks(&[])?;
            let is_in_sync =
                |node: &&String| disks.iter().all(|disk| disk.instance != *name || disk.in_sync.contains(*node));
            if listed.nodes().all(|node| is_in_sync(&node)) {
                continue;
            }
            let source = listed.nodes().find(is_in_sync).with_context(|| format!("no node has all disks of {name}"))?;
            if *source != listed.primary {
                self.cardume(site, &format!("instance failover -f -n {source} {name}"), Outcome::Succeeds)?;
            }
            self.cardume(site, &format!("instance activate-disks --wait-for-sync {name}"), Outcome::Succeeds)?;
            self.cardume(site, &format!("instance deactivate-disks {name}"), Outcome::Succeeds)?;
        }
        Ok(())
    }

    pub(super) fn power_cycle(&mut self, site: Site, torn: u64) -> anyhow::Result<()> {
        site.nodes().iter().try_for_each(|node| self.power_off(node, torn))?;
        self.power_on(site, site.nodes())
    }

    fn power_off(&mut self, node: &str, torn: u64) -> anyhow::Result<()> {
        self.commands.push(format!("host# cardume lab kill --torn {torn} {node}"));
        Ok(self.lab.kill_torn(node, torn)?)
    }

    fn power_on(&mut self, site: Site, nodes: &[&str]) -> anyhow::Result<()> {
        for node in nodes {
            self.commands.push(format!("host# cardume lab start {node}"));
            self.lab.start(node)?;
        }
        self.wait_for_nodes(site, None)
    }

    /// Waits until the cluster has resynchronised the stopped instances for which it promises that.
    fn wait_for_repairs(&self, site: Site) -> anyhow::Result<()> {
        eventually("the repair jobs have run", 2 * SETTLE_TIMEOUT, || {
            let Health { problems } = self.api(site)?.call(&Request::Health)?;
            let promised = problems.iter().find(|problem| problem.advice.starts_with("A job resynchronises"));
            ensure!(promised.is_none(), "{promised:?}");
            let jobs = self.lab.run_checked(self.console(site), "cardume job list --no-headers --running")?;
            ensure!(jobs.trim().is_empty(), "{jobs}");
            Ok(())
        })
    }

    /// Cuts or heals the secondary network, and waits until every node has changed to the one that works.
    fn set_replication(&mut self, site: Site, is_cut: bool) -> anyhow::Result<()> {
        let (command, event) = if is_cut { ("cut --replication", "problem_began") } else { ("heal", "problem_ended") };
        for node in site.nodes() {
            self.commands.push(format!("host# cardume lab {command} {node}"));
            if is_cut { self.lab.cut(node, Link::Replication, LinkFault::Both)? } else { self.lab.heal(node)? }
        }
        for node in site.nodes() {
            eventually(&format!("{node} has {event} for the link"), SETTLE_TIMEOUT, || {
                let events = self.lab.run_checked(node, "cardume events --json --last 200")?;
                let last = events.lines().rfind(|line| line.contains("The secondary network"));
                ensure!(last.is_some_and(|line| line.contains(event)), "the last is {last:?}");
                Ok(())
            })?;
            // Until these are closed, the replicas may report connections that they are about to lose.
            let network = if is_cut { "10.1.0.0/24" } else { "10.0.0.0/24" };
            eventually(&format!("the mirror of {node} has left {network}"), SETTLE_TIMEOUT, || {
                let line = format!("ss -Htn state established dst {network} dport = :5082");
                let connections = self.lab.run_checked(node, &line)?;
                ensure!(connections.is_empty(), "it has these connections: {connections}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Takes an image of the node that is down, starts it, and waits for the replicas that were deferred.
    fn end_outage(&mut self, site: Site, is_unattended: bool) -> anyhow::Result<()> {
        let node = self.model.powered_off.context("no node is down")?;
        self.run_on_host(node, "rm -rf image && cp -a var image")?;
        self.power_on(site, &[node])?;
        eventually("the deferred replicas are created", SETTLE_TIMEOUT, || {
            let disks = self.api(site)?.disks(&[])?;
            let lacking = disks.iter().find(|disk| disk.replicas.iter().any(|replica| replica.deferred));
            ensure!(lacking.is_none(), "{lacking:?}");
            Ok(())
        })?;
        if is_unattended {
            self.wait_for_repairs(site)?;
        }
        self.resync_stopped_instances(site)
    }

    /// Waits until every node that is up knows that `down` is dead, or else that any node could be taken over.
    fn wait_for_nodes(&self, site: Site, down: Option<&str>) -> anyhow::Result<()> {
        let is_settled = |lease: &NodeLease| match down {
            Some(down) => lease.dead == (lease.node == down),
            None => !lease.dead && (site == Site::Second || (lease.armed && !lease.exempt)),
        };
        for node in site.nodes().iter().filter(|node| down != Some(node)) {
            let api = Api::of(&self.lab.node(node)?)?;
            eventually(&format!("{node} knows which nodes are up"), SETTLE_TIMEOUT, || {
                let leases: Vec<NodeLease> = api.call(&Request::HaStatus)?;
                ensure!(api.status()?.has_master && leases.iter().all(is_settled), "it reports {leases:?}");
                Ok(())
            })?;
        }
        if down.is_none() && self.lab.node(CEPH).is_ok() {
            self.lab.ceph()?.wait_until_unfenced()?;
        }
        Ok(())
    }

    /// Sets the clock of one node, or of all, to the true time plus an offset.
    fn step_clock(&mut self, site: Site, only: Option<usize>, offset_s: u64) -> anyhow::Result<()> {
        let line = crate::set_clock_command(offset_s);
        for node in site.one_or_all(only) {
            self.run(node, &line, Outcome::Succeeds)?;
        }
        Ok(())
    }
}
