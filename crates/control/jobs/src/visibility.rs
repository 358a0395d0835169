//! Redaction of jobs for the user who views them.

use model::caller::has_root_rights;
use model::private_params::{REDACTED, has_private_params};
use model::secret::Ciphertext;
use model::{Job, JobStatus, Op, State};
use protocol::Failure;
use protocol::op::{OpId, Secrets};
use serde_json::{Value, json};

/// An opcode that this release does not know may hold anything.
fn secrets(op: &Op) -> Secrets {
    OpId::of(&op.input).map_or(Secrets::All, |id| id.definition().secrets)
}

/// Removes from a job what `user` may not see. Private OS parameters are hidden from everyone. Only root sees steps,
/// because they hold generated values such as a DRBD secret.
pub fn conceal(job: &mut Job, user: &str) {
    job.redact_private_params();
    let is_submitter = job.user == user;
    for op in job.ops.iter_mut().filter(|_| !has_root_rights(user)) {
        op.steps.clear();
        match secrets(op) {
            Secrets::None => {}
            Secrets::Parameters => crate::ops::conceal_urls(&mut op.input),
            Secrets::JoinToken => op.log.clear(),
            Secrets::Settings if is_submitter => {}
            Secrets::Settings => {
                op.log.clear();
                if let Some(result) = op.result.as_object_mut() {
                    result.remove("different");
                }
            }
            Secrets::All => {
                let id = op.input["OP_ID"].as_str().unwrap_or_default().to_owned();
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
}

/// Decrypts what [`conceal`] has left of the texts that a witness must not read.
pub fn decrypt_texts(job: &mut Job, decrypt: &dyn Fn(&str) -> Option<String>) {
    for op in job.ops.iter_mut() {
        match secrets(op) {
            Secrets::JoinToken => decrypt_join_token(op, decrypt),
            Secrets::All => decrypt_command(op, decrypt),
            Secrets::None | Secrets::Parameters | Secrets::Settings => {}
        }
    }
}

/// A witness that could read the token in the messages of `node add` could join as that node.
fn decrypt_join_token(op: &mut Op, decrypt: &dyn Fn(&str) -> Option<String>) {
    let Some(encrypted) = crate::ops::encrypted_join_token(op) else {
        // An archived job has no steps, and its token is no longer valid.
        for line in op.log.iter_mut() {
            line.message = redact_ciphertexts(&line.message);
        }
        return;
    };
    let Some(token) = decrypt(&encrypted) else { return };
    for line in op.log.iter_mut() {
        line.message = line.message.replace(&encrypted, &token);
    }
}

/// Restores a command's line, also in the summary, and the output that ends each row of its result.
fn decrypt_command(op: &mut Op, decrypt: &dyn Fn(&str) -> Option<String>) {
    let plain = |value: &Value| value.as_str().filter(|text| Ciphertext::parse(text).is_some()).and_then(decrypt);
    if let Some(line) = plain(&op.input["command"]) {
        op.input["command"] = line.as_str().into();
        op.summary = op.summary.replacen(REDACTED, &line, 1);
    }
    for output in op.result.as_array_mut().into_iter().flatten().filter_map(|row| row.as_array_mut()?.last_mut()) {
        if let Some(text) = plain(output) {
            *output = text.into();
        }
    }
}

fn redact_ciphertexts(message: &str) -> String {
    let words = message.split(' ').map(|word| if Ciphertext::parse(word).is_some() { REDACTED } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the redacted state from which `user`'s job table is built. Tables show no steps, so most jobs need not be
/// copied.
pub fn for_job_table(state: &State, user: &str, decrypt: &dyn Fn(&str) -> Option<String>) -> State {
    let hides = |op: &Op| match secrets(op) {
        Secrets::None => false,
        Secrets::Parameters => !has_root_rights(user) || has_private_params(&op.input),
        Secrets::Settings => !has_root_rights(user),
        Secrets::JoinToken | Secrets::All => true,
    };
    let mut seen = state.clone();
    for job in state.jobs.values().filter(|job| job.ops.iter().any(hides)) {
        if let Some(job) = seen.jobs.get_mut(&job.id) {
            conceal(job, user);
            decrypt_texts(job, decrypt);
        }
    }
    seen
}
