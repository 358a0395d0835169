//! What a user sees of jobs.

use model::private_params::{REDACTED, has_private_params};
use model::{Job, JobStatus, Op, State};
use opcodes::Failure;
use serde_json::{Value, json};

/// The name of root on a node's local socket. Users of the remote API have a prefix.
pub const ROOT: &str = "root";

/// Opcodes that only root can submit, and whose parameters, messages or results are a command's output or hold a secret.
const FOR_ROOT: [&str; 4] =
    ["OP_CLUSTER_COPY_FILE", "OP_CLUSTER_RUN_COMMAND", "OP_OOB_COMMAND", "OP_RESTRICTED_COMMAND"];

/// Its messages have the token with which a machine can join.
const NODE_ADD: &str = "OP_NODE_ADD";

fn id(op: &Op) -> &str {
    op.input["OP_ID"].as_str().unwrap_or_default()
}

/// Takes out of a job what `user` may not see. Nobody sees private OS parameters, and only root sees steps: they hold what
/// the job has chosen, such as the secret of a DRBD disk.
pub fn conceal(job: &mut Job, user: &str) {
    job.redact_private_params();
    for op in job.ops.iter_mut().filter(|_| user != ROOT) {
        let id = id(op).to_owned();
        op.steps.clear();
        if id == NODE_ADD {
            op.log.clear();
        } else if FOR_ROOT.contains(&id.as_str()) {
            op.log.clear();
            op.summary = id.trim_start_matches("OP_").to_owned();
            op.input = json!({ "OP_ID": id });
            op.result = match op.status {
                JobStatus::Success => REDACTED.into(),
                JobStatus::Error => Failure::failed(REDACTED).to_result(),
                _ => Value::Null,
            };
        }
    }
}

/// The state from which `user`'s table of jobs is made. A table has no steps, so most jobs need no copy.
pub fn for_job_table(state: &State, user: &str) -> State {
    let hides = |op: &Op| has_private_params(&op.input) || id(op) == NODE_ADD || FOR_ROOT.contains(&id(op));
    let mut seen = state.clone();
    for job in state.jobs.values().filter(|job| job.ops.iter().any(hides)) {
        seen.jobs.get_mut(&job.id).into_iter().for_each(|job| conceal(job, user));
    }
    seen
}
