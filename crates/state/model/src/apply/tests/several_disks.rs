//! An instance keeps a node that is in sync for all its disks.

use crate::apply::testing::{DISK, INSTANCE, join, mirrored, new_disk, rid, run};
use crate::rewind::RewindChange;
use crate::{Applied, Command, DiskId, Evidence, Level, Mirror, MirrorMode, NodeId, RunId, State, Uuid};

/// Returns an instance that runs on node01, with two disks on three nodes, of which these are in sync. node04 is the
/// master.
fn running(in_sync: [&[u64]; 2]) -> State {
    let mut state = State { level: Level::MAX, ..mirrored("cccc", 3) };
    let replicas = (1..=3).map(|node| (rid(10 + node), NodeId(node), format!("boot{node}")));
    let second = new_disk(DiskId(Uuid::from_u128(3)), 128, Some(Mirror::new(MirrorMode::Strict, replicas)));
    state.instances.get_mut(&INSTANCE).unwrap().disks.push(second);
    run(&mut state, vec![Command::BeginMasterTerm { node: NodeId(4), term: 2 }]).unwrap();
    run(&mut state, vec![own(1)]).unwrap();
    for (index, nodes) in in_sync.into_iter().enumerate() {
        keep_only(&mut state, index, nodes);
    }
    state
}

/// Has the primary outdate a disk's replicas on all other nodes.
fn keep_only(state: &mut State, index: usize, nodes: &[u64]) {
    let disk = &state.instances[&INSTANCE].disks[index];
    let mirror = disk.mirror.as_ref().unwrap();
    let others = mirror.replicas.iter().filter(|(_, replica)| !nodes.contains(&replica.node.0));
    let (by, replicas) = (mirror.primary.unwrap(), others.map(|(id, _)| *id).collect());
    let outdate = Command::Outdate { disk: disk.id, by, epoch: mirror.epoch, ver: mirror.ver, replicas };
    run(state, vec![outdate]).unwrap();
}

fn own(node: u64) -> Command {
    Command::Own { instance: INSTANCE, node: NodeId(node) }
}

fn declare_dead(state: &mut State, node: u64) {
    let (node, generation) = (NodeId(node), state.nodes[&NodeId(node)].generation);
    run(state, vec![Command::NodeDead { node, generation, evidence: Evidence::AssertedOff }]).unwrap();
}

fn exclude(state: &mut State, node: u64) {
    run(state, vec![Command::Rewind(RewindChange::Exclude(NodeId(node)))]).unwrap();
}

fn takes_over(state: &mut State, node: u64) -> bool {
    let takeover = Command::Takeover { instance: INSTANCE, to: NodeId(node), reason: String::new() };
    matches!(run(state, vec![takeover]).unwrap()[..], [Applied::Run(_)])
}

fn members(state: &State) -> Vec<Vec<u64>> {
    let mirrors = state.instances[&INSTANCE].mirrors();
    mirrors.map(|mirror| (1..=3).filter(|node| mirror.is_member_on(NodeId(*node))).collect()).collect()
}

#[test]
fn an_instance_starts_when_its_last_complete_node_returns() {
    for mut state in [running([&[1, 2], &[1]]), running([&[1, 2], &[1, 3]])] {
        let before = members(&state);
        declare_dead(&mut state, 1);
        assert_eq!(members(&state), before);
        assert!((1..=3).all(|node| !takes_over(&mut state, node)));
        join(&mut state, 1, "again", Vec::new());
        assert!(takes_over(&mut state, 1));
    }
}

#[test]
fn earlier_levels_decide_for_each_disk() {
    let mut state = State { level: Level(8), ..running([&[1, 2], &[1]]) };
    declare_dead(&mut state, 1);
    assert_eq!(members(&state), [[2], [1]]);
}

#[test]
fn a_dead_node_leaves_while_another_is_complete() {
    let mut state = running([&[1, 2, 3], &[1, 2]]);
    declare_dead(&mut state, 1);
    declare_dead(&mut state, 2);
    assert_eq!(members(&state), [vec![2, 3], vec![2]]);
    declare_dead(&mut state, 3);
    assert_eq!(members(&state), [[2], [2]]);
}

#[test]
fn a_forced_failover_outdates_the_last_complete_node() {
    let mut state = running([&[1, 2], &[1]]);
    declare_dead(&mut state, 1);
    let disks = state.instances[&INSTANCE].disks.iter();
    let bases = disks.map(|disk| (disk.id, disk.mirror.as_ref().unwrap().ver)).collect();
    run(&mut state, vec![Command::Force { instance: INSTANCE, node: NodeId(2), bases, asserted_off: false }]).unwrap();
    assert_eq!(members(&state), [[2], [2]]);
}

#[test]
fn only_the_primary_outdates_the_last_complete_secondary() {
    let ends: [fn(&mut State); 2] = [
        |state| declare_dead(state, 2),
        |state| {
            let by = state.live(NodeId(2)).unwrap();
            run(state, vec![Command::NodeStopping { by }, Command::NodeLeft { by }]).unwrap();
        },
    ];
    for end in ends {
        let mut state = running([&[1, 2], &[2, 3]]);
        end(&mut state);
        assert_eq!(members(&state), [[1, 2], [2, 3]]);
        keep_only(&mut state, 0, &[1]);
        assert_eq!(members(&state)[0], [1]);
    }
}

#[test]
fn a_stopped_instance_keeps_its_last_complete_node() {
    let mut state = running([&[1, 2], &[1]]);
    run(&mut state, vec![Command::Disown { instance: INSTANCE, run: RunId(1), want: None }]).unwrap();
    declare_dead(&mut state, 1);
    assert!(run(&mut state, vec![own(2)]).is_err());
    join(&mut state, 1, "again", Vec::new());
    assert_eq!(run(&mut state, vec![own(1)]), Ok(vec![Applied::Run(RunId(2))]));
}

#[test]
fn a_dead_node_keeps_its_members_of_a_stopped_instance_until_that_starts_elsewhere() {
    let stopped = |level| {
        let mut state = State { level, ..running([&[1, 2], &[1, 2]]) };
        run(&mut state, vec![Command::Disown { instance: INSTANCE, run: RunId(1), want: None }]).unwrap();
        declare_dead(&mut state, 1);
        state
    };
    assert_eq!(members(&stopped(Level(9))), [[2], [2]]);

    let mut state = stopped(Level::IDLE_MEMBERS);
    assert_eq!(members(&state), [[1, 2], [1, 2]]);
    assert!(run(&mut state, vec![own(1)]).is_err());
    join(&mut state, 1, "again", Vec::new());
    run(&mut state, vec![own(1)]).unwrap();

    let mut state = stopped(Level::IDLE_MEMBERS);
    run(&mut state, vec![own(2)]).unwrap();
    assert_eq!(members(&state), [[2], [2]]);
}

#[test]
fn a_replica_of_the_last_complete_node_is_not_removed() {
    let remove = |mut state: State| {
        let ver = state.mirror(DISK).unwrap().ver;
        run(&mut state, vec![Command::RemoveReplica { disk: DISK, ver, replica: rid(2) }])
    };
    assert_eq!(
        remove(running([&[1, 2], &[2, 3]])).unwrap_err().to_string(),
        "node 'node02' is the only one that is in sync for all disks of instance 'vm1'"
    );
    assert_eq!(remove(running([&[1, 2, 3], &[2, 3]])), Ok(vec![Applied::Done]));
}

#[test]
fn a_dead_node_does_not_replace_the_last_complete_one() {
    let mut state = running([&[1, 2], &[2, 3]]);
    declare_dead(&mut state, 2);
    let disk = state.instances[&INSTANCE].disks[1].id;
    let mirror = state.mirror(disk).unwrap();
    let (by, epoch, ver) = (mirror.primary.unwrap(), mirror.epoch, mirror.ver);
    let in_sync = Command::InSync { disk, by, epoch, ver, replica: rid(11), generation: by.generation };
    run(&mut state, vec![in_sync]).unwrap();
    declare_dead(&mut state, 1);
    assert_eq!(members(&state), [vec![1, 2], vec![1, 2, 3]]);
    join(&mut state, 1, "again", Vec::new());
    assert!(takes_over(&mut state, 1));
}

#[test]
fn an_excluded_primary_is_not_complete() {
    let mut state = running([&[1, 2], &[1, 2]]);
    exclude(&mut state, 1);
    declare_dead(&mut state, 2);
    assert_eq!(members(&state), [[1, 2], [1, 2]]);
    declare_dead(&mut state, 1);
    assert_eq!(members(&state), [[2], [2]]);
}

#[test]
fn an_excluded_node_does_not_displace_a_good_replica() {
    let mut state = running([&[1, 2], &[1]]);
    run(&mut state, vec![Command::Disown { instance: INSTANCE, run: RunId(1), want: None }]).unwrap();
    exclude(&mut state, 1);
    declare_dead(&mut state, 2);
    assert_eq!(members(&state), [[2], [1]]);
}

#[test]
fn a_single_disk_has_no_last_complete_node() {
    let mut state = running([&[1], &[1]]);
    assert!(state.is_last_complete_node(&state.instances[&INSTANCE], NodeId(1)));
    state.instances.get_mut(&INSTANCE).unwrap().disks.pop();
    assert!(!state.is_last_complete_node(&state.instances[&INSTANCE], NodeId(1)));
}

fn reunites(state: &mut State) -> bool {
    run(state, vec![Command::Reunite { instance: INSTANCE }]).is_ok()
}

fn primaries(state: &State) -> Vec<Option<u64>> {
    state.instances[&INSTANCE].mirrors().map(|mirror| Some(mirror.primary?.node.0)).collect()
}

/// Has a disk's primary report that a node is in sync.
fn resynchronize(state: &mut State, index: usize, node: u64) {
    let disk = &state.instances[&INSTANCE].disks[index];
    let (mirror, generation) = (disk.mirror.as_ref().unwrap(), state.nodes[&NodeId(node)].generation);
    let (by, (replica, _)) = (mirror.primary.unwrap(), mirror.replica_on(NodeId(node)).unwrap());
    let in_sync = Command::InSync { disk: disk.id, by, epoch: mirror.epoch, ver: mirror.ver, replica, generation };
    run(state, vec![in_sync]).unwrap();
}

#[test]
fn disks_that_are_in_sync_on_different_nodes_get_their_own_primaries_until_a_node_is_complete() {
    let mut state = running([&[1], &[2]]);
    assert!(!reunites(&mut state), "its guest runs");
    declare_dead(&mut state, 1);
    assert!(state.awaits_reunion(&state.instances[&INSTANCE]) && !reunites(&mut state));
    join(&mut state, 1, "again", Vec::new());
    assert!(reunites(&mut state) && !reunites(&mut state));
    assert_eq!((primaries(&state), members(&state)), (vec![Some(1), Some(2)], vec![vec![1], vec![2]]));

    // Only the disk that has lost its primary gets a new one.
    let epochs = |state: &State| Vec::from_iter(state.instances[&INSTANCE].mirrors().map(|mirror| mirror.epoch.e));
    let before = epochs(&state);
    join(&mut state, 2, "again", Vec::new());
    assert!(reunites(&mut state));
    assert_eq!(epochs(&state), [before[0], before[1] + 1]);

    resynchronize(&mut state, 1, 1);
    assert!(!takes_over(&mut state, 1) && reunites(&mut state));
    assert_eq!(primaries(&state), [None, None]);
    assert!(!reunites(&mut state) && takes_over(&mut state, 1));
}

#[test]
fn a_reunion_ends_the_run_of_a_dead_owner() {
    let mut state = running([&[2], &[3]]);
    let old = state.instances[&INSTANCE].run.unwrap();
    declare_dead(&mut state, 1);
    assert!(reunites(&mut state));
    join(&mut state, 1, "boot1", vec![old]);
    assert_eq!((state.instances[&INSTANCE].owner, primaries(&state)), (None, vec![Some(2), Some(3)]));
}

/// Node 2 is in sync for both disks as far as the state knows.
#[test]
fn a_primary_that_may_have_written_alone_is_the_source() {
    let mut state = running([&[1, 2], &[2]]);
    state.instances.get_mut(&INSTANCE).unwrap().mirrors_mut().for_each(|mirror| mirror.mode = MirrorMode::Manual);
    join(&mut state, 1, "again", Vec::new());
    assert!(reunites(&mut state));
    assert_eq!((primaries(&state), members(&state)), (vec![Some(1), Some(2)], vec![vec![1], vec![2]]));
}

#[test]
fn no_replica_in_doubt_is_the_source_of_a_reunion() {
    let doubts: [fn(&mut Mirror); 2] = [
        |mirror| mirror.unverified = true,
        |mirror| mirror.compared = Some(crate::Comparison { at: crate::Timestamp(0), differing: 4096 }),
    ];
    for doubt in doubts {
        let mut state = running([&[2], &[3]]);
        declare_dead(&mut state, 1);
        state.instances.get_mut(&INSTANCE).unwrap().mirrors_mut().take(1).for_each(doubt);
        assert!(!reunites(&mut state));
    }
}
