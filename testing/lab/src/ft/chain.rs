//! The client of `cardume-guest chain`. It never reconnects, so it also fails if the guest boots.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use super::{Guest, WAIT_TIMEOUT};
use crate::probe::{CONTINUITY_PORT, in_console};

const PORT: u16 = 7002;
/// The pause between the requests of a [`ChainWatch`].
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// A request to the service.
#[derive(Debug, Clone, Copy)]
pub enum Ask {
    /// Only reply.
    Ping,
    /// Compare a block with the memory, overwrite it and sync it.
    Write,
    /// Compare all blocks with the memory.
    Check,
    /// End the background load.
    Idle,
    /// Compare and overwrite blocks in the background.
    LoadDisk,
    /// Compute in the background.
    LoadCpu,
    /// Overwrite memory in the background.
    LoadMemory,
}

impl Ask {
    fn line(self) -> &'static str {
        match self {
            Ask::Ping => "ping\n",
            Ask::Write => "write\n",
            Ask::Check => "check\n",
            Ask::Idle => "load idle\n",
            Ask::LoadDisk => "load disk\n",
            Ask::LoadCpu => "load cpu\n",
            Ask::LoadMemory => "load memory\n",
        }
    }
}

/// A reply that continues the chain.
#[derive(Debug, Clone, Copy)]
pub struct Reply {
    /// The time of arrival.
    pub at: Instant,
    /// The time since the request.
    pub took: Duration,
    /// The guest's wall clock, since the Unix epoch.
    pub clock: Duration,
    /// The rounds that the background loads have completed.
    pub rounds: u64,
}

/// What a client of a fault-tolerant guest must never see.
#[derive(Debug, thiserror::Error)]
pub enum Violation {
    /// A reply does not follow from the previous one.
    #[error("the guest has taken a reply back: '{0}' does not continue the chain")]
    Revoked(String),
    /// The guest has read a block that it does not remember.
    #[error("the guest's disk does not match its memory: {0}")]
    Disk(String),
    /// The connection was closed or hangs. It hangs if the guest has forgotten what it had acknowledged.
    #[error("the connection to the guest is lost")]
    Connection(#[from] io::Error),
}

/// One connection to the service.
#[derive(Debug)]
pub struct Chain {
    stream: BufReader<TcpStream>,
    link: u64,
}

impl Chain {
    /// Waits for the guest's boot, starts the service and connects. Call it once per boot.
    pub fn start(guest: &Guest<'_>) -> anyhow::Result<Chain> {
        guest.connect(CONTINUITY_PORT)?;
        let node = guest.lab.node(&guest.primary()?)?;
        in_console(&node, guest.name, "cardume-guest chain &", "chain &", WAIT_TIMEOUT)?;
        Chain::connect(guest)
    }

    /// Opens a further connection.
    pub fn connect(guest: &Guest<'_>) -> anyhow::Result<Chain> {
        Ok(Chain { stream: BufReader::new(guest.connect(PORT)?), link: 0 })
    }

    /// Sends a request and checks its reply.
    pub fn ask(&mut self, request: Ask) -> Result<Reply, Violation> {
        let sent = Instant::now();
        self.stream.get_mut().write_all(request.line().as_bytes())?;
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(Violation::Connection(io::ErrorKind::UnexpectedEof.into()));
        }
        judge(line.trim_end(), &mut self.link, sent)
    }

    /// Repeats a request in the background.
    pub fn watch(mut self, request: Ask) -> io::Result<ChainWatch> {
        let stream = self.stream.get_ref().try_clone()?;
        let (sender, replies) = mpsc::channel();
        thread::spawn(move || {
            loop {
                let reply = self.ask(request);
                let has_failed = reply.is_err();
                if sender.send(reply).is_err() || has_failed {
                    return;
                }
                thread::sleep(REQUEST_INTERVAL);
            }
        });
        Ok(ChainWatch { stream, replies })
    }
}

/// Parses a reply, which must follow `link`, and advances `link`.
fn judge(line: &str, link: &mut u64, sent: Instant) -> Result<Reply, Violation> {
    let mut words = line.splitn(5, ' ');
    let numbers: Vec<u64> = words.by_ref().take(4).filter_map(|word| word.parse().ok()).collect();
    match (&numbers[..], words.next()) {
        (&[previous, next, clock, rounds], Some(status)) if previous == *link => {
            if status != "ok" {
                return Err(Violation::Disk(status.to_owned()));
            }
            *link = next;
            Ok(Reply { at: Instant::now(), took: sent.elapsed(), clock: Duration::from_micros(clock), rounds })
        }
        // TCP splices the output of two executions at any byte, so a malformed line has the same cause.
        _ => Err(Violation::Revoked(line.to_owned())),
    }
}

/// Repeats a request on one connection, until a violation or until it is dropped.
#[derive(Debug)]
pub struct ChainWatch {
    stream: TcpStream,
    replies: mpsc::Receiver<Result<Reply, Violation>>,
}

impl ChainWatch {
    /// Waits for `count` more replies, and returns all since the last call. The timeout applies to each.
    pub fn wait(&self, count: usize, timeout: Duration) -> Result<Vec<Reply>, Violation> {
        let timed_out = |_| Violation::Connection(io::ErrorKind::TimedOut.into());
        let awaited = (0..count).map(|_| self.replies.recv_timeout(timeout).map_err(timed_out)?);
        self.replies.try_iter().chain(awaited).collect()
    }

    /// Waits for a few more replies, and returns the longest reply time since the last call.
    pub fn longest_wait(&self) -> Result<Duration, Violation> {
        Ok(self.wait(5, WAIT_TIMEOUT)?.iter().map(|reply| reply.took).max().unwrap_or_default())
    }
}

impl Drop for ChainWatch {
    fn drop(&mut self) {
        // This ends the thread even if it waits for a reply.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_must_continue_the_chain_and_report_a_matching_disk() {
        let mut link = 0;
        let mut receive = |line| judge(line, &mut link, Instant::now());
        assert_eq!(receive("0 17 2000000 0 ok").unwrap().clock, Duration::from_secs(2));
        assert_eq!(receive("17 5 2000001 3 ok").unwrap().rounds, 3);
        for line in ["17 6 2000002 3 ok", "5 6 3 ok", "k", ""] {
            assert!(matches!(receive(line), Err(Violation::Revoked(_))), "{line}");
        }
        assert!(matches!(receive("5 6 1 3 block 9 differs"), Err(Violation::Disk(text)) if text == "block 9 differs"));
    }
}
