//! Serves images or new disks over NBD to a confined reader of [`guest_files`], which inspects or converts their guest.

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::{select_all, try_join_all};
use guest_files::reader::{self, Export, Reader, Request, Work};
use guest_files::{Event, Text};
use model::{DiskId, Uuid};
use nbd::device::Device as _;
use nbd::{ExportOptions, ExportTable, Server, SocketOptions};
use protocol::inspection::GuestFiles;
use tokio::sync::Semaphore;

use crate::blocking;
use crate::config::Config;
use crate::copier::Target;

const EXPORT: &str = "disk";
const MAX_WARNINGS: usize = 20;
const MAX_MESSAGE_CHARACTERS: usize = 600;

/// The appliances of imports. Each takes memory that placement knows nothing of, so one of each kind runs at a time.
pub(super) struct Appliances {
    directory: PathBuf,
    /// Has an empty file for each conversion that has begun and not succeeded.
    unfinished: PathBuf,
    qemu: PathBuf,
    has_kvm: bool,
    inspections: Semaphore,
    conversions: Semaphore,
}

/// A directory for sockets. Only a daemon that is killed leaves it.
struct Sockets(PathBuf);

impl Sockets {
    fn options(&self, index: usize) -> SocketOptions {
        SocketOptions { directory: self.0.clone(), name: index.to_string(), owner: Some(reader::USER) }
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Appliances {
    pub fn new(config: &Config, has_kvm: bool) -> Self {
        Self {
            directory: config.run_dir.join("import"),
            unfinished: config.state_dir.join("conversions"),
            qemu: config.qemu.clone(),
            has_kvm,
            inspections: Semaphore::new(1),
            conversions: Semaphore::new(1),
        }
    }

    pub async fn inspect(&self, images: &[Arc<images::Image>]) -> io::Result<GuestFiles> {
        let _turn = self.inspections.acquire().await;
        let (sockets, mut servers) = (self.sockets()?, Vec::new());
        for (index, image) in images.iter().enumerate() {
            servers.push(image.serve(sockets.options(index).listen().map_err(io::Error::other)?, EXPORT.into()));
        }
        let mut reader = self.start(&sockets, images.len(), Work::Inspect).await?;
        let outcome = tokio::select! {
            biased;
            Err(error) = try_join_all(servers) => Err(io::Error::other(error.to_string())),
            files = reader.inspection() => files.map_err(|reason| io::Error::other(shortened(&reason))),
        };
        reader.end().await;
        outcome
    }

    /// Converts the guest whose first disk is `first`, and flushes its disks. Returns the warnings of virt-v2v.
    pub async fn convert(
        &self,
        first: DiskId,
        disks: &[Arc<Target>],
        on_stage: &(dyn Fn(&str) + Sync),
    ) -> io::Result<Vec<String>> {
        let convert = async {
            let _turn = self.conversions.acquire().await;
            let directory = self.unfinished.clone();
            let mark = blocking(move || mark_begun(&directory, first)).await?;
            let (sockets, mut servers) = (self.sockets()?, Vec::new());
            for (index, disk) in disks.iter().enumerate() {
                let exports = ExportTable::for_user(reader::USER.0);
                exports.insert(EXPORT, disk.clone(), ExportOptions::default()).map_err(io::Error::other)?;
                servers.push(Server::bind(&sockets.options(index), exports).map_err(io::Error::other)?);
            }
            let mut reader = self.start(&sockets, disks.len(), Work::Convert).await?;
            let outcome = follow(&mut reader, on_stage).await;
            reader.end().await;
            for (server, disk) in servers.into_iter().zip(disks) {
                server.close().await;
                disk.flush().await?;
            }
            let warnings = outcome?;
            tokio::fs::remove_file(mark).await.map(|()| warnings)
        };
        let revocations = Vec::from_iter(disks.iter().map(|disk| Box::pin(disk.claim().revoked())));
        tokio::select! {
            outcome = convert => outcome,
            _ = select_all(revocations) => Err(io::Error::other("a disk was removed or detached meanwhile")),
        }
    }

    fn sockets(&self) -> io::Result<Sockets> {
        // The path of a socket has at most 107 bytes.
        let sockets = Sockets(self.directory.join(format!("{:08x}", Uuid::new_v4().as_u128() as u32)));
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&sockets.0).map(|()| sockets)
    }

    async fn start(&self, sockets: &Sockets, count: usize, work: Work) -> io::Result<Reader> {
        let export = |index: usize| Export { socket: sockets.0.join(index.to_string()), name: EXPORT.into() };
        let disks = (0..count).map(export).collect();
        Reader::start(&Request { disks, qemu: self.qemu.clone(), kvm: self.has_kvm, work }).await
    }
}

/// Fails if the disk's conversion has begun before. A job repeats a task after a restart of the daemon or the node, but
/// the guest may be in any state by then.
fn mark_begun(directory: &Path, disk: DiskId) -> io::Result<PathBuf> {
    let mark = directory.join(disk.0.to_string());
    if mark.try_exists()? {
        return Err(io::Error::other("it was interrupted"));
    }
    std::fs::create_dir_all(directory)?;
    std::fs::File::create(&mark)?;
    for path in mark.ancestors().take(3) {
        std::fs::File::open(path)?.sync_all()?;
    }
    Ok(mark)
}

async fn follow(reader: &mut Reader, on_stage: &(dyn Fn(&str) + Sync)) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    loop {
        match reader.next().await {
            Event::Stage(stage) => on_stage(&shortened(&stage)),
            Event::Notice(text) if warnings.len() < MAX_WARNINGS => {
                warnings.push(format!("virt-v2v: {}", shortened(&text)))
            }
            Event::End => return Ok(warnings),
            Event::Failed(reason) => return Err(io::Error::other(shortened(&reason))),
            _ => {}
        }
    }
}

/// The job log is in the replicated state.
fn shortened(text: &Text) -> String {
    text.to_string().trim_end_matches('.').chars().take(MAX_MESSAGE_CHARACTERS).collect()
}
