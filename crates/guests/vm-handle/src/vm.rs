//! Identifies and controls a VM's process or Xen domain directly, so that it can be stopped without its driver.

use std::fmt;
use std::io;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::domain::Domain;
use crate::process::{Pidfd, ProcessId};

/// The identity of a run's VM, which no later process or domain can share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum VmId {
    /// A QEMU process.
    Process(ProcessId),
    /// A Xen domain.
    Domain(Domain),
}

impl VmId {
    /// Opens a handle to the VM, or returns `None` if it is gone. Must be called within a tokio runtime.
    pub fn open(&self) -> io::Result<Option<VmHandle>> {
        match self {
            VmId::Process(process) => Ok(process.open()?.map(VmHandle::Process)),
            VmId::Domain(domain) => Ok(domain.exists().then(|| VmHandle::Domain(domain.clone()))),
        }
    }

    /// Whether its executable has been replaced since it started, as by a security update.
    pub fn is_outdated(&self) -> bool {
        let VmId::Process(process) = self else { return false };
        std::fs::read_link(format!("/proc/{}/exe", process.pid))
            .is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
    }

    /// Whether the VM is stopped or gone, and so executes nothing until it is resumed.
    pub fn is_stopped_or_gone(&self) -> bool {
        match self {
            VmId::Process(process) => process.is_stopped_or_gone(),
            VmId::Domain(domain) => domain.is_stopped_or_gone(),
        }
    }
}

impl From<ProcessId> for VmId {
    fn from(process: ProcessId) -> Self {
        VmId::Process(process)
    }
}

impl fmt::Display for VmId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VmId::Process(process) => write!(f, "process {}", process.pid),
            VmId::Domain(_) => f.write_str("its domain"),
        }
    }
}

/// A handle to a VM. Its methods never block, and succeed if the VM is gone.
#[derive(Debug)]
pub enum VmHandle {
    Process(Pidfd),
    Domain(Domain),
}

impl VmHandle {
    /// Freezes the VM, regardless of its driver. Idempotent.
    pub fn stop(&self) -> io::Result<()> {
        match self {
            VmHandle::Process(process) => process.signal(Signal::SIGSTOP),
            VmHandle::Domain(domain) => domain.hold(),
        }
    }

    /// Undoes [`stop`](Self::stop), even that of another process. A VM that its driver has paused stays paused.
    pub fn resume(&self) -> io::Result<()> {
        match self {
            VmHandle::Process(process) => process.signal(Signal::SIGCONT),
            VmHandle::Domain(domain) => domain.release(),
        }
    }

    /// Kills the VM.
    pub fn kill(&self) -> io::Result<()> {
        match self {
            VmHandle::Process(process) => process.signal(Signal::SIGKILL),
            VmHandle::Domain(domain) => domain.destroy(),
        }
    }

    /// Returns the process, whose exit can be awaited. Only the driver can tell when a Xen guest has exited, because a
    /// rebooting guest briefly has no domain.
    pub fn process(&self) -> Option<&Pidfd> {
        match self {
            VmHandle::Process(process) => Some(process),
            VmHandle::Domain(_) => None,
        }
    }
}
