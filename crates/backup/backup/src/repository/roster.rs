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

/// How far a new roster's generation is ahead of the last.
#[derive(Clone, Copy)]
pub(super) enum Stride {
    Next = 1,
    /// Beyond all that a writer may still add who has read an earlier roster.
    Leap = 1 << 16,
}

pub(super) struct Roster {
    pub backups: BTreeSet<Id>,
    /// Whether the target has a roster, and it is readable.
    pub is_intact: bool,
    /// Whether this node remembers a later one.
    pub is_outdated: bool,
    generation: u64,
    /// The files that the next one replaces.
    listed: Vec<Id>,
}

fn generation(id: &Id) -> u64 {
    u64::from_str_radix(&id.to_hex()[..GENERATION_DIGITS], 16).unwrap_or_default()
}

/// Returns the highest generation of these files, or 0.
fn highest(ids: &[Id]) -> u64 {
    ids.iter().map(generation).max().unwrap_or_default()
}

impl Roster {
    pub fn load(files: &Files) -> Result<Self> {
        // Before the listing, so that what another worker remembers meanwhile does not make the target look outdated.
        let remembered = recall(files);
        let (listed, stored) = read_latest(files)?;
        let (is_intact, on_target) = (stored.is_some(), highest(&listed));
        let mut roster =
            Self { backups: stored.unwrap_or_default(), is_intact, is_outdated: false, generation: on_target, listed };
        if let Some((generation, backups)) = remembered.filter(|(generation, _)| *generation >= on_target) {
            (roster.generation, roster.is_outdated) = (generation, generation > on_target);
            roster.backups.extend(backups);
        }
        Ok(roster)
    }

    /// Writes the roster that follows this one, and deletes the older files if `may_delete`.
    pub fn replace(&self, files: &Files, backups: &BTreeSet<Id>, stride: Stride, may_delete: bool) -> Result<()> {
        let (generation, digits) = (self.generation.saturating_add(stride as u64), Id::new(random()?).to_hex());
        let id =
            format!("{generation:0GENERATION_DIGITS$x}{}", &digits[GENERATION_DIGITS..]).parse().map_err(internal)?;
        let sealed = files.encode(backups)?;
        files.store.write(FileKind::Roster.file(id), sealed.clone().into())?;
        remember(files, id, &sealed);
        let obsolete = if may_delete { &self.listed[..] } else { &[] };
        parallel::for_each(MAX_REQUESTS, obsolete.len(), |_, item| {
            files.store.remove(FileKind::Roster.file(obsolete[item]))
        })
    }
}

/// Returns the target's files, and the IDs in the latest unless there is none or one is damaged.
fn read_latest(files: &Files) -> Result<(Vec<Id>, Option<BTreeSet<Id>>)> {
    let read = |listed: &[Id]| -> Result<Option<BTreeSet<Id>>> {
        let (latest, mut backups) = (highest(listed), None);
        for id in listed.iter().filter(|id| generation(id) == latest) {
            let file = FileKind::Roster.file(*id);
            let sealed = files.store.read_or_diagnose(file, None)?;
            let ids: Vec<Id> = files.decode(file, sealed.clone())?;
            backups.get_or_insert_with(BTreeSet::new).extend(ids);
            remember(files, *id, &sealed);
        }
        Ok(backups)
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

/// Keeps a copy of a file in place of those of lower generations.
fn remember(files: &Files, id: Id, sealed: &[u8]) {
    let Some(cache) = &files.cache else { return };
    let kept = cache.ids(FileKind::Roster);
    if highest(&kept) <= generation(&id) && (kept.contains(&id) || cache.keep(FileKind::Roster.file(id), sealed)) {
        let older = kept.into_iter().filter(|other| generation(other) < generation(&id));
        older.for_each(|other| cache.remove(FileKind::Roster.file(other)));
    }
}

/// Returns the generation and the IDs of the roster that this node remembers.
fn recall(files: &Files) -> Option<(u64, BTreeSet<Id>)> {
    let cache = files.cache.as_ref()?;
    let kept = cache.ids(FileKind::Roster);
    let (latest, mut backups) = (highest(&kept), None);
    for file in kept.into_iter().filter(|id| generation(id) == latest).map(|id| FileKind::Roster.file(id)) {
        match cache.kept(file).and_then(|sealed| files.decode::<Vec<Id>>(file, sealed).ok()) {
            Some(ids) => backups.get_or_insert_with(BTreeSet::new).extend(ids),
            None => cache.remove(file),
        }
    }
    Some((latest, backups?))
}
