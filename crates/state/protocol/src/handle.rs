//! The interface through which the API server calls the daemon.

use async_trait::async_trait;
use serde_json::value::{RawValue, to_raw_value};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Failure;
use crate::audit::{Origin, Record};
use crate::op::ImageSource;
use crate::users::{Claim, Credential};
use crate::wire::{BackupFiles, Request};

/// A guest's serial console: what is written goes to the guest, what it prints can be read.
pub trait Console: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Console for T {}

/// The reply to a request as serialized JSON; `null` by default. A listing passes unparsed from node to node and on to
/// the client: a tree of values would be several times larger and be rebuilt at each hop.
pub type Answer = Box<RawValue>;

pub fn to_answer(reply: &impl serde::Serialize) -> Result<Answer, Failure> {
    to_raw_value(reply).map_err(|error| Failure::failed(format!("the reply can't be serialized: {error}")))
}

/// The file for an image that a client uploads. It is deleted when this is dropped.
pub struct Upload {
    /// The open file.
    pub file: std::fs::File,
    /// How a job names it.
    pub source: ImageSource,
    /// Deletes it.
    pub _owner: Box<dyn Send + Sync>,
}

/// The daemon, as seen by the `api` crate.
#[async_trait]
pub trait Handle: Send + Sync + 'static {
    /// Handles a request from `user`, locally or by forwarding it to the master.
    async fn call(&self, request: Request, user: &str) -> Result<Answer, Failure>;

    /// Adds a record to the audit trail, or a later version of one. It never fails, and waits only briefly.
    async fn audit(&self, _record: Record) {}

    /// Tells the audit trail where a job came from.
    async fn audit_origin(&self, _job: model::JobId, _origin: Origin) {}

    /// Finds a cluster user or a valid API token in the master's state, so that every committed change counts. By
    /// default there are none. Fails if there is no master.
    async fn credential(&self, _claim: Claim) -> Result<Option<Credential>, Failure> {
        Ok(None)
    }

    /// Finds the valid API token with this SHA-256 in this node's state, which may lack the newest changes.
    async fn local_token(&self, _sha256: String) -> Option<Credential> {
        None
    }

    /// Like [`Self::local_token`], for a session.
    async fn local_session(&self, _sha256: String) -> Option<Credential> {
        None
    }

    /// Creates a file on this node for an upload of `size` bytes.
    async fn begin_upload(&self, _size: u64) -> Result<Upload, Failure> {
        Err(Failure::not_a_cluster())
    }

    /// Connects to an instance's screen, wherever it runs. The stream speaks RFB.
    async fn screen(&self, _instance: &str) -> Result<Box<dyn Console>, Failure> {
        Err(Failure::not_a_cluster())
    }

    /// Reads the files in a backup on this node. The stream has the events of `guest-files`; dropping it ends the work.
    async fn backup_files(&self, _request: BackupFiles) -> Result<Box<dyn Console>, Failure> {
        Err(Failure::not_a_cluster())
    }

    /// Returns this node's metrics in Prometheus's text format, without asking any other node. With a grantee, they are
    /// only those of the instances that it sees.
    async fn metrics(&self, _grantee: Option<model::grant::Grantee>) -> Result<String, Failure> {
        Err(Failure::not_a_cluster())
    }

    /// Opens an instance's serial console, wherever it runs.
    async fn console(&self, instance: &str, user: &str) -> Result<Box<dyn Console>, Failure>;
}
