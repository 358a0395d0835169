//! The replies about placement rules and balancing.

use model::State;
use model::rules::Rule;
use placement::Occupancy;
pub use placement::balance::{Action, Goal, Move, Options, Plan};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Opcode;
use crate::format::natural_cmp;
use crate::op::{InstanceMigrate, InstanceReplaceDisks, ReplaceMode};

/// A rule, and how it stands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RuleReport {
    pub tag: String,
    /// What it says.
    #[serde(flatten)]
    pub rule: Rule,
    /// The instances with the tag.
    pub instances: Vec<String>,
    /// The nodes on which running instances break it.
    pub broken_on: Vec<String>,
}

impl RuleReport {
    /// Reports on all rules.
    pub fn all(state: &State) -> Vec<Self> {
        let occupancy = Occupancy::new(state);
        let report = |(tag, rule): (&String, &Rule)| {
            let tagged = state.instances.values().filter(|it| it.tags.contains(tag));
            let mut instances: Vec<String> = tagged.map(|it| it.name.clone()).collect();
            instances.sort_by(|one, other| natural_cmp(one, other));
            let broken_on = occupancy.broken_on(tag).into_iter().map(|node| state.node_name(node)).collect();
            Self { tag: tag.clone(), rule: rule.clone(), instances, broken_on }
        };
        state.placement.rules.iter().map(report).collect()
    }
}

/// Reply to [`Request::Balance`](crate::wire::Request::Balance).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BalanceReport {
    /// The proposed moves.
    #[serde(flatten)]
    pub plan: Plan,
    /// The servers that were left out, because they take no instances or did not answer.
    pub skipped_nodes: Vec<String>,
    /// Seconds between two checks of automatic balancing; `None` if that is off.
    pub interval_s: Option<u64>,
}

/// Returns the opcodes that make a move.
pub fn opcodes(planned: &Move) -> Vec<Opcode> {
    let opcode = |action: &Action| {
        let instance_name = planned.instance.clone();
        match action {
            Action::Migrate(node) => Opcode::InstanceMigrate(InstanceMigrate {
                instance_name,
                target_node: Some(node.clone()),
                ..InstanceMigrate::default()
            }),
            Action::ReplaceSecondary(node) => Opcode::InstanceReplaceDisks(InstanceReplaceDisks {
                instance_name,
                mode: ReplaceMode::NewSecondary,
                remote_node: Some(node.clone()),
                old_secondary: planned.from.iter().find(|node| !planned.to.contains(node)).cloned(),
                ignore_ipolicy: false,
                only_disks: Vec::new(),
                only_deferred: false,
            }),
        }
    };
    planned.actions.iter().map(opcode).collect()
}
