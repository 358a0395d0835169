//! restic's lock files: shared while a backup is written or verified, exclusive while the repository is pruned.
//!
//! A process writes its lock and then lists the others, so of two that conflict at least one backs off. A thread
//! replaces the file every [`REFRESH_INTERVAL`]. A lock whose holder seems dead is deleted, which is safe even if the
//! holder is only paused:
//!
//! - A backup calls [`LockSlot::confirm`] after it has written its snapshot. If its lock still exists, every later
//!   prune sees the snapshot. Otherwise it withdraws the snapshot.
//! - A prune changes nothing once its lock is older than [`EXCLUSIVE_TTL`], well before others consider it stale.

use std::collections::HashMap;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::Timestamp;
use nix::errno::Errno;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use parking_lot::{Mutex, RwLock};
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use super::{Files, Repository, crypto};
use crate::Phase;
use crate::error::{Error, ErrorKind, Result};
use crate::progress::Meter;
use crate::store::{File, FileKind, Store};

const REFRESH_INTERVAL: Duration = Duration::from_secs(20);
/// How long after its last refresh the holder of an exclusive lock may begin a change.
const EXCLUSIVE_TTL: Duration = Duration::from_secs(90);
/// A lock of ours that a waiting process has seen unchanged for this long is stale. This needs no common clock.
const UNCHANGED_THRESHOLD: Duration = Duration::from_secs(300);
/// A lock of this age is stale, as for restic, unless a prune of ours holds it.
const AGE_THRESHOLD: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Waits for an exclusive lock to go.
    Shared,
    /// Fails as `Busy` if there is another lock.
    Exclusive,
}

#[derive(Serialize, Deserialize)]
struct LockFile {
    time: Timestamp,
    #[serde(default)]
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    pid: i32,
    /// The boot and the PID namespace in which `pid` is valid. restic ignores it, and does not write it.
    #[serde(default)]
    pid_scope: Option<String>,
}

impl LockFile {
    fn new(mode: Mode) -> Self {
        Self {
            time: Timestamp::now(),
            exclusive: mode == Mode::Exclusive,
            hostname: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
            username: "cardume".into(),
            pid: Pid::this().as_raw(),
            pid_scope: pid_scope(),
        }
    }

    fn is_stale(&self, unchanged_for: Duration) -> bool {
        let is_ours = self.pid_scope.is_some();
        let has_exited = || nix::sys::signal::kill(Pid::from_raw(self.pid), None) == Err(Errno::ESRCH);
        // One of the two clocks may be wrong. A backup survives the loss of its lock, but a prune would go on deleting.
        let is_too_old = self.age_s() > AGE_THRESHOLD.as_secs() as i64 && !(is_ours && self.exclusive);
        is_too_old
            || unchanged_for > AGE_THRESHOLD
            || is_ours && (unchanged_for > UNCHANGED_THRESHOLD || self.pid_scope == pid_scope() && has_exited())
    }

    /// Negative if its time is in the future.
    fn age_s(&self) -> i64 {
        Timestamp::now().as_second() - self.time.as_second()
    }
}

fn pid_scope() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{}/{}", boot.trim(), std::fs::metadata("/proc/self/ns/pid").ok()?.ino()))
}

/// Returns a time that also advances while the machine is suspended.
fn boot_time() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

/// The lock of this process, if it has one. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LockSlot(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Locked while the lock's file is written or removed.
    held: Mutex<Option<Held>>,
    /// Until which [`boot_time`] changes may begin; `None` is for ever.
    deadline: Mutex<Option<Duration>>,
    /// Whether the lock was released. It is read-locked during each change, so that none follows the release.
    is_released: RwLock<bool>,
}

struct Held {
    files: Files,
    mode: Mode,
    id: Id,
}

impl Repository {
    /// Locks the repository until the worker ends.
    pub fn acquire(&self, mode: Mode) -> Result<()> {
        let mut first_seen = HashMap::new();
        let (mut attempts, mut last_time) = (0, None);
        while let Some(other) = self.try_acquire(mode, &mut first_seen)? {
            // If its time is far from ours, only watching the lock shows whether its holder lives.
            let is_unchanged = last_time.replace(other.time) == Some(other.time);
            if !is_unchanged || other.age_s().unsigned_abs() <= AGE_THRESHOLD.as_secs() {
                attempts += 1;
            }
            // Two prunes that start together both back off, so each tries again.
            if mode == Mode::Exclusive && attempts == 2 {
                let LockFile { hostname, pid, time, .. } = other;
                let hostname = hostname.escape_debug();
                return Err(
                    ErrorKind::Busy.because(format!("process {pid} on {hostname} locked the repository at {time:.0}"))
                );
            }
            self.meter.begin(Phase::Waiting, 0);
            std::thread::sleep(POLL_INTERVAL.mul_f32(0.5 + f32::from(crypto::random::<1>()?[0]) / 256.0));
        }
        self.meter.begin(Phase::Opening, 0);
        let slot = self.lock.clone();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(REFRESH_INTERVAL);
                // If it fails for long, the lock expires.
                let _ = slot.refresh();
            }
        });
        Ok(())
    }

    /// Returns the conflicting lock if there is one.
    fn try_acquire(&self, mode: Mode, first_seen: &mut HashMap<Id, Instant>) -> Result<Option<LockFile>> {
        let files = &self.unguarded;
        if let Some(other) = find_conflict(files, mode, None, first_seen)? {
            return Ok(Some(other));
        }
        let is_released = self.lock.0.is_released.read();
        if *is_released {
            return Err(lost());
        }
        let mut held = self.lock.0.held.lock();
        let started = boot_time();
        let id = files.save(FileKind::Lock, &LockFile::new(mode))?;
        let conflict = find_conflict(files, mode, Some(id), first_seen);
        if matches!(conflict, Ok(None)) {
            *held = Some(Held { files: files.clone(), mode, id });
            self.lock.extend(mode, started);
        } else {
            files.store.remove(FileKind::Lock.file(id))?;
        }
        conflict
    }
}

/// Returns a live lock that excludes one of `mode`, and deletes the stale ones that would.
fn find_conflict(
    files: &Files,
    mode: Mode,
    own: Option<Id>,
    first_seen: &mut HashMap<Id, Instant>,
) -> Result<Option<LockFile>> {
    // A lock that is gone may have been refreshed, and a stale one may be just now, so the listing is repeated.
    let mut is_settled = false;
    while !std::mem::replace(&mut is_settled, true) {
        for id in files.ids(FileKind::Lock)?.into_iter().filter(|id| Some(*id) != own) {
            let file = FileKind::Lock.file(id);
            let unchanged_for = first_seen.entry(id).or_insert_with(Instant::now).elapsed();
            match files.load::<LockFile>(file) {
                Ok(other) if !other.exclusive && mode == Mode::Shared => continue,
                Ok(other) if !other.is_stale(unchanged_for) => return Ok(Some(other)),
                Err(error) if !error.is_damage() => return Err(error),
                _ => files.store.remove(file)?,
            }
            is_settled = false;
        }
    }
    Ok(None)
}

impl LockSlot {
    /// Fails unless the lock has been held without a gap.
    pub fn confirm(&self) -> Result<()> {
        let held = self.0.held.lock();
        let Held { files, id, .. } = held.as_ref().ok_or_else(lost)?;
        if files.ids(FileKind::Lock)?.contains(id) { Ok(()) } else { Err(lost()) }
    }

    /// Waits for the changes in flight, refuses all later ones, and removes the lock's file.
    pub fn release(&self) {
        *self.0.is_released.write() = true;
        let mut held = self.0.held.lock();
        if let Some(Held { files, id, .. }) = held.take() {
            // If this fails, the lock becomes stale.
            let _ = files.store.remove(FileKind::Lock.file(id));
        }
    }

    fn refresh(&self) -> Result<()> {
        let mut slot = self.0.held.lock();
        let Some(held) = slot.as_mut() else { return Ok(()) };
        let started = boot_time();
        let new = held.files.save(FileKind::Lock, &LockFile::new(held.mode))?;
        let store = Arc::clone(&held.files.store);
        let obsolete = match held.files.ids(FileKind::Lock) {
            Ok(ids) if ids.contains(&held.id) => {
                self.extend(held.mode, started);
                std::mem::replace(&mut held.id, new)
            }
            Ok(_) => {
                *self.0.deadline.lock() = Some(Duration::ZERO);
                *slot = None;
                new
            }
            Err(_) => new,
        };
        store.remove(FileKind::Lock.file(obsolete))
    }

    fn extend(&self, mode: Mode, written: Duration) {
        *self.0.deadline.lock() = (mode == Mode::Exclusive).then(|| written.saturating_add(EXCLUSIVE_TTL));
    }

    /// Returns a store that reports each access to `meter`, and makes no change after this lock is lost or released.
    pub(super) fn guard(&self, store: Arc<dyn Store>, meter: &Meter) -> Arc<dyn Store> {
        Arc::new(Guarded { store, lock: self.clone(), meter: meter.clone() })
    }
}

fn lost() -> Error {
    ErrorKind::Busy.because("the lock on the repository expired, or another program removed it")
}

struct Guarded {
    store: Arc<dyn Store>,
    lock: LockSlot,
    meter: Meter,
}

impl Guarded {
    fn change(&self, change: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_released = self.lock.0.is_released.read();
        if *is_released || self.lock.0.deadline.lock().is_some_and(|deadline| boot_time() >= deadline) {
            return Err(lost());
        }
        change().inspect(|()| self.meter.tick())
    }
}

impl Store for Guarded {
    fn create(&self) -> Result<()> {
        self.change(|| self.store.create())
    }

    fn list(&self, kind: FileKind) -> Result<Vec<(Id, u32)>> {
        self.store.list(kind).inspect(|_| self.meter.tick())
    }

    fn read(&self, file: File, range: Option<Range<u64>>) -> Result<Vec<u8>> {
        self.store.read(file, range).inspect(|_| self.meter.tick())
    }

    fn write(&self, file: File, content: Bytes) -> Result<()> {
        self.change(|| self.store.write(file, content))
    }

    fn remove(&self, file: File) -> Result<()> {
        self.change(|| self.store.remove(file))
    }

    fn check_space(&self) -> Result<()> {
        self.store.check_space()
    }

    fn remove_partial_files(&self) -> Result<()> {
        self.change(|| self.store.remove_partial_files())
    }
}

impl Repository {
    /// Removes a snapshot that was written after the lock was lost.
    pub fn withdraw(&self, snapshot: Id) -> Result<()> {
        self.unguarded.store.remove(FileKind::Snapshot.file(snapshot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_neither_breaks_the_lock_of_a_prune_nor_keeps_a_dead_lock() {
        let dated = |time| LockFile { time, ..LockFile::new(Mode::Exclusive) };
        assert!(!dated(Timestamp::now() - AGE_THRESHOLD * 2).is_stale(Duration::ZERO));
        assert!(LockFile { pid_scope: None, ..dated(Timestamp::MAX) }.is_stale(AGE_THRESHOLD * 2));
    }

    #[test]
    fn a_lock_is_stale_only_on_evidence() {
        let elsewhere =
            || LockFile { pid_scope: Some("another node".into()), pid: i32::MAX, ..LockFile::new(Mode::Exclusive) };
        let of_restic = LockFile { pid_scope: None, ..elsewhere() };
        let long = UNCHANGED_THRESHOLD * 2;
        assert!(!LockFile::new(Mode::Shared).is_stale(Duration::ZERO));
        assert!(LockFile { pid: i32::MAX, ..LockFile::new(Mode::Shared) }.is_stale(Duration::ZERO));
        assert!(!elsewhere().is_stale(Duration::ZERO));
        assert!(elsewhere().is_stale(long));
        // restic refreshes only every five minutes.
        assert!(!of_restic.is_stale(long));
        assert!(LockFile { time: Timestamp::now() - AGE_THRESHOLD * 2, ..of_restic }.is_stale(Duration::ZERO));
    }
}
