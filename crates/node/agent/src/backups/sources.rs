//! Serves the backups and the files that this node's replicas are being filled from (protocol, section 22).
//!
//! Every node with a replica runs a worker, so that a takeover need not wait for the repository's index. A worker exits
//! in an outage, which the disk process takes for a reason to wait. The next one has the target's current credentials.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{Appliance, ErrorKind, Serve};
use model::backup::Repository;
use model::fill::{FillSource, SourceFiles};
use model::{DiskId, State};
use protocol::Failure;

use super::Access;
use crate::member::Member;
use crate::member::reconcile::{Backoff, reconcile};
use crate::{Readers, blocking, to_failure};

const MIN_RESTART_DELAY: Duration = Duration::from_millis(250);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(5);
/// Delay after a refused login, unless the target is changed. To repeat it sooner could get this node banned.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(300);

#[derive(Clone, PartialEq)]
struct Source {
    map: DiskId,
    content: Content,
}

#[derive(Clone, PartialEq)]
enum Content {
    /// A change of the target replaces the worker.
    Backup { backup: String, repository: Box<Repository> },
    /// With the size of each disk, in bytes.
    Files { source: Box<SourceFiles>, sizes: Vec<u64> },
}

/// Why a worker has ended.
struct Ended {
    why: String,
    is_login_refused: bool,
}

/// Runs while this node is a member.
pub(crate) async fn serve(member: &Arc<Member>, run_dir: &Path) {
    let start = |source: Source| keep_serving(Arc::clone(member), ::disks::source_socket(run_dir, source.map), source);
    reconcile(member, |state| wanted(state, &member.name()), start).await;
}

fn wanted(state: &State, node: &str) -> Vec<Source> {
    let sources = state.backups.fills.iter().filter_map(|(id, fill)| {
        let (map, disks) = state.instances.get(id).filter(|instance| !instance.is_filled())?.disks.split_last()?;
        map.mirror.as_ref()?.replica_on(state.node_by_name(node)?.0)?;
        let content = match fill.source.clone() {
            FillSource::Backup { target, backup } => {
                Content::Backup { backup, repository: Box::new(state.backup_target(&target).ok()?.repository.clone()) }
            }
            FillSource::Files(source) => {
                Content::Files { source, sizes: disks.iter().map(|disk| disk.size_mib << 20).collect() }
            }
        };
        Some(Source { map: map.id, content })
    });
    sources.collect()
}

async fn keep_serving(member: Arc<Member>, socket: PathBuf, source: Source) {
    let (mut backoff, mut logged) = (Backoff::new(MIN_RESTART_DELAY, MAX_RESTART_DELAY), None);
    loop {
        let began = Instant::now();
        let (why, delay) = match run_worker(&member, &socket, &source).await {
            Ok(Ended { why, is_login_refused: true }) => (why, LOGIN_RETRY_DELAY),
            Ok(Ended { why, .. }) => (why, backoff.failed(began.elapsed())),
            Err(failure) => (failure.text, backoff.failed(began.elapsed())),
        };
        if logged.as_ref() != Some(&why) {
            tracing::warn!(map = %source.map, why, "cannot read what an instance is restored or imported from");
        }
        logged = Some(why);
        tokio::time::sleep(delay).await;
    }
}

async fn run_worker(member: &Member, socket: &Path, source: &Source) -> Result<Ended, Failure> {
    let directory = socket.parent().unwrap_or(socket);
    // It may have the socket of a worker that was killed.
    let _ = tokio::fs::remove_dir_all(directory).await;
    tokio::fs::create_dir_all(directory).await.map_err(to_failure)?;
    match &source.content {
        Content::Backup { backup, repository } => serve_backup(member, socket, backup, repository).await,
        Content::Files { source, sizes } => {
            let error = import_host::worker::serve(decrypted(member, source)?, sizes.clone(), socket.to_owned()).await;
            Ok(Ended { is_login_refused: matches!(error, import_host::Error::Refused(_)), why: error.to_string() })
        }
    }
}

fn decrypted(member: &Member, source: &SourceFiles) -> Result<SourceFiles, Failure> {
    let mut source = source.clone();
    if let Some(secret) = source.server.as_mut().map(|server| server.login.secret_mut()) {
        secret.0 = member.state_dir.keyring.keys().decrypt_for(Readers::Servers, &secret.0)?;
    }
    Ok(source)
}

/// See [`protocol::agent::Call::CheckSourceFiles`].
pub(crate) async fn check_files(member: &Member, source: &SourceFiles) -> Result<Box<SourceFiles>, Failure> {
    let source = decrypted(member, source)?;
    let files = blocking(move || import_host::source::examine(&source)).await;
    Ok(Box::new(SourceFiles { server: None, files: files.map_err(|error| Failure::failed(error.to_string()))? }))
}

async fn serve_backup(member: &Member, socket: &Path, backup: &str, repository: &Repository) -> Result<Ended, Failure> {
    let directory = socket.parent().unwrap_or(socket);
    let own = tokio::fs::metadata(directory).await.map_err(to_failure)?;
    let failure_note = directory.join("failure");
    let appliance = Some(Appliance { owner: (own.uid(), own.gid()), failure_note: failure_note.clone() });
    let serve = Serve { backup: backup.to_owned(), socket: socket.to_owned(), files: None, guest: None, appliance };
    let access = Access::new(member, repository)?;
    let mut task = access.runner.start(&access.target, serve).map_err(|error| access.failure(&error))?;
    if let Err(error) = task.wait().await {
        return Ok(Ended { is_login_refused: error.kind == ErrorKind::Login, why: error.message });
    }
    let mut progress = task.progress();
    while progress.changed().await.is_ok() {}
    let note = tokio::fs::read_to_string(failure_note).await;
    Err(Failure::failed(note.unwrap_or_else(|_| "the backup process has died".into())))
}
