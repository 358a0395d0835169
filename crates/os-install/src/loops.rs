//! Cleans up loop devices on an instance's disks. A script attaches one to mount a file disk, and leaves it behind if
//! it is killed.

use std::io::{Error as IoError, ErrorKind};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::environment::PATH;
use crate::error::{Error, Result, io};

/// How long a device may stay open in a process that only probes it, such as udev.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Detaches every loop device from these disks. No script may still have them open. Fails with [`Error::Mounted`] if
/// another process uses one, since its writes would corrupt the next script's work.
pub(crate) fn detach<'a>(disks: impl IntoIterator<Item = &'a Path>) -> Result<()> {
    for disk in disks {
        let deadline = Instant::now() + DETACH_TIMEOUT;
        loop {
            let devices = devices_on(disk)?;
            let Some(device) = devices.first() else { break };
            if Instant::now() >= deadline {
                return Err(Error::Mounted { disk: disk.to_owned(), device: device.into() });
            }
            for device in &devices {
                tracing::warn!(device, disk = %disk.display(), "detaching a loop device that was left on a disk");
                // This also succeeds if the device is in use; the kernel then detaches it on the last close.
                losetup(&["--detach", device])?;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Returns the loop devices backed by a file, whichever path they were attached with.
fn devices_on(file: &Path) -> Result<Vec<String>> {
    let Some(file) = file.to_str() else { return Ok(Vec::new()) };
    let output = losetup(&["--noheadings", "--output", "NAME", "--associated", file])?;
    Ok(output.lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect())
}

fn losetup(arguments: &[&str]) -> Result<String> {
    let run = Command::new("losetup").args(arguments).env("PATH", PATH).stdin(Stdio::null()).output();
    match run {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        // `losetup` fails if the device was detached meanwhile. The caller lists the devices again anyway.
        Ok(output) if arguments.first() == Some(&"--detach") => {
            tracing::debug!("losetup: {}", String::from_utf8_lossy(&output.stderr).trim());
            Ok(String::new())
        }
        Ok(output) => {
            let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(io("look for loop devices with", "losetup")(IoError::other(why)))
        }
        // Without `losetup`, no script can have attached a device.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(io("run", "losetup")(error)),
    }
}
