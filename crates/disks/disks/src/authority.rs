//! The Raft log as the disk process reaches it: through the daemon.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mirror::driver::Authority;
use mirror::engine::Outcome;
use model::{Command, DiskId, Incarnation, KernelDrbd, NodeId, State, Uuid};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::excerpt::concerned_disks;
use crate::wire::{AUTHORITY_SOCKET, Connection, RaftRequest};

/// Timeout for the daemon's reply. It is longer than the daemon's own for the leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// An [`Authority`] to which an absent daemon is like an absent majority (K1).
pub(crate) struct RemoteAuthority {
    socket: PathBuf,
    states: watch::Sender<Arc<State>>,
    /// These always have the state of `states`, but report only the changes that concern their disk.
    disks: Mutex<BTreeMap<DiskId, watch::Sender<Arc<State>>>>,
    drbd_secrets: Mutex<BTreeMap<Uuid, Option<Uuid>>>,
}

impl RemoteAuthority {
    pub fn new(dir: &Path) -> Self {
        let (states, disks, drbd_secrets) = Default::default();
        Self { socket: dir.join(AUTHORITY_SOCKET), states, disks, drbd_secrets }
    }

    pub fn publish(&self, node: NodeId, state: Arc<State>, drbd_secrets: BTreeMap<Uuid, Option<Uuid>>) {
        *self.drbd_secrets.lock() = drbd_secrets;
        let (mut disks, old) = (self.disks.lock(), self.states.borrow().clone());
        if Arc::ptr_eq(&old, &state) {
            return;
        }
        let concerned = concerned_disks(&old, &state, node);
        disks.retain(|_, sender| !sender.is_closed());
        for (disk, sender) in &*disks {
            sender.send_if_modified(|current| {
                *current = Arc::clone(&state);
                concerned.as_ref().is_none_or(|concerned| concerned.contains(disk))
            });
        }
        // Last, so that no disk's watch is behind the result of a barrier.
        self.states.send_replace(state);
    }

    /// Sends a request at most once.
    async fn ask<T: DeserializeOwned>(&self, request: RaftRequest) -> Option<T> {
        let reply = async {
            loop {
                if let Ok(mut connection) = Connection::open(&self.socket, &request).await {
                    return connection.receive().await.ok();
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::time::timeout(REQUEST_TIMEOUT, reply).await.ok()?
    }
}

#[async_trait]
impl Authority for RemoteAuthority {
    async fn propose(&self, incarnation: Incarnation, command: Command) -> Outcome {
        self.ask(RaftRequest::Propose { incarnation, command: command.into() }).await.unwrap_or(Outcome::Unknown)
    }

    async fn barrier(&self) -> Option<Arc<State>> {
        self.ask::<bool>(RaftRequest::Barrier).await?.then(|| self.states.borrow().clone())
    }

    fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.states.subscribe()
    }

    fn watch_disk(&self, disk: DiskId) -> watch::Receiver<Arc<State>> {
        self.disks.lock().entry(disk).or_insert_with(|| watch::Sender::new(self.states.borrow().clone())).subscribe()
    }

    fn drbd_secret(&self, _: &State, kernel: &KernelDrbd) -> Option<Uuid> {
        *self.drbd_secrets.lock().get(&kernel.secret)?
    }
}

#[cfg(test)]
mod tests {
    use model::{Level, ReplicaId};

    use super::*;
    use crate::frozen::sample_state;

    #[test]
    fn a_replica_is_woken_by_its_instance_and_the_cluster_but_not_by_other_instances() {
        let (mut state, node, id) = sample_state();
        let (own, other) = (state.instances[&id].disks[0].id, DiskId(Uuid::from_u128(7)));
        let authority = RemoteAuthority::new(Path::new("/nonexistent"));
        let mut watches = [own, other].map(|disk| authority.watch_disk(disk));
        let mut woken_by = |change: &dyn Fn(&mut State)| {
            change(Arc::make_mut(&mut state));
            authority.publish(node, Arc::clone(&state), BTreeMap::new());
            watches.each_mut().map(|watch| {
                let is_woken = watch.has_changed().unwrap();
                assert!(Arc::ptr_eq(&watch.borrow_and_update(), &state));
                is_woken
            })
        };
        assert_eq!(woken_by(&|_| {}), [true, true]);
        assert_eq!(woken_by(&|state| state.instances.get_mut(&id).unwrap().name.push('x')), [true, false]);
        let starts = BTreeMap::from([(ReplicaId(Uuid::from_u128(8)), 1)]);
        assert_eq!(woken_by(&|state| state.replica_starts.insert(node, starts.clone())), [false, false]);
        assert_eq!(woken_by(&|state| state.level = Level(state.level.0 + 1)), [true, true]);
        assert_eq!(woken_by(&|state| state.instances.remove(&id)), [true, false]);
    }
}
