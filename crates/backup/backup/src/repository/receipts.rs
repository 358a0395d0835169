//! Which backups a repository should have.
//!
//! Without a snapshot file, a repository is still consistent, and a prune would delete that backup's data. So each backup
//! has a receipt: a copy of the file, which only Cardume removes. A backup with a receipt and no snapshot has vanished.
//! The receipts are in the repository because there they need no room in any cluster's state, bind every cluster that
//! prunes, and outlive the cluster that wrote them.
//!
//! The [roster](super::roster) names the same backups again, in case one vanishes with its receipt. An acceptance
//! overrules both, until a prune has taken its backup out of them.
//!
//! A backup writes its snapshot, its receipt and the roster. A removal deletes the receipt, writes the acceptance and
//! deletes the snapshot. So an interruption leaves at most a backup that is not expected, which the next adoption or
//! prune mends, and nothing here needs a lock.
//!
//! The receipt with the null ID is written after the first adoption. Its absence tells a cluster that receipts were lost,
//! and its presence that there must be a roster.

use std::collections::BTreeSet;

use rustic_core::Id;

use super::crypto::{id_of, random};
use super::roster::{Roster, Stride};
use super::snapshot::Snapshot;
use super::{Files, Repository, reserve};
use crate::error::{ErrorKind, Result, internal, unless_damaged};
use crate::parallel::{self, MAX_REQUESTS};
use crate::store::FileKind;
use crate::{Adopt, AuditReport, BackupInfo};

/// How many vanished backups a report describes.
const MAX_DESCRIBED: usize = 100;

fn set_of(files: &Files, kind: FileKind) -> Result<BTreeSet<Id>> {
    files.ids(kind).map(BTreeSet::from_iter)
}

/// What a repository says of its backups.
struct Accounts {
    roster: Roster,
    /// Whether an adoption has left its mark.
    is_marked: bool,
    /// The backups that should exist.
    expected: BTreeSet<Id>,
}

impl Accounts {
    fn read(files: &Files) -> Result<Self> {
        // In this order: a prune deletes an acceptance only after it has replaced the roster, and the next roster must
        // have the receipts of all who have read this one's predecessor.
        let accepted = set_of(files, FileKind::Acceptance)?;
        let mut roster = Roster::load(files)?;
        let mut receipts = set_of(files, FileKind::Receipt)?;
        let is_marked = receipts.remove(&Id::default());
        if is_marked && !roster.is_intact {
            // The first adoption may have ended meanwhile.
            roster = Roster::load(files)?;
            receipts.extend(files.ids(FileKind::Receipt)?.into_iter().filter(|id| *id != Id::default()));
        }
        Ok(Self { expected: &(&receipts | &roster.backups) - &accepted, roster, is_marked })
    }

    /// Whether any number of backups may have vanished unnoticed.
    fn has_lost_roster(&self) -> bool {
        self.is_marked && !self.roster.is_intact
    }

    /// Writes the roster, unless the target has it like this.
    fn update_roster(&self, repository: &Repository) -> Result<()> {
        let Self { roster, expected, .. } = self;
        if roster.is_intact && !roster.is_outdated && roster.backups == *expected {
            return Ok(());
        }
        roster.replace(&repository.files, expected, Stride::Next, repository.access.is_full())
    }
}

fn expected(files: &Files) -> Result<BTreeSet<Id>> {
    Ok(Accounts::read(files)?.expected)
}

/// Returns the backups that should exist, or fails if that is not known. For those who delete data.
pub(crate) fn all_expected(files: &Files) -> Result<BTreeSet<Id>> {
    let accounts = Accounts::read(files)?;
    if accounts.has_lost_roster() {
        return Err(ErrorKind::Vanished.because(
            "the repository's directory 'rosters' is empty or damaged, so nothing was deleted; 'cardume backup verify \
             --quick' says what to do, on a cluster that has feature level 10",
        ));
    }
    Ok(accounts.expected)
}

/// Returns the backups that should exist, and that the target does not list.
fn missing(files: &Files) -> Result<BTreeSet<Id>> {
    missing_of(files, &expected(files)?)
}

fn missing_of(files: &Files, before: &BTreeSet<Id>) -> Result<BTreeSet<Id>> {
    let unlisted = before - &set_of(files, FileKind::Snapshot)?;
    // One that was forgotten between the two listings has its acceptance by now.
    Ok(if unlisted.is_empty() { unlisted } else { &unlisted & &expected(files)? })
}

pub(crate) fn audit(files: &Files) -> Result<AuditReport> {
    let accounts = Accounts::read(files)?;
    let missing = missing_of(files, &accounts.expected)?;
    // The description is only a help, and its file may be as bad as the snapshot's.
    let describe = |id: &Id| -> Option<BackupInfo> {
        Some(Snapshot::parse(*id, &files.load(FileKind::Receipt.file(*id)).ok()?).ok()??.info())
    };
    Ok(AuditReport {
        is_begun: accounts.is_marked && accounts.roster.is_intact,
        has_lost_roster: accounts.has_lost_roster(),
        described: missing.iter().take(MAX_DESCRIBED).filter_map(describe).collect(),
        missing: missing.iter().map(|id| id.to_hex().to_string()).collect(),
    })
}

/// Makes a new backup expected.
pub(crate) fn enter(repository: &Repository, snapshot: Id) -> Result<()> {
    let receipt = write(&repository.files, snapshot);
    let mut accounts = Accounts::read(&repository.files)?;
    // A new roster would hide the loss of the old one.
    if !accounts.has_lost_roster() {
        accounts.expected.insert(snapshot);
        accounts.update_roster(repository)?;
    }
    receipt
}

fn write(files: &Files, snapshot: Id) -> Result<()> {
    let file = FileKind::Snapshot.file(snapshot);
    let sealed = files.read(file)?;
    if id_of(&sealed) != snapshot {
        return Err(file.damaged());
    }
    files.store.write(FileKind::Receipt.file(snapshot), sealed.into())
}

/// Gives receipts to those of these backups that have none, and enters all that have one in the roster.
pub(crate) fn adopt(repository: &Repository, Adopt { backups, accepts_loss }: &Adopt) -> Result<()> {
    let files = &repository.files;
    if !accepts_loss {
        all_expected(files)?;
    }
    let present = set_of(files, FileKind::Receipt)?;
    let new = Vec::from_iter(backups.iter().filter_map(|id| id.parse().ok()).filter(|id| !present.contains(id)));
    parallel::for_each(MAX_REQUESTS, new.len(), |_, item| unless_damaged(write(files, new[item])).map(drop))?;
    if !new.is_empty() {
        // A backup that was being forgotten meanwhile must not keep its new receipt.
        cancel(repository, &Vec::from_iter(&missing(files)? & &BTreeSet::from_iter(new)))?;
    }
    Accounts::read(files)?.update_roster(repository)?;
    if !present.contains(&Id::default()) {
        files.store.write(FileKind::Receipt.file(Id::default()), "begun\n".into())?;
    }
    Ok(())
}

/// The rest of the ID is random, because on an append-only target an ID that was cancelled once stays so.
pub(crate) fn write_stand_in(files: &Files, prefix: &str) -> Result<()> {
    if expected(files)?.iter().any(|id| id.to_hex().starts_with(prefix)) {
        return Ok(());
    }
    let digits = Id::new(random()?).to_hex();
    let id = String::from_iter(prefix.chars().chain(digits.chars().skip(prefix.len())));
    files.store.write(FileKind::Receipt.file(id.parse().map_err(internal)?), "stand-in\n".into())
}

/// Stops expecting the vanished backups whose IDs begin with these, and returns their IDs.
pub(crate) fn accept_loss(repository: &Repository, prefixes: &[String]) -> Result<Vec<String>> {
    let prefixes = BTreeSet::from_iter(prefixes.iter().map(String::as_str));
    let mut lost = Vec::from_iter(missing(&repository.files)?);
    lost.retain(|id| {
        let hex = id.to_hex();
        (1..=hex.len()).any(|length| prefixes.contains(&hex[..length]))
    });
    cancel(repository, &lost)?;
    if !lost.is_empty() && !repository.access.is_full() {
        // No prune may ever do it there, and the owner deletes acceptances by hand.
        let accounts = Accounts::read(&repository.files)?;
        if !accounts.has_lost_roster() {
            accounts.update_roster(repository)?;
        }
    }
    Ok(lost.iter().map(|id| id.to_hex().to_string()).collect())
}

fn cancel(repository: &Repository, backups: &[Id]) -> Result<()> {
    let files = &repository.files;
    if !repository.access.is_full() {
        return write_acceptances(files, backups);
    }
    remove_receipts(files, backups)?;
    with_reserve(files, || write_acceptances(files, backups))
}

/// Returns the backups that had one.
fn remove_receipts(files: &Files, backups: &[Id]) -> Result<Vec<Id>> {
    let present = set_of(files, FileKind::Receipt)?;
    let found = Vec::from_iter(backups.iter().copied().filter(|id| present.contains(id)));
    parallel::for_each(MAX_REQUESTS, found.len(), |_, item| files.store.remove(FileKind::Receipt.file(found[item])))?;
    Ok(found)
}

fn write_acceptances(files: &Files, backups: &[Id]) -> Result<()> {
    if backups.is_empty() {
        return Ok(());
    }
    let present = set_of(files, FileKind::Acceptance)?;
    let new = Vec::from_iter(backups.iter().filter(|id| !present.contains(id)));
    parallel::for_each(MAX_REQUESTS, new.len(), |_, item| {
        files.store.write(FileKind::Acceptance.file(*new[item]), "accepted\n".into())
    })
}

/// Repeats `write` in the space of the reserve if the target is full.
fn with_reserve(files: &Files, write: impl Fn() -> Result<()>) -> Result<()> {
    match write() {
        Err(error) if error.kind == ErrorKind::Full && reserve::release(files)? => {
            let outcome = write();
            // The next backup adds what does not fit.
            let _ = reserve::fill(files);
            outcome
        }
        outcome => outcome,
    }
}

/// Removes snapshots on purpose, also from a full target.
pub(crate) fn remove_backups(files: &Files, snapshots: &[Id]) -> Result<()> {
    let roster = Roster::load(files)?;
    let mut expected = BTreeSet::from_iter(remove_receipts(files, snapshots)?);
    expected.extend(snapshots.iter().filter(|id| roster.backups.contains(id)));
    // A full target may have room only afterwards. An interruption then leaves a loss to accept, which harms no data.
    let _ = write_acceptances(files, &Vec::from_iter(expected.iter().copied()));
    snapshots.iter().try_for_each(|id| files.store.remove(FileKind::Snapshot.file(*id)))?;
    // An adoption may have written one again in between.
    expected.extend(remove_receipts(files, snapshots)?);
    let expected = Vec::from_iter(expected);
    match with_reserve(files, || write_acceptances(files, &expected)) {
        Err(error) if error.kind == ErrorKind::Full => Ok(()),
        outcome => outcome,
    }
}

/// Removes the acceptances, with what they overrule. The receipt of a backup which has come back counts again instead.
pub(crate) fn remove_cancelled(files: &Files) -> Result<()> {
    let (cancelled, snapshots) = (files.ids(FileKind::Acceptance)?, set_of(files, FileKind::Snapshot)?);
    if cancelled.is_empty() {
        return Ok(());
    }
    let mut accounts = Accounts::read(files)?;
    if accounts.has_lost_roster() {
        return Ok(());
    }
    // The second listing of the acceptances may have been short.
    accounts.expected.retain(|id| cancelled.binary_search(id).is_err());
    accounts.roster.replace(files, &accounts.expected, Stride::Leap, true)?;
    parallel::for_each(MAX_REQUESTS, cancelled.len(), |_, item| {
        let id = cancelled[item];
        if !snapshots.contains(&id) {
            files.store.remove(FileKind::Receipt.file(id))?;
        }
        files.store.remove(FileKind::Acceptance.file(id))
    })
}
