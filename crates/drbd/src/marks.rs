//! What a node writes down about its replica of a disk, beside what DRBD knows: small files that outlive a loss of power.

use std::fs;
use std::path::{Path, PathBuf};

use fsutil::{Durability, atomic_write};
use model::{DiskId, ReplicaId, Version};

use super::Place;
use super::resource::Resource;
use mirror::keeper::KeeperError;

/// What is written down of a replica that was noted, and of one that DRBD knows.
pub(super) const NEW: &str = "new\n";
pub(super) const MADE: &str = "made\n";
/// A mark that writes were answered here without the other node and without the log.
pub(super) const ALONE: &str = "alone";
/// The version since which writes were answered here without the other node. Where that was promoted by force with an older
/// one, they are no part of the disk's history.
pub(super) const LAST: &str = "last";
/// A mark that this node was made primary by the log, and not seen equal to the other one as a secondary since. What it has
/// beyond the other's history, and [`ALONE`] and [`LAST`] don't speak for, was never answered.
pub(super) const SERVED: &str = "served";
/// DRBD has found a split brain; this replica's generation identifiers at that moment.
pub(super) const SPLIT: &str = "split";

pub(super) fn noted_version(place: &Place, disk: DiskId, replica: ReplicaId) -> Option<Version> {
    let text = fs::read_to_string(place.file(disk, replica, LAST)).ok()?;
    let (n, v) = text.trim().split_once('.')?;
    Some(Version { n: n.parse().ok()?, v: v.parse().ok()? })
}

impl Place {
    pub(super) fn file(&self, disk: DiskId, replica: ReplicaId, kind: &str) -> PathBuf {
        self.folder.join(disk.to_string()).join(format!("{replica}.{kind}"))
    }
}

/// Writes a small file, durably, as a whole.
pub(super) fn write(path: &Path, text: &str) -> std::io::Result<()> {
    atomic_write(path, text, 0o644, Durability::Durable)
}

/// Notes a new replica, and where its data are.
pub(super) fn note_new(place: &Place, disk: DiskId, replica: ReplicaId, device: &Path) -> Result<(), KeeperError> {
    let mark = place.file(disk, replica, "drbd");
    let failed = |source| KeeperError::Folder { attempt: "write", path: mark.clone(), source };
    let link = place.file(disk, replica, "data");
    let make = || {
        fs::create_dir_all(link.parent().unwrap_or(&place.folder))?;
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(device, &link)?;
        write(&mark, NEW)
    };
    make().map_err(failed)
}

/// Whether it was noted and not forgotten.
pub(super) fn is_noted(place: &Place, disk: DiskId, replica: ReplicaId) -> bool {
    place.file(disk, replica, "drbd").exists()
}

/// The block device of a replica.
pub(super) fn device_of(place: &Place, disk: DiskId, replica: ReplicaId) -> Option<PathBuf> {
    fs::read_link(place.file(disk, replica, "data")).ok()
}

/// Takes a disk from the kernel and forgets that it was here.
pub(super) async fn forget(place: &Place, disk: DiskId, replica: ReplicaId) -> Result<(), KeeperError> {
    let resource = Resource::new(&place.run_dir, disk);
    resource.down().await.map_err(|why| KeeperError::Drbd { disk, why })?;
    resource.forget();
    remove(place, disk, replica, &["drbd", ALONE, LAST, SERVED, SPLIT, "data"])?;
    // The other kind of replicas may have something there.
    let _ = fs::remove_dir(place.folder.join(disk.to_string()));
    Ok(())
}

/// Removes marks, as far as they are there.
pub(super) fn remove(place: &Place, disk: DiskId, replica: ReplicaId, kinds: &[&str]) -> Result<(), KeeperError> {
    for kind in kinds {
        let path = place.file(disk, replica, kind);
        match fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                return Err(KeeperError::Folder { attempt: "remove", path, source });
            }
            _ => {}
        }
    }
    Ok(())
}

/// From now on what only this replica has counts as never answered.
pub(super) fn give_up(place: &Place, disk: DiskId, replica: ReplicaId) -> Result<(), KeeperError> {
    let path = place.file(disk, replica, SERVED);
    write(&path, "").map_err(|source| KeeperError::Folder { attempt: "write", path, source })?;
    remove(place, disk, replica, &[ALONE, LAST])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marks_have_their_frozen_names_and_contents() {
        let current = serde_json::json!({
            "suffixes": {"alone": ALONE, "last": LAST, "served": SERVED, "split": SPLIT},
            "content of .drbd": {"new": NEW, "made": MADE},
            "content of .last at version 3 of incarnation 2": Version { n: 2, v: 3 }.to_string(),
        });
        frozen::assert_listing_is_kept("mirror/drbd-marks.json", &current);
    }
}
