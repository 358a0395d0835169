//! A domain's console: a pty that Xen's console daemon (or QEMU, for a serial port) creates and publishes in xenstore.
#![allow(unsafe_code)] // Registering a raw descriptor with tokio is unsafe.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use vm_handle::Domain;
use vm_handle::domctl::DomainId;

use super::{Kind, xl};
use crate::console::Hub;

/// How often to check for a new console. Also the timeout for writing input.
const CONSOLE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long xenstore may take to answer.
const XENSTORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Copies bytes between a run's console and its clients, across all domains of the run. Drop it when the run ends.
/// Output produced while no daemon is running stays in the pty's buffer, as far as it fits.
pub(super) async fn serve(
    kind: Kind,
    domain: Domain,
    hub: Arc<Hub>,
    mut typed: mpsc::Receiver<Vec<u8>>,
    mut log: Option<File>,
) {
    loop {
        if let Ok(Some(id)) = domain.id()
            && let Some(path) = terminal(kind, id).await
            && let Ok(terminal) = open(&path)
        {
            relay(&terminal, &hub, &mut typed, &mut log).await;
        }
        tokio::time::sleep(CONSOLE_POLL_INTERVAL).await;
    }
}

/// Looks up the pty of a domain's console.
async fn terminal(kind: Kind, id: DomainId) -> Option<PathBuf> {
    let place = match kind {
        Kind::Pvm => "console",
        Kind::Hvm => "serial/0",
    };
    let key = format!("/local/domain/{}/{place}/tty", id.number);
    let path = xl::output(Path::new("xenstore-read"), &[&key], XENSTORE_TIMEOUT).await.ok()?;
    let path = path.trim_end();
    (!path.is_empty()).then(|| path.into())
}

fn open(path: &Path) -> io::Result<AsyncFd<File>> {
    let flags = libc::O_NOCTTY | libc::O_NONBLOCK;
    let terminal = File::options().read(true).write(true).custom_flags(flags).open(path)?;
    // Use raw mode: only the clients and the guest interpret the bytes.
    let mut settings = tcgetattr(&terminal)?;
    cfmakeraw(&mut settings);
    tcsetattr(&terminal, SetArg::TCSANOW, &settings)?;
    // SAFETY: a `File` returns the same descriptor for its whole lifetime and keeps it open.
    Ok(unsafe { AsyncFd::register(terminal) }?)
}

/// Copies bytes until the domain ends.
async fn relay(terminal: &AsyncFd<File>, hub: &Hub, typed: &mut mpsc::Receiver<Vec<u8>>, log: &mut Option<File>) {
    let mut buffer = vec![0; 4096];
    loop {
        let read = terminal.async_io(Interest::READABLE, |mut terminal| terminal.read(&mut buffer));
        tokio::select! {
            read = read => {
                // A terminal whose other end is closed gives an error.
                let Ok(n @ 1..) = read else { return };
                hub.publish(&buffer[..n]);
                if let Some(file) = log
                    && file.write_all(&buffer[..n]).is_err()
                {
                    *log = None;
                }
            }
            Some(bytes) = typed.recv() => {
                let mut rest = &bytes[..];
                while !rest.is_empty() {
                    let write = terminal.async_io(Interest::WRITABLE, |mut terminal| terminal.write(rest));
                    // If the guest does not read, drop the input rather than block its output.
                    match tokio::time::timeout(CONSOLE_POLL_INTERVAL, write).await {
                        Ok(Ok(n)) => rest = &rest[n..],
                        _ => break,
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::pty::openpty;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn output_is_shown_and_logged_and_input_reaches_the_guest() {
        let pty = openpty(None, None).unwrap();
        let path = nix::unistd::ttyname(&pty.slave).unwrap();
        let terminal = open(&path).unwrap();
        drop(pty.slave);
        let mut guest = File::from(pty.master);
        let dir = tempfile::tempdir().unwrap();
        let (hub, mut typed) = Hub::new(b"");
        let mut reader = hub.attach();
        let mut log = Some(File::create(dir.path().join("log")).unwrap());
        let relaying = async {
            relay(&terminal, &hub, &mut typed, &mut log).await;
            hub.close();
        };
        let talk = async {
            guest.write_all(b"login: ").unwrap();
            let mut output = [0; 7];
            reader.read_exact(&mut output).await.unwrap();
            assert_eq!(&output, b"login: ");
            reader.write_all(b"root\r").await.unwrap();
            let input = tokio::task::spawn_blocking(move || {
                let mut input = [0; 5];
                guest.read_exact(&mut input).unwrap();
                input
            });
            assert_eq!(&input.await.unwrap(), b"root\r");
            let mut rest = Vec::new();
            reader.read_to_end(&mut rest).await.unwrap();
            assert!(rest.is_empty(), "{rest:?}");
        };
        tokio::time::timeout(Duration::from_secs(30), async { tokio::join!(relaying, talk) }).await.unwrap();
        assert_eq!(std::fs::read(dir.path().join("log")).unwrap(), b"login: ");
    }
}
