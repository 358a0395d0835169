//! Points in the work of a daemon at which it is held, to strike exactly there. `node::fault` has their names.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use crate::{Config, Error, Lab, Running};

/// Where the daemons of a node look for the points at which they are to wait; each node has its own.
const FOLDER: &str = "/run/fault-points";
/// Between two looks whether somebody is held.
const POLL: Duration = Duration::from_millis(10);

impl Config {
    /// The same with daemons that can be [held](Lab::hold_at).
    pub fn with_fault_points(mut self) -> Config {
        // `env` becomes the guard; nothing is held where no point is set.
        self.daemon.splice(0..0, ["env".to_owned(), format!("CARDUME_FAULT_POINTS={FOLDER}")]);
        self
    }
}

impl Lab {
    /// Whether a node's daemon is of a build with fault points, as only the tests' build is. To be asked after the daemon has
    /// started and before the first [`hold_at`](Lab::hold_at).
    pub fn has_fault_points(&self, node: &str) -> Result<bool, Error> {
        Ok(self.fault_point_directory(node)?.is_dir())
    }

    fn fault_point_directory(&self, node: &str) -> Result<PathBuf, Error> {
        Ok(format!("/proc/{}/root{FOLDER}", self.node(node)?.pid()?).into())
    }

    /// Lets a node's daemon wait wherever it comes to this point, until the answer is dropped. Only in a lab
    /// [with fault points](Config::with_fault_points).
    pub fn hold_at(&self, node: &str, point: &str) -> Result<Hold, Error> {
        let folder = self.fault_point_directory(node)?;
        fs::create_dir_all(&folder).map_err(Error::file("create", &folder))?;
        let file = folder.join(point);
        // Of an earlier time.
        let reached = folder.join(format!("{point}.reached"));
        let _ = fs::remove_file(&reached);
        fs::write(&file, "").map_err(Error::file("write", &file))?;
        Ok(Hold { file, reached })
    }
}

/// A point at which a daemon waits, until this is dropped.
#[derive(Debug)]
pub struct Hold {
    file: PathBuf,
    reached: PathBuf,
}

impl Hold {
    /// Waits until the daemon is there. False: it did not come there in time, or the command, which was to bring it there, has
    /// ended before.
    pub fn reached(&self, timeout: Duration, mut command: Option<&mut Running>) -> bool {
        let deadline = Instant::now() + timeout;
        while !self.reached.exists() {
            if Instant::now() > deadline || command.as_mut().is_some_and(|command| command.has_ended()) {
                return self.reached.exists();
            }
            thread::sleep(POLL);
        }
        true
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // With the node goes its folder.
        let _ = fs::remove_file(&self.file);
    }
}
