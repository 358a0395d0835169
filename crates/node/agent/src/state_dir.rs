//! The state directory: this node's identity and its copy of the Raft log.
//!
//! The identity is written last and removed first. The node is a cluster member exactly if the identity exists; without
//! it, all other contents are ignored. A crash at any point therefore leaves the node either in or out of the cluster.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fsutil::{Durability, atomic_write};
use guard::files::{identity_dir, lease_mark, lock_file, saved_lease_ms, try_lock};
use model::{Incarnation, NodeId};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use parking_lot::Mutex;
use rpc::Identity;

use crate::secrets::Keyring;

/// The file that holds [`StateDir::bootstrap_peers`], one node id per line.
const BOOTSTRAP_PEERS: &str = "bootstrap-peers";

/// The file that holds [`StateDir::rejected_incarnation`], as JSON.
const REJECTED_INCARNATION: &str = "rejected-incarnation";

/// Why the state directory or the run directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateDirError {
    /// Another daemon uses the directory.
    #[error("another daemon already uses {}; stop it first", .0.display())]
    InUse(PathBuf),
    /// A file system operation failed.
    #[error("can't {what} {}", .path.display())]
    Files {
        /// What was attempted.
        what: &'static str,
        /// On which file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The node's identity is damaged.
    #[error("the node's identity in {} can't be used", .path.display())]
    Identity {
        path: PathBuf,
        #[source]
        source: rpc::IdentityError,
    },
    /// The node is in a cluster, but its Raft log is missing.
    #[error(
        "this node's copy of the cluster's Raft log is missing from {}, so the node must not vote. Move the \
         directory 'identity' out of its state directory, start the daemon, and run \
         'cardume node add --readd --reinstalled NAME' on the master. \
         Keep the rest of the state directory: it holds the replicas of mirrored disks",
        .0.display()
    )]
    LogMissing(PathBuf),
    /// The file system cannot replace the identity atomically.
    #[error(
        "can't renew {}: its file system does not support RENAME_EXCHANGE. First move the state directory to one that \
         does, such as ext4 or XFS",
        .0.display()
    )]
    NoExchange(PathBuf),
}

fn exchange_error(path: &Path, errno: Errno) -> StateDirError {
    if matches!(errno, Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) {
        return StateDirError::NoExchange(path.to_owned());
    }
    failed("renew", path)(errno.into())
}

/// A node's state directory, locked until this value is dropped.
pub struct StateDir {
    dir: PathBuf,
    /// The cluster keys that this node has.
    pub keyring: Arc<Keyring>,
    /// See [`Self::bootstrap_peers`].
    bootstrap_peers: Mutex<Option<BTreeSet<NodeId>>>,
    _lock: File,
}

impl StateDir {
    /// Creates the directory if needed, readable only by root, and locks it.
    pub fn open(dir: &Path) -> Result<Self, StateDirError> {
        make_private(dir)?;
        let _lock = lock(dir)?;
        let keyring = Arc::new(Keyring::open(dir).map_err(failed("read", &Keyring::path(dir)))?);
        let path = dir.join(BOOTSTRAP_PEERS);
        let peers = match std::fs::read_to_string(&path) {
            Ok(text) => Some(text.lines().filter_map(|line| line.parse().ok()).map(NodeId).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed("read", &path)(error)),
        };
        Ok(Self { dir: dir.to_owned(), keyring, bootstrap_peers: Mutex::new(peers), _lock })
    }

    fn identity_dir(&self) -> PathBuf {
        identity_dir(&self.dir)
    }

    /// Returns the path to which a revoked identity is moved before it is deleted.
    fn old_identity_dir(&self) -> PathBuf {
        self.dir.join("identity.old")
    }

    /// Returns the directory of the Raft log.
    pub fn log_dir(&self) -> PathBuf {
        self.dir.join("raft")
    }

    /// Returns the directory of archived jobs.
    pub fn job_archive_dir(&self) -> PathBuf {
        self.dir.join("job-archive")
    }

    /// Returns the directory for copies of the small files of backup repositories.
    pub(crate) fn backup_cache_dir(&self) -> PathBuf {
        self.dir.join("backup-cache")
    }

    /// Returns the path of the list of the guests' NICs that have answered this node.
    pub(crate) fn neighbours_file(&self) -> PathBuf {
        self.dir.join("neighbours.json")
    }

    /// Returns the path of the witness marker, which Raft needs before it can read the state.
    fn witness_mark(&self) -> PathBuf {
        self.dir.join("witness")
    }

    /// Loads this node's identity. `None` means that it is in no cluster; leftovers of an interrupted `init` or `join`
    /// are then ignored.
    pub fn identity(&self) -> Result<Option<Identity>, StateDirError> {
        let path = self.identity_dir();
        let identity = Identity::load(&path).map_err(|source| StateDirError::Identity { path, source })?;
        // A voter without its log has forgotten its promises, and could elect a master that lacks committed entries. An
        // empty file would pass for a new store.
        let has_log = std::fs::metadata(self.log_dir().join(consensus::FILE_NAME)).is_ok_and(|file| file.len() > 0);
        if identity.is_some() && !has_log {
            return Err(StateDirError::LogMissing(self.log_dir()));
        }
        Ok(identity)
    }

    /// Reads what a member's daemon needs in order to start. The running one has all that open or in memory, and so
    /// would not notice its loss. Blocks.
    pub fn check_files(&self) -> Result<(), String> {
        let log = self.log_dir().join(consensus::FILE_NAME);
        match self.identity() {
            Ok(Some(_)) => {}
            Ok(None) => return Err(format!("its certificate is missing from {}", self.identity_dir().display())),
            Err(StateDirError::LogMissing(_)) => return Err(format!("{} is missing or empty", log.display())),
            Err(error) => return Err(crate::chain(&error)),
        }
        let keys = self.keyring.restore_file().and_then(|()| Keyring::open(&self.dir));
        keys.map(drop).map_err(|error| format!("{}: {error}", Keyring::path(&self.dir).display()))
    }

    /// Saves the identity, which durably makes the node a cluster member. Its Raft log must already exist.
    pub fn save_identity(&self, identity: &Identity) -> Result<(), StateDirError> {
        let path = self.identity_dir();
        identity.save(&path).map_err(|source| StateDirError::Identity { path, source })
    }

    /// Atomically replaces the identity with a renewed one.
    pub fn renew_identity(&self, identity: &Identity) -> Result<(), StateDirError> {
        let (path, fresh) = (self.identity_dir(), self.dir.join("identity.new"));
        remove(&fresh)?;
        identity.save(&fresh).map_err(|source| StateDirError::Identity { path: fresh.clone(), source })?;
        renameat2(AT_FDCWD, &fresh, AT_FDCWD, &path, RenameFlags::RENAME_EXCHANGE)
            .map_err(|error| exchange_error(&path, error))?;
        fsutil::sync_dir(&self.dir).map_err(failed("sync", &self.dir))?;
        remove(&fresh)
    }

    /// Returns the path of the remote API's own certificate and key.
    pub fn api_certificate(&self) -> PathBuf {
        self.dir.join("rapi/certificate.pem")
    }

    /// Saves the remote API's certificate, or removes it if `None`.
    pub fn save_api_certificate(&self, pem: Option<&str>) -> Result<(), StateDirError> {
        let path = self.api_certificate();
        let Some(pem) = pem else { return remove_file(&path).map_err(failed("remove", &path)) };
        make_private(&self.dir.join("rapi"))?;
        atomic_write(&path, pem, 0o600, Durability::Durable).map_err(failed("write", &path))
    }

    /// Creates the directory of the Raft log.
    pub fn make_log_dir(&self) -> Result<PathBuf, StateDirError> {
        let path = self.log_dir();
        make_private(&path)?;
        Ok(path)
    }

    /// Returns the path at which the Raft log of an abandoned incarnation is preserved.
    pub fn saved_log(&self, incarnation: u64) -> PathBuf {
        self.dir.join(format!("log.{incarnation}.saved"))
    }

    /// Returns the path of the report on entries that such a log has and the cluster lacks.
    pub fn diverged_report(&self, incarnation: u64) -> PathBuf {
        self.dir.join(format!("log.{incarnation}.beyond"))
    }

    /// Returns the nodes from which this one accepts its first log entries, before it can verify signatures.
    pub fn bootstrap_peers(&self) -> Option<BTreeSet<NodeId>> {
        self.bootstrap_peers.lock().clone()
    }

    /// Sets the bootstrap peers; `None` accepts any member.
    pub fn set_bootstrap_peers(&self, peers: Option<BTreeSet<NodeId>>) -> Result<(), StateDirError> {
        let path = self.dir.join(BOOTSTRAP_PEERS);
        let write = |peers: &BTreeSet<NodeId>| {
            let mut file = File::create(&path)?;
            file.write_all(peers.iter().map(|id| format!("{}\n", id.0)).collect::<String>().as_bytes())?;
            file.sync_all()
        };
        match peers.as_ref().map_or_else(|| std::fs::remove_file(&path), write) {
            Err(error) if peers.is_some() || error.kind() != io::ErrorKind::NotFound => {
                return Err(failed("write", &path)(error));
            }
            _ => *self.bootstrap_peers.lock() = peers,
        }
        Ok(())
    }

    /// Returns the newer incarnation that this node did not yield to, because its own majority was alive (protocol, 11.4).
    pub fn rejected_incarnation(&self) -> Option<Incarnation> {
        serde_json::from_slice(&std::fs::read(self.dir.join(REJECTED_INCARNATION)).ok()?).ok()
    }

    /// Records that incarnation durably, or forgets it.
    pub fn save_rejected_incarnation(&self, incarnation: Option<Incarnation>) -> Result<(), StateDirError> {
        let path = self.dir.join(REJECTED_INCARNATION);
        let Some(incarnation) = incarnation else { return remove_file(&path).map_err(failed("remove", &path)) };
        let write = || atomic_write(&path, serde_json::to_vec(&incarnation)?, 0o600, Durability::Durable);
        write().map_err(failed("write", &path))
    }

    /// Returns whether this node was last known to be a witness.
    pub fn is_witness(&self) -> bool {
        self.witness_mark().exists()
    }

    /// Records whether this node is a witness. If that fails, the node merely starts elections too early.
    pub fn mark_witness(&self, is_witness: bool) {
        let path = self.witness_mark();
        let outcome = match is_witness {
            true if !path.exists() => std::fs::write(&path, ""),
            false if path.exists() => std::fs::remove_file(&path),
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            tracing::warn!(%error, path = %path.display(), "cannot record whether this node is a witness");
        }
    }

    /// Returns the last known lease duration in milliseconds.
    pub fn lease_ms(&self) -> u32 {
        saved_lease_ms(&self.dir)
    }

    /// Records the lease duration.
    pub fn save_lease_ms(&self, lease_ms: u32) {
        if self.lease_ms() == lease_ms {
            return;
        }
        if let Err(error) = std::fs::write(lease_mark(&self.dir), format!("{lease_ms}\n")) {
            tracing::warn!(%error, path = %lease_mark(&self.dir).display(), "cannot record the lease duration");
        }
    }

    /// Atomically and durably gives up the identity, which takes the node out of the cluster.
    pub fn mark_removed(&self) -> Result<(), StateDirError> {
        let (path, old_identity) = (self.identity_dir(), self.old_identity_dir());
        remove(&old_identity)?;
        match std::fs::rename(&path, &old_identity) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            outcome => outcome.map_err(failed("remove", &path))?,
        }
        fsutil::sync_dir(&self.dir).map_err(failed("sync", &self.dir))
    }

    /// Returns the file that exists while this node reports the loss of the majority to alert targets.
    pub fn outage_mark(&self) -> PathBuf {
        self.dir.join("no-quorum")
    }

    /// Removes all cluster data.
    pub fn wipe(&self) -> Result<(), StateDirError> {
        self.mark_removed()?;
        remove(&self.old_identity_dir())?;
        remove(&self.log_dir())?;
        remove(&self.job_archive_dir())?;
        remove(&self.backup_cache_dir())?;
        remove(&load_dir(&self.dir))?;
        remove(&library_dir(&self.dir))?;
        for mark in [armed_mark(&self.dir), exemption_mark(&self.dir), self.outage_mark(), self.neighbours_file()] {
            remove_file(&mark).map_err(failed("remove", &mark))?;
        }
        self.save_api_certificate(None)?;
        self.keyring.clear().map_err(failed("remove", &Keyring::path(&self.dir)))?;
        self.set_bootstrap_peers(None)?;
        self.save_rejected_incarnation(None)?;
        self.mark_witness(false);
        self.save_lease_ms(model::LEASE_MS);
        Ok(())
    }
}

/// Returns the directory of the load history.
pub(crate) fn load_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("load")
}

/// Returns the directory of the image library.
pub(crate) fn library_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("images")
}

/// Returns the path of the marker that says that the node may be armed.
pub(crate) fn armed_mark(state_dir: &Path) -> PathBuf {
    state_dir.join("armed")
}

/// Returns the path of the file with the node's view of its lease exemption.
pub(crate) fn exemption_mark(state_dir: &Path) -> PathBuf {
    state_dir.join("exemption")
}

/// Locks a directory against use by a second daemon.
pub fn lock(dir: &Path) -> Result<File, StateDirError> {
    let path = lock_file(dir);
    match try_lock(&path) {
        Ok(Some(file)) => Ok(file),
        Ok(None) => Err(StateDirError::InUse(dir.to_owned())),
        Err(source) => Err(failed("lock", &path)(source)),
    }
}

/// Creates a directory that only root can read. An existing one is left unchanged.
fn make_private(dir: &Path) -> Result<(), StateDirError> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed("create", dir))
}

/// Removes a file, if it exists.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn remove(dir: &Path) -> Result<(), StateDirError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome.map_err(failed("remove", dir)),
    }
}

/// Returns a function that adds the operation and path to an I/O error.
pub fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StateDirError {
    let path = path.to_owned();
    move |source| StateDirError::Files { what, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    use rpc::{ClusterCa, NodeKey};

    fn identity() -> Identity {
        let ca = ClusterCa::generate("test").unwrap();
        let key = NodeKey::generate().unwrap();
        let certificate = ca.sign_csr(&key.csr_pem("node01").unwrap(), uuid::Uuid::nil(), 1).unwrap();
        key.into_identity(&certificate, &ca.cert_pem()).unwrap()
    }

    fn initialized(dir: &Path) -> StateDir {
        let state_dir = StateDir::open(dir).unwrap();
        std::fs::write(state_dir.make_log_dir().unwrap().join(consensus::FILE_NAME), "log").unwrap();
        state_dir.mark_witness(true);
        state_dir.save_identity(&identity()).unwrap();
        state_dir
    }

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn only_root_can_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = initialized(&dir.path().join("a/state"));
        for path in [state_dir.dir.clone(), state_dir.log_dir(), state_dir.identity_dir()] {
            assert_eq!(mode(&path), 0o700, "{}", path.display());
        }
    }

    #[test]
    fn two_daemons_do_not_share_it() {
        let dir = tempfile::tempdir().unwrap();
        let first = StateDir::open(dir.path()).unwrap();
        assert!(matches!(StateDir::open(dir.path()), Err(StateDirError::InUse(path)) if path == dir.path()));
        drop(first);
        StateDir::open(dir.path()).unwrap();
    }

    #[test]
    fn a_node_marked_removed_is_out_whatever_files_remain() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = initialized(dir.path());
        assert!(state_dir.identity().unwrap().is_some());
        state_dir.mark_removed().unwrap();
        // A crash here.
        assert!(state_dir.identity().unwrap().is_none());
        state_dir.mark_removed().unwrap();
        state_dir.save_identity(&identity()).unwrap();
        state_dir.mark_removed().unwrap();
        state_dir.wipe().unwrap();
        state_dir.wipe().unwrap();
        let left: Vec<_> = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["lock"]);
    }

    #[test]
    fn a_member_without_its_log_is_not_started() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = initialized(dir.path());
        std::fs::write(state_dir.log_dir().join(consensus::FILE_NAME), "").unwrap();
        assert!(matches!(state_dir.identity(), Err(StateDirError::LogMissing(_))));
        std::fs::remove_dir_all(state_dir.log_dir()).unwrap();
        let error = state_dir.identity().unwrap_err().to_string();
        assert!(error.contains(&state_dir.log_dir().display().to_string()), "{error}");
        assert!(error.contains("--readd --reinstalled"), "{error}");
    }

    #[test]
    fn a_file_system_that_cannot_exchange_directories_is_named_as_the_cause() {
        let text = |errno| exchange_error(Path::new("identity"), errno).to_string();
        assert!(text(Errno::EINVAL).contains("does not support RENAME_EXCHANGE"));
        assert_eq!(text(Errno::EIO), "can't renew identity");
    }
}
