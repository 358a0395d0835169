//! The scheduler: decides from the replicated state which jobs start next. No I/O.

use std::collections::BTreeSet;

use model::{Job, JobId, JobStatus, State};

use crate::filters::{JobFilters, Verdict};
use crate::grants;

/// A scheduling decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Start the job.
    Start(JobId),
    /// Fail the job with this reason: a dependency ended with the wrong status, or a filter rejects it.
    Refuse(JobId, String),
}

/// Decides which jobs to start, given those that this master already runs: by priority, then by ID, and at most
/// `max_running_jobs` at once.
///
/// Jobs that an earlier master was running come first: they may have left work half done, and must regain their locks
/// before any other job can take them. They resume from their step records.
pub fn decide(state: &State, filters: &JobFilters, running: &BTreeSet<JobId>) -> Vec<Decision> {
    let limit = state.cluster.as_ref().map_or(0, |cluster| cluster.max_running_jobs as usize);
    // Automatic restarts have a separate pool of slots of the same size, so that they don't wait behind long user jobs.
    let is_restart = |job: &Job| job.user == model::WATCHER;
    let restarts = running.iter().filter_map(|id| state.jobs.get(id)).filter(|job| is_restart(job)).count();
    let mut free_slots = [running.len() - restarts, restarts].map(|taken| limit.saturating_sub(taken));
    let mut candidates: Vec<&Job> =
        state.jobs.values().filter(|job| !job.status.is_final() && !running.contains(&job.id)).collect();
    candidates.sort_by_key(|job| (job.status != JobStatus::Running, job.priority, job.id));
    let mut running = running.clone();
    let mut decisions = Vec::new();
    for job in candidates {
        // Filters apply neither to resumed jobs nor to jobs that manage the queue itself.
        let free = job.status == JobStatus::Running || job.is_queue_control();
        let verdict = if free { Verdict::Begin } else { filters.evaluate(state, job, &running) };
        let others = running.iter().filter_map(|id| state.jobs.get(id));
        let is_held = !free && grants::must_wait(job, others, limit);
        let slots = &mut free_slots[usize::from(is_restart(job))];
        match dependency(state, job) {
            Dependency::Met if job.is_queue_control() => decisions.push(Decision::Start(job.id)),
            Dependency::Met | Dependency::Pending if verdict != Verdict::Begin => {
                if let Verdict::Refuse(why) = verdict {
                    decisions.push(Decision::Refuse(job.id, why));
                }
            }
            Dependency::Met if *slots > 0 && !is_held => {
                *slots -= 1;
                running.insert(job.id);
                decisions.push(Decision::Start(job.id));
            }
            Dependency::Met | Dependency::Pending => {}
            Dependency::Failed(why) => decisions.push(Decision::Refuse(job.id, format!("Dependency failed: {why}"))),
        }
    }
    decisions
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
        assert_eq!(decide(&state, &JobFilters::default(), &BTreeSet::new()), started);
    }
}
