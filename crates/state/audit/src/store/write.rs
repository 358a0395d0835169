//! Adds, merges and removes records.

use model::{NodeId, Timestamp};
use protocol::audit::{Kind, Outcome, Record};
use redb::{ReadableTable as _, Table};

use super::{ACCOUNTS, ARRIVALS, CURSORS, Error, INDEX, Key, LAST_ARRIVAL, RECORDS, Store, Stored};
use super::{key, load, parse, term};
use crate::shares::Usage;
use crate::{DAY_US, gap_of_day};

/// Records that are written together.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub records: Vec<Record>,
    /// The node that they were fetched from, and its last arrival among them.
    pub cursor: Option<(NodeId, u64)>,
}

/// The tables of a write transaction.
pub(super) struct Tables<'a> {
    records: Table<'a, Key, Stored>,
    index: Table<'a, (u64, u64, u64), ()>,
    arrivals: Table<'a, u64, Key>,
    accounts: Table<'a, &'static str, u64>,
    cursors: Table<'a, u64, u64>,
    last_arrival: u64,
    usage: Usage,
}

impl Store {
    pub(super) fn transact<T>(&self, change: impl FnOnce(&mut Tables<'_>) -> Result<T, Error>) -> Result<T, Error> {
        let mut transaction = self.database.begin_write()?;
        // Otherwise the first start after a power failure reads the whole file.
        transaction.set_quick_repair(true);
        let outcome = {
            let mut last_arrival = transaction.open_table(LAST_ARRIVAL)?;
            let (accounts, mut usage) = (transaction.open_table(ACCOUNTS)?, Usage::new(self.limits));
            for row in accounts.iter()? {
                let (account, bytes) = row?;
                usage.set(account.value(), bytes.value());
            }
            let mut tables = Tables {
                records: transaction.open_table(RECORDS)?,
                index: transaction.open_table(INDEX)?,
                arrivals: transaction.open_table(ARRIVALS)?,
                accounts,
                cursors: transaction.open_table(CURSORS)?,
                last_arrival: last_arrival.get(())?.map_or(0, |last| last.value()),
                usage,
            };
            let outcome = change(&mut tables)?;
            last_arrival.insert((), tables.last_arrival)?;
            outcome
        };
        transaction.commit()?;
        Ok(outcome)
    }

    /// Stores records durably. Returns those that have ended, and of which this copy did not know that.
    pub fn write(&self, batch: &Batch, now: Timestamp) -> Result<Vec<Record>, Error> {
        self.transact(|tables| {
            // A file that was lost, or restored from an image, must not repeat numbers that others have passed.
            tables.last_arrival = tables.last_arrival.max(now.0);
            let mut news = Vec::new();
            for record in &batch.records {
                for gap in tables.put(record, &mut news)? {
                    // The notes of gaps have a share too, and displace each other without a further note.
                    tables.put(&gap, &mut news)?;
                }
            }
            if let Some((node, arrival)) = batch.cursor {
                tables.cursors.insert(node.0, arrival)?;
            }
            Ok(news)
        })
    }

    /// Removes records from before `cutoff`, but only the oldest day's. A clock that has jumped ahead then erases the
    /// trail slowly enough to be noticed.
    pub fn expire(&self, cutoff: Timestamp) -> Result<(), Error> {
        let Some(oldest) = self.begins()?.filter(|oldest| *oldest < cutoff) else { return Ok(()) };
        let end = (cutoff.0.min(oldest.0.saturating_add(DAY_US)), 0);
        self.transact(|tables| {
            loop {
                let first = tables.records.first()?.map(|(key, _)| key.value());
                let Some(key) = first.filter(|key| *key < end) else { return Ok(()) };
                tables.remove(key)?;
            }
        })
    }
}

impl Tables<'_> {
    /// Stores a record, or what it adds to its stored version. Returns the gaps that this has left in its account.
    fn put(&mut self, record: &Record, news: &mut Vec<Record>) -> Result<Vec<Record>, Error> {
        let key = key(record.position());
        let known = load(&self.records, key)?;
        let record = known.as_ref().map_or_else(|| record.clone(), |known| merged(known, record));
        if known.as_ref() == Some(&record) {
            return Ok(Vec::new());
        }
        self.remove(key)?;
        let json = serde_json::json!(record).to_string();
        let account = self.usage.account_for(&record);
        let allowance = self.usage.allowance(&account);
        let mut gaps = Vec::new();
        while self.usage.of(&account) + json.len() as u64 > allowance {
            let own = term::account(&account);
            let oldest = self.index.range((own, 0, 0)..=(own, u64::MAX, u64::MAX))?.next().transpose()?;
            let Some((_, at, id)) = oldest.map(|(entry, _)| entry.value()) else { break };
            // Otherwise two full copies could hand an old record back and forth for ever.
            if (at, id) > key {
                gaps.push(displaced(&record));
                return Ok(gaps);
            }
            let Some(oldest) = self.remove((at, id))? else { break };
            gaps.push(displaced(&oldest));
        }
        self.last_arrival += 1;
        self.arrivals.insert(self.last_arrival, key)?;
        self.records.insert(key, (self.last_arrival, account.as_str(), json.as_str()))?;
        for term in term::all(&record, &account) {
            self.index.insert((term, key.0, key.1), ())?;
        }
        self.set_usage(&account, self.usage.of(&account) + json.len() as u64)?;
        if record.ended.is_some() && known.is_none_or(|known| known.ended.is_none()) {
            news.push(record);
        }
        Ok(gaps)
    }

    fn remove(&mut self, key: Key) -> Result<Option<Record>, Error> {
        let removed = self.records.remove(key)?.map(|stored| {
            let (arrival, account, json) = stored.value();
            (arrival, account.to_owned(), json.to_owned())
        });
        let Some((arrival, account, json)) = removed else { return Ok(None) };
        let record = parse(&json)?;
        self.arrivals.remove(arrival)?;
        for term in term::all(&record, &account) {
            self.index.remove((term, key.0, key.1))?;
        }
        self.set_usage(&account, self.usage.of(&account).saturating_sub(json.len() as u64))?;
        Ok(Some(record))
    }

    fn set_usage(&mut self, account: &str, bytes: u64) -> Result<(), Error> {
        self.usage.set(account, bytes);
        if bytes == 0 {
            self.accounts.remove(account)?;
        } else {
            self.accounts.insert(account, bytes)?;
        }
        Ok(())
    }
}

/// Combines two versions of a record. The result only ever gains knowledge, so an exchange of versions ends.
fn merged(known: &Record, other: &Record) -> Record {
    let rank = |it: &Record| (it.ended.is_some(), it.objects.iter().filter(|object| object.uuid.is_some()).count());
    let best = if rank(other) > rank(known) { other } else { known };
    Record { origin: known.origin.clone().or_else(|| other.origin.clone()), ..best.clone() }
}

/// Returns the note that a record was displaced.
fn displaced(record: &Record) -> Record {
    let user = &record.user;
    let what = match (record.kind, record.outcome) {
        (Kind::SignIn, Outcome::Refused) => "failed sign-ins as",
        (_, Outcome::Refused) => "refused requests of",
        _ => "records of",
    };
    let text = format!("Newer records have displaced {what} '{user}', whose share of the trail was full.");
    gap_of_day(record.at, user, &text)
}
