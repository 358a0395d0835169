//! Admission control: the size limits on what may enter the Raft log.
//!
//! The leader checks a proposal before appending it. A check in `apply` would be too late, since the entry would
//! already be stored and replicated. As a result, members need not agree on these limits, and a state that exceeds them
//! still opens.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use serde::Serialize;
use serde_json::Value;

use crate::command::{Command, Proposal, Rejection};
use crate::ids::JobId;
use crate::job::{Job, JobChange, JobStatus, NewJob};
use crate::limits::{self, Exceeded, json_size};
use crate::state::State;

/// Largest job, in bytes, that a full queue still accepts if it removes something or manages the queue.
const SMALL_JOB: usize = 4 << 10;
/// Bytes by which a full configuration may still grow in one change (stopping an instance, say), up to `RESERVE`.
const SMALL_CHANGE: usize = 256;
const RESERVE: usize = 8 << 20;

impl Proposal {
    /// Checks that every member can read this proposal back, and that the state stays within its limits. `json` is the
    /// proposal as it is stored; `pending` is the size of the proposals that were accepted and are not in `state` yet.
    pub fn check_limits(&self, json: &str, state: &State, pending: usize) -> Result<(), Rejection> {
        limits::LOG_ENTRY_SIZE.check(json.len()).map_err(invalid("The change"))?;
        limits::LOG_ENTRY_DEPTH.check(limits::json_shape(json.as_bytes()).0).map_err(invalid("The change"))?;
        let mut queued = None;
        for command in &self.commands {
            match command {
                Command::SubmitJob(job) if job.is_of_client() => {
                    check_job(job, state, queued.get_or_insert_with(|| state.jobs.size() + pending))?;
                }
                Command::RecordJob { job, changes } => check_record(*job, changes, state)?,
                Command::SetFilter { id, filter } => {
                    limits::JOB_FILTER_SIZE.check(json_size(filter)).map_err(invalid("The filter"))?;
                    if !state.filters.contains_key(id) {
                        limits::JOB_FILTERS.check(state.filters.len() + 1).map_err(invalid("One more filter"))?;
                    }
                }
                _ => {}
            }
        }
        if self.commands.iter().any(Command::adds_configuration) {
            self.check_configuration(state, json.len() + pending)?;
        }
        Ok(())
    }

    fn check_configuration(&self, state: &State, growth_bound: usize) -> Result<(), Rejection> {
        let before = state.configuration_size();
        let Err(limit) = limits::CONFIGURATION_SIZE.check(before + growth_bound) else { return Ok(()) };
        let mut next = state.clone();
        next.apply(self)?;
        let after = next.configuration_size();
        let is_small = after <= before + SMALL_CHANGE && after <= limit.0.value + RESERVE;
        if after <= before.max(limit.0.value) || is_small {
            return Ok(());
        }
        Err(Rejection::State(format!(
            "With this change the cluster's configuration {limit}. Nothing was changed; remove snapshots, instances, \
             tags or parameters first. 'cardume status' names the largest instances"
        )))
    }
}

fn invalid(what: &'static str) -> impl Fn(Exceeded) -> Rejection {
    move |limit| Rejection::Invalid(format!("{what} {limit}"))
}

/// Checks a client's job. `queued` is the size of the jobs ahead of it, and is increased by this job's size.
fn check_job(job: &NewJob, state: &State, queued: &mut usize) -> Result<(), Rejection> {
    let full =
        |limit| Rejection::Queue(format!("With this job the queue {limit}; wait for jobs to end, or cancel some"));
    let inputs = || job.ops.iter().map(|(input, _)| input);
    let size = json_size(job);
    limits::JOB_OPCODES.check(job.ops.len()).map_err(invalid("The job"))?;
    limits::JOB_SIZE.check(size).map_err(invalid("The job"))?;
    if is_query(&job.user, inputs()) {
        limits::QUERY_JOB_SIZE.check(size).map_err(invalid("The job"))?;
        let unfinished = state.jobs.values().filter(|job| !job.status.is_final() && job.is_query());
        limits::QUERY_JOBS.check(unfinished.count() + 1).map_err(full)?;
    }
    *queued += size;
    let frees_capacity = |input: &Value| {
        let id = input["OP_ID"].as_str().unwrap_or_default();
        id.starts_with("OP_QUEUE_")
            || id.ends_with("_REMOVE")
            || id.ends_with("_EVACUATE")
            || id == "OP_CLUSTER_SHUTDOWN"
    };
    if size <= SMALL_JOB && inputs().all(frees_capacity) {
        return Ok(());
    }
    limits::QUEUE_SIZE.check(*queued).map_err(full)
}

/// Refuses to start the next opcode of an oversized job. A running opcode may always record its steps, which it needs
/// for rollback.
fn check_record(id: JobId, changes: &[JobChange], state: &State) -> Result<(), Rejection> {
    let Some(job) = state.jobs.get(&id) else { return Ok(()) };
    let begins = |change: &JobChange| match change {
        JobChange::Running { op } => *op > 0 && job.ops.get(*op).is_some_and(|op| op.status != JobStatus::Running),
        _ => false,
    };
    if !changes.iter().any(begins) {
        return Ok(());
    }
    // Only the opcodes that have changed since the last check are serialized.
    let size = json_size(&Job { ops: Default::default(), ..job.clone() }) + job.ops.content_size();
    limits::JOB_RECORD_SIZE.check(size).map_err(invalid("The record of the job"))
}

fn is_query<'a>(user: &str, mut inputs: impl Iterator<Item = &'a Value>) -> bool {
    let asks = |input: &Value| input["OP_ID"] == "OP_INSTANCE_QUERY_DATA" || input["OP_ID"] == "OP_NODE_QUERY_STORAGE";
    crate::caller::remote_user(user).is_some() && inputs.all(asks)
}

impl Job {
    /// Returns whether the job came from one of the two read-only remote API routes that respond with a job.
    pub fn is_query(&self) -> bool {
        is_query(&self.user, self.ops.iter().map(|op| &op.input))
    }
}

impl NewJob {
    /// Returns whether a client (`root`, `uid:N` or `rapi:NAME`) submitted the job. Other user names are internal.
    fn is_of_client(&self) -> bool {
        self.user == "root" || self.user.contains(':')
    }
}

impl Command {
    /// Returns whether the command stores client-supplied data. Takeovers, leases and mirrors use no such command.
    fn adds_configuration(&self) -> bool {
        matches!(
            self,
            Command::ModifyCluster(_)
                | Command::AddToken { .. }
                | Command::ModifyNode { .. }
                | Command::SetFence { .. }
                | Command::AddGroup { .. }
                | Command::ModifyGroup { .. }
                | Command::AddNetwork { .. }
                | Command::ModifyNetwork { .. }
                | Command::SetService { .. }
                | Command::Firewall(_)
                | Command::AddImage { .. }
                | Command::AddInstance(_)
                | Command::Snapshot(crate::snapshot::SnapshotChange::Begin { .. })
                | Command::ModifyInstance { .. }
                | Command::SetCloudInit { .. }
                | Command::ChangeUserGroup { .. }
                | Command::SetFilter { .. }
                | Command::SetPrivateOsParams { .. }
        )
    }
}

impl State {
    /// Returns the size of the state in bytes, without jobs and what the cluster records by itself. The sizes of its
    /// large parts are cached, because each proposal and each survey of the health asks.
    pub fn configuration_size(&self) -> usize {
        thread_local! {
            static FIREWALL: RefCell<LastSize<crate::firewall::Firewall>> = RefCell::default();
            static ACCOUNTS: RefCell<LastSize<crate::user::Accounts>> = RefCell::default();
        }
        let (instances, availability, cloud_init, jobs, history, events, problems) = Default::default();
        let (snapshots, timelines, damage, firewall, accounts) = Default::default();
        let rest = State {
            instances,
            availability,
            cloud_init,
            jobs,
            history,
            events,
            problems,
            snapshots,
            timelines,
            damage,
            firewall,
            accounts,
            ..self.clone()
        };
        let shared = FIREWALL.with_borrow_mut(|last| last.size_of(&self.firewall))
            + ACCOUNTS.with_borrow_mut(|last| last.size_of(&self.accounts));
        self.instances.size() + self.cloud_init.size() + self.snapshots.size() + shared + json_size(&rest)
    }
}

/// The size of a shared value's JSON. While the weak pointer exists, a change gives the value another address.
#[derive(Default)]
struct LastSize<T>(Weak<T>, usize);

impl<T: Serialize> LastSize<T> {
    fn size_of(&mut self, value: &Arc<T>) -> usize {
        if self.0.as_ptr() != Arc::as_ptr(value) {
            *self = Self(Arc::downgrade(value), json_size(&**value));
        }
        self.1
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::apply::testing::{INSTANCE, cluster_of, mirrored, proposal, run};
    use crate::{AdminState, FilterAction, InstanceChange, JobEnd, JobFilter, NodeId, Uuid};

    #[test]
    fn a_cached_size_follows_a_change_in_place() {
        let (mut text, mut last) = (Arc::new("ab".to_owned()), LastSize::default());
        assert_eq!([last.size_of(&text), last.size_of(&text)], [4, 4]);
        Arc::make_mut(&mut text).push('c');
        assert_eq!(last.size_of(&text), 5);
    }

    fn check(state: &State, command: Command, pending: usize) -> Result<(), String> {
        let proposal = proposal(state, vec![command]);
        let json = serde_json::to_string(&proposal).unwrap();
        proposal.check_limits(&json, state, pending).map_err(|rejection| rejection.to_string())
    }

    #[track_caller]
    fn assert_refused(state: &State, command: Command, limit: &str) {
        let refusal = check(state, command, 0).unwrap_err();
        assert!(refusal.contains(&format!("limit '{limit}'")), "{refusal}");
    }

    fn job(user: &str, id: &str, ops: usize, bytes: usize) -> Command {
        let ops = vec![(json!({"OP_ID": id, "name": "x".repeat(bytes)}), String::new()); ops];
        Command::SubmitJob(NewJob { ops, priority: 0, depends: Vec::new(), user: user.into() })
    }

    #[test]
    fn a_job_is_bounded_and_a_query_job_is_small() {
        let mut state = cluster_of("c");
        assert_eq!(check(&state, job("root", "OP_TEST_DELAY", 300, 3000), 0), Ok(()));
        assert_refused(&state, job("root", "OP_TEST_DELAY", 301, 0), "job-opcodes");
        assert_refused(&state, job("root", "OP_TEST_DELAY", 1, 1 << 20), "job-size");
        assert_refused(&state, job("watcher", "OP_TEST_DELAY", 1, 8 << 20), "log-entry-size");
        assert_refused(&state, job("rapi:bob", "OP_NODE_QUERY_STORAGE", 1, 250_000), "query-job-size");

        let query = |user| job(user, "OP_INSTANCE_QUERY_DATA", 1, 10);
        run(&mut state, vec![query("rapi:bob"); 999]).unwrap();
        assert_eq!(check(&state, query("rapi:bob"), 0), Ok(()));
        run(&mut state, vec![query("rapi:bob")]).unwrap();
        assert_refused(&state, query("rapi:eve"), "query-jobs");
        assert_eq!(check(&state, job("rapi:alice", "OP_INSTANCE_STARTUP", 1, 10), 0), Ok(()));
    }

    #[test]
    fn a_full_queue_takes_removals_and_the_clusters_own_jobs() {
        let mut state = cluster_of("c");
        let start = |user| job(user, "OP_INSTANCE_STARTUP", 1, 10);
        assert!(check(&state, start("root"), 64 << 20).unwrap_err().contains("'queue-size'"));
        run(&mut state, vec![job("root", "OP_TEST_DELAY", 2, 32 << 20)]).unwrap();
        assert_refused(&state, start("root"), "queue-size");
        assert_refused(&state, job("root", "OP_INSTANCE_REMOVE", 1, 5000), "queue-size");
        assert_eq!(check(&state, start("watcher"), 0), Ok(()));
        for id in ["OP_INSTANCE_REMOVE", "OP_QUEUE_DELETE_FILTER", "OP_INSTANCE_EVACUATE"] {
            assert_eq!(check(&state, job("root", id, 1, 10), 0), Ok(()), "{id}");
        }

        // The running opcode may finish, but the next one may not start.
        let record = |change| Command::RecordJob { job: JobId(1), changes: vec![change] };
        let end = record(JobChange::Ended { op: 0, end: JobEnd::Success(Value::Null) });
        assert_eq!(check(&state, end, 0), Ok(()));
        assert_refused(&state, record(JobChange::Running { op: 1 }), "job-record-size");
    }

    #[test]
    fn a_full_configuration_can_shrink_and_its_instances_can_be_managed() {
        let mut state = mirrored("ccw", 2);
        let modify = |change| Command::ModifyInstance { instance: INSTANCE, change: Box::new(change) };
        let tags: std::collections::BTreeSet<_> = (0..10).map(|number| format!("{number:0100}")).collect();
        let add = modify(InstanceChange { add_tags: tags.clone(), ..InstanceChange::default() });
        assert_eq!(check(&state, add.clone(), 0), Ok(()));

        let large = crate::Instance { name: "x".repeat(64 << 20), ..state.instances[&INSTANCE].clone() };
        state.instances.insert(crate::InstanceId(Uuid::from_u128(99)), large);
        assert_refused(&state, add.clone(), "configuration-size");
        run(&mut state, vec![add]).unwrap();
        for command in [
            modify(InstanceChange { remove_tags: tags, ..InstanceChange::default() }),
            modify(InstanceChange { want: Some(AdminState::Down), ..InstanceChange::default() }),
            Command::RemoveInstance { instance: INSTANCE },
            Command::Takeover { instance: INSTANCE, to: NodeId(2), reason: "x".repeat(1000) },
            job("root", "OP_INSTANCE_REMOVE", 1, 10),
        ] {
            assert_eq!(check(&state, command, 0), Ok(()));
        }
    }

    #[test]
    fn job_filters_are_bounded() {
        let mut state = cluster_of("c");
        let set = |id, reason: Value| {
            let (action, reason_trail) = (FilterAction::Continue, vec![reason]);
            let filter = JobFilter { priority: 0, predicates: Vec::new(), action, watermark: JobId(0), reason_trail };
            Command::SetFilter { id: Uuid::from_u128(id), filter: Box::new(filter) }
        };
        assert_refused(&state, set(0, "x".repeat(16 << 10).into()), "job-filter-size");
        assert_refused(&state, set(0, (0..64).fold(Value::Null, |inner, _| json!([inner]))), "log-entry-depth");
        run(&mut state, (0..256).map(|id| set(id, Value::Null)).collect()).unwrap();
        assert_eq!(check(&state, set(0, Value::Null), 0), Ok(()));
        assert_refused(&state, set(256, Value::Null), "job-filters");
    }
}
