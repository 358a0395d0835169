//! Identifies and controls a VM's process or Xen domain directly, so that it can be stopped independently of its
//! driver.

use std::fmt;
use std::io;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::process::{Pidfd, ProcessId};
use crate::xen::Domain;

/// The identity of a run's VM, which no later process or domain can share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Carrier {
    /// A QEMU process.
    Process(ProcessId),
    /// A Xen domain.
    Domain(Domain),
}

impl Carrier {
    /// Opens a handle to the VM, or returns `None` if it is gone. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Any other system error.
    pub fn open(&self) -> io::Result<Option<Grip>> {
        match self {
            Carrier::Process(process) => Ok(process.open()?.map(Grip::Process)),
            Carrier::Domain(domain) => Ok(domain.exists().then(|| Grip::Domain(domain.clone()))),
        }
    }

    /// Whether the VM is stopped or gone, and so executes nothing until it is resumed.
    pub fn is_still(&self) -> bool {
        match self {
            Carrier::Process(process) => process.is_still(),
            Carrier::Domain(domain) => domain.is_still(),
        }
    }
}

impl From<ProcessId> for Carrier {
    fn from(process: ProcessId) -> Self {
        Carrier::Process(process)
    }
}

impl fmt::Display for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Carrier::Process(process) => write!(f, "process {}", process.pid),
            Carrier::Domain(_) => f.write_str("its domain"),
        }
    }
}

/// A handle to a VM. Its methods never block, and succeed if the VM is gone.
#[derive(Debug)]
pub enum Grip {
    /// A process, by its pidfd.
    Process(Pidfd),
    /// A domain.
    Domain(Domain),
}

impl Grip {
    /// Freezes the VM, regardless of its driver. Idempotent.
    ///
    /// # Errors
    /// A system or Xen error.
    pub fn stop(&self) -> io::Result<()> {
        match self {
            Grip::Process(process) => process.signal(Signal::SIGSTOP),
            Grip::Domain(domain) => domain.hold(),
        }
    }

    /// Undoes [`stop`](Self::stop), even that of another process. A VM that its driver has paused stays paused.
    ///
    /// # Errors
    /// A system or Xen error.
    pub fn go_on(&self) -> io::Result<()> {
        match self {
            Grip::Process(process) => process.signal(Signal::SIGCONT),
            Grip::Domain(domain) => domain.release(),
        }
    }

    /// Kills the VM.
    ///
    /// # Errors
    /// A system or Xen error.
    pub fn kill(&self) -> io::Result<()> {
        match self {
            Grip::Process(process) => process.signal(Signal::SIGKILL),
            Grip::Domain(domain) => domain.destroy(),
        }
    }

    /// Returns the process, whose exit can be awaited. Only the driver can tell when a Xen guest has exited, because a
    /// rebooting guest briefly has no domain.
    pub fn process(&self) -> Option<&Pidfd> {
        match self {
            Grip::Process(process) => Some(process),
            Grip::Domain(_) => None,
        }
    }
}
