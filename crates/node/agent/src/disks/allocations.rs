//! Measures the space that disks take, when a listing asks for it.
//!
//! Each pool has at most one task, which measures one disk after another. A request waits only briefly for the tasks,
//! which then finish for the next one. So a mount that is slow or hangs holds one thread, and hides only its own disks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::{DiskId, InstanceId, PoolId};
use parking_lot::Mutex;
use protocol::agent::{DiskRef, disks};
use tokio::time::{Instant, timeout};

use super::Disks;
use crate::member::Member;

const MEASUREMENT_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a figure stands in for one that is not ready in time.
const FIGURE_TTL: Duration = Duration::from_secs(60);
/// A figure from Ceph costs a process and is rarely ready in time, so it is renewed less often and kept for longer.
const CEPH_INTERVAL: Duration = Duration::from_secs(60);
const CEPH_FIGURE_TTL: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct Allocations {
    /// Held by each pool's task.
    turns: Mutex<BTreeMap<PoolId, Arc<tokio::sync::Mutex<()>>>>,
    figures: Arc<Mutex<BTreeMap<DiskId, Figure>>>,
}

struct Figure {
    /// `None` if the measurement has failed.
    bytes: Option<u64>,
    /// When it is measured again, if a listing asks.
    due: Instant,
    expiry: Instant,
}

impl Disks {
    /// See [`protocol::agent::Call::DiskAllocations`].
    pub(crate) async fn allocations(
        self: &Arc<Self>,
        member: &Member,
        instances: &[InstanceId],
    ) -> BTreeMap<DiskId, u64> {
        let (state, mut pools) = (member.state(), BTreeMap::<_, Vec<_>>::new());
        let mut in_ceph = BTreeSet::new();
        for disk in instances.iter().filter_map(|id| state.instances.get(id)).flat_map(|it| disks(&state, it)) {
            if disk.disk.mirror.as_ref().is_none_or(|mirror| !mirror.is_deferred_on(member.id)) {
                let pool = disk.disk.pool.for_template(disk.template);
                in_ceph.extend(disk.template.is_in_ceph().then_some(pool));
                pools.entry(pool).or_default().push((disk.disk.id, disk));
            }
        }
        let storage = Arc::clone(self);
        let measure = move |disk: DiskRef| {
            let storage = Arc::clone(&storage);
            async move { storage.driver(&disk).ok()?.allocated().await }
        };
        self.allocations.measure(pools, &in_ceph, measure).await
    }
}

impl Allocations {
    async fn measure<D: Send + 'static, F: Future<Output = Option<u64>> + Send>(
        &self,
        pools: BTreeMap<PoolId, Vec<(DiskId, D)>>,
        in_ceph: &BTreeSet<PoolId>,
        measure: impl Fn(D) -> F + Clone + Send + 'static,
    ) -> BTreeMap<DiskId, u64> {
        let wanted = Vec::from_iter(pools.values().flatten().map(|(id, _)| *id));
        let mut tasks = Vec::new();
        for (pool, disks) in pools {
            let turn = Arc::clone(self.turns.lock().entry(pool).or_default());
            let (figures, measure) = (Arc::clone(&self.figures), measure.clone());
            let (interval, ttl) =
                if in_ceph.contains(&pool) { (CEPH_INTERVAL, CEPH_FIGURE_TTL) } else { (Duration::ZERO, FIGURE_TTL) };
            tasks.push(async move {
                // Taken here, so that a request which gives up leaves nothing queued.
                let turn = turn.lock_owned().await;
                let task = async move {
                    let _turn = turn;
                    for (id, disk) in disks {
                        if figures.lock().get(&id).is_some_and(|figure| Instant::now() < figure.due) {
                            continue;
                        }
                        let (bytes, now) = (measure(disk).await, Instant::now());
                        figures.lock().insert(id, Figure { bytes, due: now + interval, expiry: now + ttl });
                    }
                };
                tokio::spawn(task).await
            });
        }
        drop(timeout(MEASUREMENT_TIMEOUT, futures::future::join_all(tasks)).await);
        let mut figures = self.figures.lock();
        figures.retain(|_, figure| Instant::now() < figure.expiry);
        wanted.into_iter().filter_map(|id| Some((id, figures.get(&id)?.bytes?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hung_pool_is_asked_once_and_hides_only_its_own_disks() {
        static HUNG: AtomicUsize = AtomicUsize::new(0);
        let (allocations, disk) = (Allocations::default(), |number| DiskId(model::Uuid::from_u128(number)));
        let measure = |bytes: Option<u64>| async move {
            if bytes.is_none() {
                HUNG.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<()>().await;
            }
            bytes
        };
        let ask = async |first: Option<u64>, second: u64| {
            let pools = [(PoolId::DEFAULT, vec![(disk(1), first)]), (PoolId::FILES, vec![(disk(2), Some(second))])];
            Vec::from_iter(allocations.measure(pools.into(), &BTreeSet::new(), measure).await.into_values())
        };
        assert_eq!(ask(Some(1), 2).await, [1, 2]);
        assert_eq!(ask(None, 3).await, [1, 3]);
        tokio::time::sleep(FIGURE_TTL).await;
        assert_eq!(ask(None, 4).await, [4]);
        assert_eq!(HUNG.load(Ordering::Relaxed), 1);
    }
}
