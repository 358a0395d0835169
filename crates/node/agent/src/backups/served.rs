//! Backups that a worker serves read-only: as files on this node, or over NBD to a guest.
//!
//! Each has a directory below the run directory. Nothing of this is in the replicated state, and it all ends with the
//! daemon.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::{Guest, Serve, Task};
use hypervisor::{Event, EventKind};
use model::RunId;
use model::backup::Repository;
use parking_lot::Mutex;
use protocol::Failure;
use tokio::sync::broadcast::{self, error::RecvError};

use super::{Access, Repositories};
use crate::hypervisors::run_number;
use crate::member::Member;

/// Each worker has a cache, so their number is limited.
const MAX_SERVED: usize = 8;
/// How many digits of a backup's ID name its directory.
const DIRECTORY_DIGITS: usize = 12;
const SOCKET: &str = "nbd";

/// What a worker serves.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    /// The files of the backup with this ID.
    Mounted(String),
    Attached(RunId),
}

struct Worker {
    task: Task<Vec<PathBuf>>,
    paths: Vec<String>,
}

impl Worker {
    fn is_alive(&self) -> bool {
        self.task.progress().has_changed().is_ok()
    }
}

/// The workers of this node.
#[derive(Default)]
pub(super) struct Served {
    workers: Mutex<BTreeMap<Use, Worker>>,
    /// Held while a worker starts, which may take long. Stopping one does not wait for it.
    starting: tokio::sync::Mutex<()>,
}

impl Repositories {
    /// See [`protocol::agent::Call::MountBackup`].
    pub(crate) async fn mount_backup(
        &self,
        member: &Member,
        repository: &Repository,
        backup: String,
    ) -> Result<Vec<String>, Failure> {
        if backup.len() != 64 || !backup.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(Failure::failed("the backup's ID is malformed"));
        }
        let (served, key) = (&self.served, Use::Mounted(backup.clone()));
        let _starting = served.starting.lock().await;
        let mounted = served.workers.lock().get(&key).filter(|it| it.is_alive()).map(|it| it.paths.clone());
        match mounted {
            Some(paths) => Ok(paths),
            None => self.serve(member, key, repository, backup, None).await,
        }
    }

    /// See [`protocol::agent::Call::AttachBackup`].
    pub(crate) async fn attach_backup(
        self: &Arc<Self>,
        member: &Member,
        repository: &Repository,
        backup: String,
        disks: &[String],
        run: RunId,
    ) -> Result<(), Failure> {
        let key = Use::Attached(run);
        let _starting = self.served.starting.lock().await;
        self.detach_backup(run).await?;
        let guest = Guest { run, pid: self.hypervisors.pid_of(run).await?, owner: self.config.qemu_user };
        self.serve(member, key.clone(), repository, backup.clone(), Some(guest)).await?;
        let socket = self.served_directory(&key).join(SOCKET);
        let events = self.hypervisors.driver_of(run).await?.events();
        if let Err(failure) = self.guests.plug_backup(run, backup, &socket, disks).await {
            if let Err(cause) = self.detach_backup(run).await {
                tracing::warn!(%run, %cause, "a backup is partly attached, so the guest can't migrate");
            }
            return Err(failure);
        }
        let (repositories, mut views) = (Arc::clone(self), member.log.watch());
        tokio::spawn(async move {
            tokio::select! {
                _ = views.wait_for(|view| view.state.instances.values().all(|it| it.run != Some(run))) => {}
                // The disks have the UUIDs of the guest's own, so it could boot from them. Unplugging needs its help.
                () = wait_for_reset(events, run) => {}
            }
            repositories.stop_serving(&key).await;
        });
        Ok(())
    }

    /// Starts a worker, and returns the paths of its files.
    async fn serve(
        &self,
        member: &Member,
        key: Use,
        repository: &Repository,
        backup: String,
        guest: Option<Guest>,
    ) -> Result<Vec<String>, Failure> {
        let (access, served) = (Access::new(member, repository)?, &self.served);
        self.stop_serving(&key).await;
        if served.workers.lock().values().filter(|worker| worker.is_alive()).count() >= MAX_SERVED {
            return Err(Failure::failed(format!(
                "node '{}' serves {MAX_SERVED} backups already; end one with 'cardume backup unmount' or 'detach'",
                member.name()
            )));
        }
        let directory = self.served_directory(&key);
        // QEMU's user must reach its socket. The socket and the files have their own permissions.
        DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(&directory)
            .map_err(|error| Failure::failed(format!("cannot create {}: {error}", directory.display())))?;
        let files = guest.is_none().then(|| directory.clone());
        let serve = Serve { backup, socket: directory.join(SOCKET), files, guest, appliance: None };
        let started = async {
            let mut task = access.runner.start(&access.target, serve)?;
            let paths = task.wait().await?.iter().map(|path| path.display().to_string()).collect();
            Ok(Worker { task, paths })
        };
        match started.await {
            Ok(worker) => {
                let paths = worker.paths.clone();
                served.workers.lock().insert(key, worker);
                Ok(paths)
            }
            Err(error) => {
                remove_directory(&directory).await;
                Err(access.failure(&error))
            }
        }
    }

    /// See [`protocol::agent::Call::UnmountBackups`].
    pub(crate) async fn unmount_backups(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        let named = |key: &Use| match key {
            Use::Mounted(id) if id.starts_with(prefix) => Some(id.clone()),
            _ => None,
        };
        let ids: Vec<_> = self.served.workers.lock().keys().filter_map(named).collect();
        for id in &ids {
            self.stop_serving(&Use::Mounted(id.clone())).await;
        }
        Ok(ids)
    }

    /// See [`protocol::agent::Call::DetachBackup`]. If the guest keeps a disk, so does the worker.
    pub(crate) async fn detach_backup(&self, run: RunId) -> Result<bool, Failure> {
        let had_disks = self.guests.unplug_backup(run).await?;
        self.stop_serving(&Use::Attached(run)).await;
        Ok(had_disks)
    }

    async fn stop_serving(&self, key: &Use) {
        let worker = self.served.workers.lock().remove(key);
        if let Some(worker) = worker {
            worker.task.cancel().await;
        }
        remove_directory(&self.served_directory(key)).await;
    }

    fn served_directory(&self, key: &Use) -> PathBuf {
        self.config.run_dir.join("backup").join(match key {
            Use::Mounted(id) => id.chars().take(DIRECTORY_DIGITS).collect(),
            Use::Attached(run) => format!("run-{run}"),
        })
    }
}

async fn wait_for_reset(mut events: broadcast::Receiver<Event>, run: RunId) {
    loop {
        match events.recv().await {
            Ok(event) if matches!(event.kind, EventKind::Reset { .. }) && run_number(&event.run) == Some(run) => return,
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

/// Removes a worker's directory, with the mounts that a killed worker has left. What remains is harmless.
async fn remove_directory(directory: &Path) {
    let _ = tokio::fs::remove_file(directory.join(SOCKET)).await;
    let Ok(mut entries) = tokio::fs::read_dir(directory).await else { return };
    while let Ok(Some(entry)) = entries.next_entry().await {
        if let Err(error) = disk_fuse::clear(&entry.path()).await {
            tracing::warn!(error = crate::chain(&error), "cannot remove the FUSE mount of a backup");
        }
        let _ = tokio::fs::remove_dir(entry.path()).await;
    }
    let _ = tokio::fs::remove_dir(directory).await;
}
