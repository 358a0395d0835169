//! Jobs, their opcodes, and the record of every step.
//!
//! A step is recorded before and after it executes. A new master that resumes a job skips the completed steps and
//! repeats the one in progress, so every step must be idempotent.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cause::Cause;
use crate::ids::{JobId, Timestamp};
use crate::shared::SharedList;

/// Maximum number of unfinished jobs. Part of the state machine, because all nodes must agree on it.
pub const MAX_QUEUED_JOBS: usize = crate::limits::QUEUED_JOBS.value;

/// The user of the jobs with which the cluster restarts instances.
pub const WATCHER: &str = SystemUser::Watcher.name();

/// The owner of a job that the cluster submits by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemUser {
    /// Restarts instances, and cleans up after interrupted migrations.
    Watcher,
    /// Runs scheduled backups, drills and comparisons of replicas.
    Schedule,
    /// Moves instances off a node that has lost its uplink.
    Uplink,
    /// Cures recorded problems.
    Repair,
    /// Balances the nodes.
    Balancer,
}

impl SystemUser {
    /// Returns the name in [`Job::user`].
    pub const fn name(self) -> &'static str {
        match self {
            Self::Watcher => "watcher",
            Self::Schedule => "schedule",
            Self::Uplink => "uplink",
            Self::Repair => "repair",
            Self::Balancer => "balancer",
        }
    }

    /// Returns the priority of its jobs.
    pub const fn priority(self) -> i8 {
        match self {
            // Ahead of users' jobs, because an instance is down.
            Self::Watcher => -10,
            Self::Uplink | Self::Repair => 0,
            // Ganeti's "low", so that users' jobs go first.
            Self::Schedule | Self::Balancer => 10,
        }
    }
}

/// Status of a job, derived from that of its opcodes. The names are Ganeti's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobStatus {
    /// Not yet scheduled.
    Queued,
    /// Waiting for locks or for another job.
    Waiting,
    /// To be cancelled as soon as that is safe.
    Canceling,
    /// Executing.
    Running,
    /// Cancelled before it changed anything.
    Canceled,
    /// All its opcodes succeeded.
    Success,
    /// One of its opcodes failed; the rest were not tried.
    Error,
}

/// Status of an opcode, with the same values as that of a job.
pub type OpStatus = JobStatus;

impl JobStatus {
    /// Returns Ganeti's name for the status.
    pub fn as_str(self) -> &'static str {
        match self {
            JobStatus::Queued => "queued",
            JobStatus::Waiting => "waiting",
            JobStatus::Canceling => "canceling",
            JobStatus::Running => "running",
            JobStatus::Canceled => "canceled",
            JobStatus::Success => "success",
            JobStatus::Error => "error",
        }
    }

    /// Returns whether the job has finished.
    pub fn is_final(self) -> bool {
        matches!(self, JobStatus::Canceled | JobStatus::Success | JobStatus::Error)
    }
}

/// Kind of a line in an opcode's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogKind {
    /// Text for the administrator.
    Message,
}

/// The severity of a line in an opcode's log that reports a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogSeverity {
    /// The administrator should read the line even if the job succeeds.
    Warning,
    /// A verification has found an error.
    Error,
}

/// A line of an opcode's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogEntry {
    /// Sequence number within the job, from 1. Clients poll for the entries after the last one they saw.
    pub serial: u64,
    /// When it was written.
    pub at: Timestamp,
    pub kind: LogKind,
    pub message: String,
    /// Its severity, if the master has recorded one. Read it with [`Op::count_lines`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub severity: Option<LogSeverity>,
}

/// A step of an opcode.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// Start time of the latest attempt.
    pub begun: Timestamp,
    /// Set once it is done.
    pub done: Option<StepDone>,
}

/// Completion of a [`Step`]. A separate struct, so that a snapshot distinguishes an output of `null` from no output.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepDone {
    /// When it was done.
    pub at: Timestamp,
    /// The step's result. A resumed opcode uses it instead of repeating the step.
    pub output: Value,
}

/// An opcode of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Op {
    /// The opcode with its parameters, `{"OP_ID": "OP_INSTANCE_CREATE", …}`.
    pub input: Value,
    /// One line for lists, `INSTANCE_CREATE(vm1)`.
    pub summary: String,
    pub status: OpStatus,
    /// Messages for the administrator.
    pub log: SharedList<LogEntry>,
    /// Its steps, by name.
    pub steps: BTreeMap<String, Step>,
    /// Result of a success; `[class, [text, code]]` of an error, as in Ganeti.
    pub result: Value,
    /// The cause of an error. It is not in `result`, because clients unpack that by position.
    #[serde(default, skip_serializing_if = "Cause::is_unknown")]
    pub cause: Cause,
    /// When it was taken from the queue.
    pub start: Option<Timestamp>,
    /// When it acquired its locks.
    pub exec: Option<Timestamp>,
    /// When it ended.
    pub end: Option<Timestamp>,
}

impl Op {
    /// Returns how many lines of the job log have this severity.
    pub fn count_lines(&self, severity: LogSeverity) -> usize {
        // Fallback for lines written below level 9, which have only Ganeti's prefix.
        let prefix = match severity {
            LogSeverity::Warning => "- WARNING:",
            LogSeverity::Error => "- ERROR:",
        };
        let has_severity = |line: &&LogEntry| match line.severity {
            Some(recorded) => recorded == severity,
            None => line.message.trim_start().starts_with(prefix),
        };
        self.log.iter().filter(has_severity).count()
    }
}

impl Op {
    /// Returns whether it is the watcher's restart of the instance with this name.
    pub fn restarts(&self, instance: &str) -> bool {
        self.input["OP_ID"] == "OP_INSTANCE_RESTART" && self.input["instance_name"] == instance
    }
}

/// A unit of work.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub id: JobId,
    /// Its opcodes, executed in order.
    pub ops: SharedList<Op>,
    pub status: JobStatus,
    /// −20 (first) to 19 (last).
    pub priority: i8,
    /// Jobs that must finish first, each with its acceptable final statuses.
    pub depends: Vec<(JobId, Vec<JobStatus>)>,
    /// The submitting user.
    pub user: String,
    /// When it was submitted.
    pub received: Timestamp,
    /// When the first opcode was begun.
    pub start: Option<Timestamp>,
    /// When it ended.
    pub end: Option<Timestamp>,
    /// Whether cancellation was requested.
    pub cancel: bool,
    /// Serial of the last line in its log.
    pub log_serial: u64,
}

/// A job to be queued.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewJob {
    /// Opcodes and their summaries.
    pub ops: Vec<(Value, String)>,
    /// −20 (first) to 19 (last).
    pub priority: i8,
    /// Jobs that must finish first, each with its acceptable final statuses.
    #[serde(default)]
    pub depends: Vec<(JobId, Vec<JobStatus>)>,
    /// The submitting user.
    pub user: String,
}

/// How an opcode ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobEnd {
    /// With a result.
    Success(Value),
    /// With an error, `[class, [text, code]]`.
    Error(Value),
    /// Before it had begun.
    Canceled,
}

/// Progress of a job, recorded by the master that runs it. An opcode only moves forward, from queued through waiting
/// and running to its end; a completed step stays completed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobChange {
    /// Opcode `op` waits for its locks.
    Waiting {
        /// Index of the opcode.
        op: usize,
    },
    /// Opcode `op` has its locks and runs.
    Running {
        /// Index of the opcode.
        op: usize,
    },
    /// A line for the administrator.
    Log {
        /// Index of the opcode.
        op: usize,
        message: String,
        /// Its severity, if it reports a problem.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        severity: Option<LogSeverity>,
    },
    /// A step begins.
    StepBegun {
        /// Index of the opcode.
        op: usize,
        /// Name of the step, unique within the opcode.
        step: String,
    },
    StepDone {
        /// Index of the opcode.
        op: usize,
        /// Name of the step.
        step: String,
        /// The step's result.
        output: Value,
    },
    /// A step that consists of the other commands in the same batch, and therefore happens exactly once. Its output is
    /// the [result](crate::Applied) of the preceding commands.
    Committed {
        /// Index of the opcode.
        op: usize,
        /// Name of the step.
        step: String,
    },
    /// The cause of the error with which opcode `op` ends in the same command.
    Cause {
        /// Index of the opcode.
        op: usize,
        cause: Cause,
    },
    /// An entry for an instance's timeline, from opcode `op`, which ends in the same command.
    Timeline {
        /// Index of the opcode.
        op: usize,
        instance: crate::InstanceId,
        kind: crate::timeline::EntryKind,
        /// The values for its text.
        details: Vec<String>,
    },
    /// Opcode `op` ended. After an error or a cancellation the rest of the job ends likewise.
    Ended {
        /// Index of the opcode.
        op: usize,
        end: JobEnd,
    },
}
