//! Reports an instance's timeline.

use model::State;
use model::timeline::{Entry, Timeline};
use protocol::Failure;
use protocol::timeline::{TimelineEvent, TimelineReport};

/// Returns the timeline of the named instance.
pub fn report(state: &State, name: &str) -> Result<TimelineReport, Failure> {
    let timeline = state.timelines.get(&state.find_instance(name)?.id);
    let events = timeline.into_iter().flat_map(Timeline::entries).map(event).collect();
    Ok(TimelineReport { events, dropped: timeline.map_or(0, |timeline| timeline.dropped) })
}

fn event(entry: &Entry) -> TimelineEvent {
    let Entry { at, kind, details, by, times } = entry.clone();
    let values = details.iter().map(String::as_str).chain(std::iter::repeat(""));
    let text = kind.template().split("{}").zip(values).flat_map(|(words, value)| [words, value]).collect();
    let (job, user) = by.map(|author| (author.job, author.user)).unzip();
    TimelineEvent { at, kind, details, text, job, user, times: times.unwrap_or(1) }
}
