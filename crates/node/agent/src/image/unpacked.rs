//! Raw copies of the library's images, in the pools that have reflinks. New disks share their blocks (protocol, C19).
//!
//! A copy is made when the first disk needs it, and has its final name, the image's SHA-256, only once it is complete and
//! durable. No disk depends on it, so it may be deleted at any time.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use images::{Progress, Target};
use mirror::backing::ThinTarget;
use model::image::is_sha256;
use protocol::Failure;
use protocol::agent::DiskRef;
use protocol::op::ImageSource;

use super::Worker;
use super::files::Partial;
use super::tasks::Task;
use crate::disks::MIB;
use crate::{blocking, mounts, to_failure};

/// The images of which the pools may have a copy, by SHA-256. It saves reading every pool every second.
#[derive(Default)]
pub(super) struct Copies {
    /// `None` until all pools have been swept.
    possible: Option<BTreeSet<String>>,
}

impl Copies {
    /// An image can be added, used and removed between two looks at the catalogue, so each copy is recorded here.
    fn add(&mut self, sha256: &str) {
        if let Some(possible) = &mut self.possible {
            possible.insert(sha256.to_owned());
        }
    }

    fn are_all_in(&self, listed: &BTreeSet<String>) -> bool {
        self.possible.as_ref().is_some_and(|possible| possible.is_subset(listed))
    }
}

impl Task {
    /// See [`protocol::agent::ImageTask::Link`].
    pub async fn link(&self, name: &str, sha256: &str, disk: &DiskRef) -> Result<(), Failure> {
        if !is_sha256(sha256) {
            return Err(Failure::failed(format!("{sha256:?} is not a SHA-256")));
        }
        let place = self.worker.library.disks.place_of_new(&self.worker.log.state(), disk).await?;
        let (target, raw) = (ThinTarget::open(place.file).await.map_err(to_failure)?, place.images.join(sha256));
        let size = match length(&raw).await {
            Some(size) => size,
            None => self.unpack(&ImageSource::Library { name: name.to_owned() }, &place.images, sha256).await?,
        };
        let mut done = 0;
        while done < size {
            self.reporter.report("linking", done, Some(size));
            done = target.link_file(&raw, done).await.map_err(to_failure)?;
        }
        Ok(())
    }

    /// Creates an image's copy in a directory, and returns its length.
    async fn unpack(&self, source: &ImageSource, directory: &Path, sha256: &str) -> Result<u64, Failure> {
        let (mut copies, raw) = (self.worker.library.unpacked.lock().await, directory.join(sha256));
        if let Some(size) = length(&raw).await {
            return Ok(size);
        }
        copies.add(sha256);
        let (image, failed) = (self.opened(source).await?, |error: io::Error| self.io_failure(source, error));
        let (size, directory) = (image.size().next_multiple_of(MIB), directory.to_owned());
        let create = move || {
            DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            let partial = Partial::create(&directory)?;
            partial.file.set_len(size).map(|()| partial)
        };
        let partial = blocking(create).await.map_err(failed)?;
        let progress = |progress: Progress| self.on_progress(progress);
        let written = image.write_to(Target::File { path: partial.path().to_owned(), zeroed: true }, &progress).await;
        written.map_err(|error| self.image_failure(source, error))?;
        blocking(move || fs::rename(partial.path(), raw)).await.map_err(failed)?;
        Ok(size)
    }
}

async fn length(file: &Path) -> Option<u64> {
    let file = file.to_owned();
    blocking(move || file.metadata().ok().map(|found| found.len())).await
}

/// Deletes the copies of all images but those `listed`, and what a crash has left.
pub(super) async fn delete_unlisted(worker: &Worker, listed: BTreeSet<String>) {
    let Ok(mut copies) = worker.library.unpacked.try_lock() else { return };
    if copies.are_all_in(&listed) {
        return;
    }
    let (state, disks, mut is_complete) = (worker.log.state(), &worker.library.disks, true);
    let mut pools = state.all_pools();
    pools.retain(|pool| pool.ceph_pool().is_none() && state.nodes_with_pool(pool).contains(&worker.node));
    for pool in pools {
        is_complete &= crate::disks::pools::check_mounted(&pool).await.is_ok();
        for directory in disks.image_directories(&pool) {
            let listed = listed.clone();
            let sweep = move |directory: &Path| {
                let mut files = fs::read_dir(directory).into_iter().flatten().flatten();
                files.all(|file| {
                    file.file_name().to_str().is_some_and(|name| listed.contains(name))
                        || fs::remove_file(file.path()).is_ok()
                })
            };
            is_complete &= mounts::probe(&directory, sweep).await == Ok(true);
        }
    }
    copies.possible = is_complete.then_some(listed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_swept_even_if_its_image_was_never_seen_in_the_catalogue() {
        let (none, one) = (BTreeSet::new(), BTreeSet::from(["0f".repeat(32)]));
        assert!(!Copies::default().are_all_in(&one), "an earlier daemon may have left any copy");
        let mut copies = Copies { possible: Some(none.clone()) };
        assert!(copies.are_all_in(&none));
        copies.add(&"0f".repeat(32));
        assert!(copies.are_all_in(&one));
        assert!(!copies.are_all_in(&none));
    }
}
