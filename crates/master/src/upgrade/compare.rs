//! Finds and repairs a copy of the state that differs from the majority's (protocol, U5 to U7).
//!
//! The master only appends checkpoints. Each member then asks the voters for their hashes, judges its own state, and
//! fetches the majority's if it has to. So a master whose own state is wrong is handled like any other member, and can't
//! impose its state on the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use agent::Member;
use agent::report::{self, Reports};
use bytes::Bytes;
use consensus::{Checkpoint, StateFault, StateHash};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use model::limits::SNAPSHOT_SIZE;
use model::{Command, Happening, Level, NodeId, State};
use protocol::Failure;
use rpc::{Fault, FaultKind, Lane};

use crate::ControlPlane;
use crate::office::Office;

/// Path on the port between nodes. The request has the index of a checkpoint, the answer the state there.
pub const STATE_PATH: &str = "/state";
/// The same in pieces, from feature level 4 on. The request has the index and an offset; a short answer is the last.
pub const STATE_PIECE_PATH: &str = "/state-piece";
const PIECE_SIZE: usize = rpc::MAX_BODY / 2;

/// How often the master appends a checkpoint while the log grows.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// How often a member tries again while no majority has decided, or its state is not repaired.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a member may take to send the whole state.
const STATE_TIMEOUT: Duration = Duration::from_secs(30);

/// Every member's task: checks its state at each checkpoint, also at the last one that it applied before a restart.
pub async fn check_own_state(control: Arc<ControlPlane>) {
    let mut checkpoints = control.member.log.watch_checkpoint();
    loop {
        checkpoints.mark_unchanged();
        let settled = check(&control).await.unwrap_or_else(|error| {
            tracing::warn!(error, "this node's state is not repaired yet");
            false
        });
        tokio::select! {
            changed = checkpoints.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_INTERVAL), if !settled => {}
        }
    }
}

/// Returns whether nothing is left to do until the next checkpoint.
async fn check(control: &ControlPlane) -> Result<bool, String> {
    let member = &*control.member;
    let diverged = || match member.log.watch_fault().borrow().clone() {
        Some(StateFault::Diverged(majority)) => Some(majority),
        _ => None,
    };
    let mut undecided = false;
    if let Some(own) = report::checkpoint(member).await {
        match majority_at(member, own.index).await.map(|majority| (majority != own).then_some(majority)) {
            Some(differs) if differs == diverged() => {}
            Some(differs) => member.log.set_diverged(differs).await.map_err(|error| error.to_string())?,
            None => undecided = true,
        }
    }
    match diverged() {
        Some(majority) => repair(control, &majority).await.map(|()| true),
        None => Ok(!undecided),
    }
}

/// What a majority of the voters has at the checkpoint `index`. Does not wait for the others.
async fn majority_at(member: &Member, index: u64) -> Option<Checkpoint> {
    let status = member.log.status();
    let asked = status.voters.iter().map(|node| async move { (*node, report::ask(member, *node, index).await) });
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut reported = BTreeMap::new();
    while let Some((node, report)) = asked.next().await {
        let checkpoint = report.ok().and_then(|report| report.checkpoint).filter(|it| it.index == index);
        reported.extend(checkpoint.map(|checkpoint| (node, checkpoint)));
        if let Some(majority) = consensus::majority(&status.configurations, &reported) {
            return Some(majority.clone());
        }
    }
    None
}

async fn repair(control: &ControlPlane, majority: &Checkpoint) -> Result<(), String> {
    let member = &*control.member;
    // The master's term ends because of the fault. Its jobs must not see the state change under them.
    drop(control.office.subscribe().wait_for(Option::is_none).await);
    let mut failures = Vec::new();
    for node in member.log.status().voters.into_iter().filter(|node| *node != member.id) {
        let name = member.state().node_name(node);
        match fetch(member, node, majority).await {
            Ok(state) => {
                // Locked meanwhile: no report has the new hash without the news of the repair.
                let mut repaired = member.reporter.repaired.lock().await;
                member.log.repair(majority.index, Arc::new(state)).await.map_err(|error| error.to_string())?;
                *repaired = Some(majority.index);
                tracing::warn!(index = majority.index, from = name, "this node's state was replaced by the majority's");
                return Ok(());
            }
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }
    Err(format!("no voter has supplied the majority's state ({})", failures.join("; ")))
}

/// Gets the state at a checkpoint from a member, and accepts it only if it has the majority's hash.
async fn fetch(member: &Member, node: NodeId, majority: &Checkpoint) -> Result<State, String> {
    let json = download(member, node, majority.index).await?;
    let parsed = rpc::aside(move || {
        let state: State = serde_json::from_slice(&json)?;
        StateHash::of(&state).map(|hash| (state, hash))
    });
    let (state, hash) = parsed.await.map_err(|error| error.to_string())?;
    if hash == majority.hash { Ok(state) } else { Err("its state is not the majority's".into()) }
}

async fn download(member: &Member, node: NodeId, index: u64) -> Result<Vec<u8>, String> {
    let address = member.address_of(node).ok_or("it is not in the cluster")?;
    let call = |path, request: Result<Bytes, Fault>| async move {
        let request = request.map_err(|fault| fault.message)?;
        let answer = member.client.call(node.0, address, Lane::Bulk, path, request, STATE_TIMEOUT).await;
        answer.map_err(|error| crate::chain(&error))
    };
    if member.state().level < Level::FOURTH {
        return Ok(call(STATE_PATH, rpc::server::to_json(&member.letter(index))).await?.into());
    }
    let mut json = Vec::new();
    loop {
        let piece = call(STATE_PIECE_PATH, rpc::server::to_json(&member.letter((index, json.len())))).await?;
        json.extend_from_slice(&piece);
        SNAPSHOT_SIZE.check(json.len()).map_err(|limit| format!("its state {limit}"))?;
        if piece.len() < PIECE_SIZE {
            return Ok(json);
        }
    }
}

/// Answers [`STATE_PIECE_PATH`].
pub async fn supply_piece(member: &Member, (index, offset): (u64, usize)) -> Result<Bytes, Fault> {
    let json = supply(member, index).await?;
    Ok(json.slice(offset.min(json.len())..offset.saturating_add(PIECE_SIZE).min(json.len())))
}

/// Answers [`STATE_PATH`].
pub async fn supply(member: &Member, index: u64) -> Result<Bytes, Fault> {
    let view = member.log.watch_checkpoint().borrow().clone().filter(|view| view.index == index);
    let view = view.ok_or_else(|| Fault::new(FaultKind::Conflict, format!("it has no checkpoint at index {index}")))?;
    rpc::aside(move || rpc::server::to_json(&view.state)).await
}

impl Office {
    /// Appends a checkpoint now and then. An idle cluster whose states agree gets none.
    pub(crate) async fn compare_states_periodically(&self) {
        let mut agreed_at = None;
        loop {
            tokio::time::sleep(CHECKPOINT_INTERVAL).await;
            if agreed_at == Some(self.log().view().index) {
                continue;
            }
            match self.compare_states().await {
                Ok((index, reports)) => {
                    let own = report::checkpoint(&self.member).await;
                    let mut hashed = reports.values().flatten().filter(|report| report.checkpoint.is_some());
                    agreed_at = hashed.all(|report| report.checkpoint == own).then_some(index);
                }
                Err(failure) => tracing::info!(%failure, "states were not compared"),
            }
        }
    }

    /// Appends a checkpoint, and returns its index and what the members report of it. Repairs that they report go into the
    /// history.
    pub(crate) async fn compare_states(&self) -> Result<(u64, Reports), Failure> {
        let index = self.commit_entry(Vec::new()).await?.index;
        let reports = report::collect(&self.member, index).await;
        let state = self.member.state();
        let repair = |(node, report): (&NodeId, &Result<report::Report, String>)| {
            Some(Happening::StateRepaired { node: *node, index: report.as_ref().ok()?.repaired? })
        };
        let is_new = |what: &Happening| what.since() <= state.level && state.history.iter().all(|it| it.what != *what);
        let notes = reports.iter().filter_map(repair).filter(is_new).map(|what| Command::Note(Box::new(what)));
        let notes: Vec<Command> = notes.collect();
        if !notes.is_empty() {
            self.submit(notes).await?;
        }
        Ok((index, reports))
    }
}
