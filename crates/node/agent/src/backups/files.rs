//! Reads the files in a backup for a client: a worker serves the disks, and a reader of [`guest_files`] walks them. Both
//! last only as long as the client's stream.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup::{Appliance, Serve};
use guest_files::reader::{self, Reader};
use guest_files::{Event, Finding, GuestPath, Text};
use model::backup::Repository;
use protocol::backups::BackupEntry;
use protocol::wire::BackupFiles;
use protocol::{ErrorCode, Failure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, WriteHalf};

use super::{Access, Repositories};
use crate::member::Member;

/// An appliance takes about 1 GiB that placement knows nothing of, so there are few. Each has a directory by its index.
pub(super) type Slots = [Arc<tokio::sync::Mutex<()>>; 2];

const SOCKET: &str = "nbd";
const BUFFER_SIZE: usize = 1 << 20;
/// A client that is suspended must not keep its slot and the appliance's memory for ever.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(600);

impl Repositories {
    /// Returns a stream of [`Event`]s that begins with the `notices`. Dropping it ends the work.
    pub fn read_files(
        &self,
        member: &Member,
        repository: &Repository,
        backup: BackupEntry,
        request: BackupFiles,
        notices: Vec<String>,
    ) -> Result<DuplexStream, Failure> {
        let path: GuestPath = request
            .path
            .parse()
            .map_err(|why| Failure::refused(ErrorCode::WrongInput, format!("Invalid path: {why}")))?;
        let mut slots = self.file_readers.iter().cloned().enumerate();
        let (index, slot) =
            slots.find_map(|(index, slot)| Some((index, slot.try_lock_owned().ok()?))).ok_or_else(|| {
                let (node, count) = (member.name(), self.file_readers.len());
                let text =
                    format!("Node '{node}' is reading files for {count} commands already; wait, or use another server");
                Failure::refused(ErrorCode::WrongState, text)
            })?;
        let directory = self.config.run_dir.join(format!("backup/files-{index}"));
        let selection = reader::Selection {
            size: backup.disks.iter().fold(0, |sum, disk| disk.size.saturating_add(sum)),
            filesystem: request.filesystem,
            path: path.clone(),
            extract: request.extract,
        };
        let export = |name| reader::Export { socket: directory.join(SOCKET), name };
        let request = reader::Request {
            disks: backup.guest_disks().into_iter().map(export).collect(),
            qemu: self.config.qemu.clone(),
            kvm: self.hypervisors.has_kvm,
            work: reader::Work::Read(selection),
        };
        let reading = Reading { access: Access::new(member, repository)?, backup: backup.id, request, path, notices };
        let (ours, theirs) = tokio::io::duplex(BUFFER_SIZE);
        rpc::pool::REQUESTS.spawn(async move {
            let (mut from_client, mut client) = tokio::io::split(ours);
            let outcome = tokio::select! {
                outcome = reading.run(&directory, &mut client) => outcome,
                // The client sends nothing, so it has left.
                _ = from_client.read_u8() => Err(io::ErrorKind::BrokenPipe.into()),
            };
            let _ = tokio::fs::remove_dir_all(&directory).await;
            // Before the last event, so that the client's next command finds the slot free.
            drop(slot);
            // The client has a part of a frame, which no other may complete.
            if outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
                return;
            }
            let _ =
                send(&mut client, outcome.unwrap_or_else(|error| Event::Failed(Text::new(error.to_string())))).await;
        });
        Ok(theirs)
    }
}

struct Reading {
    access: Access,
    backup: String,
    request: reader::Request,
    path: GuestPath,
    notices: Vec<String>,
}

impl Reading {
    /// Sends all events but the last, which it returns.
    async fn run(self, directory: &Path, client: &mut WriteHalf<DuplexStream>) -> io::Result<Event> {
        let Self { access, backup, request, path, notices } = self;
        send(client, Event::Backup(Text::new(backup.as_str()))).await?;
        for notice in notices {
            send(client, Event::Notice(Text::new(notice))).await?;
        }
        // A daemon that was killed leaves the directory.
        let _ = tokio::fs::remove_dir_all(directory).await;
        tokio::fs::DirBuilder::new().recursive(true).mode(0o755).create(directory).await?;
        let failure_note = directory.join("failure");
        let appliance = Some(Appliance { owner: reader::USER, failure_note: failure_note.clone() });
        let serve = Serve { backup, socket: directory.join(SOCKET), files: None, guest: None, appliance };
        let mut worker = access.runner.start(&access.target, serve).map_err(io::Error::other)?;
        worker.wait().await.map_err(io::Error::other)?;

        let mut reader = Reader::start(&request).await?;
        let last = loop {
            match reader.next().await {
                last @ (Event::End | Event::Failed(_)) => break last,
                // The worker has exited, so the rest is unreadable too.
                _ if worker.progress().has_changed().is_err() => break Event::End,
                event => send(client, event).await?,
            }
        };
        reader.end().await;
        let is_serving = tokio::net::UnixStream::connect(directory.join(SOCKET)).await.is_ok();
        worker.cancel().await;

        // The reader's success is not enough: Linux passes over an unreadable partition table or directory block.
        let cause = match tokio::fs::read_to_string(failure_note).await {
            Ok(cause) => cause,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) if is_serving => return Ok(last),
            Err(_) => "the process that reads the target has died".into(),
        };
        if !is_serving {
            return Err(io::Error::other(format!("{cause}; check the backup target, and try again")));
        }
        let reason = Text::new(format!(
            "a part of the backup is unreadable, so files may be missing or outdated ({cause}); run 'cardume backup verify'"
        ));
        if last != Event::End {
            return Ok(Event::Failed(reason));
        }
        send(client, Event::Unreadable(Finding { path: path.into(), reason })).await?;
        Ok(last)
    }
}

async fn send(client: &mut WriteHalf<DuplexStream>, event: Event) -> io::Result<()> {
    let frame = event.encode()?;
    tokio::time::timeout(CLIENT_TIMEOUT, client.write_all(&frame)).await?
}
