//! The rules for backups: whose they are, which one a name means, and what damage to the target excuses.

use super::{Content, Identity, LastBackup, Model, Outcome, Settings, require};
use crate::lifecycle::operation::{Label, Site, Template};

#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    pub label: Label,
    /// The cluster that made it.
    pub site: Site,
    pub identity: Identity,
    /// The name that its instance had then.
    pub name: String,
    pub disks: Vec<Content>,
    pub settings: Settings,
    /// Whether it may use a damaged pack. It may then be unreadable, but never wrong.
    pub at_risk: bool,
    /// Whether the cluster that made it has protected it.
    pub is_protected: bool,
    /// Whether it may be marked because a replica was damaged when it, or a later backup, was made.
    may_be_marked: bool,
    /// The [place](super::instance::Damage::place) where a replica was damaged when it was made, and that disk's index.
    made_during: Option<((usize, usize), usize)>,
    /// The disk and the sector of such damage, once the cluster knows which replica had it.
    pub judged_at: Option<(usize, usize)>,
    /// By how many seconds its date is ahead, if the clocks agreed.
    pub(super) clock_offset: Option<u64>,
    /// The number of its site's last promotion of the instance then.
    pub(super) promotion: usize,
    pub last: Option<LastBackup>,
}

impl Backup {
    /// Returns whether no injected damage can have reached it.
    pub(super) fn is_sound(&self) -> bool {
        !self.at_risk && !self.may_be_marked
    }
}

impl Model {
    pub fn backup(&self, label: Label) -> Option<&Backup> {
        self.backups.iter().find(|backup| backup.label == label)
    }

    pub(super) fn back_up(&mut self, site: Site, name: &str, label: Label, full: bool) -> Option<()> {
        let instance = self.instance(site, name)?;
        let (identity, disks, settings) = (instance.identity, instance.contents(), instance.settings.clone());
        let may_be_marked = instance.damage.is_some();
        let made_during =
            instance.damage.zip(instance.damaged_disk()).map(|(damage, (_, disk, _))| (damage.place(), disk));
        if may_be_marked {
            let earlier = self.backups.iter_mut().filter(|backup| backup.identity == identity);
            earlier.for_each(|backup| backup.may_be_marked = true);
        }
        // Only a full backup reads the stored data that it reuses.
        let at_risk = self.has_unverified_damage && !full;
        let clock_offset = self.clock_offset(site);
        self.backups.push(Backup {
            label,
            site,
            identity,
            name: name.to_owned(),
            disks,
            settings,
            at_risk,
            is_protected: false,
            may_be_marked,
            made_during,
            judged_at: None,
            clock_offset,
            promotion: self.promotion(site, identity),
            last: None,
        });
        Some(())
    }

    /// Follows the repair or replacement of a damaged replica: earlier backups are examined, and a new one is made.
    pub(super) fn renew_backups(&mut self, site: Site, name: &str, place: (usize, usize), label: Label) -> Option<()> {
        let instance = self.instance(site, name).filter(|instance| instance.held.is_none())?;
        let identity = instance.identity;
        // The master would make one on a removable disk too, as soon as that is connected.
        require(!self.on_removable.contains(&identity))?;
        // Backups are chosen for the examination by their dates.
        let are_dates_right = self.clock_offsets.is_empty();
        for backup in self.backups.iter_mut().filter(|backup| backup.identity == identity) {
            backup.may_be_marked = true;
            if let Some((_, disk)) = backup.made_during.take().filter(|(then, _)| *then == place && are_dates_right) {
                backup.judged_at = Some((disk, place.1));
            }
        }
        self.back_up(site, name, label, false)
    }

    /// Returns the offset of a site's clocks, if they agree.
    pub(super) fn clock_offset(&self, site: Site) -> Option<u64> {
        let mut offsets = site.nodes().iter().map(|node| self.clock_offsets.get(node).copied().unwrap_or(0));
        let first = offsets.next()?;
        offsets.all(|offset| offset == first).then_some(first)
    }

    /// Returns the backups that a cluster has made of one of its instances, under any name, oldest first.
    pub(super) fn own_backups(&self, site: Site, identity: Identity) -> Vec<&Backup> {
        self.backups.iter().filter(|backup| backup.site == site && backup.identity == identity).collect()
    }

    pub(super) fn expire(&mut self, site: Site, name: &str, keep: usize) -> Option<()> {
        let own = self.own_backups(site, self.instance(site, name)?.identity);
        // Retention keeps more where it knows of damage.
        require(!own.is_empty() && own.iter().all(|backup| backup.is_sound()))?;
        let by_order: Vec<(u64, Label)> =
            own.iter().map(|backup| Some((backup.clock_offset?, backup.label))).collect::<Option<_>>()?;
        let mut by_date = by_order.clone();
        by_date.sort();
        // A backup expires only if it is old by both measures, and is not dated in the future.
        let (old, now) = (own.len().saturating_sub(keep), self.clock_offset(site)?);
        require(self.allows_removals(site))?;
        let mut expired = Vec::new();
        for &(offset, label) in &by_order[..old] {
            if offset <= now && by_date[..old].contains(&(offset, label)) && !self.must_keep(self.backup(label)?)? {
                expired.push(label);
            }
        }
        self.backups.retain(|backup| !expired.contains(&backup.label));
        Some(())
    }

    /// Restores by name alone.
    pub(super) fn restore_newest(&mut self, site: Site, name: &str, template: Template) -> Option<Outcome> {
        let named: Vec<&Backup> = self.backups.iter().filter(|backup| backup.name == name).collect();
        let label = match self.instance(site, name) {
            Some(instance) if self.backups.iter().all(|backup| backup.identity != instance.identity) => {
                // Those of an earlier instance of this name must not replace it.
                require(!named.is_empty())?;
                return Some(Outcome::Fails);
            }
            Some(instance) => {
                let of_any_site = self.backups.iter().rfind(|backup| backup.identity == instance.identity);
                self.own_backups(site, instance.identity).pop().or(of_any_site)?.label
            }
            None => {
                let newest = named.last()?;
                if named.iter().any(|backup| backup.site != newest.site) {
                    return Some(Outcome::Fails);
                }
                newest.label
            }
        };
        // A name alone must not lead back to the time before the instance changed sites.
        let &Backup { identity, promotion, last, may_be_marked, .. } = self.backup(label)?;
        require(!may_be_marked && !self.lost_promotions.contains(&identity))?;
        // A comparison that finds damage puts the earlier backups in doubt, and those need an ID.
        require(self.instances.values().all(|instance| instance.identity != identity || instance.damage.is_none()))?;
        if last == Some(LastBackup::Superseded) || promotion < self.promotion(site, identity) {
            return Some(Outcome::Fails);
        }
        self.restore(site, name, label, template).map(|()| Outcome::Succeeds)
    }

    /// The other site backs its instance up, and this one recovers it by a tag. It gets the state that it has there.
    pub(super) fn restore_site(&mut self, site: Site, name: &str, label: Label, template: Template) -> Option<()> {
        let original = self.instance(site.other(), name)?;
        let (identity, running) = (original.identity, original.running);
        require(original.held.is_none() && original.damage.is_none() && self.powered_off.is_none())?;
        require(self.instances_of(site).all(|(other, instance)| other != name && instance.identity != identity))?;
        // A mark would take it away, or be overruled.
        require(!self.lost_promotions.contains(&identity))?;
        self.back_up(site.other(), name, label, false)?;
        self.restore(site, name, label, template)?;
        self.promote(site, name, running)
    }

    /// Restores a backup in place, or else as a new instance with `template`.
    pub(super) fn restore(&mut self, site: Site, name: &str, label: Label, template: Template) -> Option<()> {
        let backup = self.backup(label).filter(|backup| !backup.at_risk)?.clone();
        if let Some(instance) = self.instances.get_mut(&(site, name.to_owned())) {
            instance.replace_disks(backup.disks);
            instance.settings.restore(&backup.settings);
            instance.restored_from = Some(label);
            return Some(());
        }
        let mut instance = self.new_instance(template, backup.disks);
        instance.settings = backup.settings;
        instance.restored_from = Some(label);
        if backup.name == name && self.instances_of(site).all(|(_, other)| other.identity != backup.identity) {
            instance.identity = backup.identity;
        }
        self.insert(site, name, instance);
        Some(())
    }

    /// Backups share data, and the model does not know their packs, so it is any of them that may be hit.
    pub(super) fn damage_pack(&mut self) -> Option<()> {
        self.backups.iter_mut().for_each(|backup| backup.at_risk = true);
        self.has_unverified_damage = true;
        require(!self.backups.is_empty())
    }

    /// Any site misses a backup, with or without its receipt.
    pub(super) fn hide_backup(&self, label: Label) -> Option<()> {
        self.backup(label)?;
        require(self.maintenance_outcome()? == Outcome::Succeeds)
    }

    /// Returns how a prune or a verification must end.
    pub(super) fn maintenance_outcome(&self) -> Option<Outcome> {
        require(!self.backups.is_empty())?;
        let has_damage = self.has_unverified_damage || self.backups.iter().any(|backup| backup.at_risk);
        Some(if has_damage { Outcome::Either } else { Outcome::Succeeds })
    }
}
