//! The daemon, as its API sees it.

use async_trait::async_trait;
use serde_json::value::{RawValue, to_raw_value};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Failure;
use crate::users::{Claim, Credential};
use crate::wire::Request;

/// A guest's serial console: what is written goes to the guest, what it prints can be read.
pub trait Console: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Console for T {}

/// The reply to a request, as the text of its JSON; by default `null`. A listing is passed from node to node and to its client
/// as it is: as a tree of values it would be several times as large, and be made anew at each step.
pub type Answer = Box<RawValue>;

/// Writes a reply.
///
/// # Errors
/// It is nothing that JSON can say.
pub fn to_answer(reply: &impl serde::Serialize) -> Result<Answer, Failure> {
    to_raw_value(reply).map_err(|error| Failure::failed(format!("the answer can't be written: {error}")))
}

/// The daemon. Implemented by the room `node`, used by the room `api`.
#[async_trait]
pub trait Handle: Send + Sync + 'static {
    /// Answers a request, on this node or through the master. `user` asks for it.
    ///
    /// # Errors
    /// A [`Failure`] for the user.
    async fn call(&self, request: Request, user: &str) -> Result<Answer, Failure>;

    /// Finds a cluster user or a valid API token in the master's state, so that every committed change counts. By default
    /// there are none.
    ///
    /// # Errors
    /// There is no master.
    async fn credential(&self, _claim: Claim) -> Result<Option<Credential>, Failure> {
        Ok(None)
    }

    /// Opens an instance's serial console, wherever it runs.
    ///
    /// # Errors
    /// A [`Failure`] for the user.
    async fn console(&self, instance: &str, user: &str) -> Result<Box<dyn Console>, Failure>;
}
