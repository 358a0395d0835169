//! The firewall for guests: named sets of rules, and the instances to which they apply.
//!
//! Neither sets nor rules have an order. A connection is refused if any rule denies it; otherwise it passes if a rule
//! allows it, or if no set denies its direction by default.

mod rule;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::rule::{Direction, Prefix, Protocol, Rule};
use crate::capabilities::{self, NicBackend};
use crate::{Instance, InstanceId, ParamValue, Params};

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

/// A set of rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleSet {
    /// The rules.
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

/// The firewall's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firewall {
    /// The rule sets.
    pub sets: RuleSets,
    /// The names of the sets that apply to an instance regardless of its tags.
    pub attached: BTreeMap<InstanceId, BTreeSet<String>>,
}

impl Firewall {
    /// Returns whether there is no rule set.
    pub fn is_unused(&self) -> bool {
        self.sets.is_empty()
    }

    /// Returns the sets that apply to an instance, each with its name.
    pub fn sets_of<'a>(&'a self, instance: &'a Instance) -> impl Iterator<Item = (&'a String, &'a RuleSet)> {
        self.sets.iter().filter(|(name, _)| self.applies(name, instance))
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
        /// Its name.
        name: String,
        /// The set.
        set: Box<RuleSet>,
        /// The instances to attach it to.
        attach: BTreeSet<InstanceId>,
        /// The instances to detach it from.
        detach: BTreeSet<InstanceId>,
    },
    /// Removes the set of this name.
    Remove(String),
    /// Makes the sets of these names apply to a restored, imported or cloned instance. A set that the cluster lacks is
    /// added without its tags, so that no other instance is affected.
    Inherit {
        /// The new instance.
        instance: InstanceId,
        /// The sets of its original.
        sets: RuleSets,
        /// Whether all other sets are detached from the instance.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        exclusive: bool,
    },
}
