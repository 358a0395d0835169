//! Copies the library's files between nodes. The receiver verifies each one before it stores it.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use model::image::Image;
use model::{JobId, NodeId};
use ring::digest::{Context, SHA256};
use rpc::Upgrade;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

use super::files::{Files, Partial};
use super::{PATH, StreamRequest, Worker};
use crate::blocking;
use crate::member::streams::{self, unless_idle};
use crate::tunnel::pacing::Pacer;

/// Bytes read, written or hashed at a time.
const CHUNK_SIZE: u64 = 1 << 20;
/// Bytes after which a received file is synced, so that the Raft log's syncs never wait for gigabytes.
const SYNC_SIZE: u64 = 32 << 20;
/// Space that images leave free for the Raft log, in MiB; a twentieth of a small file system.
const RESERVE_MIB: u64 = 1024;

/// Receives the number of bytes that are done.
pub(super) type OnBytes<'a> = &'a (dyn Fn(u64) + Send + Sync);

fn hexadecimal(hash: Context) -> String {
    hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the SHA-256 of the first `size` bytes of a file.
pub(super) async fn sha256(partial: &Arc<Partial>, size: u64, progress: OnBytes<'_>) -> io::Result<String> {
    let mut hash = Context::new(&SHA256);
    for at in (0..size).step_by(CHUNK_SIZE as usize) {
        let partial = Arc::clone(partial);
        hash = blocking(move || {
            let mut data = vec![0; CHUNK_SIZE.min(size - at) as usize];
            partial.file.read_exact_at(&mut data, at)?;
            hash.update(&data);
            io::Result::Ok(hash)
        })
        .await?;
        progress(at);
    }
    Ok(hexadecimal(hash))
}

/// Fails unless there is space for so many more bytes. Blocks.
fn check_space(files: &Files, bytes: u64) -> io::Result<()> {
    let space = storage::space(files.dir()).map_err(io::Error::other)?;
    let reserve_mib = RESERVE_MIB.min(space.total_mib / 20);
    if space.free_mib >= (bytes >> 20) + reserve_mib {
        return Ok(());
    }
    let dir = files.dir().display();
    let text = format!("it would leave less than {reserve_mib} MiB free in {dir}. Free some space there");
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Sends a file of the library.
pub(super) async fn send(worker: &Worker, sha256: &str, upgrade: Upgrade) -> io::Result<()> {
    let (files, sha256) = (worker.files().clone(), sha256.to_owned());
    let file = blocking(move || files.read(&sha256)).await.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other("it has no copy"),
        _ => error,
    })?;
    let mut file = tokio::fs::File::from_std(file);
    let mut stream = streams::accept(upgrade).await?;
    let mut pacer = Pacer::new(Instant::now());
    let mut buffer = vec![0; CHUNK_SIZE as usize];
    loop {
        let length = file.read(&mut buffer).await?;
        if length == 0 {
            return stream.shutdown().await;
        }
        let begun = Instant::now();
        unless_idle(stream.write_all(&buffer[..length])).await?;
        let now = Instant::now();
        let next = pacer.wrote(length, begun, now);
        if next > now {
            tokio::time::sleep_until(next).await;
        }
    }
}

async fn receive(worker: &Worker, image: &Image, from: NodeId, job: JobId, progress: OnBytes<'_>) -> io::Result<()> {
    let (files, size) = (worker.files().clone(), image.file_size);
    let partial = Arc::new(blocking(move || check_space(&files, size).and_then(|()| files.begin())).await?);
    let mut stream = worker.streams.open(from, PATH, StreamRequest::File { sha256: image.sha256.clone() }).await?;
    let mut hash = Context::new(&SHA256);
    for at in (0..image.file_size).step_by(CHUNK_SIZE as usize) {
        let mut data = vec![0; CHUNK_SIZE.min(image.file_size - at) as usize];
        unless_idle(stream.read_exact(&mut data)).await?;
        let (partial, files) = (Arc::clone(&partial), worker.files().clone());
        hash = blocking(move || {
            hash.update(&data);
            partial.file.write_all_at(&data, at)?;
            if (at + CHUNK_SIZE).is_multiple_of(SYNC_SIZE) {
                partial.file.sync_data()?;
                check_space(&files, size.saturating_sub(at + CHUNK_SIZE))?;
            }
            io::Result::Ok(hash)
        })
        .await?;
        progress(at);
    }
    let found = hexadecimal(hash);
    if found != image.sha256 {
        return Err(io::Error::other(format!("its copy is damaged (SHA-256 {found} instead of {})", image.sha256)));
    }
    let files = worker.files().clone();
    blocking(move || files.store(&partial, &found, job)).await
}

/// Copies a file from the first of `sources` that has an intact one, unless this node has it. For `job`, see
/// [`Files::store`].
pub(super) async fn fetch(
    worker: &Worker,
    image: &Image,
    sources: &[NodeId],
    job: JobId,
    progress: OnBytes<'_>,
) -> io::Result<()> {
    let (files, wanted) = (worker.files().clone(), image.clone());
    if blocking(move || files.keep_for(job).map(|()| files.find(&wanted).is_some())).await? {
        return Ok(());
    }
    let mut reasons = Vec::new();
    for from in sources {
        match receive(worker, image, *from, job, progress).await {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Err(error),
            Err(error) => reasons.push(format!("from {}: {error}", worker.log.state().node_name(*from))),
        }
    }
    match reasons.is_empty() {
        true => Err(io::Error::other("it has no copy, and no other node is available")),
        false => Err(io::Error::other(format!("it could not be copied ({})", reasons.join("; ")))),
    }
}

/// Like [`fetch`], for an image of the catalogue, which any server may have.
pub(super) async fn fetch_listed(worker: &Worker, image: &Image, progress: OnBytes<'_>) -> io::Result<()> {
    let state = worker.log.state();
    let servers = state.nodes.iter().filter(|(_, node)| !node.is_witness() && !node.offline && !node.dead);
    let sources: Vec<NodeId> = servers.map(|(id, _)| *id).filter(|id| *id != worker.node).collect();
    fetch(worker, image, &sources, JobId(state.last_job), progress).await
}
