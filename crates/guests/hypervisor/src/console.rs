//! Serial consoles, multiplexed to any number of clients.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::sync::{broadcast, mpsc};
use tokio::task::AbortHandle;

/// Bytes of recent output that a new client sees: a few screens.
pub(crate) const BACKLOG: usize = 16 * 1024;
/// Number of chunks that a slow reader may fall behind before it loses output. The guest never waits for readers.
const MAX_LAG_CHUNKS: usize = 1024;
/// Buffer size per client and direction, in bytes.
const CLIENT_BUFFER_SIZE: usize = 64 * 1024;
/// Bytes at the end of the output in which a [`Halt`] is looked for.
const LAST_WORDS: usize = 512;

/// What the end of a console's output shows of a guest that has given up. QEMU knows of neither: a panic is reported to
/// it only once the guest has loaded the driver for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Halt {
    /// Linux has panicked, and does not reboot.
    Panic,
    /// The initramfs of Debian or Ubuntu has failed, and waits at its prompt.
    RescueShell,
}

impl Halt {
    /// Only the very end counts, so a guest that shows an old log, or has booted again, is not taken for halted.
    fn at_end_of(output: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(output);
        // Busybox asks for the cursor's position after its prompt.
        let last = text.trim_end_matches("\x1b[6n").trim_end().lines().next_back()?;
        if last.contains("---[ end Kernel panic - not syncing") {
            Some(Self::Panic)
        } else {
            (last == "(initramfs)").then_some(Self::RescueShell)
        }
    }
}

/// A client's connection to a serial console. Reading yields the recent and then the live output, and ends when the run
/// ends. Writing sends input. Dropping it detaches.
#[derive(Debug)]
pub struct ConsoleStream {
    io: DuplexStream,
    pump: AbortHandle,
}

impl Drop for ConsoleStream {
    fn drop(&mut self) {
        self.pump.abort();
    }
}

impl AsyncRead for ConsoleStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for ConsoleStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Multiplexes a run's console to its clients.
#[derive(Debug)]
pub(crate) struct Hub {
    output: Mutex<Output>,
    input: mpsc::Sender<Vec<u8>>,
}

#[derive(Debug)]
struct Output {
    backlog: VecDeque<u8>,
    /// Judged when output arrives, since it is asked for much more often.
    halt: Option<Halt>,
    /// `None` once the console is closed.
    readers: Option<broadcast::Sender<Arc<[u8]>>>,
}

impl Hub {
    /// Creates a hub and the receiver for its clients' input.
    pub fn new(backlog: &[u8]) -> (Arc<Hub>, mpsc::Receiver<Vec<u8>>) {
        let (input, typed) = mpsc::channel(16);
        let output = Mutex::new(Output {
            backlog: backlog.iter().copied().collect(),
            halt: Halt::at_end_of(backlog),
            readers: Some(broadcast::channel(MAX_LAG_CHUNKS).0),
        });
        (Arc::new(Hub { output, input }), typed)
    }

    /// Sends output to all clients.
    pub fn publish(&self, bytes: &[u8]) {
        let mut output = self.output.lock();
        output.backlog.extend(bytes);
        let excess = output.backlog.len().saturating_sub(BACKLOG);
        output.backlog.drain(..excess);
        let start = output.backlog.len().saturating_sub(LAST_WORDS);
        output.halt = Halt::at_end_of(&Vec::from_iter(output.backlog.range(start..).copied()));
        if let Some(readers) = &output.readers {
            // Having no readers is not an error.
            let _ = readers.send(bytes.into());
        }
    }

    pub fn halt(&self) -> Option<Halt> {
        self.output.lock().halt
    }

    pub fn forget_halt(&self) {
        self.output.lock().halt = None;
    }

    /// Closes the console. Readers see end of file after the buffered output.
    pub fn close(&self) {
        self.output.lock().readers = None;
    }

    /// Attaches a reader.
    pub fn attach(&self) -> ConsoleStream {
        let (near, far) = tokio::io::duplex(CLIENT_BUFFER_SIZE);
        // Take both under one lock, so that no byte is duplicated or lost between backlog and live output.
        let (backlog, live) = {
            let output = self.output.lock();
            let backlog = output.backlog.iter().copied().collect();
            (backlog, output.readers.as_ref().map(broadcast::Sender::subscribe))
        };
        let pump = tokio::spawn(pump(far, backlog, live, self.input.clone()));
        ConsoleStream { io: near, pump: pump.abort_handle() }
    }
}

/// Copies bytes between the hub and one client.
async fn pump(
    far: DuplexStream,
    backlog: Vec<u8>,
    live: Option<broadcast::Receiver<Arc<[u8]>>>,
    input: mpsc::Sender<Vec<u8>>,
) {
    let (mut from_user, mut to_user) = tokio::io::split(far);
    let show = async {
        to_user.write_all(&backlog).await?;
        let Some(mut live) = live else { return Ok(()) };
        loop {
            match live.recv().await {
                Ok(bytes) => to_user.write_all(&bytes).await?,
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return io::Result::Ok(()),
            }
        }
    };
    let type_in = async {
        let mut buffer = vec![0; 4096];
        while let Ok(n @ 1..) = from_user.read(&mut buffer).await {
            if input.send(buffer[..n].to_vec()).await.is_err() {
                break;
            }
        }
        // End of input, e.g. from a pipe, does not end the output.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        // A client that disconnects is not an error.
        _ = show => {}
        () = type_in => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(stream: &mut ConsoleStream, n: usize) -> Vec<u8> {
        let mut buffer = vec![0; n];
        stream.read_exact(&mut buffer).await.unwrap();
        buffer
    }

    #[tokio::test]
    async fn all_readers_see_the_output_and_a_late_one_what_was_before() {
        let (hub, _typed) = Hub::new(b"");
        let mut early = hub.attach();
        hub.publish(b"one ");
        let mut late = hub.attach();
        hub.publish(b"two");
        assert_eq!(read(&mut early, 7).await, b"one two");
        assert_eq!(read(&mut late, 7).await, b"one two");
    }

    #[test]
    fn a_guest_has_halted_while_its_output_ends_with_a_panic_or_a_rescue_shell() {
        let (hub, _typed) = Hub::new(b"");
        for (output, halt) in [
            ("", None),
            ("[    1.2] Kernel panic - not syncing: No working init found.\r\n", None),
            ("[    1.3] ---[ end Kernel pa", None),
            ("nic - not syncing: No working init found. ]---\r\n", Some(Halt::Panic)),
            ("[    0.0] Linux version 6.12\r\n", None),
            ("ALERT!  /dev/vda does not exist.\r\n\r\n(initramfs) \x1b[6n", Some(Halt::RescueShell)),
            ("exit\r\nvm1 login: ", None),
        ] {
            hub.publish(output.as_bytes());
            assert_eq!(hub.halt(), halt, "{output}");
        }
    }

    #[tokio::test]
    async fn every_client_can_send_input() {
        let (hub, mut typed) = Hub::new(b"");
        let (mut one, mut two) = (hub.attach(), hub.attach());
        one.write_all(b"a").await.unwrap();
        assert_eq!(typed.recv().await.unwrap(), b"a");
        two.write_all(b"b").await.unwrap();
        assert_eq!(typed.recv().await.unwrap(), b"b");
    }

    #[tokio::test]
    async fn eof_follows_the_last_output_even_after_input_is_closed() {
        let (hub, _typed) = Hub::new(b"old ");
        let mut reader = hub.attach();
        reader.shutdown().await.unwrap();
        hub.publish(b"last");
        hub.close();
        let mut all = String::new();
        reader.read_to_string(&mut all).await.unwrap();
        assert_eq!(all, "old last");
        let mut after = String::new();
        hub.attach().read_to_string(&mut after).await.unwrap();
        assert_eq!(after, "old last");
    }

    #[tokio::test]
    async fn a_stalled_reader_blocks_no_other_and_the_backlog_is_bounded() {
        let (hub, _typed) = Hub::new(b"");
        let _asleep = hub.attach();
        let chunk = [b'x'; 1024];
        for _ in 0..4 * MAX_LAG_CHUNKS {
            hub.publish(&chunk);
        }
        assert_eq!(read(&mut hub.attach(), BACKLOG).await, vec![b'x'; BACKLOG]);
    }
}
