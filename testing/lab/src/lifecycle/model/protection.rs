//! The rules for protected backups and the minimum age. That is a day, so only a step of the clocks makes a backup older.

use super::{Backup, Model, require};
use crate::lifecycle::operation::{Label, Site};

impl Model {
    pub(super) fn set_protected(&mut self, site: Site, label: Label, is_protected: bool) -> Option<()> {
        let backup = self.backups.iter_mut().find(|backup| backup.label == label && backup.site == site)?;
        require(std::mem::replace(&mut backup.is_protected, is_protected) != is_protected)
    }

    /// Returns whether the site that made a backup must refuse to remove it.
    pub fn must_keep(&self, backup: &Backup) -> Option<bool> {
        if backup.is_protected || !self.with_min_age.contains(&backup.site) {
            return Some(backup.is_protected);
        }
        let now = self.clock_offset(backup.site)?;
        if backup.clock_offset? >= now {
            return Some(true);
        }
        // A backup is young if an earlier one is, but the order among those of several instances is left open.
        let mut earlier = self.backups.iter().filter(|other| other.label < backup.label);
        require(earlier.all(|other| other.clock_offset.is_some_and(|offset| offset < now)))?;
        self.allows_removals(backup.site).then_some(false)
    }

    /// With a minimum age, a master that has noticed a step of the clocks removes nothing.
    pub(super) fn allows_removals(&self, site: Site) -> bool {
        !self.with_min_age.contains(&site) || !self.with_clock_step.contains(&site)
    }
}
