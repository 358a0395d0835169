//! Status reports of this node's replicas.

use mirror::manager::{Delays, PeerStatus, ReplicaStatus};
use model::{DiskId, Level, State};
use protocol::Failure;
use protocol::disks::{DiskCounters, PeerReport, ReplicaReport, ResyncReport, VerifyReport};
use protocol::health::{DiskDelays, HeldBackReplica};

use super::Disks;
use crate::to_failure;

impl Disks {
    /// Reports on the replicas of `disks`, or on all if it is empty.
    pub async fn replicas(&self, disks: &[DiskId]) -> Result<Vec<ReplicaReport>, Failure> {
        let manager = self.replica_manager()?;
        // Before that level, the disk process may be of a release that lacks the narrower call.
        let found = if disks.is_empty() || manager.state().level < Level::LARGE_DISKS {
            manager.status().await
        } else {
            manager.status_of(disks.iter().copied().collect()).await
        };
        let mut found = found.map_err(to_failure)?;
        found.retain(|status| disks.is_empty() || disks.contains(&status.disk));
        let state = manager.state();
        Ok(found.into_iter().map(|status| report(&state, status)).collect())
    }

    /// Reports on all replicas, each with what is waiting there now.
    pub async fn replicas_with_delays(&self) -> Result<Vec<(ReplicaReport, DiskDelays)>, Failure> {
        let manager = self.replica_manager()?;
        let (found, state) = (manager.status().await.map_err(to_failure)?, manager.state());
        let split = |status: ReplicaStatus| {
            let Delays { request_ms, device_ms, held_back, .. } = status.delays.clone().unwrap_or_default();
            let held_back = held_back.into_iter().map(|(node, held)| HeldBackReplica {
                node,
                left_s: held.left_ms.div_ceil(1000),
                was_slow: held.was_slow,
            });
            (report(&state, status), DiskDelays { request_ms, device_ms, held_back: held_back.collect() })
        };
        Ok(found.into_iter().map(split).collect())
    }
}

fn report(state: &State, status: ReplicaStatus) -> ReplicaReport {
    let counters = status.counters;
    ReplicaReport {
        disk: status.disk,
        replica: status.replica,
        role: status.role.to_string(),
        state: status.state.to_string(),
        peers: status.peers.iter().map(|peer| peer_report(state, peer)).collect(),
        serving: status.serving,
        counters: DiskCounters {
            sent: counters.sent,
            received: counters.received,
            written: counters.written,
            read: counters.read,
        },
        pending: status.pending,
        waiting: status.waiting,
        holding: status.holding,
        suspended: status.suspended,
        verify: status.verify.map(|verify| VerifyReport {
            done: verify.done,
            total: verify.total,
            differing: verify.differing,
            differing_bytes: verify.differing_bytes,
            unchecked_bytes: verify.unchecked_bytes,
            rewritten: verify.rewritten,
            damaged: verify.damaged,
            self_repaired: verify.self_repaired,
            differences: verify.differences,
            finished: verify.finished,
        }),
        failed: status.failed,
        held: status.held,
        generations: status.generations,
        slowdown: status.delays.and_then(|delays| delays.slowdown),
    }
}

fn peer_report(state: &State, peer: &PeerStatus) -> PeerReport {
    PeerReport {
        node: state.node_name(peer.node),
        connection: peer.connection.to_string(),
        role: peer.role.to_string(),
        state: peer.disk.to_string(),
        out_of_sync: peer.out_of_sync,
        resync: peer.resync.map(|resync| ResyncReport {
            total: resync.total,
            done: resync.done,
            rate: resync.rate,
            eta_s: resync.total.saturating_sub(resync.done).checked_div(resync.rate),
        }),
        refused: peer.refused.clone(),
    }
}
