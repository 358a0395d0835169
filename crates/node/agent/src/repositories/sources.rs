//! Serves the backups that this node's replicas are being filled from (protocol, section 22).
//!
//! Every node with a replica runs a worker, so that a takeover need not wait for the repository's index. A worker exits
//! in an outage, which the disk process takes for a reason to wait. The next one has the target's current credentials.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{Appliance, ErrorKind, Serve};
use model::backup::Repository;
use model::{DiskId, State};
use protocol::Failure;

use super::Access;
use crate::member::Member;
use crate::member::reconcile::{Backoff, reconcile};
use crate::to_failure;

const MIN_RESTART_DELAY: Duration = Duration::from_millis(250);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(5);
/// Delay after a refused login, unless the target is changed. To repeat it sooner could get this node banned.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(300);

#[derive(Clone, PartialEq)]
struct Source {
    map: DiskId,
    backup: String,
    /// A change of the target replaces the worker.
    repository: Repository,
}

/// Runs while this node is a member.
pub(crate) async fn serve(member: &Arc<Member>, run_dir: &Path) {
    let start = |source: Source| keep_serving(Arc::clone(member), ::disks::source_socket(run_dir, source.map), source);
    reconcile(member, |state| wanted(state, &member.name()), start).await;
}

fn wanted(state: &State, node: &str) -> Vec<Source> {
    let sources = state.backups.fills.iter().filter_map(|(id, fill)| {
        let map = state.instances.get(id).filter(|instance| !instance.is_filled())?.fill_map()?;
        map.mirror.as_ref()?.replica_on(state.node_by_name(node)?.0)?;
        let repository = state.backup_target(&fill.target).ok()?.repository.clone();
        Some(Source { map: map.id, backup: fill.backup.clone(), repository })
    });
    sources.collect()
}

async fn keep_serving(member: Arc<Member>, socket: PathBuf, source: Source) {
    let (mut backoff, mut logged) = (Backoff::new(MIN_RESTART_DELAY, MAX_RESTART_DELAY), None);
    loop {
        let began = Instant::now();
        let (why, delay) = match run_worker(&member, &socket, &source).await {
            Ok(error) if error.kind == ErrorKind::Login => (error.message, LOGIN_RETRY_DELAY),
            Ok(error) => (error.message, backoff.failed(began.elapsed())),
            Err(failure) => (failure.text, backoff.failed(began.elapsed())),
        };
        if logged.as_ref() != Some(&why) {
            tracing::warn!(backup = source.backup, why, "cannot read the backup that an instance is restored from");
        }
        logged = Some(why);
        tokio::time::sleep(delay).await;
    }
}

/// Runs one worker, and returns why it has ended.
async fn run_worker(member: &Member, socket: &Path, source: &Source) -> Result<backup::Error, Failure> {
    let directory = socket.parent().unwrap_or(socket);
    // It may have the socket of a worker that was killed.
    let _ = tokio::fs::remove_dir_all(directory).await;
    tokio::fs::create_dir_all(directory).await.map_err(to_failure)?;
    let own = tokio::fs::metadata(directory).await.map_err(to_failure)?;
    let failure_note = directory.join("failure");
    let appliance = Some(Appliance { owner: (own.uid(), own.gid()), failure_note: failure_note.clone() });
    let serve = Serve { backup: source.backup.clone(), socket: socket.to_owned(), files: None, guest: None, appliance };
    let access = Access::new(member, &source.repository)?;
    let mut task = access.runner.start(&access.target, serve).map_err(|error| access.failure(&error))?;
    if let Err(error) = task.wait().await {
        return Ok(error);
    }
    let mut progress = task.progress();
    while progress.changed().await.is_ok() {}
    let note = tokio::fs::read_to_string(failure_note).await;
    Err(Failure::failed(note.unwrap_or_else(|_| "the backup process has died".into())))
}
