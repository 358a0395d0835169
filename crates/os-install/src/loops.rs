//! Loop devices on an instance's disks. A script attaches one to mount a disk that is a file; killed, it leaves it behind.

use std::io::{Error as IoError, ErrorKind};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::environment::PATH;
use crate::error::{Error, Result, io};

/// So long a device may be held open by what only looks at it, as udev does.
const PATIENCE: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(20);

/// Detaches every loop device on these disks. To be called when no script has them open any more.
///
/// # Errors
/// [`Error::Mounted`] if somebody else uses one: what is written through it would spoil what the next script writes.
pub(crate) fn detach<'a>(disks: impl IntoIterator<Item = &'a Path>) -> Result<()> {
    for disk in disks {
        let until = Instant::now() + PATIENCE;
        loop {
            let devices = on(disk)?;
            let Some(device) = devices.first() else { break };
            if Instant::now() >= until {
                return Err(Error::Mounted { disk: disk.to_owned(), device: device.into() });
            }
            for device in &devices {
                tracing::warn!(device, disk = %disk.display(), "detaching a loop device that was left on a disk");
                // It succeeds also where the device is in use, and is detached when that ends.
                losetup(&["--detach", device])?;
            }
            thread::sleep(INTERVAL);
        }
    }
    Ok(())
}

/// The loop devices on a file, whatever path it was attached by.
fn on(file: &Path) -> Result<Vec<String>> {
    let Some(file) = file.to_str() else { return Ok(Vec::new()) };
    let told = losetup(&["--noheadings", "--output", "NAME", "--associated", file])?;
    Ok(told.lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect())
}

fn losetup(arguments: &[&str]) -> Result<String> {
    let run = Command::new("losetup").args(arguments).env("PATH", PATH).stdin(Stdio::null()).output();
    match run {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        // A device that was detached meanwhile is an error to it, and no longer there when it is asked for again.
        Ok(output) if arguments.first() == Some(&"--detach") => {
            tracing::debug!("losetup: {}", String::from_utf8_lossy(&output.stderr).trim());
            Ok(String::new())
        }
        Ok(output) => {
            let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(io("look for loop devices with", "losetup")(IoError::other(why)))
        }
        // Then no script can have attached anything.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(io("run", "losetup")(error)),
    }
}
