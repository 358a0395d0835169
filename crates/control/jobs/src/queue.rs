//! The scheduler: decides from the replicated state which jobs start next. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use model::{Job, JobId, JobStatus, State, WATCHER};
use protocol::Opcode;
use protocol::op::{JobClass, OpId};

use crate::filters::{JobFilters, Verdict};
use crate::locks::Lock;
use crate::{grants, guests, ops};

/// A scheduling decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Start(JobId),
    /// Fail the job with this reason: a dependency ended with the wrong status, or a filter rejects it.
    Refuse(JobId, String),
}

/// Decides which jobs to start, given those that this master already runs: by priority, then by ID, while there are
/// [`Slots`]. The `slow` ones among them do or await bulk work, and count as that whatever their class.
///
/// Opcodes that an earlier master was running come first, and need no slot: they may have left work half done, and must
/// regain their locks before any other job can take them. They resume from their step records.
pub fn decide(state: &State, filters: &JobFilters, running: &BTreeSet<JobId>, slow: &BTreeSet<JobId>) -> Vec<Decision> {
    let limit = state.cluster.as_ref().map_or(0, |cluster| cluster.max_running_jobs as usize);
    let mut slots = Slots { limit, ..Slots::default() };
    running.iter().filter_map(|id| state.jobs.get(id)).for_each(|job| slots.take(job, slow.contains(&job.id)));
    let mut candidates: Vec<&Job> =
        state.jobs.values().filter(|job| !job.status.is_final() && !running.contains(&job.id)).collect();
    let is_resumed = |job: &Job| job.ops.iter().any(|op| op.status == JobStatus::Running);
    candidates.sort_by_cached_key(|job| (!is_resumed(job), job.status != JobStatus::Running, job.priority, job.id));
    let mut running = running.clone();
    let mut passed = Passed::default();
    let mut decisions = Vec::new();
    for job in candidates {
        // Filters apply neither to resumed jobs, nor to restarts, nor to jobs that manage the queue itself.
        let free = job.status == JobStatus::Running || guests::is_restart(job) || job.is_queue_control();
        let verdict = if free { Verdict::Begin } else { filters.evaluate(state, job, &running) };
        let others = running.iter().filter_map(|id| state.jobs.get(id));
        let is_held = !free && grants::must_wait(job, others, limit);
        match dependency(state, job) {
            Dependency::Met if job.is_queue_control() => decisions.push(Decision::Start(job.id)),
            Dependency::Met | Dependency::Pending if verdict != Verdict::Begin => {
                if let Verdict::Refuse(why) = verdict {
                    decisions.push(Decision::Refuse(job.id, why));
                }
            }
            Dependency::Met if is_held => {}
            Dependency::Met if is_resumed(job) || slots.has_one_for(job) && !passed.has_prerequisite(state, job) => {
                slots.take(job, false);
                running.insert(job.id);
                decisions.push(Decision::Start(job.id));
            }
            Dependency::Met => passed.add(job),
            Dependency::Pending => {}
            Dependency::Failed(why) => decisions.push(Decision::Refuse(job.id, format!("Dependency failed: {why}"))),
        }
    }
    decisions
}

/// Returns the class of a job's least urgent opcode.
pub fn class(job: &Job) -> JobClass {
    let classes = job.ops.iter().filter_map(|op| OpId::of(&op.input)).map(|id| id.definition().class);
    classes.max().unwrap_or(JobClass::Short)
}

/// The slots that are taken. A job starts while fewer than `limit` jobs of its own class and of more urgent ones run, so
/// less urgent jobs never keep it waiting.
#[derive(Default)]
struct Slots {
    limit: usize,
    taken: BTreeMap<(Pool, JobClass), usize>,
}

/// Jobs of different pools never wait for each other's slots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pool {
    Restarts,
    /// The watcher's other jobs, which may wait long for an instance's lock.
    Cleanups,
    /// Jobs that only wait for the bulk jobs that they submit, and must not keep those from a slot.
    Supervisors,
    Others,
}

impl Slots {
    fn key(job: &Job) -> (Pool, JobClass) {
        const SUPERVISORS: [OpId; 5] = [
            OpId::BackupRestoreSite,
            OpId::StandbyFollow,
            OpId::InstanceCloneMany,
            OpId::ProjectReset,
            OpId::ProjectRemove,
        ];
        let supervises = |op: &model::Op| OpId::of(&op.input).is_some_and(|id| SUPERVISORS.contains(&id));
        match (guests::is_restart(job), job.user == WATCHER) {
            (true, _) => (Pool::Restarts, class(job)),
            (false, true) => (Pool::Cleanups, class(job)),
            (false, false) if job.ops.iter().any(supervises) => (Pool::Supervisors, class(job)),
            (false, false) => (Pool::Others, class(job)),
        }
    }

    fn take(&mut self, job: &Job, is_slow: bool) {
        let (pool, class) = Self::key(job);
        *self.taken.entry((pool, if is_slow { JobClass::Bulk } else { class })).or_default() += 1;
    }

    fn has_one_for(&self, job: &Job) -> bool {
        let (pool, class) = Self::key(job);
        self.taken.range((pool, JobClass::Move)..=(pool, class)).map(|(_, count)| count).sum::<usize>() < self.limit
    }
}

/// The jobs that are ahead in the queue but could not start, by their user and the instances that they name.
#[derive(Default)]
struct Passed<'a>(BTreeMap<(&'a str, &'a str), Vec<&'a Job>>);

impl<'a> Passed<'a> {
    fn keys(job: &'a Job) -> impl Iterator<Item = (&'a str, &'a str)> {
        let names = job.ops.iter().flat_map(|op| [&op.input["instance_name"], &op.input["new_name"]]);
        names.filter_map(|name| Some((job.user.as_str(), name.as_str()?)))
    }

    fn add(&mut self, job: &'a Job) {
        Self::keys(job).for_each(|key| self.0.entry(key).or_default().push(job));
    }

    /// Returns whether the job's user has queued an earlier one that locks its instance. A script may rely on their
    /// order, as for a creation and a start. An evacuation is no part of a script, and its node may be about to stop.
    fn has_prerequisite(&self, state: &State, job: &'a Job) -> bool {
        let locks = |earlier: &Job, name: &str| {
            let lock = Lock::Instance(name.to_owned());
            earlier.ops.iter().filter_map(Opcode::of).any(|opcode| ops::locks(&opcode, state).contains_key(&lock))
        };
        !job.ops.iter().all(|op| OpId::InstanceEvacuate.matches(&op.input))
            && Self::keys(job).any(|key| self.0.get(&key).into_iter().flatten().any(|earlier| locks(earlier, key.1)))
    }
}

enum Dependency {
    Met,
    Pending,
    Failed(String),
}

fn dependency(state: &State, job: &Job) -> Dependency {
    for (id, wanted) in &job.depends {
        // The status of an archived job is no longer known, so it is assumed to have succeeded.
        let status = state.jobs.get(id).map_or(JobStatus::Success, |other| other.status);
        if !status.is_final() {
            return Dependency::Pending;
        }
        if !wanted.is_empty() && !wanted.contains(&status) {
            return Dependency::Failed(format!("job {id}, which it depends on, ended with status {}", status.as_str()));
        }
    }
    Dependency::Met
}

#[cfg(test)]
mod tests {
    use model::testing::{cluster_of, run};
    use model::{Command, NewJob};
    use serde_json::json;

    use super::*;

    /// Returns the jobs that start out of these, each an opcode on an instance, if there is one slot.
    fn started(jobs: &[(&str, &str)]) -> Vec<u64> {
        let mut state = cluster_of("c");
        state.cluster.as_mut().unwrap().max_running_jobs = 1;
        for (opcode, instance) in jobs {
            let input = json!({"OP_ID": opcode, "instance_name": instance, "node_name": "node01", "target": "nas"});
            let job =
                NewJob { ops: vec![(input, String::new())], priority: 0, depends: Vec::new(), user: "root".into() };
            run(&mut state, vec![Command::SubmitJob(job)]).unwrap();
        }
        let decisions = decide(&state, &JobFilters::default(), &BTreeSet::new(), &BTreeSet::new());
        (1..=jobs.len() as u64).filter(|id| decisions.contains(&Decision::Start(JobId(*id)))).collect()
    }

    #[test]
    fn a_job_waits_for_no_slot_of_a_less_urgent_one() {
        let [backup, stop, migrate] = ["OP_BACKUP_RUN", "OP_INSTANCE_SHUTDOWN", "OP_INSTANCE_MIGRATE"];
        assert_eq!(started(&[(backup, "a"), (backup, "b"), (stop, "b"), (stop, "c"), (migrate, "d")]), [1, 3, 5]);
        assert_eq!(started(&[(migrate, "a"), (migrate, "b"), (stop, "c"), (backup, "d")]), [1]);
    }

    #[test]
    fn the_restore_of_a_site_leaves_the_slots_to_its_jobs() {
        assert_eq!(started(&[("OP_BACKUP_RESTORE_SITE", "a"), ("OP_BACKUP_RESTORE", "b")]), [1, 2]);
    }

    #[test]
    fn only_an_evacuation_passes_an_earlier_job_that_locks_its_instance() {
        for (opcode, expected) in [("OP_INSTANCE_MIGRATE", &[1][..]), ("OP_INSTANCE_EVACUATE", &[1, 3])] {
            assert_eq!(started(&[("OP_BACKUP_RUN", "a"), ("OP_INSTANCE_ADD_REPLICA", "b"), (opcode, "b")]), expected);
        }
    }

    #[test]
    fn granted_jobs_get_one_slot_for_each_instance_and_half_of_all() {
        let mut state = cluster_of("c");
        state.cluster.as_mut().unwrap().max_running_jobs = 4;
        for (instance, is_granted) in [("a", true), ("a", true), ("b", true), ("c", true), ("a", false)] {
            let mut input = json!({"OP_ID": "OP_INSTANCE_SHUTDOWN", "instance_name": instance});
            if is_granted {
                input[grants::GRANTEE] = json!({"user": "ana"});
            }
            let job =
                NewJob { ops: vec![(input, "stop".into())], priority: 0, depends: Vec::new(), user: "rapi:ana".into() };
            run(&mut state, vec![Command::SubmitJob(job)]).unwrap();
        }
        let started = [1, 3, 5].map(|id| Decision::Start(JobId(id)));
        assert_eq!(decide(&state, &JobFilters::default(), &BTreeSet::new(), &BTreeSet::new()), started);
    }
}
