//! Transitions between incarnations of the cluster: forced recovery, and rejoining a cluster that was force-recovered.

use std::sync::{Arc, Weak};
use std::time::Duration;

use agent::greeting::{Greeting, greet_all};
use agent::{Member, home, now};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use model::{NodeId, State, Uuid};
use protocol::Failure;
use protocol::wire::{NodeStatus, Recovery};
use rpc::{Client, Identity};
use tokio::sync::watch;

use super::{Apart, Daemon, StartError};
use crate::recovery::look;
use crate::recovery::rejoin::{self, Verdict};

/// Timeout for asking other nodes for their incarnation.
const GREETING: Duration = Duration::from_millis(700);
/// Interval for asking again while this node cannot proceed without an answer.
const GREET_AGAIN: Duration = Duration::from_secs(1);
/// Timeout for this node to become master after forced recovery.
const OFFICE: Duration = Duration::from_secs(15);
/// How long to wait for the master IP afterwards. A timeout is not an error.
const ADDRESS: Duration = Duration::from_secs(5);

impl Daemon {
    /// Resumes the node's cluster membership. A voter first asks the others whether they continued without it;
    /// otherwise it could elect a master of the old incarnation, alone or with other returning voters.
    pub(super) async fn go_on(self: &Arc<Self>, identity: Arc<Identity>) -> Result<(), StartError> {
        let store = self.open_store(&identity).await?;
        let held = consensus::held(&store).map_err(StartError::Rejoin)?;
        let id = NodeId(identity.node_id());
        if held.voters.contains(&id) && held.state.nodes.len() > 1 {
            let own = Greeting::new(held.incarnation, &held.state);
            let client = Client::new(Arc::clone(&identity));
            // A sole voter becomes master unaided, and would restart its guests after a boot, so it asks for longer.
            let was_off = held.state.nodes.get(&id).is_some_and(|node| node.boot != self.config.boot);
            let patience =
                if was_off && held.voters.len() == 1 { agent::tolerance::lease(&held.state) } else { Duration::ZERO };
            let begun = tokio::time::Instant::now();
            let answers = loop {
                let answers =
                    greet_all(&client, &own, &held.state, id, self.config.node_port, GREETING.max(patience)).await;
                if !answers.is_empty() || begun.elapsed() >= patience {
                    break answers;
                }
                tokio::time::sleep(GREET_AGAIN).await;
            };
            let verdict = rejoin::judge(&own, &held.state, id, &self.config.boot, held.highest_seen, &answers);
            if verdict != Verdict::GoOn {
                drop(store);
                return self.yield_to(identity, &held, verdict).await;
            }
        }
        let log = self.start_log(&identity, store).await?;
        self.enter(identity, log).await
    }

    /// Acts on the verdict about this node's incarnation. The Raft log must be closed.
    fn yield_to<'a>(
        self: &'a Arc<Self>,
        identity: Arc<Identity>,
        held: &'a consensus::Held,
        verdict: Verdict,
    ) -> BoxFuture<'a, Result<(), StartError>> {
        async move {
            let n = held.incarnation.n;
            match verdict {
                Verdict::GoOn => {
                    let log = self.open_log(&identity).await?;
                    self.enter(identity, log).await
                }
                Verdict::Rejoin { into, fork_point } => {
                    let (dir, keep) = (self.home.make_log_dir()?, self.home.saved_log(n));
                    let id = NodeId(identity.node_id());
                    // Discarding the log loses the verifying keys, and new ones must not come from a witness.
                    let servers = held.state.nodes.iter().filter(|(_, node)| !node.is_witness()).map(|(id, _)| *id);
                    self.home.set_bootstrap_peers(held.state.is_authenticated().then(|| servers.collect()))?;
                    let surplus =
                        consensus::discard(&dir, id, into, fork_point, &keep).await.map_err(StartError::Rejoin)?;
                    tracing::warn!(
                        from = n,
                        into = into.n,
                        kept = %keep.display(),
                        "the cluster was force-recovered while this node was off; saved the old Raft log, and rejoining"
                    );
                    let path = self.home.surplus(n);
                    rejoin::report(&path, &surplus).map_err(home::failed("write", &path))?;
                    let log = self.open_log(&identity).await?;
                    self.enter(identity, log).await
                }
                Verdict::Conflict(why) => {
                    rejoin::pause_guests(&self.agent).await;
                    self.stand_apart(held, &identity, why).await;
                    Ok(())
                }
                Verdict::Wait(why) => {
                    self.stand_apart(held, &identity, why).await;
                    tokio::spawn(wait_for_others(Arc::downgrade(self), identity, held.clone()));
                    Ok(())
                }
            }
        }
        .boxed()
    }

    async fn stand_apart(&self, held: &consensus::Held, identity: &Identity, why: String) {
        tracing::error!(why, "this node is excluded from its cluster");
        let state = &held.state;
        let status = NodeStatus {
            version: protocol::VERSION.into(),
            node: Some(state.node_name(NodeId(identity.node_id()))),
            cluster: state.cluster.as_ref().map(|cluster| cluster.name.clone()),
            master: state.office.map(|office| state.node_name(office.node)),
            has_master: false,
            incarnation: held.incarnation.n,
            term: state.office.map_or(0, |office| office.term),
            voters: held.voters.iter().map(|id| state.node_name(*id)).collect(),
        };
        *self.apart.lock().await = Some(Apart { why, status });
    }

    /// Handles contact with a member of a newer incarnation.
    async fn overtaken(self: &Arc<Self>, member: &Arc<Member>, met: (NodeId, Greeting)) -> Result<(), StartError> {
        let _changing = self.changing.lock().await;
        let status = member.log.status();
        if status.voters.len() > 1 && master::has_master(member, &member.state()) {
            // A forced recovery elsewhere does not dissolve a working majority. The operator must decide which side
            // stays.
            member.stands_apart(met.0);
            return Ok(());
        }
        let _between = Between::new(&self.between);
        let left = self.phase.write().await.take_if(|inside| Arc::ptr_eq(&inside.control.member, member));
        let Some(inside) = left else { return Ok(()) };
        let own = Greeting::of(member);
        let state = member.state();
        let verdict = rejoin::judge(&own, &state, member.id, &self.config.boot, met.1.incarnation.n, &[met]);
        if matches!(verdict, Verdict::Conflict(_)) {
            rejoin::pause_guests(&self.agent).await;
        }
        let held = consensus::Held {
            incarnation: own.incarnation,
            highest_seen: own.incarnation.n,
            state: State::clone(&state),
            voters: status.voters,
        };
        self.stop(inside).await;
        self.yield_to(Arc::clone(&member.identity), &held, verdict).await
    }

    /// Answers [`Request::Recover`](protocol::wire::Request::Recover).
    pub(super) async fn recover(
        self: &Arc<Self>,
        member: &Arc<Member>,
        off: &[String],
        commit: bool,
    ) -> Result<Recovery, Failure> {
        if !commit {
            return look::look(member).await;
        }
        // In a separate task, so that it completes even if the client disconnects.
        let (daemon, off) = (Arc::clone(self), off.to_vec());
        match tokio::spawn(async move { daemon.recover_now(&off).await }).await {
            Ok(outcome) => outcome,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Makes this node the master alone, in a new incarnation of the cluster (protocol, section 11).
    async fn recover_now(self: &Arc<Self>, off: &[String]) -> Result<Recovery, Failure> {
        let _changing = self.changing.lock().await;
        let Some(member) = self.member().await.filter(|_| !*self.ending.borrow()) else {
            return Err(Failure::failed("This node has left its cluster, or its daemon is being stopped"));
        };
        let mut found = look::look(&member).await?;
        let off = look::permit(&member.state(), &found, off)?;
        let _between = Between::new(&self.between);
        let Some(inside) = self.phase.write().await.take() else {
            return Err(Failure::failed("This node has left its cluster"));
        };
        self.stop(inside).await;
        let recovered = self.found_anew(&member, off).await;
        let entered = async {
            let log = self.open_log(&member.identity).await?;
            self.enter(Arc::clone(&member.identity), log).await
        };
        if let Err(error) = entered.await {
            let text = format!("this node could not reopen its Raft log: {}", crate::chain(&error));
            self.failed.send_replace(Some(text.clone()));
            return Err(Failure::failed(text));
        }
        let incarnation = recovered?;
        found.incarnation = Some(incarnation);
        let Some(control) = self.control().await else {
            return Err(Failure::failed("this node left its cluster immediately"));
        };
        let member = &control.member;
        let mut offices = control.office.subscribe();
        match tokio::time::timeout(OFFICE, offices.wait_for(Option::is_some)).await {
            Ok(Ok(_)) => {}
            _ => {
                return Err(Failure::failed(format!(
                    "This node now runs alone, in incarnation {incarnation} of the cluster, but did not become master \
                     within {} s; see its daemon log",
                    OFFICE.as_secs()
                )));
            }
        }
        let mut views = member.log.watch();
        let holds = views.wait_for(|view| view.state.address_owner == Some(member.id));
        // The master keeps trying, and nothing else depends on it.
        drop(tokio::time::timeout(ADDRESS, holds).await);
        Ok(found)
    }

    async fn found_anew(&self, member: &Member, off: Vec<NodeId>) -> Result<u64, Failure> {
        let failed =
            |error: &dyn std::error::Error| Failure::failed(format!("Nothing was changed: {}", crate::chain(error)));
        let dir = self.home.make_log_dir().map_err(|error| failed(&error))?;
        let names: Vec<String> = off.iter().map(|id| member.state().node_name(*id)).collect();
        let recovered =
            consensus::recover(&dir, member.id, Uuid::new_v4(), off, now(), Some(member.signer.clone())).await;
        let recovered = recovered.map_err(|error| failed(&error))?;
        tracing::warn!(
            incarnation = recovered.incarnation.n,
            fork_point = recovered.fork_point.index,
            off = names.join(", "),
            "continuing alone after forced recovery by an operator"
        );
        Ok(recovered.incarnation.n)
    }

    /// Waits until no transition between incarnations is in progress.
    pub(super) async fn settled(&self) {
        let mut between = self.between.subscribe();
        // The sender lives as long as this daemon.
        let _ = between.wait_for(|between| !*between).await;
    }
}

/// Marks a transition between two incarnations for as long as it exists.
struct Between<'a>(&'a watch::Sender<bool>);

impl<'a> Between<'a> {
    fn new(between: &'a watch::Sender<bool>) -> Self {
        between.send_replace(true);
        Self(between)
    }
}

impl Drop for Between<'_> {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

/// Watches for members of a newer incarnation of the cluster.
pub(super) async fn watch_incarnation(daemon: Weak<Daemon>, member: Arc<Member>) {
    let met = member.is_overtaken().await;
    // In a separate task, because leaving aborts this one.
    tokio::spawn(async move {
        let Some(daemon) = daemon.upgrade() else { return };
        if let Err(error) = daemon.overtaken(&member, met).await {
            daemon.failed.send_replace(Some(crate::chain(&error)));
        }
    });
}

/// Polls the other nodes until one of the newer incarnation answers, then joins it.
async fn wait_for_others(daemon: Weak<Daemon>, identity: Arc<Identity>, held: consensus::Held) {
    let id = NodeId(identity.node_id());
    let own = Greeting::new(held.incarnation, &held.state);
    let client = Client::new(Arc::clone(&identity));
    loop {
        tokio::time::sleep(GREET_AGAIN).await;
        let Some(daemon) = daemon.upgrade() else { return };
        let answers = greet_all(&client, &own, &held.state, id, daemon.config.node_port, GREETING).await;
        let verdict = rejoin::judge(&own, &held.state, id, &daemon.config.boot, held.highest_seen, &answers);
        if matches!(verdict, Verdict::Wait(_)) {
            continue;
        }
        let _changing = daemon.changing.lock().await;
        if *daemon.ending.borrow() {
            return;
        }
        let _between = Between::new(&daemon.between);
        *daemon.apart.lock().await = None;
        if let Err(error) = daemon.yield_to(identity, &held, verdict).await {
            daemon.failed.send_replace(Some(crate::chain(&error)));
        }
        return;
    }
}
