//! The way of DRBD's question "is the other node outdated?" to the log: the kernel runs `drbdadm`, that our command, which
//! asks the daemon on a socket and tells the kernel by its exit code.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// DRBD's code for "it is outdated": the guest goes on.
const OUTDATED: u8 = 4;
/// Any other that it does not know: everything stands still.
const UNKNOWN: u8 = 1;
/// Pause before a daemon is asked again that is not there.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// The daemon's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fenced {
    /// It is committed that the other one is outdated.
    Outdated,
    /// This node is the primary no more.
    Deposed,
}

impl Fenced {
    /// As it is written on the socket.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Outdated => "outdated\n",
            Self::Deposed => "deposed\n",
        }
    }
}

/// Asks the daemon behind `socket` until it answers, and returns the exit code for DRBD. It may take as long as the log can't be
/// reached: until then nobody knows which of the two nodes is to go on. Blocking.
pub fn ask(socket: &Path, disk: &str) -> u8 {
    loop {
        let answer = UnixStream::connect(socket).and_then(|mut stream| {
            writeln!(stream, "{disk}")?;
            let mut line = String::new();
            BufReader::new(stream).read_line(&mut line)?;
            Ok(line)
        });
        match answer {
            Ok(line) if line == Fenced::Outdated.word() => return OUTDATED,
            Ok(line) if line == Fenced::Deposed.word() => return UNKNOWN,
            // It is being restarted.
            _ => std::thread::sleep(ASK_AGAIN),
        }
    }
}
