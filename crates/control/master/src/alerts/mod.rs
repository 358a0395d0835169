//! Sends alerts. Every server has one task for each target, so a target that hangs delays no other.
//!
//! While the node is master, that task delivers the target's events or heartbeats (`delivery`). Master or not, it
//! reports when the node has lost the majority (`outage`). The decisions are those of [`query::alerts`].
//!
//! Invariants:
//! - A target's progress is committed only after the delivery, so a new master may repeat a message but omits none.
//! - A secret is decrypted for one attempt, and appears in no error and no log line.
//! - Without targets nothing runs; without news nothing is committed.

mod delivery;
mod outage;
pub(crate) mod requests;

use std::path::Path;
use std::sync::Arc;

use agent::{Member, Readers, to_failure};
use alerts::Transport;
use model::State;
use model::alert::{Channel, TargetId};
use protocol::Failure;
use protocol::alerts::Item;
use query::alerts::Outage;
use rpc::pool::Pool;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::outage::IS_MASTER_PATH;
pub use self::requests::{TEST_PATH, send_test};
use crate::ControlPlane;

/// Selecting a target's news scans the open problems, whose number grows with the cluster.
static ALERTS_POOL: Pool = Pool::new("alerts", 1, || {});

/// Returns the targets that this node serves: none on a witness.
fn targets<'a>(state: &'a State, member: &Member) -> impl Iterator<Item = TargetId> + use<'a> {
    let is_server = state.nodes.get(&member.id).is_some_and(|node| !node.is_witness());
    state.alerts.targets.keys().copied().filter(move |_| is_server)
}

/// Sends this node's alerts until the Raft log is closed.
pub async fn run(control: Arc<ControlPlane>) {
    let member = &control.member;
    let outages = watch::Sender::new(None);
    let mut detection = std::pin::pin!(outage::detect(member, &outages));
    let mut views = member.log.watch_configuration();
    let (mut tasks, mut newest) = (JoinSet::new(), TargetId::default());
    loop {
        for id in targets(&member.state(), member) {
            if id > newest {
                ALERTS_POOL.spawn_in(&mut tasks, serve(Arc::clone(&control), id, outages.subscribe()));
                newest = id;
            }
        }
        tokio::select! {
            () = &mut detection => return,
            changed = views.changed() => if changed.is_err() { return },
            Some(ended) = tasks.join_next() => {
                if let Err(Ok(panic)) = ended.map_err(tokio::task::JoinError::try_into_panic) {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }
}

/// Serves one target until it is removed.
async fn serve(control: Arc<ControlPlane>, id: TargetId, outages: watch::Receiver<Option<Outage>>) {
    let member = &control.member;
    let as_master = async {
        let mut terms = control.master_term.subscribe();
        loop {
            let term = terms.borrow_and_update().clone();
            let duty = async {
                if let Some(term) = term {
                    delivery::run(term, id).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                () = duty => {}
                _ = terms.changed() => {}
            }
        }
    };
    let removed = async {
        let mut views = member.log.watch_configuration();
        while member.state().alerts.targets.contains_key(&id) && views.changed().await.is_ok() {}
    };
    tokio::select! {
        _ = async { tokio::join!(as_master, outage::report(member, id, outages)) } => {}
        () = removed => {}
    }
}

/// Validates a decrypted channel on this node.
async fn open(channel: &Channel) -> Result<Transport, Failure> {
    let transport = Transport::new(channel).map_err(|error| match error.setting {
        Some(setting) => to_failure(error).at(format!("channel/{setting}")),
        None => to_failure(error),
    })?;
    if let Channel::Command { program } = channel.clone() {
        tokio::task::spawn_blocking(move || agent::check_program(Path::new(&program))).await.map_err(to_failure)??;
    }
    Ok(transport)
}

/// Makes one attempt to deliver items through a channel of the state.
async fn send(member: &Member, channel: &Channel, items: Vec<Item>) -> Result<(), Failure> {
    let message = query::alerts::message(&member.state(), &member.name(), items);
    open(&decrypted(member, channel)?).await?.send(&message).await.map_err(to_failure)
}

/// Checks that this node reaches the server of a channel of the state, or has its program. It sends no alert.
pub(crate) async fn probe(member: &Member, channel: &Channel) -> Result<(), Failure> {
    open(&decrypted(member, channel)?).await?.probe().await.map_err(to_failure)
}

fn decrypted(member: &Member, channel: &Channel) -> Result<Channel, Failure> {
    let mut channel = channel.clone();
    if let Some(secret) = channel.secret_mut() {
        *secret = member.state_dir.keyring.keys().decrypt_for(Readers::Servers, secret)?;
    }
    Ok(channel)
}
