//! The sessions of fault tolerance (protocol, section 13). In a session, one run sends its checkpoints to one node.

mod conditions;

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use self::conditions::drop_obsolete_mode;
pub use self::conditions::{REWIND, unsupported_hardware};
use crate::{DiskId, InstanceId, NodeGeneration, NodeId, RunId, State, Timestamp};

/// The protection of one run by one backup node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The run that is reserved for the standby VM. It also identifies the session.
    pub id: RunId,
    /// The protected instance.
    pub instance: InstanceId,
    /// The protected run.
    pub run: RunId,
    /// The owner of that run.
    pub primary: NodeGeneration,
    /// The node that stores the checkpoints.
    pub backup: NodeGeneration,
    /// The instance's disks, with their sizes in MiB.
    pub disks: BTreeMap<DiskId, u64>,
    /// How far the session has come.
    pub phase: Phase,
}

/// The phase of a [`Session`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The guest's memory is being copied. A checkpoint may be stored already.
    Syncing,
    /// The backup node has stored a checkpoint.
    Protected,
    /// The VM has died on a live node, and waits for its takeover.
    Stopped,
    /// The backup node has taken the instance over, and may resume it.
    Resuming,
}

/// Why an instance has no session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// An operation on the guest needed the session to end.
    Operation,
    /// The checkpoints are larger than the link carries.
    TooSlow,
    /// The backup node did not answer.
    BackupSilent,
    /// The guest or a node lacks something, which the text names.
    Unsupported(String),
    /// Any other failure, which the text describes.
    Failed(String),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Operation => "an operation on the guest has interrupted its checkpoints",
            Self::TooSlow => "the guest changes its memory faster than the link to the backup node carries it",
            Self::BackupSilent => "the backup node did not confirm a checkpoint in time",
            Self::Unsupported(text) | Self::Failed(text) => text,
        })
    }
}

/// Why a run's protection last ended, or could not begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    pub run: RunId,
    pub reason: Reason,
    /// When it was recorded.
    pub at: Timestamp,
}

/// The outcome of the takeover of an instance with `ft=on`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Recovery {
    /// The guest continued from its last checkpoint.
    Resumed,
    /// The guest was booted, for this reason.
    Booted(String),
}

/// What the replicated state knows of fault tolerance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// The current sessions.
    pub sessions: BTreeMap<InstanceId, Session>,
    /// The last interruption of each current run.
    pub interruptions: BTreeMap<InstanceId, Interruption>,
    /// The outcome of each instance's last takeover.
    pub recoveries: BTreeMap<InstanceId, Recovery>,
}

impl Protection {
    /// Returns the session in which a standby VM waits for an instance. After the takeover that VM is the instance's own.
    pub fn standby(&self, instance: InstanceId) -> Option<&Session> {
        self.sessions.get(&instance).filter(|session| session.phase != Phase::Resuming)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.interruptions.is_empty() && self.recoveries.is_empty()
    }
}

/// An instance's protection, as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FtState {
    /// A takeover would resume the guest.
    Protected,
    /// The guest's memory is being copied to the backup node.
    Syncing,
    /// A takeover would boot the guest.
    Unprotected,
    /// The instance has `ft=off`, or is stopped.
    Off,
}

impl FtState {
    /// Returns the value of the field `ft_state`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Protected => "protected",
            Self::Syncing => "syncing",
            Self::Unprotected => "unprotected",
            Self::Off => "off",
        }
    }
}

/// Whose writes the cuts of a snapshot contain (F11).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutSource {
    /// The run whose disks were cut.
    pub run: RunId,
    /// Its session, if it has one.
    pub session: Option<RunId>,
}

/// A command of a session's primary or backup node. It needs no master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The proposer.
    pub by: NodeGeneration,
    pub instance: InstanceId,
    pub change: Change,
}

/// The content of a [`Report`]. A lone run ID is that of the session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Begins a session, and returns its ID as [`Applied::Run`](crate::Applied::Run) (F1).
    Protect {
        /// The proposer's run.
        run: RunId,
        backup: NodeId,
    },
    /// The first checkpoint is stored.
    Protected(RunId),
    /// Ends the session, unless it is resuming (F2).
    Unprotect(RunId, Reason),
    /// Records why the owner begins no session.
    Declined {
        /// The proposer's run.
        run: RunId,
        reason: Reason,
    },
    /// The primary's VM has died, and its NBD exports are closed (F12).
    Stopped(RunId),
    /// Ends a session that is resuming (F10).
    Recovered(RunId, Recovery),
}

/// What a state means for the output that a session's primary holds (F8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The backup node may still resume the guest, or the state is too old to tell.
    Open,
    /// The session has ended, and the run continues on its node.
    Alone,
    /// The run has ended.
    Lost,
}

impl Session {
    /// Returns the session's standing in `state`, which may be of any age.
    pub fn standing(&self, state: &State) -> Standing {
        if state.last_run < self.id.0 {
            return Standing::Open;
        }
        let instance = state.instances.get(&self.instance).filter(|instance| instance.run == Some(self.run));
        match instance.and_then(|instance| instance.owner) {
            None => Standing::Lost,
            // A node that was declared dead may get its run back, or lose it to a takeover.
            Some(owner) if state.has_ended(owner) || self.phase_in(state).is_some() => Standing::Open,
            Some(_) => Standing::Alone,
        }
    }

    /// Returns the session's phase in `state`, if it exists there.
    pub fn phase_in(&self, state: &State) -> Option<Phase> {
        let current = state.ft.sessions.get(&self.instance)?;
        (current.id == self.id).then_some(current.phase)
    }
}
