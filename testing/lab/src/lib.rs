//! A whole cluster on one machine: every node is a set of namespaces with a small init of its own, joined by a
//! switch that nothing else is plugged into.
//!
//! ```text
//!   node01            node02            witness           client
//!   br0 10.0.0.5      br0 10.0.0.6      br0 10.0.0.7      eth0 10.0.0.100
//!    │ up0             │ up0             │ up0             │
//!  ──┴─────────────────┴──── lan0 ───────┴─────────────────┴──   namespace
//!  ──┬─────────────────┬──── rep0 ───────┬───────────────────    "switch"
//!   rep 10.1.0.5      rep 10.1.0.6      rep 10.1.0.7
//! ```
//!
//! A node sees its own network, processes, host name, `/etc/hosts`, `/var/lib/cardume`, `/var/log/cardume`,
//! `/srv/ganeti/file-storage`, `/run` and `/tmp`; it sees nothing of the other nodes'. `/srv/ganeti/shared-file-storage` is the
//! same in all of them, as by NFS, and the fence agent `fence_lab` switches them off, whatever is cut. Killing its PID 1 ends everything in it
//! at once, as pulling the plug would, except that the page cache survives. Where that matters, a lab has
//! [disks with faults](Config::faulty_disks): what a node had not synced is lost with its power, and its disk can be slow,
//! full or broken.
//!
//! Nothing is added to the machine's own network, and all that a lab keeps is in one directory. Empty
//! directories are made where the machine lacks them, as places to mount on: `/var/lib/cardume`, `/var/log/cardume`,
//! `/srv/ganeti/file-storage` and `/srv/ganeti/shared-file-storage`.
//!
//! ```no_run
//! # fn main() -> Result<(), lab::Error> {
//! let lock = lab::LabLock::shared()?;
//! let lab = lab::Lab::up(lab::Config { dir: lock.dir().into(), ..lab::Config::default() })?;
//! lab.wait_for_daemon("node01")?;
//! let output = lab.node("node01")?.exec(["gnt-cluster", "info"])?;
//! assert!(output.status.success(), "{}", output.stderr);
//! lab.kill("node01")?;
//! # Ok(()) }   // dropping `lab` takes everything down
//! ```
//!
//! The lab's own processes are started from the program `cardume-lab`: its `main` calls [`entry`] first.

mod api;
pub mod bench;
mod cables;
pub mod cli;
mod cluster;
mod coverage;
mod demo;
mod emulated;
mod error;
mod exec;
mod faultfs;
mod form;
mod forward;
mod guests;
mod hold;
mod init;
mod launch;
mod layout;
mod machine;
mod mounts;
mod node;
mod outlet;
mod parts;
pub mod probe;
mod process;
mod programs;
mod pty;
mod record;
mod relay;
mod sys;
mod takeover;
mod thesis;
pub mod torture;
mod travel;
mod verify;

pub use api::Api;
pub use cables::{Cable, Cut};
pub use cluster::{Config, Lab};
pub use emulated::Emulated;
pub use error::Error;
pub use exec::{Exec, Output, Running};
pub use faultfs::{DiskFault, DiskFaults};
pub use form::WITNESS;
pub use forward::Forward;
pub use guests::Guests;
pub use hold::Hold;
pub use launch::entry;
pub use node::Node;
pub use parts::{Part, Usage};
pub use pty::Pty;
pub use record::LabLock;
pub use verify::warnings;
