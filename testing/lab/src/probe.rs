//! Probes that observe a guest from outside, as its users would: availability, reboots and lost writes.

mod inside;
mod pings;
mod runs;

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::exec::Running;
use crate::{Error, Lab, Node};

pub use inside::{in_console, lost_writes, workload_status};
pub use pings::{PingLoss, Pings};
pub use runs::{Change, RunWatch, Runs};

/// The port of the guest's continuity service.
pub const CONTINUITY_PORT: u16 = 7000;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The pause between requests and between connection attempts.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// One response of the continuity service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The time of arrival.
    pub at: Instant,
    /// The boot id of the guest's kernel.
    pub boot: String,
    /// The counter value that the guest synced to its disk before responding.
    pub counter: u64,
}

/// Polls a guest's continuity service from a lab namespace until it is finished or dropped.
#[derive(Debug)]
pub struct Continuity {
    shared: Arc<Shared>,
    guest: Ipv4Addr,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    seen: Mutex<ProbeState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct ProbeState {
    answers: Vec<Answer>,
    stop: bool,
}

impl Continuity {
    /// Starts polling `guest` from `observer`.
    pub fn start(observer: &Node, guest: Ipv4Addr) -> Result<Continuity, Error> {
        shorten_arp_retry(observer)?;
        let namespace = observer.network()?;
        let shared = Arc::new(Shared::default());
        let of_thread = Arc::clone(&shared);
        let address = SocketAddr::from((guest, CONTINUITY_PORT));
        let thread = thread::spawn(move || {
            // If the namespace can't be entered, callers time out for lack of responses.
            let _ = namespace.run(|| {
                while !of_thread.seen.lock().stop {
                    let _ = poll_service(address, &of_thread);
                    thread::sleep(PROBE_INTERVAL);
                }
            });
        });
        Ok(Continuity { shared, guest, thread: Some(thread) })
    }

    /// Starts polling `guest` from the lab's client, and waits for `count` responses.
    pub fn responding(lab: &Lab, guest: Ipv4Addr, count: usize, timeout: Duration) -> Result<Continuity, Error> {
        let probe = Continuity::start(&lab.client()?, guest)?;
        probe.wait(count, timeout)?;
        Ok(probe)
    }

    /// Waits for `count` more responses.
    pub fn wait(&self, count: usize, timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        let mut seen = self.shared.seen.lock();
        let wanted = seen.answers.len() + count;
        while seen.answers.len() < wanted {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let what = format!("answer of the guest at {}", self.guest);
                return Err(Error::timeout(what, "client", timeout, format!("{} answers before", seen.answers.len())));
            }
            self.shared.changed.wait_for(&mut seen, left);
        }
        Ok(())
    }

    /// Returns the number of boots observed since the given time.
    pub fn boots_since(&self, since: Instant) -> usize {
        boots_since(&self.shared.seen.lock().answers, since).len()
    }

    /// Returns when the latest response that has not been taken arrived.
    pub fn last_answer(&self) -> Option<Instant> {
        self.shared.seen.lock().answers.last().map(|answer| answer.at)
    }

    /// Takes the responses collected so far. Polling continues.
    pub fn take(&self) -> History {
        History(std::mem::take(&mut self.shared.seen.lock().answers))
    }

    /// Stops polling and returns the responses.
    pub fn finish(mut self) -> History {
        self.stop_thread();
        self.take()
    }

    fn stop_thread(&mut self) {
        self.shared.seen.lock().stop = true;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Continuity {
    fn drop(&mut self) {
        self.stop_thread();
    }
}

/// Polls over one connection until it breaks or the probe is stopped.
fn poll_service(guest: SocketAddr, shared: &Shared) -> io::Result<()> {
    let mut to = TcpStream::connect_timeout(&guest, CONNECT_TIMEOUT)?;
    to.set_nodelay(true)?;
    to.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let mut from = BufReader::new(to.try_clone()?);
    loop {
        to.write_all(b"?\n")?;
        let mut line = String::new();
        if from.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let (boot, counter) = line.trim().split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
        let counter = counter.parse().map_err(|_| io::ErrorKind::InvalidData)?;
        let answer = Answer { at: Instant::now(), boot: boot.to_owned(), counter };
        let mut seen = shared.seen.lock();
        seen.answers.push(answer);
        shared.changed.notify_all();
        if seen.stop {
            return Ok(());
        }
        drop(seen);
        thread::sleep(PROBE_INTERVAL);
    }
}

/// A guest's responses, in order of arrival.
#[derive(Debug, Clone)]
pub struct History(pub Vec<Answer>);

impl History {
    /// Returns the longest time between two responses.
    pub fn longest_gap(&self) -> Option<Duration> {
        self.0.windows(2).map(|pair| pair[1].at - pair[0].at).max()
    }

    /// Returns the time of the first response after each reboot, from `since` on.
    pub fn boots_since(&self, since: Instant) -> Vec<Instant> {
        boots_since(&self.0, since)
    }

    /// Describes a reboot or a lost acknowledged write, if the history shows one.
    pub fn violation(&self) -> Option<String> {
        let booted = self.0.windows(2).find(|pair| pair[0].boot != pair[1].boot);
        booted
            .map(|pair| format!("the guest has booted: boot id {} became {}", pair[0].boot, pair[1].boot))
            .or_else(|| self.lost_write())
    }

    /// Fails if the history has a [violation](Self::violation).
    pub(crate) fn unbroken(self) -> anyhow::Result<History> {
        self.violation().map_or(Ok(self), |violation| Err(anyhow::Error::msg(violation)))
    }

    /// Describes a lost acknowledged write, if the history shows one. Reboots are allowed.
    pub fn lost_write(&self) -> Option<String> {
        // Each counter value is handed out once, so the values must increase.
        let back = self.0.windows(2).find(|pair| pair[1].counter <= pair[0].counter);
        back.map(|pair| {
            format!("the guest has lost what it had synced: {} came after {}", pair[1].counter, pair[0].counter)
        })
    }

    /// Counts the acknowledged values that are missing from the guest's disk, given the output of
    /// `cardume-guest check`. Values that have rotated out of the journal are not counted.
    pub fn missing(&self, check: &str) -> Option<usize> {
        let value = |name: &str| check.split_whitespace().find_map(|word| word.strip_prefix(name));
        let last: u64 = value("last=")?.parse().ok()?;
        let holes = match value("holes=")? {
            "none" => Vec::new(),
            holes => holes.split(',').map(str::parse).collect::<Result<Vec<u64>, _>>().ok()?,
        };
        let is_missing = |answer: &&Answer| answer.counter > last || holes.contains(&answer.counter);
        Some(self.0.iter().filter(is_missing).count())
    }
}

fn boots_since(answers: &[Answer], since: Instant) -> Vec<Instant> {
    let boots = answers.windows(2).filter(|pair| pair[0].boot != pair[1].boot).map(|pair| pair[1].at);
    boots.filter(|at| *at >= since).collect()
}

/// Waits for a guest's first ping reply.
#[derive(Debug)]
pub struct FirstPing {
    first: mpsc::Receiver<Instant>,
    /// Killed on drop.
    _ping: Running,
    address: Ipv4Addr,
}

impl FirstPing {
    /// Starts pinging `guest` from `observer` every 50 ms.
    pub fn start(observer: &Node, guest: Ipv4Addr) -> Result<FirstPing, Error> {
        shorten_arp_retry(observer)?;
        let mut ping = observer.command(["ping", "-n", "-i", "0.05", &guest.to_string()]).spawn()?;
        let (to, first) = mpsc::channel();
        if let Some(output) = ping.take_stdout() {
            thread::spawn(move || {
                let answered = |line: &String| line.contains("bytes from");
                if BufReader::new(output).lines().map_while(Result::ok).any(|line| answered(&line)) {
                    let _ = to.send(Instant::now());
                }
            });
        }
        Ok(FirstPing { first, _ping: ping, address: guest })
    }

    /// Returns the time of the first reply.
    pub fn wait(self, timeout: Duration) -> Result<Instant, Error> {
        let what = format!("answer of {} to a ping", self.address);
        self.first.recv_timeout(timeout).map_err(|_| Error::timeout(what, "client", timeout, String::new()))
    }
}

/// Makes the observer retry ARP every 50 ms. The default of a second would dominate the measurement.
fn shorten_arp_retry(observer: &Node) -> Result<(), Error> {
    let script = "for f in /proc/sys/net/ipv4/neigh/*/retrans_time_ms; do echo 50 >$f; done";
    observer.command(["sh", "-c", script]).checked().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(answers: &[(u64, &str, u64)]) -> History {
        let start = Instant::now();
        let answer = |(ms, boot, counter): &(u64, &str, u64)| Answer {
            at: start + Duration::from_millis(*ms),
            boot: (*boot).to_owned(),
            counter: *counter,
        };
        History(answers.iter().map(answer).collect())
    }

    #[test]
    fn a_history_without_a_boot_or_a_loss_has_no_violation() {
        let clean = history(&[(0, "a", 7), (10, "a", 8), (250, "a", 10), (260, "a", 11)]);
        assert_eq!(clean.violation(), None);
        assert_eq!(clean.longest_gap(), Some(Duration::from_millis(240)));
        assert_eq!(history(&[(0, "a", 1)]).longest_gap(), None);
    }

    #[test]
    fn boots_and_losses_are_noticed() {
        assert!(history(&[(0, "a", 7), (10, "b", 8)]).violation().unwrap().contains("booted"));
        assert!(history(&[(0, "a", 7), (10, "a", 7)]).violation().unwrap().contains("lost"));
        let booted = history(&[(0, "a", 7), (10, "b", 8), (20, "b", 9), (30, "c", 10)]);
        let start = booted.0[0].at;
        assert_eq!(booted.boots_since(start).len(), 2);
        assert_eq!(booted.boots_since(start + Duration::from_millis(11)), [booted.0[3].at]);
        assert_eq!(booted.lost_write(), None);
        assert!(history(&[(0, "a", 7), (10, "b", 6)]).lost_write().unwrap().contains("6 came after 7"));
    }

    #[test]
    fn what_is_not_on_disk_is_counted() {
        let seen = history(&[(0, "a", 7), (10, "a", 8), (20, "a", 9)]);
        let missing = |check| seen.missing(check);
        assert_eq!(missing("last=9 boot_id=a records=9 torn=0 holes=none"), Some(0));
        assert_eq!(missing("last=8 boot_id=a records=7 torn=1 holes=3,7"), Some(2));
        assert_eq!(missing("no such program"), None);
    }
}
