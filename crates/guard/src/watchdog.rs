//! The machine's watchdog: a timer in hardware that resets the machine when nobody feeds it (protocol, L9 and 8.5).
#![allow(unsafe_code)] // An ioctl is an unsafe call to nix.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_rules::Now;
use nix::errno::Errno;

/// How often it is fed.
const EVERY: Duration = Duration::from_secs(1);
/// How long the process that fed it before may take to close it. The device can be open only once.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(500);
/// How often it is tried to be opened meanwhile.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(2);
/// So many of these attempts are waited for at one time: the guard has guests to stop.
const HANDOVER_ATTEMPTS: u32 = 25;
/// How long it waits if the device does not say. Only a plain file does not, which stands in for one in tests.
const SILENT_DEVICE_S: u32 = 10;

nix::ioctl_read!(
    /// `WDIOC_GETTIMEOUT`, in seconds.
    get_timeout,
    b'W',
    7,
    libc::c_int
);

/// A watchdog that is running, or will be as soon as it can be opened.
pub(super) struct Watchdog {
    path: PathBuf,
    open: Option<(File, u32)>,
    /// When it is fed next, or tried to be opened.
    due: Now,
    /// Since when another process has it open.
    busy_since: Option<Now>,
}

impl Watchdog {
    /// It runs from when it is fed first.
    pub fn new(path: PathBuf) -> Self {
        Self { path, open: None, due: Now::ZERO, busy_since: None }
    }

    /// Seconds after which it resets the machine; `None` while it does not run.
    pub fn seconds(&self) -> Option<u32> {
        self.open.as_ref().map(|(_, seconds)| *seconds)
    }

    /// Starts it, if it does not run. `false`: the lookout of the guard before still has it. No lease may be asked for then:
    /// the request would say that there is no watchdog, and the instances that run would lose its protection for good.
    pub async fn start(&mut self, clock: impl Fn() -> Now) -> bool {
        for _ in 0..HANDOVER_ATTEMPTS {
            if self.open.is_none() {
                self.feed(clock());
            }
            if !self.awaits_handover(clock()) {
                return true;
            }
            tokio::time::sleep(HANDOVER_INTERVAL).await;
        }
        false
    }

    fn awaits_handover(&self, now: Now) -> bool {
        self.open.is_none() && self.busy_since.is_some_and(|since| now < since + HANDOVER_TIMEOUT)
    }

    /// Feeds it, if it is due. A device that can't be opened is tried again: who fed it before may have it yet.
    pub fn feed(&mut self, now: Now) {
        if now < self.due {
            return;
        }
        self.due = now + EVERY;
        let outcome = match &mut self.open {
            Some((device, _)) => device.write_all(b"\n"),
            None => open(&self.path).map(|(device, seconds)| {
                tracing::info!(path = %self.path.display(), seconds, "the watchdog runs");
                self.open = Some((device, seconds));
            }),
        };
        if outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            self.busy_since.get_or_insert(now);
        }
        if self.awaits_handover(now) {
            self.due = now;
        } else if let Err(error) = outcome {
            tracing::error!(%error, path = %self.path.display(), "the watchdog can't be fed");
        }
    }

    /// Stops it: nothing is left that must not go on.
    pub fn stop(self) {
        // 'V' tells the driver that it is closed on purpose.
        if let Some((mut device, _)) = self.open
            && let Err(error) = device.write_all(b"V")
        {
            tracing::error!(%error, path = %self.path.display(), "the watchdog can't be stopped: it will reset the machine");
        }
    }
}

fn open(path: &Path) -> io::Result<(File, u32)> {
    // Opening it starts it.
    let device = File::options().append(true).open(path)?;
    let mut seconds = 0;
    // SAFETY: the descriptor is open, and the kernel writes one int to where the pointer points.
    match unsafe { get_timeout(device.as_raw_fd(), &raw mut seconds) } {
        Ok(_) => Ok((device, u32::try_from(seconds).unwrap_or(SILENT_DEVICE_S))),
        // Like a device, the file is open once at a time.
        Err(Errno::ENOTTY) => device.try_lock().map(|()| (device, SILENT_DEVICE_S)).map_err(|_| Errno::EBUSY.into()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Now {
        Now::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn it_is_fed_once_a_second_and_stopped_by_a_letter() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut watchdog = Watchdog::new(file.path().into());
        assert_eq!(watchdog.seconds(), None);
        for ms in [0, 10, 999, 1000, 1500, 2100] {
            watchdog.feed(at(ms));
        }
        assert_eq!(watchdog.seconds(), Some(SILENT_DEVICE_S));
        watchdog.stop();
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "\n\nV");
    }

    #[tokio::test(start_paused = true)]
    async fn no_lease_is_asked_for_while_the_lookout_still_has_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let new = || Watchdog::new(file.path().into());
        let (mut lookout, mut guard, mut third) = (new(), new(), new());
        lookout.feed(at(0));
        guard.feed(at(0));
        assert!(!guard.start(|| at(10)).await);
        drop(lookout);
        assert!(guard.start(|| at(20)).await);
        assert_eq!(guard.seconds(), Some(SILENT_DEVICE_S));

        // One that another program keeps does not cost the node its lease.
        assert!(!third.start(|| at(30)).await);
        assert!(third.start(|| at(30) + HANDOVER_TIMEOUT).await);
        assert_eq!(third.seconds(), None);
    }

    #[test]
    fn one_that_is_not_there_yet_is_tried_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("watchdog");
        let mut watchdog = Watchdog::new(path.clone());
        watchdog.feed(at(0));
        assert_eq!(watchdog.seconds(), None);
        std::fs::write(&path, "").unwrap();
        watchdog.feed(at(1000));
        assert_eq!(watchdog.seconds(), Some(SILENT_DEVICE_S));
    }
}
