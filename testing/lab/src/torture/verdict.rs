//! Decides whether a guest's reboot was expected: only if the guest was killed, its node failed, or its node was
//! partitioned from a majority that took it over. This module does no I/O.

use model::{Happening, NodeId};

use super::FIRST;
use super::plan::{Blow, Round, Scene, Target};
use super::strike::Roles;
use crate::Cable;

/// Returns why a guest had to reboot in a round, or `None` if it should not have. It ran on `primary` at the start of
/// the round, and `history` holds its events since then.
pub(super) fn reason_for_boot(
    guest: &str,
    home: &str,
    round: &Round,
    roles: &Roles,
    history: &[Happening],
) -> Option<&'static str> {
    let struck = |node: &str, how: &dyn Fn(Blow) -> bool| {
        round.strikes.iter().any(|strike| roles.node(strike.place) == node && how(strike.blow))
    };
    if guest == FIRST && round.strikes.iter().any(|strike| strike.blow == Blow::Crash(Target::Guest)) {
        return Some("it was killed");
    }
    let arrivals = history.iter().filter_map(|what| match what {
        Happening::Moved { to, live: true, .. } | Happening::TakenOver { to, .. } => Some(name(*to)),
        _ => None,
    });
    if arrivals.chain([home.to_owned()]).any(|node| struck(&node, &is_fatal)) {
        return Some("its node failed");
    }
    // In a total partition there is no majority.
    let isolates = |blow| round.scene != Scene::TotalCut && may_isolate(blow, round.strikes.len() > 1);
    let taken_over = history.iter().any(|what| match what {
        Happening::TakenOver { from, to, .. } => from != to && struck(&name(*from), &isolates),
        _ => false,
    });
    taken_over.then_some("its node was partitioned and taken over")
}

/// Returns a node's name. A lab's servers join in the order of their names.
fn name(node: NodeId) -> String {
    format!("node{:02}", node.0)
}

/// Returns whether the fault takes a node's power or the disk that holds its Raft log.
fn is_fatal(blow: Blow) -> bool {
    match blow {
        Blow::Power(_) => true,
        Blow::Disk(faults) => blow.may_cost_a_medium() && !faults.only_replicas,
        _ => false,
    }
}

/// Returns whether the fault may isolate a node. Leases are renewed over both networks, so one link fault alone is not
/// enough.
fn may_isolate(blow: Blow, with_another_fault: bool) -> bool {
    match blow {
        Blow::Cable(cable, _) => cable == Cable::Both || with_another_fault,
        Blow::Hang(target) => target != Target::Guest,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::{InstanceId, RunId, Uuid};

    use super::super::plan::Place::{Home, Master, Peer, Witness};
    use super::super::plan::{Place, Strike};
    use super::*;
    use crate::{Cut, DiskFault, DiskFaults};

    const UNPLUGGED: Blow = Blow::Cable(Cable::Both, Cut::Both);
    const POWER: Blow = Blow::Power(None);
    const ID: InstanceId = InstanceId(Uuid::nil());

    fn taken_over(from: u64, to: u64) -> Happening {
        let (from, to) = (NodeId(from), NodeId(to));
        Happening::TakenOver { instance: ID, name: String::new(), from, to, run: RunId(1), reason: String::new() }
    }

    fn moved(live: bool) -> Happening {
        Happening::Moved { instance: ID, name: String::new(), from: NodeId(1), to: NodeId(2), live }
    }

    /// Judges the reboot of a guest on node01, which runs the first guest, while node02 is the master.
    fn is_right(guest: &str, scene: Scene, strikes: &[(Place, Blow)], history: &[Happening]) -> bool {
        let strike = |&(place, blow)| Strike { place, blow, after: Duration::ZERO, lasts: Duration::ZERO };
        let round = Round { scene, strikes: strikes.iter().map(strike).collect() };
        let roles = Roles { home: "node01".into(), master: "node02".into() };
        reason_for_boot(guest, "node01", &round, &roles, history).is_some()
    }

    #[test]
    fn a_boot_needs_a_kill_a_death_or_a_takeover_from_a_node_that_was_cut_off() {
        let failing = DiskFaults { write: Some(DiskFault::Fails), ..DiskFaults::default() };
        let public = Blow::Cable(Cable::Public, Cut::Both);
        for (strikes, history, right) in [
            (vec![(Home, Blow::Crash(Target::Guest))], vec![], true),
            (vec![(Home, POWER)], vec![], true),
            (vec![(Home, Blow::Disk(failing))], vec![], true),
            (vec![(Master, POWER)], vec![moved(true)], true),
            (vec![(Home, UNPLUGGED)], vec![taken_over(1, 2)], true),
            (vec![(Home, Blow::Hang(Target::Both))], vec![taken_over(1, 2)], true),
            (vec![(Home, public), (Peer, Blow::Cable(Cable::Replication, Cut::Both))], vec![taken_over(1, 2)], true),
            // Partitioned, but not taken over.
            (vec![(Home, UNPLUGGED)], vec![], false),
            (vec![(Home, UNPLUGGED)], vec![taken_over(1, 1)], false),
            // Taken over, but not partitioned.
            (vec![(Home, public)], vec![taken_over(1, 2)], false),
            (vec![(Peer, UNPLUGGED)], vec![taken_over(1, 2)], false),
            (vec![(Home, Blow::Crash(Target::Daemon))], vec![taken_over(1, 2)], false),
            (vec![(Home, Blow::Hang(Target::Guest))], vec![taken_over(1, 2)], false),
            (vec![(Home, Blow::Reboot)], vec![taken_over(1, 2)], false),
            (vec![(Home, Blow::Reboot)], vec![moved(false)], false),
            (vec![(Home, Blow::Disk(DiskFaults { only_replicas: true, ..failing }))], vec![], false),
            (vec![(Witness, POWER), (Peer, POWER)], vec![], false),
        ] {
            assert_eq!(is_right(FIRST, Scene::Work, &strikes, &history), right, "{strikes:?} {history:?}");
        }
    }

    #[test]
    fn neither_a_total_cut_nor_the_kill_of_another_guest_is_a_reason() {
        let all = [Home, Peer, Witness].map(|place| (place, UNPLUGGED));
        assert!(!is_right(FIRST, Scene::TotalCut, &all, &[taken_over(1, 2)]));
        assert!(!is_right("vm2", Scene::Work, &[(Home, Blow::Crash(Target::Guest))], &[]));
    }
}
