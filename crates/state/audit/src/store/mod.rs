//! The records in a redb file. All calls block.

mod search;
#[cfg(test)]
mod tests;
mod write;

use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use model::NodeId;
use protocol::audit::{Kind, Position, Record};
use redb::{Database, ReadableDatabase as _, ReadableTable, TableDefinition};
use serde::{Deserialize, Serialize};

pub use self::write::Batch;
use crate::shares::Limits;

pub type Error = redb::Error;

/// A [`Position`].
type Key = (u64, u64);
/// A record's number in [`ARRIVALS`], its account, and its JSON.
type Stored = (u64, &'static str, &'static str);

const RECORDS: TableDefinition<'_, Key, Stored> = TableDefinition::new("records");
/// The hash of each of a record's terms, followed by its key.
const INDEX: TableDefinition<'_, (u64, u64, u64), ()> = TableDefinition::new("index");
/// The records in the order in which this copy got their latest version. Other servers follow it.
const ARRIVALS: TableDefinition<'_, u64, Key> = TableDefinition::new("arrivals");
/// The bytes of each account.
const ACCOUNTS: TableDefinition<'_, &str, u64> = TableDefinition::new("accounts");
/// For each other node, the last of its arrivals that this copy has.
const CURSORS: TableDefinition<'_, u64, u64> = TableDefinition::new("cursors");
/// The last number that was given to an arrival.
const LAST_ARRIVAL: TableDefinition<'_, (), u64> = TableDefinition::new("last_arrival");

/// The bytes of JSON at which a reply to another server ends.
const ARRIVALS_SIZE: usize = 256 << 10;
const CACHE_SIZE: usize = 4 << 20;

/// A part of one server's records, for another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Arrivals {
    /// As JSON, so that a record of a later version does not spoil the others.
    pub records: Vec<String>,
    /// After which arrival to continue.
    pub next: u64,
    pub more: bool,
}

pub struct Store {
    database: Database,
    limits: Limits,
}

impl Store {
    /// Opens the file, or creates it and its directory.
    pub fn open(path: &Path) -> Result<Self, Error> {
        if let Some(dir) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        let database = Database::builder()
            .set_cache_size(CACHE_SIZE)
            .create_with_backend(redb::backends::FileBackend::new(file))?;
        // A new file's name must be as durable as its records.
        path.ancestors().take(2).try_for_each(fsutil::sync_parent)?;
        let store = Self { database, limits: Limits::DEFAULT };
        // A reader can't open a table that no writer has created.
        store.transact(|_| Ok(()))?;
        Ok(store)
    }

    /// Returns the last of a node's arrivals that this copy has.
    pub fn cursor(&self, node: NodeId) -> Result<u64, Error> {
        Ok(self.database.begin_read()?.open_table(CURSORS)?.get(node.0)?.map_or(0, |cursor| cursor.value()))
    }

    /// Returns the records that have arrived or changed after an arrival.
    pub fn arrivals(&self, after: u64) -> Result<Arrivals, Error> {
        let read = self.database.begin_read()?;
        let (arrivals, records) = (read.open_table(ARRIVALS)?, read.open_table(RECORDS)?);
        let last = read.open_table(LAST_ARRIVAL)?.get(())?.map_or(0, |last| last.value());
        // This file was lost or has gone back in time since the reader's last visit.
        let after = if after > last { 0 } else { after };
        let (mut found, mut size) = (Arrivals { next: last, ..Arrivals::default() }, 0);
        for row in arrivals.range(after + 1..)? {
            let (arrival, key) = row?;
            if let Some(stored) = records.get(key.value())? {
                size += stored.value().2.len();
                found.records.push(stored.value().2.to_owned());
            }
            if size >= ARRIVALS_SIZE {
                (found.next, found.more) = (arrival.value(), true);
                break;
            }
        }
        Ok(found)
    }
}

fn key(Position { at, id }: Position) -> Key {
    (at, id)
}

fn parse(json: &str) -> Result<Record, Error> {
    serde_json::from_str(json).map_err(|error| Error::Corrupted(format!("a record can't be read: {error}")))
}

fn load(records: &impl ReadableTable<Key, Stored>, key: Key) -> Result<Option<Record>, Error> {
    records.get(key)?.map(|stored| parse(stored.value().2)).transpose()
}

/// The terms of the index.
mod term {
    use super::{Kind, Record};
    use crate::hash;

    /// `alice` also stands for `rapi:alice` and `owner:alice`.
    pub fn user(name: &str) -> u64 {
        hash(&format!("user {}", model::caller::remote_user(name).unwrap_or(name)))
    }

    /// An object's name or UUID.
    pub fn object(name: &str) -> u64 {
        hash(&format!("object {}", name.to_lowercase()))
    }

    pub fn kind(kind: Kind) -> u64 {
        hash(&format!("kind {}", serde_json::json!(kind)))
    }

    pub fn account(name: &str) -> u64 {
        hash(&format!("account {name}"))
    }

    pub fn all(record: &Record, in_account: &str) -> Vec<u64> {
        let names = record.objects.iter().map(|it| object(&it.name));
        let uuids = record.objects.iter().filter_map(|it| Some(object(&it.uuid?.to_string())));
        [user(&record.user), kind(record.kind), account(in_account)].into_iter().chain(names).chain(uuids).collect()
    }
}
