//! What rules Y1 to Y12 promise, judged by what guests have written and by what the target really holds.

use std::fmt::Display;

use model::standby::LastBackup;
use model::testing::INSTANCE;
use model::{AdminState, Provision};

use super::steps::Operation;
use super::world::{World, cluster_id};

impl World {
    /// Keeps the first violation.
    pub fn violate(&mut self, site: usize, invariant: &str, detail: impl Display) {
        self.violation.get_or_insert_with(|| format!("{invariant}: at site {site}, {detail}"));
    }

    /// Runs after each change of a site's state or disks.
    pub fn check_copy(&mut self, site: usize) {
        let own = &self.sites[site];
        let is_removed = own.instance().is_some_and(|instance| matches!(instance.provision, Provision::Removing(_)));
        let Some(copy) = own.copy().filter(|_| !is_removed).cloned() else {
            self.sites[site].held = None;
            return;
        };
        let (before, written) = (own.held, own.written);
        let may_start = own.instance().is_some_and(|instance| instance.want != AdminState::Offline);
        if copy.test.is_none() && (may_start || own.server.guest.is_some()) {
            self.violate(site, "copy_stays_stopped", "it runs, or is not marked offline");
        }
        let Some(content) = copy.content else { return };
        if written.is_some_and(|blocks| self.backups.iter().all(|backup| backup.blocks != blocks)) {
            self.violate(site, "own_data_is_saved", format!("no backup has {written:?}"));
        }
        let held = self.backups.iter().position(|backup| backup.entry.id == content.backup);
        self.sites[site].held = held;
        if let Some(new) = held
            && held != before
            && content.made_by != cluster_id(site)
        {
            self.tally.updates += 1;
            self.sites[site].server.is_damaged = false;
            self.check_order(site, before, new);
        }
        if copy.undo.is_none() {
            self.check_whole(site);
        }
    }

    fn check_whole(&mut self, site: usize) {
        let own = &self.sites[site];
        let (found, wanted) = (own.blocks(), own.held.map(|held| self.backups[held].blocks));
        if found != wanted && !own.server.is_damaged {
            self.violate(site, "copy_is_one_backup", format!("it has {found:?}, and its backup {wanted:?}"));
        }
    }

    fn check_order(&mut self, site: usize, before: Option<usize>, index: usize) {
        let (own, new) = (&self.sites[site], &self.backups[index].entry);
        let is_foreign = (new.instance_id, new.cluster_id) != (INSTANCE, Some(cluster_id(1 - site)));
        let is_abandoned = new.site.last == Some(LastBackup::Superseded)
            || before.is_some() && new.site.promotion < own.number.max(own.readable_mark);
        let is_older = before.is_some_and(|old| self.backups[old].entry.cluster_id == new.cluster_id && old > index);
        if is_foreign || is_abandoned || is_older {
            self.violate(site, "copy_moves_forward", format!("it went from backup {before:?} to {index}"));
        }
    }

    /// Runs before the entry of a promotion takes effect.
    pub fn observe_promotion(&mut self, site: usize, number: u32) {
        if self.sites[site].held.is_some() {
            self.check_whole(site);
        }
        let (own, other) = (&self.sites[site], &self.sites[1 - site]);
        let (blocks, is_copy) = (own.blocks(), own.copy().is_some());
        // Y5 excepts a promotion at the source whose mark has not arrived.
        let is_promised = own.operation == Some(Operation::PromotePlanned) && other.number <= own.readable_mark;
        if is_promised && (other.copy().is_none() || blocks != other.written) {
            let detail =
                format!("it continues from {blocks:?}; the source may run, or has written {:?}", other.written);
            self.violate(site, "planned_move_loses_nothing", detail);
        }
        let own = &mut self.sites[site];
        own.number = number;
        if is_copy {
            own.written = blocks;
        }
        self.tally.promotions += 1;
    }

    /// Runs before the entry that adds the instance takes effect.
    pub fn observe_addition(&mut self, site: usize) {
        let (own, other) = (&self.sites[site], &self.sites[1 - site]);
        let is_site = matches!(own.operation, Some(Operation::RestoreSite { .. }));
        if is_site && other.has_listed && other.instance().is_none() {
            self.violate(site, "recovery_restores_what_existed", "its source has removed it");
        } else if own.operation == Some(Operation::FollowUp) && own.has_removed {
            self.violate(site, "removed_copy_stays_removed", "the master has added it again");
        }
        let own = &mut self.sites[site];
        (own.has_booted, own.has_removed) = (false, false);
    }

    /// Runs before a guest boots.
    pub fn observe_start(&mut self, site: usize) {
        let has_booted = std::mem::replace(&mut self.sites[site].has_booted, true);
        let (own, other) = (&self.sites[site], &self.sites[1 - site]);
        let was_stopped = other.has_listed && other.instance().is_none_or(|instance| instance.want != AdminState::Up);
        let is_marked = self.marks.iter().any(|mark| mark.site.id == cluster_id(site));
        if let Some(Operation::RestoreSite { source_is_off }) = own.operation
            && (!source_is_off || was_stopped || has_booted)
        {
            self.violate(site, "recovery_starts_only_what_ran", "nobody wants this guest started");
        } else if let Some(Operation::Restore { source_is_off } | Operation::RestoreSite { source_is_off }) =
            own.operation
            && source_is_off != is_marked
        {
            self.violate(site, "restored_guest_is_marked", "a mark needs the operator's word, and follows from it");
        }
        let own = &self.sites[site];
        if own.operation == Some(Operation::Startup) && own.known_mark >= own.number.max(1) {
            let detail = format!("with the number {} against {}", own.number, own.known_mark);
            self.violate(site, "overruled_site_starts_nothing", detail);
        }
    }

    /// Runs when both sites have reached the target again.
    pub fn check_recovered(&mut self, site: usize) {
        let (own, other) = (&self.sites[site], &self.sites[1 - site]);
        let is_overruled = own.instance().is_some() && own.copy().is_none() && other.number >= own.number.max(1);
        if own.state.sites.rival(INSTANCE).is_some() != is_overruled {
            let detail = format!("with the number {} against {}", own.number, other.number);
            self.violate(site, "conflict_is_reported", detail);
        } else if own.copy().is_some_and(|copy| copy.undo.is_some()) {
            self.violate(site, "copy_recovers", "an update or a test is not undone");
        }
    }
}
