//! Redaction of jobs for the user who views them.

use model::private_params::{REDACTED, has_private_params};
use model::{Job, JobStatus, Op, State};
use protocol::Failure;
use serde_json::{Value, json};

/// The name of root on a node's local socket. Users of the remote API have a prefix.
pub const ROOT: &str = "root";

/// Opcodes that only root can submit, and whose parameters, messages or results are a command's output or hold a secret.
const FOR_ROOT: [&str; 4] =
    ["OP_CLUSTER_COPY_FILE", "OP_CLUSTER_RUN_COMMAND", "OP_OOB_COMMAND", "OP_RESTRICTED_COMMAND"];

/// Opcodes that can name an image by a URL, which may have credentials.
const WITH_IMAGES: [&str; 4] =
    ["OP_IMAGE_ADD", "OP_INSTANCE_CREATE", "OP_INSTANCE_MULTI_ALLOC", "OP_INSTANCE_REINSTALL"];

/// The opcode whose log contains the join token.
const NODE_ADD: &str = "OP_NODE_ADD";

fn id(op: &Op) -> &str {
    op.input["OP_ID"].as_str().unwrap_or_default()
}

/// Removes from a job what `user` may not see. Private OS parameters are hidden from everyone. Only root sees steps,
/// because they hold generated values such as a DRBD secret.
pub fn conceal(job: &mut Job, user: &str) {
    job.redact_private_params();
    for op in job.ops.iter_mut().filter(|_| user != ROOT) {
        let id = id(op).to_owned();
        op.steps.clear();
        if WITH_IMAGES.contains(&id.as_str()) {
            crate::ops::conceal_urls(&mut op.input);
        }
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

/// Decrypts the token in the messages of a job that adds a node. A witness that could read it could join as that node.
pub fn decrypt_join_token(job: &mut Job, decrypt: &dyn Fn(&str) -> Option<String>) {
    for op in job.ops.iter_mut().filter(|op| id(op) == NODE_ADD) {
        let Some(encrypted) = crate::ops::encrypted_join_token(op) else { continue };
        let Some(token) = decrypt(&encrypted) else { continue };
        for line in op.log.iter_mut() {
            line.message = line.message.replace(&encrypted, &token);
        }
    }
}

/// Returns the redacted state from which `user`'s job table is built. Tables show no steps, so most jobs need not be
/// copied.
pub fn for_job_table(state: &State, user: &str, decrypt: &dyn Fn(&str) -> Option<String>) -> State {
    let hides = |op: &Op| {
        user != ROOT && WITH_IMAGES.contains(&id(op))
            || has_private_params(&op.input)
            || id(op) == NODE_ADD
            || FOR_ROOT.contains(&id(op))
    };
    let mut seen = state.clone();
    for job in state.jobs.values().filter(|job| job.ops.iter().any(hides)) {
        if let Some(job) = seen.jobs.get_mut(&job.id) {
            conceal(job, user);
            decrypt_join_token(job, decrypt);
        }
    }
    seen
}
