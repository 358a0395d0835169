//! Records the replicas' counters in the replicated state, and checks a replica against that record before it starts
//! (protocol, B1 and B2). No request of a guest waits for the recording.

use std::sync::Arc;
use std::time::Duration;

use model::rewind::{ReplicaEvent, ReplicasReport, Starts};
use model::{Command, Level, State};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{Shared, views};
use crate::backing::{BackingError, Opened, ReplicaThread};
use crate::driver::{Driver, DriverContext, DriverTask};
use crate::engine::{Event, Outcome};

/// Interval at which written replicas raise their counters. It is half of the time for which an idle disk keeps its
/// activity log, which covers the writes since (B4).
const RAISE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a raised counter waits for those of the other replicas, so that one Raft entry has them all.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Delay before a rewound replica is reported again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Has the replicas raise their counters, and commits those that have become durable.
pub(super) async fn record_starts(shared: Arc<Shared>) {
    let mut states = shared.authority.watch();
    if states.wait_for(|state| state.level >= Level::REWIND_DETECTION).await.is_err() {
        return;
    }
    let (mut durable, mut committed) = (shared.starts.subscribe(), Starts::new());
    let mut ticks = interval(RAISE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let slots = shared.slots.borrow().by_disk.clone();
                slots.values().filter_map(|slot| slot.current_driver()).for_each(|driver| driver.event(Event::RaiseStart));
            }
            Ok(()) = durable.changed() => {}
        }
        sleep(BATCH_DELAY).await;
        let mut raised = durable.borrow_and_update().clone();
        raised.retain(|replica, start| committed.get(replica) != Some(start));
        let state = states.borrow().clone();
        if !raised.is_empty() && report(&shared, &state, ReplicaEvent::Starts(raised.clone())).await {
            committed.extend(raised);
        }
    }
}

/// Starts a replica. One that went back in time waits until the state says so.
pub(super) async fn check_and_start(
    shared: &Shared,
    context: DriverContext,
    thread: &ReplicaThread,
    opened: Opened,
) -> Result<(Driver, DriverTask), BackingError> {
    let superblock = &opened.stored.superblock;
    let (disk, replica) = (superblock.disk, superblock.rid);
    let recorded = |state: &State| views::recorded(state, shared.config.node, disk, replica);
    // The node has joined in this boot, so its state has all that earlier boots recorded.
    let mut state = shared.authority.watch().borrow().clone();
    let (found, expected) = (superblock.start, recorded(&state).start);
    if found < expected {
        tracing::error!(%disk, %replica, found, expected, "a replica went back in time; it will be compared in full");
    }
    while !recorded(&state).admits(superblock) {
        if !report(shared, &state, ReplicaEvent::Rewound(disk, replica)).await {
            sleep(RETRY_DELAY).await;
        }
        state = shared.authority.barrier().await.unwrap_or(state);
    }
    let recorded = recorded(&state);
    let (driver, task) = Driver::start(context, thread, opened, recorded);
    if state.level >= Level::REWIND_DETECTION {
        driver.event(Event::RaiseStart);
    }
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
