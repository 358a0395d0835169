//! A QEMU run's directory, which holds what a later daemon needs to adopt the guest.
//!
//! `<run_dir>/<run>/` has `spec.json` (written before QEMU starts), `pid` (written right after), and the sockets
//! `qmp.sock` (for the daemon), `qmp2.sock` (for administrators and tools), `serial.sock` and `qga.sock`.
//! A missing file does not show that there is no QEMU: see [`super::processes`].

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use vm_handle::ProcessId;

use crate::error::{Error, Result};
pub(super) use crate::rundir::RunDir;
use crate::rundir::{read_optional, replace};

/// The daemon's QMP socket.
pub(super) const QMP: &str = "qmp.sock";
/// A second QMP socket for administrators and tools, since each serves one client at a time.
pub(super) const QMP2: &str = "qmp2.sock";
pub(super) const SERIAL: &str = "serial.sock";
const RECORD: &str = "spec.json";
const PID: &str = "pid";
/// Exists while QEMU may have any setting of a session of fault tolerance.
const SESSION: &str = "session";

/// The stored description of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub instance: String,
    pub run: String,
    pub memory_mib: u64,
    pub vcpus: u32,
    pub machine: String,
    pub serial: bool,
    pub since: SystemTime,
    /// QEMU's arguments, for debugging.
    pub arguments: Vec<String>,
}

impl RunDir {
    pub(super) fn socket(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    /// Creates a listening socket for QEMU to inherit. It accepts connections immediately.
    pub(super) fn listen(&self, name: &str) -> Result<UnixListener> {
        let path = self.socket(name);
        UnixListener::bind(&path).map_err(Error::io(format!("listen on {}", path.display())))
    }

    pub(super) fn write_record(&self, record: &Record) -> Result<()> {
        self.write(RECORD, record)
    }

    pub(super) fn write_process(&self, process: &ProcessId) -> Result<()> {
        let path = self.path().join(PID);
        replace(&path, &format!("{process}\n")).map_err(Error::io(format!("write {}", path.display())))
    }

    pub(super) fn is_in_session(&self) -> bool {
        self.path().join(SESSION).exists()
    }

    pub(super) fn set_in_session(&self, in_session: bool) -> Result<()> {
        let path = self.path().join(SESSION);
        let changed = if in_session { replace(&path, "") } else { std::fs::remove_file(&path) };
        changed.map_err(Error::io(format!("update {}", path.display())))
    }

    /// Writes the directory, the record and the process of a live run again, if any of them is gone.
    pub(super) fn restore(&self, record: &Record, process: &ProcessId) -> Result<()> {
        if self.path().join(RECORD).exists() && self.read_process().is_ok_and(|found| found.is_some()) {
            return Ok(());
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(self.path());
        created.map_err(Error::io(format!("create {}", self.path().display())))?;
        self.write_record(record)?;
        self.write_process(process)
    }

    pub(super) fn read_record(&self) -> Result<Option<Record>> {
        self.read_back(RECORD)
    }

    pub(super) fn read_process(&self) -> Result<Option<ProcessId>> {
        let pid = self.path().join(PID);
        read_optional(&pid)
            .and_then(|text| text.map(|text| text.parse()).transpose())
            .map_err(Error::io(format!("read {}", pid.display())))
    }
}
