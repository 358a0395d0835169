//! A complete cluster on one host. Each node is a set of namespaces with its own init, on an isolated switch.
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
//! Each node has a private network stack, process tree, host name, `/etc/hosts`, `/var/lib/cardume`,
//! `/var/log/cardume`, `/srv/ganeti/file-storage`, `/run` and `/tmp`. `/srv/ganeti/shared-file-storage` is shared by
//! all nodes, as with NFS, and the fence agent `fence_lab` can power a node off even when its links are cut. Killing a
//! node's PID 1 simulates a power failure, except that the page cache survives. Where that matters, use [disks with
//! fault injection](Config::faulty_disks): unsynced writes are then lost, and a disk can be made slow, full or failing.
//!
//! The lab leaves the host's network untouched and keeps all its files in one directory. It creates these empty mount
//! points if the host lacks them: `/var/lib/cardume`, `/var/log/cardume`, `/srv/ganeti/file-storage` and
//! `/srv/ganeti/shared-file-storage`.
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
//! The lab's helper processes run the program `cardume-lab`, whose `main` calls [`entry`] first.

mod accelerator;
mod api;
mod apt;
pub mod bench;
mod browser;
mod ceph;
pub mod cli;
mod clock;
mod cluster;
mod coverage;
mod demo;
mod drive;
mod emulated;
mod error;
mod exec;
mod faultfs;
mod firefox;
mod form;
mod forward;
pub mod ft;
mod guests;
mod hold;
mod import_host;
mod init;
mod large_disk;
mod launch;
mod layout;
pub mod lifecycle;
mod links;
mod machine;
mod metrics;
mod migration;
mod mounts;
mod nas;
mod nbd;
mod node;
mod output;
mod parts;
mod pdu;
pub mod probe;
mod process;
mod programs;
mod pty;
mod record;
mod relay;
mod restoring;
mod standby;
mod sys;
mod takeover;
mod thesis;
pub mod torture;
mod usb_disk;
mod verify;
mod wait;
mod watcher;
mod xfs;

pub use api::{Api, is_in_sync};
pub use browser::{Browser, WEB_LIBRARIES};
pub use ceph::Ceph;
pub use clock::set_clock_command;
pub use cluster::{Config, Lab};
pub use drive::Drive;
pub use emulated::Emulated;
pub use error::Error;
pub use exec::{Exec, Output, Running};
pub use faultfs::{DiskFault, DiskFaults};
pub use firefox::Firefox;
pub use forward::Forward;
pub use guests::{Guests, PRIVATE_QEMU};
pub use hold::Hold;
pub use import_host::start_import_host;
pub use launch::entry;
pub use layout::{CLIENT_ADDRESS, other_node};
pub use links::{Link, LinkFault};
pub use nas::Nas;
pub use node::Node;
pub use parts::{Part, Usage};
pub use programs::built_program;
pub use pty::Pty;
pub use record::LabLock;
pub use restoring::{first_disk, wait_until_restored};
pub use standby::MANUAL_UPDATE;
pub use takeover::Moment;
pub use usb_disk::UsbDisk;
pub use verify::warnings;
pub use xfs::XfsPool;
