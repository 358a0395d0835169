//! Placement rules, and the setting of automatic balancing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Instance, State};

/// The default of [`Rule::timeout_s`].
pub const DEFAULT_TIMEOUT_S: u64 = 120;
/// The maximum of [`Rule::delay_s`] and of [`Rule::timeout_s`].
pub const MAX_WAIT_S: u64 = 3600;
/// The range of [`Placement::balance_interval_s`].
pub const INTERVAL_RANGE: RangeInclusive<u64> = 1..=86_400;

/// Where the instances of a rule should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Affinity {
    /// On different nodes.
    Apart,
    /// On one node.
    Together,
}

impl Affinity {
    /// Its name in JSON and in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Apart => "apart",
            Self::Together => "together",
        }
    }
}

/// What should hold for the instances with one tag.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rule {
    /// Where they should run.
    pub affinity: Option<Affinity>,
    /// The tags of the instances that start before them.
    pub after: BTreeSet<String>,
    /// Seconds for which those must have run.
    pub delay_s: u64,
    /// Seconds, beyond the delay, after which they start without those.
    pub timeout_s: u64,
}

/// The administrator's settings for placement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The rules, by tag.
    pub rules: BTreeMap<String, Rule>,
    /// Seconds between two checks of automatic balancing; `None` if that is off.
    pub balance_interval_s: Option<u64>,
}

impl Placement {
    /// Returns whether nothing is set.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// A change of [`Placement`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementChange {
    /// Sets or replaces the rule of a tag.
    SetRule(String, Rule),
    /// Removes the rule of a tag.
    RemoveRule(String),
    /// Sets [`Placement::balance_interval_s`].
    Schedule(Option<u64>),
}

impl State {
    /// Returns the rules that apply to an instance, each with its tag.
    pub fn rules_of<'a>(&'a self, instance: &'a Instance) -> impl Iterator<Item = (&'a String, &'a Rule)> {
        instance.tags.iter().filter_map(|tag| self.placement.rules.get_key_value(tag))
    }
}
