//! Which job is begun next. No I/O: asked with the replicated state, answers with decisions.

use std::collections::BTreeSet;

use model::{Job, JobId, JobStatus, State};

use crate::filters::{Rules, Verdict};

/// What is to be done about a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Run it.
    Start(JobId),
    /// End it, with this reason: a job that it depends on ended otherwise than it demands, or a rule refuses it.
    Refuse(JobId, String),
}

/// What to do now, given the jobs that this master runs already: by priority, then by number, at most
/// `max_running_jobs` at once.
///
/// A job that an earlier master ran is started too, before all others: it may have left half-done work, and gets its locks
/// back before anybody else can ask for them. Its record tells how far it had come.
pub fn decide(state: &State, rules: &Rules, running: &BTreeSet<JobId>) -> Vec<Decision> {
    let limit = state.cluster.as_ref().map_or(0, |cluster| cluster.max_running_jobs as usize);
    // The cluster's own restarts have as many places again, so that they don't wait for long jobs of users.
    let is_restart = |job: &Job| job.user == model::WATCHER;
    let restarts = running.iter().filter_map(|id| state.jobs.get(id)).filter(|job| is_restart(job)).count();
    let mut rooms = [running.len() - restarts, restarts].map(|taken| limit.saturating_sub(taken));
    let mut candidates: Vec<&Job> =
        state.jobs.values().filter(|job| !job.status.is_final() && !running.contains(&job.id)).collect();
    candidates.sort_by_key(|job| (job.status != JobStatus::Running, job.priority, job.id));
    let mut running = running.clone();
    let mut decisions = Vec::new();
    for job in candidates {
        // What an earlier master has begun goes on, and what is about the queue itself waits for nothing there.
        let free = job.status == JobStatus::Running || job.is_about_queue();
        let verdict = if free { Verdict::Begin } else { rules.judge(state, job, &running) };
        let room = &mut rooms[usize::from(is_restart(job))];
        match dependency(state, job) {
            Dependency::Met if job.is_about_queue() => decisions.push(Decision::Start(job.id)),
            Dependency::Met | Dependency::Pending if verdict != Verdict::Begin => {
                if let Verdict::Refuse(why) = verdict {
                    decisions.push(Decision::Refuse(job.id, why));
                }
            }
            Dependency::Met if *room > 0 => {
                *room -= 1;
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
        // A job that was archived is taken to have ended well: its end is not known any more.
        let status = state.jobs.get(id).map_or(JobStatus::Success, |other| other.status);
        if !status.is_final() {
            return Dependency::Pending;
        }
        if !wanted.is_empty() && !wanted.contains(&status) {
            return Dependency::Failed(format!("job {id}, which it depends on, ended with status {}", status.word()));
        }
    }
    Dependency::Met
}
