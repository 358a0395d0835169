//! Forced recovery in the store (protocol, section 11).

use std::collections::BTreeSet;
use std::time::Duration;

use consensus::{RecoverError, Store, StoreError, discard, read_contents, recover};
use model::{NodeId, Timestamp, Uuid};

use crate::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_member_recovers_alone_and_old_members_are_refused() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    let done = propose(&logs[0], vec![job("kept")]).await.unwrap();
    until_applied(&logs[2], done.index).await;
    let before = logs[2].state();
    for node in [1, 2, 3] {
        lab.stop(node).await;
    }
    drop(logs);

    let id = Uuid::from_u128(0x22);
    let recovered = recover(&lab.dir(3), NodeId(3), id, Vec::new(), Timestamp(5), None).await.unwrap();
    assert_eq!((recovered.incarnation.n, recovered.incarnation.id), (2, id));
    assert_eq!(recovered.previous, before.incarnation);
    assert!(recovered.fork_point.index >= done.index);
    assert_eq!(recovered.others.keys().copied().collect::<BTreeSet<_>>(), ids([1, 2]));

    let three = lab.start(3).await;
    until(&three, |status| status.is_leader).await;
    three.read_barrier(HANG_TIMEOUT).await.unwrap();
    assert_eq!(three.status().voters, ids([3]));
    assert_eq!(users(&three), ["kept"]);
    assert_eq!(three.incarnation(), recovered.incarnation);
    let state = three.state();
    assert_eq!(state.incarnation, recovered.incarnation);
    assert_eq!(state.lineage, [(before.incarnation, recovered.fork_point)]);

    // Members of the old incarnation return. The two incarnations refuse each other.
    let one = lab.start(1).await;
    let two = lab.start(2).await;
    let old = leader_of(&[&one, &two]).await;
    submit(&old, "in the old incarnation").await.unwrap();
    submit(&three, "in the new one").await.unwrap();
    three.add_learner(NodeId(1), info(1), Duration::from_millis(500)).await.unwrap_err();
    assert_eq!(users(&three), ["kept", "in the new one"]);
    assert_eq!(one.incarnation(), before.incarnation);
    assert!(!users(&one).contains(&"in the new one".into()));
    three.remove(NodeId(1), HANG_TIMEOUT).await.unwrap();

    // An empty node with a new id can join.
    let four = lab.join(&three, 4).await;
    assert_catches_up(&four, &three).await;
    assert_eq!(four.incarnation(), recovered.incarnation);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_exceeds_every_incarnation_that_was_seen() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    until_applied(&logs[1], logs[0].view().index).await;
    until_applied(&logs[2], logs[0].view().index).await;
    for node in [1, 2, 3] {
        lab.stop(node).await;
    }
    drop(logs);
    let first = recover(&lab.dir(3), NodeId(3), Uuid::from_u128(3), Vec::new(), Timestamp(5), None).await.unwrap();
    let three = lab.start(3).await;
    until(&three, |status| status.is_leader).await;
    // Node 1 learns of the new incarnation when it refuses these messages. An attempt may end before any has arrived.
    let deadline = tokio::time::Instant::now() + HANG_TIMEOUT;
    for attempt in 0.. {
        let one = lab.start(1).await;
        three.add_learner(NodeId(1), info(1), Duration::from_millis(500)).await.unwrap_err();
        lab.stop(1).await;
        drop(one);
        // A copy, because a store that is dropped releases its lock only later.
        let copy = lab.dir(1).join(format!("copy-{attempt}"));
        std::fs::create_dir(&copy).unwrap();
        std::fs::copy(lab.dir(1).join("raft.redb"), copy.join("raft.redb")).unwrap();
        let seen = read_contents(&Store::open(&copy, NodeId(1), None).unwrap()).unwrap().highest_seen;
        if seen == first.incarnation.n {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "node 1 has not recorded the new incarnation");
    }
    let second = recover(&lab.dir(1), NodeId(1), Uuid::from_u128(1), Vec::new(), Timestamp(6), None).await.unwrap();
    assert!(second.incarnation.n > first.incarnation.n);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_refuses_a_running_daemon_and_an_empty_store() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    let error = recover(&lab.dir(1), NodeId(1), Uuid::from_u128(1), Vec::new(), Timestamp(5), None).await.unwrap_err();
    assert!(matches!(error, RecoverError::Store(StoreError::InUse { .. })), "{error}");
    submit(&one, "unharmed").await.unwrap();
    let error = recover(&lab.dir(2), NodeId(2), Uuid::from_u128(1), Vec::new(), Timestamp(5), None).await.unwrap_err();
    assert!(matches!(error, RecoverError::Empty), "{error}");
}

/// In a two-node cluster the only voter dies, and the learner recovers from its own log. The entries that only the old
/// voter had are saved and reported, and it rejoins under its old id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_recovers_alone_and_the_old_voter_rejoins_without_its_divergent_entries() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    let two = lab.join(&one, 2).await;
    let common = propose(&one, vec![job("both have it")]).await.unwrap();
    until_applied(&two, common.index).await;
    lab.stop(2).await;
    drop(two);
    submit(&one, "node 1 alone has it").await.unwrap();
    lab.stop(1).await;
    drop(one);

    let recovered =
        recover(&lab.dir(2), NodeId(2), Uuid::from_u128(2), vec![NodeId(1)], Timestamp(5), None).await.unwrap();
    let two = lab.start(2).await;
    until(&two, |status| status.is_leader).await;
    two.read_barrier(HANG_TIMEOUT).await.unwrap();
    submit(&two, "in the new incarnation").await.unwrap();

    let store = Store::open(&lab.dir(1), NodeId(1), None).unwrap();
    let old = read_contents(&store).unwrap();
    assert_eq!((old.incarnation, old.voters), (recovered.previous, ids([1])));
    assert_eq!(
        old.state.jobs.values().map(|job| job.user.as_str()).collect::<Vec<_>>(),
        ["both have it", "node 1 alone has it"]
    );
    drop(store);
    let keep = lab.dir(1).join("kept");
    let surplus = discard(&lab.dir(1), NodeId(1), recovered.incarnation, recovered.fork_point, &keep).await.unwrap();
    let commands: Vec<_> = surplus.iter().map(|entry| (entry.index, entry.commands.clone())).collect();
    assert_eq!(commands, [(recovered.fork_point.index + 1, vec![job("node 1 alone has it")])]);
    assert!(keep.metadata().unwrap().len() > 0);

    let one = lab.start(1).await;
    assert_eq!(one.incarnation(), recovered.incarnation);
    two.add_learner(NodeId(1), info(1), HANG_TIMEOUT).await.unwrap();
    assert_catches_up(&one, &two).await;
    assert_eq!(users(&one), ["both have it", "in the new incarnation"]);
}
