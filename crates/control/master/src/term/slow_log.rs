//! Gives up the master role on a node whose disk is too slow for it.

use std::time::Duration;

use model::NodeId;
use tokio::time::Instant;

use super::{MasterTerm, tick_interval};

/// Write latency of the Raft log above which this node's disk is unfit for a master.
const SLOW_LOG_THRESHOLD: Duration = Duration::from_secs(1);
/// Time after becoming master, or after a failed handover, during which a slow Raft log triggers no handover.
const MIN_TERM_DURATION: Duration = Duration::from_secs(20);

impl MasterTerm {
    /// Hands the master role over when writes to the Raft log are slow on this node (L10). A master that is starved of
    /// CPU needs no such help: the others elect a new one before a lease expires.
    pub(super) async fn hand_over_if_log_is_slow(&self) {
        let mut since = Instant::now();
        loop {
            guard::next_tick(tick_interval(SLOW_LOG_THRESHOLD.saturating_sub(self.log().write_time()))).await;
            let took = self.log().write_time();
            // Two nodes with slow disks must not pass the role back and forth: each attempt takes the master IP down.
            if took < SLOW_LOG_THRESHOLD || since.elapsed() < MIN_TERM_DURATION {
                continue;
            }
            let state = self.member.state();
            let status = self.log().status();
            let able = |id: &&NodeId| {
                let node = state.nodes.get(id).is_some_and(|node| node.may_be_master() && !node.dead);
                **id != self.member.id && node && self.lease_server.has_lease(**id)
            };
            let Some(next) = status.voters.iter().find(able) else { continue };
            let to = state.node_name(*next);
            tracing::warn!(?took, to, "writes to the Raft log are slow; handing the master role over");
            if let Err(failure) = self.hand_over(*next).await {
                tracing::warn!(%failure, "the handover failed; this node stays master");
                since = Instant::now();
            }
        }
    }
}
