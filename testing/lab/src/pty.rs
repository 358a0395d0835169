//! Runs commands on a pseudo-terminal, for interactive programs such as consoles.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use nix::pty::{Winsize, openpty};

use crate::exec::Exec;
use crate::sys::{self, PidFd, Terminal};
use crate::{Error, coverage};

/// A command on an 80×24 pseudo-terminal. It is killed on drop.
#[derive(Debug)]
pub struct Pty {
    terminal: File,
    child: Child,
    node: String,
    line: String,
    /// Output that was read but not yet returned.
    unread: Vec<u8>,
}

impl Pty {
    pub(crate) fn start(exec: &Exec) -> Result<Pty, Error> {
        let failed = |error| Error::exec(exec.node_name(), &exec.line())(error);
        let size = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
        let pair = openpty(&size, None).map_err(|e| failed(e.into()))?;
        for fd in [&pair.master, &pair.slave] {
            let flags = nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::FD_CLOEXEC);
            nix::fcntl::fcntl(fd, flags).map_err(|e| failed(e.into()))?;
        }
        let mut command = exec.command(Terminal::OnStdin)?;
        let slave = || pair.slave.try_clone().map_err(failed);
        command.stdin(slave()?).stdout(slave()?).stderr(slave()?);
        let child = command.spawn().map_err(failed)?;
        // Close our copies of the slave side, so that the command's exit ends the stream.
        drop(command);
        Ok(Pty {
            terminal: pair.master.into(),
            child,
            node: exec.node_name().to_owned(),
            line: exec.line(),
            unread: Vec::new(),
        })
    }

    /// Sends input to the command.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.terminal.write_all(bytes).map_err(|error| self.failed(error))
    }

    /// Reads up to and including `wanted`. Any further output is kept for the next call.
    pub fn read_until(&mut self, wanted: &str, timeout: Duration) -> Result<String, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(at) = find(&self.unread, wanted.as_bytes()) {
                let rest = self.unread.split_off(at + wanted.len());
                let seen = std::mem::replace(&mut self.unread, rest);
                return Ok(String::from_utf8_lossy(&seen).into_owned());
            }
            if !self.read_some(deadline)? {
                let seen = String::from_utf8_lossy(&self.unread).into_owned();
                return Err(Error::timeout(format!("'{wanted}' from '{}'", self.line), &self.node, timeout, seen));
            }
        }
    }

    /// Returns the next output, or `None` at EOF or after `timeout`.
    pub fn read(&mut self, timeout: Duration) -> Result<Option<Vec<u8>>, Error> {
        let deadline = Instant::now() + timeout;
        if self.unread.is_empty() && !self.read_some(deadline)? {
            return Ok(None);
        }
        Ok(Some(std::mem::take(&mut self.unread)))
    }

    /// Reads until the command exits, and returns its exit status and the unread output.
    pub fn finish(mut self, timeout: Duration) -> Result<(ExitStatus, String), Error> {
        let deadline = Instant::now() + timeout;
        while self.read_some(deadline)? {}
        let left = deadline.saturating_duration_since(Instant::now());
        let ended = PidFd::open(self.child.id() as i32).and_then(|fd| fd.wait(left));
        let seen = String::from_utf8_lossy(&self.unread).into_owned();
        if !ended.map_err(|error| self.failed(error))? {
            return Err(Error::timeout(format!("end of '{}'", self.line), &self.node, timeout, seen));
        }
        let status = self.child.wait().map_err(|error| self.failed(error))?;
        coverage::record(&self.line, status);
        Ok((status, seen))
    }

    /// Reads available output, waiting until `deadline`. Returns false on timeout or EOF.
    fn read_some(&mut self, deadline: Instant) -> Result<bool, Error> {
        let mut buffer = [0; 4096];
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if sys::readable(self.terminal.as_fd(), left).map_err(|error| self.failed(error))? {
                break;
            }
            if left.is_zero() {
                return Ok(false);
            }
        }
        match self.terminal.read(&mut buffer) {
            Ok(n) => {
                self.unread.extend_from_slice(&buffer[..n]);
                Ok(n > 0)
            }
            // The slave side is closed.
            Err(error) if error.raw_os_error() == Some(libc::EIO) => Ok(false),
            Err(error) => Err(self.failed(error)),
        }
    }

    fn failed(&self, error: io::Error) -> Error {
        Error::exec(&self.node, &self.line)(error)
    }
}

impl Drop for Pty {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    text.windows(wanted.len().max(1)).position(|window| window == wanted)
}
