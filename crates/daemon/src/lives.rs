//! This node's own part in lives and runs: it reports its boot, and ends guests that are not its any more; it reports guests
//! that have ended.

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

/// How long it may take to be asked for a new life.
const LIFE: Duration = Duration::from_secs(3);
/// First pause before it is asked for again; it grows to the greatest.
const PAUSE: Duration = Duration::from_millis(50);
/// Greatest pause.
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// How long the master may take to hear of the end of a guest.
const HEAR: Duration = Duration::from_secs(3);
/// Pause before it is told again.
const TELL_AGAIN: Duration = Duration::from_secs(1);
/// Pause before that while there is no master.
const NO_MASTER: Duration = Duration::from_millis(100);
/// How often this node looks for runs of which it missed the end.
const LOOK: Duration = Duration::from_secs(5);

/// A node's report that it was booted.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Booted {
    pub boot: String,
    pub previous: Life,
    pub runs: Vec<RunId>,
}

/// Keeps this node's life in the state one of this boot that was not declared dead. Before a new life begins, every guest is
/// ended that is not this node's any more.
pub async fn report_boot(member: Arc<Member>) {
    let mut views = member.log.watch_configuration();
    let mut pause = PAUSE;
    loop {
        let state = Arc::clone(&views.borrow_and_update().state);
        // A shutdown that this daemon knows nothing of did not take place.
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
        // Until the new life is known here there is nothing else to do.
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
        // Others may have what it had, and may run it already.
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

/// Commits that a node was booted. On the leader.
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

/// Tells the master of guests that have ended although the state has them here, again and again until it has heard or the
/// state has changed.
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

/// The runs that are this node's by the state, and not by its hypervisors.
async fn missing(member: &Member) -> Vec<RunId> {
    let given = given(member);
    if given.is_empty() || member.shutdown.refuses_guests() {
        return Vec::new();
    }
    let here = member.agent.runs().await;
    given.into_iter().filter(|run| !here.contains(run)).collect()
}

/// The runs that this life of the node owns.
fn given(member: &Member) -> BTreeSet<RunId> {
    let state = member.state();
    let Some(at) = member.life() else { return BTreeSet::new() };
    let owned = state.instances.values().filter(|instance| instance.owner == Some(at));
    owned.filter_map(|instance| instance.run).collect()
}

/// Tells what is still so; what was heard is done. How long to wait before the rest is told again.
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
