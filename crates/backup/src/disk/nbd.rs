//! A blocking NBD client with structured replies and metadata contexts. Each connection has one request in flight.
//!
//! Unlike the client in the crate `nbd`, it never reconnects: an export of the same name could have other content.

use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::path::Path;

use bytes::BufMut as _;
use parking_lot::{Mutex, MutexGuard};

use super::{Access, OpenDisk};

const GREETING: &[u8; 16] = b"NBDMAGICIHAVEOPT";
const FIXED_NEWSTYLE: u32 = 1;
const OPTION_GO: u32 = 7;
const OPTION_STRUCTURED_REPLY: u32 = 8;
const OPTION_SET_META_CONTEXT: u32 = 10;
const REPLY_ACK: u32 = 1;
const REPLY_INFO: u32 = 3;
const REPLY_META_CONTEXT: u32 = 4;
const REPLY_ERROR: u32 = 1 << 31;

const FLAG_READ_ONLY: u16 = 1 << 1;
const FLAG_FLUSH: u16 = 1 << 2;
const FLAG_WRITE_ZEROES: u16 = 1 << 6;
const FLAG_MULTI_CONN: u16 = 1 << 8;

const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const STRUCTURED_REPLY_MAGIC: u32 = 0x668e_33ef;
const READ: u16 = 0;
const WRITE: u16 = 1;
const DISCONNECT: u16 = 2;
const FLUSH: u16 = 3;
const WRITE_ZEROES: u16 = 6;
const BLOCK_STATUS: u16 = 7;

const CHUNK_DONE: u16 = 1;
const CHUNK_NONE: u16 = 0;
const CHUNK_DATA: u16 = 1;
const CHUNK_HOLE: u16 = 2;
const CHUNK_STATUS: u16 = 5;
const CHUNK_ERROR: u16 = 1 << 15;

const ALLOCATION: &str = "base:allocation";
const STATE_ZERO: u32 = 2;
const STATE_DIRTY: u32 = 1;

/// One for each thread, if the server allows it.
const CONNECTIONS: usize = crate::parallel::MAX_THREADS;
/// The longest request without a payload, in bytes.
const MAX_RANGE: u64 = 1 << 30;
/// The longest reply other than data, in bytes.
const MAX_REPLY: u32 = 32 << 20;

pub(super) struct NbdDisk {
    size: u64,
    flags: u16,
    connections: Vec<Mutex<Connection>>,
    /// The IDs of the contexts on the first connection.
    allocation: Option<u32>,
    bitmap: Option<u32>,
}

impl NbdDisk {
    pub fn open(socket: &Path, export: &str, access: Access<'_>) -> io::Result<Self> {
        let mut first = Connection::open(socket)?;
        let (mut allocation, mut bitmap) = (None, None);
        if let Access::Read { bitmap: name } = access {
            let name = name.map(|name| format!("qemu:dirty-bitmap:{name}"));
            for (id, context) in first.select_contexts(export, [Some(ALLOCATION), name.as_deref()])? {
                if context == ALLOCATION.as_bytes() {
                    allocation = Some(id);
                } else if name.as_ref().is_some_and(|name| name.as_bytes() == context) {
                    bitmap = Some(id);
                }
            }
        }
        let (size, flags) = first.go(export)?;
        if matches!(access, Access::Write) && flags & FLAG_READ_ONLY != 0 {
            return Err(io::Error::other("it is read-only"));
        }
        let mut connections = vec![Mutex::new(first)];
        while flags & FLAG_MULTI_CONN != 0 && connections.len() < CONNECTIONS {
            let mut connection = Connection::open(socket)?;
            connection.go(export)?;
            connections.push(Mutex::new(connection));
        }
        Ok(Self { size, flags, connections, allocation, bitmap })
    }

    fn connection(&self, thread: usize) -> MutexGuard<'_, Connection> {
        self.connections[thread % self.connections.len()].lock()
    }

    /// Calls `found` for the extents of a context whose state satisfies `is_wanted`.
    fn find(
        &self,
        context: u32,
        range: Range<u64>,
        is_wanted: fn(u32) -> bool,
        found: &mut dyn FnMut(Range<u64>),
    ) -> io::Result<()> {
        let mut position = range.start;
        while position < range.end {
            let before = position;
            for (length, state) in
                self.connection(0).block_status(context, position, MAX_RANGE.min(range.end - position))?
            {
                // The last extent may reach beyond the request.
                let end = range.end.min(position + u64::from(length));
                if end > position && is_wanted(state) {
                    found(position..end);
                }
                position = end;
            }
            if position == before {
                return Err(violation());
            }
        }
        Ok(())
    }
}

impl OpenDisk for NbdDisk {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, thread: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.connection(thread).read(offset, buffer)
    }

    fn write(&self, thread: usize, offset: u64, data: &[u8]) -> io::Result<()> {
        self.connection(thread).command(WRITE, offset, data.len() as u64, data)
    }

    fn write_zeroes(&self, range: Range<u64>) -> io::Result<()> {
        let has_command = self.flags & FLAG_WRITE_ZEROES != 0;
        let step = if has_command { MAX_RANGE } else { 1 << 20 };
        range.clone().step_by(step as usize).try_for_each(|offset| {
            let length = step.min(range.end - offset);
            if has_command {
                self.connection(0).command(WRITE_ZEROES, offset, length, &[])
            } else {
                self.write(0, offset, &vec![0; length as usize])
            }
        })
    }

    fn flush(&self) -> io::Result<()> {
        // There are several connections only if a flush on one covers all.
        if self.flags & FLAG_FLUSH == 0 { Ok(()) } else { self.connection(0).command(FLUSH, 0, 0, &[]) }
    }

    fn find_data(&self, range: Range<u64>, found: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        match self.allocation {
            Some(context) => self.find(context, range, |state| state & STATE_ZERO == 0, found)?,
            None => found(range),
        }
        Ok(())
    }

    fn find_changes(&self, range: Range<u64>, found: &mut dyn FnMut(Range<u64>)) -> io::Result<bool> {
        let Some(context) = self.bitmap else { return Ok(false) };
        self.find(context, range, |state| state & STATE_DIRTY != 0, found).map(|()| true)
    }
}

struct Connection {
    stream: UnixStream,
    is_structured: bool,
    is_transmitting: bool,
}

/// The replies to an option before its acknowledgement, or the text of its refusal.
type OptionReplies = Result<Vec<(u32, Vec<u8>)>, String>;

impl Connection {
    fn open(socket: &Path) -> io::Result<Self> {
        let mut connection =
            Self { stream: UnixStream::connect(socket)?, is_structured: false, is_transmitting: false };
        if !connection.array::<18>()?.starts_with(GREETING) {
            return Err(violation());
        }
        connection.stream.write_all(&FIXED_NEWSTYLE.to_be_bytes())?;
        connection.is_structured = connection.option(OPTION_STRUCTURED_REPLY, &[])?.is_ok();
        Ok(connection)
    }

    /// Returns the IDs and names of those contexts that the server has.
    fn select_contexts(&mut self, export: &str, names: [Option<&str>; 2]) -> io::Result<Vec<(u32, Vec<u8>)>> {
        if !self.is_structured {
            return Ok(Vec::new());
        }
        let mut data = Vec::new();
        put_string(&mut data, export);
        data.put_u32(names.iter().flatten().count() as u32);
        names.into_iter().flatten().for_each(|name| put_string(&mut data, name));
        let replies = self.option(OPTION_SET_META_CONTEXT, &data)?.unwrap_or_default();
        let contexts = replies.iter().filter(|(kind, _)| *kind == REPLY_META_CONTEXT);
        Ok(contexts
            .filter_map(|(_, data)| data.split_first_chunk())
            .map(|(id, name)| (u32::from_be_bytes(*id), name.to_vec()))
            .collect())
    }

    /// Opens an export, and returns its size and flags.
    fn go(&mut self, export: &str) -> io::Result<(u64, u16)> {
        let mut data = Vec::new();
        put_string(&mut data, export);
        data.put_u16(0);
        let replies =
            self.option(OPTION_GO, &data)?.map_err(|text| io::Error::other(format!("the server refused: {text}")))?;
        self.is_transmitting = true;
        let info = replies.iter().find_map(|(kind, data)| match (*kind, data.as_slice()) {
            (REPLY_INFO, [0, 0, size @ .., high, low]) => {
                Some((u64::from_be_bytes(size.try_into().ok()?), u16::from_be_bytes([*high, *low])))
            }
            _ => None,
        });
        info.ok_or_else(violation)
    }

    fn option(&mut self, option: u32, data: &[u8]) -> io::Result<OptionReplies> {
        let mut request = GREETING[8..].to_vec();
        request.put_u32(option);
        request.put_u32(data.len() as u32);
        request.put_slice(data);
        self.stream.write_all(&request)?;
        let mut replies = Vec::new();
        loop {
            // The magic number and the option.
            self.array::<12>()?;
            let (kind, length) = (self.u32()?, self.u32()?);
            let data = self.payload(length)?;
            match kind {
                REPLY_ACK => return Ok(Ok(replies)),
                REPLY_ERROR.. => return Ok(Err(String::from_utf8_lossy(&data).into_owned())),
                _ => replies.push((kind, data)),
            }
        }
    }

    fn command(&mut self, kind: u16, offset: u64, length: u64, data: &[u8]) -> io::Result<()> {
        self.send(kind, offset, length, data)?;
        self.receive(|_, _, _| Err(violation())).map(drop)
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.send(READ, offset, buffer.len() as u64, &[])?;
        let mut received = 0;
        let is_structured = self.receive(|connection, kind, length| {
            let start = u64::from_be_bytes(connection.array()?).checked_sub(offset).ok_or_else(violation)? as usize;
            let length = match (kind, length) {
                (CHUNK_DATA, 8..) => length - 8,
                (CHUNK_HOLE, 12) => connection.u32()?,
                _ => return Err(violation()),
            };
            let part = buffer.get_mut(start..start.saturating_add(length as usize)).ok_or_else(violation)?;
            received += part.len();
            if kind == CHUNK_DATA {
                return connection.stream.read_exact(part);
            }
            part.fill(0);
            Ok(())
        })?;
        match is_structured {
            false => self.stream.read_exact(buffer),
            true if received == buffer.len() => Ok(()),
            true => Err(violation()),
        }
    }

    /// Returns the lengths and states of a context's extents from `offset` on.
    fn block_status(&mut self, context: u32, offset: u64, length: u64) -> io::Result<Vec<(u32, u32)>> {
        self.send(BLOCK_STATUS, offset, length, &[])?;
        let mut extents = Vec::new();
        self.receive(|connection, kind, length| {
            let payload = connection.payload(length)?;
            let words: Vec<_> = payload.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word)).collect();
            let (id, descriptors) = words.split_first().filter(|_| kind == CHUNK_STATUS).ok_or_else(violation)?;
            if *id == context {
                extents = descriptors.as_chunks().0.iter().map(|[length, state]| (*length, *state)).collect();
            }
            Ok(())
        })?;
        Ok(extents)
    }

    fn send(&mut self, kind: u16, offset: u64, length: u64, data: &[u8]) -> io::Result<()> {
        let mut header = Vec::with_capacity(28);
        header.put_u32(REQUEST_MAGIC);
        header.put_u16(0);
        header.put_u16(kind);
        header.put_u64(0);
        header.put_u64(offset);
        header.put_u32(length as u32);
        self.stream.write_all(&header)?;
        self.stream.write_all(data)
    }

    /// Receives a reply, and returns whether it was structured. `chunk` reads the payload of a type and a length.
    fn receive(&mut self, chunk: impl FnMut(&mut Self, u16, u32) -> io::Result<()>) -> io::Result<bool> {
        self.receive_chunks(chunk).inspect_err(|_| {
            // The next thread on this connection must not take the rest of this reply for its own.
            let _ = self.stream.shutdown(std::net::Shutdown::Both);
        })
    }

    fn receive_chunks(&mut self, mut chunk: impl FnMut(&mut Self, u16, u32) -> io::Result<()>) -> io::Result<bool> {
        loop {
            let (magic, word, _cookie) = (self.u32()?, self.u32()?, self.array::<8>()?);
            match magic {
                SIMPLE_REPLY_MAGIC if word == 0 => return Ok(false),
                SIMPLE_REPLY_MAGIC => return Err(io::Error::from_raw_os_error(word as i32)),
                STRUCTURED_REPLY_MAGIC => {}
                _ => return Err(violation()),
            }
            let (flags, kind, length) = ((word >> 16) as u16, word as u16, self.u32()?);
            match kind {
                CHUNK_NONE => {}
                CHUNK_ERROR.. => return Err(io::Error::from_raw_os_error(self.u32()? as i32)),
                _ => chunk(self, kind, length)?,
            }
            if flags & CHUNK_DONE != 0 {
                return Ok(true);
            }
        }
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the server closed the connection"),
            _ => error,
        })?;
        Ok(bytes)
    }

    fn u32(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn payload(&mut self, length: u32) -> io::Result<Vec<u8>> {
        if length > MAX_REPLY {
            return Err(violation());
        }
        let mut payload = vec![0; length as usize];
        self.stream.read_exact(&mut payload).map(|()| payload)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.is_transmitting {
            let _ = self.send(DISCONNECT, 0, 0, &[]);
        }
    }
}

fn put_string(data: &mut Vec<u8>, text: &str) {
    data.put_u32(text.len() as u32);
    data.put_slice(text.as_bytes());
}

fn violation() -> io::Error {
    io::Error::other("the server violated the NBD protocol")
}
