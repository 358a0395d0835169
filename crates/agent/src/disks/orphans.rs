//! Lists the replicas stored on this node, regardless of the state, and removes orphaned ones.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use model::{DiskId, ReplicaId};
use protocol::Failure;
use protocol::agent::StoredReplica;

use super::Disks;
use crate::{blocking, to_failure};

impl Disks {
    pub(crate) async fn stored_replicas(&self, volumes: &str) -> Result<Vec<StoredReplica>, Failure> {
        let directory = self.config.replicas();
        let failed = |error: io::Error| Failure::failed(format!("{}: {error}", self.config.replicas().display()));
        let files = blocking(move || in_directory(&directory)).await;
        let mut found = files.map_err(failed)?;
        if !volumes.is_empty() {
            // A reinstalled node may have kept its volume group.
            for (name, bytes) in storage::lvm::replicas(volumes.as_ref()).await.map_err(to_failure)? {
                let Some(replica) = replica_of(name.as_ref()) else { continue };
                let (disk, path) = (found.get(&replica).and_then(|it| it.disk), format!("{volumes}/{name}"));
                found.insert(replica, StoredReplica { replica, disk, path, size_mib: bytes >> 20 });
            }
        }
        Ok(found.into_values().collect())
    }

    pub(crate) async fn remove_orphan(&self, orphan: &StoredReplica) -> Result<(), Failure> {
        let (manager, replica) = (self.replica_manager()?, orphan.replica);
        let state = manager.barrier_state().await;
        let state = state.ok_or_else(|| Failure::failed("the Raft log can't be reached"))?;
        let mut mirrors = state.instances.values().flat_map(|it| &it.disks).filter_map(|disk| disk.mirror.as_ref());
        if mirrors.any(|mirror| mirror.replicas.contains_key(&replica)) {
            return Err(Failure::failed(format!("replica {replica} belongs to an instance, and was not deleted")));
        }
        if let Some(disk) = orphan.disk {
            manager.remove(disk, replica).await.map_err(to_failure)?;
        }
        let (path, volume) = (Path::new(&orphan.path), format!("{replica}.replica"));
        match path.parent().filter(|_| path.ends_with(&volume)) {
            Some(group) => storage::lvm::remove_replica(group, &volume).await.map_err(to_failure),
            None => Ok(()),
        }
    }
}

fn replica_of(file: &Path) -> Option<ReplicaId> {
    file.file_stem()?.to_str()?.parse().ok().map(ReplicaId)
}

/// Finds `<disk>/<replica>.data`: a file, or a link to a logical volume.
fn in_directory(directory: &Path) -> io::Result<BTreeMap<ReplicaId, StoredReplica>> {
    let mut found = BTreeMap::new();
    for directory in entries(directory)? {
        let Some(disk) = directory.file_name().and_then(|name| name.to_str()?.parse().ok()).map(DiskId) else {
            continue;
        };
        for data in entries(&directory)?.into_iter().filter(|file| file.extension().is_some_and(|it| it == "data")) {
            let Some(replica) = replica_of(&data) else { continue };
            let size_mib = data.metadata().map_or(0, |file| file.len() >> 20);
            let path = data.read_link().unwrap_or(data).display().to_string();
            found.insert(replica, StoredReplica { replica, disk: Some(disk), path, size_mib });
        }
    }
    Ok(found)
}

/// Lists a directory; a missing one counts as empty.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match std::fs::read_dir(directory) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
