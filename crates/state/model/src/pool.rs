//! Storage pools: where the bytes of a disk are on each of its nodes.
//!
//! The cluster's storage settings are *implicit* pools. They have fixed IDs, and are derived instead of stored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::capabilities::StorageKind;
use crate::names::{NameError, Names};
use crate::{Disk, DiskId, DiskTemplate, Instance, NodeId, PoolId, State, Uuid};

/// The implicit pools and their names.
pub(crate) const IMPLICIT: [(PoolId, &str); 3] =
    [(PoolId::DEFAULT, "default"), (PoolId::FILES, "default-file"), (PoolId::SHARED_FILES, "default-shared")];

impl PoolId {
    /// The cluster's volume group or, without one, the state directory. In a [`Disk`] it stands for the implicit pool
    /// of the disk's template.
    pub const DEFAULT: Self = Self(Uuid::nil());
    /// The cluster's file storage directory.
    pub const FILES: Self = Self(Uuid::from_u128(u128::MAX - 1));
    /// The cluster's shared storage directory.
    pub const SHARED_FILES: Self = Self(Uuid::from_u128(u128::MAX));

    /// Whether the cluster's settings define this pool.
    pub fn is_implicit(&self) -> bool {
        IMPLICIT.iter().any(|(id, _)| id == self)
    }

    /// Returns the pool that this value of [`Disk::pool`] means for a disk of `template`.
    pub fn for_template(self, template: DiskTemplate) -> Self {
        match template.capabilities().storage {
            _ if self != Self::DEFAULT => self,
            Some(StorageKind::Files) => Self::FILES,
            Some(StorageKind::SharedFiles) => Self::SHARED_FILES,
            Some(StorageKind::Replicas | StorageKind::Volumes | StorageKind::Ceph) | None => Self::DEFAULT,
        }
    }
}

impl Default for PoolId {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A storage pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub id: PoolId,
    pub name: String,
    /// Its storage, which has the same name on every server.
    pub storage: PoolStorage,
    /// The servers that do not have it.
    pub excluded: BTreeSet<NodeId>,
    /// The UUIDs of the file systems that servers mount on its directory themselves. The key is the server's name, so
    /// that a drive outlasts a reinstallation.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drives: BTreeMap<String, Uuid>,
}

/// What a pool is made of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolStorage {
    Directory {
        /// Its absolute path.
        path: String,
        /// Whether it is used only while a file system is mounted on it.
        is_mount_point: bool,
    },
    /// The LVM volume group of this name.
    VolumeGroup(String),
    /// The Ceph pool of this name.
    Rbd(String),
    /// The replicas' directory in the node's state directory. Only the default pool can have it.
    StateDirectory,
}

/// A change of pools, or of a disk's pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolChange {
    Add(Pool),
    /// Replaces a pool's settings. Its path or volume group can't change.
    Modify(Pool),
    /// Removes a pool that no disk uses.
    Remove(PoolId),
    /// Sets how the servers reach Ceph. It precedes the first Ceph pool.
    ConnectCeph(Box<crate::ceph::Connection>),
    /// Records that a pool may get replicas of a mirrored disk.
    BeginMove {
        disk: DiskId,
        pool: PoolId,
    },
    /// Records that all replicas of a disk are in one pool, and nothing of them in any other.
    EndMove {
        disk: DiskId,
        pool: PoolId,
    },
}

impl Pool {
    /// Returns the subdirectory that has all files of an added directory pool. It is created only at an administrator's
    /// request, so it is absent while the file system is not mounted, and from a wrong or new drive.
    pub fn own_directory(&self) -> Option<String> {
        let PoolStorage::Directory { path, .. } = &self.storage else { return None };
        (!self.id.is_implicit()).then(|| format!("{path}/cardume-{}", self.id))
    }

    /// Returns its directory, if it is used only while a file system is mounted there.
    pub fn mount_point(&self) -> Option<&str> {
        let PoolStorage::Directory { path, is_mount_point: true } = &self.storage else { return None };
        Some(path)
    }

    /// Returns the name of its volume group, if it is one.
    pub fn volume_group(&self) -> Option<&str> {
        match &self.storage {
            PoolStorage::VolumeGroup(name) => Some(name),
            PoolStorage::Directory { .. } | PoolStorage::Rbd(_) | PoolStorage::StateDirectory => None,
        }
    }

    /// Returns its name in Ceph, if it is there.
    pub fn ceph_pool(&self) -> Option<&str> {
        let PoolStorage::Rbd(name) = &self.storage else { return None };
        Some(name)
    }

    /// Returns its path, volume group or Ceph pool. That of the state directory is known only to the node.
    pub fn location(&self) -> Option<&str> {
        match &self.storage {
            PoolStorage::Directory { path: location, .. }
            | PoolStorage::VolumeGroup(location)
            | PoolStorage::Rbd(location) => Some(location),
            PoolStorage::StateDirectory => None,
        }
    }

    /// Whether it can hold disks of a template. `in_kernel` says whether kernel DRBD replicates mirrored disks.
    pub fn can_hold(&self, template: DiskTemplate, in_kernel: bool) -> bool {
        let has_volumes = self.volume_group().is_some();
        match template.capabilities().storage {
            Some(StorageKind::Ceph) => self.ceph_pool().is_some(),
            _ if self.ceph_pool().is_some() => false,
            _ if self.id.is_implicit() => [PoolId::DEFAULT, PoolId::DEFAULT.for_template(template)].contains(&self.id),
            Some(StorageKind::Replicas) => has_volumes || !in_kernel,
            Some(StorageKind::Volumes) => has_volumes,
            Some(StorageKind::Files) => !has_volumes,
            Some(StorageKind::SharedFiles) | None => false,
        }
    }
}

impl Disk {
    /// Returns its pool, and then the others that may have replicas of it because a move is unfinished.
    pub fn pools(&self) -> impl Iterator<Item = PoolId> {
        std::iter::once(self.pool).chain(self.mirror.iter().flat_map(|mirror| &mirror.moving_to).copied())
    }
}

impl State {
    /// Looks up a pool, which may be implicit.
    pub fn pool(&self, id: PoolId) -> Option<Pool> {
        let Some((_, name)) = IMPLICIT.iter().find(|(implicit, _)| *implicit == id) else {
            return self.pools.get(&id).cloned();
        };
        let cluster = self.cluster.as_ref()?;
        let directory = |path: &String| {
            let is_enabled =
                cluster.disk_templates.iter().any(|template| PoolId::DEFAULT.for_template(*template) == id);
            (is_enabled && !path.is_empty())
                .then(|| PoolStorage::Directory { path: path.clone(), is_mount_point: false })
        };
        let storage = if id == PoolId::FILES {
            directory(&cluster.file_storage_dir)?
        } else if id == PoolId::SHARED_FILES {
            directory(&cluster.shared_file_storage_dir)?
        } else if cluster.volume_group.is_empty() {
            PoolStorage::StateDirectory
        } else {
            PoolStorage::VolumeGroup(cluster.volume_group.clone())
        };
        Some(Pool { id, name: (*name).to_owned(), storage, excluded: BTreeSet::new(), drives: BTreeMap::new() })
    }

    /// Returns the implicit pools, and then the added ones.
    pub fn all_pools(&self) -> Vec<Pool> {
        IMPLICIT.iter().filter_map(|(id, _)| self.pool(*id)).chain(self.pools.values().cloned()).collect()
    }

    /// Returns a pool's name, or its ID if it does not exist.
    pub fn pool_name(&self, id: PoolId) -> String {
        self.pool(id).map_or_else(|| id.to_string(), |pool| pool.name)
    }

    /// Looks up a pool by a name that a user typed.
    pub fn find_pool(&self, typed: &str) -> Result<Pool, NameError> {
        let pools = self.all_pools();
        let names = Names::new("Pool", pools.iter().map(|pool| pool.name.as_str()));
        let name = names.find(typed)?;
        pools.iter().find(|pool| pool.name == name).cloned().ok_or_else(|| names.unknown(typed))
    }

    /// Returns the servers that should have a pool.
    pub fn nodes_with_pool(&self, pool: &Pool) -> Vec<NodeId> {
        let servers = self.nodes.iter().filter(|(id, node)| node.vm_capable && !pool.excluded.contains(id));
        servers.map(|(id, _)| *id).collect()
    }

    /// Returns the instances that may have data in a pool; with `node`, on that node.
    pub fn instances_in_pool(&self, pool: PoolId, node: Option<NodeId>) -> Vec<&Instance> {
        let uses = |instance: &&Instance| {
            node.is_none_or(|node| instance.primary == node || instance.secondaries.contains(&node))
                && instance.disks.iter().flat_map(Disk::pools).any(|id| id.for_template(instance.disk_template) == pool)
        };
        self.instances.values().filter(uses).collect()
    }

    /// Returns the directory with a disk's file, or `/dev/GROUP` for its volumes; empty for a replica in a file.
    pub fn storage_dir(&self, template: DiskTemplate, disk: &Disk) -> String {
        let pool = self.pools.get(&disk.pool);
        if let Some(group) = disk.volume_group.as_deref().or(pool.and_then(Pool::volume_group)) {
            return format!("/dev/{group}");
        }
        match pool.and_then(Pool::own_directory) {
            Some(_) if template.is_mirrored() => String::new(),
            Some(directory) => format!("{directory}/{FILES_DIRECTORY}"),
            None => self.cluster.as_ref().map_or_else(String::new, |cluster| cluster.storage_dir(template)),
        }
    }
}

/// The directory of `file` disks within [`Pool::own_directory`].
pub const FILES_DIRECTORY: &str = "files";
/// The directory of replicas within [`Pool::own_directory`].
pub const REPLICAS_DIRECTORY: &str = "replicas";
