//! A connection on which many threads have requests in flight, in the packets of SFTP. The relay of backups
//! uses them too.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;

use crate::Error;

/// The error of a connection that has worked before.
pub const LOST: io::ErrorKind = io::ErrorKind::ConnectionAborted;
/// How long the peer may answer no request at all. A single one may take longer, so that a slow link works.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// For how long one failure to connect is the answer for all threads. Servers ban clients that try too often.
const FAILURE_TTL: Duration = Duration::from_millis(900);
/// The bytes of a packet's type and ID, which count in its length.
const HEADER_SIZE: usize = 5;
/// The most bytes in the body of a packet.
pub const MAX_BODY_SIZE: usize = 256 << 20;

pub struct Packet {
    pub kind: u8,
    pub id: u32,
    pub body: Bytes,
}

impl Packet {
    pub fn read(mut from: impl Read) -> io::Result<Self> {
        let mut length = [0; 4];
        from.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if !(HEADER_SIZE..=HEADER_SIZE + MAX_BODY_SIZE).contains(&length) {
            return Err(malformed());
        }
        let mut content = vec![0; length];
        from.read_exact(&mut content)?;
        let mut body = Bytes::from(content);
        Ok(Self { kind: body.get_u8(), id: body.get_u32(), body })
    }

    pub fn write(mut to: impl Write, kind: u8, id: u32, body: &[&[u8]]) -> io::Result<()> {
        let length = HEADER_SIZE + body.iter().map(|part| part.len()).sum::<usize>();
        to.write_all(&[&(length as u32).to_be_bytes()[..], &[kind], &id.to_be_bytes()].concat())?;
        body.iter().try_for_each(|part| to.write_all(part))
    }
}

pub fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the server's answer is malformed")
}

pub struct Link {
    shared: Arc<Shared>,
    /// The last request's ID. It is locked while a request is written.
    last_id: Mutex<u32>,
}

struct Shared {
    socket: UnixStream,
    /// The requests in flight, or `None` once the connection is closed.
    waiting: Mutex<Option<HashMap<u32, mpsc::Sender<Packet>>>>,
    answers: AtomicU32,
}

impl Shared {
    fn close(&self) -> io::Error {
        self.waiting.lock().take();
        let _ = self.socket.shutdown(Shutdown::Both);
        io::Error::new(LOST, "the connection was lost")
    }

    fn deliver_answers(&self) {
        while let Ok(packet) = Packet::read(&self.socket)
            && let Some(sender) = self.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&packet.id))
        {
            self.answers.fetch_add(1, Ordering::Relaxed);
            // The request may have been abandoned.
            let _ = sender.send(packet);
        }
        self.close();
    }
}

impl Link {
    /// Reads the peer's first packet, which answers no request.
    pub fn open(socket: UnixStream) -> io::Result<(Self, Packet)> {
        socket.set_read_timeout(Some(IDLE_TIMEOUT))?;
        let greeting = Packet::read(&socket)?;
        socket.set_read_timeout(None)?;
        socket.set_write_timeout(Some(IDLE_TIMEOUT))?;
        let shared = Arc::new(Shared { socket, waiting: Mutex::new(Some(HashMap::new())), answers: 0.into() });
        let reader = Arc::clone(&shared);
        std::thread::spawn(move || reader.deliver_answers());
        Ok((Self { shared, last_id: Mutex::new(0) }, greeting))
    }

    pub fn send(&self, kind: u8, body: &[&[u8]]) -> io::Result<Pending<'_>> {
        let (shared, (sender, answer)) = (&*self.shared, mpsc::channel());
        let mut id = self.last_id.lock();
        *id = id.wrapping_add(1);
        if let Some(waiting) = shared.waiting.lock().as_mut() {
            waiting.insert(*id, sender);
        }
        Packet::write(&shared.socket, kind, *id, body).map_err(|_| shared.close())?;
        Ok(Pending { shared, answer })
    }
}

impl AsRef<Self> for Link {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// A request in flight.
pub struct Pending<'a> {
    shared: &'a Shared,
    answer: mpsc::Receiver<Packet>,
}

impl Pending<'_> {
    pub fn wait(self) -> io::Result<Packet> {
        let answers = || self.shared.answers.load(Ordering::Relaxed);
        loop {
            let before = answers();
            match self.answer.recv_timeout(IDLE_TIMEOUT) {
                Err(mpsc::RecvTimeoutError::Timeout) if answers() != before => {}
                answer => return answer.map_err(|_| self.shared.close()),
            }
        }
    }
}

/// The current connection, or when and why the last attempt to connect has failed.
pub struct Reconnecting<C>(Mutex<Result<Arc<C>, (Instant, Error)>>);

impl<C: AsRef<Link>> Reconnecting<C> {
    pub fn new(first: C) -> Self {
        Self(Mutex::new(Ok(Arc::new(first))))
    }

    pub fn get(&self, connect: impl FnOnce() -> Result<C, Error>) -> io::Result<Arc<C>> {
        let mut current = self.0.lock();
        let is_valid = match &*current {
            Ok(connection) => C::as_ref(connection).shared.waiting.lock().is_some(),
            Err((failed, error)) => error.kind.is_refusal() || failed.elapsed() < FAILURE_TTL,
        };
        if !is_valid {
            *current = connect().map(Arc::new).map_err(|error| (Instant::now(), error));
        }
        current.clone().map_err(|(_, error)| {
            let kind = if error.kind.is_refusal() { io::ErrorKind::PermissionDenied } else { LOST };
            io::Error::new(kind, error.message)
        })
    }
}
