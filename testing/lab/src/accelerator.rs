//! Probes KVM once for all nodes, which share the host's. Where KVM is too slow, each daemon's own probe would take 0.3 s
//! of CPU time.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::{fs, io};

use hypervisor::accel::{AcceleratorKind, CACHE_FILE, detect_cached};

/// The result on the host, until it reboots.
const HOST_CACHE: &str = "/run/cardume-lab-accelerator.json";

/// Returns the accelerator. Probes only if the host has no result yet.
pub(crate) fn probe() -> AcceleratorKind {
    detect_cached(Path::new(HOST_CACHE), false).kind
}

/// Returns the host's result, if it was conclusive.
pub(crate) fn read() -> Option<Vec<u8>> {
    fs::read(HOST_CACHE).ok()
}

/// Stores a result where the daemon of the caller's node caches its own.
pub(crate) fn write(result: Vec<u8>) -> io::Result<()> {
    fs::create_dir("/run/cardume")?;
    let dir = Path::new("/run/cardume/kvm");
    fs::DirBuilder::new().mode(0o750).create(dir)?;
    fs::write(dir.join(CACHE_FILE), result)
}
