//! Which replicas are known to be damaged, and which backups that puts under suspicion (protocol, C16 to C18).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Uuid;
use crate::backup::Success;
use crate::command::Rejection;
use crate::damage::{DamageChange, Differences, Finding, MAX_SAMPLES, Probe, Sample, Suspicion, Window};
use crate::ids::{DiskId, InstanceId, JobId, ReplicaId, Timestamp};
use crate::level::Level;
use crate::snapshot::Purpose;
use crate::state::State;

/// From this many suspicions, as while a target is away for long, a disk gets only one more, without probes.
const MAX_SUSPICIONS_WITH_PROBES: usize = 32;

impl State {
    pub(super) fn change_damage(&mut self, change: &DamageChange, at: Timestamp) -> Result<(), Rejection> {
        match change {
            DamageChange::Comparing { disk } => {
                let last = self.last_backups(self.instance_of(*disk)?.id);
                Arc::make_mut(&mut self.damage).cleared.entry(*disk).or_default().pending.get_or_insert(last);
            }
            DamageChange::Found { disk, damaged, repaired, differences } => {
                self.record_differences(*disk, damaged, repaired, differences, at)?;
            }
            DamageChange::Chosen { disk, source } => {
                let differs = self.mirror(*disk)?.differs();
                self.decide(*disk, at, |replica| replica == *source)?;
                if let Some(finding) = self.finding_mut(*disk) {
                    (finding.damaged, finding.is_copied) = (BTreeMap::new(), false);
                }
                if !differs {
                    Arc::make_mut(&mut self.damage).findings.remove(disk);
                }
            }
            DamageChange::Examined { target, disk, at } => {
                for suspicion in &mut Arc::make_mut(&mut self.damage).suspicions {
                    if (suspicion.disk, suspicion.at) == (*disk, *at) {
                        suspicion.targets.remove(target);
                    }
                }
            }
        }
        self.drop_obsolete_damage();
        Ok(())
    }

    pub(super) fn finding_mut(&mut self, disk: DiskId) -> Option<&mut Finding> {
        if !self.damage.findings.contains_key(&disk) {
            return None;
        }
        Arc::make_mut(&mut self.damage).findings.get_mut(&disk)
    }

    fn drop_obsolete_damage(&mut self) {
        let disks = self.instances.values().flat_map(|instance| &instance.disks);
        let mirrored = BTreeSet::from_iter(disks.clone().filter(|disk| disk.mirror.is_some()).map(|disk| disk.id));
        let current = BTreeSet::from_iter(disks.filter(|disk| self.finding(disk).is_some()).map(|disk| disk.id));
        let targets = BTreeSet::from_iter(self.backups.targets.values().map(|target| target.id));
        let damage = Arc::make_mut(&mut self.damage);
        damage.findings.retain(|disk, _| current.contains(disk));
        damage.suspicions.retain(|suspicion| suspicion.targets.keys().any(|target| targets.contains(target)));
        damage.cleared.retain(|disk, _| mirrored.contains(disk));
    }

    /// Returns the finding for a difference between a disk's members, which may be its first.
    fn open_finding(&mut self, disk: DiskId, at: Timestamp) -> Result<&mut Finding, Rejection> {
        self.drop_obsolete_damage();
        let members = self.mirror(disk)?.in_sync();
        let finding = Arc::make_mut(&mut self.damage).findings.entry(disk).or_insert(Finding {
            at,
            replicas: BTreeSet::new(),
            damaged: BTreeMap::new(),
            is_copied: false,
            is_undecided: true,
            samples: None,
            is_settled: false,
            kept: Vec::new(),
        });
        finding.replicas.extend(members);
        Ok(finding)
    }

    fn record_differences(
        &mut self,
        disk: DiskId,
        damaged: &BTreeMap<ReplicaId, u64>,
        repaired: &BTreeSet<ReplicaId>,
        differences: &Differences,
        at: Timestamp,
    ) -> Result<(), Rejection> {
        let finding = self.open_finding(disk, at)?;
        // If all the damage can still be proven, no resync has copied it.
        finding.is_copied &= finding.damaged.iter().any(|(replica, bytes)| damaged.get(replica) < Some(bytes));
        // A crash loses the digests, and must not clear the replica that they had accused.
        let is_copied = finding.is_copied;
        finding.damaged.retain(|replica, _| is_copied || differences.is_undecided && !repaired.contains(replica));
        for (replica, bytes) in damaged {
            // A smaller figure would let the next comparison prove "all" of it, and so forget what was copied.
            let known = finding.damaged.entry(*replica).or_default();
            *known = if is_copied { (*known).max(*bytes) } else { *bytes };
        }
        finding.is_undecided = differences.is_undecided;
        let is_complete = !differences.is_partial && differences.samples.len() <= MAX_SAMPLES;
        let (proven, undecided): (Vec<_>, Vec<_>) =
            differences.samples.iter().cloned().partition(|sample| sample.damaged.is_some());
        finding.samples = is_complete.then_some(undecided);
        if damaged.is_empty() && repaired.is_empty() {
            return Ok(());
        }
        let probes = proven.iter().flat_map(|sample| probes_of(sample, |replica| Some(replica) != sample.damaged));
        self.suspect_backups(disk, is_complete.then(|| probes.collect()), at)
    }

    /// Settles the differences that no digest has decided, in favour of some replicas.
    fn decide(&mut self, disk: DiskId, at: Timestamp, is_right: impl Fn(ReplicaId) -> bool) -> Result<(), Rejection> {
        let Some(finding) = self.finding_mut(disk).filter(|finding| finding.is_undecided) else { return Ok(()) };
        finding.is_settled = true;
        let samples = finding.samples.as_ref();
        let probes = samples.map(|samples| samples.iter().flat_map(|sample| probes_of(sample, &is_right)).collect());
        self.suspect_backups(disk, probes, at)
    }

    fn suspect_backups(&mut self, disk: DiskId, probes: Option<Vec<Probe>>, at: Timestamp) -> Result<(), Rejection> {
        let instance = self.instance_of(disk)?.id;
        let Some(&Finding { at: finding, .. }) = self.damage.findings.get(&disk) else { return Ok(()) };
        // The state does not say where a backup in progress goes.
        let is_being_read = self.snapshots_of(instance).iter().any(|snapshot| snapshot.purpose == Purpose::Backup);
        let has_backup = |name: &str| self.backups.outcome(instance, name).is_some_and(|last| last.success.is_some());
        let targets = self.backups.targets.iter().filter(|(name, _)| is_being_read || has_backup(name));
        let window = |target: Uuid| (target, self.uncleared_backups(disk, target));
        let targets = BTreeMap::from_iter(targets.map(|(_, target)| window(target.id)));
        if targets.is_empty() || probes.as_ref().is_some_and(Vec::is_empty) {
            return Ok(());
        }
        let mut new = Suspicion { instance, disk, finding, at, last_job: JobId(self.last_job), probes, targets };
        let suspicions = &mut Arc::make_mut(&mut self.damage).suspicions;
        let is_crowded = suspicions.len() >= MAX_SUSPICIONS_WITH_PROBES;
        for old in suspicions.extract_if(.., |old| old.disk == disk && (is_crowded || old.finding == finding)) {
            new.targets.extend(old.targets.into_iter().map(|(id, window)| (id, Window { before: None, ..window })));
            new.probes = new.probes.zip(old.probes).map(|(mut all, mut earlier)| {
                earlier.retain(|probe| !all.contains(probe));
                all.extend(earlier);
                all
            });
        }
        new.probes.take_if(|probes| is_crowded || probes.len() > 2 * MAX_SAMPLES);
        suspicions.push(new);
        Ok(())
    }

    /// Must precede the change of [`Mirror::compared`](crate::Mirror::compared).
    pub(super) fn follow_comparison(&mut self, disk: DiskId, differing: u64, at: Timestamp) -> Result<(), Rejection> {
        if self.level < Level::KNOWN_DAMAGE {
            return Ok(());
        }
        if differing > 0 {
            let finding = self.open_finding(disk, at)?;
            finding.is_undecided |= finding.damaged.is_empty();
            return Ok(());
        }
        let (members, compared) = (self.mirror(disk)?.in_sync(), self.mirror(disk)?.compared);
        // A resync may have ended the difference in favour of the wrong replica (J10).
        let was_resynced = |finding: &Finding| finding.is_undecided && !finding.is_settled && !finding.kept.is_empty();
        if self.damage.findings.get(&disk).is_some_and(|finding| !finding.is_copied && was_resynced(finding)) {
            self.decide(disk, at, |_| false)?;
            self.finding_mut(disk).into_iter().for_each(|finding| finding.is_copied = true);
        }
        if let Some(finding) = self.finding_mut(disk).filter(|finding| finding.is_copied) {
            let bytes = finding.damaged.values().copied().max().or(compared.map(|last| last.differing)).unwrap_or(0);
            finding.damaged.extend(members.into_iter().map(|replica| (replica, bytes)));
            finding.is_undecided = false;
            return Ok(());
        }
        // The guest has overwritten the difference, so nobody will learn which content was right.
        if self.damage.findings.get(&disk).is_some_and(|finding| !finding.is_settled) {
            self.decide(disk, at, |_| false)?;
        }
        // A backup may have read a replica that was away.
        let has_seen_all = members.len() == self.mirror(disk)?.replicas.len();
        let damage = Arc::make_mut(&mut self.damage);
        damage.findings.remove(&disk);
        if let Some(cleared) = damage.cleared.get_mut(&disk).filter(|_| has_seen_all)
            && let Some(last) = cleared.pending.take()
        {
            cleared.last = last;
        }
        Ok(())
    }

    /// A backup whose job is newer than a suspicion has not read what that is about, even if the examination has failed.
    pub(super) fn follow_backup(&mut self, instance: InstanceId, target: Uuid, success: &Success) {
        for suspicion in &mut Arc::make_mut(&mut self.damage).suspicions {
            if suspicion.instance == instance
                && suspicion.last_job < success.job
                && let Some(window) = suspicion.targets.get_mut(&target)
            {
                window.before.get_or_insert_with(|| success.backup.clone());
            }
        }
    }

    /// Removing one of the replicas that differ chooses the others.
    pub(super) fn follow_removal(&mut self, disk: DiskId, leaving: ReplicaId, at: Timestamp) -> Result<(), Rejection> {
        let Some(finding) = self.finding_mut(disk) else { return Ok(()) };
        finding.damaged.remove(&leaving);
        finding.is_copied &= !finding.damaged.is_empty();
        if finding.replicas.remove(&leaving) && !finding.replicas.is_empty() {
            self.decide(disk, at, |replica| replica != leaving)?;
        }
        Ok(())
    }

    /// A replica that went back in time is the wrong one of those that differ, and its resync erases the evidence.
    pub(super) fn follow_rewind(&mut self, disk: DiskId, rewound: ReplicaId, at: Timestamp) -> Result<(), Rejection> {
        if self.damage.findings.get(&disk).is_some_and(|finding| finding.replicas.contains(&rewound)) {
            self.decide(disk, at, |replica| replica != rewound)?;
        }
        Ok(())
    }

    /// A new replica has all the damage of its source. One that returns has it only where the resync has copied.
    pub(super) fn follow_resync(&mut self, disk: DiskId, joined: ReplicaId) -> Result<(), Rejection> {
        let mirror = self.mirror(disk)?;
        let source = mirror.primary.and_then(|primary| mirror.replica_on(primary.node)).map(|(replica, _)| replica);
        // A primary that is no member reads from one, and so does its resync (R1).
        let sources = match source.filter(|source| *source != joined && mirror.is_member(*source)) {
            Some(source) => BTreeSet::from([source]),
            None => &mirror.in_sync() - &BTreeSet::from([joined]),
        };
        let is_new = !mirror.has_left(joined);
        if let Some(finding) = self.finding_mut(disk)
            && let Some(bytes) = sources.iter().find_map(|source| finding.damaged.get(source).copied())
        {
            finding.is_copied = true;
            finding.damaged.extend(is_new.then_some((joined, bytes)));
        }
        Ok(())
    }
}

/// Returns a probe for each content of a range that none of the right replicas has.
fn probes_of(sample: &Sample, is_right: impl Fn(ReplicaId) -> bool) -> Vec<Probe> {
    let right = BTreeSet::from_iter(sample.digests.iter().filter(|(rid, _)| is_right(**rid)).map(|(_, digest)| digest));
    let wrong = BTreeSet::from_iter(sample.digests.values().filter(|digest| !right.contains(digest)));
    let agreed = sample.damaged.and(right.first().copied());
    let probe =
        |wrong: &String| Probe { offset: sample.offset, len: sample.len, wrong: wrong.clone(), right: agreed.cloned() };
    wrong.into_iter().map(probe).collect()
}
