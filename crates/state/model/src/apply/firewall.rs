//! The commands on the firewall's rule sets.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{exists, unknown};
use crate::firewall::{Firewall, FirewallChange, Following, Peer, RuleSet};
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
                if !next.sets.get(name).is_some_and(|old| old.filters_like(set)) {
                    next.followed.remove(name);
                }
                insert(&mut next, name, RuleSet::clone(set))?;
                for id in detach {
                    next.attached.entry(*id).or_default().remove(name);
                }
                for id in attach {
                    next.attached.entry(find(id)?.id).or_default().insert(name.clone());
                }
            }
            FirewallChange::RequireUnused(name) if next.sets.contains_key(name) => {
                return Err(exists("Rule set", name));
            }
            FirewallChange::RequireUnused(_) => {}
            FirewallChange::Remove(name) => {
                next.sets.remove(name).ok_or_else(|| unknown("Rule set", name))?;
                next.followed.remove(name);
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
            FirewallChange::StartFollowing(names) => {
                next.followed.extend(names.iter().filter(|name| self.firewall.sets.contains_key(*name)).cloned());
            }
            FirewallChange::Follow { instance, sets } => {
                for (name, set) in sets {
                    let Some(own) = next.sets.get(name) else { continue };
                    if own.filters_like(set) {
                        next.followed.insert(name.clone());
                    } else if self.following(name, *instance) == Following::Yes {
                        let set = RuleSet { tags: own.tags.clone(), ..set.clone() };
                        insert(&mut next, name, set)?;
                    }
                }
            }
        }
        next.attached.retain(|_, names| !names.is_empty());
        Ok(next)
    }

    /// Returns whether a set takes the rules of the backup that a standby copy holds.
    pub fn following(&self, name: &str, copy: InstanceId) -> Following<'_> {
        let held = |id: InstanceId| {
            let copy = self.sites.copies.get(&id)?;
            Some((copy.settings.source.as_ref().map(|site| site.id), copy.content.as_ref().map(|content| content.time)))
        };
        let Some((source, time)) = held(copy).filter(|_| self.firewall.followed.contains(name)) else {
            return Following::Edited;
        };
        let users = Vec::from_iter(self.instances.values().filter(|instance| self.firewall.applies(name, instance)));
        // Another site must not decide what reaches this site's own guests.
        if let Some(own) = users.iter().find(|user| held(user.id).is_none_or(|(other, _)| other != source)) {
            return Following::Shared(&own.name);
        }
        let is_outdated = users.iter().any(|user| held(user.id).is_some_and(|(_, other)| other > time));
        if is_outdated { Following::Newer } else { Following::Yes }
    }

    /// Makes the rules that name an instance or a network follow its rename.
    pub(super) fn rename_peer(&mut self, old: &Peer, new: &Peer) -> Result<(), Rejection> {
        if !self.firewall.sets.values().any(|set| set.names(old)) {
            return Ok(());
        }
        let mut next = Firewall::clone(&self.firewall);
        for (name, set) in &mut next.sets {
            for rule in &mut set.rules {
                rule.peers_mut().filter(|peer| *peer == old).for_each(|peer| peer.clone_from(new));
                if let Err(why) = rule.check_readable() {
                    reject!(Invalid, "Rule set '{name}' names {old}, and can't take the new name: {why}");
                }
            }
        }
        self.firewall = Arc::new(next);
        Ok(())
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
