//! Files that clients upload. They are incomplete files of the library, so a restart of the daemon deletes them.

use std::io;
use std::time::Duration;

use model::{JobId, JobStatus, State};
use nix::sys::statvfs::fstatvfs;
use protocol::handle::Upload;
use protocol::op::{ImageSource, OpId, UPLOAD_PREFIX};
use protocol::{ErrorCode, Failure};
use tokio::time::Instant;

use super::files::Partial;
use super::{Library, Worker};
use crate::blocking;
use crate::member::Member;

/// Space that an upload leaves free for the Raft log, unless that is more than 5% of the file system.
const RESERVED_BYTES: u64 = 1 << 30;
/// How long an uploaded machine waits for its import after the plan.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(3600);
const IMPORT_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Library {
    /// Creates the file for an upload of `size` bytes.
    pub async fn begin_upload(&self, member: &Member, size: u64) -> Result<Upload, Failure> {
        let files = self.files.clone();
        let created = blocking(move || {
            let partial = files.begin()?;
            allocate(&partial, size)?;
            std::io::Result::Ok((partial.file.try_clone()?, partial))
        });
        let (file, partial) = created.await.map_err(|error| {
            let text = format!("Node '{}' cannot store the upload: {error}. Nothing was changed", member.name());
            Failure::refused(ErrorCode::EnvironmentError, text)
        })?;
        let path = format!("{UPLOAD_PREFIX}{}", partial.id);
        let source = ImageSource::file(member.name(), path, None);
        Ok(Upload { file, source, _owner: Box::new(partial) })
    }
}

impl Worker {
    /// Keeps the upload that the job `plan` has read, until it is imported or abandoned. Returns its new path.
    pub(super) async fn keep_for_import(&self, upload: uuid::Uuid, plan: JobId) -> io::Result<String> {
        let files = self.files().clone();
        let kept = blocking(move || files.link(upload)).await?;
        let path = format!("{UPLOAD_PREFIX}{}", kept.id);
        let (views, named, deadline) = (self.log.watch(), path.clone(), Instant::now() + IMPORT_TIMEOUT);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(IMPORT_POLL_INTERVAL).await;
                let state = views.borrow().state.clone();
                if !is_needed(&state, plan, &named, Instant::now() >= deadline) {
                    break;
                }
            }
            blocking(move || drop(kept)).await;
        });
        Ok(path)
    }
}

/// Returns whether a job needs the upload at `path`, or may still come. A failed import can be repeated.
fn is_needed(state: &State, plan: JobId, path: &str, has_expired: bool) -> bool {
    let later = state.jobs.values().filter(|job| job.id > plan).flat_map(|job| &job.ops);
    let readers =
        later.filter(|op| OpId::InstanceCreate.matches(&op.input) || OpId::ImagePlanImport.matches(&op.input));
    let readers = Vec::from_iter(readers.filter(|op| reads(&op.input, path)));
    // A further plan keeps the file under a path of its own.
    let is_used_up = readers.iter().any(|op| op.status == JobStatus::Success);
    readers.iter().any(|op| !op.status.is_final()) || !(is_used_up || has_expired)
}

fn reads(opcode: &serde_json::Value, path: &str) -> bool {
    let disks = opcode["disks"].as_array().into_iter().flatten().map(|disk| &disk["image"]);
    disks.chain([&opcode["source"]]).any(|image| image["path"] == path)
}

/// Allocates the space at once, so that concurrent uploads can't overfill the file system together.
fn allocate(partial: &Partial, size: u64) -> io::Result<()> {
    let space = fstatvfs(&partial.file)?;
    let reserved = RESERVED_BYTES.min(space.blocks() * space.fragment_size() / 20);
    let usable = (space.blocks_available() * space.fragment_size()).saturating_sub(reserved);
    let Some(length) = i64::try_from(size).ok().filter(|_| size <= usable) else {
        return Err(io::Error::other(format!("it has {} MiB, and {} MiB are free", size >> 20, usable >> 20)));
    };
    Ok(nix::fcntl::posix_fallocate(&partial.file, 0, length)?)
}
