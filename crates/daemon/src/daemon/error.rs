//! What keeps a daemon from starting.

use std::io;
use std::path::PathBuf;

use mirror::keeper::KeeperError;
use protocol::Failure;

/// Why the daemon does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another one is there.
    #[error("another daemon already uses {}; stop it first", .0.display())]
    InUse(PathBuf),
    /// A folder or file can't be made or read.
    #[error("can't {what} {}", .path.display())]
    Files {
        /// What was attempted.
        what: &'static str,
        /// On which file.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// The node's identity is damaged.
    #[error("the node's identity in {} can't be used", .path.display())]
    Identity {
        /// Its folder.
        path: PathBuf,
        /// Why.
        #[source]
        source: rpc::IdentityError,
    },
    /// The node is in a cluster, but has nothing of its log.
    #[error(
        "this node's copy of the cluster's log is missing from {}, and without it the node must not vote; \
         remove it from the cluster on the master, move the directory 'identity' out of its state directory and add it \
         again. Keep the rest of the state directory: it has the replicas of mirrored disks",
        .0.display()
    )]
    LogMissing(PathBuf),
    /// The store of the replicated log is damaged, or belongs to something else.
    #[error(transparent)]
    Store(#[from] consensus::StoreError),
    /// The log of an older incarnation can't be read or given up.
    #[error("this node's copy of the cluster's log can't be brought to the incarnation in which the others are")]
    Rejoin(#[source] consensus::RecoverError),
    /// The replicated log can't be followed.
    #[error(transparent)]
    Log(#[from] consensus::StartError),
    /// The port between nodes can't be had.
    #[error("the port between nodes can't be opened")]
    Port(#[from] rpc::server::ServerError),
    /// The API's port can't be had.
    #[error("the port of the API can't be opened")]
    Api(#[from] rpc::ListenError),
    /// TLS can't be set up.
    #[error("TLS can't be set up with the node's identity")]
    Tls(#[from] rpc::tls::TlsError),
    /// Mirrored disks can't be served.
    #[error("mirrored disks can't be served on this node")]
    Mirror(#[from] KeeperError),
    /// The runtime refused a socket.
    #[error("the port of the API can't be served")]
    Serve(#[source] io::Error),
    /// The agent can't work.
    #[error("the hypervisors can't be taken over from an earlier daemon: {0}")]
    Agent(Failure),
    /// The new cluster's log did not take its first entries.
    #[error("the cluster could not be founded: {0}")]
    Founding(String),
}
