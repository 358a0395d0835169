//! Protocol rules: which members are refused, and that a witness leads only as a fallback (sections 2 and 8.7).

use std::sync::Arc;
use std::time::Duration;

use consensus::{Config, Log, Store};
use model::{Incarnation, NodeId, Uuid};

use crate::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_another_incarnation_is_refused() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    let other = Incarnation { n: 1, id: Uuid::from_u128(0xbad) };
    // Create the store with a different incarnation before the member starts on it.
    let dir = lab.dir(2);
    drop(Store::open(&dir, NodeId(2), Some(other)).unwrap());
    let two = lab.start(2).await;
    assert_eq!(two.incarnation(), other);
    one.add_learner(NodeId(2), info(2), Duration::from_millis(500)).await.unwrap_err();
    assert_eq!(two.view().index, 0);
    assert_eq!(two.incarnation(), other);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_adopts_the_leaders_incarnation() {
    let lab = Lab::new();
    let one = lab.bootstrap().await;
    let two = lab.start(2).await;
    assert_eq!(two.incarnation(), Incarnation::default());
    one.add_learner(NodeId(2), info(2), HANG_TIMEOUT).await.unwrap();
    assert_eq!(two.incarnation(), one.incarnation());
    assert_eq!(one.incarnation(), Incarnation { n: 1, id: Uuid::from_u128(0x11) });
}

/// Starts voters 1 and 2, and the witness 3.
async fn with_witness(lab: &Lab) -> [Arc<dyn Log>; 3] {
    let one = lab.bootstrap().await;
    let two = lab.start(2).await;
    let witness = Config { is_witness: true, lease: Duration::from_millis(500), ..Config::default() };
    let three = lab.start_with(3, witness).await;
    for node in [2, 3] {
        one.add_learner(NodeId(node), info(node), HANG_TIMEOUT).await.unwrap();
    }
    one.set_voters(ids([1, 2, 3]), HANG_TIMEOUT).await.unwrap();
    let logs = [one, two, three];
    until_equally_electable(&logs).await;
    logs
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_votes_at_once_and_lets_another_node_lead() {
    let lab = Lab::new();
    let [one, two, three] = with_witness(&lab).await;
    let term = one.status().term;
    lab.stop(1).await;
    let status = until(&three, |status| status.leader.is_some_and(|leader| leader != NodeId(1))).await;
    assert_eq!(status.leader, Some(NodeId(2)));
    // Node 2 won the first election.
    assert_eq!(two.status().term, term + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_with_the_longest_log_leads_temporarily() {
    let lab = Lab::new();
    let [one, two, three] = with_witness(&lab).await;
    // Node 2 misses an entry that 1 and 3 commit. Then node 1 is lost.
    lab.net.cut(2);
    let done = propose(&one, vec![job("known to the witness")]).await.unwrap();
    until_applied(&three, done.index).await;
    lab.stop(1).await;
    lab.net.heal();
    until(&three, |status| status.is_leader).await;
    until_applied(&two, done.index).await;
    // The witness then transfers leadership to the master candidate.
    three.transfer_leader(NodeId(2), HANG_TIMEOUT).await.unwrap();
    until(&two, |status| status.is_leader).await;
    assert_eq!(users(&two), ["known to the witness"]);
}
