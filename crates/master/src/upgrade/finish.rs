//! `cardume cluster upgrade finish`: raises the feature level (protocol, U2).

use std::collections::BTreeSet;
use std::time::Duration;

use agent::Member;
use model::{Level, NodeId};
use protocol::{ErrorCode, Failure};
use rpc::{Fault, FaultKind, Lane};

use super::status::status;
use crate::term::MasterTerm;

/// Path on the node port. The request is the level with which the member must stamp its store.
pub const STAMP_PATH: &str = "/stamp";

/// Timeout for a member to stamp its store.
const STAMP_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles [`STAMP_PATH`].
pub async fn stamp(member: &Member, level: Level) -> Result<(), Fault> {
    member.log.stamp(level).await.map_err(|error| Fault::new(FaultKind::Conflict, error.to_string()))
}

async fn ask_to_stamp(member: &Member, node: NodeId, level: Level) -> Result<(), String> {
    if node == member.id {
        return stamp(member, level).await.map_err(|fault| fault.message);
    }
    member.call(node, Lane::Control, STAMP_PATH, &member.envelope(level), STAMP_TIMEOUT).await
}

impl MasterTerm {
    /// Raises the feature level to the one that all members support, and returns it. Safe to repeat after any failure.
    pub(crate) async fn finish_upgrade(&self) -> Result<Level, Failure> {
        let member = &*self.member;
        let (_, reports) = self.compare_states().await?;
        let state = member.state();
        let status = status(&state, &member.log.status().configurations, &reports);
        if !status.blockers.is_empty() {
            return Err(Failure::refused(ErrorCode::WrongState, status.refusal()));
        }
        let level = status.target;
        if level == state.level {
            return self.enable_keys().await.map(|()| level);
        }
        let interrupted = |cause: String| {
            format!(
                "The upgrade was not finished: {cause}. Nodes that have stamped their stores can't go back to the older \
                 version; 'cardume cluster upgrade status' shows them. Run 'cardume cluster upgrade finish' again"
            )
        };
        let stamped: BTreeSet<NodeId> = reports.into_keys().collect();
        let stamps = stamped.iter().map(|node| async {
            let failed = |why| format!("node {} has not stamped its store ({why})", state.node_name(*node));
            ask_to_stamp(member, *node, level).await.map_err(failed)
        });
        futures::future::try_join_all(stamps).await.map_err(|cause| Failure::failed(interrupted(cause)))?;
        let unfinished = |failure: Failure| Failure { text: interrupted(failure.text), ..failure };
        self.submit(state.raise_level(level, stamped)).await.map_err(unfinished)?;
        tracing::info!(%level, "the feature level was raised");
        self.enable_keys().await.map(|()| level).map_err(unfinished)
    }
}
