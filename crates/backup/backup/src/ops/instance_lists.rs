//! The clusters' lists of their instances. A change adds a file, so this needs no lock and no right to delete, and the
//! lists from before a mistake or an attack stay. The names tell which file is wanted, so only that one is read.

use std::collections::BTreeMap;

use model::Uuid;
use model::instance_list::InstanceList;
use rustic_core::Id;

use crate::error::{Result, unless_damaged};
use crate::repository::Repository;
use crate::store::{File, FileKind};

const DAY_S: u64 = 86_400;
/// Of the lists that are older than this, only the last of each day is kept.
const DETAIL_AGE_S: u64 = 30 * DAY_S;
/// The length of the longest name of an instance.
const MAX_NAME_CHARS: usize = 253;

/// The name of a list's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    cluster: Uuid,
    /// Orders a cluster's lists, whatever its clock did.
    serial: u64,
    /// The list's time, in seconds since 1970.
    second: u64,
}

impl Name {
    fn parse(id: &Id) -> Option<Self> {
        let digits = id.to_hex();
        let number = |from: usize, to: usize| u64::from_str_radix(digits.as_str().get(from..to)?, 16).ok();
        let cluster = Uuid::from_u64_pair(number(0, 16)?, number(16, 32)?);
        Some(Self { cluster, serial: number(32, 48)?, second: number(48, 64)? })
    }

    fn file(self) -> File {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(self.cluster.as_bytes());
        bytes[16..24].copy_from_slice(&self.serial.to_be_bytes());
        bytes[24..].copy_from_slice(&self.second.to_be_bytes());
        FileKind::InstanceList.file(Id::new(bytes))
    }
}

/// Returns the names in the order of their clusters and serial numbers.
fn names(repository: &Repository) -> Result<Vec<Name>> {
    Ok(repository.files.ids(FileKind::InstanceList)?.iter().filter_map(Name::parse).collect())
}

/// Returns `None` if the file is damaged, or is another cluster's under this name.
fn load(repository: &Repository, name: Name) -> Result<Option<InstanceList>> {
    let list: Option<InstanceList> = unless_damaged(repository.files.load(name.file()))?;
    Ok(list.filter(|list| list.cluster == name.cluster))
}

/// Omits a cluster whose last list is damaged. An older one would pass for the truth.
pub(crate) fn read(repository: &Repository, until: Option<u64>) -> Result<Vec<InstanceList>> {
    let wanted = names(repository)?.into_iter().filter(|name| until.is_none_or(|until| name.second <= until));
    let mut lists = Vec::new();
    for name in BTreeMap::from_iter(wanted.map(|name| (name.cluster, name))).into_values() {
        lists.extend(load(repository, name)?);
    }
    for instance in lists.iter_mut().flat_map(|list| list.instances.values_mut()) {
        // Any holder of the key can have written it.
        instance.name = instance.name.replace(char::is_control, "?").chars().take(MAX_NAME_CHARS).collect();
    }
    Ok(lists)
}

pub(crate) fn write(repository: &Repository, list: &InstanceList) -> Result<()> {
    let mut own = names(repository)?;
    own.retain(|name| name.cluster == list.cluster);
    if let Some(last) = own.last()
        && load(repository, *last)?.is_some_and(|stored| stored.says_the_same(list))
    {
        return Ok(());
    }
    let serial = own.last().map_or(0, |last| last.serial.saturating_add(1));
    let new = Name { cluster: list.cluster, serial, second: list.at.0 / 1_000_000 };
    repository.files.replace(new.file(), list)?;
    if repository.access.is_full() {
        for name in superseded(&own, new.second) {
            repository.files.store.remove(name.file())?;
        }
    }
    Ok(())
}

/// Returns the old lists of one cluster that a later one of the same day follows.
fn superseded(own: &[Name], now_s: u64) -> impl Iterator<Item = Name> {
    let is_superseded = move |pair: &&[Name]| {
        now_s.saturating_sub(pair[0].second) > DETAIL_AGE_S && pair[0].second / DAY_S == pair[1].second / DAY_S
    };
    own.windows(2).filter(is_superseded).map(|pair| pair[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(serial: u64, second: u64) -> Name {
        Name { cluster: Uuid::from_u128(0xab << 120 | 7), serial, second }
    }

    #[test]
    fn a_name_has_the_cluster_the_serial_number_and_the_time() {
        let file = name(2, 255).file();
        assert_eq!(file.to_string(), format!("instances/ab{:030}{:016}{:014}ff", 7, 2, 0));
        assert_eq!(Name::parse(&file.id), Some(name(2, 255)));
    }

    #[test]
    fn each_old_day_keeps_its_last_list_and_recent_days_keep_all() {
        let own = [name(0, 1), name(1, 2), name(2, DAY_S), name(3, 20 * DAY_S), name(4, 20 * DAY_S + 1)];
        assert_eq!(Vec::from_iter(superseded(&own, 40 * DAY_S)), [own[0]]);
    }
}
