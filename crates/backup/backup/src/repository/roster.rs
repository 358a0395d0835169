//! The IDs of all backups that a repository should have, in one file.
//!
//! A [receipt](super::receipts) has the name and the age of its snapshot, so one cause can take both: a listing that
//! ends early, a rule that expires old files, a move by pattern. The roster is written again with each backup, and its
//! own absence is noticed. An ID leaves it only through an acceptance.
//!
//! A file's name begins with its generation, and the files of the highest generation together are the roster. Writers
//! need no lock: each writes its receipt, reads the roster, lists the receipts, and writes the next generation. So
//! whoever passes over a slow writer's file has seen that writer's receipt.
//!
//! A writer that can't delete would leave the whole list behind with each backup. So only *complete* generations have
//! it, and each of those between has what was added since the last of them.
//!
//! Each node keeps the last roster that it has read, which counts if the target has gone back behind it.

use std::collections::BTreeSet;

use rustic_core::Id;

use super::Files;
use super::crypto::random;
use crate::error::{Result, internal, unless_damaged};
use crate::parallel::{self, MAX_REQUESTS};
use crate::store::FileKind;

/// How often the files are listed while writers replace them.
const MAX_LISTINGS: usize = 10;
const GENERATION_DIGITS: usize = 16;

/// The generations that are a multiple of this are complete.
const COMPLETE_EVERY: u64 = 64;
/// No writer counts up to this, so a file from here on is not a roster. None could follow the very last.
const END: u64 = 0xffff << 48;
/// Where the generations continue if a planted file has taken them to the [`END`]. Nodes remember none from here on, so
/// that this step back does not look like a loss.
const RESTART: u64 = 0xfffe << 48;

/// How far a new complete generation is ahead of the last.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Stride {
    Next = COMPLETE_EVERY as isize,
    /// Beyond all that a writer may still add who has read an earlier roster.
    Leap = 1 << 22,
}

pub(super) struct Roster {
    pub backups: BTreeSet<Id>,
    /// Whether the target has a roster, and it is readable.
    pub is_intact: bool,
    /// Whether this node remembers a later one.
    pub is_outdated: bool,
    generation: u64,
    /// The part of `backups` that the target's last complete generation has.
    complete: BTreeSet<Id>,
    /// The files that the next one replaces.
    listed: Vec<Id>,
}

fn generation(id: &Id) -> u64 {
    u64::from_str_radix(&id.to_hex()[..GENERATION_DIGITS], 16).unwrap_or_default()
}

/// Returns the highest generation of these files, or 0.
fn highest(ids: &[Id]) -> u64 {
    ids.iter().map(generation).filter(|generation| *generation < END).max().unwrap_or_default()
}

fn last_complete(generation: u64) -> u64 {
    generation - generation % COMPLETE_EVERY
}

/// Returns those of the files that are the roster together; none if its complete generation is missing.
fn current(ids: &[Id]) -> Vec<Id> {
    let (latest, complete) = (highest(ids), last_complete(highest(ids)));
    let has_complete = ids.iter().any(|id| generation(id) == complete);
    ids.iter().copied().filter(|id| has_complete && [complete, latest].contains(&generation(id))).collect()
}

/// What the [`current`] files have.
#[derive(Default)]
struct Content {
    backups: BTreeSet<Id>,
    complete: BTreeSet<Id>,
}

impl Roster {
    pub fn load(files: &Files) -> Result<Self> {
        // Before the listing, so that what another worker remembers meanwhile does not make the target look outdated.
        let remembered = recall(files);
        let (listed, stored) = read_latest(files)?;
        let (is_intact, on_target) = (stored.is_some(), highest(&listed));
        let Content { backups, complete } = stored.unwrap_or_default();
        let mut roster = Self { backups, is_intact, is_outdated: false, generation: on_target, complete, listed };
        if let Some((generation, backups)) = remembered.filter(|(generation, _)| *generation >= on_target) {
            (roster.generation, roster.is_outdated) = (generation, generation > on_target);
            roster.backups.extend(backups);
        }
        Ok(roster)
    }

    /// Writes the roster that follows this one, and deletes the older files if `may_delete`.
    pub fn replace(&self, files: &Files, backups: &BTreeSet<Id>, stride: Stride, may_delete: bool) -> Result<()> {
        let only_adds = self.is_intact && !self.is_outdated && self.complete.is_subset(backups);
        let generation = if only_adds && !may_delete && stride == Stride::Next {
            self.generation + 1
        } else {
            last_complete(self.generation) + stride as u64
        };
        let (generation, digits) = (if generation < END { generation } else { RESTART }, Id::new(random()?).to_hex());
        let id =
            format!("{generation:0GENERATION_DIGITS$x}{}", &digits[GENERATION_DIGITS..]).parse().map_err(internal)?;
        let sealed = match generation == last_complete(generation) {
            true => files.encode(backups)?,
            false => files.encode(&(backups - &self.complete))?,
        };
        files.store.write(FileKind::Roster.file(id), sealed.clone().into())?;
        remember(files, id, &sealed);
        let obsolete = if may_delete { &self.listed[..] } else { &[] };
        parallel::for_each(MAX_REQUESTS, obsolete.len(), |_, item| {
            files.store.remove(FileKind::Roster.file(obsolete[item]))
        })
    }
}

/// Returns the target's files, and the IDs in the latest unless there is none or one is damaged.
fn read_latest(files: &Files) -> Result<(Vec<Id>, Option<Content>)> {
    let read = |listed: &[Id]| -> Result<Option<Content>> {
        let mut content = None;
        for id in current(listed) {
            let file = FileKind::Roster.file(id);
            let sealed = files.store.read_or_diagnose(file, None)?;
            let ids: Vec<Id> = files.decode(file, sealed.clone())?;
            let Content { backups, complete } = content.get_or_insert_with(Content::default);
            if generation(&id).is_multiple_of(COMPLETE_EVERY) {
                complete.extend(&ids);
            }
            backups.extend(ids);
            remember(files, id, &sealed);
        }
        Ok(content)
    };
    let mut listed = files.ids(FileKind::Roster)?;
    let mut outcome = read(&listed);
    for _ in 1..MAX_LISTINGS {
        if matches!(outcome, Ok(Some(_))) {
            break;
        }
        let now = files.ids(FileKind::Roster)?;
        if now == listed {
            break;
        }
        (outcome, listed) = (read(&now), now);
    }
    Ok((listed, unless_damaged(outcome)?.flatten()))
}

/// Keeps a copy of a file in place of those that it replaces.
fn remember(files: &Files, id: Id, sealed: &[u8]) {
    let Some(cache) = files.cache.as_ref().filter(|_| generation(&id) < RESTART) else { return };
    let (kept, new) = (cache.ids(FileKind::Roster), generation(&id));
    let is_current = highest(&kept) <= new || last_complete(highest(&kept)) == new;
    if is_current && (kept.contains(&id) || cache.keep(FileKind::Roster.file(id), sealed)) {
        let older = kept.into_iter().filter(|other| generation(other) < new && generation(other) != last_complete(new));
        older.for_each(|other| cache.remove(FileKind::Roster.file(other)));
    }
}

/// Returns the generation and the IDs of the roster that this node remembers.
fn recall(files: &Files) -> Option<(u64, BTreeSet<Id>)> {
    let cache = files.cache.as_ref()?;
    let kept = cache.ids(FileKind::Roster);
    let (latest, mut backups) = (highest(&kept), None);
    for file in current(&kept).into_iter().map(|id| FileKind::Roster.file(id)) {
        match cache.kept(file).and_then(|sealed| files.decode::<Vec<Id>>(file, sealed).ok()) {
            Some(ids) => backups.get_or_insert_with(BTreeSet::new).extend(ids),
            None => cache.remove(file),
        }
    }
    Some((latest, backups?))
}
