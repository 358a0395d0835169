//! The content of a Raft log entry.

use serde::{Deserialize, Serialize};

use crate::{Command, Incarnation, Timestamp};

/// A batch of commands, accepted or rejected as a whole: one log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// The proposer's incarnation. The proposal is rejected if the state's differs.
    pub incarnation: Incarnation,
    /// The proposer's master term, for commands that only the master may issue. Any other term is rejected, so that a
    /// former master's in-flight proposals cannot take effect under its successor.
    #[serde(rename = "office")]
    pub master_term: Option<u64>,
    /// The proposer's wall-clock time.
    pub at: Timestamp,
    /// The commands, in order.
    pub commands: Vec<Command>,
}

impl Proposal {
    /// Parses a proposal. The parser of commands is large, and the crates above reuse the one that this compiles.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }

    /// Serializes the proposal; see [`Self::from_json`].
    pub fn to_json(&self) -> serde_json::Result<Box<serde_json::value::RawValue>> {
        serde_json::value::to_raw_value(self)
    }

    /// Returns whether the proposal changes nothing but jobs and the counters of replicas, as most Raft log entries do.
    pub fn affects_only_jobs(&self) -> bool {
        use Command::{ArchiveJob, RecordJob, SubmitJob};
        self.commands.iter().all(|command| match command {
            Command::ReportReplicas(report) => matches!(report.what, crate::rewind::ReplicaEvent::Starts(_)),
            other => matches!(other, SubmitJob(_) | RecordJob { .. } | ArchiveJob { .. }),
        })
    }
}
