//! NBD's constants, and the client's side of its handshake.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Timeout for each read and write of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) mod option {
    pub const MAGIC: u64 = 0x4948_4156_454f_5054;
    pub const REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
    /// `NBD_OPT_GO`: select an export and enter transmission.
    pub const GO: u32 = 7;
    pub const ACKNOWLEDGED: u32 = 1;
    pub const INFO: u32 = 3;
    pub const ERROR: u32 = 1 << 31;
    pub const UNSUPPORTED: u32 = ERROR | 1;
}

pub(crate) mod transmission {
    pub const REQUEST_MAGIC: u32 = 0x2560_9513;
    pub const REPLY_MAGIC: u32 = 0x6744_6698;
    pub const READ: u16 = 0;
    pub const WRITE: u16 = 1;
    pub const DISCONNECT: u16 = 2;
    pub const FLUSH: u16 = 3;
    /// The flag of a write that must be durable before its reply.
    pub const FUA: u16 = 1;
}

/// An export of a local NBD server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Export {
    pub socket: PathBuf,
    pub name: String,
}

/// A connection that has completed the handshake.
pub(crate) struct Connection {
    pub stream: UnixStream,
    pub bytes: u64,
    pub flags: u16,
}

impl Export {
    /// Connects and performs the handshake. Blocks.
    pub fn connect(&self) -> io::Result<Connection> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        stream.set_write_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let (bytes, flags) = handshake(&mut stream, &self.name)?;
        // A mirrored disk may hold a request for any length of time.
        stream.set_read_timeout(None)?;
        stream.set_write_timeout(None)?;
        Ok(Connection { stream, bytes, flags })
    }
}

/// Performs the handshake, and returns the export's size in bytes and its transmission flags.
fn handshake(stream: &mut (impl Read + Write), name: &str) -> io::Result<(u64, u16)> {
    let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, format!("the server {what}"));
    let mut greeting = [0; 18];
    stream.read_exact(&mut greeting)?;
    if !greeting.starts_with(b"NBDMAGICIHAVEOPT") {
        return Err(invalid("does not speak NBD"));
    }
    // Echo the server's flags: fixed newstyle, no zeroes.
    stream.write_all(&u32::from(greeting[17] & 3).to_be_bytes())?;
    let mut request = option::MAGIC.to_be_bytes().to_vec();
    request.extend(option::GO.to_be_bytes());
    request.extend((name.len() as u32 + 6).to_be_bytes());
    request.extend((name.len() as u32).to_be_bytes());
    request.extend(name.as_bytes());
    request.extend([0, 0]);
    stream.write_all(&request)?;
    let mut found = None;
    loop {
        let mut header = [0; 20];
        stream.read_exact(&mut header)?;
        let number = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        if !header.starts_with(&option::REPLY_MAGIC.to_be_bytes()) || number(16) > 64 * 1024 {
            return Err(invalid("sent a malformed reply"));
        }
        let mut data = vec![0; number(16) as usize];
        stream.read_exact(&mut data)?;
        match (number(12), data.as_slice()) {
            (option::ACKNOWLEDGED, _) => return found.ok_or_else(|| invalid("did not report the export's size")),
            (option::INFO, [0, 0, size @ .., f0, f1]) if size.len() == 8 => {
                let size = size.iter().fold(0, |size, byte| size << 8 | u64::from(*byte));
                found = Some((size, u16::from_be_bytes([*f0, *f1])));
            }
            (kind, message) if kind & option::ERROR != 0 => {
                return Err(invalid(&format!("refuses export '{name}': {}", String::from_utf8_lossy(message))));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mock server with scripted output, which records its input.
    struct Server {
        output: io::Cursor<Vec<u8>>,
        input: Vec<u8>,
    }

    impl Read for Server {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.output.read(buffer)
        }
    }

    impl Write for Server {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.input.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn server(replies: &[(u32, &[u8])]) -> Server {
        let mut output = b"NBDMAGICIHAVEOPT\x00\x03".to_vec();
        for (kind, data) in replies {
            output.extend(option::REPLY_MAGIC.to_be_bytes());
            output.extend(option::GO.to_be_bytes());
            output.extend(kind.to_be_bytes());
            output.extend((data.len() as u32).to_be_bytes());
            output.extend(*data);
        }
        Server { output: io::Cursor::new(output), input: Vec::new() }
    }

    #[test]
    fn an_export_is_agreed_on() {
        let export = [0, 0, 0, 0, 0, 0, 0x40, 0, 0, 0, 0, 0x2d];
        let mut server = server(&[(option::INFO, &export), (option::INFO, &[0, 3, 1]), (option::ACKNOWLEDGED, &[])]);
        assert_eq!(handshake(&mut server, "run-1").unwrap(), (1 << 30, 0x2d));
        assert_eq!(server.input, b"\0\0\0\x03IHAVEOPT\0\0\0\x07\0\0\0\x0b\0\0\0\x05run-1\0\0");
    }

    #[test]
    fn a_server_that_refuses_is_quoted() {
        let mut refuses = server(&[(option::ERROR | 6, b"no such run")]);
        let error = handshake(&mut refuses, "run-1").unwrap_err().to_string();
        assert!(error.contains("'run-1'") && error.contains("no such run"), "{error}");
        let mut silent = server(&[]);
        assert!(handshake(&mut silent, "run-1").is_err());
    }
}
