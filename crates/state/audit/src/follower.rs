//! Derives records from the replicated state: one for each opcode, and those of the cluster's own decisions.
//!
//! Every server derives the same positions, so a job is recorded once, whoever has submitted it and whichever master
//! has run it.

use std::collections::BTreeMap;

use model::event::{Event, EventKind};
use model::history::{instance_of, node_of};
use model::secret::Ciphertext;
use model::{HistoryEvent, InstanceId, Job, JobId, JobStatus, Op, State, Timestamp};
use protocol::audit::{CLUSTER, Kind, Outcome, Record, bounded, summary, visit_objects};
use protocol::backups::short_id;
use protocol::format::date_time_utc;
use protocol::op::names::{Kind as NameKind, Meaning};
use protocol::op::replies::RestoredBackup;
use protocol::op::{Definition, OpId};
use protocol::reason::Reason;
use protocol::{Failure, Opcode};
use serde::Deserialize as _;
use serde_json::Value;

use crate::hash;

/// Remembers what it has derived.
#[derive(Default)]
pub struct Follower {
    /// The number of ended opcodes of each job in the queue.
    jobs: BTreeMap<JobId, usize>,
    last_event: u64,
}

impl Follower {
    /// Returns the records that are new or have changed since the previous call.
    pub fn follow(&mut self, state: &State) -> Vec<Record> {
        let mut records = Vec::new();
        self.jobs.retain(|id, _| state.jobs.get(id).is_some());
        for job in state.jobs.values() {
            let ended = job.ops.iter().filter(|op| op.status.is_final()).count();
            match self.jobs.insert(job.id, ended) {
                None => records.extend(of_job(state, job)),
                Some(known) if known == ended => {}
                Some(known) => {
                    records.extend(of_opcodes(state, job, |index, op| index >= known && op.status.is_final()))
                }
            }
        }
        records.extend(state.events.after(self.last_event).filter_map(|event| of_event(state, event)));
        self.last_event = state.events.last_seq();
        records
    }
}

/// Returns the records of a job. Dry runs and the remote API's queries have none.
pub fn of_job(state: &State, job: &Job) -> Vec<Record> {
    of_opcodes(state, job, |_, _| true)
}

fn of_opcodes(state: &State, job: &Job, is_wanted: impl Fn(usize, &Op) -> bool) -> Vec<Record> {
    if job.is_query() || job.ops.iter().all(|op| op.input[jobs::DRY_RUN] == true) {
        return Vec::new();
    }
    // The trail gets no more of a job than the role `read` sees.
    let mut shown = job.clone();
    jobs::visibility::conceal(&mut shown, "");
    let first_id = hash(&format!("job {}", job.id)) >> 12;
    let wanted = job.ops.iter().zip(shown.ops.iter()).enumerate().filter(|(index, (op, _))| is_wanted(*index, op));
    let records = wanted.map(|(index, (op, shown))| {
        let opcode = Opcode::of(op);
        let action = opcode.as_ref().map_or_else(|| shown.summary.clone(), summary);
        let mut record = Record::new(job.received, first_id + index as u64, Kind::Job, &job.user, &action);
        if let Some(opcode) = opcode {
            visit_objects(opcode, |meaning, name| record.add_object(name, instance(state, job, op, meaning, name)));
        }
        // Job lists name no object for some opcodes, such as those of tags.
        if let Some(object) = record.objects.first().filter(|_| !action.ends_with(')')) {
            record.action = format!("{action}({})", object.name);
        }
        record.action.extend(restored_backup(shown));
        add_restored_config(&mut record, op);
        let reason = Reason::trail(&op.input).into_iter().rfind(|reason| reason.0 == Reason::of_user("").0);
        record.reason = reason.map(|reason| bounded(&reason.1));
        (record.job, record.parameters) = (Some(job.id), parameters(&shown.input));
        let ended = op.end.or(job.end).unwrap_or(job.received);
        match op.status {
            JobStatus::Success => record.end(ended, Outcome::Success, None),
            JobStatus::Canceled => record.end(ended, Outcome::Canceled, None),
            JobStatus::Error => {
                let failure = Failure::from_result(&shown.result);
                let outcome = match Outcome::of(&failure) {
                    Outcome::Refused if jobs::has_acted(op) => Outcome::Failed,
                    outcome => outcome,
                };
                record.end(ended, outcome, Some(&failure.text))
            }
            JobStatus::Queued | JobStatus::Waiting | JobStatus::Canceling | JobStatus::Running => {
                Record { outcome: Outcome::Pending, ..record }
            }
        }
    });
    records.collect()
}

/// Says which backup a restore has taken. Its parameters rarely do, and the job with its result is not kept for long.
fn restored_backup(op: &Op) -> Option<String> {
    if OpId::of(&op.input) != Some(OpId::BackupRestore) {
        return None;
    }
    let backup = RestoredBackup::deserialize(&op.result).ok()?.backup;
    let (id, time) = (short_id(&backup.id), date_time_utc(backup.time));
    Some(bounded(&format!(": backup {id} of {} from {time}, made by {}", backup.instance, backup.cluster)))
}

/// Names the backup that `restore-config` has read, and what it has added. Its parameters have neither.
fn add_restored_config(record: &mut Record, op: &Op) {
    if OpId::of(&op.input) != Some(OpId::BackupRestoreConfig) {
        return;
    }
    // The result lacks the backup, which the first step has chosen.
    if let Some(done) = op.steps.get("check").and_then(|step| step.done.as_ref())
        && let (Some(id), Some(cluster)) = (done.output["id"].as_str(), done.output["cluster"].as_str())
        && let Some(time) = done.output["time"].as_u64()
    {
        let (id, time) = (short_id(id), date_time_utc(Timestamp(time)));
        record.action = format!("{}: backup {id} from {time}, made by {cluster}", record.action);
    }
    let restored = Vec::from_iter(op.result["restored"].as_array().into_iter().flatten().filter_map(Value::as_str));
    // An object reads `user "ana"`, and a setting has no quotes.
    for name in restored.iter().filter_map(|what| what.split('"').nth(1)) {
        record.add_object(name, None);
    }
    if !restored.is_empty() {
        record.action = bounded(&format!("{}; restored {}", record.action, restored.join(", ")));
    }
}

/// Returns the instance that a name in an opcode means.
fn instance(state: &State, job: &Job, op: &Op, meaning: Meaning<'_>, name: &str) -> Option<InstanceId> {
    if let Some(bound) = jobs::ops::bound_instance(&op.input, name) {
        return Some(bound);
    }
    let ended = op.end.unwrap_or(Timestamp(u64::MAX));
    let is_meant = match meaning {
        Meaning::New(NameKind::Instance) | Meaning::BackedUp => op.status == JobStatus::Success,
        // The cluster's own jobs are not bound to their instances.
        Meaning::Existing(NameKind::Instance) => true,
        Meaning::New(_) | Meaning::Existing(_) | Meaning::SnapshotOf(_) | Meaning::Verbatim => false,
    };
    // A later instance may have taken the name.
    state
        .instance_by_name(name)
        .filter(|found| is_meant && found.ctime <= ended.max(job.received))
        .map(|found| found.id)
}

/// Lists the parameters that differ from their defaults.
fn parameters(input: &Value) -> Option<String> {
    let declared = &Definition::cached_schema(OpId::of(input)?.as_str())?["properties"];
    let mut words = Vec::new();
    for (name, value) in input.as_object()? {
        if declared.get(name).is_some_and(|schema| schema["default"] != *value) {
            flatten(name, value, &mut words);
        }
    }
    (!words.is_empty()).then(|| bounded(&words.join(" ")))
}

fn flatten(name: &str, value: &Value, words: &mut Vec<String>) {
    match value {
        Value::Null => {}
        Value::Object(members) => members.iter().for_each(|(key, it)| flatten(&format!("{name}.{key}"), it, words)),
        Value::Array(items) => items.iter().for_each(|item| flatten(name, item, words)),
        // The trail outlives the key, and leaves the cluster through syslog.
        Value::String(text) if Ciphertext::parse(text).is_some() => {}
        Value::String(text) if !text.contains(char::is_whitespace) => words.push(format!("{name}={text}")),
        Value::String(_) | Value::Bool(_) | Value::Number(_) => words.push(format!("{name}={value}")),
    }
}

fn of_event(state: &State, event: &Event) -> Option<Record> {
    use HistoryEvent::{ForcedRecovery, NewMaster, NodeDead, NodeOff, TakenOver};
    let EventKind::History(history) = &event.what else { return None };
    // No request stands for what a directory says of its users.
    if let HistoryEvent::UserChanged { user, change, by } = &history.what
        && by == model::directory::AUTHOR
    {
        let (id, action) = (hash(&format!("event {}", event.seq)), format!("user {user}: {change}"));
        let mut record = Record::new(event.at, id, Kind::User, by, &action);
        record.add_object(user, None);
        return Some(record.end(event.at, Outcome::Success, None));
    }
    if !matches!(
        history.what,
        NewMaster { .. } | NodeDead { .. } | NodeOff { .. } | TakenOver { .. } | ForcedRecovery { .. }
    ) {
        return None;
    }
    let text = query::events::describe(state, event);
    let mut record = Record::new(event.at, hash(&format!("event {}", event.seq)), Kind::Cluster, CLUSTER, &text);
    if let Some((id, name)) = instance_of(&history.what) {
        record.add_object(name, Some(id));
    }
    if let Some(node) = node_of(&history.what) {
        record.add_object(&state.node_name(node), None);
    }
    Some(record.end(event.at, Outcome::Success, None))
}

#[cfg(test)]
mod tests {
    use model::testing::{INSTANCE, mirrored, run};
    use model::{Command, Level, NewJob};
    use serde_json::json;

    use super::*;

    /// Returns a state with `vm1` and a queued job, and a follower that has seen all but the job.
    fn with_job(input: &Value) -> (State, Follower) {
        let (mut state, mut follower) = (State { level: Level::MAX, ..mirrored("cc", 2) }, Follower::default());
        follower.follow(&state);
        let job =
            NewJob { ops: vec![(input.clone(), "X".into())], priority: 0, depends: Vec::new(), user: "root".into() };
        run(&mut state, vec![Command::SubmitJob(job)]).unwrap();
        (state, follower)
    }

    #[test]
    fn an_opcode_is_recorded_when_it_is_queued_and_when_it_ends() {
        let reason = [Reason::of_user("too small")];
        let (mut state, mut follower) = with_job(&json!({
            "OP_ID": "OP_INSTANCE_SET_PARAMS", "instance_name": "vm1", "beparams": {"maxmem": 4096}, "reason": reason,
        }));
        let [queued] = follower.follow(&state).try_into().unwrap();
        assert_eq!((queued.outcome, queued.action.as_str()), (Outcome::Pending, "INSTANCE_SET_PARAMS(vm1)"));
        assert_eq!(queued.parameters.as_deref(), Some("beparams.maxmem=4096 instance_name=vm1"));
        assert_eq!((queued.objects[0].uuid, queued.reason.as_deref()), (Some(INSTANCE), Some("too small")));
        assert!(follower.follow(&state).is_empty());

        run(&mut state, vec![Command::CancelJob { job: JobId(1) }]).unwrap();
        let [ended] = follower.follow(&state).try_into().unwrap();
        assert_eq!((ended.position(), ended.outcome), (queued.position(), Outcome::Canceled));
    }

    #[test]
    fn the_action_names_the_object_of_a_tag() {
        let (state, mut follower) =
            with_job(&json!({"OP_ID": "OP_TAGS_SET", "kind": "instance", "name": "vm1", "tags": ["no-backup"]}));
        assert_eq!(follower.follow(&state)[0].action, "TAGS_SET(vm1)");
    }

    #[test]
    fn a_restore_names_the_backup_that_it_has_chosen() {
        let (state, _) = with_job(&json!({"OP_ID": "OP_BACKUP_RESTORE", "instance_name": "vm1", "target": "nas"}));
        let mut job = Job::clone(state.jobs.get(&JobId(1)).unwrap());
        let backup = json!({
            "id": "3f2a9c1e".repeat(8), "instance": "vm1", "instance_id": INSTANCE, "cluster": "lost", "time": 0,
            "schedule": null, "frozen": true, "disks": [],
        });
        for op in job.ops.iter_mut() {
            (op.status, op.result) = (JobStatus::Success, json!({"instance_name": "vm1", "backup": backup}));
        }
        let time = date_time_utc(Timestamp(0));
        let expected = format!("BACKUP_RESTORE(vm1): backup 3f2a9c1e of vm1 from {time}, made by lost");
        assert_eq!(of_job(&state, &job)[0].action, expected);
    }

    /// Returns the record of an opcode that has ended after one step.
    fn after_step(input: &Value, step: &str, output: &Value, status: JobStatus, result: &Value) -> Record {
        let (state, _) = with_job(input);
        let mut job = Job::clone(state.jobs.get(&JobId(1)).unwrap());
        for op in job.ops.iter_mut() {
            let done = json!({"begun": 1, "done": {"at": 2, "output": output}});
            op.steps.insert(step.to_owned(), serde_json::from_value(done).unwrap());
            (op.status, op.result) = (status, result.clone());
        }
        of_job(&state, &job).remove(0)
    }

    #[test]
    fn a_restored_configuration_names_its_backup_and_its_objects() {
        let input = json!({"OP_ID": "OP_BACKUP_RESTORE_CONFIG", "target": "nas"});
        let backup = json!({"id": "3f2a9c1e".repeat(8), "cluster": "lost", "time": 0});
        let result = json!({"restored": ["user \"ana\"", "automatic balancing"], "skipped": ["user \"bo\""]});
        let record = after_step(&input, "check", &backup, JobStatus::Success, &result);
        assert_eq!(json!(record.objects), json!([{"name": "nas"}, {"name": "ana"}]));
        let time = date_time_utc(Timestamp(0));
        let end = format!(": backup 3f2a9c1e from {time}, made by lost; restored user \"ana\", automatic balancing");
        assert!(record.action.ends_with(&end), "{}", record.action);
    }

    #[test]
    fn an_opcode_that_has_given_up_its_work_has_failed() {
        let input = json!({"OP_ID": "OP_INSTANCE_CREATE", "instance_name": "new"});
        let error = Failure::refused(protocol::ErrorCode::WrongState, "The node is down").to_result();
        let outcome = |step| after_step(&input, step, &Value::Null, JobStatus::Error, &error).outcome;
        assert_eq!(["check", "given-up"].map(outcome), [Outcome::Refused, Outcome::Failed]);
    }

    #[test]
    fn no_secret_of_a_job_and_no_dry_run_is_recorded() {
        let source = json!({"from": "url", "url": "https://me:hunter2@example.com/cd.iso?key=hunter2", "checksum": ""});
        for (input, count) in [
            (json!({"OP_ID": "OP_CLUSTER_RUN_COMMAND", "command": "echo hunter2"}), 1),
            (
                json!({"OP_ID": "OP_INSTANCE_REINSTALL", "instance_name": "vm1", "osparams_private": {"a": "hunter2"}}),
                1,
            ),
            (json!({"OP_ID": "OP_IMAGE_ADD", "image_name": "cd", "source": source}), 1),
            (json!({"OP_ID": "OP_INSTANCE_REMOVE", "instance_name": "vm1", "dry_run": true}), 0),
        ] {
            let (state, mut follower) = with_job(&input);
            assert!(serde_json::from_value::<Opcode>(input.clone()).is_ok(), "{input}");
            let records = follower.follow(&state);
            assert!(records.len() == count && !json!(records).to_string().contains("hunter2"), "{records:?}");
        }
    }
}
