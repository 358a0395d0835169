//! Helpers for this crate's tests.

use model::Timestamp;
use protocol::audit::{AuditTrail, Kind, Outcome, Record};

use crate::Store;

/// Returns a successful request.
pub fn done(at: u64, user: &str, object: &str) -> Record {
    let mut record = Record::new(Timestamp(at), 1, Kind::Request, user, "change");
    record.add_object(object, None);
    record.end(Timestamp(at), Outcome::Success, None)
}

/// Returns the records of all pages.
pub fn all(store: &Store, mut query: AuditTrail) -> Vec<Record> {
    let mut records = Vec::new();
    loop {
        let page = store.search(&query, &[]).unwrap();
        records.extend(page.records);
        query.before = page.next;
        if query.before.is_none() {
            return records;
        }
    }
}
