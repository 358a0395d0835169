//! Operations on the job queue itself, and on what watches over instances. None of them is an opcode of Ganeti, where the
//! command line has other ways to its daemon. Those whose names begin with `OP_QUEUE_` are taken and begun also where the
//! queue is drained or full.

use model::{FilterAction, JobId, Uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Parameters of `OP_QUEUE_SET_DRAIN_FLAG`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueSetDrainFlag {
    /// Take no new jobs.
    pub drain_flag: bool,
}

/// Parameters of `OP_QUEUE_CHANGE_PRIORITY`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueChangePriority {
    /// The job.
    pub job_id: JobId,
    /// −20 (first) to 19 (last).
    pub priority: i8,
}

/// Parameters of `OP_QUEUE_REPLACE_FILTER`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueReplaceFilter {
    /// Its identity; absent: a new one. The result is it.
    pub uuid: Option<Uuid>,
    /// Lower ones are asked first.
    #[serde(default)]
    pub priority: u32,
    /// What has to hold of a job: `[["opcode", ["=", "OP_ID", "OP_INSTANCE_CREATE"]]]`.
    #[serde(default)]
    pub predicates: Vec<Value>,
    /// What becomes of it.
    pub action: FilterAction,
    /// Why: `[source, reason, time]` each.
    #[serde(default)]
    pub reason_trail: Vec<Value>,
}

/// Parameters of `OP_QUEUE_DELETE_FILTER`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueDeleteFilter {
    /// Its identity.
    pub uuid: Uuid,
}

/// Parameters of `OP_WATCHER_SET_PAUSE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatcherSetPause {
    /// For how many seconds instances that ended although they should run are left alone; absent: they are seen to again.
    pub duration: Option<u64>,
}
