//! Identifies, pauses and kills a VM without its driver.
//!
//! This is all that the guard needs of a hypervisor. It works while the daemon, which has the drivers, hangs or is gone.

pub mod devices;
mod domain;
pub mod domctl;
mod process;
mod usage;
mod vm;

pub use domain::Domain;
pub use process::{Pidfd, ProcessId};
pub use usage::Usage;
pub use vm::{VmHandle, VmId};
