//! Answers queries from the index, at a cost that follows the page and not the trail.

use std::collections::BTreeSet;

use model::Timestamp;
use protocol::audit::{AuditPage, AuditTrail, Kind, Position, Record};
use redb::{ReadOnlyTable, ReadableDatabase as _, ReadableTable as _};

use super::{Error, INDEX, Key, RECORDS, Store, Stored, key, load, term};

/// The records that one page examines. Only a query with several filters can reach that.
const MAX_EXAMINED: usize = 20_000;
/// The newest records of a name that are searched for the instances which have had it.
const NAME_SAMPLE: usize = 200;
const MAX_GAPS: usize = 100;
const END: Key = (u64::MAX, u64::MAX);

struct Reader {
    records: ReadOnlyTable<Key, Stored>,
    index: ReadOnlyTable<(u64, u64, u64), ()>,
}

impl Store {
    fn reader(&self) -> Result<Reader, Error> {
        let read = self.database.begin_read()?;
        Ok(Reader { records: read.open_table(RECORDS)?, index: read.open_table(INDEX)? })
    }

    /// Returns the time of the oldest record.
    pub fn begins(&self) -> Result<Option<Timestamp>, Error> {
        let reader = self.reader()?;
        let first = reader.records.first()?.map(|(key, _)| Timestamp(key.value().0));
        Ok(first)
    }

    /// Returns a page. `aliases` are the names and UUIDs for which the query's object stands now.
    pub fn search(&self, query: &AuditTrail, aliases: &[String]) -> Result<AuditPage, Error> {
        let reader = self.reader()?;
        let mut page = AuditPage { begins: self.begins()?, ..AuditPage::default() };
        // A record must have one term of each filter. The first filter is usually the narrowest.
        let mut filters = Vec::new();
        if let Some(object) = &query.object {
            filters.push(reader.object_terms(aliases.iter().chain([object]))?);
        }
        filters.extend(query.user.as_deref().map(|user| BTreeSet::from([term::user(user)])));
        filters.extend(query.kind.map(|kind| BTreeSet::from([term::kind(kind)])));

        let since = query.since.unwrap_or_default();
        let until = query.until.map_or(END, |until| (until.0, 0));
        if query.before.is_none() {
            reader.add_gaps(query, until, &mut page)?;
        }
        let mut before = query.before.map_or(until, |before| key(before).min(until));
        for examined in 0.. {
            let Some(found) = reader.newest(filters.first(), before)?.filter(|(at, _)| *at >= since.0) else { break };
            if page.records.len() == query.page_size() || examined == MAX_EXAMINED {
                page.next = Some(Position { at: before.0, id: before.1 });
                break;
            }
            before = found;
            if reader.passes(filters.get(1..).unwrap_or_default(), found)? {
                let is_wanted = |record: &Record| record.kind != Kind::Gap || query.kind == Some(Kind::Gap);
                page.records.extend(load(&reader.records, found)?.filter(is_wanted));
            }
        }
        Ok(page)
    }
}

impl Reader {
    /// Returns the newest record below `before` that has one of the terms, if any are given.
    fn newest(&self, terms: Option<&BTreeSet<u64>>, before: Key) -> Result<Option<Key>, Error> {
        let Some(terms) = terms else {
            return Ok(self.records.range(..before)?.next_back().transpose()?.map(|(key, _)| key.value()));
        };
        let mut newest = None;
        for &term in terms {
            let entry = self.index.range((term, 0, 0)..(term, before.0, before.1))?.next_back().transpose()?;
            newest = newest.max(entry.map(|(entry, _)| (entry.value().1, entry.value().2)));
        }
        Ok(newest)
    }

    fn passes(&self, filters: &[BTreeSet<u64>], (at, id): Key) -> Result<bool, Error> {
        for terms in filters {
            let mut has_one = false;
            for &term in terms {
                has_one |= self.index.get((term, at, id))?.is_some();
            }
            if !has_one {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the records of a term from before a key, the newest first.
    fn with_term(&self, term: u64, before: Key) -> Result<impl Iterator<Item = Result<Record, Error>>, Error> {
        let entries = self.index.range((term, 0, 0)..(term, before.0, before.1))?.rev();
        Ok(entries.filter_map(move |entry| match entry {
            Ok((entry, _)) => load(&self.records, (entry.value().1, entry.value().2)).transpose(),
            Err(error) => Some(Err(error.into())),
        }))
    }

    /// Returns the terms of these names, and of the instances that have had them.
    fn object_terms<'a>(&self, names: impl Iterator<Item = &'a String>) -> Result<BTreeSet<u64>, Error> {
        let mut terms = BTreeSet::new();
        for name in names {
            terms.insert(term::object(name));
            for record in self.with_term(term::object(name), END)?.take(NAME_SAMPLE) {
                let named = record?.objects.into_iter().filter(|object| object.name.eq_ignore_ascii_case(name));
                terms.extend(named.filter_map(|object| Some(term::object(&object.uuid?.to_string()))));
            }
        }
        Ok(terms)
    }

    fn add_gaps(&self, query: &AuditTrail, until: Key, page: &mut AuditPage) -> Result<(), Error> {
        let is_of_user = |gap: &Record| {
            gap.user.is_empty() || query.user.as_deref().is_none_or(|user| term::user(user) == term::user(&gap.user))
        };
        for (examined, gap) in self.with_term(term::kind(Kind::Gap), until)?.enumerate() {
            if page.gaps.len() == MAX_GAPS || examined == MAX_EXAMINED {
                page.warnings.push("There are older gaps; 'cardume audit --kind gap' lists all.".into());
                break;
            }
            page.gaps.extend(Some(gap?).filter(|gap| gap.ended >= query.since && is_of_user(gap)));
        }
        Ok(())
    }
}
