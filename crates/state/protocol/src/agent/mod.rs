//! RPCs from the master to a node. Every RPC is idempotent.

mod arguments;
mod backup;
pub mod calls;
mod capture;
mod copy;
mod describe;
mod image;
mod level;
mod packages;
mod reply;
mod spec;
mod table;

use std::time::Duration;

use model::{DiskTemplate, JobId, State};

pub use self::arguments::*;
pub use self::backup::{Audit, BackupProgress, BackupTask, BootSigns, BootTask, Expiry, NewBackup, OpenedRepository};
pub use self::calls::Call;
pub use self::capture::{CaptureRef, CaptureSource, CutResult, Freezing};
pub use self::copy::{CopyProgress, CopySource, CopyTask};
pub use self::describe::spec;
pub use self::image::{ImageProgress, ImageTask, TaskOwner};
pub use self::packages::{AptAction, AptProgress, Packages};
pub use self::reply::*;
pub use self::spec::{
    Device, DiskRef, Hardware, InstanceSpec, NetworkDefaults, NicRef, PluggedDisk, RATE_LIMITS, SeedSpec, Slot, Survey,
    disks, unmet,
};
use crate::Failure;
pub use model::backup::Onto;

/// The totals of a session of fault tolerance, as its primary counts them.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FtStatistics {
    /// The protected instance.
    pub instance: model::InstanceId,
    /// The protected run.
    pub run: model::RunId,
    /// The checkpoints that the backup node has stored.
    pub checkpoints: u64,
    /// Their size, without the first copy of the memory.
    pub bytes: u64,
    /// How long they have paused the guest, in microseconds.
    pub paused_us: u64,
    /// The session's age in microseconds.
    pub elapsed_us: u64,
    /// The frames that are held now.
    pub held_frames: u64,
    /// The age of the last stored checkpoint in milliseconds.
    pub age_ms: Option<u64>,
}

/// A request of [`calls`] with its response type. [`Call`] and [`Reply`] are their forms on the wire.
pub trait NodeRpc: Into<Call> {
    /// The result of a successful call.
    type Response;

    /// Converts a response to its wire form.
    fn encode(response: Self::Response) -> Reply;

    /// Extracts the response from its wire form. Fails if the reply is of another RPC's type.
    fn decode(reply: Reply) -> Result<Self::Response, Failure>;
}

/// Whether an RPC changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It only reads. An operation may send it during its checks, also in a dry run.
    ReadOnly,
    /// It may change something. The pre hooks run before an operation's first such call, and a dry run ends there.
    Mutating,
}

/// Why a call to a node has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// The node executed the RPC and reports this error.
    Failed(Failure),
    /// The node is unreachable or the reply was lost, so the RPC may or may not have been executed.
    Unreachable(String),
    /// The node knows of a newer master: this one has been replaced.
    Deposed,
}

/// Grace period after `gnt-job cancel --kill` for work that is usually quick and is better finished than rolled back.
pub const KILL_DELAY: Duration = Duration::from_secs(1);

/// Returns the error of a job aborted by `gnt-job cancel --kill`. A node returns the same error for an RPC that it
/// aborted for that reason.
pub fn killed(job: JobId) -> Failure {
    Failure::failed(format!("Job {job} was ended by request"))
}

/// Returns the error for a reply of the wrong type.
pub fn unexpected(reply: &Reply) -> Failure {
    Failure::failed(format!("unexpected reply from a node: {reply:?}"))
}

impl Call {
    /// Returns the user data in a call that creates a VM, for the master to decrypt.
    pub fn user_data_mut(&mut self) -> Option<&mut model::Secret> {
        let (Call::Start { spec, .. } | Call::Receive { spec, .. } | Call::StandBy { spec, .. }) = self else {
            return None;
        };
        match spec.seed.as_mut()? {
            SeedSpec::NoCloud(settings) => settings.user_data.as_mut(),
            SeedSpec::Blank => None,
        }
    }
}

impl calls::Facts {
    /// [`Call::Facts`] for the cluster of that state.
    pub fn new(state: &State) -> Self {
        let cluster = state.cluster.as_ref();
        let dir = |template| cluster.map_or_else(String::new, |cluster| cluster.storage_dir(template));
        let (file_storage_dir, volumes) = (dir(DiskTemplate::File), dir(DiskTemplate::Plain));
        Self { file_storage_dir, volumes, pools: state.pools.values().cloned().collect(), soon: false, survey: None }
    }

    /// As [`Self::new`], for a caller with a short timeout.
    pub fn quick(state: &State) -> Self {
        Self { soon: true, ..Self::new(state) }
    }

    /// [`Call::Facts`] with a [`Survey`].
    pub fn with_survey(self, needs: Vec<placement::Need>, running: bool) -> Self {
        Self { survey: Some(Survey { needs, running }), ..self }
    }

    /// [`Call::Facts`] that asks neither LVM nor the added pools.
    pub fn without_volumes(self) -> Self {
        Self { volumes: String::new(), pools: Vec::new(), ..self }
    }
}

/// Directory for exported instances on each node.
pub const EXPORTS: &str = "/srv/ganeti/export";

/// Bytes covered by one digest. The last chunk of a disk may be shorter.
pub const DIGEST_CHUNK: u64 = 4 << 20;
