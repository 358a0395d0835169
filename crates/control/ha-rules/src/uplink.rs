//! When guests, the gateways and the master role leave a server that has lost its uplink (protocol, N3), and when the
//! gateways leave one that can't serve them (8.9).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{Instance, InstanceId, NodeGeneration, NodeId, State};
use placement::balance::can_migrate;
use placement::{MigrationTargets, takes_instances};

use crate::Now;
use crate::mutant::{ActiveMutant, Mutant};

/// How long one server must have been without its uplink, and another with one, before anything moves.
pub const MOVE_DELAY: Duration = Duration::from_secs(10);
/// Interval between attempts to move what is still on the node.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a server that has failed as the gateway node is not chosen again. Some faults show only in that role, and
/// each move breaks connections.
const GATEWAY_RETURN_DELAY: Duration = Duration::from_secs(3600);

/// One round of probes: for each node that reported, the nodes that it reached on the primary network.
pub type Probes = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// The moves to make.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moves {
    /// Instances to migrate, and where to.
    pub instances: Vec<(InstanceId, NodeId)>,
    /// The server that is to become the gateway node.
    pub gateway: Option<NodeGeneration>,
    /// The node that is to become master.
    pub master: Option<NodeId>,
}

/// The master's view of the nodes' uplinks.
#[derive(Clone, Debug, Default)]
pub struct Uplinks {
    /// Whether each node has its uplink, and since when that has been stable.
    known: BTreeMap<NodeId, (bool, Now)>,
    /// Time of the last evacuation attempt, for each node that is still without an uplink.
    tried: BTreeMap<NodeId, Now>,
    /// When each server last had to give up the gateways because it could not serve them.
    failed_as_gateway: BTreeMap<NodeId, Now>,
    broken: ActiveMutant,
}

impl Uplinks {
    /// Injects a mutant.
    #[cfg(feature = "mutants")]
    pub fn with(self, mutant: Option<Mutant>) -> Self {
        Self { broken: mutant.into(), ..self }
    }

    /// Returns the nodes that had no uplink in the last round, unless none had one: a node without peers reaches nobody.
    pub fn lost(&self) -> BTreeSet<NodeId> {
        let is_any_up = self.known.values().any(|(up, _)| *up);
        self.known.iter().filter(|(_, (up, _))| is_any_up && !up).map(|(node, _)| *node).collect()
    }

    /// Handles a round of probes. A node has its uplink if it reached, or was reached by, another node. It has lost the
    /// uplink if it reported and neither is the case.
    pub fn step(&mut self, now: Now, probes: &Probes, state: &State) -> Moves {
        let mut round: BTreeMap<NodeId, bool> = probes.iter().map(|(node, seen)| (*node, !seen.is_empty())).collect();
        round.extend(probes.values().flatten().map(|node| (*node, true)));
        let since = |node, up| self.known.get(&node).filter(|(was, _)| *was == up).map_or(now, |(_, since)| *since);
        self.known = round.into_iter().map(|(node, up)| (node, (up, since(node, up)))).collect();
        let delay = if self.broken.is(Mutant::UplinkMovesAtOnce) { Duration::ZERO } else { MOVE_DELAY };
        let steady = |wanted: bool| -> BTreeSet<NodeId> {
            let is = |(up, since): &(bool, Now)| *up == wanted && now >= *since + delay;
            self.known.iter().filter(|(_, known)| is(known)).map(|(node, _)| *node).collect()
        };
        let (lost, connected) = (steady(false), steady(true));
        self.tried.retain(|node, at| lost.contains(node) && now < *at + RETRY_INTERVAL);
        let mut moves = Moves::default();
        if state.cluster.as_ref().is_none_or(|cluster| !cluster.ha) {
            return moves;
        }
        let mut targets = None;
        for &from in &lost {
            if self.tried.contains_key(&from) {
                continue;
            }
            let before = moves.clone();
            for instance in state.instances.values().filter(|it| it.primary == from && can_migrate(state, it)) {
                let nodes = connected.iter().copied().filter(|node| suits(state, instance, *node));
                let to = targets.get_or_insert_with(|| MigrationTargets::new(state)).assign(instance, nodes, |_| 0);
                moves.instances.extend(to.map(|to| (instance.id, to)));
            }
            if state.master_term.is_some_and(|master_term| master_term.node == from) {
                let able =
                    |id: &NodeId| state.nodes.get(id).is_some_and(|node| is_available(node) && node.may_be_master());
                moves.master = connected.iter().copied().find(able);
            }
            if moves != before {
                self.tried.insert(from, now);
            }
        }
        // Not limited by `tried`: a node can become the gateway node after it has lost its uplink.
        let is_stranded = state.gateway_node().is_some_and(|node| lost.contains(&node));
        if is_stranded {
            let able = |id: &NodeId| state.nodes.get(id).is_some_and(|node| is_available(node) && node.vm_capable);
            moves.gateway = connected.iter().copied().filter(able).find_map(|node| state.live(node));
        }
        moves
    }

    /// Returns the successor of a gateway node that can't serve the gateways, if there is one. The `failing` nodes have
    /// the problem `network_failing`.
    pub fn replace_gateway(&mut self, now: Now, failing: &BTreeSet<NodeId>, state: &State) -> Option<NodeGeneration> {
        let from = state.gateway_node().filter(|_| state.cluster.as_ref().is_some_and(|cluster| cluster.ha))?;
        self.failed_as_gateway.retain(|_, at| now < *at + GATEWAY_RETURN_DELAY);
        self.failed_as_gateway.insert(from, now);
        let lost = self.lost();
        let is_fit =
            |id: &NodeId| !failing.contains(id) && !lost.contains(id) && !self.failed_as_gateway.contains_key(id);
        let mut servers = state.nodes.iter().filter(|(id, node)| node.vm_capable && is_available(node) && is_fit(id));
        servers.find_map(|(id, _)| state.live(*id))
    }
}

fn is_available(node: &model::Node) -> bool {
    !node.dead && !node.offline && node.why_unavailable().is_none()
}

/// Returns whether a node may take an instance, and has its disks.
fn suits(state: &State, instance: &Instance, node: NodeId) -> bool {
    let has_disks = match instance.disk_template.runs_on_any_node() {
        true => state.group_of(node) == state.group_of(instance.primary),
        false => instance.secondaries.contains(&node),
    };
    has_disks && state.nodes.get(&node).is_some_and(takes_instances)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add, cluster, vm};

    /// Node 1 is master and runs vm1, node 2 runs vm2; 4 is the witness.
    fn two_servers() -> State {
        let mut state = cluster();
        state.master_term = Some(model::MasterTerm { node: NodeId(1), term: 1 });
        add(&mut state, 1, 128, 0, &[1, 2]);
        add(&mut state, 2, 128, 0, &[2, 1]);
        state
    }

    const ALL_WELL: &[(u64, &[u64])] = &[(1, &[2, 4])];
    const ONE_LOST: &[(u64, &[u64])] = &[(1, &[]), (2, &[4])];
    const TWO_LOST: &[(u64, &[u64])] = &[(1, &[4]), (2, &[])];
    const BOTH_LOST: &[(u64, &[u64])] = &[(1, &[]), (2, &[])];
    const TWO_SILENT: &[(u64, &[u64])] = &[(1, &[4])];

    /// A number of seconds during which every round has these probes.
    type Phase<'a> = (u64, &'a [(u64, &'a [u64])]);

    /// Returns the moves, with the second in which each occurs.
    fn play(state: &State, phases: &[Phase<'_>]) -> Vec<(u64, Moves)> {
        let mut uplinks = Uplinks::default();
        let rounds = phases.iter().flat_map(|(seconds, probes)| (0..*seconds).map(move |_| probes));
        let moves = (0..).zip(rounds).map(|(second, probes)| {
            let probes = probes.iter().map(|(node, seen)| (NodeId(*node), seen.iter().copied().map(NodeId).collect()));
            (second, uplinks.step(Duration::from_secs(second), &probes.collect(), state))
        });
        moves.filter(|(_, moves)| *moves != Moves::default()).collect()
    }

    #[test]
    fn guests_and_the_master_role_leave_after_the_delay_and_failures_are_retried_slowly() {
        let gateway = two_servers().live(NodeId(2));
        let all = Moves { instances: vec![(vm(1), NodeId(2))], gateway, master: Some(NodeId(2)) };
        // `play` commits no move, and only the gateway's is repeated in every round.
        let mut moves = play(&two_servers(), &[(5, ALL_WELL), (80, ONE_LOST)]);
        moves.retain(|(_, moves)| *moves != Moves { gateway, ..Moves::default() });
        assert_eq!(moves, [(15, all.clone()), (75, all)]);
        let guests = Moves { instances: vec![(vm(2), NodeId(1))], ..Moves::default() };
        assert_eq!(play(&two_servers(), &[(11, TWO_LOST)]), [(10, guests)]);
    }

    #[test]
    fn the_gateway_leaves_but_not_for_a_witness_or_a_server_in_maintenance() {
        let mut state = two_servers();
        let gateway = |state: &State, probes| play(state, &[(11, probes)]).pop().and_then(|(_, moves)| moves.gateway);
        assert_eq!(gateway(&state, ONE_LOST).map(|to| to.node), Some(NodeId(2)));
        assert_eq!(gateway(&state, TWO_LOST), None);
        state.nodes.get_mut(&NodeId(2)).unwrap().maintenance = Some(BTreeSet::new());
        assert_eq!(gateway(&state, ONE_LOST), None);
    }

    #[test]
    fn a_failing_gateway_node_is_replaced_by_a_working_server_and_not_chosen_again_for_an_hour() {
        let (mut state, mut uplinks) = (two_servers(), Uplinks::default());
        let mut replace = |second, failing: &[u64]| {
            let failing = failing.iter().copied().map(NodeId).collect();
            let to = uplinks.replace_gateway(Duration::from_secs(second), &failing, &state)?;
            crate::testing::run(&mut state, model::Command::MoveGateway { to });
            state.gateway_node().map(|node| node.0)
        };
        assert_eq!(replace(0, &[1, 2, 3]), None);
        assert_eq!(replace(1, &[1, 2]), Some(3));
        assert_eq!(replace(10, &[3]), Some(2));
        assert_eq!(replace(3600, &[2]), None);
        assert_eq!(replace(3601, &[2]), Some(1));
    }

    #[test]
    fn a_node_counts_as_lost_only_beside_one_that_has_its_uplink() {
        let (mut uplinks, mut probes) = (Uplinks::default(), Probes::from([(NodeId(1), [].into())]));
        uplinks.step(Duration::ZERO, &probes, &two_servers());
        assert_eq!(uplinks.lost(), [].into());
        probes.insert(NodeId(2), [NodeId(4)].into());
        uplinks.step(Duration::ZERO, &probes, &two_servers());
        assert_eq!(uplinks.lost(), [NodeId(1)].into());
    }

    #[test]
    fn nothing_moves_without_a_steady_loss_and_a_steady_destination() {
        let cases: [(&str, &[Phase<'_>]); 5] = [
            ("the switch is gone", &[(5, ALL_WELL), (100, BOTH_LOST)]),
            ("its ports come back one by one", &[(100, BOTH_LOST), (9, ONE_LOST), (20, ALL_WELL)]),
            ("a link flaps", &[(9, ONE_LOST), (1, ALL_WELL), (9, ONE_LOST), (1, ALL_WELL), (9, ONE_LOST)]),
            ("the other link flaps", &[(9, ONE_LOST), (1, BOTH_LOST), (9, ONE_LOST)]),
            ("a node that does not report is left to the leases", &[(100, TWO_SILENT)]),
        ];
        for (case, phases) in cases {
            assert_eq!(play(&two_servers(), phases), [], "{case}");
        }
    }

    #[test]
    fn nothing_moves_while_failover_is_disarmed_nor_to_a_node_out_of_service() {
        let mut state = two_servers();
        state.nodes.get_mut(&NodeId(1)).unwrap().drained = true;
        assert_eq!(play(&state, &[(30, TWO_LOST)]), []);
        let mut state = two_servers();
        state.nodes.get_mut(&NodeId(2)).unwrap().maintenance = Some(BTreeSet::new());
        assert_eq!(play(&state, &[(30, ONE_LOST)]), []);
        let mut state = two_servers();
        state.cluster.as_mut().unwrap().ha = false;
        assert_eq!(play(&state, &[(30, ONE_LOST)]), []);
    }
}
