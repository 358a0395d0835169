//! Disks that are in use while they are still being filled from a source (protocol, section 22).
//!
//! All of this lies above the engine. Fills and the fill map are ordinary writes of the guest's run, so whatever keeps
//! the guest's writes through a takeover keeps them too.
//!
//! Each open replica has a task. While its node is the primary of a disk that is being filled, it runs one [`Session`],
//! publishes it to the run's devices, copies in the background, and reports the progress.
//!
//! # Invariants
//! - A disk has at most one session on a node, and none that outlives its replica, epoch or generation.
//! - A request of the guest reaches the mirror only if the bits of all its chunks, or else of its sectors, are durable.

mod device;
mod map;
mod patches;
mod session;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) use device::wrap;
use model::fill::{FillProgress, PATCHES_BYTES};
use model::rewind::{ReplicaEvent, ReplicasReport};
use model::{Command, DiskId, Epoch, NodeGeneration, RunId, State};
use nbd::device::{Device, IoRefusal};
pub use source::source_socket;
use tokio::time::{Instant, sleep};

use self::map::Place;
use self::session::{Parts, Session};
use self::source::{Export, NbdSource};
use super::cuts::until;
use super::{Shared, views};
use crate::engine::Outcome;

/// Polling interval while the disk and its map are being promoted.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Shortest time between two reports, each of which is a Raft entry; and between two that only say how much is left.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The sessions of a node.
pub(super) type Sessions = BTreeMap<(DiskId, RunId), Arc<Session>>;

/// The role in which this node must fill a disk.
#[derive(Clone, Copy, PartialEq)]
struct Due {
    by: NodeGeneration,
    epoch: Epoch,
    run: RunId,
    map: DiskId,
}

fn due(shared: &Shared, state: &State, disk: DiskId) -> Option<Due> {
    let (_, mirror) = views::find(state, disk)?;
    let (map, by) = (mirror.fill.as_ref()?.map, shared.me(state)?);
    Some(Due { by, epoch: mirror.epoch, run: views::run_of(mirror, by)?, map })
}

/// Returns `None` unless the disk is being filled, and both it and its map are open here.
fn parts(shared: &Shared, state: &State, disk: DiskId, run: RunId) -> Option<Parts> {
    let (instance, mirror) = views::find(state, disk)?;
    let fill = mirror.fill.as_ref()?;
    let open = |disk| -> Option<Arc<dyn Device>> {
        let slot = shared.slot(disk)?;
        Some(shared.mirror_device(disk, slot.driver.clone(), &slot.current_driver()?, run))
    };
    let (data, patches) = (open(disk)?, Place { device: open(fill.map)?, offset: fill.offset });
    let map = Place { device: Arc::clone(&patches.device), offset: fill.offset + PATCHES_BYTES };
    let socket = source_socket(&shared.config.run_dir, fill.map);
    let source = NbdSource::new(Export { socket, name: fill.file.clone(), size: data.size() }, instance.disks.len());
    Some(Parts { data, map, patches, source: Box::new(source), is_unzeroed: fill.is_unzeroed })
}

/// Fills a disk whenever that is due, until this future is dropped to close its replica.
pub(super) async fn run(shared: &Shared, disk: DiskId) -> Infallible {
    let latest = || shared.authority.watch().borrow().clone();
    // No disk that is in the state ever begins to be filled, so most replicas need not follow it.
    while views::find(&latest(), disk).is_none_or(|(_, mirror)| mirror.fill.is_some()) {
        let state = latest();
        let Some(role) = due(shared, &state, disk) else {
            until(shared, disk, |now| !std::ptr::eq(now, &*state)).await;
            continue;
        };
        tokio::select! {
            biased;
            () = until(shared, disk, |state| due(shared, state, disk) != Some(role)) => {}
            never = fill(shared, disk, role) => match never {},
        }
    }
    std::future::pending().await
}

/// Withdraws a session from the devices when it is dropped.
struct Published<'a>(&'a Shared, (DiskId, RunId));

impl Drop for Published<'_> {
    fn drop(&mut self) {
        self.0.fills.send_modify(|sessions| drop(sessions.remove(&self.1)));
    }
}

async fn fill(shared: &Shared, disk: DiskId, role: Due) -> Infallible {
    let session = loop {
        match begin(shared, disk, role).await {
            Ok(session) => break Arc::new(session),
            Err(refusal) => pause(disk, refusal).await,
        }
    };
    let _published = Published(shared, (disk, role.run));
    shared.fills.send_modify(|sessions| drop(sessions.insert((disk, role.run), Arc::clone(&session))));
    let copy = async {
        let pacer = shared.pacer.for_disk(disk);
        while let Err(refusal) = session.fill_all(&pacer).await {
            pause(disk, refusal).await;
        }
    };
    tokio::select! {
        () = copy => {}
        never = keep_reporting(shared, disk, role, &session) => match never {},
    }
    while !report(shared, disk, role, session.progress()).await {
        sleep(RETRY_DELAY).await;
    }
    std::future::pending().await
}

async fn pause(disk: DiskId, refusal: IoRefusal) {
    // A run that ends refuses its requests before the state shows that.
    if refusal != IoRefusal::Closing {
        tracing::warn!(%disk, %refusal, "the filling of a disk was interrupted");
    }
    sleep(RETRY_DELAY).await;
}

async fn begin(shared: &Shared, disk: DiskId, role: Due) -> Result<Session, IoRefusal> {
    // Until then the map answers the reads of a migration's run from a replica that the source still writes (Z4).
    let is_served = |disk| {
        let serving = shared.slot(disk).and_then(|slot| slot.progress.borrow().serving);
        serving.is_some_and(|(_, run)| run == Some(role.run))
    };
    loop {
        let state = shared.authority.watch().borrow().clone();
        let ready = (is_served(disk) && is_served(role.map)).then(|| parts(shared, &state, disk, role.run));
        if let Some(parts) = ready.flatten() {
            return Session::begin(parts).await;
        }
        sleep(READY_POLL_INTERVAL).await;
    }
}

async fn keep_reporting(shared: &Shared, disk: DiskId, role: Due, session: &Session) -> Infallible {
    let (mut reported, mut reported_at) = (None::<FillProgress>, Instant::now());
    let news = |it: FillProgress| (it.data_mib, it.damaged_mib, it.is_stalled, it.is_copying());
    loop {
        let state = shared.authority.watch().borrow().clone();
        let fill = views::find(&state, disk).and_then(|(_, mirror)| mirror.fill.as_ref());
        session.accepts_gaps.store(fill.is_some_and(|fill| fill.accepts_gaps), Ordering::Relaxed);
        let progress = session.progress();
        let is_due = reported.map(news) != Some(news(progress))
            || reported != Some(progress) && reported_at.elapsed() >= PROGRESS_INTERVAL;
        if is_due && report(shared, disk, role, progress).await {
            (reported, reported_at) = (Some(progress), Instant::now());
        }
        sleep(REPORT_INTERVAL).await;
    }
}

/// Returns whether the report is committed.
async fn report(shared: &Shared, disk: DiskId, role: Due, progress: FillProgress) -> bool {
    let incarnation = shared.authority.watch().borrow().incarnation;
    let report = ReplicasReport { by: role.by, what: ReplicaEvent::Filling { disk, epoch: role.epoch, progress } };
    shared.authority.propose(incarnation, Command::ReportReplicas(report)).await == Outcome::Accepted
}
