//! The task that owns a replica's engine: it feeds it events and executes its effects.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use model::{Incarnation, NodeGeneration, RunId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::unconstrained;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Sleep, sleep, sleep_until};

use super::chain::Chain;
use super::link::{LINGER_TIMEOUT, Link, LinkError, LinkEvent, Port, Token};
use super::network::{Incoming, move_here};
use super::observer::{Attached, Observation, Observer};
use super::pacing::Pacing;
use super::progress::Progress;
use super::report::{Counters, Report, ResyncMeter};
use super::{DriverContext, authority};
use crate::backing::{Backing, BackingError, BootFile};
use crate::engine::{
    BootChange, BootRecord, Conn, Effect, Event, GuestOp, GuestReply, GuestRequest, Io, IoFailed, IoId, IoResult,
    MarkRecord, Micros, Notice, OpenParams, Replica, RequestId, StoreKind, WritePosition,
};
use crate::wire::{Content, Digest};

/// The capacity that the list of effects keeps between steps.
const USUAL_EFFECTS: usize = 64;
/// Delay before a write that has found no space is repeated.
const NO_SPACE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A message to the actor. A reply is dropped if the requester is gone.
pub(super) enum Message {
    /// An event for the engine.
    Event(Event),
    /// A guest's request.
    Guest(RunId, GuestOp, oneshot::Sender<GuestReply>),
    /// An incoming connection.
    Incoming(Box<Incoming>),
    /// Requests a status report.
    Report(oneshot::Sender<Report>),
    /// Grows the backing to this many bytes.
    Grow(u64, oneshot::Sender<Result<(), BackingError>>),
    /// Requests the backing, for inspection.
    Backing(oneshot::Sender<Backing>),
    /// Requests the backing, provided that it has all data that the run may read.
    BackingIfUpToDate(RunId, oneshot::Sender<Option<Backing>>),
    /// Replaces the observer.
    Observe(Weak<dyn Observer>, oneshot::Sender<()>),
    /// Requests the primary's write position.
    Position(oneshot::Sender<Option<WritePosition>>),
    /// Stops the actor.
    Close,
}

/// The replica's files.
pub(super) struct Files {
    pub backing: Backing,
    pub boot: BootFile,
    /// Disk size in bytes, shared with the driver's handles.
    pub size: Arc<AtomicU64>,
}

/// An operation on the backing that is repeated if it finds no space.
#[derive(Clone)]
enum Work {
    Data(Io),
    Marks(Vec<(u8, MarkRecord)>),
}

/// The completion of an asynchronous operation.
enum Completion {
    Event(Event),
    /// The lease, which had expired, was renewed.
    Renewed,
    /// A write has found no space.
    NoSpace(IoId, Work),
    Grown(u64, Result<(), BackingError>, oneshot::Sender<Result<(), BackingError>>),
}

/// Why an actor stopped unexpectedly.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("cannot write its boot-scoped file")]
    BootFile(#[from] BackingError),
    #[error("one of its tasks stopped after an internal error")]
    Task(#[from] JoinError),
}

pub(super) struct Actor {
    context: DriverContext,
    replica: Replica,
    /// The lease validity last reported to the engine.
    leased: bool,
    /// Whether `running` waits for a renewal. The renewals of a valid lease do not wake this thread.
    awaits_lease: bool,
    files: Files,
    /// A copy of the boot file's bitmaps and flags. The engine replays them on opening.
    boot: BootRecord,
    incarnation: Incarnation,
    origin: Instant,
    /// The timer of the tick that the engine has requested.
    wake: Option<Pin<Box<Sleep>>>,
    out: Vec<Effect>,
    running: FuturesUnordered<BoxFuture<'static, Completion>>,
    links: BTreeMap<Conn, Link>,
    conns: BTreeMap<Token, Conn>,
    connections: JoinSet<()>,
    proposals: JoinSet<Event>,
    link_events: mpsc::UnboundedSender<(Token, LinkEvent)>,
    /// The unanswered requests with their times of arrival, oldest first.
    guests: BTreeMap<RequestId, (Instant, oneshot::Sender<GuestReply>)>,
    last_id: u64,
    counters: Counters,
    resyncs: ResyncMeter,
    pacing: Pacing,
    observer: Attached,
}

impl Actor {
    /// Opens the replica and runs it until it is closed and all I/O has completed.
    pub async fn run(
        context: DriverContext,
        opening: OpenParams,
        files: Files,
        mut inbox: mpsc::UnboundedReceiver<Message>,
    ) -> Result<(), Fault> {
        let (link_events, mut reports) = mpsc::unbounded_channel();
        let mut out = Vec::new();
        let replica = Replica::open(opening, Micros(0), &mut out);
        let mut actor = Self {
            pacing: Pacing::new(context.pacer.clone()),
            context,
            replica,
            // The engine's initial assumption.
            leased: true,
            awaits_lease: false,
            files,
            boot: BootRecord::default(),
            incarnation: Incarnation::default(),
            origin: Instant::now(),
            wake: None,
            out,
            running: FuturesUnordered::new(),
            links: BTreeMap::new(),
            conns: BTreeMap::new(),
            connections: JoinSet::new(),
            proposals: JoinSet::new(),
            link_events,
            guests: BTreeMap::new(),
            last_id: 0,
            counters: Counters::default(),
            resyncs: ResyncMeter::default(),
            observer: Attached::default(),
        };
        actor.execute()?;
        // The number of events that can be ready at once is limited by the requests in flight.
        unconstrained(poll_fn(|context| actor.poll_events(context, &mut inbox, &mut reports))).await?;
        // Let the last frames go out. Waiting guests get no reply: they repeat their requests wherever the disk is
        // served next.
        actor.links.clear();
        actor.proposals.abort_all();
        let closing = async { while actor.connections.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(LINGER_TIMEOUT, closing).await;
        // Keep the backing locked until its I/O has drained.
        let backing = actor.files.backing.clone();
        drop(actor);
        backing.drained().await;
        Ok(())
    }

    /// Handles all events that are ready, so that their I/O, frames and replies go out together. Is ready once the
    /// replica is closed.
    fn poll_events(
        &mut self,
        context: &mut Context<'_>,
        inbox: &mut mpsc::UnboundedReceiver<Message>,
        link_events: &mut mpsc::UnboundedReceiver<(Token, LinkEvent)>,
    ) -> Poll<Result<(), Fault>> {
        while let Poll::Ready(message) = inbox.poll_recv(context) {
            match message {
                None | Some(Message::Close) => return Poll::Ready(Ok(())),
                Some(message) => self.handle_message(message)?,
            }
        }
        while let Poll::Ready(Some((token, event))) = link_events.poll_recv(context) {
            self.handle_link_event(token, event)?;
        }
        // Any event can add to these sources, so all of them are polled after the last one.
        loop {
            if let Poll::Ready(Some(ended)) = self.running.poll_next_unpin(context) {
                self.handle_completion(ended)?;
            } else if let Poll::Ready(Some(outcome)) = self.proposals.poll_join_next(context) {
                self.step(outcome?)?;
            } else if let Poll::Ready(Some(ended)) = self.connections.poll_join_next(context) {
                ended?;
            } else if self.wake.take_if(|timer| timer.as_mut().poll(context).is_ready()).is_some() {
                self.step(Event::Tick)?;
                if self.resyncs.is_due(Instant::now()) {
                    self.resyncs.sample(Instant::now(), &self.replica.status());
                }
            } else {
                return Poll::Pending;
            }
        }
    }

    fn handle_message(&mut self, message: Message) -> Result<(), Fault> {
        match message {
            Message::Event(event) => {
                match &event {
                    Event::View(view) | Event::Promote(view) => {
                        self.incarnation = view.inc;
                        self.files.boot.map();
                        if view.level >= model::Level::LARGE_DISKS {
                            self.files.boot.use_groups();
                        }
                    }
                    Event::Generation(generation) => self.context.generation = *generation,
                    Event::Resume(_) => self.progress(|progress| progress.quiesced = None),
                    _ => {}
                }
                self.step(event)
            }
            Message::Guest(run, op, reply) => {
                match &op {
                    GuestOp::Write { data, .. } => self.observer.report(Observation::GuestWrite(data.len() as u64)),
                    GuestOp::Zero { range, .. } => self.observer.report(Observation::GuestWrite(range.len)),
                    GuestOp::Read(_) | GuestOp::Flush => {}
                }
                let id = RequestId(self.next_id());
                self.guests.insert(id, (Instant::now(), reply));
                self.step(Event::Guest(GuestRequest { id, run, op }))
            }
            Message::Incoming(mut incoming) => {
                if let Err(error) = move_here(&mut incoming.stream) {
                    tracing::warn!(disk = %self.context.disk, %error, "dropped a replication connection");
                    return Ok(());
                }
                let Incoming { stream, hello } = *incoming;
                let conn = Conn::In(self.next_id());
                let port = self.link(conn);
                self.connections.spawn(port.serve(stream));
                self.step(Event::Accepted(conn, hello))
            }
            Message::Report(responder) => {
                let (now, status) = (Instant::now(), self.replica.status());
                self.resyncs.sample(now, &status);
                let linked = self.links.keys().any(|conn| matches!(conn, Conn::In(_)));
                let resyncs = self.resyncs.report(now);
                let failure = status.failed.then(|| self.cause_of_failure());
                let counters = self.counters;
                // Nobody waits for the requests of a hypervisor that has exited.
                let awaited = self.guests.values().find(|(_, reply)| !reply.is_closed());
                let oldest_request = awaited.map_or(Duration::ZERO, |(arrived, _)| now - *arrived);
                let _ = responder.send(Report { status, oldest_request, failure, linked, counters, resyncs });
                Ok(())
            }
            Message::Backing(responder) => {
                let _ = responder.send(self.files.backing.clone());
                Ok(())
            }
            Message::BackingIfUpToDate(run, responder) => {
                self.check_lease()?;
                let _ = responder.send(self.replica.is_up_to_date_for(run).then(|| self.files.backing.clone()));
                Ok(())
            }
            Message::Grow(size, responder) => {
                let backing = self.files.backing.clone();
                let grow = async move { Completion::Grown(size, backing.grow(size).await, responder) };
                self.running.push(Box::pin(grow));
                Ok(())
            }
            Message::Observe(observer, responder) => {
                self.observer = Attached::new(self.context.disk, observer);
                let _ = responder.send(());
                Ok(())
            }
            Message::Position(responder) => {
                let _ = responder.send(self.replica.write_position());
                Ok(())
            }
            Message::Close => Ok(()),
        }
    }

    fn cause_of_failure(&self) -> String {
        match &*self.files.backing.failure().borrow() {
            Some(failure) => failure.to_string(),
            None if self.context.progress.borrow().full => "its storage is full".to_owned(),
            None => "an I/O has timed out, or a read has failed".to_owned(),
        }
    }

    fn handle_completion(&mut self, ended: Completion) -> Result<(), Fault> {
        match ended {
            Completion::Event(event) => self.step(event),
            Completion::Renewed => {
                self.awaits_lease = false;
                self.check_lease()
            }
            Completion::NoSpace(id, work) => {
                if !self.context.progress.borrow().full {
                    tracing::error!(disk = %self.context.disk, "a replica has run out of space, and waits for more");
                    self.progress(|progress| progress.full = true);
                }
                let backing = self.files.backing.clone();
                self.running.push(Box::pin(sleep(NO_SPACE_RETRY_DELAY).then(move |()| execute(backing, id, work))));
                self.step(Event::NoSpace(id))
            }
            Completion::Grown(size, result, responder) => {
                if result.is_ok() {
                    self.files.size.fetch_max(size, Ordering::Relaxed);
                    self.step(Event::Grown(size))?;
                }
                let _ = responder.send(result);
                Ok(())
            }
        }
    }

    fn handle_link_event(&mut self, token: Token, link_event: LinkEvent) -> Result<(), Fault> {
        // Ignore late events from a closed connection.
        let Some(conn) = self.conns.get(&token).copied() else { return Ok(()) };
        match link_event {
            LinkEvent::Open => self.step(Event::Connected(conn)),
            LinkEvent::Frame(frame, permit) => {
                self.counters.received += permit.num_permits() as u64;
                // The permit is held until the frame is processed.
                self.step(Event::Received(conn, frame))
            }
            LinkEvent::Lost(error) => self.handle_link_lost(conn, &error),
        }
    }

    fn handle_link_lost(&mut self, conn: Conn, error: &LinkError) -> Result<(), Fault> {
        tracing::debug!(disk = %self.context.disk, ?conn, error = %Chain(error), "replication connection lost");
        self.unlink(conn);
        self.step(Event::Disconnected(conn))
    }

    fn step(&mut self, event: Event) -> Result<(), Fault> {
        // Check the lease before every event. A read's completion thus sees a check made after the data was fetched,
        // however long the process was paused in between (R2).
        self.check_lease()?;
        self.deliver(event)
    }

    fn check_lease(&mut self) -> Result<(), Fault> {
        let holds = self.context.lease.is_valid();
        if !holds && !std::mem::replace(&mut self.awaits_lease, true) {
            let lease = self.context.lease.clone();
            self.running.push(Box::pin(lease.valid().map(|()| Completion::Renewed)));
        }
        if std::mem::replace(&mut self.leased, holds) == holds {
            return Ok(());
        }
        self.deliver(Event::Lease(holds))
    }

    fn deliver(&mut self, event: Event) -> Result<(), Fault> {
        let now = self.now();
        self.pacing.step(&mut self.replica, now, event, &mut self.out);
        self.execute()
    }

    /// Executes the engine's pending effects in order.
    fn execute(&mut self) -> Result<(), Fault> {
        let mut lost = Vec::new();
        // Flags that declare a record complete are written last. A process killed mid-step then claims too little,
        // which costs a longer resync, and never too much.
        let mut owned = BTreeSet::new();
        let mut complete = false;
        let mut effects = std::mem::take(&mut self.out);
        for effect in effects.drain(..) {
            match effect {
                Effect::Io(id, io) => {
                    match &io {
                        Io::Read(range) | Io::Digest(range) => self.counters.read += range.len,
                        Io::Write { content: Content::Data(data), .. }
                        | Io::Copy { content: Content::Data(data), .. } => self.counters.written += data.len() as u64,
                        // Zeroes are written as holes.
                        Io::Write { .. } | Io::Copy { .. } => {}
                        Io::Sync | Io::Seek(_) | Io::KeepDigest(..) | Io::KeepZeroes(..) | Io::KeptDigest(_) => {}
                    }
                    self.run_data_io(id, io);
                }
                Effect::Cut(id, snapshot, keeps) => {
                    let cut = self.files.backing.cut(snapshot, keeps);
                    self.run_io(async move { Event::IoDone(id, stored(cut).await) });
                }
                Effect::Track(range) => self.files.backing.track(range),
                Effect::Store(id, kind) => {
                    let backing = self.files.backing.clone();
                    match kind {
                        StoreKind::Superblock(superblock) => {
                            let starts = self.context.starts.clone();
                            let unwritten = superblock.clean.then(|| self.replica.unwritten().clone());
                            self.run_io(async move {
                                if let Some(unwritten) = unwritten {
                                    backing.store_unwritten(&superblock, unwritten).await;
                                }
                                let result = stored(backing.store_superblock(&superblock)).await;
                                if result.is_ok() {
                                    starts.publish(&superblock);
                                }
                                Event::IoDone(id, result)
                            });
                        }
                        StoreKind::Activity(activity) => self
                            .run_io(async move { Event::IoDone(id, stored(backing.store_activity(activity)).await) }),
                        StoreKind::Marks => {
                            let marks = self.boot.marks.iter().map(|(slot, it)| (*slot, it.clone())).collect();
                            self.run_work(id, Work::Marks(marks));
                        }
                    }
                }
                Effect::Boot(change @ (BootChange::Window(..) | BootChange::Applied(..))) => {
                    self.files.boot.change(&change)?
                }
                Effect::Boot(change) => {
                    self.boot.change(&change);
                    match change {
                        BootChange::Valid(true) => complete = true,
                        BootChange::Marks(slot, Some(_)) => {
                            self.files.boot.change(&BootChange::Marks(slot, None))?;
                            owned.insert(slot);
                        }
                        change => self.files.boot.change(&change)?,
                    }
                }
                Effect::Open { conn, node, .. } => {
                    let port = self.link(conn);
                    let connector = self.context.connector.clone();
                    let moved = connector.address_changed(node, self.context.authority.watch_disk(self.context.disk));
                    self.connections.spawn(port.connect_and_serve(async move { connector.connect(node).await }, moved));
                }
                Effect::Send(conn, frame) => {
                    let Some(link) = self.links.get(&conn) else { continue };
                    match link.send(&frame) {
                        Ok(len) => self.counters.sent += len as u64,
                        Err(error) => lost.push((conn, error)),
                    }
                }
                Effect::Close(conn) => self.unlink(conn),
                Effect::Propose { id, epoch, ver, command } => {
                    let by = NodeGeneration { node: self.context.node, generation: self.context.generation };
                    let command = authority::command(self.context.disk, by, epoch, ver, command);
                    let (authority, incarnation) = (self.context.authority.clone(), self.incarnation);
                    let propose = async move { Event::Proposed(id, authority.propose(incarnation, command).await) };
                    self.proposals.spawn_on(propose, &self.context.authority_runtime);
                }
                Effect::Reply(id, reply) => {
                    if let Some((_, guest)) = self.guests.remove(&id) {
                        self.observer.reply(guest, reply);
                    }
                }
                Effect::Wake(when) => {
                    self.wake = Some(Box::pin(sleep_until((self.origin + Duration::from_micros(when.0)).into())));
                }
                Effect::Notify(notice) => {
                    tracing::info!(disk = %self.context.disk, ?notice, "replica");
                    if notice == Notice::BackingFailed {
                        self.observer.report(Observation::Failed);
                    }
                    self.progress(|progress| progress.apply_notice(&notice));
                }
            }
        }
        effects.shrink_to(USUAL_EFFECTS);
        self.out = effects;
        for slot in owned {
            if let Some(marks) = self.boot.marks.get(&slot) {
                self.files.boot.set_marks_owner(slot, marks.rid, marks.since)?;
            }
        }
        if complete && self.boot.valid {
            self.files.boot.change(&BootChange::Valid(true))?;
        }
        for (conn, error) in lost {
            // Handling an earlier lost connection may have closed this one.
            if self.links.contains_key(&conn) {
                self.handle_link_lost(conn, &error)?;
            }
        }
        Ok(())
    }

    fn run_data_io(&mut self, id: IoId, io: Io) {
        let Some(report) = self.observer.before(&io, &self.files.backing, &|| self.replica.replicated_write(id)) else {
            return self.run_work(id, Work::Data(io));
        };
        // To the engine both are one I/O, so a promotion's drain waits for the report too (F9).
        let backing = self.files.backing.clone();
        self.running.push(Box::pin(report.then(move |()| execute(backing, id, Work::Data(io)))));
    }

    fn run_work(&mut self, id: IoId, work: Work) {
        self.running.push(Box::pin(execute(self.files.backing.clone(), id, work)));
    }

    fn run_io(&mut self, io: impl Future<Output = Event> + Send + 'static) {
        self.running.push(Box::pin(async { Completion::Event(io.await) }));
    }

    fn link(&mut self, conn: Conn) -> Port {
        let token = Token(self.next_id());
        let (link, port) = Link::new(token, self.link_events.clone());
        self.unlink(conn);
        self.links.insert(conn, link);
        self.conns.insert(token, conn);
        port
    }

    fn unlink(&mut self, conn: Conn) {
        if let Some(link) = self.links.remove(&conn) {
            self.conns.remove(&link.token);
        }
    }

    fn progress(&self, change: impl FnOnce(&mut Progress)) {
        self.context.progress.send_modify(change);
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn now(&self) -> Micros {
        Micros(self.origin.elapsed().as_micros() as u64)
    }
}

async fn execute(backing: Backing, id: IoId, work: Work) -> Completion {
    let result = match work.clone() {
        Work::Data(io) => execute_io(&backing, io).await,
        Work::Marks(marks) => backing.store_marks(marks).await.map(|()| None),
    };
    match result {
        Err(BackingError::NoSpace) => Completion::NoSpace(id, work),
        result => Completion::Event(Event::IoDone(id, to_io_result(result).await)),
    }
}

async fn execute_io(backing: &Backing, io: Io) -> Result<Option<Content>, BackingError> {
    let as_content = |digest: Digest| Content::Data(Bytes::copy_from_slice(&digest));
    match io {
        Io::Read(range) => backing.read(range).await.map(Some),
        Io::Digest(range) => backing.digest(range).await.map(as_content).map(Some),
        Io::KeepDigest(extent, digest) => Ok(backing.keep_digest(extent, digest).await.then(|| as_content(digest))),
        Io::KeptDigest(extent) => Ok(backing.kept_digest(extent).await.map(as_content)),
        Io::KeepZeroes(range, extent) => Ok(backing.keep_zeroes(range, extent).await.then_some(Content::Zeroes)),
        Io::Seek(range) => backing.hole(range).await.map(|len| Some(Content::Data(len.to_le_bytes().to_vec().into()))),
        Io::Write { range, content, fua } => backing.write(range, content, fua).await.map(|()| None),
        Io::Copy { range, content, restores: true } => backing.restore(range, content).await.map(|()| None),
        Io::Copy { range, content, restores: false } => backing.write_copy(range, content).await.map(|()| None),
        Io::Sync => backing.sync().await.map(|()| None),
    }
}

async fn stored(store: impl Future<Output = Result<(), BackingError>>) -> IoResult {
    to_io_result(store.await.map(|()| None)).await
}

async fn to_io_result(result: Result<Option<Content>, BackingError>) -> IoResult {
    match result {
        Ok(content) => Ok(content),
        // The process is shutting down, which says nothing about the device. Reporting a failure would make a primary
        // outdate its own replica.
        Err(BackingError::ShuttingDown) => std::future::pending().await,
        Err(error) => {
            tracing::error!(error = %Chain(&error), "replica I/O failed");
            Err(IoFailed)
        }
    }
}
