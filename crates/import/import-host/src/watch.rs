//! Notices that a machine was started or changed while a job read it. We lock nothing on its host.
//!
//! The machine's state shows a start that lasts. The files' sizes and times show one that is over already.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use fsutil::blocking;
use images::{Format, Header, Location};
use parking_lot::Mutex;

use crate::{Error, Host};

/// The size of a file and the time of its last change; `None` if it does not exist.
type Stamp = Option<(u64, SystemTime)>;

/// What one opcode reads from one host.
#[derive(Default)]
pub struct Watch {
    machines: Mutex<BTreeSet<usize>>,
    files: Mutex<BTreeMap<PathBuf, Stamp>>,
}

impl Watch {
    /// Adds an image of a machine, before it is read. Refuses a machine that is not stopped.
    pub async fn add(&self, host: &Host, machine: usize, image: PathBuf, format: Option<Format>) -> Result<(), Error> {
        if !self.machines.lock().contains(&machine) {
            host.check(machine).await?;
            self.machines.lock().insert(machine);
        }
        let stamps = blocking(move || stamps(files_of(image, format))).await?;
        let mut files = self.files.lock();
        for (path, stamp) in stamps {
            files.entry(path).or_insert(stamp);
        }
        Ok(())
    }

    /// Checks that all machines are still stopped, and that no file has changed since it was added.
    pub async fn check(&self, host: &Host) -> Result<(), Error> {
        let machines = self.machines.lock().clone();
        for machine in machines {
            host.check(machine).await?;
        }
        let before = self.files.lock().clone();
        let paths = Vec::from_iter(before.keys().cloned());
        let now = blocking(move || stamps(paths)).await?;
        match before.iter().find(|(path, stamp)| now.get(*path) != Some(*stamp)) {
            None => Ok(()),
            Some((path, _)) => Err(Error::InUse(format!(
                "the file {:?} has changed on the host, so the copy is not consistent. Keep the machine stopped, and \
                 import it again",
                path.file_name().unwrap_or_default()
            ))),
        }
    }
}

/// Returns the image with its extents. One whose header can't be read is refused when it is opened.
fn files_of(image: PathBuf, format: Option<Format>) -> Vec<PathBuf> {
    let extents = Header::read(&Location::File(image.clone()), format).unwrap_or_default().extent_files;
    let extents = extents.iter().filter(|name| Path::new(name).file_name() == Some(name.as_ref()));
    let mut files = Vec::from_iter(extents.map(|name| image.with_file_name(name)));
    files.push(image);
    files
}

fn stamps(paths: Vec<PathBuf>) -> Result<BTreeMap<PathBuf, Stamp>, Error> {
    let stamp = |path: PathBuf| match fs::metadata(&path).and_then(|file| Ok((file.len(), file.modified()?))) {
        Ok(stamp) => Ok((path, Some(stamp))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((path, None)),
        Err(error) => {
            let name = path.file_name().unwrap_or_default();
            Err(Error::Unavailable(format!("the file {name:?} can't be examined on the host: {error}")))
        }
    };
    paths.into_iter().map(stamp).collect()
}
