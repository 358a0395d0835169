//! Members of different versions, and diverged states.

use std::sync::Arc;

use consensus::{Checkpoint, Log, ProposeError, RepairError, StateFault, StateHash, View};
use model::{ClusterChange, Command, Level, NodeId};
use serde_json::{Value, json};

use crate::fixture::*;

fn set_level(level: u32) -> Vec<Command> {
    vec![Command::SetLevel { level: Level(level), stamped: ids([1]) }]
}

async fn fault_of(log: &Arc<dyn Log>) -> StateFault {
    let mut faults = log.watch_fault();
    tokio::time::timeout(HANG_TIMEOUT, faults.wait_for(Option::is_some)).await.unwrap().unwrap().clone().unwrap()
}

async fn checkpoint_of(log: &Arc<dyn Log>, index: u64) -> View {
    until_applied(log, index).await;
    log.watch_checkpoint().borrow().clone().filter(|view| view.index == index).unwrap()
}

/// Returns the commands of the proposals in a message.
fn commands(message: &mut Value) -> Vec<&mut Value> {
    let entries = message.pointer_mut("/body/append/entries").and_then(Value::as_array_mut).into_iter().flatten();
    entries.filter_map(|entry| entry.pointer_mut("/payload/Normal/commands/0")).collect()
}

#[tokio::test]
async fn what_needs_a_higher_level_never_enters_the_log() {
    let lab = Lab::new();
    let log = lab.bootstrap().await;
    let settings = || model::settings::Settings { keep_protection: Some(true), ..Default::default() };
    let keep = || vec![Command::ModifyCluster(ClusterChange { settings: settings(), ..Default::default() })];
    let before = log.view().index;
    let refusal = propose(&log, keep()).await.unwrap_err();
    assert!(matches!(refusal, ProposeError::Rejected(_)), "{refusal}");
    assert!(refusal.to_string().contains("finish the upgrade first"), "{refusal}");
    assert_eq!(log.stamped(), Level::FIRST);

    assert_eq!(propose(&log, set_level(10)).await.unwrap().index, before + 1);
    assert_eq!(log.stamped(), Level(10));
    propose(&log, keep()).await.unwrap();
}

#[tokio::test]
async fn a_peer_of_the_previous_release_counts_only_until_the_level_rises() {
    let lab = Lab::new();
    *lab.net.edit.lock().unwrap() = Some(|from, message| {
        if from == 3 {
            message["levels"]["supported"] = json!(Level::MIN);
        }
    });
    let logs = lab.voters(3).await;
    propose(&logs[0], set_level(Level::MIN.0)).await.unwrap();
    lab.net.cut(2);
    submit(&logs[0], "committed by 1 and 3").await.unwrap();
    lab.net.heal();
    let raised = propose(&logs[0], set_level(10)).await.unwrap();
    until_applied(&logs[1], raised.index).await;

    lab.net.cut(2);
    submit(&logs[0], "3 does not count").await.unwrap_err();
    assert_eq!(users(&logs[0]), ["committed by 1 and 3"]);
}

#[tokio::test]
async fn a_peer_of_an_older_release_is_refused_even_at_its_own_level() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    // The first release states no level, and must be able to parse and log the reply.
    let vote = json!({"leader_id": {"term": 99, "voted_for": 3}, "committed": false});
    let body = json!({"vote": {"vote": vote, "last": {"leader_id": 98, "index": 999}, "transfer": true}});
    let request = json!({"incarnation": logs[1].incarnation(), "from": 3, "to": 2, "body": body});
    let reply = json!(logs[1].handle(NodeId(3), serde_json::from_value(request).unwrap()).await);
    assert!(reply["body"]["refused"]["stopped"].as_str().unwrap().contains("feature level 9"), "{reply}");
    assert!(logs[1].status().term < 99);
}

#[tokio::test]
async fn a_new_member_is_stamped_with_the_level_of_its_cluster() {
    let lab = Lab::new();
    let first = lab.bootstrap().await;
    propose(&first, set_level(10)).await.unwrap();
    let second = lab.start(2).await;
    assert_eq!(second.stamped(), Level::FIRST);
    first.add_learner(NodeId(2), info(2), HANG_TIMEOUT).await.unwrap();
    lab.stop(2).await;
    lab.net.cut(2);
    assert_eq!(lab.start(2).await.stamped(), Level(10));
}

#[tokio::test]
async fn a_member_says_that_its_cluster_is_of_a_newer_version() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    *lab.net.edit.lock().unwrap() = Some(|from, message| {
        if from == 1 {
            message["levels"] = json!({"cluster": 99, "supported": 99});
        }
    });
    let fault = fault_of(&logs[1]).await.to_string();
    assert!(fault.contains("newer version") && fault.contains("feature level 99"), "{fault}");
    assert_eq!(logs[1].stamped(), Level::FIRST);
}

#[tokio::test]
async fn an_entry_that_can_not_be_parsed_is_kept_and_acknowledged_but_ends_applying() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    submit(&logs[0], "known").await.unwrap();
    until_applied(&logs[1], logs[0].view().index).await;
    lab.net.cut(3);
    *lab.net.edit.lock().unwrap() = Some(|_, message| {
        for command in
            commands(message).into_iter().filter(|it| it.pointer("/submit_job/user") == Some(&json!("newer")))
        {
            *command = json!({"teleport": {}});
        }
    });
    // Node 2 is needed for both commits.
    submit(&logs[0], "newer").await.unwrap();
    submit(&logs[0], "later").await.unwrap();
    let fault = fault_of(&logs[1]).await.to_string();
    assert!(fault.contains("newer version") && fault.contains("teleport") && !fault.contains("damaged"), "{fault}");
    assert_eq!(users(&logs[1]), ["known"]);

    // Its store still opens and holds the entry unchanged. Forced recovery refuses a log that it can apply only in
    // part.
    logs[1].snapshot().await.unwrap();
    lab.stop(2).await;
    let recovered =
        consensus::recover(&lab.dir(2), NodeId(2), model::Uuid::nil(), Vec::new(), Default::default(), None).await;
    assert!(recovered.unwrap_err().to_string().contains("teleport"));
    let again = lab.start(2).await;
    assert!(fault_of(&again).await.to_string().contains("teleport"));
    assert_eq!(users(&again), ["known"]);
}

#[tokio::test]
async fn an_unknown_field_is_replicated_with_its_entry() {
    let lab = Lab::new();
    let logs = lab.voters(3).await;
    lab.net.cut(3);
    *lab.net.edit.lock().unwrap() = Some(|from, message| {
        for job in commands(message).into_iter().filter_map(|command| command.get_mut("submit_job")) {
            match from {
                1 => job["colour"] = json!("blue"),
                // Expose the unknown field in the entry that node 2 reads from its disk and sends.
                _ => job["user"] = json!(job["colour"].to_string()),
            }
        }
    });
    let index = propose(&logs[0], vec![job("root")]).await.unwrap().index;
    lab.stop(1).await;
    lab.stop(2).await;
    lab.start(2).await;
    lab.net.heal();
    until_applied(&logs[2], index).await;
    assert_eq!(users(&logs[2]), ["\"blue\""]);
}

#[tokio::test]
async fn a_diverged_state_is_repaired_and_later_entries_are_reapplied() {
    let lab = Lab::new();
    let first = lab.bootstrap().await;
    let second = lab.join(&first, 2).await;
    *lab.net.edit.lock().unwrap() = Some(|_, message| {
        let users = commands(message).into_iter().filter_map(|command| command.pointer_mut("/submit_job/user"));
        users.filter(|user| **user == "before").for_each(|user| *user = json!("wrong"));
    });
    submit(&first, "before").await.unwrap();
    let index = propose(&first, Vec::new()).await.unwrap().index;
    submit(&first, "after").await.unwrap();
    let (right, wrong) = (checkpoint_of(&first, index).await, checkpoint_of(&second, index).await);
    let majority = Checkpoint { index, hash: StateHash::of(&right.state).unwrap() };
    assert_ne!(StateHash::of(&wrong.state).unwrap(), majority.hash);

    second.set_diverged(Some(majority.clone())).await.unwrap();
    lab.stop(2).await;
    let second = lab.start(2).await;
    assert_eq!(*second.watch_fault().borrow(), Some(StateFault::Diverged(majority)), "it outlives a restart");
    until_applied(&second, first.view().index).await;
    assert_eq!(users(&second), ["wrong", "after"]);

    let too_new = second.repair(index + 99, Arc::clone(&right.state)).await;
    assert!(matches!(too_new, Err(RepairError::Entries { .. })), "{too_new:?}");
    second.repair(index, right.state).await.unwrap();
    assert_eq!(*second.watch_fault().borrow(), None);
    assert_eq!(second.state(), first.state());

    lab.stop(2).await;
    lab.net.cut(2);
    let second = lab.start(2).await;
    assert_eq!((users(&second), second.watch_fault().borrow().clone()), (users(&first), None));
}
