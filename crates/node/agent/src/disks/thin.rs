//! New disks that share the blocks of a capture or of an unpacked image (protocol, C19).

use std::path::{Path, PathBuf};

use mirror::backing::ThinTarget;
use model::pool::{FILES_DIRECTORY, Pool};
use model::{DiskId, State};
use protocol::Failure;
use protocol::agent::{CaptureRef, CaptureSource, DiskRef};

use super::operations::own_replica;
use super::{Disks, MIB};
use crate::to_failure;

/// The directory of unpacked images, beside the disks that share their blocks. No instance can have this name.
const IMAGES_DIRECTORY: &str = ".images";

/// Where a new disk is on this node.
pub(crate) struct Place {
    pub file: PathBuf,
    /// The directory of unpacked images on the same file system.
    pub images: PathBuf,
}

impl Disks {
    /// Fails for a disk that an instance has, so that a late RPC overwrites nothing.
    pub(crate) async fn place_of_new(&self, state: &State, disk: &DiskRef) -> Result<Place, Failure> {
        let id = disk.disk.id;
        if state.instances.values().flat_map(|instance| &instance.disks).any(|other| other.id == id) {
            return Err(Failure::failed(format!("disk {} of instance {} is in use", disk.index, disk.instance)));
        }
        let (file, directory) = match &disk.disk.mirror {
            Some(mirror) => {
                let (replica, _) = own_replica(&*self.replica_manager()?, disk, mirror)?;
                let root = self.root_of(disk).await.map_err(Failure::failed)?;
                (root.join(format!("{id}/{replica}.data")), root)
            }
            None => (self.expose_as_file(disk, None).await?, PathBuf::from(&disk.file_storage_dir)),
        };
        Ok(Place { file, images: directory.join(IMAGES_DIRECTORY) })
    }

    /// Returns the directories in which a pool may have unpacked images.
    pub(crate) fn image_directories(&self, pool: &Pool) -> Vec<PathBuf> {
        let files = pool.own_directory().map(|own| Path::new(&own).join(FILES_DIRECTORY));
        let files = files.or_else(|| pool.location().filter(|_| pool.id == model::PoolId::FILES).map(PathBuf::from));
        files.into_iter().chain([self.replica_root(pool)]).map(|directory| directory.join(IMAGES_DIRECTORY)).collect()
    }

    /// See [`protocol::agent::Call::CheckReflinks`].
    pub(crate) async fn check_reflinks(&self, state: &State, disk: &DiskRef) -> Result<(), Failure> {
        ThinTarget::open(self.place_of_new(state, disk).await?.file).await.map(drop).map_err(to_failure)
    }

    /// See [`protocol::agent::Call::LinkCapture`].
    pub(crate) async fn link_capture(
        &self,
        state: &State,
        capture: CaptureRef,
        from: DiskId,
        to: &DiskRef,
        done_mib: u64,
    ) -> Result<u64, Failure> {
        let (target, offset) = (self.place_of_new(state, to).await?.file, done_mib.saturating_mul(MIB));
        let done = match capture {
            CaptureRef::Snapshot(id) => {
                self.replica_manager()?.link_snapshot(from, id, target, offset).await.map_err(to_failure)?
            }
            CaptureRef::Local(id) => {
                let CaptureSource::File { path } = self.capture_records.source(id, from)? else {
                    return Err(Failure::failed("only QEMU has the disk as it was"));
                };
                let target = ThinTarget::open(target).await.map_err(to_failure)?;
                target.link_file(path.as_ref(), offset).await.map_err(to_failure)?
            }
        };
        Ok(done / MIB)
    }
}
