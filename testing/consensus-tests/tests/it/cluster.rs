//! The lifecycle of a Raft group: growth, loss of members, restart and leadership transfer.

use std::sync::Arc;
use std::time::Duration;

use consensus::{Config, MembershipError, ProposeError, ReadError, TransferError};
use model::NodeId;

use crate::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grows_from_one_voter_to_three_through_learners() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    assert_eq!(one.status().voters, ids([1]));
    let first = submit(&one, "before").await.unwrap();

    let two = lab.join(&one, 2).await;
    let status = one.status();
    assert_eq!((status.voters, status.learners), (ids([1]), ids([2])));
    assert_eq!(status.members[&NodeId(2)], info(2));

    let three = lab.join(&one, 3).await;
    one.set_voters(ids([1, 2, 3]), HANG_TIMEOUT).await.unwrap();
    let status = one.status();
    assert_eq!((status.voters, status.learners), (ids([1, 2, 3]), ids([])));
    assert!(!status.joint);

    let done = propose(&one, vec![job("after")]).await.unwrap();
    for log in [&one, &two, &three] {
        until_applied(log, done.index).await;
        assert_eq!(users(log), ["before", "after"]);
        assert_eq!(log.state(), one.state());
        assert_eq!(log.incarnation(), one.state().incarnation);
    }
    assert_eq!(first.0, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_is_elected_and_keeps_committed_entries() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    submit(&logs[0], "before").await.unwrap();
    let term = logs[0].status().term;
    lab.stop(1).await;
    let leader = leader_of(&[&logs[1], &logs[2]]).await;
    assert!(leader.status().term > term);
    leader.read_barrier(HANG_TIMEOUT).await.unwrap();
    assert_eq!(users(&leader), ["before"]);
    submit(&leader, "after").await.unwrap();

    let one = lab.start(1).await;
    until_applied(&one, leader.view().index).await;
    assert_eq!(users(&one), ["before", "after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_nothing_commits_and_proposals_fail_promptly() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    lab.net.cut(1);
    let began = std::time::Instant::now();
    let mut unknown = Vec::new();
    // Until the leader notices the partition it appends proposals, so their outcome is unknown. Afterwards it refuses
    // them.
    loop {
        let user = format!("lost{}", unknown.len());
        match submit(&logs[0], &user).await {
            Err(ProposeError::Unknown(_)) => unknown.push(user),
            Err(ProposeError::NotLeader { .. }) => break,
            other => panic!("{other:?}"),
        }
        assert!(began.elapsed() < HANG_TIMEOUT);
    }
    let barrier = logs[0].read_barrier(Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(barrier, ReadError::NoQuorum(_) | ReadError::NotLeader { .. }), "{barrier}");

    let leader = leader_of(&[&logs[1], &logs[2]]).await;
    submit(&leader, "kept").await.unwrap();
    lab.net.heal();
    assert_catches_up(&logs[0], &leader).await;
    assert!(users(&leader).contains(&"kept".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_refuses_and_names_the_leader() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    until(&logs[1], |status| status.leader == Some(NodeId(1))).await;
    let error = submit(&logs[1], "x").await.unwrap_err();
    assert_eq!(error, ProposeError::NotLeader { leader: Some(NodeId(1)) });
    let error = logs[1].read_barrier(HANG_TIMEOUT).await.unwrap_err();
    assert_eq!(error, ReadError::NotLeader { leader: Some(NodeId(1)) });
    let error = logs[1].add_learner(NodeId(4), info(4), HANG_TIMEOUT).await.unwrap_err();
    assert_eq!(error, MembershipError::NotLeader { leader: Some(NodeId(1)) });
    let error = logs[1].transfer_leader(NodeId(2), HANG_TIMEOUT).await.unwrap_err();
    assert_eq!(error, TransferError::NotLeader { leader: Some(NodeId(1)) });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejection_changes_nothing_and_says_why() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    let before = one.state();
    let error = propose(&one, vec![init()]).await.unwrap_err();
    assert_eq!(error, ProposeError::Rejected(model::Rejection::AlreadyInitialised));
    assert_eq!(one.state(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_everything() {
    // Frequent snapshots, so that the restart restores from both a snapshot and the log.
    let config = Config { snapshot_every: 20, keep_entries: 5, ..Config::default() };
    let lab = Lab::with(config);
    let one = lab.bootstrap().await;
    let names: Vec<String> = (0..50).map(|number| format!("user{number}")).collect();
    for name in &names {
        submit(&one, name).await.unwrap();
    }
    let before = one.state();
    let status = one.status();
    lab.stop(1).await;
    drop(one);

    let one = lab.start(1).await;
    until(&one, |status| status.is_leader).await;
    one.read_barrier(HANG_TIMEOUT).await.unwrap();
    assert_eq!(one.state(), before);
    assert_eq!(users(&one), names);
    assert_eq!(one.incarnation(), before.incarnation);
    assert!(one.status().term > status.term);
    assert_eq!(one.status().members, status.members);
    // Bootstrapping an initialised store does nothing.
    one.bootstrap(info(1)).await.unwrap();
    submit(&one, "after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_far_behind_gets_a_snapshot() {
    let config = Config { snapshot_every: 20, keep_entries: 2, lease: Duration::from_millis(500), ..Config::default() };
    let lab = Lab::with(config);
    let logs = lab.voters(3).await;
    let leader = &logs[0];
    lab.stop(3).await;
    for number in 0..100 {
        submit(leader, &format!("user{number}")).await.unwrap();
    }
    let three = lab.start(3).await;
    assert_catches_up(&three, leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_and_back() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    for to in [2, 3, 1, 2] {
        let from = leader_of(&logs.iter().collect::<Vec<_>>()).await;
        let began = std::time::Instant::now();
        from.transfer_leader(NodeId(to), HANG_TIMEOUT).await.unwrap();
        eprintln!("handover to {to} took {:?}", began.elapsed());
        // Its published status lags, and would let the next round take it for the leader.
        until(&from, |status| status.leader == Some(NodeId(to))).await;
        let next = &logs[to as usize - 1];
        until(next, |status| status.is_leader).await;
        submit(next, &format!("under{to}")).await.unwrap();
    }
    logs[1].read_barrier(HANG_TIMEOUT).await.unwrap();
    assert_eq!(users(&logs[1]), ["under2", "under3", "under1", "under2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_not_transferred_to_a_learner_or_a_dead_voter() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    let four = lab.join(&logs[0], 4).await;
    assert_eq!(logs[0].transfer_leader(NodeId(4), HANG_TIMEOUT).await, Err(TransferError::NotVoter(NodeId(4))));
    assert_eq!(logs[0].transfer_leader(NodeId(9), HANG_TIMEOUT).await, Err(TransferError::NotVoter(NodeId(9))));
    lab.stop(3).await;
    submit(&logs[0], "while 3 is away").await.unwrap();
    let within = Duration::from_millis(300);
    let error = logs[0].transfer_leader(NodeId(3), within).await.unwrap_err();
    assert_eq!(error, TransferError::TimedOut { to: NodeId(3), within });
    // The transfer was never started, so the leader still serves.
    submit(&logs[0], "after").await.unwrap();
    drop(four);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_given_to_any_does_not_wait_for_a_dead_one() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    lab.stop(2).await;
    // A timeout of a day: the call must return without reaching it.
    let others = ids([2, 3]);
    let given = logs[0].transfer_to_any(&others, Duration::from_secs(86_400));
    tokio::time::timeout(HANG_TIMEOUT, given).await.expect("it waits for the dead one").unwrap();
    until(&logs[2], |status| status.is_leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_voters_are_replaced_in_one_change() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    for node in [4, 5] {
        lab.join(&logs[0], node).await;
    }
    logs[0].set_voters(ids([1, 4, 5]), HANG_TIMEOUT).await.unwrap();
    let status = logs[0].status();
    assert_eq!((status.voters, status.learners, status.joint), (ids([1, 4, 5]), ids([2, 3]), false));
    for node in [2, 3] {
        logs[0].remove(NodeId(node), HANG_TIMEOUT).await.unwrap();
        lab.stop(node).await;
    }
    assert_eq!(logs[0].status().members.keys().copied().collect::<std::collections::BTreeSet<_>>(), ids([1, 4, 5]));
    // Removal is idempotent, but the leader cannot remove itself.
    logs[0].remove(NodeId(2), HANG_TIMEOUT).await.unwrap();
    assert!(matches!(logs[0].remove(NodeId(1), HANG_TIMEOUT).await, Err(MembershipError::Invalid(_))));
    // A voter can be removed in one call too.
    logs[0].remove(NodeId(5), HANG_TIMEOUT).await.unwrap();
    assert_eq!(logs[0].status().voters, ids([1, 4]));
    submit(&logs[0], "with the new voters").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_is_unreachable_is_reported_in_time() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    let error = one.add_learner(NodeId(2), info(2), Duration::from_millis(300)).await.unwrap_err();
    assert!(matches!(error, MembershipError::Unknown(_)), "{error}");
    submit(&one, "still serves").await.unwrap();
    // The retry succeeds once the node is up.
    let two = lab.join(&one, 2).await;
    assert_catches_up(&two, &one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_is_unaffected_by_later_entries() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    let held = one.view();
    submit(&one, "later").await.unwrap();
    assert!(held.state.jobs.is_empty());
    assert!(one.view().index > held.index);
    assert_eq!(one.state().jobs.len(), 1);
    // Readers share one state; it is not copied.
    assert!(Arc::ptr_eq(&one.state(), &one.state()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contact_with_a_majority_is_measured() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    logs[0].read_barrier(HANG_TIMEOUT).await.unwrap();
    assert!(logs[0].quorum_age().is_some());
    assert!(logs[1].quorum_age().is_none());
}

/// A sole voter receives no acknowledgements, but still counts as a quorum. Otherwise a single-node cluster would drop
/// the master IP after a second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_voter_is_its_own_majority() {
    let lab = Lab::new();
    let log = lab.bootstrap().await;
    assert_eq!(log.quorum_age(), Some(Duration::ZERO));
}

/// With three voters, learners receive job entries in batches. They must receive all of them, in log order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_gets_every_entry_and_jobs_do_not_wake_configuration_watchers() {
    let lab = Lab::new();
    let one = lab.voters(3).await.remove(0);
    let four = lab.join(&one, 4).await;
    submit(&one, "before").await.unwrap();
    let paused = propose(&one, vec![model::Command::PauseWatcher(Some(model::Timestamp(7)))]).await.unwrap();
    let mut configuration = four.watch_configuration();
    let reached = tokio::time::timeout(HANG_TIMEOUT, configuration.wait_for(|view| view.index >= paused.index)).await;
    assert!(reached.unwrap().unwrap().state.watcher_pause.is_some());

    let last = propose(&one, vec![job("after")]).await.unwrap();
    until_applied(&four, last.index).await;
    assert_eq!(four.state(), one.state());
    assert!(!configuration.has_changed().unwrap());
}
