//! Holds a daemon at a named fault point, to inject a fault exactly there. The crate `fault` lists the names.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use crate::{Config, Error, Lab, Running};

/// The per-node directory in which the daemon looks for active fault points.
const FAULT_POINT_DIR: &str = "/run/fault-points";
/// The interval between checks for whether a point has been reached.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Config {
    /// Enables fault points, so that daemons can be [held](Lab::hold_at).
    pub fn with_fault_points(mut self) -> Config {
        // `env` execs the guard. Nothing is held until a point is set.
        self.daemon.splice(0..0, ["env".to_owned(), format!("CARDUME_FAULT_POINTS={FAULT_POINT_DIR}")]);
        self
    }
}

impl Lab {
    /// Returns whether the node's daemon was built with fault points, as only test builds are. Call it after the daemon
    /// has started and before the first [`hold_at`](Lab::hold_at).
    pub fn has_fault_points(&self, node: &str) -> Result<bool, Error> {
        Ok(self.fault_point_directory(node)?.is_dir())
    }

    fn fault_point_directory(&self, node: &str) -> Result<PathBuf, Error> {
        Ok(format!("/proc/{}/root{FAULT_POINT_DIR}", self.node(node)?.pid()?).into())
    }

    /// Makes a node's daemon block at `point` until the returned value is dropped. Requires a lab [with fault
    /// points](Config::with_fault_points).
    pub fn hold_at(&self, node: &str, point: &str) -> Result<Hold, Error> {
        let dir = self.fault_point_directory(node)?;
        fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
        let file = dir.join(point);
        // Remove the marker of an earlier hold.
        let reached = dir.join(format!("{point}.reached"));
        let _ = fs::remove_file(&reached);
        fs::write(&file, "").map_err(Error::file("write", &file))?;
        Ok(Hold { file, reached })
    }
}

/// An active fault point. Dropping it releases the daemon.
#[derive(Debug)]
pub struct Hold {
    file: PathBuf,
    reached: PathBuf,
}

impl Hold {
    /// Waits until the daemon reaches the point. Returns false on timeout, or if `command` exits first.
    pub fn reached(&self, timeout: Duration, mut command: Option<&mut Running>) -> bool {
        let deadline = Instant::now() + timeout;
        while !self.reached.exists() {
            if Instant::now() > deadline || command.as_mut().is_some_and(|command| command.has_exited()) {
                return self.reached.exists();
            }
            thread::sleep(POLL_INTERVAL);
        }
        true
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // The directory is gone if the node was killed.
        let _ = fs::remove_file(&self.file);
    }
}
