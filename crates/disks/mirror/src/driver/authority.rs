//! The interface from mirrored disks to the Raft log.

use std::sync::Arc;

use async_trait::async_trait;
use model::{
    Applied, Command, DiskId, Epoch, Incarnation, KernelDrbd, NodeGeneration, Rejection, State, Uuid, Version,
};
use tokio::sync::watch;

use crate::engine::{DiskCommand, Outcome};

/// Access to the Raft log for mirrored disks. Calls are concurrent and must not wait for jobs, locks, DNS or a mirrored
/// disk (protocol, section 12).
#[async_trait]
pub trait Authority: Send + Sync + 'static {
    /// Proposes a command of a disk's primary in this incarnation. Returns within a few seconds, with
    /// [`Outcome::Unknown`] if there was no definite result. See [`outcome_of`].
    async fn propose(&self, incarnation: Incarnation, command: Command) -> Outcome;

    /// Returns a state with everything committed before this call, or `None` without a quorum within a few seconds.
    async fn barrier(&self) -> Option<Arc<State>>;

    /// Returns a watch on the latest state that this node has applied.
    fn watch(&self) -> watch::Receiver<Arc<State>>;

    /// Like [`Self::watch`], but it need not report a change that can't concern this disk's replica. Otherwise each
    /// operation on one instance would wake all replicas of the node, many times.
    fn watch_disk(&self, _disk: DiskId) -> watch::Receiver<Arc<State>> {
        self.watch()
    }

    /// Returns the shared secret of a kernel DRBD disk, or `None` if this node lacks the key that it is derived from.
    fn drbd_secret(&self, _state: &State, kernel: &KernelDrbd) -> Option<Uuid> {
        Some(kernel.secret)
    }
}

/// Converts the result of [`State::apply`] to the proposer's outcome.
pub fn outcome_of(answer: &Result<Vec<Applied>, Rejection>) -> Outcome {
    match answer {
        Ok(_) => Outcome::Accepted,
        Err(Rejection::Disk(why)) => Outcome::Rejected(*why),
        Err(_) => Outcome::Refused,
    }
}

/// Builds the Raft command for a primary's disk command.
pub(super) fn command(disk: DiskId, by: NodeGeneration, epoch: Epoch, ver: Version, command: DiskCommand) -> Command {
    match command {
        DiskCommand::Outdate(replicas) => Command::Outdate { disk, by, epoch, ver, replicas },
        DiskCommand::Solo(replicas) => Command::Solo { disk, by, epoch, ver, replicas },
        DiskCommand::InSync(replica, generation) => Command::InSync { disk, by, epoch, ver, replica, generation },
    }
}
