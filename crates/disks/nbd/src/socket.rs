//! A client's socket in the transmission phase.
//!
//! Tokio's `UnixStream` always polls for both directions. Linux reports a Unix socket as writable each time the peer has
//! read from it, so every reply would wake the replica's thread once more. This one polls for space only when it is full.

use std::io::{self, IoSlice, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, Interest, ReadBuf, Ready};

/// With the usual 208 KiB, the reply to a read of 1 MiB would have the server sleep and wake five times.
const SEND_BUFFER_BYTES: usize = 2 << 20;

pub(super) struct ReadHalf(AsyncFd<UnixStream>);

/// Dropping it ends the stream for the client.
pub(super) struct WriteHalf(UnixStream);

pub(super) fn split(stream: tokio::net::UnixStream) -> io::Result<(ReadHalf, WriteHalf)> {
    let stream = stream.into_std()?;
    set_send_buffer(&stream, SEND_BUFFER_BYTES)?;
    Ok((ReadHalf(register(&stream, Interest::READABLE)?), WriteHalf(stream)))
}

/// Sets the size of a socket's send buffer. Without privileges, the system's limit applies.
pub fn set_send_buffer(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    let forced = setsockopt(socket, sockopt::SndBufForce, &bytes);
    Ok(forced.or_else(|_| setsockopt(socket, sockopt::SndBuf, &bytes))?)
}

#[allow(unsafe_code, reason = "tokio can't check that the descriptor stays open")]
fn register(stream: &UnixStream, interest: Interest) -> io::Result<AsyncFd<UnixStream>> {
    let duplicate = stream.try_clone()?;
    // SAFETY: a `UnixStream` owns its descriptor until it is dropped, and this one is never replaced.
    Ok(unsafe { AsyncFd::register_with_interest(duplicate, interest) }?)
}

impl ReadHalf {
    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        Ok(self.0.ready(interest).await?.ready())
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut readiness = ready!(self.0.poll_read_ready(context))?;
            let Ok(read) = readiness.try_io(|it| it.get_ref().read(buffer.initialize_unfilled())) else { continue };
            buffer.advance(read?);
            if buffer.remaining() > 0 {
                // The socket is empty, which saves the call that would say so. The end of the stream is never cleared.
                readiness.clear_ready();
            }
            return Poll::Ready(Ok(()));
        }
    }
}

impl WriteHalf {
    pub async fn write_all(&mut self, mut unsent: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut space = None;
        while !unsent.is_empty() {
            match self.0.write_vectored(unsent) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => IoSlice::advance_slices(&mut unsent, sent),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let polled = space.take().map_or_else(|| register(&self.0, Interest::WRITABLE), Ok)?;
                    space.insert(polled).writable().await?.clear_ready();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        // The client may be gone.
        let _ = self.0.shutdown(std::net::Shutdown::Write);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn more_than_fits_the_socket_goes_both_ways_and_is_followed_by_the_end() {
        let (server, mut client) = tokio::net::UnixStream::pair().unwrap();
        let (mut read, mut write) = split(server).unwrap();
        let sent: Vec<u8> = (0..4_000_001u32).flat_map(u32::to_le_bytes).collect();
        let (mut received, mut echoed) = (Vec::new(), Vec::new());
        let echo = async {
            read.read_to_end(&mut received).await.unwrap();
            write.write_all(&mut [IoSlice::new(&received), IoSlice::new(&[])]).await.unwrap();
            drop(write);
        };
        let ask = async {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
            client.read_to_end(&mut echoed).await.unwrap();
        };
        tokio::join!(echo, ask);
        assert!(echoed == sent);
    }
}
