//! The states and events of runs.

use std::fmt;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use vm_handle::VmId;

use crate::accel::Accelerator;

/// A run that is on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// The instance's name.
    pub instance: String,
    /// The run's id.
    pub run: String,
    /// Its current state.
    pub state: LiveState,
    /// Memory that the guest was started with, in MiB.
    pub memory_mib: u64,
    /// Memory currently reclaimed by the balloon, in MiB.
    #[serde(default)]
    pub balloon_mib: u64,
    /// Virtual CPUs.
    pub vcpus: u32,
    /// Its process or domain; `None` for a fake run.
    #[serde(rename = "carrier")]
    pub vm_id: Option<VmId>,
    /// The versioned machine type, such as `pc-i440fx-10.0`, or the Xen domain type. A migration's destination needs
    /// the same.
    pub machine: String,
    /// When the run was started.
    pub since: SystemTime,
    /// Why the driver can neither examine nor control the VM, if so. [`Self::state`] is then the last that it knew.
    #[serde(skip)]
    pub unmanaged: Option<String>,
    /// Set if the guest's serial console shows that it has given up, although its VM runs.
    #[serde(skip)]
    pub halt: Option<crate::Halt>,
}

/// The state of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LiveState {
    /// The guest runs.
    Running,
    /// The virtual CPUs are stopped: not yet resumed, or paused on purpose.
    Paused,
    /// The guest has suspended itself to RAM; [`resume`](crate::Hypervisor::resume) wakes it.
    Asleep,
    /// The vCPUs are stopped because a disk failed; [`resume`](crate::Hypervisor::resume) retries the I/O.
    IoError,
    /// The guest has shut down, and its process is about to exit.
    Shutdown,
    /// The guest panicked, or the emulation failed.
    Crashed,
    /// Its memory is being sent to another node. The guest keeps its previous state until switchover.
    Migrating,
    /// All its memory was sent and its disks are released. It never resumes by itself:
    /// [`destroy`](crate::Hypervisor::destroy) it or, if the destination will never run,
    /// [`resume`](crate::Hypervisor::resume) it.
    PostMigrate,
    /// A migration's destination that has not received all memory. It cannot be resumed.
    Incoming,
    /// The VM exists, and its guest may run; [`Running::unmanaged`] says why no more is known. It can be
    /// [destroyed](crate::Hypervisor::destroy).
    Unmanaged,
}

impl fmt::Display for LiveState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LiveState::Running => "running",
            LiveState::Paused => "paused",
            LiveState::Asleep => "asleep",
            LiveState::IoError => "io-error",
            LiveState::Shutdown => "shutdown",
            LiveState::Crashed => "crashed",
            LiveState::Migrating => "migrating",
            LiveState::PostMigrate => "post-migrate",
            LiveState::Incoming => "incoming",
            LiveState::Unmanaged => "unmanaged",
        })
    }
}

/// The result of a graceful shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// The run is gone.
    Clean,
    /// The guest still runs.
    TimedOut,
}

/// An event of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The instance's name.
    pub instance: String,
    /// The run's ID.
    pub run: String,
    pub kind: EventKind,
}

/// What happened to a run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// The machine exists; it is paused, or waits for a migration.
    Started,
    /// The guest runs (again).
    Resumed,
    /// The virtual CPUs were stopped on purpose, or by a guest that has gone to sleep.
    Paused,
    /// The guest has panicked, and goes on to write a crash dump.
    CrashDump,
    /// The machine was reset and boots again.
    Reset {
        /// The guest did it itself (a reboot).
        by_guest: bool,
    },
    /// A disk failed, and the guest was paused instead of seeing the error.
    IoError {
        /// The disk's id.
        disk: String,
        /// The reason that the hypervisor gave.
        reason: String,
    },
    /// The source's side of a migration is complete: the run is in [`LiveState::PostMigrate`].
    MigratedOut,
    /// The destination's side of a migration is complete: all memory is here, and the run can be resumed.
    MigratedIn,
    /// The run has ended and is cleaned up.
    Stopped(StopReason),
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// The guest powered off, on request or by itself.
    GuestShutdown,
    /// The guest rebooted, and its reboot behaviour is to exit.
    GuestReset,
    /// It was terminated from outside, by `destroy` or a termination signal.
    Killed,
    /// It ended unexpectedly.
    Crashed {
        /// The signal, the exit status or the guest's panic, as far as known.
        how: String,
    },
}

/// A node's resources. Memory is in MiB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Physical memory.
    pub memory_total_mib: u64,
    /// Memory that new guests could use.
    pub memory_free_mib: u64,
    /// Memory that the node itself uses: neither free nor held by guests.
    pub memory_used_by_node_mib: u64,
    /// Logical CPUs.
    pub cpus: u32,
    /// NUMA nodes.
    pub cpu_nodes: u32,
    pub cpu_sockets: u32,
    /// The accelerator in use, and why it was chosen.
    pub accelerator: Accelerator,
}

/// The result of adopting a previous daemon's runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Adopted {
    /// Live runs, which this daemon now manages.
    pub running: Vec<Running>,
    /// Runs that ended while no daemon was running. They are cleaned up.
    pub gone: Vec<Gone>,
}

/// A run that ended while no daemon was running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gone {
    /// The instance's name.
    pub instance: String,
    /// The run's id.
    pub run: String,
}
