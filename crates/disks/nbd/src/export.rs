//! The exports of a server and their client counts.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::RunId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::peer::RunOfProcess;
use super::wire::MAX_NAME;
use super::wire::options::transmission_flag as flag;
use crate::device::Device;

/// How a device is exported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExportOptions {
    /// Clients may only read.
    pub read_only: bool,
    /// The run whose hypervisor may use it, besides root.
    pub run: Option<RunId>,
}

/// Why an export cannot be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// An export of that name exists.
    #[error("NBD export {name} already exists: remove it first")]
    Exists {
        /// The export's name.
        name: String,
    },
    /// The name is too long, or empty.
    #[error("an NBD export name must have 1 to {MAX_NAME} bytes, but this one has {len}")]
    Name {
        /// Its length in bytes.
        len: usize,
    },
    /// The device's size or block size is invalid.
    #[error(
        "the disk for NBD export {name} has {size} bytes in blocks of {block}: the block size must be a power of two \
         up to 64 KiB, and the size a multiple of it"
    )]
    Geometry {
        /// The export's name.
        name: String,
        /// Size in bytes.
        size: u64,
        /// Block size in bytes.
        block: u32,
    },
}

/// The client counts of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clients {
    /// Clients in the transmission phase.
    pub connected: usize,
    /// Disconnected clients whose requests are still running in the device.
    pub settling: usize,
}

/// The exports of one server, by name. Clones share the table.
#[derive(Clone, Default)]
pub struct ExportTable {
    exports: Arc<Mutex<BTreeMap<String, Arc<Export>>>>,
    pub(super) runs: RunOfProcess,
    /// A user who has the same access as root.
    pub(super) user: Option<u32>,
}

impl fmt::Debug for ExportTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

impl ExportTable {
    /// Creates an empty table for root and for the hypervisors that `runs` recognizes.
    pub fn for_guests(runs: RunOfProcess) -> Self {
        Self { runs, ..Self::default() }
    }

    /// Creates an empty table for root and for all processes of one user.
    pub fn for_user(uid: u32) -> Self {
        Self { user: Some(uid), ..Self::default() }
    }

    /// Creates an empty table for root only.
    pub fn new() -> Self {
        Self::default()
    }

    /// Exports `device` under `name`.
    pub fn insert(
        &self,
        name: impl Into<String>,
        device: Arc<dyn Device>,
        options: ExportOptions,
    ) -> Result<(), ExportError> {
        let name = name.into();
        if name.is_empty() || name.len() > MAX_NAME {
            return Err(ExportError::Name { len: name.len() });
        }
        let (size, block) = (device.size(), device.block_size());
        if !block.is_power_of_two() || block > 1 << 16 || !size.is_multiple_of(u64::from(block)) {
            return Err(ExportError::Geometry { name, size, block });
        }
        let mut exports = self.exports.lock();
        if exports.contains_key(&name) {
            return Err(ExportError::Exists { name });
        }
        exports.insert(name.clone(), Arc::new(Export::new(name, device, options)));
        Ok(())
    }

    /// Removes an export, so that no new client can open it. The returned value decides what happens to its connected
    /// clients. Returns `None` if there is no such export.
    pub fn remove(&self, name: &str) -> Option<Removed> {
        self.exports.lock().remove(name).map(|export| Removed { export })
    }

    /// Removes the exports with a matching name, like [`Self::remove`] with its result dropped.
    pub fn remove_where(&self, matches: impl Fn(&str) -> bool) {
        let removed = Vec::from_iter(self.exports.lock().extract_if(.., |name, _| matches(name)));
        removed.into_iter().for_each(|(_, export)| drop(Removed { export }));
    }

    /// Returns an export's client counts, or `None` if there is no such export.
    pub fn clients(&self, name: &str) -> Option<Clients> {
        self.find(name).map(|export| *export.clients.borrow())
    }

    /// Returns a watch on an export's client counts, or `None` if there is no such export.
    pub fn watch_clients(&self, name: &str) -> Option<watch::Receiver<Clients>> {
        self.find(name).map(|export| export.clients.subscribe())
    }

    /// Returns the names of all exports, sorted.
    pub fn names(&self) -> Vec<String> {
        self.exports.lock().keys().cloned().collect()
    }

    pub(super) fn find(&self, name: &str) -> Option<Arc<Export>> {
        self.exports.lock().get(name).cloned()
    }
}

/// An export that was removed from its table. Dropping this closes its connections at once, without waiting.
#[must_use = "dropping this ends the connections at once"]
pub struct Removed {
    export: Arc<Export>,
}

impl fmt::Debug for Removed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Removed").field(&self.export.name).finish()
    }
}

impl Removed {
    /// Stops accepting requests, answers those in flight, and waits for the connections to close. This blocks for as
    /// long as the device holds a request, so apply a timeout and then call [`Removed::end`].
    pub async fn drain(&self) {
        self.export.end(Ending::Drain);
        self.export.wait_unused().await;
    }

    /// Closes the connections without answering pending requests, and waits until those have been dropped.
    pub async fn end(self) {
        self.export.end(Ending::AtOnce);
        self.export.wait_unused().await;
    }
}

impl Drop for Removed {
    fn drop(&mut self) {
        self.export.end(Ending::AtOnce);
    }
}

/// The shutdown state of an export. It only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    No,
    Drain,
    AtOnce,
}

/// A named device.
pub(super) struct Export {
    pub name: String,
    pub device: Arc<dyn Device>,
    pub options: ExportOptions,
    ending: watch::Sender<Ending>,
    clients: watch::Sender<Clients>,
}

impl Export {
    fn new(name: String, device: Arc<dyn Device>, options: ExportOptions) -> Self {
        Self { name, device, options, ending: watch::Sender::new(Ending::No), clients: watch::Sender::default() }
    }

    /// Returns the export's transmission flags.
    pub fn flags(&self, structured: bool) -> u16 {
        let mut flags = flag::HAS_FLAGS | flag::SEND_FLUSH | flag::SEND_FUA | flag::SEND_CACHE;
        if self.options.read_only {
            flags |= flag::READ_ONLY;
        } else {
            flags |= flag::SEND_TRIM | flag::SEND_WRITE_ZEROES | flag::SEND_FAST_ZERO;
        }
        if self.device.accepts_releases() {
            flags |= flag::SEND_TRIM;
        }
        if structured {
            flags |= flag::SEND_DF;
        }
        if self.device.multi_conn() {
            flags |= flag::CAN_MULTI_CONN;
        }
        flags
    }

    fn end(&self, how: Ending) {
        self.ending.send_if_modified(|ending| {
            let later = how > *ending;
            if later {
                *ending = how;
            }
            later
        });
    }

    async fn wait_unused(&self) {
        let mut clients = self.clients.subscribe();
        // The sender lives as long as `self`, so this can't fail.
        let _ = clients.wait_for(|clients| clients.connected == 0 && clients.settling == 0).await;
    }

    /// Waits until the export's shutdown has reached `how`.
    pub async fn ending(&self, how: Ending) {
        let mut ending = self.ending.subscribe();
        let _ = ending.wait_for(|ending| *ending >= how).await;
    }

    /// Admits a client to the transmission phase, once no request of a disconnected client is running. Returns `None`
    /// if the export was removed in the meantime.
    pub async fn admit(self: Arc<Self>) -> Option<Admission> {
        let mut clients = self.clients.subscribe();
        loop {
            tokio::select! {
                biased;
                () = self.ending(Ending::Drain) => return None,
                _ = clients.wait_for(|clients| clients.settling == 0) => {}
            }
            let admitted = self.clients.send_if_modified(|clients| {
                let free = clients.settling == 0;
                clients.connected += usize::from(free);
                free
            });
            if admitted {
                let admission = Admission { export: self, settling: AtomicBool::new(false) };
                // Check after counting, so that a concurrent shutdown either sees this client or is seen here.
                let ended = *admission.export.ending.borrow() != Ending::No;
                return (!ended).then_some(admission);
            }
        }
    }
}

/// One client's entry in an export's counts, held by its connection and by each of its requests.
pub(super) struct Admission {
    export: Arc<Export>,
    settling: AtomicBool,
}

impl Admission {
    pub fn export(&self) -> &Arc<Export> {
        &self.export
    }

    /// Records that the client has disconnected. Its requests may still be running.
    pub fn settle(&self) {
        if !self.settling.swap(true, Ordering::Relaxed) {
            self.export.clients.send_modify(|clients| {
                clients.connected -= 1;
                clients.settling += 1;
            });
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let settling = *self.settling.get_mut();
        self.export.clients.send_modify(|clients| {
            if settling {
                clients.settling -= 1;
            } else {
                clients.connected -= 1;
            }
        });
    }
}
