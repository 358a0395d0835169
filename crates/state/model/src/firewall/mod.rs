//! The firewall for guests: named sets of rules, and the instances to which they apply.
//!
//! Neither sets nor rules have an order. A connection is refused if any rule denies it; otherwise it passes if a rule
//! allows it, or if no set denies its direction by default.

mod peers;
mod rule;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::rule::{Class, Direction, Peer, Prefix, Protocol, Rule};
use crate::capabilities::{self, NicBackend};
use crate::{Instance, InstanceId, Level, ParamValue, Params};

/// What happens to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// It passes.
    Allow,
    /// Its packets are dropped.
    Deny,
}

impl Verdict {
    /// Its name in JSON and in rules.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        }
    }

    /// Parses its name.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        [Self::Allow, Self::Deny].into_iter().find(|verdict| verdict.as_str() == text).ok_or("expected allow or deny")
    }
}

/// Which source addresses of a guest are checked. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AntiSpoofing {
    /// None.
    Off,
    /// The MAC address. The guest can't act as a DHCP server or an IPv6 router either.
    Mac,
    /// Also the IPv4 and IPv6 addresses.
    Ip,
}

impl AntiSpoofing {
    /// Its name in JSON and in options.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Mac => "mac",
            Self::Ip => "ip",
        }
    }

    /// Parses its name.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        [Self::Off, Self::Mac, Self::Ip].into_iter().find(|mode| mode.as_str() == text).ok_or("expected off, mac or ip")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleSet {
    pub rules: Vec<Rule>,
    /// The verdict on connections to the guest that no rule matches.
    pub incoming: Verdict,
    /// The verdict on connections from the guest that no rule matches.
    pub outgoing: Verdict,
    /// Which source addresses are checked.
    pub anti_spoofing: AntiSpoofing,
    /// The addresses from which a guest may send, besides those of its NIC.
    pub extra_addresses: BTreeSet<Prefix>,
    /// It applies to the instances that have any of these tags.
    pub tags: BTreeSet<String>,
}

impl RuleSet {
    /// Returns whether two sets differ at most in the instances that they select.
    pub fn filters_like(&self, other: &Self) -> bool {
        *self == Self { tags: self.tags.clone(), ..other.clone() }
    }

    /// Returns the names under which it counts packets.
    pub fn counters(&self) -> impl Iterator<Item = String> {
        let denied = [Direction::In, Direction::Out].into_iter().filter(|way| self.default_for(*way) == Verdict::Deny);
        self.rules.iter().map(Rule::without_comment).chain(denied.map(|way| way.others().to_owned()))
    }
}

impl Default for RuleSet {
    fn default() -> Self {
        Self {
            rules: Vec::new(),
            incoming: Verdict::Deny,
            outgoing: Verdict::Allow,
            anti_spoofing: AntiSpoofing::Off,
            extra_addresses: BTreeSet::new(),
            tags: BTreeSet::new(),
        }
    }
}

/// Rule sets by name.
pub type RuleSets = BTreeMap<String, RuleSet>;

/// Returns the level at which every node can read these sets.
pub fn since<'a>(sets: impl IntoIterator<Item = &'a RuleSet>) -> Level {
    sets.into_iter().flat_map(|set| &set.rules).map(Rule::since).max().unwrap_or(Level::MIN)
}

/// The packets that a node has counted: by set, and by [`Rule::without_comment`] or [`Direction::others`].
pub type Counts = BTreeMap<String, BTreeMap<String, u64>>;

/// The firewall's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firewall {
    pub sets: RuleSets,
    /// The names of the sets that apply to an instance regardless of its tags.
    pub attached: BTreeMap<InstanceId, BTreeSet<String>>,
    /// The sets that were equal to those of a standby copy's source, and have not been edited here since.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub followed: BTreeSet<String>,
}

impl Firewall {
    /// Returns whether there is no rule set.
    pub fn is_unused(&self) -> bool {
        self.sets.is_empty()
    }

    /// Returns the sets that apply to an instance, each with its name.
    pub fn sets_of<'a>(&'a self, instance: &'a Instance) -> impl Iterator<Item = (&'a String, &'a RuleSet)> {
        let attached = self.attached.get(&instance.id);
        self.sets.iter().filter(move |(name, set)| {
            attached.is_some_and(|names| names.contains(*name)) || !set.tags.is_disjoint(&instance.tags)
        })
    }

    /// Returns whether the named set applies to an instance.
    pub fn applies(&self, name: &str, instance: &Instance) -> bool {
        self.is_attached(name, instance.id)
            || self.sets.get(name).is_some_and(|set| !set.tags.is_disjoint(&instance.tags))
    }

    /// Returns whether the named set applies to an instance regardless of its tags.
    pub fn is_attached(&self, name: &str, instance: InstanceId) -> bool {
        self.attached.get(&instance).is_some_and(|names| names.contains(name))
    }

    /// Returns whether any set applies to an instance.
    pub fn covers(&self, instance: &Instance) -> bool {
        self.sets_of(instance).next().is_some()
    }

    /// Returns whether adding or removing a tag can change an instance's firewall.
    pub fn selects_tag(&self, tag: &str) -> bool {
        self.sets.values().any(|set| set.tags.contains(tag))
    }

    /// Returns the sets of an instance, for its backup, export or clone.
    pub fn saved_for(&self, instance: &Instance) -> RuleSets {
        self.sets_of(instance).map(|(name, set)| (name.clone(), set.clone())).collect()
    }
}

/// Whether a set takes the rules of a standby copy's backup, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Following<'a> {
    /// It does.
    Yes,
    /// It has the rules of a newer backup, which another copy holds.
    Newer,
    /// It was made or edited here.
    Edited,
    /// It also applies to this instance, which is no copy from the same site.
    Shared(&'a str),
}

/// Checks that rules can find the NICs of a machine. The names of the interfaces that Xen emulates are known only once
/// the guest can send.
pub fn check_machine(hypervisor: &str, hvparams: &Params) -> Result<(), &'static str> {
    let model = hvparams.get(crate::hv_key!(nic_type)).and_then(ParamValue::as_text);
    let is_emulated = model.is_some_and(|model| model != "paravirtual");
    if is_emulated && capabilities::hypervisor(hypervisor).nics == Some(NicBackend::Vif) {
        return Err(
            "the firewall can't filter the emulated NICs of a Xen guest; set nic_type=paravirtual, and restart it",
        );
    }
    Ok(())
}

/// A change of [`Firewall`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FirewallChange {
    /// Adds or replaces a set. Its instances are given as a difference, because a clone may have joined it meanwhile.
    Set {
        name: String,
        set: Box<RuleSet>,
        /// The instances to attach it to.
        attach: BTreeSet<InstanceId>,
        /// The instances to detach it from.
        detach: BTreeSet<InstanceId>,
    },
    /// Rejects its entry if a set of this name exists. It precedes the `Set` that adds one, because an instance can
    /// bring a set along at any moment.
    RequireUnused(String),
    /// Removes the set of this name.
    Remove(String),
    /// Makes the sets of these names apply to a restored, imported or cloned instance. A set that the cluster lacks is
    /// added without its tags, so that no other instance is affected.
    Inherit {
        instance: InstanceId,
        /// The sets of its original.
        sets: RuleSets,
        /// Whether all other sets are detached from the instance.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        exclusive: bool,
    },
    /// Gives the [followed](Firewall::followed) sets the rules of the backup that a standby copy has just received.
    Follow {
        /// The copy, which has inherited the sets.
        instance: InstanceId,
        /// The sets in its backup.
        sets: RuleSets,
    },
    /// Makes the sets of these names [followed](Firewall::followed), whatever their rules are.
    StartFollowing(BTreeSet<String>),
}

impl FirewallChange {
    pub(crate) fn since(&self) -> Level {
        match self {
            Self::Set { set, .. } => since([set.as_ref()]),
            Self::RequireUnused(_) => Level::UNUSED_RULE_SET_NAMES,
            Self::Remove(_) => Level::MIN,
            Self::Inherit { sets, .. } => since(sets.values()),
            Self::Follow { .. } | Self::StartFollowing(_) => Level::FOLLOWED_RULE_SETS,
        }
    }
}
