//! Reports an instance's timeline.

use model::State;
use model::timeline::EntryKind::*;
use model::timeline::{Entry, Timeline, fill};
use protocol::Failure;
use protocol::op::OpId;
use protocol::operation::Operation::Job;
use protocol::timeline::{TimelineEvent, TimelineReport};

/// Returns the timeline of the named instance.
pub fn report(state: &State, name: &str) -> Result<TimelineReport, Failure> {
    let timeline = state.timelines.get(&state.find_instance(name)?.id);
    let mut events = Vec::new();
    for entry in timeline.into_iter().flat_map(Timeline::entries) {
        insert(&mut events, event(entry));
    }
    Ok(TimelineReport { events, dropped: timeline.map_or(0, |timeline| timeline.dropped) })
}

/// An operation is recorded when it ends. One that gives a stopped instance its disks may have started the guest by
/// then, and belongs before that start.
fn insert(events: &mut Vec<TimelineEvent>, event: TimelineEvent) {
    let precedes_start = matches!(event.kind, Restored | RolledBack | Promoted | Reinstalled | ClonedFrom);
    match events.iter().rposition(|earlier| earlier.job == event.job && matches!(earlier.kind, Started | Stopped)) {
        Some(index) if precedes_start && events[index].kind == Started => {
            let at = events[index].at;
            events.insert(index, TimelineEvent { at, ..event });
        }
        _ => events.push(event),
    }
}

fn event(entry: &Entry) -> TimelineEvent {
    let Entry { at, kind, mut details, by, times } = entry.clone();
    if kind == Operation {
        details = details.iter().map(String::as_str).map(operation_name).collect();
    }
    let text = fill(kind.template(), &details);
    let (job, user) = by.map(|author| (author.job, author.user)).unzip();
    TimelineEvent { at, kind, details, text, job, user, times: times.unwrap_or(1) }
}

/// Returns the command of an opcode, which an entry has by its name without `OP_`.
fn operation_name(stored: &str) -> String {
    match OpId::parse(&format!("OP_{stored}")).and_then(|id| Job(id).command()) {
        Some(command) => format!("'{}'", command.words),
        None => format!("'{}'", stored.to_lowercase().replace('_', " ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_operation_is_shown_by_its_opcode() {
        let text = |name: &str| {
            let details = vec![name.trim_start_matches("OP_").to_owned()];
            event(&Entry { at: model::Timestamp(0), kind: Operation, details, by: None, times: None }).text
        };
        assert_eq!(text("OP_BACKUP_FINISH_RESTORE"), "Operation 'backup finish-restore' completed");
        for text in OpId::ALL.iter().map(|id| text(id.as_str())) {
            assert!(!text[1..].contains(|letter: char| letter == '_' || letter.is_uppercase()), "{text}");
        }
    }
}
