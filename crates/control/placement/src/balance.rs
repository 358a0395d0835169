//! Plans the moves that balance a cluster, and gives each its reason.

use std::collections::{BTreeMap, BTreeSet};

use model::{AdminState, HistoryEvent, Instance, InstanceId, NodeId, ParamValue, Provision, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::layout::{Guest, Layout, Position, RESOURCES, Score};
use crate::n_plus_one::{is_balanced, shortages};
use crate::rules::describe;
use crate::search::{Search, Step};
use crate::{Allocator, Capacity, Demand, Loss, Purpose, Target, check, check_replicas, takes_instances};

/// The [`Search::min_gain`] of a plan.
pub const MIN_GAIN: f64 = 0.001;
/// A plan ends when this many steps were rejected for the sake of N+1, since each costs another search.
const MAX_REJECTED_STEPS: usize = 32;

/// What a plan may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The maximum number of moves.
    pub max_moves: usize,
    /// Whether replicas may move.
    pub disk_moves: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { max_moves: 20, disk_moves: false }
    }
}

/// The most important part of the [`Score`] that a move improves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// [`Score::broken`].
    Rule,
    /// [`Score::shortage_mib`].
    Redundancy,
    /// [`Score::away`].
    Return,
    /// [`Score::exposed`].
    RuleAfterFailure,
    /// [`Score::imbalance`].
    Balance,
}

/// One operation of a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A live migration to this node.
    Migrate(String),
    /// This node replaces the secondary one.
    ReplaceSecondary(String),
}

/// A proposed change of an instance's nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    pub instance: String,
    /// Its nodes before, the primary first.
    pub from: Vec<String>,
    /// Its nodes afterwards.
    pub to: Vec<String>,
    /// How it gets there.
    pub actions: Vec<Action>,
    pub goal: Goal,
    /// The same in words, and any risk to the guest, without a full stop.
    pub reason: String,
}

/// The moves that balance a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// The imbalance now.
    pub imbalance: f64,
    /// The imbalance after the moves.
    pub imbalance_after: f64,
    /// The moves, in order.
    pub moves: Vec<Move>,
    /// The same moves, as the search has grouped and rated them.
    #[serde(skip)]
    pub(crate) steps: Vec<Step>,
}

/// Plans moves among the nodes that have reported. The `pinned` instances stay.
pub fn plan(state: &State, reports: &BTreeMap<NodeId, Capacity>, pinned: &BTreeSet<String>, options: Options) -> Plan {
    let homes = homes(state);
    let mut cluster = Allocator::with(state, reports, |instance, guest| Guest {
        is_movable: !pinned.contains(&instance.name) && is_movable(state, reports, instance),
        home: homes.get(&instance.id).and_then(|home| state.nodes.keys().position(|node| node == home)),
        rules: if guest.is_stopped { Vec::new() } else { guest.rules },
        ..guest
    });
    let migration = |instance: &Instance, node: NodeId| {
        let purpose = Purpose::Migration(&reports[&instance.primary].host);
        let target = Target { node, inventory: reports[&node].host.inventory.as_ref(), free_mib: None };
        check(state, &Demand { in_sync: false, ..Demand::new(state, instance, purpose) }, &target)
    };
    let allows = |guest: usize, node: usize| migration(cluster.instances[guest], cluster.nodes[node]).is_ok();
    let Options { max_moves, disk_moves } = options;
    let steps = cluster.search(&Search { max_moves, disk_moves, min_gain: MIN_GAIN, allows: &allows });
    let imbalance = cluster.layout.imbalance();
    let mut moves: Vec<Move> = steps.iter().flat_map(|step| cluster.take(step)).collect();
    // With `migration_cross_vendor=warn` the job warns too, but by then the migration has begun.
    for (planned, (guest, to)) in moves.iter_mut().zip(steps.iter().flat_map(|step| &step.moves)) {
        let visited = to.nodes().filter(|node| planned.actions.contains(&Action::Migrate(cluster.name(*node))));
        let risk = visited
            .flat_map(|node| migration(cluster.instances[*guest], cluster.nodes[node]).unwrap_or_default())
            .find(|loss| matches!(loss, Loss::CpuVendor(_)));
        if let Some(Loss::CpuVendor(change)) = risk {
            planned.reason += &format!("; WARNING: {change}");
        }
    }
    Plan { imbalance, imbalance_after: cluster.layout.imbalance(), moves, steps }
}

/// Returns whether an instance is running and can be migrated without a reboot.
pub fn can_migrate(state: &State, instance: &Instance) -> bool {
    let reboots = state.beparam(&instance.beparams, "always_failover") == Some(ParamValue::Bool(true));
    let runs = instance.want == AdminState::Up && instance.provision == Provision::Ready && instance.run.is_some();
    runs && instance.migration.is_none() && !reboots && !state.is_canary(instance.id)
}

fn is_movable(state: &State, reports: &BTreeMap<NodeId, Capacity>, instance: &Instance) -> bool {
    let is_sound = |node: &NodeId| {
        reports.contains_key(node)
            && state.nodes.get(node).is_some_and(takes_instances)
            && state.group_of(*node) == state.group_of(instance.primary)
            && check_replicas(state, instance, *node).is_ok()
    };
    (instance.disk_template.runs_on_any_node() || !instance.secondaries.is_empty())
        && instance.secondaries.iter().chain([&instance.primary]).all(is_sound)
        && instance.run.is_some_and(|run| reports[&instance.primary].host.memory.runs.contains_key(&run))
        // The guest would begin to read a replica that may be the damaged one.
        && !instance.replicas_differ()
        // A migration would interrupt its protection, and leave its memory on both nodes.
        && !state.wants_session(instance)
        && can_migrate(state, instance)
        && is_balanced(state, instance)
}

/// Returns the node from which each instance was taken over, unless it has been moved on purpose since.
pub(crate) fn homes(state: &State) -> BTreeMap<InstanceId, NodeId> {
    let mut homes = BTreeMap::new();
    for record in state.history.iter() {
        let settled = match record.what {
            HistoryEvent::TakenOver { instance, from, to, .. } => {
                (*homes.entry(instance).or_insert(from) == to).then_some(instance)
            }
            HistoryEvent::Moved { instance, .. } => Some(instance),
            _ => None,
        };
        if let Some(instance) = settled {
            homes.remove(&instance);
        }
    }
    homes
}

impl Allocator<'_> {
    fn name(&self, node: usize) -> String {
        self.state.node_name(self.nodes[node])
    }

    /// Runs the search, without the steps that increase an N+1 shortage for the sake of a lesser goal. The score reserves
    /// memory only on secondary nodes: for shared storage it would have to pack all instances again for each candidate.
    fn search(&self, search: &Search<'_>) -> Vec<Step> {
        let mut layout = self.layout.clone();
        if !self.instances.iter().any(|it| it.disk_template.runs_on_any_node()) {
            return search.run(&mut layout);
        }
        let (mut steps, mut left, mut shortage) = (Vec::new(), search.max_moves, self.shortage_mib(&layout));
        let (mut excluded, mut rejected) = (BTreeSet::new(), 0);
        while rejected < MAX_REJECTED_STEPS {
            let allows = |guest, node| !excluded.contains(&(guest, node)) && (search.allows)(guest, node);
            let Some(step) = Search { allows: &allows, ..*search }.next_step(&mut layout, left) else { break };
            let mut next = layout.clone();
            for &(guest, to) in &step.moves {
                next.shift(guest, to);
            }
            let after = self.shortage_mib(&next);
            if after <= shortage || step.change.broken < 0 || step.change.shortage_mib < 0 {
                (layout, shortage, left) = (next, after, left - step.moves.len());
                steps.push(step);
            } else {
                let new_node = |guest: usize, to: Position| to.nodes().find(|it| !layout.guests[guest].1.has(*it));
                excluded
                    .extend(step.moves.iter().map(|&(guest, to)| (guest, new_node(guest, to).unwrap_or(to.primary))));
                rejected += 1;
            }
        }
        steps
    }

    /// Returns the sum of the N+1 shortages that the cluster would have in a layout.
    fn shortage_mib(&self, layout: &Layout) -> u64 {
        let mut state = self.state.clone();
        for (index, (_, to)) in layout.guests.iter().enumerate() {
            if *to != self.layout.guests[index].1
                && let Some(instance) = state.instances.get_mut(&self.instances[index].id)
            {
                instance.primary = self.nodes[to.primary];
                instance.secondaries = to.nodes().skip(1).map(|node| self.nodes[node]).collect();
            }
        }
        let open = (0..self.nodes.len()).filter(|node| layout.servers[*node].is_open);
        let free = open.map(|node| (self.nodes[node], layout.free_memory_mib(node).max(0).unsigned_abs()));
        shortages(&state, &free.collect()).iter().map(|it| it.needed_mib - it.free_mib).sum()
    }

    /// Makes the moves of a step in the layout, and describes them.
    fn take(&mut self, step: &Step) -> Vec<Move> {
        let before = self.layout.clone();
        let mut origins = Vec::new();
        for (guest, to) in &step.moves {
            origins.push(self.layout.guests[*guest].1);
            self.layout.shift(*guest, *to);
        }
        let (goal, reason) = self.reason(&before, step);
        let count = step.moves.len();
        let names = |at: Position| at.nodes().map(|node| self.name(node)).collect();
        let described = step.moves.iter().zip(origins).enumerate().map(|(index, (&(guest, to), from))| Move {
            instance: self.instances[guest].name.clone(),
            from: names(from),
            to: names(to),
            actions: self.actions(from, to),
            goal,
            reason: if count > 1 { format!("{reason} (part {} of {count})", index + 1) } else { reason.clone() },
        });
        described.collect()
    }

    fn actions(&self, from: Position, to: Position) -> Vec<Action> {
        let migrate = |node| Action::Migrate(self.name(node));
        let (Some(kept), Some(new)) = (to.nodes().find(|it| from.has(*it)), to.nodes().find(|it| !from.has(*it)))
        else {
            return vec![migrate(to.primary)];
        };
        let first = (kept != from.primary).then(|| migrate(kept));
        let last = (new == to.primary).then(|| migrate(new));
        first.into_iter().chain([Action::ReplaceSecondary(self.name(new))]).chain(last).collect()
    }

    /// Explains a step that has led from `before` to the present layout.
    fn reason(&self, before: &Layout, step: &Step) -> (Goal, String) {
        let Score { broken, shortage_mib, away, exposed, .. } = step.change;
        if broken < 0 {
            (Goal::Rule, format!("follows {}", self.served_rule(before, step, |it| it.broken)))
        } else if shortage_mib < 0 {
            (Goal::Redundancy, format!("frees {} MiB that a takeover would lack (N+1)", -shortage_mib))
        } else if away < 0 {
            let home = step.moves.iter().find(|(guest, to)| before.guests[*guest].0.home == Some(to.primary));
            let home = home.map(|(_, to)| self.name(to.primary)).unwrap_or_default();
            (Goal::Return, format!("undoes the takeover from {home}"))
        } else if exposed < 0 {
            let rule = self.served_rule(before, step, |it| it.exposed);
            (Goal::RuleAfterFailure, format!("lets a takeover follow {rule}"))
        } else {
            (Goal::Balance, self.evened_resource(before, step))
        }
    }

    /// Names the rule whose `part` of the score a step lowers most.
    fn served_rule(&self, before: &Layout, step: &Step, part: fn(Score) -> i64) -> String {
        let (mut layout, mut changes) = (before.clone(), BTreeMap::<usize, i64>::new());
        for &(guest, to) in &step.moves {
            let from = layout.lift(guest);
            for &rule in &layout.guests[guest].0.rules {
                *changes.entry(rule).or_default() += part(layout.rules[rule].cost(to) - layout.rules[rule].cost(from));
            }
            layout.put(guest, to);
        }
        let best = changes.into_iter().min_by_key(|(_, change)| *change);
        best.map(|(rule, _)| describe(self.tags[rule], layout.rules[rule].affinity)).unwrap_or_default()
    }

    /// Names the resource whose part of the imbalance a step lowers most, with the shares that change.
    fn evened_resource(&self, before: &Layout, step: &Step) -> String {
        let group = before.servers[step.moves[0].1.primary].group;
        let [old, new] = [before, &self.layout].map(|layout| layout.groups[group].0.terms());
        let gain = |resource: &usize| old[*resource] - new[*resource];
        let resource = (0..RESOURCES.len()).max_by(|one, other| gain(one).total_cmp(&gain(other))).unwrap_or(0);
        let change = |node: usize| {
            let [old, new] = [before, &self.layout].map(|layout| 100.0 * layout.shares[node][resource]);
            (old != new).then(|| format!("{} {old:.0} to {new:.0} %", self.name(node)))
        };
        let changes: Vec<String> = before.open_nodes(group).filter_map(change).collect();
        format!("evens out {}: {}", RESOURCES[resource], changes.join(", "))
    }
}

#[cfg(test)]
pub(crate) mod tests;
