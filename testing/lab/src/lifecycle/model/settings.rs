//! The rules for notes and rule sets, which pass to the copies of an instance.

use std::collections::BTreeSet;

use super::{Model, Outcome, require};
use crate::lifecycle::operation::Site;

/// What a clone, an export and a backup keep besides the disks. A grant is no part of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    pub notes: String,
    pub rule_sets: BTreeSet<String>,
}

impl Settings {
    /// A restore in place replaces neither the rule sets nor existing notes.
    pub(super) fn restore(&mut self, saved: &Settings) {
        if self.notes.is_empty() {
            self.notes.clone_from(&saved.notes);
        }
    }
}

impl Model {
    pub fn rule_sets_of(&self, site: Site) -> BTreeSet<String> {
        self.rule_sets.iter().filter(|(of, _)| *of == site).map(|(_, set)| set.clone()).collect()
    }

    /// Creates the rule sets that an import, a restore or a standby copy has brought along.
    pub(super) fn add_missing_rule_sets(&mut self) {
        for ((site, _), instance) in &self.instances {
            self.rule_sets.extend(instance.settings.rule_sets.iter().map(|set| (*site, set.clone())));
        }
    }

    pub(super) fn remove_rule_set(&mut self, site: Site, set: &str, force: bool) -> Option<Outcome> {
        require(!self.is_degraded(site))?;
        if !force && self.instances_of(site).any(|(_, instance)| instance.settings.rule_sets.contains(set)) {
            return Some(Outcome::Fails);
        }
        for (_, instance) in self.instances.iter_mut().filter(|((of, _), _)| *of == site) {
            instance.settings.rule_sets.remove(set);
        }
        self.rule_sets.remove(&(site, set.to_owned())).then_some(Outcome::Succeeds)
    }
}
