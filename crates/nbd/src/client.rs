//! A client for this crate's server, which presents an export as a [`Device`] in another process.
//!
//! Each connection carries one request at a time, so a cancelled request just closes its own. Like QEMU, the client
//! repeats a request whose connection broke.

use std::io;

use async_trait::async_trait;
use bytes::{BufMut as _, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

use crate::device::{Device, IoRefusal};
use crate::wire::options::{HANDSHAKE_FLAGS, OPTION_MAGIC, greeting};
use crate::wire::requests::{COMMAND_FUA, COMMAND_NO_HOLE, REQUEST_MAGIC, SIMPLE_REPLY_MAGIC, device_error};

/// Maximum number of requests in flight.
const MAX_CONNECTIONS: usize = 8;
/// Maximum length of a request without payload, in bytes. The field has 32 bits.
const MAX_RANGE: u64 = 1 << 30;

const EXPORT_NAME: u32 = 1;
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;
const TRIM: u16 = 4;
const WRITE_ZEROES: u16 = 6;

/// An export of a device with [`Device::multi_conn`], and what NBD does not tell about it.
#[async_trait]
pub trait Remote: Send + Sync + 'static {
    /// Returns the export's name.
    fn name(&self) -> &str;

    /// Waits for a new connection to the server. Returns `None` if the export has ended.
    async fn connect(&self) -> Option<UnixStream>;

    /// See [`Device::size`].
    fn size(&self) -> u64;

    /// See [`Device::has_holes`].
    fn has_holes(&self) -> bool;
}

/// The client of one export.
pub struct Client<R> {
    remote: R,
    idle: Mutex<Vec<UnixStream>>,
    permits: Semaphore,
}

impl<R: Remote> Client<R> {
    /// Returns a client that connects when it is first used.
    pub fn new(remote: R) -> Self {
        Self { remote, idle: Mutex::default(), permits: Semaphore::new(MAX_CONNECTIONS) }
    }

    /// Returns the export.
    pub fn remote(&self) -> &R {
        &self.remote
    }

    async fn request(&self, kind: u16, flags: u16, offset: u64, len: u32, data: &[u8]) -> Result<Bytes, IoRefusal> {
        let _permit = self.permits.acquire().await;
        let mut header = Vec::new();
        header.put_u32(REQUEST_MAGIC);
        header.put_u16(flags);
        header.put_u16(kind);
        header.put_u64(0);
        header.put_u64(offset);
        header.put_u32(len);
        loop {
            let mut stream = self.connection().await?;
            if let Ok(reply) = exchange(&mut stream, &header, data, if kind == READ { len } else { 0 }).await {
                self.idle.lock().push(stream);
                return reply;
            }
        }
    }

    async fn connection(&self) -> Result<UnixStream, IoRefusal> {
        if let Some(stream) = self.idle.lock().pop() {
            return Ok(stream);
        }
        loop {
            let mut stream = self.remote.connect().await.ok_or(IoRefusal::Closing)?;
            if handshake(&mut stream, self.remote.name()).await.is_ok() {
                return Ok(stream);
            }
        }
    }

    async fn request_range(&self, kind: u16, flags: u16, offset: u64, len: u64) -> Result<(), IoRefusal> {
        for done in (0..len).step_by(MAX_RANGE as usize) {
            self.request(kind, flags, offset + done, MAX_RANGE.min(len - done) as u32, &[]).await?;
        }
        Ok(())
    }
}

async fn handshake(stream: &mut UnixStream, name: &str) -> io::Result<()> {
    stream.read_exact(&mut greeting()).await?;
    let mut option = Vec::new();
    option.put_u32(HANDSHAKE_FLAGS.into());
    option.put_u64(OPTION_MAGIC);
    option.put_u32(EXPORT_NAME);
    option.put_u32(name.len() as u32);
    option.put_slice(name.as_bytes());
    stream.write_all(&option).await?;
    // The size and the flags.
    stream.read_exact(&mut [0; 10]).await.map(drop)
}

/// Sends a request, and reads a reply that has `len` bytes of data unless it is an error.
async fn exchange(
    stream: &mut UnixStream,
    header: &[u8],
    data: &[u8],
    len: u32,
) -> io::Result<Result<Bytes, IoRefusal>> {
    stream.write_all_buf(&mut bytes::Buf::chain(header, data)).await?;
    let reply = stream.read_u128().await?;
    let (magic, code) = ((reply >> 96) as u32, (reply >> 64) as u32);
    if magic != SIMPLE_REPLY_MAGIC {
        return Err(io::ErrorKind::InvalidData.into());
    }
    if code != 0 {
        let known = [IoRefusal::ReadOnly, IoRefusal::Range, IoRefusal::NoSpace, IoRefusal::Closing];
        return Ok(Err(known.into_iter().find(|it| device_error(*it).0 == code).unwrap_or(IoRefusal::BackingFailed)));
    }
    let mut data = vec![0; len as usize];
    stream.read_exact(&mut data).await?;
    Ok(Ok(data.into()))
}

fn flag(flag: u16, is_set: bool) -> u16 {
    if is_set { flag } else { 0 }
}

#[async_trait]
impl<R: Remote> Device for Client<R> {
    fn size(&self) -> u64 {
        self.remote.size()
    }

    async fn has_holes(&self) -> bool {
        self.remote.has_holes()
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        self.request(READ, 0, offset, len, &[]).await
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), IoRefusal> {
        // The server would close the connection each time.
        let len = u32::try_from(data.len()).ok().filter(|len| *len <= crate::MAX_PAYLOAD).ok_or(IoRefusal::Range)?;
        self.request(WRITE, flag(COMMAND_FUA, fua), offset, len, &data).await.map(drop)
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        self.request(FLUSH, 0, 0, 0, &[]).await.map(drop)
    }

    async fn trim(&self, offset: u64, len: u64, fua: bool) -> Result<(), IoRefusal> {
        self.request_range(TRIM, flag(COMMAND_FUA, fua), offset, len).await
    }

    async fn write_zeroes(&self, offset: u64, len: u64, fua: bool, may_unmap: bool) -> Result<(), IoRefusal> {
        self.request_range(WRITE_ZEROES, flag(COMMAND_FUA, fua) | flag(COMMAND_NO_HOLE, !may_unmap), offset, len).await
    }
}
