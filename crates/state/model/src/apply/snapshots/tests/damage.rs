//! Baselines and snapshots of a disk whose replicas differ (C10 to C12).

use super::*;
use crate::Level;

/// Returns a disk on `nodes`, with the user's snapshot 1, the baseline 2, and snapshot 3 of a running backup.
fn backed_up(level: Level, nodes: &[u64]) -> State {
    let mut state = State { level, ..mirrored("ccc", nodes.len() as _) };
    take(&mut state, 1, Purpose::User, nodes);
    take(&mut state, 2, Purpose::Backup, nodes);
    assert!(sets_baseline(&mut state, 2));
    take(&mut state, 3, Purpose::Backup, nodes);
    state
}

/// Ends a backup, and returns whether the next one can build on it.
fn sets_baseline(state: &mut State, number: u128) -> bool {
    change(state, SnapshotChange::SetBaseline { name: "nas".into(), snapshot: id(number) }).unwrap();
    change(state, SnapshotChange::Remove { id: id(number) }).unwrap();
    !mirror(state).baselines.is_empty()
}

fn compare(state: &mut State, differing: u64) {
    apply(state, Command::Compared { disk: DISK, differing }).unwrap();
}

fn repair(state: &mut State) {
    change(state, SnapshotChange::Repaired { disk: DISK, source: rid(1) }).unwrap();
}

fn remove_second(state: &mut State) {
    apply(state, Command::RemoveReplica { disk: DISK, ver: mirror(state).ver, replica: rid(2) }).unwrap();
}

#[test]
fn a_difference_a_repair_and_a_removal_end_the_baselines_even_of_a_running_backup() {
    let events: [fn(&mut State); 3] = [|state| compare(state, 4096), repair, remove_second];
    for event in events {
        let mut state = backed_up(Level(9), &[1, 2]);
        event(&mut state);
        assert!(mirror(&state).baselines.is_empty());
        compare(&mut state, 0);
        assert!(!sets_baseline(&mut state, 3) && !mirror(&state).tracks(id(1)));
        take(&mut state, 4, Purpose::Backup, &[1]);
        compare(&mut state, 0);
        assert!(sets_baseline(&mut state, 4));
    }
}

#[test]
fn a_difference_from_before_the_upgrade_changes_no_cut_then_and_ends_the_baselines_later() {
    let mut state = backed_up(Level(8), &[1, 2]);
    let before = mirror(&state).cuts.clone();
    compare(&mut state, 4096);
    assert!(mirror(&state).cuts == before && !mirror(&state).tracks(id(2)));
    state.level = Level(9);
    compare(&mut state, 0);
    assert!(mirror(&state).baselines.is_empty());
}

#[test]
fn only_an_original_on_the_chosen_replica_ends_the_doubt() {
    for cure in [repair, remove_second] {
        let mut state = backed_up(Level(9), &[1, 2]);
        take(&mut state, 4, Purpose::User, &[2]);
        compare(&mut state, 4096);
        report(&mut state, 1, 4, CutEvent::Held).unwrap();
        take(&mut state, 5, Purpose::User, &[1, 2]);
        let doubts = |state: &State| [1, 3, 4, 5].map(|number| mirror(state).doubt(id(number)).is_some());
        assert_eq!(doubts(&state), [true; 4]);
        cure(&mut state);
        assert_eq!(doubts(&state), [false, true, true, false]);
        assert_eq!(state.snapshot_holders(id(1)), [NodeId(1)].into());

        let judge = |number, node| SnapshotChange::Judge {
            id: id(number),
            disk: DISK,
            holders: [rid(node)].into(),
            trusted: true,
        };
        assert!(change(&mut state, judge(1, 2)).unwrap_err().contains("no longer holds"));
        change(&mut state, judge(4, 1)).unwrap();
        assert_eq!(mirror(&state).doubt(id(4)), None);
    }
}

fn go_back(state: &mut State, node: u64) {
    let (by, what) = (state.live(NodeId(node)).unwrap(), crate::rewind::ReplicaEvent::Rewound(DISK, rid(node)));
    apply(state, Command::ReportReplicas(crate::rewind::ReplicasReport { by, what })).unwrap();
}

#[test]
fn a_replica_of_the_same_version_as_a_forced_image_has_diverged() {
    let mut state = backed_up(Level(9), &[1, 2]);
    compare(&mut state, 0);
    let shared = mirror(&state).ver;
    go_back(&mut state, 2);
    let force = Command::Force { instance: INSTANCE, node: NodeId(2), bases: vec![(DISK, shared)], asserted_off: true };
    apply(&mut state, force).unwrap();
    assert!(mirror(&state).forces.iter().any(|force| force.base < shared && shared < force.at));
}

#[test]
fn a_rewound_replica_keeps_its_copy_of_a_snapshot_in_doubt() {
    let mut state = backed_up(Level(9), &[1, 2]);
    compare(&mut state, 4096);
    go_back(&mut state, 2);
    assert_eq!(state.snapshot_holders(id(1)), [NodeId(1), NodeId(2)].into());
    assert_eq!(mirror(&state).doubt(id(1)).unwrap().originals, [rid(1)].into());
}

fn find_damage(state: &mut State, damaged: &[(u64, u64)], is_undecided: bool) {
    use crate::damage::{DamageChange, Differences};
    let damaged = damaged.iter().map(|(node, bytes)| (rid(*node), *bytes)).collect();
    let differences = Differences { is_undecided, ..Differences::default() };
    let found = DamageChange::Found { disk: DISK, damaged, repaired: BTreeSet::new(), differences };
    change(state, SnapshotChange::Damage(found)).unwrap();
    compare(state, 4096);
}

#[test]
fn an_accusation_outlasts_its_digests_but_not_the_difference() {
    use crate::damage::Flaw::{Damaged, Differs};
    let flaws = |state: &State| {
        let instance = state.instances.values().next().unwrap();
        [1, 2].map(|node| state.flaw_on(instance, crate::NodeId(node)).map(|(_, flaw)| flaw))
    };
    let mut state = backed_up(Level::KNOWN_DAMAGE, &[1, 2]);
    find_damage(&mut state, &[(2, 4096)], false);
    assert_eq!(flaws(&state), [None, Some(Damaged)]);
    find_damage(&mut state, &[], true);
    assert_eq!(flaws(&state), [Some(Differs), Some(Damaged)]);
    compare(&mut state, 0);
    assert!(flaws(&state) == [None, None] && state.damage.is_unused());

    let mut released = backed_up(Level(9), &[1, 2]);
    compare(&mut released, 4096);
    assert!(flaws(&released) == [Some(Differs); 2] && released.damage.is_unused());
}

#[test]
fn the_loss_of_the_intact_replica_clears_no_snapshot_of_the_damaged_one() {
    for (accused, is_in_doubt) in [(1, true), (2, false)] {
        let mut state = backed_up(Level::KNOWN_DAMAGE, &[1, 2]);
        find_damage(&mut state, &[(accused, 4096)], false);
        remove_second(&mut state);
        take(&mut state, 4, Purpose::User, &[1]);
        assert_eq!([1, 4].map(|number| mirror(&state).doubt(id(number)).is_some()), [is_in_doubt; 2]);
    }
}

#[test]
fn a_comparison_that_lacks_a_replica_clears_no_backup() {
    for is_away in [false, true] {
        let mut state = backed_up(Level::KNOWN_DAMAGE, &[1, 2, 3]);
        change(&mut state, SnapshotChange::Damage(crate::damage::DamageChange::Comparing { disk: DISK })).unwrap();
        if is_away {
            state.mirror_mut(DISK).unwrap().remove_members(&[rid(3)]);
        }
        compare(&mut state, 0);
        assert_eq!(state.damage.cleared[&DISK].pending.is_some(), is_away);
    }
}

#[test]
fn damage_that_a_resync_has_copied_outlasts_the_comparisons_that_prove_the_rest() {
    for (proven, is_copied) in [(8192, false), (4096, true)] {
        let mut state = backed_up(Level::KNOWN_DAMAGE, &[1, 2]);
        find_damage(&mut state, &[(1, 8192)], false);
        state.mirror_mut(DISK).unwrap().replicas.get_mut(&rid(2)).unwrap().left.v = 1;
        state.follow_resync(DISK, rid(2)).unwrap();
        for _ in 0..2 {
            find_damage(&mut state, &[(1, proven)], false);
            assert_eq!(state.damage.findings[&DISK].is_copied, is_copied);
        }
    }
}

fn is_endangered(state: &State, node: u64) -> bool {
    state.damage.findings[&DISK].endangers(mirror(state), rid(node))
}

/// Reports the cut that the second replica has taken before a resync, and returns its number.
fn keep(state: &mut State, what: CutEvent) -> u128 {
    let number = state.damage.findings[&DISK].reserved_cut(rid(2)).0.as_u128();
    report(state, 2, number, what).unwrap();
    number
}

#[test]
fn a_resync_endangers_a_replica_that_may_be_better_than_another() {
    let endangered = |state: &State| [1, 2, 3].map(|node| is_endangered(state, node));
    let mut state = backed_up(Level::KNOWN_DAMAGE, &[1, 2, 3]);
    find_damage(&mut state, &[], true);
    assert_eq!(endangered(&state), [true; 3]);
    find_damage(&mut state, &[(1, 4096)], false);
    assert_eq!(endangered(&state), [false, true, true]);
    // The second gets the damage while the third is away.
    state.mirror_mut(DISK).unwrap().remove_members(&[rid(3)]);
    state.follow_resync(DISK, rid(2)).unwrap();
    compare(&mut state, 0);
    assert_eq!(endangered(&state), [false, false, true]);
}

#[test]
fn a_cut_from_before_a_resync_becomes_one_snapshot_for_each_comparison() {
    let mut state = backed_up(Level::KNOWN_DAMAGE, &[1, 2]);
    find_damage(&mut state, &[(1, 4096)], false);
    let first = keep(&mut state, CutEvent::Held);
    assert!(state.snapshots[&id(first)].name.starts_with("before-resync-1-"));
    assert_eq!(state.snapshot_holders(id(first)), [NodeId(2)].into());
    assert_eq!(mirror(&state).doubt(id(first)), Some(&Doubt::default()));
    assert!(!is_endangered(&state, 2));

    state.mirror_mut(DISK).unwrap().compared.as_mut().unwrap().at.0 += 1;
    assert!(is_endangered(&state, 2));
    let second = keep(&mut state, CutEvent::Held);
    assert!(state.snapshots[&id(second)].name.starts_with("before-resync-2-"));

    change(&mut state, SnapshotChange::Remove { id: id(second) }).unwrap();
    assert!(is_endangered(&state, 2));
    assert!(report(&mut state, 2, second, CutEvent::Held).is_err(), "a late report brings nothing back");
}

#[test]
fn a_users_snapshots_leave_room_for_those_of_resyncs_which_are_bounded_too() {
    let mut state = State { level: Level::KNOWN_DAMAGE, ..mirrored("ccc", 2) };
    (1..=MAX_SNAPSHOTS as u128).for_each(|number| take(&mut state, number, Purpose::User, &[1]));
    find_damage(&mut state, &[(1, 4096)], false);
    for _ in 0..MAX_SNAPSHOTS {
        assert!(mirror(&state).has_room_for_kept_cut());
        keep(&mut state, CutEvent::Held);
    }
    assert!(!mirror(&state).has_room_for_kept_cut());
    // A primary with an older view has let this resync begin.
    let last = keep(&mut state, CutEvent::Held);
    assert_eq!(state.snapshot_holders(id(last)), [NodeId(2)].into());
}

#[test]
fn a_replica_that_cannot_keep_its_data_reports_that_once_and_tries_again() {
    let mut state = State { level: Level::KNOWN_DAMAGE, ..mirrored("ccc", 2) };
    find_damage(&mut state, &[(1, 4096)], false);
    for _ in 0..3 {
        keep(&mut state, CutEvent::Lost("no space".into()));
        let [snapshot] = state.snapshots_of(INSTANCE)[..] else { panic!("{:?}", state.snapshots) };
        assert!(snapshot.given_up.as_ref().unwrap().ends_with("no space") && is_endangered(&state, 2));
    }
    let number = keep(&mut state, CutEvent::Held);
    assert_eq!(state.snapshot_holders(id(number)), [NodeId(2)].into());
}

#[test]
fn equal_replicas_prove_nothing_after_a_resync_over_an_undecided_difference() {
    for is_resynced in [false, true] {
        let mut state = backed_up(Level::KNOWN_DAMAGE, &[1, 2]);
        find_damage(&mut state, &[], true);
        if is_resynced {
            keep(&mut state, CutEvent::Held);
        }
        compare(&mut state, 0);
        let damaged = state.damage.findings.get(&DISK).map(|finding| Vec::from_iter(finding.damaged.keys().copied()));
        assert_eq!(damaged, is_resynced.then(|| vec![rid(1), rid(2)]));
        assert!(state.damage.findings.values().all(|finding| finding.is_settled && finding.is_copied));
    }
}
