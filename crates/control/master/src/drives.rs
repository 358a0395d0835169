//! Collects the servers' lists of their drives.

use std::time::Duration;

use futures::future::join_all;
use jobs::CallError;
use model::NodeId;
use protocol::Failure;
use protocol::agent::calls;
use protocol::drives::ServerDrives;

use crate::term::MasterTerm;
use crate::users::require_root_rights;

/// Longer than the node's own limit.
const LISTING_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn list(term: &MasterTerm, user: &str) -> Result<Vec<ServerDrives>, Failure> {
    require_root_rights(user)?;
    let state = &*crate::confirmed_state(&term.member).await?;
    let ask = |id: NodeId, is_down: bool| async move {
        let why = match is_down {
            true => "it is down".into(),
            false => match term.ask(id, calls::ListDrives, LISTING_TIMEOUT).await {
                Ok(listed) => return listed,
                Err(CallError::Failed(failure)) => failure.text,
                Err(CallError::Unreachable(why)) => why,
                Err(CallError::Deposed) => "the master is changing".into(),
            },
        };
        ServerDrives { node: state.node_name(id), error: Some(why), ..ServerDrives::default() }
    };
    // A witness may have an array too.
    let asked = Vec::from_iter(state.nodes.iter().map(|(id, node)| ask(*id, node.dead || node.offline)));
    let mut servers = join_all(asked).await;
    servers.sort_by(|left, right| left.node.cmp(&right.node));
    Ok(servers)
}
