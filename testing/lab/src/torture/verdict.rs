//! Decides whether a guest's reboot was expected: only if the guest was killed, its node failed, or its node was
//! partitioned from a majority that took it over. This module does no I/O.

use model::{HistoryEvent, NodeId};

use super::FIRST_GUEST;
use super::inject::Roles;
use super::plan::{FaultKind, Phase, Round, Target};
use crate::{Link, LinkFault};

/// Returns why a guest had to reboot in a round, or `None` if it should not have. It ran on `primary` at the start of
/// the round, and `history` holds its events since then.
pub(super) fn reason_for_reboot(
    guest: &str,
    primary: &str,
    round: &Round,
    roles: &Roles,
    history: &[HistoryEvent],
) -> Option<&'static str> {
    let is_hit = |node: &str, how: &dyn Fn(FaultKind) -> bool| {
        round.injections.iter().any(|injection| roles.node(injection.role) == node && how(injection.fault))
    };
    if guest == FIRST_GUEST
        && round.injections.iter().any(|injection| injection.fault == FaultKind::Crash(Target::Guest))
    {
        return Some("it was killed");
    }
    let arrivals = history.iter().filter_map(|what| match what {
        HistoryEvent::Moved { to, live: true, .. } | HistoryEvent::TakenOver { to, .. } => Some(name(*to)),
        _ => None,
    });
    if arrivals.chain([primary.to_owned()]).any(|node| is_hit(&node, &is_fatal)) {
        return Some("its node failed");
    }
    // In a total partition there is no majority.
    let isolates = |fault| round.phase != Phase::TotalCut && may_isolate(fault, round.injections.len() > 1);
    let taken_over = history.iter().any(|what| match what {
        HistoryEvent::TakenOver { from, to, .. } => from != to && is_hit(&name(*from), &isolates),
        _ => false,
    });
    taken_over.then_some("its node was partitioned and taken over")
}

/// Returns whether a protected guest must outlive a round. Any other round may end its session before its node fails.
pub(super) fn must_resume(round: &Round) -> bool {
    let (Phase::Work, [only]) = (round.phase, &round.injections[..]) else { return false };
    matches!(
        only.fault,
        FaultKind::Power(_) | FaultKind::Crash(Target::Guest) | FaultKind::Link(Link::Both, LinkFault::Both)
    )
}

/// Returns a node's name. A lab's servers join in the order of their names.
fn name(node: NodeId) -> String {
    format!("node{:02}", node.0)
}

/// Returns whether the fault takes a node's power or the disk that holds its Raft log.
fn is_fatal(fault: FaultKind) -> bool {
    match fault {
        FaultKind::Power(_) => true,
        FaultKind::Disk(faults) => fault.may_fail_a_device() && !faults.only_replicas,
        _ => false,
    }
}

/// Returns whether the fault may isolate a node. Leases are renewed over both networks, so one link is not enough.
fn may_isolate(fault: FaultKind, with_another_fault: bool) -> bool {
    match fault {
        FaultKind::Link(link, _) => link == Link::Both || with_another_fault,
        FaultKind::Hang(target) => target != Target::Guest,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::{InstanceId, RunId, Uuid};

    use super::super::plan::NodeRole::{Master, Peer, Primary, Witness};
    use super::super::plan::{Injection, NodeRole};
    use super::*;
    use crate::{DiskFault, DiskFaults};

    const UNPLUGGED: FaultKind = FaultKind::Link(Link::Both, LinkFault::Both);
    const POWER: FaultKind = FaultKind::Power(None);
    const ID: InstanceId = InstanceId(Uuid::nil());

    fn taken_over(from: u64, to: u64) -> HistoryEvent {
        let (from, to) = (NodeId(from), NodeId(to));
        HistoryEvent::TakenOver { instance: ID, name: String::new(), from, to, run: RunId(1), reason: String::new() }
    }

    fn moved(live: bool) -> HistoryEvent {
        HistoryEvent::Moved { instance: ID, name: String::new(), from: NodeId(1), to: NodeId(2), live }
    }

    /// Judges the reboot of a guest on node01, which runs the first guest, while node02 is the master.
    fn is_expected(guest: &str, phase: Phase, injections: &[(NodeRole, FaultKind)], history: &[HistoryEvent]) -> bool {
        let injection = |&(role, fault)| Injection { role, fault, after: Duration::ZERO, duration: Duration::ZERO };
        let round = Round { phase, injections: injections.iter().map(injection).collect() };
        let roles = Roles { primary: "node01".into(), master: "node02".into() };
        reason_for_reboot(guest, "node01", &round, &roles, history).is_some()
    }

    #[test]
    fn a_reboot_needs_a_kill_a_node_failure_or_a_takeover_after_a_partition() {
        let failing = DiskFaults { write: Some(DiskFault::Fails), ..DiskFaults::default() };
        let public = FaultKind::Link(Link::Public, LinkFault::Both);
        for (injections, history, right) in [
            (vec![(Primary, FaultKind::Crash(Target::Guest))], vec![], true),
            (vec![(Primary, POWER)], vec![], true),
            (vec![(Primary, FaultKind::Disk(failing))], vec![], true),
            (vec![(Master, POWER)], vec![moved(true)], true),
            (vec![(Primary, UNPLUGGED)], vec![taken_over(1, 2)], true),
            (vec![(Primary, FaultKind::Hang(Target::Both))], vec![taken_over(1, 2)], true),
            (
                vec![(Primary, public), (Peer, FaultKind::Link(Link::Replication, LinkFault::Both))],
                vec![taken_over(1, 2)],
                true,
            ),
            // Partitioned, but not taken over.
            (vec![(Primary, UNPLUGGED)], vec![], false),
            (vec![(Primary, UNPLUGGED)], vec![taken_over(1, 1)], false),
            // Taken over, but not partitioned.
            (vec![(Primary, public)], vec![taken_over(1, 2)], false),
            (vec![(Peer, UNPLUGGED)], vec![taken_over(1, 2)], false),
            (vec![(Primary, FaultKind::Crash(Target::Daemon))], vec![taken_over(1, 2)], false),
            (vec![(Primary, FaultKind::Hang(Target::Guest))], vec![taken_over(1, 2)], false),
            (vec![(Primary, FaultKind::Reboot)], vec![taken_over(1, 2)], false),
            (vec![(Primary, FaultKind::Reboot)], vec![moved(false)], false),
            (vec![(Primary, FaultKind::Disk(DiskFaults { only_replicas: true, ..failing }))], vec![], false),
            (vec![(Witness, POWER), (Peer, POWER)], vec![], false),
        ] {
            assert_eq!(
                is_expected(FIRST_GUEST, Phase::Work, &injections, &history),
                right,
                "{injections:?} {history:?}"
            );
        }
    }

    #[test]
    fn neither_a_total_cut_nor_the_kill_of_another_guest_is_a_reason() {
        let all = [Primary, Peer, Witness].map(|role| (role, UNPLUGGED));
        assert!(!is_expected(FIRST_GUEST, Phase::TotalCut, &all, &[taken_over(1, 2)]));
        assert!(!is_expected("vm2", Phase::Work, &[(Primary, FaultKind::Crash(Target::Guest))], &[]));
    }
}
