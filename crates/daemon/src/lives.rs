//! This node's side of generations and runs: it reports its boot, kills guests that it no longer owns, and reports
//! guests that have exited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use agent::{Member, now};
use ha_controller::{Ended, Heard};
use master::ControlPlane;
use model::{Applied, Command, Life, NodeId, Proposal, RunId, State};
use protocol::Failure;
use rpc::{CallError, Lane};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Path on the node port: a node reports its boot.
pub(crate) const LIFE_PATH: &str = "/life";
/// Path on the node port: a node reports that a guest has exited.
pub(crate) const ENDED_PATH: &str = "/ended";

/// Timeout of the request for a new generation.
const LIFE: Duration = Duration::from_secs(3);
/// Initial delay before retrying that request; doubled on each attempt.
const PAUSE: Duration = Duration::from_millis(50);
/// Upper bound of the retry delay.
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for reporting a guest's exit to the master.
const HEAR: Duration = Duration::from_secs(3);
/// Delay before repeating a report that the master has postponed.
const TELL_AGAIN: Duration = Duration::from_secs(1);
/// Delay before repeating a report while there is no master.
const NO_MASTER: Duration = Duration::from_millis(100);
/// Interval for polling for runs whose exit was missed.
const LOOK: Duration = Duration::from_secs(5);

/// A node's request for a new generation.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Booted {
    pub boot: String,
    pub previous: Life,
    pub runs: Vec<RunId>,
}

/// Requests a new generation whenever this node has no live one for the current boot. Guests that it no longer owns are
/// killed first.
pub async fn report_boot(member: Arc<Member>) {
    let mut views = member.log.watch_configuration();
    let mut pause = PAUSE;
    loop {
        let state = Arc::clone(&views.borrow_and_update().state);
        // A `stopping` flag that this daemon did not set is from a shutdown that was cancelled.
        let is_current = |own: &model::Node| member.life().is_some() && !own.stopping;
        if state.nodes.get(&member.id).is_none_or(is_current) || member.shutdown.has_begun() {
            pause = PAUSE;
            drop(state);
            if views.changed().await.is_err() {
                return;
            }
            continue;
        }
        if let Err(failure) = begin_life(&member, &state).await {
            tracing::debug!(%failure, "could not report this boot yet");
        }
        // Wait for the new generation to appear in the local state.
        let news = tokio::time::timeout(pause, views.changed()).await;
        if matches!(news, Ok(Err(_))) {
            return;
        }
        pause = (pause * 2).min(LONG_PAUSE);
    }
}

async fn begin_life(member: &Arc<Member>, state: &State) -> Result<(), Failure> {
    let Some(own) = state.nodes.get(&member.id) else { return Ok(()) };
    if own.dead {
        // Other nodes may have taken over its instances, and may already be running them.
        member.agent.end_runs(state, |_, _| true).await?;
    }
    let booted = Booted { boot: member.config.boot.clone(), previous: own.life, runs: member.agent.runs().await };
    let life = match member.log.status().leader {
        None => return Err(Failure::no_master("nobody leads")),
        Some(leader) if leader == member.id => give_life(member, member.id, booted).await?,
        Some(leader) => {
            let unknown = || Failure::no_master("the leader's address is not known yet");
            let address = member.address_of(leader).ok_or_else(unknown)?;
            let answer: Result<Result<Life, Failure>, CallError> = member
                .client
                .call_json(leader.0, address, Lane::Control, LIFE_PATH, &member.letter(booted), LIFE)
                .await;
            answer.map_err(|error| Failure::no_master(crate::chain(&error)))??
        }
    };
    tracing::info!(%life, boot = member.config.boot, "this node has started a new generation");
    Ok(())
}

/// Commits a new generation for a node. Runs on the leader.
pub(crate) async fn give_life(member: &Member, node: NodeId, booted: Booted) -> Result<Life, Failure> {
    let Booted { boot, previous, runs } = booted;
    let proposal = Proposal {
        incarnation: member.incarnation(),
        office: None,
        at: now(),
        commands: vec![Command::JoinNode { node, boot, previous, runs }],
    };
    match member.log.propose(proposal).await {
        Ok(committed) => match committed.applied.as_slice() {
            [Applied::Life(life)] => Ok(*life),
            _ => Err(Failure::failed("the boot was recorded, but no generation was assigned")),
        },
        Err(error) => Err(Failure::no_master(error.to_string())),
    }
}

/// Reports to the master each guest that has exited although the state assigns it to this node. Repeats until the
/// master acknowledges or the state changes.
pub async fn report_ends(control: Arc<ControlPlane>) {
    let member = Arc::clone(&control.member);
    let mut ends = member.agent.ends();
    let mut pending: BTreeMap<RunId, String> = BTreeMap::new();
    let mut look_at = Instant::now();
    let mut tell_at = None;
    loop {
        if Instant::now() >= look_at {
            pending.extend(member.agent.end_stranded().await);
            for run in missing(&member).await {
                pending.entry(run).or_insert_with(|| "its process is gone".into());
            }
            look_at = Instant::now() + LOOK;
            tell_at = tell_at.or((!pending.is_empty()).then(Instant::now));
        }
        if tell_at.is_some_and(|at| Instant::now() >= at) {
            let pause = tell(&control, &mut pending).await;
            tell_at = (!pending.is_empty()).then(|| Instant::now() + pause);
        }
        tokio::select! {
            end = ends.recv() => match end {
                Some((run, how)) => {
                    pending.insert(run, how);
                    tell_at = Some(Instant::now());
                }
                None => return,
            },
            () = tokio::time::sleep_until(tell_at.unwrap_or(look_at).min(look_at)) => {}
        }
    }
}

/// Returns the runs that the state assigns to this node but its hypervisors do not have.
async fn missing(member: &Member) -> Vec<RunId> {
    let given = given(member);
    if given.is_empty() || member.shutdown.refuses_guests() {
        return Vec::new();
    }
    let here = member.agent.runs().await;
    given.into_iter().filter(|run| !here.contains(run)).collect()
}

/// Returns the runs that this node's current generation owns.
fn given(member: &Member) -> BTreeSet<RunId> {
    let state = member.state();
    let Some(at) = member.life() else { return BTreeSet::new() };
    let owned = state.instances.values().filter(|instance| instance.owner == Some(at));
    owned.filter_map(|instance| instance.run).collect()
}

/// Sends the pending reports that still apply, and drops those acknowledged. Returns the delay before retrying the
/// rest.
async fn tell(control: &ControlPlane, pending: &mut BTreeMap<RunId, String>) -> Duration {
    let member = &control.member;
    let missing = missing(member).await;
    pending.retain(|run, _| missing.contains(run));
    let mut pause = TELL_AGAIN;
    for (run, how) in pending.clone() {
        match tell_one(control, Ended { run, how }).await {
            Some(Heard::Seen) => {
                pending.remove(&run);
            }
            Some(Heard::Later) => {}
            None => pause = NO_MASTER,
        }
    }
    pause
}

async fn tell_one(control: &ControlPlane, ended: Ended) -> Option<Heard> {
    let member = &control.member;
    let leader = member.log.status().leader?;
    if leader == member.id {
        let office = control.office.borrow().clone()?;
        return Some(office.failover().hear_of_end(member.id, &ended).await);
    }
    let address = member.address_of(leader)?;
    let letter = member.letter(ended);
    let answer: Result<Option<Heard>, CallError> =
        member.client.call_json(leader.0, address, Lane::Control, ENDED_PATH, &letter, HEAR).await;
    answer.ok().flatten()
}
