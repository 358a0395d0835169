//! Samples the load of this node and its guests.
//!
//! Rates come from the monotonic clock. The wall clock only says to which step a sample belongs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use agent::{Agent, Member};
use model::{RunId, State, Timestamp};
use protocol::load::{Mean, Period, SAMPLE_INTERVAL_S, Subject};
use protocol::usage::GuestLoad;

use super::counters::Counters;

/// A late sample fills up to this many steps. Any before them stay a gap.
const MAX_STEPS: u32 = 3;
/// The files of removed instances are deleted with every 30th sample.
const PRUNE_EVERY: u64 = 30;
/// The number of samples that make up a guest's present load.
const PRESENT_SAMPLES: usize = 3;

/// A guest's counters begin at zero with each run.
type Readings = BTreeMap<(Subject, Option<RunId>), Counters>;

/// Runs forever. A witness, which may have only a memory card, records nothing.
pub(crate) async fn record(member: Arc<Member>, agent: Arc<Agent>) {
    // The last readings, oldest first, each with its time since the node's boot.
    let mut earlier = VecDeque::from([(guard::boottime(), Readings::new())]);
    for round in 1..=u64::MAX {
        let state = member.state();
        if state.nodes.get(&member.id).is_some_and(super::records_load)
            && let Some((since, previous)) = earlier.back()
        {
            let end = nearest_step(agent::now());
            let readings = read(&member, &agent, &state).await;
            let read_at = guard::boottime();
            let elapsed = read_at.saturating_sub(*since);
            let rates = readings.iter().filter_map(|(key, now)| Some((key.0, now.since(previous.get(key)?, elapsed)?)));
            let rates = Vec::from_iter(rates);
            let history = agent.observer.load();
            history.note_cpu(rates.iter().filter_map(|(subject, [cpu_percent, ..])| match subject {
                Subject::Instance(id) => Some((state.instances.get(id)?.name.clone(), *cpu_percent)),
                Subject::Node => None,
            }));
            let samples = (end.saturating_sub(steps_in(elapsed))..end).flat_map(|step| {
                rates.iter().map(move |&(subject, values)| (subject, Mean { step, count: 1, values }))
            });
            // A node that is still catching up with the Raft log may not know all instances.
            let prunes = round.is_multiple_of(PRUNE_EVERY) && master::has_master(&member, &state);
            history.store(samples.collect(), prunes.then(|| state.instances.keys().copied().collect()));
            history.note_present(present_loads(&earlier, read_at, &readings));
            if earlier.len() == PRESENT_SAMPLES {
                earlier.pop_front();
            }
            earlier.push_back((read_at, readings));
        }
        drop(state);
        tokio::time::sleep(until_next_sample(agent::now())).await;
    }
}

async fn read(member: &Member, agent: &Agent, state: &Arc<State>) -> Readings {
    let mut readings = Readings::new();
    let here = state.instances.values().filter(|instance| instance.primary == member.id && instance.run.is_some());
    let here =
        BTreeMap::from_iter(here.map(|instance| (&instance.name, (Subject::Instance(instance.id), instance.run))));
    if !here.is_empty() {
        let guests = agent.observer.guest_usage(Arc::clone(state)).await;
        readings.extend(guests.iter().filter_map(|guest| Some((*here.get(&guest.name)?, Counters::of_guest(guest)))));
    }
    readings.extend(Counters::of_node().map(|counters| ((Subject::Node, None), counters)));
    readings
}

fn present_loads(
    earlier: &VecDeque<(Duration, Readings)>,
    now: Duration,
    last: &Readings,
) -> BTreeMap<RunId, GuestLoad> {
    let load = |(key @ (_, run), counters): (&(Subject, Option<RunId>), &Counters)| {
        let before = earlier.iter().filter_map(|(at, readings)| Some((now.saturating_sub(*at), readings.get(key)?)));
        Some(((*run)?, counters.load(&Vec::from_iter(before))))
    };
    last.iter().filter_map(load).collect()
}

/// Returns the step whose start is nearest, since a timer can be slightly early by the wall clock.
fn nearest_step(now: Timestamp) -> u32 {
    Period::Hour.step_at(now.plus_seconds(SAMPLE_INTERVAL_S / 2))
}

/// A fixed delay would drift, and skip a step now and then.
fn until_next_sample(now: Timestamp) -> Duration {
    let (interval, half) = (SAMPLE_INTERVAL_S * 1_000_000, SAMPLE_INTERVAL_S * 500_000);
    Duration::from_micros(interval + half - (now.0 + half) % interval)
}

fn steps_in(elapsed: Duration) -> u32 {
    ((elapsed.as_secs_f32() / SAMPLE_INTERVAL_S as f32).round() as u32).clamp(1, MAX_STEPS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_or_late_timer_neither_repeats_nor_skips_a_step() {
        for now in [99_990_000, 100_000_000, 104_000_000].map(Timestamp) {
            assert_eq!(nearest_step(now), 10);
            assert_eq!(now.0 + until_next_sample(now).as_micros() as u64, 110_000_000);
        }
        assert_eq!([4, 11, 19, 3600].map(Duration::from_secs).map(steps_in), [1, 1, 2, MAX_STEPS]);
    }
}
