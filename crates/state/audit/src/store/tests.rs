use model::{InstanceId, Timestamp, Uuid};
use protocol::audit::{AuditTrail, Origin, Outcome};
use tempfile::TempDir;

use super::*;
use crate::DAY_US;
use crate::shares::Pool;
use crate::testing::{all, done};

const NOW: Timestamp = Timestamp(1000 * DAY_US);

fn store() -> (Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Store::open(&dir.path().join("audit/trail.redb")).unwrap(), dir)
}

fn write(store: &Store, records: impl IntoIterator<Item = Record>) -> Vec<Record> {
    store.write(&Batch { records: records.into_iter().collect(), cursor: None }, NOW).unwrap()
}

fn times(store: &Store, query: AuditTrail) -> Vec<u64> {
    all(store, query).iter().map(|record| record.at.0).collect()
}

fn of_user(user: &str) -> AuditTrail {
    AuditTrail { user: Some(user.into()), ..AuditTrail::default() }
}

fn of_object(object: &str) -> AuditTrail {
    AuditTrail { object: Some(object.into()), ..AuditTrail::default() }
}

/// Copies what is new in `from`, and returns the number of records that it has sent.
fn fetch(into: &Store, from: &Store) -> usize {
    let mut sent = 0;
    loop {
        let Arrivals { records, next, more } = from.arrivals(into.cursor(NodeId(1)).unwrap()).unwrap();
        sent += records.len();
        let records = records.iter().map(|json| parse(json).unwrap()).collect();
        into.write(&Batch { records, cursor: Some((NodeId(1), next)) }, NOW).unwrap();
        if !more {
            return sent;
        }
    }
}

fn small(store: &mut Store) {
    let pool = Pool { share: 2000, total: 4800 };
    store.limits = Limits { users: pool, refusals: pool, block: 400, accounts: 12, ..Limits::DEFAULT };
}

#[test]
fn filters_combine_and_pages_continue() {
    let (store, _dir) = store();
    let users = ["root", "rapi:ana", "owner:ana"];
    write(&store, (1..=12).map(|at| done(at, users[at as usize % 3], ["VM1", "vm2"][at as usize % 2])));
    let period = AuditTrail { since: Some(Timestamp(3)), until: Some(Timestamp(7)), ..AuditTrail::default() };
    for (query, expected) in [
        (period, &[6, 5, 4, 3][..]),
        (of_user("ana"), &[11, 10, 8, 7, 5, 4, 2, 1]),
        (of_object("vm1"), &[12, 10, 8, 6, 4, 2]),
        (AuditTrail { user: Some("root".into()), ..of_object("vm2") }, &[9, 3]),
        (AuditTrail { kind: Some(Kind::Job), ..of_user("root") }, &[]),
        (of_object("vm3"), &[]),
    ] {
        for limit in [1, 2, 100] {
            assert_eq!(times(&store, AuditTrail { limit: Some(limit), ..query.clone() }), expected, "{query:?}");
        }
    }
}

#[test]
fn a_renamed_and_removed_instance_is_found_under_each_name() {
    let (store, _dir) = store();
    let uuid = InstanceId(Uuid::from_u128(7));
    let about = |at, name| {
        let mut record = done(at, "root", name);
        record.objects[0].uuid = Some(uuid);
        record
    };
    write(&store, [about(1, "old"), about(2, "new"), done(3, "root", "other")]);
    for name in ["old", "new", &uuid.to_string()] {
        assert_eq!(times(&store, of_object(name)), [2, 1], "{name}");
    }
}

#[test]
fn versions_of_a_record_merge_in_any_order_and_are_news_once() {
    let origin = Some(Origin { node: Some("node02".into()), ..Origin::default() });
    let ended = done(5, "root", "vm1");
    let begun = Record { outcome: Outcome::Pending, ended: None, origin: origin.clone(), ..ended.clone() };
    for versions in [[&begun, &ended, &begun], [&ended, &begun, &ended]] {
        let (store, _dir) = store();
        let news: usize = versions.iter().map(|version| write(&store, [(*version).clone()]).len()).sum();
        assert_eq!(news, 1);
        assert_eq!(all(&store, AuditTrail::default()), [Record { origin: origin.clone(), ..ended.clone() }]);
    }
}

#[test]
fn a_flood_displaces_only_its_own_kind_and_leaves_a_gap() {
    let (mut store, _dir) = store();
    small(&mut store);
    let refused = |at, kind| Record { kind, outcome: Outcome::Refused, ..done(at, "rapi:eve", "vm1") };
    write(&store, [done(1, "rapi:ana", "vm1"), done(2, "rapi:eve", "vm1"), refused(3, Kind::Request)]);
    write(&store, (100..200).map(|at| refused(at, Kind::SignIn)));
    assert!(times(&store, of_user("eve")).ends_with(&[3, 2]));
    write(&store, (200..300).map(|at| refused(at, Kind::Request)));
    assert!(times(&store, of_user("eve")).ends_with(&[2]));
    // So many users that their pool is full, and the last ones share an account.
    write(&store, (300..1000).map(|at| done(at, &format!("rapi:user{}", at / 20), "vm1")));

    let kept = times(&store, AuditTrail::default());
    assert!(kept.len() < 100 && kept[0] == 999 && kept.ends_with(&[2, 1]), "{kept:?}");
    let gaps = |user| store.search(&of_user(user), &[]).unwrap().gaps.len();
    assert_eq!([gaps("ana"), gaps("eve")], [0, 2]);
}

#[test]
fn copies_converge_also_after_one_was_lost_and_then_fall_silent() {
    let [(one, _first), (two, _second), (replaced, _third)] = [store(), store(), store()];
    write(&one, (1..=2500).map(|at| done(at, "root", "vm1")));
    write(&two, [done(5000, "root", "vm2")]);
    assert_eq!([fetch(&two, &one), fetch(&one, &two)], [2500, 2501]);
    assert_eq!([fetch(&two, &one), fetch(&one, &two), fetch(&two, &one)], [1, 0, 0]);

    write(&replaced, [done(6000, "root", "vm3")]);
    assert_eq!([fetch(&two, &replaced), fetch(&replaced, &two)], [1, 2502]);
    assert_eq!(all(&replaced, AuditTrail::default()), all(&two, AuditTrail::default()));
}

#[test]
fn full_copies_do_not_return_displaced_records_to_each_other() {
    let [(mut one, _first), (mut two, _second)] = [store(), store()];
    small(&mut one);
    small(&mut two);
    write(&one, (0..50).map(|at| done(100 + 2 * at, "rapi:eve", "vm1")));
    write(&two, (0..50).map(|at| done(101 + 2 * at, "rapi:eve", "vm1")));
    let rounds = [(); 4].map(|()| fetch(&one, &two) + fetch(&two, &one));
    assert_eq!(rounds[3], 0, "{rounds:?}");
    assert_eq!(times(&one, of_user("eve")), times(&two, of_user("eve")));
}

#[test]
fn expiry_removes_a_day_at_a_time_and_nothing_after_the_cutoff() {
    let (store, _dir) = store();
    write(&store, [1, 2, 2 * DAY_US, 9 * DAY_US].map(|at| done(at, "root", "vm1")));
    for kept in [&[9 * DAY_US, 2 * DAY_US][..], &[9 * DAY_US], &[9 * DAY_US]] {
        store.expire(Timestamp(5 * DAY_US)).unwrap();
        assert_eq!(times(&store, of_object("vm1")), kept);
    }
    assert_eq!(store.arrivals(0).unwrap().records.len(), 1);
}

#[test]
fn the_frozen_file_is_searched_and_extended() {
    frozen::assert_messages::<Record>("audit-record", &[]);
    frozen::assert_messages::<Arrivals>("peer-audit", &[]);
    let samples = frozen::text(&frozen::path(10, "messages/audit-record.jsonl"));
    let records = Vec::from_iter(samples.lines().map(|line| parse(line).unwrap()));
    if let Some(path) = frozen::to_freeze("audit/trail.redb.gz") {
        let (store, dir) = store();
        store.write(&Batch { records: records.clone(), cursor: Some((NodeId(2), 7)) }, NOW).unwrap();
        drop(store);
        frozen::write(&path, std::fs::read(dir.path().join("audit/trail.redb")).unwrap());
    }
    for sample in frozen::paths("audit/trail.redb.gz") {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), frozen::bytes(&sample)).unwrap();
        let store = Store::open(file.path()).unwrap();
        for record in &records {
            let object = record.objects.first().map(|object| object.name.clone());
            let query = AuditTrail { kind: Some(record.kind), object, ..of_user(&record.user) };
            assert!(all(&store, query).contains(record), "{record:?}");
        }
        assert_eq!(store.cursor(NodeId(2)).unwrap(), 7);
        assert!(write(&store, records.clone()).is_empty());
        assert_eq!(write(&store, [done(1, "root", "vm1")]).len(), 1);
    }
}

mod long {
    use super::*;

    /// Each page is full, which it would not be if the search examined records that do not match. Prints the times.
    #[test]
    fn a_page_of_a_million_records_is_found_by_the_index() {
        let (store, dir) = store();
        let record =
            |at: u64| done(at * 31_000_000, if at == 5 { "rapi:ana" } else { "root" }, &format!("vm{}", at % 1000));
        for batch in 0..100 {
            write(&store, (batch * 10_000..(batch + 1) * 10_000).map(record));
        }
        println!("{} MiB", std::fs::metadata(dir.path().join("audit/trail.redb")).unwrap().len() >> 20);
        for (query, count) in [
            (AuditTrail::default(), 100),
            (of_object("vm5"), 100),
            (of_user("ana"), 1),
            (AuditTrail { user: Some("ana".into()), ..of_object("vm5") }, 1),
        ] {
            let start = std::time::Instant::now();
            assert_eq!(store.search(&query, &[]).unwrap().records.len(), count);
            println!("{:?}: {query:?}", start.elapsed());
        }
    }
}
