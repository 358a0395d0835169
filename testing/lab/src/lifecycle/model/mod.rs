//! What every disk, snapshot, export and backup must hold, and which operations must succeed.
//!
//! The model is written from the manual. It uses no code of the product, and learns nothing from the clusters, so a
//! seed determines the whole run. It therefore does not know on which nodes an instance is, which a takeover decides.
//!
//! A rule returns `None` for an operation that has no object, exceeds a limit of the test, or has an outcome that the
//! manual leaves open. Such an operation is not drawn, and a replay skips it.

mod backups;
mod content;
mod instance;
mod protection;
mod removable;
mod settings;
mod standby;

use std::collections::{BTreeMap, BTreeSet};

pub use self::backups::Backup;
pub use self::content::{Content, DAMAGE_BYTE, SECTOR_SIZE, SECTORS_PER_MIB};
pub use self::instance::{INSTALLED_SECTORS, Instance};
pub use self::settings::Settings;
pub use self::standby::LastBackup;
use super::operation::{Action, ClusterAction, InstanceAction, Operation, Site, Template};

/// How an operation's command must end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome {
    Succeeds,
    /// It is refused, or reports damage.
    Fails,
    /// It may fail, because the target has damage.
    Either,
}

/// Stands for the UUID of an instance.
pub type Identity = usize;

#[derive(Clone, Debug, Default)]
pub struct Model {
    pub instances: BTreeMap<(Site, String), Instance>,
    exports: BTreeMap<(Site, String), (Vec<Content>, Settings)>,
    rule_sets: BTreeSet<(Site, String)>,
    /// In the order in which they were made.
    pub backups: Vec<Backup>,
    /// The last backups on each of the first site's removable disks.
    pub removable: [Vec<Backup>; 2],
    /// The sites that have given the shared target a minimum age of a day, each with the most that its clocks were ahead
    /// then.
    pub with_min_age: BTreeMap<Site, u64>,
    /// The sites that may know of a step of their clocks, since not all their daemons have restarted.
    with_clock_step: BTreeSet<Site>,
    /// Whether a pack was damaged since the last verification.
    has_unverified_damage: bool,
    /// The node of the first site that has no power.
    pub powered_off: Option<&'static str>,
    /// Whether the secondary network of the first site is cut.
    is_replication_cut: bool,
    /// The node of the last outage, unless it has been restored from the image that was taken then.
    pub imaged: Option<&'static str>,
    /// By how many seconds each node's clock is ahead.
    clock_offsets: BTreeMap<&'static str, u64>,
    /// The number of each site's last promotion of an instance.
    promotions: BTreeMap<(Site, Identity), usize>,
    /// The instances that a site has promoted and then removed. When it reads its own mark again is left open.
    lost_promotions: BTreeSet<Identity>,
    /// The instances that were ever backed up to a removable disk.
    on_removable: BTreeSet<Identity>,
    last_identity: Identity,
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Model {
    pub fn instance(&self, site: Site, name: &str) -> Option<&Instance> {
        self.instances.get(&(site, name.to_owned()))
    }

    pub fn instances_of(&self, site: Site) -> impl Iterator<Item = (&String, &Instance)> {
        self.instances.iter().filter(move |((of, _), _)| *of == site).map(|((_, name), instance)| (name, instance))
    }

    /// Returns the state after an operation, and how its command must end.
    pub fn after(&self, operation: &Operation) -> Option<(Model, Outcome)> {
        let mut next = self.clone();
        let outcome = match &operation.action {
            Action::Instance { instance, action } => next.apply_to_instance(operation.site, instance, action)?,
            Action::Standby { instance, action } => next.apply_to_standby(operation.site, instance, action)?,
            Action::Cluster(action) => next.apply_to_cluster(operation.site, action)?,
        };
        next.add_missing_rule_sets();
        // The second site has one node, and no Ceph.
        require(
            next.instances_of(Site::Second)
                .all(|(_, instance)| instance.secondaries == 0 && instance.template != Template::Rbd),
        )?;
        Some((next, outcome))
    }

    /// Returns the operations of a sequence that have a defined outcome.
    pub fn defined(operations: impl IntoIterator<Item = Operation>) -> Vec<Operation> {
        let mut model = Model::default();
        let mut defined = Vec::new();
        for operation in operations {
            if let Some((next, _)) = model.after(&operation) {
                model = next;
                defined.push(operation);
            }
        }
        defined
    }

    pub fn is_degraded(&self, site: Site) -> bool {
        site == Site::First && self.powered_off.is_some()
    }

    /// A resync may copy a damaged sector or overwrite it, so no disk process dies while a replica is damaged.
    fn allows_resync(&self) -> bool {
        self.instances.values().all(|instance| instance.damage.is_none())
    }

    fn apply_to_instance(&mut self, site: Site, name: &str, action: &InstanceAction) -> Option<Outcome> {
        use InstanceAction::*;
        let key = (site, name.to_owned());
        if let (true, Add { placement, .. }) = (self.is_degraded(site), action) {
            // The secondary node may be the one that is down.
            require(placement.template == Template::Drbd && self.powered_off != Some(site.node(placement.node)))?;
        } else if self.is_degraded(site) {
            let instance = self.instances.get(&key).filter(|instance| instance.is_taken_over())?;
            match action {
                Write { .. } | Discard { .. } | Snapshot { .. } | RemoveSnapshot { .. } => {}
                Backup { .. } | ScheduledBackup { .. } | Expire { .. } => {}
                Restore { .. } | RestoreId { .. } => {}
                Clone { snapshot: None, template: Template::Drbd, .. } => require(instance.secondaries == 1)?,
                _ => return None,
            }
        }
        let is_copy = self.instances.get(&key).is_some_and(|instance| instance.held.is_some());
        if is_copy && standby::restriction(action)? == Outcome::Fails {
            return Some(Outcome::Fails);
        }
        if matches!(action, Start | Reboot | RestoreNow { .. }) {
            // After a promotion elsewhere, a boot is refused once this site has read the mark (Y8).
            let identity = self.instances.get(&key)?.identity;
            require(self.promotion(site.other(), identity) <= self.promotion(site, identity))?;
        }
        if matches!(action, RecreateDisk { .. } | RestoreLost { .. } | RollBackData { .. }) {
            require(self.allows_resync())?;
        }
        match action {
            Add { placement, sizes_mib, byte } => {
                let disks = sizes_mib.iter().map(|mib| Content::zeroes(mib * SECTORS_PER_MIB)).collect();
                let mut instance = self.new_instance(placement.template, disks);
                instance.install(*byte)?;
                instance.running = true;
                return Some(self.insert(site, name, instance));
            }
            Remove => {
                let identity = self.instances.remove(&key)?.identity;
                if self.promotion(site, identity) > 0 {
                    self.lost_promotions.insert(identity);
                }
            }
            Rename { to } => {
                let instance = self.instances.get(&key)?.clone();
                require(!instance.running && to != name)?;
                if self.insert(site, to, instance) == Outcome::Fails {
                    return Some(Outcome::Fails);
                }
                self.instances.remove(&key);
            }
            Clone { to, snapshot, template } => {
                let source = self.instances.get(&key)?;
                let disks = match snapshot {
                    Some(snapshot) => instance::contents(source.snapshots.get(snapshot)?),
                    None => source.contents(),
                };
                let settings = source.settings.clone();
                let mut clone = self.new_instance(*template, disks);
                clone.settings = settings;
                return Some(self.insert(site, to, clone));
            }
            Class { to } => {
                let source = self.instances.get(&key).filter(|source| source.template == Template::Drbd)?;
                require(site == Site::First && !source.running && source.damage.is_none())?;
                require(source.secondaries == 1 && self.instance(site, to).is_none())?;
                let clone = Clone { to: to.clone(), snapshot: None, template: Template::Drbd };
                return self.apply_to_instance(site, name, &clone);
            }
            ThinClone { to, snapshot } => {
                let source = self.instances.get(&key).filter(|source| source.template == Template::Drbd)?;
                require(source.secondaries == 1 && source.damage.is_none() && self.instance(site, to).is_none())?;
                let clone = Clone { to: to.clone(), snapshot: snapshot.clone(), template: Template::Drbd };
                return self.apply_to_instance(site, name, &clone);
            }
            Export { .. } => {
                let instance = self.instances.get(&key)?;
                self.exports.insert(key, (instance.contents(), instance.settings.clone()));
            }
            RemoveExport => drop(self.exports.remove(&key)?),
            Import { to, placement } => {
                let (disks, settings) = self.exports.get(&key)?.clone();
                let mut imported = self.new_instance(placement.template, disks);
                imported.settings = settings;
                return Some(self.insert(site, to, imported));
            }
            ImportGaneti { placement, size_mib, sectors, byte, .. }
            | ImportForeign { placement, size_mib, sectors, byte, .. } => {
                let mut disk = Content::zeroes(size_mib * SECTORS_PER_MIB);
                disk.fill(sectors.clone(), *byte)?;
                let imported = self.new_instance(placement.template, vec![disk.clone(), disk]);
                return Some(self.insert(site, name, imported));
            }
            ImportHost { size_mib, sectors, byte, .. } => {
                require(self.instance(site, name).is_none())?;
                let mut disk = Content::zeroes(size_mib * SECTORS_PER_MIB);
                disk.fill(sectors.clone(), *byte)?;
                let mut imported = self.new_instance(Template::Drbd, vec![disk]);
                imported.running = true;
                return Some(self.insert(site, name, imported));
            }
            Backup { label, full } => self.back_up(site, name, *label, *full)?,
            ScheduledBackup { label } => self.back_up(site, name, *label, false)?,
            Expire { keep } => match self.instances.get(&key)?.damage {
                None => self.expire(site, name, *keep)?,
                Some(damage) => return damage.refusal(),
            },
            Restore { placement } => return self.restore_newest(site, name, placement.template),
            RestoreId { label, placement } => self.restore(site, name, *label, placement.template)?,
            BootBackup { label } => {
                let identity = self.instances.get(&key)?.identity;
                require(self.backup(*label).is_some_and(|backup| backup.identity == identity && backup.is_sound()))?;
            }
            RestoreLost { label } => {
                let instance = self.instances.get(&key).filter(|instance| !instance.running)?;
                self.restore(site, name, *label, instance.template)?;
            }
            RestoreNow { label } => {
                self.instances.get(&key).filter(|instance| instance.running && instance.template == Template::Drbd)?;
                self.restore(site, name, *label, Template::Drbd)?;
            }
            RestoreSite { label, template } => self.restore_site(site, name, *label, *template)?,
            RemovableBackup { usb, label } => self.back_up_to_removable(site, name, *usb, *label)?,
            RemovableRestore { usb, label } => self.restore_from_removable(site, name, *usb, *label)?,
            AttachRuleSet { set } if !self.rule_sets_of(site).contains(set) => return None,
            RepairReplica { label } | ReplaceReplica { label, .. } if self.instances.get(&key)?.damage.is_some() => {
                let instance = self.instances.get_mut(&key)?;
                let place = instance.damage?.place();
                instance.apply(action)?;
                self.renew_backups(site, name, place, *label)?;
            }
            &SelfRepair { role, disk, sector, label } => {
                // Older snapshots would share the damage, and stay in doubt.
                require(self.instances.get(&key)?.snapshots.is_empty())?;
                self.apply_to_instance(site, name, &DamageReplica { role, disk, sector })?;
                self.back_up(site, name, label, true)?;
                self.apply_to_instance(site, name, &RepairReplica { label: label + 1 })?;
            }
            Migrate | Failover | Move if site == Site::Second => return None,
            _ => return self.instances.get_mut(&key)?.apply(action),
        }
        Some(Outcome::Succeeds)
    }

    fn apply_to_cluster(&mut self, site: Site, action: &ClusterAction) -> Option<Outcome> {
        use ClusterAction::*;
        let may_lose_power = self.powered_off.is_none() && self.allows_resync() && !self.is_replication_cut;
        match action {
            Forget { label } => {
                require(self.backup(*label)?.site == site)?;
                if self.must_keep(self.backup(*label)?)? {
                    return Some(Outcome::Fails);
                }
                self.backups.retain(|backup| backup.label != *label);
            }
            Protect { label } => self.set_protected(site, *label, true)?,
            Unprotect { label } => self.set_protected(site, *label, false)?,
            SetMinAge => self.set_min_age(site)?,
            ClearMinAge => require(self.with_min_age.remove(&site).is_some())?,
            RelocateTarget { .. } => require(!self.is_degraded(site) && !self.is_replication_cut)?,
            Prune => return self.maintenance_outcome(),
            VerifyBackups => {
                let outcome = self.maintenance_outcome();
                self.has_unverified_damage = false;
                return outcome;
            }
            DamagePack { .. } => self.damage_pack()?,
            HideBackup { label, .. } => self.hide_backup(*label)?,
            RestoreDamaged { label } | RestoreWithGaps { label } => {
                require(self.backup(*label)?.at_risk && !self.is_degraded(site))?;
                return Some(Outcome::Either);
            }
            AddRuleSet { set } => {
                let is_new = self.rule_sets.insert((site, set.clone()));
                return Some(if is_new { Outcome::Succeeds } else { Outcome::Fails });
            }
            RemoveRuleSet { set, force } => return self.remove_rule_set(site, set, *force),
            RemoveOrphans { .. } => require(!self.is_degraded(site))?,
            PowerOff { node, .. } => {
                require(may_lose_power && site == Site::First)?;
                self.powered_off = Some(site.node(*node));
            }
            CutReplication => {
                require(may_lose_power && site == Site::First)?;
                self.is_replication_cut = true;
            }
            HealReplication => {
                require(self.is_replication_cut && self.allows_resync() && site == Site::First)?;
                self.is_replication_cut = false;
            }
            PowerOn | PowerOnUnattended => {
                require(self.is_degraded(site))?;
                self.imaged = self.powered_off.take();
            }
            ResyncFromDamage { .. } => require(may_lose_power && site == Site::First)?,
            Rewind => require(may_lose_power && site == Site::First && self.imaged.take().is_some())?,
            PowerCycle { .. } => {
                require(may_lose_power)?;
                self.with_clock_step.remove(&site);
            }
            StepClock { node, offset_s } => {
                require(!self.is_degraded(site))?;
                self.with_clock_step.insert(site);
                self.clock_offsets.extend(site.one_or_all(*node).into_iter().map(|node| (node, *offset_s)));
            }
            CompareAll => {}
        }
        Some(Outcome::Succeeds)
    }

    fn new_instance(&mut self, template: Template, disks: Vec<Content>) -> Instance {
        self.last_identity += 1;
        Instance::new(self.last_identity, template, disks)
    }

    /// Gives an instance a name, which must be refused if it is in use.
    fn insert(&mut self, site: Site, name: &str, instance: Instance) -> Outcome {
        if self.instance(site, name).is_some() {
            return Outcome::Fails;
        }
        self.instances.insert((site, name.to_owned()), instance);
        Outcome::Succeeds
    }
}
