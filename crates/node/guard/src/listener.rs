//! A Unix socket that outlasts the deletion of its file, as by a clean-up script. Existing connections don't notice such
//! a deletion, so it would otherwise show only when the client restarts.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::{UnixListener, UnixStream};

/// How often a listener looks for its file.
pub const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A listening socket that only this user can reach.
#[derive(Debug)]
pub struct Listener {
    path: PathBuf,
    socket: UnixListener,
    /// By [`crate::boottime`]. It is kept here because a caller may cancel [`Self::accept`] before each tick.
    checked_at: Duration,
}

impl Listener {
    /// Opens the socket, replacing any left by an earlier process.
    pub fn bind(path: &Path) -> io::Result<Self> {
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Self { path: path.to_owned(), socket: listen(path)?, checked_at: crate::boottime() })
    }

    /// Returns the next connection. Cancel-safe.
    pub async fn accept(&mut self) -> io::Result<UnixStream> {
        loop {
            if crate::boottime() >= self.checked_at + SOCKET_CHECK_INTERVAL {
                self.restore();
            }
            tokio::select! {
                biased;
                accepted = self.socket.accept() => return accepted.map(|(stream, _)| stream),
                () = crate::next_tick(SOCKET_CHECK_INTERVAL) => self.restore(),
            }
        }
    }

    /// A file that exists is left alone, since it may be a successor's.
    fn restore(&mut self) {
        self.checked_at = crate::boottime();
        if self.path.exists() {
            return;
        }
        let path = self.path.display();
        match listen(&self.path) {
            Ok(socket) => {
                tracing::warn!(%path, "a socket was deleted, and is created again");
                self.socket = socket;
            }
            Err(error) => tracing::error!(%path, %error, "a socket was deleted, and can't be created again"),
        }
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    let socket = UnixListener::bind(path)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_deleted_socket_comes_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let mut listener = Listener::bind(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        tokio::time::timeout(2 * SOCKET_CHECK_INTERVAL, listener.accept()).await.unwrap_err();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let _client = std::os::unix::net::UnixStream::connect(&path).unwrap();
        listener.accept().await.unwrap();
    }
}
