//! The state directory: who this node is, and its copy of the log.
//!
//! The identity is written last and given up first. With it the node is in a cluster; without it the rest counts for
//! nothing. So a crash at any moment leaves a node that is either in or out.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fsutil::{Durability, atomic_write};
use guard::files::{identity_dir, lease_mark, lock_file, noted_lease, try_lock};
use model::NodeId;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use parking_lot::Mutex;
use rpc::Identity;

use crate::secrets::Keyring;

/// The file with [`Home::bootstrap_peers`], one number a line.
const BOOTSTRAP_PEERS: &str = "bootstrap-peers";

/// Why the state directory or the run directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateDirError {
    /// Another one is there.
    #[error("another daemon already uses {}; stop it first", .0.display())]
    InUse(PathBuf),
    /// A folder or file can't be made or read.
    #[error("can't {what} {}", .path.display())]
    Files {
        /// What was attempted.
        what: &'static str,
        /// On which file.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// The node's identity is damaged.
    #[error("the node's identity in {} can't be used", .path.display())]
    Identity {
        /// Its folder.
        path: PathBuf,
        /// Why.
        #[source]
        source: rpc::IdentityError,
    },
    /// The node is in a cluster, but has nothing of its log.
    #[error(
        "this node's copy of the cluster's log is missing from {}, and without it the node must not vote; \
         remove it from the cluster on the master, move the directory 'identity' out of its state directory and add it \
         again. Keep the rest of the state directory: it has the replicas of mirrored disks",
        .0.display()
    )]
    LogMissing(PathBuf),
}

/// The state directory of a node, locked for as long as this lives.
pub struct Home {
    dir: PathBuf,
    /// The cluster keys that this node has.
    pub keyring: Arc<Keyring>,
    /// See [`Self::bootstrap_peers`].
    bootstrap_peers: Mutex<Option<BTreeSet<NodeId>>>,
    _lock: File,
}

impl Home {
    /// Makes the directory where there is none, for root's eyes only, and locks it.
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

    /// Where an identity goes that was given up, until it is removed.
    fn given_up_dir(&self) -> PathBuf {
        self.dir.join("identity.old")
    }

    /// Where the copy of the log is.
    pub fn log_dir(&self) -> PathBuf {
        self.dir.join("raft")
    }

    /// Where finished jobs are kept.
    pub fn job_archive_dir(&self) -> PathBuf {
        self.dir.join("job-archive")
    }

    /// A file that says that this node is a witness. The log has to know before it can read its state.
    fn witness_mark(&self) -> PathBuf {
        self.dir.join("witness")
    }

    /// This node's identity. `None`: it is in no cluster, and of what an interrupted `init` or `join` left, nothing counts.
    pub fn identity(&self) -> Result<Option<Identity>, StateDirError> {
        let path = self.identity_dir();
        let identity = Identity::load(&path).map_err(|source| StateDirError::Identity { path, source })?;
        // A voter without its log has forgotten what it promised: it could elect a master that lacks what is committed.
        // An empty file would be taken for a new store.
        let has_log = std::fs::metadata(self.log_dir().join(consensus::FILE_NAME)).is_ok_and(|file| file.len() > 0);
        if identity.is_some() && !has_log {
            return Err(StateDirError::LogMissing(self.log_dir()));
        }
        Ok(identity)
    }

    /// Puts the node into a cluster, for good. Its log must be there already.
    pub fn settle(&self, identity: &Identity) -> Result<(), StateDirError> {
        let path = self.identity_dir();
        identity.save(&path).map_err(|source| StateDirError::Identity { path, source })
    }

    /// Puts a renewed identity in the place of the one that there is. After a crash one of them is there, whole.
    pub fn renew(&self, identity: &Identity) -> Result<(), StateDirError> {
        let (path, fresh) = (self.identity_dir(), self.dir.join("identity.new"));
        remove(&fresh)?;
        identity.save(&fresh).map_err(|source| StateDirError::Identity { path: fresh.clone(), source })?;
        renameat2(AT_FDCWD, &fresh, AT_FDCWD, &path, RenameFlags::RENAME_EXCHANGE)
            .map_err(|error| failed("renew", &path)(error.into()))?;
        fsutil::sync_dir(&self.dir).map_err(failed("make durable", &self.dir))?;
        remove(&fresh)
    }

    /// Where the certificate is that users of the remote API are shown, with its key, if it is not the node's own.
    pub fn api_certificate(&self) -> PathBuf {
        self.dir.join("rapi/certificate.pem")
    }

    /// Keeps such a certificate; `None`: there is none any more.
    pub fn keep_api_certificate(&self, pem: Option<&str>) -> Result<(), StateDirError> {
        let path = self.api_certificate();
        let Some(pem) = pem else {
            return match std::fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", &path)(error)),
                _ => Ok(()),
            };
        };
        make_private(&self.dir.join("rapi"))?;
        atomic_write(&path, pem, 0o600, Durability::Durable).map_err(failed("write", &path))
    }

    /// Makes the folder of the log.
    pub fn make_log_dir(&self) -> Result<PathBuf, StateDirError> {
        let path = self.log_dir();
        make_private(&path)?;
        Ok(path)
    }

    /// Where the log of an older incarnation of the cluster is kept that this node has given up.
    pub fn saved_log(&self, incarnation: u64) -> PathBuf {
        self.dir.join(format!("log.{incarnation}.saved"))
    }

    /// Where it is written down what such a log had and the cluster has not.
    pub fn surplus(&self, incarnation: u64) -> PathBuf {
        self.dir.join(format!("log.{incarnation}.beyond"))
    }

    /// The nodes from which this one takes its first log entries, while it has none with which to check signatures.
    pub fn bootstrap_peers(&self) -> Option<BTreeSet<NodeId>> {
        self.bootstrap_peers.lock().clone()
    }

    /// Sets these; `None`: any member will do.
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

    /// Whether this node is a witness, as far as it knows.
    pub fn is_witness(&self) -> bool {
        self.witness_mark().exists()
    }

    /// Notes whether this node is a witness. Without the note it only stands for election earlier than it should.
    pub fn mark_witness(&self, is_witness: bool) {
        let path = self.witness_mark();
        let outcome = match is_witness {
            true if !path.exists() => std::fs::write(&path, ""),
            false if path.exists() => std::fs::remove_file(&path),
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            tracing::warn!(%error, path = %path.display(), "this node's part in elections is not noted");
        }
    }

    /// How long the cluster's leases are, milliseconds, as far as this node knows.
    pub fn lease_ms(&self) -> u32 {
        noted_lease(&self.dir)
    }

    /// Notes how long they are.
    pub fn note_lease(&self, lease_ms: u32) {
        if self.lease_ms() == lease_ms {
            return;
        }
        if let Err(error) = std::fs::write(lease_mark(&self.dir), format!("{lease_ms}\n")) {
            tracing::warn!(%error, path = %lease_mark(&self.dir).display(), "the length of leases is not noted");
        }
    }

    /// Gives the identity up, at once and durably: from now on the node is in no cluster, also after a crash.
    pub fn renounce(&self) -> Result<(), StateDirError> {
        let (path, given_up) = (self.identity_dir(), self.given_up_dir());
        remove(&given_up)?;
        match std::fs::rename(&path, &given_up) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            outcome => outcome.map_err(failed("give up", &path))?,
        }
        fsutil::sync_dir(&self.dir).map_err(failed("make durable", &self.dir))
    }

    /// Removes everything of the cluster.
    pub fn forget(&self) -> Result<(), StateDirError> {
        self.renounce()?;
        remove(&self.given_up_dir())?;
        remove(&self.log_dir())?;
        remove(&self.job_archive_dir())?;
        for mark in [armed_mark(&self.dir), exemption_mark(&self.dir)] {
            match std::fs::remove_file(&mark) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed("remove", &mark)(error)),
                _ => {}
            }
        }
        self.keep_api_certificate(None)?;
        self.keyring.clear().map_err(failed("remove", &Keyring::path(&self.dir)))?;
        self.set_bootstrap_peers(None)?;
        self.mark_witness(false);
        self.note_lease(model::LEASE_MS);
        Ok(())
    }
}

/// A file in a node's state directory that says that the node may be armed.
pub(crate) fn armed_mark(state_dir: &Path) -> PathBuf {
    state_dir.join("armed")
}

/// A file in a node's state directory with what the node knows of its exemption from the lease.
pub(crate) fn exemption_mark(state_dir: &Path) -> PathBuf {
    state_dir.join("exemption")
}

/// Locks a folder that two daemons may not share.
pub fn lock(dir: &Path) -> Result<File, StateDirError> {
    let path = lock_file(dir);
    match try_lock(&path) {
        Ok(Some(file)) => Ok(file),
        Ok(None) => Err(StateDirError::InUse(dir.to_owned())),
        Err(source) => Err(failed("lock", &path)(source)),
    }
}

/// A directory that root alone can read; one that is there stays as it is.
fn make_private(dir: &Path) -> Result<(), StateDirError> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed("create", dir))
}

fn remove(dir: &Path) -> Result<(), StateDirError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome.map_err(failed("remove", dir)),
    }
}

/// Puts an error of the file system into words.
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

    fn settled(dir: &Path) -> Home {
        let home = Home::open(dir).unwrap();
        std::fs::write(home.make_log_dir().unwrap().join(consensus::FILE_NAME), "log").unwrap();
        home.mark_witness(true);
        home.settle(&identity()).unwrap();
        home
    }

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn what_is_kept_is_for_root_alone() {
        let dir = tempfile::tempdir().unwrap();
        let home = settled(&dir.path().join("a/state"));
        for path in [home.dir.clone(), home.log_dir(), home.identity_dir()] {
            assert_eq!(mode(&path), 0o700, "{}", path.display());
        }
    }

    #[test]
    fn two_daemons_do_not_share_it() {
        let dir = tempfile::tempdir().unwrap();
        let first = Home::open(dir.path()).unwrap();
        assert!(matches!(Home::open(dir.path()), Err(StateDirError::InUse(path)) if path == dir.path()));
        drop(first);
        Home::open(dir.path()).unwrap();
    }

    #[test]
    fn who_has_renounced_is_out_whatever_was_left_behind() {
        let dir = tempfile::tempdir().unwrap();
        let home = settled(dir.path());
        assert!(home.identity().unwrap().is_some());
        home.renounce().unwrap();
        // A crash here.
        assert!(home.identity().unwrap().is_none());
        home.renounce().unwrap();
        home.settle(&identity()).unwrap();
        home.renounce().unwrap();
        home.forget().unwrap();
        home.forget().unwrap();
        let left: Vec<_> = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["lock"]);
    }

    #[test]
    fn a_member_without_its_log_is_not_started() {
        let dir = tempfile::tempdir().unwrap();
        let home = settled(dir.path());
        std::fs::write(home.log_dir().join(consensus::FILE_NAME), "").unwrap();
        assert!(matches!(home.identity(), Err(StateDirError::LogMissing(_))));
        std::fs::remove_dir_all(home.log_dir()).unwrap();
        let error = home.identity().unwrap_err().to_string();
        assert!(error.contains(&home.log_dir().display().to_string()), "{error}");
    }
}
