//! Whether the host devices behind a Xen domain's disks have I/O in flight.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Whether any of these disks has I/O in flight. False if that cannot be determined.
pub fn are_busy(disks: &[impl AsRef<Path>]) -> bool {
    let busy = |disk: &Path| {
        let mut devices = loops_of(disk)?;
        devices.push(disk.to_owned());
        in_flight(&devices)
    };
    disks.iter().map(AsRef::<Path>::as_ref).any(|disk| is_suspended(disk) || busy(disk).unwrap_or(false))
}

pub fn drbd_minor(device: &Path) -> Option<&str> {
    device.to_str()?.strip_prefix("/dev/drbd")
}

/// Whether this is a DRBD device with suspended I/O. Its waiting requests do not show in the in-flight counters.
fn is_suspended(device: &Path) -> bool {
    let Some(minor) = drbd_minor(device) else { return false };
    let all = fs::read_to_string("/proc/drbd").unwrap_or_default();
    let line = all.lines().find(|line| line.trim_start().starts_with(&format!("{minor}: ")));
    line.and_then(|line| line.split_whitespace().next_back()).is_some_and(|flags| flags.starts_with('s'))
}

/// Blocks until the disks are idle. After I/O was seen, that takes two idle polls in a row, because one request may
/// follow another. Returns `false` on timeout.
pub fn wait_idle(disks: &[impl AsRef<Path>], timeout: Duration) -> bool {
    let (begun, mut was_busy) = (Instant::now(), false);
    loop {
        let is_busy = are_busy(disks);
        if !(is_busy || was_busy) || begun.elapsed() > timeout {
            return !is_busy;
        }
        was_busy = is_busy;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Whether any of these block devices has I/O in flight. Other files have none.
pub fn in_flight(devices: &[PathBuf]) -> io::Result<bool> {
    for device in devices {
        let device = device.canonicalize()?;
        let Some(name) = device.file_name() else { continue };
        let counts = fs::read_to_string(Path::new("/sys/class/block").join(name).join("inflight"));
        if counts.is_ok_and(|counts| counts.split_ascii_whitespace().any(|count| count != "0")) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the loop devices of a file; a block device has none.
pub fn loops_of(file: &Path) -> io::Result<Vec<PathBuf>> {
    let file = file.canonicalize()?;
    let mut found = Vec::new();
    for entry in fs::read_dir("/sys/block")? {
        let entry = entry?;
        let backing = fs::read_to_string(entry.path().join("loop/backing_file")).unwrap_or_default();
        if Path::new(backing.trim_end_matches('\n')) == file {
            found.push(Path::new("/dev").join(entry.file_name()));
        }
    }
    Ok(found)
}
