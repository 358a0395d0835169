//! Controls a run's Xen domain without the driver, for the guard and the lease enforcer.
//!
//! Xen counts pauses. The driver also pauses domains (before the first resume, for a migration), so undoing another's
//! pause would run a guest that must not run. The guard's pause is therefore recorded in the run's directory, on a
//! tmpfs: `held` is the request, and `held.<number>` records that the domain with this number was paused for it. The
//! process that creates the second file pauses, and the one that removes it unpauses; the file system makes each of
//! these exclusive.
//!
//! A guest that reboots gets a new domain. The driver writes its ID to `domain` and applies a pending hold before
//! unpausing it, so a held guest stays held.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fsutil::{Durability, atomic_write};
use serde::{Deserialize, Serialize};

use crate::devices;
use crate::domctl::{self, DomainId, Info};

/// The file with the ID of the current domain.
const DOMAIN: &str = "domain";
/// The driver's description of the run.
const RECORD: &str = "spec.json";
/// Exists while the guard holds the run.
const HELD: &str = "held";
/// Exists while the driver keeps the run paused.
const PAUSED: &str = "paused";

/// A run's domain, identified by the run's directory, which stays the same across guest reboots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// The run's directory, which is removed when the run ends.
    domain: PathBuf,
}

/// The hypercalls that this module needs, as a trait for testing.
trait Control {
    fn info(&self, domain: DomainId) -> io::Result<Option<Info>>;
    fn pause(&self, domain: DomainId) -> io::Result<()>;
    fn unpause(&self, domain: DomainId) -> io::Result<()>;
}

struct Xen;

impl Control for Xen {
    fn info(&self, domain: DomainId) -> io::Result<Option<Info>> {
        domctl::info(domain)
    }

    fn pause(&self, domain: DomainId) -> io::Result<()> {
        domctl::pause(domain)
    }

    fn unpause(&self, domain: DomainId) -> io::Result<()> {
        domctl::unpause(domain)
    }
}

impl Domain {
    pub fn of(dir: &Path) -> Domain {
        Domain { domain: dir.to_owned() }
    }

    /// Whether the run still exists.
    pub(crate) fn exists(&self) -> bool {
        self.domain.exists()
    }

    pub(crate) fn usage(&self) -> Option<crate::Usage> {
        domctl::usage(self.id().ok()??)
    }

    /// Returns the run's current domain, if it has one.
    pub fn id(&self) -> io::Result<Option<DomainId>> {
        match fs::read_to_string(self.domain.join(DOMAIN)) {
            Ok(text) => text.parse().map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Records the run's new, paused domain, and applies a pending hold to it.
    pub fn set_id(&self, id: DomainId) -> io::Result<()> {
        atomic_write(&self.domain.join(DOMAIN), format!("{id}\n"), 0o644, Durability::Volatile)?;
        self.sync_hold(&Xen)
    }

    /// Freezes the guest, regardless of the driver. Idempotent, and takes microseconds.
    pub(crate) fn hold(&self) -> io::Result<()> {
        self.hold_by(&Xen)
    }

    fn hold_by(&self, xen: &impl Control) -> io::Result<()> {
        match File::create(self.domain.join(HELD)) {
            // The run has ended.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            made => made.and_then(|_| self.sync_hold(xen)),
        }
    }

    /// Undoes [`hold`](Self::hold), leaving the guest in the state that the driver wants. Idempotent.
    pub(crate) fn release(&self) -> io::Result<()> {
        self.release_by(&Xen)
    }

    fn release_by(&self, xen: &impl Control) -> io::Result<()> {
        remove(&self.domain.join(HELD))?;
        self.sync_hold(xen)
    }

    /// Destroys the domain. The guest stops executing at once.
    pub(crate) fn destroy(&self) -> io::Result<()> {
        // A guest that is just rebooting stays held.
        self.hold()?;
        let Some(id) = self.id()? else { return Ok(()) };
        // Freeing the memory takes a while, so it happens on another thread.
        let domain = self.clone();
        let ending = move || {
            // Drain the disks first: one that is removed with I/O in flight stays open forever, and DRBD could never be
            // demoted. The daemon ends that I/O when it learns that the disk has moved, which is after a partition
            // heals.
            if let Some(disks) = domain.disks() {
                devices::wait_idle(&disks, Duration::MAX);
            }
            if let Err(error) = domctl::destroy(id) {
                tracing::error!(domain = %id, %error, "cannot destroy a domain");
            }
        };
        std::thread::Builder::new().name("destroy-domain".into()).spawn(ending).map(drop)
    }

    /// Returns the host devices behind the run's disks, or `None` if its description can't be read.
    pub fn disks(&self) -> Option<Vec<PathBuf>> {
        #[derive(Deserialize)]
        struct Record {
            disks: Vec<Backing>,
        }
        #[derive(Deserialize)]
        struct Backing {
            path: PathBuf,
        }
        let record: Record = serde_json::from_slice(&fs::read(self.domain.join(RECORD)).ok()?).ok()?;
        Some(record.disks.into_iter().map(|disk| disk.path).collect())
    }

    /// Whether the guest is stopped or gone, and so executes nothing until it is resumed. False if unknown.
    pub(crate) fn is_stopped_or_gone(&self) -> bool {
        match self.id() {
            Ok(Some(id)) => domctl::info(id).is_ok_and(|info| info.is_none_or(Info::is_stopped)),
            Ok(None) => true,
            Err(_) => false,
        }
    }

    /// Whether the guard holds the run.
    pub fn is_held(&self) -> bool {
        self.domain.join(HELD).exists()
    }

    /// Whether the driver keeps the run paused.
    pub fn is_paused(&self) -> bool {
        self.domain.join(PAUSED).exists()
    }

    /// Records that the driver keeps the run paused. Called before pausing it.
    pub fn record_paused(&self) -> io::Result<()> {
        File::create(self.domain.join(PAUSED)).map(drop)
    }

    /// Records that the driver no longer keeps the run paused. Called after unpausing it.
    pub fn record_resumed(&self) -> io::Result<()> {
        remove(&self.domain.join(PAUSED)).map(drop)
    }

    /// Pauses or unpauses the current domain to match the `held` file.
    fn sync_hold(&self, xen: &impl Control) -> io::Result<()> {
        let Some(id) = self.id()? else { return Ok(()) };
        let applied = self.domain.join(format!("{HELD}.{}", id.number));
        if self.is_held() {
            let first = match File::create_new(&applied) {
                Ok(_) => true,
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
                // The run has just ended.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(error),
            };
            // If it is recorded as paused but is not, the recording process was killed in between.
            if first || xen.info(id)?.is_some_and(|info| !info.is_stopped()) {
                xen.pause(id)?;
            }
            if self.is_held() {
                return Ok(());
            }
        }
        if remove(&applied)? {
            xen.unpause(id)?;
            // Undo a double pause by two concurrent callers.
            while !self.is_paused() && !self.is_held() && xen.info(id)?.is_some_and(|info| info.paused) {
                xen.unpause(id)?;
            }
        }
        Ok(())
    }
}

/// Removes a file and returns whether it existed.
fn remove(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    use super::*;

    /// A mock that counts pauses as Xen does.
    #[derive(Default)]
    struct Counts(RefCell<BTreeMap<u16, u32>>);

    impl Counts {
        fn of(&self, number: u16) -> u32 {
            self.0.borrow()[&number]
        }
    }

    impl Control for Counts {
        fn info(&self, domain: DomainId) -> io::Result<Option<Info>> {
            let paused = self.0.borrow().get(&domain.number).copied();
            Ok(paused.map(|count| Info { dying: false, paused: count > 0, shutdown: None }))
        }

        fn pause(&self, domain: DomainId) -> io::Result<()> {
            *self.0.borrow_mut().get_mut(&domain.number).unwrap() += 1;
            Ok(())
        }

        fn unpause(&self, domain: DomainId) -> io::Result<()> {
            let mut counts = self.0.borrow_mut();
            let count = counts.get_mut(&domain.number).unwrap();
            *count = count.checked_sub(1).expect("it was not paused");
            Ok(())
        }
    }

    /// Creates a paused domain.
    fn create(domain: &Domain, xen: &Counts, number: u16) {
        xen.0.borrow_mut().insert(number, 1);
        domain.record_paused().unwrap();
        let id = DomainId { number, uuid: uuid::Uuid::nil() };
        fs::write(domain.domain.join(DOMAIN), id.to_string()).unwrap();
        domain.sync_hold(xen).unwrap();
    }

    fn resume(domain: &Domain, xen: &Counts) {
        xen.unpause(domain.id().unwrap().unwrap()).unwrap();
        domain.record_resumed().unwrap();
    }

    #[test]
    fn releasing_a_hold_keeps_the_drivers_pause() {
        let dir = tempfile::tempdir().unwrap();
        let (domain, xen) = (Domain::of(dir.path()), Counts::default());
        create(&domain, &xen, 5);
        domain.release_by(&xen).unwrap();
        assert_eq!(xen.of(5), 1, "a guard releases a run without knowing whether it was held");
        for _ in 0..2 {
            domain.hold_by(&xen).unwrap();
        }
        assert_eq!(xen.of(5), 2);
        domain.release_by(&xen).unwrap();
        domain.release_by(&xen).unwrap();
        assert_eq!(xen.of(5), 1);
        resume(&domain, &xen);
        assert_eq!(xen.of(5), 0);
    }

    #[test]
    fn a_hold_survives_a_driver_resume_and_a_guest_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let (domain, xen) = (Domain::of(dir.path()), Counts::default());
        create(&domain, &xen, 5);
        domain.hold_by(&xen).unwrap();
        resume(&domain, &xen);
        assert_eq!(xen.of(5), 1);
        create(&domain, &xen, 6);
        resume(&domain, &xen);
        assert_eq!(xen.of(6), 1);
        domain.release_by(&xen).unwrap();
        assert_eq!(xen.of(6), 0);
    }

    #[test]
    fn a_guard_that_was_killed_halfway_and_two_at_once_do_no_harm() {
        let dir = tempfile::tempdir().unwrap();
        let (domain, xen) = (Domain::of(dir.path()), Counts::default());
        create(&domain, &xen, 5);
        resume(&domain, &xen);
        File::create(dir.path().join(HELD)).unwrap();
        File::create(dir.path().join("held.5")).unwrap();
        domain.hold_by(&xen).unwrap();
        assert_eq!(xen.of(5), 1, "it was recorded as paused, but was not");
        xen.pause(domain.id().unwrap().unwrap()).unwrap();
        domain.release_by(&xen).unwrap();
        assert_eq!(xen.of(5), 0);
    }

    #[test]
    fn an_ended_run_can_be_held_and_released() {
        let dir = tempfile::tempdir().unwrap();
        let (domain, xen) = (Domain::of(&dir.path().join("gone")), Counts::default());
        domain.hold_by(&xen).unwrap();
        domain.release_by(&xen).unwrap();
        assert!(!domain.exists());
    }
}
