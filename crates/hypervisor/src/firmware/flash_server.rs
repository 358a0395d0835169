//! Serves the flash device to QEMU: the least of NBD that it needs, for one client.

use std::io::{self, Read, Write};

use super::flash::{FLASH_BYTES, Flash};
use crate::nbd::{option, transmission};

/// Fixed newstyle, without padding.
const GREETING: &[u8] = b"NBDMAGICIHAVEOPT\x00\x03";
/// `NBD_FLAG_HAS_FLAGS` and `NBD_FLAG_SEND_FLUSH`.
const EXPORT_FLAGS: u16 = 1 | 4;
const MAX_OPTION_BYTES: usize = 8192;

/// Answers requests until QEMU disconnects.
pub(super) fn serve(mut socket: impl Read + Write, mut flash: Flash) -> io::Result<()> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match negotiate(&mut socket).and_then(|()| transmit(&mut socket, &mut flash)) {
        Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => Ok(()),
        outcome => outcome,
    }
}

fn negotiate(socket: &mut (impl Read + Write)) -> io::Result<()> {
    socket.write_all(GREETING)?;
    let _client_flags: [u8; 4] = take(socket)?;
    loop {
        let (magic, kind) = (u64::from_be_bytes(take(socket)?), u32::from_be_bytes(take(socket)?));
        let length = u32::from_be_bytes(take(socket)?) as usize;
        if magic != option::MAGIC || length > MAX_OPTION_BYTES {
            return Err(malformed());
        }
        socket.read_exact(&mut vec![0; length])?;
        let mut reply = |reply: u32, data: &[u8]| {
            let header = [kind, reply, data.len() as u32].map(u32::to_be_bytes).concat();
            socket.write_all(&[&option::REPLY_MAGIC.to_be_bytes()[..], &header, data].concat())
        };
        if kind == option::GO {
            let export = [&[0, 0][..], &(FLASH_BYTES as u64).to_be_bytes(), &EXPORT_FLAGS.to_be_bytes()].concat();
            reply(option::INFO, &export)?;
            return reply(option::ACKNOWLEDGED, &[]);
        }
        reply(option::UNSUPPORTED, &[])?;
    }
}

fn transmit(socket: &mut (impl Read + Write), flash: &mut Flash) -> io::Result<()> {
    loop {
        let mut header = &take::<28>(socket)?[..];
        let magic = u32::from_be_bytes(take(&mut header)?);
        let _flags: [u8; 2] = take(&mut header)?;
        let (command, cookie) = (u16::from_be_bytes(take(&mut header)?), take::<8>(&mut header)?);
        let (offset, length) = (u64::from_be_bytes(take(&mut header)?), u32::from_be_bytes(take(&mut header)?));
        if magic != transmission::REQUEST_MAGIC || offset.saturating_add(length.into()) > FLASH_BYTES as u64 {
            return Err(malformed());
        }
        let (offset, length) = (offset as usize, length as usize);
        let mut reply = [&transmission::REPLY_MAGIC.to_be_bytes()[..], &[0; 4], &cookie].concat();
        match command {
            transmission::READ => reply.extend(flash.read(offset, length)),
            transmission::WRITE => {
                let mut data = vec![0; length];
                socket.read_exact(&mut data)?;
                flash.write(offset, &data);
            }
            transmission::FLUSH => flash.flush(),
            transmission::DISCONNECT => return Ok(()),
            _ => return Err(malformed()),
        }
        socket.write_all(&reply)?;
    }
}

fn take<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "QEMU sent a malformed request")
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    use super::super::disk::Disk;
    use super::*;

    #[test]
    fn qemus_client_reads_writes_and_flushes() {
        let directory = tempfile::tempdir().unwrap();
        let (path, template) = (directory.path().join("socket"), directory.path().join("template"));
        std::fs::write(&template, vec![0xff; FLASH_BYTES]).unwrap();
        let listener = UnixListener::bind(&path).unwrap();
        let mut disk = Disk::blank();
        let flash = Flash::load(disk.reopen(), &template).unwrap();
        let server = std::thread::spawn(move || serve(listener.accept()?.0, flash));
        let commands = ["length", "read -P 255 0 528k", "write -P 1 512 512", "write -P 2 0 1", "flush"];
        let output = Command::new("qemu-io")
            .args(["-f", "raw", &format!("nbd+unix://?socket={}", path.display())])
            .args(commands.into_iter().flat_map(|command| ["-c", command]))
            .output()
            .unwrap();
        assert!(output.status.success() && output.stdout.starts_with(b"528 KiB"), "{output:?}");
        server.join().unwrap().unwrap();
        let stored = disk.read(0, 1025);
        assert_eq!([0, 1, 512, 1023, 1024].map(|offset| stored[offset]), [2, 0xff, 1, 1, 0xff]);
    }
}
