//! Forwards bytes between a hypervisor's socket and another node.

pub(crate) mod pacing;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::time::Duration;

use rpc::ByteStream;
use rpc::pool::Pool;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::pacing::Pacer;

/// Maximum bytes forwarded at a time.
const CHUNK: usize = 256 << 10;
/// Bytes after which guest memory is certainly flowing: more than any hypervisor's preamble.
const PREAMBLE_SIZE: u64 = 256 << 10;

/// A tunnel on a fast link occupies a thread for as long as it lasts, so two would occupy all that carry heartbeats.
/// The threads have the daemon's priority, because a paused guest waits for the end of its stream.
static POOL: Pool = Pool::standalone("tunnels", 4, guard::priority::daemon_thread);

/// A socket at either end of a tunnel.
pub trait Socket: AsyncRead + AsyncWrite + Send + Sized + 'static {
    /// Moves the socket to the current runtime.
    fn register(self) -> io::Result<Self>;
}

impl Socket for UnixStream {
    fn register(self) -> io::Result<Self> {
        Self::from_std(self.into_std()?)
    }
}

impl Socket for ByteStream {
    fn register(self) -> io::Result<Self> {
        self.move_here()
    }
}

/// Creates a connected socket pair: the hypervisor's end and ours.
pub fn socket_pair() -> io::Result<(OwnedFd, UnixStream)> {
    let (its, ours) = StdStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((its.into(), UnixStream::from_std(ours)?))
}

/// A running tunnel. Dropping it closes both ends.
pub struct Tunnel {
    task: JoinHandle<()>,
    paced: watch::Sender<bool>,
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Tunnel {
    /// Forwards each direction until end of file, which is propagated; an error in either stops both. After the
    /// preamble, outgoing data waits for `begun`, and is paced.
    pub fn start(local: UnixStream, peer: impl Socket, begun: impl Future<Output = ()> + Send + 'static) -> Self {
        let (paced, pacing) = watch::channel(true);
        let task = POOL.spawn(async move {
            if let Err(error) = forward(local, peer, begun, pacing).await {
                // The hypervisor sees only that its socket was closed.
                tracing::info!(%error, "the stream of a migration broke");
            }
        });
        Self { task, paced }
    }

    /// Stops pacing, because the guest is paused until the rest has arrived.
    pub fn stop_pacing(&self) {
        self.paced.send_replace(false);
    }

    /// Waits at most `within` for both directions to finish.
    pub async fn ended(&mut self, within: Duration) {
        if tokio::time::timeout(within, &mut self.task).await.is_err() {
            tracing::debug!(?within, "the stream of a migration did not close in time");
        }
    }
}

async fn forward(
    local: UnixStream,
    peer: impl Socket,
    begun: impl Future<Output = ()>,
    paced: watch::Receiver<bool>,
) -> io::Result<()> {
    let (mut from_local, mut to_local) = local.register()?.into_split();
    let (mut from_peer, mut to_peer) = tokio::io::split(peer.register()?);
    let there = async {
        copy_paced(&mut (&mut from_local).take(PREAMBLE_SIZE), &mut to_peer, None).await?;
        begun.await;
        copy_paced(&mut from_local, &mut to_peer, Some(paced)).await?;
        to_peer.shutdown().await
    };
    let back = async {
        copy_paced(&mut from_peer, &mut to_local, None).await?;
        to_local.shutdown().await
    };
    tokio::try_join!(there, back).map(drop)
}

/// Copies until end of file. Each read is flushed at once, because the final messages of a migration are small.
async fn copy_paced(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut paced: Option<watch::Receiver<bool>>,
) -> io::Result<()> {
    let mut pacer = Pacer::new(Instant::now());
    let mut buffer = vec![0; CHUNK];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let begun = Instant::now();
        to.write_all(&buffer[..length]).await?;
        to.flush().await?;
        let now = Instant::now();
        let next = pacer.wrote(length, begun, now);
        if let Some(paced) = paced.as_mut().filter(|_| next > now) {
            // Continue after the timeout, or as soon as pacing stops.
            let _ = tokio::time::timeout_at(next, paced.wait_for(|paced| !paced)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The runtime of this test has one thread, which waits in the blocking reads.
    #[tokio::test]
    async fn a_tunnel_needs_no_thread_of_the_runtime_that_started_it() {
        let ((hypervisor, local), (far, peer)) = (socket_pair().unwrap(), socket_pair().unwrap());
        let (hypervisor, far) = (StdStream::from(hypervisor), StdStream::from(far));
        let _tunnel = Tunnel::start(local, peer, std::future::ready(()));
        for (mut from, mut to) in [(&hypervisor, &far), (&far, &hypervisor)] {
            let mut received = [0; 6];
            to.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            io::Write::write_all(&mut from, b"memory").unwrap();
            io::Read::read_exact(&mut to, &mut received).unwrap();
            assert_eq!(&received, b"memory");
        }
    }

    /// Simulated seconds in which 100 MiB pass a link that takes a chunk each 10 ms.
    async fn seconds(paced: bool) -> f64 {
        let (mut near, mut far) = tokio::io::duplex(CHUNK);
        let link = async {
            let mut buffer = vec![0; CHUNK];
            while far.read(&mut buffer).await.unwrap() > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let (_sender, paced) = watch::channel(paced);
        let begun = Instant::now();
        let send = async {
            copy_paced(&mut vec![0; 100 << 20].as_slice(), &mut near, Some(paced)).await.unwrap();
            near.shutdown().await.unwrap();
        };
        tokio::join!(link, send);
        begun.elapsed().as_secs_f64()
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_paced_unless_the_guest_is_paused_for_the_switchover() {
        let share = seconds(false).await / seconds(true).await;
        assert!((0.7..0.85).contains(&share), "{share}");
    }
}
