//! The table of the firewall's rule sets.

use model::firewall::RuleSet;
use model::{Instance, State};
use protocol::wire::Cell;
use protocol::wire::FieldKind::{Number, Other, Text};

use super::group::sorted;
use super::list;
use crate::fields::{self, FieldDef, def};

/// Returns all rule sets with their names.
pub fn all(state: &State) -> Vec<(String, (&str, &RuleSet))> {
    state.firewall.sets.iter().map(|(name, set)| (name.clone(), (name.as_str(), set))).collect()
}

type Getter = fn(&State, &str, &RuleSet) -> Cell;

/// The fields of a rule set, ordered by name.
pub const FIELDS: &[FieldDef<Getter>] = &[
    def("anti_spoofing", "AntiSpoofing", Text, "Source addresses that are checked: off, mac or ip", |_, _, set| {
        Cell::value(set.anti_spoofing.as_str())
    }),
    def("applies_to", "AppliesTo", Other, "Instances to which it applies, also through tags", |state, name, _| {
        names(state, |instance| state.firewall.applies(name, instance))
    }),
    def("extra_addresses", "ExtraAddresses", Other, "Further addresses from which guests may send", |_, _, set| {
        list(set.extra_addresses.iter().map(ToString::to_string))
    }),
    def("incoming", "Incoming", Text, "Default for connections to the guest", |_, _, set| {
        Cell::value(set.incoming.as_str())
    }),
    def("instances", "Instances", Other, "Instances that it is attached to", |state, name, _| {
        names(state, |instance| state.firewall.is_attached(name, instance.id))
    }),
    def("name", "RuleSet", Text, "Name", |_, name, _| Cell::value(name)),
    def("outgoing", "Outgoing", Text, "Default for connections from the guest", |_, _, set| {
        Cell::value(set.outgoing.as_str())
    }),
    def("rule_cnt", "Rules", Number, "Number of rules", |_, _, set| Cell::value(set.rules.len())),
    def("rules", "RuleList", Other, "Rules", |_, _, set| list(set.rules.iter().map(ToString::to_string))),
    def("tags", "Tags", Other, "Tags that select instances", |_, _, set| list(set.tags.iter().map(String::as_str))),
];

fn names(state: &State, chosen: impl Fn(&Instance) -> bool) -> Cell {
    list(sorted(state.instances.values().filter(|instance| chosen(instance)).map(|instance| instance.name.as_str())))
}

/// Returns one field of a rule set.
pub fn cell(state: &State, (name, set): &(&str, &RuleSet), field: &str) -> Cell {
    fields::cell(FIELDS, field, |get| get(state, name, set))
}
