//! The state machine: applies committed proposals to [`model::State`] and publishes the result.

use std::cmp::Ordering;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, PoisonError};

use futures::{Stream, TryStreamExt as _};
use model::{Applied, Command, Level, Proposal, Rejection, State};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::{AsyncRuntime, EntryPayload, OptionalSend};
use tokio::sync::watch;

use crate::checkpoint::{RepairError, StateFault};
use crate::log::View;
use crate::recover::replay;
use crate::store::{SavedSnapshot, Store};
use crate::types::{LogId, Request, Response, SnapshotMeta, StoredMembership, Types, configures};

/// The state and where in the log it stands. Only the last snapshot of it is on disk: at start the log is applied again.
pub(crate) struct Machine<Rt> {
    store: Store,
    /// Owner of the state.
    view: watch::Sender<View>,
    /// The view after the last batch that was not only about jobs.
    configuration: watch::Sender<View>,
    /// The view at the newest checkpoint.
    checkpoint: watch::Sender<Option<View>>,
    /// Where in the log that checkpoint is, and the members there.
    at_checkpoint: (Option<LogId>, StoredMembership),
    /// A snapshot that was signed and is not written yet. While entries are signed no other snapshot is made.
    signed: watch::Sender<Option<SavedSnapshot>>,
    /// Set by an entry that this build can't apply. It and all later ones are skipped, so `last` stays before it.
    halted: bool,
    last: Option<LogId>,
    membership: StoredMembership,
    kept: Kept,
    runtime: PhantomData<fn() -> Rt>,
}

/// The snapshot that is on disk. A leader asks for it again and again while a member that needs it is away.
#[derive(Clone)]
struct Kept(Arc<Mutex<Option<SavedSnapshot>>>);

impl Kept {
    fn get(&self) -> Option<SavedSnapshot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Writes a snapshot, unless the one that is kept `stays`. Decided and queued under one lock: a builder runs beside the
    /// state machine, and must not overwrite what was installed or repaired meanwhile.
    async fn save(&self, store: &Store, snapshot: &SavedSnapshot, stays: fn(Ordering) -> bool) -> io::Result<()> {
        let written = {
            let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if kept.as_ref().is_some_and(|kept| stays(kept.last.cmp(&snapshot.last))) {
                return Ok(());
            }
            *kept = Some(snapshot.clone());
            store.write_snapshot(snapshot.clone())
        };
        written.await
    }
}

/// A view of the state that a snapshot is made from.
pub(crate) struct Builder<Rt> {
    store: Store,
    snapshot: SavedSnapshot,
    kept: Kept,
    runtime: PhantomData<fn() -> Rt>,
}

impl<Rt: AsyncRuntime> Machine<Rt> {
    /// The state as of the last snapshot.
    pub(crate) fn restore(store: Store) -> io::Result<Self> {
        let saved = store.read_snapshot()?;
        let machine = Self {
            store,
            view: watch::Sender::new(View::default()),
            configuration: watch::Sender::new(View::default()),
            checkpoint: watch::Sender::new(None),
            at_checkpoint: Default::default(),
            signed: watch::Sender::new(None),
            halted: false,
            last: None,
            membership: StoredMembership::default(),
            kept: Kept(Arc::new(Mutex::new(saved.clone()))),
            runtime: PhantomData,
        };
        Ok(machine.replaced_by(saved.unwrap_or_default()))
    }

    fn replaced_by(mut self, saved: SavedSnapshot) -> Self {
        self.replace(saved);
        self
    }

    fn replace(&mut self, saved: SavedSnapshot) {
        let SavedSnapshot { last, membership, mut state } = saved;
        if state.signed.signature.is_some() {
            Arc::make_mut(&mut state).signed.signature = None;
        }
        self.last = last;
        self.membership = membership;
        self.store.saw_level(state.level);
        let view = view(last, state);
        self.view.send_replace(view.clone());
        self.configuration.send_replace(view);
    }

    /// Follows the state.
    pub(crate) fn watch(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    /// Follows the state, but for its jobs.
    pub(crate) fn watch_configuration(&self) -> watch::Receiver<View> {
        self.configuration.subscribe()
    }

    /// Follows the state at checkpoints.
    pub(crate) fn watch_checkpoint(&self) -> watch::Receiver<Option<View>> {
        self.checkpoint.subscribe()
    }

    /// Follows the signed snapshot that waits to be written.
    pub(crate) fn watch_signed(&self) -> watch::Receiver<Option<SavedSnapshot>> {
        self.signed.subscribe()
    }

    /// See [`crate::Log::repair`].
    pub(crate) async fn repair(&mut self, index: u64, state: Arc<State>) -> Result<(), RepairError> {
        let applied = self.view.borrow().index;
        let later = if index < applied { self.store.entries(index + 1..applied + 1)? } else { Vec::new() };
        if self.halted || index + later.len() as u64 != applied {
            return Err(RepairError::Entries { index, applied });
        }
        let (repaired, _, _) = replay(Arc::clone(&state), self.membership.clone(), &later);
        self.install(SavedSnapshot { state: Arc::new(repaired), ..self.saved() }).await?;
        // A later checkpoint was taken of the wrong state.
        self.checkpoint.send_modify(|checkpoint| {
            *checkpoint = checkpoint.take().filter(|view| view.index == index).map(|view| View { state, ..view });
        });
        Ok(self.store.set_diverged(None).await?)
    }

    async fn install(&mut self, saved: SavedSnapshot) -> io::Result<()> {
        self.store.stamp(saved.state.level).await?;
        self.kept.save(&self.store, &saved, |_| false).await?;
        self.replace(saved);
        self.follow_incarnation().await
    }

    fn saved(&self) -> SavedSnapshot {
        SavedSnapshot {
            last: self.last,
            membership: self.membership.clone(),
            state: Arc::clone(&self.view.borrow().state),
        }
    }

    /// Follows the state into a new incarnation (`init`, forced recovery). Durable before anybody is told about the
    /// entry that did it, so that this node never again speaks in an older one.
    async fn follow_incarnation(&self) -> io::Result<()> {
        let incarnation = self.view.borrow().state.incarnation;
        if incarnation.n > self.store.incarnation().n {
            self.store.set_incarnation(incarnation).await?;
        }
        Ok(())
    }
}

/// Applies the log entry at `index`.
///
/// # Errors
/// A newer version wrote it; the state is unchanged.
pub(crate) fn apply_request(
    state: &mut State,
    index: u64,
    request: &Request,
) -> Result<Result<Vec<Applied>, Rejection>, StateFault> {
    // First, or a forged entry that can't be parsed would stop this member.
    if let Err(rejection) = crate::signing::admit(state, request.json()) {
        return Ok(Err(rejection));
    }
    let proposal = request.proposal();
    let proposal = proposal.map_err(|error| StateFault::Newer(format!("can't parse log entry {index}: {error}")))?;
    for command in &proposal.commands {
        if let Command::SetLevel { level, .. } = command
            && *level > Level::MAX
        {
            return Err(StateFault::Newer(format!("log entry {index} raises the feature level to {level}")));
        }
    }
    Ok(state.apply(proposal))
}

/// The snapshot of the state at the last checkpoint, if this proposal has its signature.
fn signed_snapshot(
    proposal: &Proposal,
    checkpoint: Option<&View>,
    (last, membership): &(Option<LogId>, StoredMembership),
) -> Option<SavedSnapshot> {
    let [Command::SignSnapshot { index, signature }] = proposal.commands.as_slice() else { return None };
    let mut state = Arc::clone(&checkpoint.filter(|view| view.index == *index)?.state);
    Arc::make_mut(&mut state).signed.signature = Some(signature.clone());
    Some(SavedSnapshot { last: *last, membership: membership.clone(), state })
}

pub(crate) fn view(last: Option<LogId>, state: Arc<State>) -> View {
    View { index: last.map_or(0, |id| id.index), term: last.map_or(0, |id| id.committed_leader_id().term), state }
}

impl<Rt: AsyncRuntime> RaftStateMachine<Types<Rt>> for Machine<Rt> {
    type SnapshotData = Arc<State>;
    type SnapshotBuilder = Builder<Rt>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types<Rt>>>> + Unpin + OptionalSend,
    {
        let batch: Vec<_> = entries.try_collect().await?;
        let mut answers = Vec::with_capacity(batch.len());
        let configured = batch.iter().any(|(entry, _)| configures(entry));
        self.view.send_modify(|view| {
            for (entry, responder) in batch {
                let mut is_checkpoint = false;
                let outcome = match entry.payload {
                    _ if self.halted => None,
                    EntryPayload::Blank => Some(Ok(Vec::new())),
                    EntryPayload::Normal(request) => {
                        let applied = apply_request(Arc::make_mut(&mut view.state), entry.log_id.index, &request);
                        if let (Ok(Ok(_)), Ok(proposal)) = (&applied, request.proposal()) {
                            is_checkpoint = proposal.commands.is_empty();
                            if let Some(snapshot) =
                                signed_snapshot(proposal, self.checkpoint.borrow().as_ref(), &self.at_checkpoint)
                            {
                                self.signed.send_replace(Some(snapshot));
                            }
                        }
                        applied.map_err(|fault| self.store.raise_fault(fault)).ok()
                    }
                    EntryPayload::Membership(membership) => {
                        self.membership = StoredMembership::new(Some(entry.log_id), membership);
                        Some(Ok(Vec::new()))
                    }
                };
                self.halted = outcome.is_none();
                if !self.halted {
                    self.last = Some(entry.log_id);
                    view.index = entry.log_id.index;
                    view.term = entry.log_id.committed_leader_id().term;
                }
                if is_checkpoint {
                    self.at_checkpoint = (self.last, self.membership.clone());
                    self.checkpoint.send_replace(Some(view.clone()));
                }
                answers.extend(responder.map(|responder| (responder, Response(outcome))));
            }
        });
        if configured {
            let view = self.view.borrow().clone();
            self.configuration.send_replace(view);
        }
        let level = self.view.borrow().state.level;
        self.store.stamp(level).await?;
        self.store.saw_level(level);
        self.follow_incarnation().await?;
        // After publishing: who is answered reads his own change.
        for (responder, response) in answers {
            responder.send(response);
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder<Rt>> {
        if self.view.borrow().state.is_authenticated() && !force {
            let snapshot = self.signed.send_replace(None)?;
            return Some(Builder { snapshot, ..self.get_snapshot_builder().await });
        }
        // The entries that were skipped must stay in the log, for the newer version to apply.
        if self.halted && !force { None } else { Some(self.get_snapshot_builder().await) }
    }

    async fn get_snapshot_builder(&mut self) -> Builder<Rt> {
        Builder { store: self.store.clone(), snapshot: self.saved(), kept: self.kept.clone(), runtime: PhantomData }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, state: Arc<State>) -> io::Result<()> {
        self.install(SavedSnapshot { last: meta.last_log_id, membership: meta.last_membership.clone(), state }).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types<Rt>, Arc<State>>>> {
        Ok(self.kept.get().map(snapshot::<Rt>))
    }
}

impl<Rt: AsyncRuntime> RaftSnapshotBuilder<Types<Rt>> for Builder<Rt> {
    type SnapshotData = Arc<State>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types<Rt>, Arc<State>>> {
        self.kept.save(&self.store, &self.snapshot, Ordering::is_ge).await?;
        Ok(snapshot::<Rt>(self.snapshot.clone()))
    }
}

fn snapshot<Rt: AsyncRuntime>(saved: SavedSnapshot) -> SnapshotOf<Types<Rt>, Arc<State>> {
    SnapshotOf::<Types<Rt>, Arc<State>> {
        meta: SnapshotMeta { last_log_id: saved.last, last_membership: saved.membership },
        snapshot: saved.state,
    }
}
