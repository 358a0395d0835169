//! Remus (Cully et al., NSDI 2008): a guest's memory is sent to a backup again and again, so that it can go on there.
//!
//! `xl remus` makes the checkpoints. Its own receiver is not used: that lets the guest go on as soon as the stream ends, also
//! when only a cable was pulled, and wants the disks open on both nodes. A [`Backup`] merges the checkpoints into a file, and
//! a domain is made of it only when the cluster has given the instance to that node.
//!
//! A guest stands still from a checkpoint's first byte until its pages have gone into the pipe. In that time the backup notes
//! how its replicas of the disks are, and so can tell later whether they still fit the memory:
//!
//! ```text
//! primary   suspended ── nod ─►              ── records ─►  guest goes on
//! backup                  notes the disks ◄─ nod ──         applies all at once ◄─ nod ──
//! ```

mod backup;
mod stream;

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::backup::{Backup, Checkpoint};
use self::stream::{Part, Reader};
use super::migrate::{described, socket};
use super::run::Run;
use super::{ANSWER, Inner};
use crate::error::{Error, Result};
use crate::logs::StartLog;
use crate::migration::CheckpointOptions;
use crate::state::LiveState;

/// Bytes that the pipe from `xl` holds: fewer than a checkpoint has, which is 2 MiB of an idle Linux.
const PIPE: usize = 128 << 10;
/// Bytes that are read to see that a checkpoint has begun.
const PEEK: usize = 8;
/// Bytes that `xl` can write before anybody has looked at them.
const SLACK: usize = PIPE + PEEK;
/// Bytes that the backup has to take within its time.
const PIECE: usize = 256 << 10;

/// One byte, which says nothing but "now".
async fn nod(to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    to.write_u8(0).await?;
    to.flush().await
}

impl Inner {
    /// See [`send_checkpoints`](crate::Hypervisor::send_checkpoints).
    pub(super) async fn send_checkpoints(
        &self,
        run: &Run,
        stream: OwnedFd,
        options: CheckpointOptions,
        stored: &watch::Sender<Option<Instant>>,
    ) -> Result<()> {
        const WHAT: &str = "make checkpoints of";
        let mut wanted = run.wanted_alone.subscribe();
        // Waiting for it would make those wait who come later.
        let Ok(_alone) = run.suspending.try_write() else { return Ok(()) };
        if run.state() != LiveState::Running || run.is_condemned() {
            return Err(run.wrong_state(WHAT));
        }
        let path = self.config.log_dir.join(format!("{}.log", run.record.instance));
        let log = StartLog::from_now(path.clone());
        let sending = async {
            // Neither frames (-n) nor writes (-d) are held back, which xl wants confirmed (-F).
            let interval = options.interval.as_millis().max(1).to_string();
            let pipes = self.start_sending(run, &["remus", "-F", "-n", "-d", "-u", "-i", &interval]).await?;
            fcntl(&pipes.memory, FcntlArg::F_SETPIPE_SZ(PIPE as i32))?;
            pipes.end_holder()?;
            let (memory, _answers) = pipes.greet().await?;
            // xl tells of its progress at each checkpoint, which would be tens of MB a day.
            let words = std::fs::OpenOptions::new().write(true).open(&path)?;
            let before = words.metadata()?.len();
            let done = || {
                stored.send_replace(Some(Instant::now()));
                let _ = words.set_len(before);
            };
            tokio::select! {
                ended = forward(memory, socket(stream)?, options, done) => ended.map(drop),
                _ = wanted.wait_for(|waiting| *waiting > 0) => Ok(()),
                () = stored.closed() => Ok(()),
            }
        };
        let sent: io::Result<()> = sending.await;
        stored.send_replace(None);
        let sent = sent.map_err(|error| io::Error::other(described(error.to_string(), &log)));
        // xl would wait for a minute for a guest that has ended.
        if run.is_condemned() || super::life::has_ended(run) {
            self.abandon(run).await;
        } else {
            self.take_back(run).await?;
        }
        sent.map_err(Error::io(format!("{WHAT} instance {}", run.record.instance)))
    }
}

/// Carries checkpoints from `xl` to the backup.
async fn forward(
    memory: pipe::Receiver,
    mut backup: UnixStream,
    options: CheckpointOptions,
    stored: impl Fn(),
) -> io::Result<Infallible> {
    let (mut memory, mut reader) = (BufReader::with_capacity(PEEK, memory), Reader::default());
    loop {
        timeout(options.interval + 3 * ANSWER, memory.fill_buf()).await??;
        nod(&mut backup).await?;
        heard(options.silence, backup.read_u8()).await?;
        loop {
            let (part, bytes) = reader.next(&mut memory).await?;
            for piece in bytes.chunks(PIECE) {
                heard(options.silence, backup.write_all(piece)).await?;
            }
            if part == Part::Complete {
                break;
            }
        }
        heard(options.silence, backup.read_u8()).await?;
        stored();
    }
}

/// The guest may be standing still meanwhile, so a backup that is gone without a word is not waited for.
async fn heard<T>(within: Duration, answer: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let silent = |_| io::Error::other(format!("the backup was silent for {within:?}"));
    timeout(within, answer).await.map_err(silent)?
}
