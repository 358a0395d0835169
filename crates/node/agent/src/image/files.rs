//! The library's directory on this node.
//!
//! A file has its final name, its SHA-256, only once it is complete and durable. It is stored before the catalogue lists
//! it, and after a restart the replicated state may lag. So the directory records the newest job that any of its files
//! may be from, and nothing is deleted until the state shows the outcome of all jobs up to that one.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fsutil::{Durability, atomic_write};
use model::image::{Image, is_sha256};
use model::{Job, JobId, State};
use parking_lot::Mutex;
use protocol::op::OpId;

/// The file with the number of the newest job that a file may be from.
const LAST_JOB: &str = "last-job";
/// The prefix of incomplete files.
const PARTIAL: &str = "partial-";

/// The library's directory. Its methods block.
#[derive(Clone)]
pub(super) struct Files {
    dir: PathBuf,
    /// Serializes storing and deleting.
    lock: Arc<Mutex<()>>,
}

/// An incomplete file, which is deleted when this is dropped.
pub(super) struct Partial {
    pub file: File,
    pub id: uuid::Uuid,
    path: PathBuf,
}

impl Partial {
    /// Creates one in a directory.
    pub fn create(dir: &Path) -> io::Result<Self> {
        let id = uuid::Uuid::new_v4();
        let path = dir.join(format!("{PARTIAL}{id}"));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(Self { file, id, path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        // Fails if it was stored. Anything else is removed at the daemon's next start.
        let _ = fs::remove_file(&self.path);
    }
}

impl Files {
    /// Opens the directory, which need not exist, and deletes the incomplete files of an earlier daemon.
    pub fn open(state_dir: &Path) -> Self {
        let files = Self { dir: crate::state_dir::library_dir(state_dir), lock: Arc::default() };
        for name in files.names().filter(|name| name.starts_with(PARTIAL)) {
            files.delete(&name);
        }
        files
    }

    /// Creates the directory if necessary, and returns it.
    pub(super) fn create_dir(&self) -> io::Result<&Path> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        Ok(&self.dir)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    fn names(&self) -> impl Iterator<Item = String> + use<> {
        fs::read_dir(&self.dir).into_iter().flatten().flatten().filter_map(|it| it.file_name().into_string().ok())
    }

    fn delete(&self, name: &str) {
        if let Err(error) = fs::remove_file(self.dir.join(name)) {
            tracing::warn!(name, %error, "cannot delete a file of the image library");
        }
    }

    /// Opens the file with this SHA-256.
    pub(super) fn read(&self, sha256: &str) -> io::Result<File> {
        if is_sha256(sha256) { File::open(self.dir.join(sha256)) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Returns the path of an image, if this node has a file of the right length.
    pub fn find(&self, image: &Image) -> Option<PathBuf> {
        let path = self.dir.join(&image.sha256);
        path.metadata().is_ok_and(|it| it.len() == image.file_size).then_some(path)
    }

    /// Returns the names of the catalogue's images that this node has.
    pub fn held(&self, state: &State) -> Vec<String> {
        state.images.iter().filter(|(_, image)| self.find(image).is_some()).map(|(name, _)| name.clone()).collect()
    }

    /// Creates an incomplete file.
    pub(super) fn begin(&self) -> io::Result<Partial> {
        Partial::create(self.create_dir()?)
    }

    /// Gives an incomplete file a second name, so that it outlasts its first owner.
    pub(super) fn link(&self, existing: uuid::Uuid) -> io::Result<Partial> {
        let (from, id) = (self.partial_path(existing), uuid::Uuid::new_v4());
        let (file, path) = (File::open(&from)?, self.partial_path(id));
        fs::hard_link(from, &path)?;
        Ok(Partial { file, id, path })
    }

    /// Returns the file that a job's path names, which may be an upload.
    pub(super) fn local_path(&self, path: &str) -> PathBuf {
        protocol::op::upload_id(path).map_or_else(|| path.into(), |id| self.partial_path(id))
    }

    fn partial_path(&self, id: uuid::Uuid) -> PathBuf {
        self.dir.join(format!("{PARTIAL}{id}"))
    }

    fn last_job(&self) -> u64 {
        fs::read_to_string(self.dir.join(LAST_JOB)).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }

    /// Protects the files from deletion until the outcome of a job is known.
    pub(super) fn keep_for(&self, job: JobId) -> io::Result<()> {
        let _lock = self.lock.lock();
        if self.last_job() >= job.0 {
            return Ok(());
        }
        atomic_write(&self.create_dir()?.join(LAST_JOB), format!("{job}\n"), 0o600, Durability::Durable)
    }

    /// Gives a complete file its name. The catalogue lists it at the latest when `job` has ended, or never.
    pub(super) fn store(&self, partial: &Partial, sha256: &str, job: JobId) -> io::Result<()> {
        partial.file.sync_all()?;
        self.keep_for(job)?;
        let _lock = self.lock.lock();
        fs::rename(&partial.path, self.dir.join(sha256))?;
        fsutil::sync_dir(&self.dir)
    }

    /// Deletes the files that the catalogue does not list, unless a job may still add them.
    pub(super) fn delete_unlisted(&self, state: &State) {
        let _lock = self.lock.lock();
        let listed: BTreeSet<&str> = state.images.values().map(|image| image.sha256.as_str()).collect();
        let unlisted: Vec<String> = self.names().filter(|it| is_sha256(it) && !listed.contains(it.as_str())).collect();
        if unlisted.is_empty() {
            return;
        }
        let last_job = self.last_job();
        let may_add = |job: &Job| {
            job.id.0 <= last_job && job.ops.iter().any(|op| !op.status.is_final() && OpId::ImageAdd.matches(&op.input))
        };
        if state.last_job >= last_job && !state.jobs.values().any(|job| !job.status.is_final() && may_add(job)) {
            unlisted.iter().for_each(|name| self.delete(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use model::image::ImageFormat;
    use model::testing::{cluster_of, run};
    use model::{Command, NewJob, Timestamp};

    use super::*;

    #[test]
    fn a_file_is_deleted_only_when_no_job_can_add_it_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::open(dir.path());
        let image =
            Image { sha256: "0f".repeat(32), file_size: 0, size: 0, format: ImageFormat::Iso, ctime: Timestamp(0) };
        files.store(&files.begin().unwrap(), &image.sha256, JobId(1)).unwrap();
        let survives = |state: &State| {
            Files::open(dir.path()).delete_unlisted(state);
            files.find(&image).is_some()
        };

        let mut state = cluster_of("c");
        assert!(survives(&state), "the state is older than the job");
        let ops = vec![(serde_json::json!({"OP_ID": "OP_IMAGE_ADD"}), String::new())];
        let job = NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
        run(&mut state, vec![Command::SubmitJob(job)]).unwrap();
        assert!(survives(&state), "the job has not ended");
        let add = Command::AddImage { name: "cd".into(), image: image.clone() };
        run(&mut state, vec![add, Command::CancelJob { job: JobId(1) }]).unwrap();
        assert!(survives(&state), "it is listed");
        run(&mut state, vec![Command::RemoveImage { name: "cd".into() }]).unwrap();
        assert!(!survives(&state));
    }

    #[test]
    fn incomplete_files_do_not_outlive_their_task_or_the_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::open(dir.path());
        drop(files.begin().unwrap());
        assert_eq!(files.names().count(), 0);
        std::mem::forget(files.begin().unwrap());
        assert_eq!(files.names().count(), 1);
        assert_eq!(Files::open(dir.path()).names().count(), 0);
    }
}
