use super::*;
use crate::Uuid;

fn add(history: &mut History, level: Level, count: usize, what: &HistoryEvent) {
    (0..count).for_each(|_| history.add(Record { at: Timestamp(0), term: 1, master: None, what: what.clone() }, level));
}

fn moved(instance: u128) -> HistoryEvent {
    let instance = InstanceId(Uuid::from_u128(instance));
    HistoryEvent::Moved { instance, name: String::new(), from: NodeId(1), to: NodeId(2), live: true }
}

fn changed(user: &str, by: &str) -> HistoryEvent {
    HistoryEvent::UserChanged { user: user.into(), change: String::new(), by: by.into() }
}

fn count(history: &History, what: &HistoryEvent) -> usize {
    history.iter().filter(|record| record.what == *what).count()
}

#[test]
fn repeated_requests_replace_only_their_own_records_from_level_10() {
    let others = [moved(1), HistoryEvent::NodeLeft { node: NodeId(1) }];
    for (repeated, share) in [(changed("ana", "rapi:ana"), 0), (moved(2), SHARE)] {
        for (level, of_others, of_repeated) in [(Level(9), 0, MAX_RECORDS), (Level::FAIR_HISTORY, 1, share)] {
            let mut history = History::default();
            others.iter().for_each(|what| add(&mut history, level, 1, what));
            add(&mut history, level, MAX_RECORDS + 5, &repeated);
            assert_eq!(others.each_ref().map(|what| count(&history, what)), [of_others; 2], "{repeated:?}");
            assert_eq!(count(&history, &repeated), of_repeated);
        }
    }
}

#[test]
fn the_requests_on_twenty_instances_leave_the_records_of_another() {
    let mut history = History::default();
    add(&mut history, Level::MAX, 30, &moved(0));
    (1..=20).for_each(|instance| add(&mut history, Level::MAX, 60, &moved(instance)));
    assert_eq!((count(&history, &moved(0)), history.iter().count()), (30, MAX_RECORDS));
}

#[test]
fn the_requests_on_any_number_of_instances_leave_the_records_of_failures() {
    let instance = InstanceId(Uuid::from_u128(0));
    let stayed = HistoryEvent::NotTakenOver { instance, name: String::new(), reason: String::new() };
    let left = HistoryEvent::NodeLeft { node: NodeId(1) };
    for (instances, rounds) in [(50, 30), (1200, 1)] {
        let mut history = History::default();
        [&stayed, &left].into_iter().for_each(|what| add(&mut history, Level::MAX, 3, what));
        for _ in 0..rounds {
            (1..=instances).for_each(|instance| add(&mut history, Level::MAX, 1, &moved(instance)));
        }
        assert_eq!([&stayed, &left].map(|what| count(&history, what)), [3, 3], "{instances}");
        assert_eq!((count(&history, &moved(instances)).min(1), history.iter().count()), (1, MAX_RECORDS));
    }
}

#[test]
fn a_history_that_is_full_of_small_subjects_drops_its_oldest_record() {
    let mut history = History::default();
    (0..=MAX_RECORDS as u128).for_each(|instance| add(&mut history, Level::MAX, 1, &moved(instance)));
    assert_eq!([moved(0), moved(1)].map(|what| count(&history, &what)), [0, 1]);
}
