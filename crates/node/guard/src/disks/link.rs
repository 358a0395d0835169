//! The disk process's end of the connection to the guard.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::channel::Channel;
use super::{Lease, SOCKET};
use crate::wire::{FromDisks, ToDisks};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// What the disk process shares with the guard.
#[derive(Debug, Default)]
pub struct DiskLink {
    /// The lease that a guard last reported.
    pub lease: watch::Sender<Lease>,
    /// The listening sockets: at first those of the previous disk process, if any. Every guard holds a copy.
    pub sockets: watch::Sender<Option<Vec<OwnedFd>>>,
    /// The process ID of the connected guard, once it has been sent the sockets.
    pub guard: watch::Sender<Option<i32>>,
}

impl DiskLink {
    /// Stays connected to the guard of `run_dir`, and to each of its successors.
    pub async fn run(&self, run_dir: &Path) -> Infallible {
        loop {
            if let Ok(channel) = UnixStream::connect(super::directory(run_dir).join(SOCKET)).await.map(Channel)
                && let Ok((ToDisks::Sockets, held)) = channel.receive().await
            {
                let Err(error) = self.session(&channel, held).await;
                tracing::info!(%error, "the disk process has lost its guard");
                self.guard.send_replace(None);
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    async fn session(&self, channel: &Channel, held: Vec<OwnedFd>) -> io::Result<Infallible> {
        let mut sockets = self.sockets.subscribe();
        self.sockets.send_modify(|own| _ = own.get_or_insert(held));
        let mut heartbeat_at = Instant::now();
        loop {
            tokio::select! {
                received = channel.receive() => if let (ToDisks::Lease(lease), _) = received? {
                    self.lease.send_replace(lease);
                },
                Ok(()) = sockets.changed() => {
                    channel.send(&FromDisks::Sockets, sockets.borrow().as_deref().unwrap_or_default())?;
                    self.guard.send_replace(channel.0.peer_cred()?.pid());
                }
                () = sleep_until(heartbeat_at) => {}
            }
            // An early heartbeat in reply to a renewal saves both processes a wake-up.
            let now = Instant::now();
            if now + HEARTBEAT_INTERVAL / 4 >= heartbeat_at {
                channel.send(&FromDisks::Tick, &[])?;
                heartbeat_at = now + HEARTBEAT_INTERVAL;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Listener;
    use crate::disks::create_directory;

    #[tokio::test]
    async fn the_link_passes_the_sockets_to_the_next_guard() {
        let (run_dir, link) = (tempfile::tempdir().unwrap(), DiskLink::default());
        let socket = create_directory(run_dir.path()).unwrap().join(SOCKET);
        let mut running = std::pin::pin!(link.run(run_dir.path()));
        for held in [vec![OwnedFd::from(tempfile::tempfile().unwrap())], Vec::new()] {
            let mut listener = Listener::bind(&socket).unwrap();
            let guard = async {
                let channel = Channel(listener.accept().await.unwrap());
                channel.send(&ToDisks::Sockets, &held).unwrap();
                loop {
                    if let (FromDisks::Sockets, sockets) = channel.receive().await.unwrap() {
                        return sockets.len();
                    }
                }
            };
            tokio::select! {
                never = &mut running => match never {},
                count = guard => assert_eq!(count, 1),
            }
        }
    }
}
