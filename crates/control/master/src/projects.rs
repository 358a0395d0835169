//! Ends projects at their date, and stops their instances. The decisions are those of [`query::projects`].

use std::collections::BTreeMap;
use std::time::Duration;

use model::{Command, InstanceId, State, SystemUser};
use protocol::Opcode;
use protocol::health::Code;
use protocol::op::{DEFAULT_SHUTDOWN_TIMEOUT, InstanceShutdown, system_job};
use tokio::time::Instant;

use crate::term::MasterTerm;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before the clocks are compared again, which asks every node.
const CLOCK_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Delay before a shutdown is repeated, for example because its node was down.
const SHUTDOWN_RETRY_DELAY: Duration = Duration::from_mins(10);
/// How many shutdowns one Raft entry submits.
const BATCH: usize = 20;

/// Runs for the whole term.
pub(crate) async fn run(term: &MasterTerm) {
    let mut asked: BTreeMap<InstanceId, Instant> = BTreeMap::new();
    loop {
        let accounts = term.accounts();
        if accounts.projects.all.values().all(|project| project.ends.is_none()) {
            term.wait_for_other_accounts(&accounts).await;
            continue;
        }
        guard::next_tick(CHECK_INTERVAL).await;
        let state = term.member.state();
        asked.retain(|id, at| at.elapsed() < SHUTDOWN_RETRY_DELAY && is_in_ended_project(&state, *id));
        let mut commands = query::projects::endings(&state, agent::now());
        if !commands.is_empty() && has_wrong_clock(term).await {
            tracing::warn!("a project's end waits while a clock is wrong");
            tokio::time::sleep(CLOCK_RETRY_DELAY).await;
            continue;
        }
        let due = query::projects::overstaying(&state).filter(|instance| !asked.contains_key(&instance.id));
        let due = Vec::from_iter(due.take(BATCH));
        for instance in &due {
            let shutdown = Opcode::InstanceShutdown(InstanceShutdown::new(&instance.name, DEFAULT_SHUTDOWN_TIMEOUT));
            let mut job = system_job(SystemUser::Schedule, &shutdown);
            jobs::ops::bind(&state, &mut job, None);
            commands.push(Command::SubmitJob(job));
        }
        if commands.is_empty() {
            continue;
        }
        match term.submit(commands).await {
            Ok(_) => asked.extend(due.iter().map(|instance| (instance.id, Instant::now()))),
            // The queue is drained, or the term is ending. The next check retries.
            Err(failure) => tracing::debug!(failure = failure.text, "could not end a project"),
        }
    }
}

fn is_in_ended_project(state: &State, instance: InstanceId) -> bool {
    state.assignment(instance).and_then(|assigned| state.project(&assigned.project)).is_some_and(|it| it.has_ended)
}

/// Asks the nodes, since a problem is recorded later than the end that a jump makes due.
async fn has_wrong_clock(term: &MasterTerm) -> bool {
    let codes = [Code::ClockSkew, Code::ClockJumped].map(Code::as_str);
    jobs::World::problems(term).await.iter().any(|problem| codes.contains(&problem.code.as_str()))
}
