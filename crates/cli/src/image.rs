//! `cardume image`, and the options that name an image.

use protocol::Failure;
use protocol::wire::{NodeStatus, Request};

use crate::error::Error;
use crate::session::Session;

/// Returns the name of the node on which the command runs.
pub(crate) async fn local_node(session: &mut Session) -> Result<String, Error> {
    let status: NodeStatus = session.client.call(&Request::Status).await?;
    Ok(status.node.ok_or_else(Failure::not_a_cluster)?)
}
