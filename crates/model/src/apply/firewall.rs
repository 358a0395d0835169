//! The commands on the firewall's rule sets.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::unknown;
use crate::firewall::{Firewall, FirewallChange, RuleSet};
use crate::network::is_dns_label;
use crate::{Applied, InstanceId, Rejection, State, limits, tags};

impl State {
    pub(super) fn change_firewall(&mut self, change: &FirewallChange) -> Result<Applied, Rejection> {
        self.firewall = Arc::new(self.firewall_after(change)?);
        Ok(Applied::Done)
    }

    /// Returns the firewall's configuration as a change would leave it.
    pub fn firewall_after(&self, change: &FirewallChange) -> Result<Firewall, Rejection> {
        let mut next = Firewall::clone(&self.firewall);
        let find = |id: &InstanceId| self.instances.get(id).ok_or_else(|| unknown("Instance", id));
        match change {
            FirewallChange::Set { name, set, attach, detach } => {
                insert(&mut next, name, RuleSet::clone(set))?;
                for id in detach {
                    next.attached.entry(*id).or_default().remove(name);
                }
                for id in attach {
                    next.attached.entry(find(id)?.id).or_default().insert(name.clone());
                }
            }
            FirewallChange::Remove(name) => {
                next.sets.remove(name).ok_or_else(|| unknown("Rule set", name))?;
                for names in next.attached.values_mut() {
                    names.remove(name);
                }
            }
            FirewallChange::Inherit { instance, sets, exclusive } => {
                let instance = find(instance)?;
                if *exclusive {
                    next.attached.entry(instance.id).or_default().retain(|name| sets.contains_key(name));
                }
                for (name, set) in sets {
                    if !next.sets.contains_key(name) {
                        insert(&mut next, name, RuleSet { tags: BTreeSet::new(), ..set.clone() })?;
                    }
                    if !next.applies(name, instance) {
                        next.attached.entry(instance.id).or_default().insert(name.clone());
                    }
                }
            }
        }
        next.attached.retain(|_, names| !names.is_empty());
        Ok(next)
    }

    pub(super) fn detach_rule_sets(&mut self, instance: InstanceId) {
        if self.firewall.attached.contains_key(&instance) {
            Arc::make_mut(&mut self.firewall).attached.remove(&instance);
        }
    }
}

fn insert(firewall: &mut Firewall, name: &str, set: RuleSet) -> Result<(), Rejection> {
    if !is_dns_label(name) {
        reject!(Invalid, "Invalid name {name:?} for a rule set: use 1 to 63 letters, digits and hyphens");
    }
    if let Err(exceeded) =
        limits::FIREWALL_SET_ENTRIES.check(set.rules.len() + set.extra_addresses.len() + set.tags.len())
    {
        reject!(Invalid, "Rule set '{name}' {exceeded}");
    }
    set.tags.iter().try_for_each(|tag| tags::check(tag)).map_err(Rejection::Invalid)?;
    firewall.sets.insert(name.to_owned(), set);
    if let Err(exceeded) = limits::FIREWALL_SETS.check(firewall.sets.len()) {
        reject!(State, "Another rule set {exceeded}; remove one first");
    }
    Ok(())
}
