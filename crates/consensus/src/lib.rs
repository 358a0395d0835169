//! Consensus: a replicated log of [`model::Proposal`]s behind the trait [`Log`].
//!
//! One group of voters, chosen by [`model::voters`], holds the [`model::State`]. Who leads proposes; what a majority has
//! on disk is applied, in one order, on every member. Raft itself is openraft's; nothing of it shows outside this crate,
//! and nothing here knows sockets: the node gives a [`Transport`] and hands in what it receives ([`Log::handle`]).
//!
//! The rules: a leader may act only in office ([`model::State::office`]), never merely because it leads. Every message
//! carries the incarnation of the cluster, and members of different incarnations refuse each other. A proposal that was
//! not answered is unknown, never absent. Nothing is proposed that needs a higher [feature level](model::Level) than the
//! cluster's, and a member with a [`StateFault`] votes but must not be master.
//!
//! [`Consensus`] is generic over its runtime: tokio in production ([`start`]), a simulated one under test, with the same
//! code in between.

mod checkpoint;
mod config;
mod consensus;
mod election;
mod format;
mod handler;
mod level;
mod log;
mod machine;
mod mutant;
mod network;
mod pending;
mod pieces;
mod recover;
mod signing;
mod store;
#[cfg(feature = "testing")]
pub mod testing;
mod transport;
mod types;
mod wire;

use std::sync::Arc;

use futures::future::BoxFuture;

pub use checkpoint::{Checkpoint, RepairError, StateFault, StateHash, majority};
pub use config::Config;
pub use consensus::{Consensus, StartError};
pub use log::{Committed, Log, MembershipError, NodeInfo, ProposeError, ReadError, Status, TransferError, View};
#[cfg(feature = "testing")]
pub use mutant::Mutant;
pub use recover::{Held, RecoverError, Recovered, Surplus, discard, held, recover};
pub use signing::{Signer, sign_snapshot, verifying_key};
pub use store::{Executor, FILE_NAME, Store, StoreError, Task};
pub use transport::{Transport, TransportError};
pub use wire::{RaftReply, RaftRequest};

/// Starts this member on tokio. See [`Consensus::start`].
///
/// # Errors
/// [`StartError`].
pub fn start(
    store: Store,
    config: Config,
    transport: Arc<dyn Transport>,
) -> BoxFuture<'static, Result<Arc<dyn Log>, StartError>> {
    // Boxed, so that openraft is compiled for tokio here and not in each crate that polls this.
    Box::pin(async move {
        let log: Arc<dyn Log> = Consensus::<openraft_rt_tokio::TokioRuntime>::start(store, config, transport).await?;
        Ok(log)
    })
}
