//! Records the replicas' counters in the replicated state, and checks a replica against that record before it starts
//! (protocol, B1, B2 and B9). No request of a guest waits for the recording.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::rewind::{ReplicaEvent, ReplicasReport};
use model::{Command, Level, State};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::{ReplicaManager, Shared, views};
use crate::backing::{BackingError, CutState, Opened, ReplicaThread};
use crate::driver::{Driver, DriverContext, DriverTask};
use crate::engine::{Event, Outcome};

/// Interval at which written replicas raise their counters. It is half of the time for which an idle disk keeps its
/// activity log, which covers the writes since (B4).
const RAISE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a raised counter waits for those of the other replicas, so that one Raft entry has them all.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Delay before a report is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long the start or end of a run, or of the manager, waits for the commit of the counters.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
const STORE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval at which an open replica checks its trailer, or looks for room for one.
const TRAILER_INTERVAL: Duration = Duration::from_secs(30);

/// Has the replicas raise their counters, and commits those that have become durable.
pub(super) async fn record_starts(shared: Arc<Shared>) {
    let mut durable = shared.starts.values.subscribe();
    let mut ticks = interval(RAISE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => drivers(&shared).iter().for_each(|driver| driver.event(Event::RaiseStart)),
            Ok(()) = durable.changed() => {}
        }
        let _ = timeout(BATCH_DELAY, shared.starts.urgent.notified()).await;
        durable.mark_unchanged();
        record(&shared).await;
    }
}

impl ReplicaManager {
    /// Raises the counters of all written replicas now, and waits until they are committed. Returns whether that has
    /// happened in time.
    pub async fn record_starts(&self, within: Duration) -> bool {
        let drivers = drivers(&self.shared);
        let raised = join_all(drivers.iter().map(raise_durably));
        // One hung device must not keep the other counters from being recorded.
        let is_raised = timeout(within / 2, raised).await.is_ok();
        let recorded = async {
            while !record(&self.shared).await {
                sleep(RETRY_DELAY).await;
            }
        };
        timeout(within / 2, recorded).await.is_ok() && is_raised
    }
}

/// Raises a replica's counter if it was written, and waits until that is durable or has failed.
pub(super) async fn raise_durably(driver: &Driver) {
    driver.event(Event::RaiseStart);
    while driver.report().await.is_some_and(|report| report.status.is_storing && !report.status.failed) {
        sleep(STORE_POLL_INTERVAL).await;
    }
}

/// Tries once to commit the durable counters. Without a majority, [`record_starts`] does that later.
pub(super) async fn record_briefly(shared: &Shared) {
    let _ = timeout(RECORD_TIMEOUT, record(shared)).await;
}

/// Commits the durable counters. Returns whether none is left.
async fn record(shared: &Shared) -> bool {
    let state = shared.authority.watch().borrow().clone();
    let mut raised = shared.starts.values.borrow().clone();
    raised.retain(|replica, start| shared.recorded_starts.lock().get(replica) != Some(start));
    if raised.is_empty() {
        return true;
    }
    let is_committed = report(shared, &state, ReplicaEvent::Starts(raised.clone())).await;
    if is_committed {
        shared.recorded_starts.lock().extend(raised);
    }
    is_committed
}

fn drivers(shared: &Shared) -> Vec<Driver> {
    let slots = shared.slots.borrow().by_disk.clone();
    slots.values().filter_map(|slot| slot.current_driver()).collect()
}

/// Gives an open replica its trailer as soon as the feature level and its device allow. Resolves if its data goes back:
/// it must then be reopened, and so checked (B9).
pub(super) async fn keep_trailer(shared: &Shared, driver: &Driver) {
    let Some(backing) = driver.backing().await else { return pending().await };
    let add = async {
        if shared.authority.watch().wait_for(|state| state.level >= Level::REPLICA_TRAILERS).await.is_ok() {
            // An error has failed the replica, which the engine reports with its next I/O.
            while backing.add_trailer().await.is_ok() && backing.check_trailer().await.is_ok() {
                sleep(TRAILER_INTERVAL).await;
            }
        }
        pending().await
    };
    tokio::select! {
        () = backing.went_back() => {}
        () = add => {}
    }
}

/// Starts a replica. One that went back in time waits until the state says so.
pub(super) async fn check_and_start(
    shared: &Shared,
    context: DriverContext,
    thread: &ReplicaThread,
    mut opened: Opened,
) -> Result<(Driver, DriverTask), BackingError> {
    let superblock = &opened.stored.superblock;
    let (disk, replica) = (superblock.disk, superblock.rid);
    let recorded = |state: &State| views::recorded(state, shared.config.node, disk, replica);
    // The node has joined in this boot, so its state has all that earlier boots recorded.
    let mut state = shared.authority.watch().borrow().clone();
    let older_data = opened.stored.older_data;
    let found = older_data.map_or(superblock.start, |trailer| trailer.start);
    let expected = superblock.start.max(recorded(&state).start);
    if found < expected {
        tracing::error!(%disk, %replica, found, expected, "a replica went back in time; it will be compared in full");
    }
    while !recorded(&state).admits(&opened.stored) {
        if !report(shared, &state, ReplicaEvent::Rewound(disk, replica)).await {
            sleep(RETRY_DELAY).await;
        }
        state = shared.authority.barrier().await.unwrap_or(state);
    }
    if older_data.is_some() {
        opened.backing.detach_cuts_from_data().await?;
    }
    // A cut that a crash has interrupted would keep the next join from taking it again (J10).
    if let Some(id) = views::reserved_cut(&state, disk, replica)
        && matches!(opened.backing.cuts().get(&id), Some((CutState::Lost(_), _)))
    {
        opened.backing.remove_cut(id).await?;
    }
    // The engine rewrites its bitmaps before it gets a view.
    if state.level >= Level::LARGE_DISKS {
        opened.boot.use_groups();
    }
    let recorded = recorded(&state);
    let (driver, task) = Driver::start(context, thread, opened, recorded);
    driver.event(Event::RaiseStart);
    // The disk may have grown since the image was taken.
    if recorded.rewound.is_some()
        && let Some((instance, _)) = views::find(&state, disk)
        && let Some(size) = instance.disks.iter().find(|other| other.id == disk).map(|disk| disk.size_mib << 20)
        && size > driver.size()
    {
        driver.grow(size).await.transpose()?;
    }
    Ok((driver, task))
}

/// Returns whether the report is known to be committed.
async fn report(shared: &Shared, state: &State, what: ReplicaEvent) -> bool {
    let Some(by) = shared.me(state) else { return false };
    let command = Command::ReportReplicas(ReplicasReport { by, what });
    shared.authority.propose(state.incarnation, command).await == Outcome::Accepted
}
