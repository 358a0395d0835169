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
    let mut state = State { level: Level(Level::LAST_COMPLETE_NODE.0 - 1), ..running([&[1, 2], &[1]]) };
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
