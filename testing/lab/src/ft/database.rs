//! Clients of the PostgreSQL in the image of `scripts/test-images.sh`, which trusts the lab's network.
//!
//! They speak the simple query protocol themselves: `pgbench` does not tell which commits were acknowledged, and a
//! `psql` for each client would compete with the guest for the host's CPUs.

use std::collections::BTreeSet;
use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use super::{Guest, WAIT_TIMEOUT};
use crate::wait::eventually;

const PORT: u16 = 5432;
/// How long Debian may take to boot under emulation, on a busy machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(900);
/// The body of a startup message for protocol 3.0.
const STARTUP: &[u8] = b"\0\x03\0\0user\0postgres\0\0";

/// One connection, which is never reopened.
#[derive(Debug)]
pub struct Database(BufReader<TcpStream>);

impl Database {
    /// Connects, as soon as the guest has booted.
    pub fn connect(guest: &Guest<'_>) -> anyhow::Result<Database> {
        eventually("PostgreSQL accepts a client", BOOT_TIMEOUT, || {
            let mut database = Database(BufReader::new(guest.connect(PORT)?));
            database.exchange(b"", STARTUP)?;
            Ok(database)
        })
    }

    /// Executes and commits a statement whose rows, if any, are one integer each.
    pub fn query(&mut self, statement: &str) -> anyhow::Result<Vec<u64>> {
        self.exchange(b"Q", format!("{statement}\0").as_bytes()).with_context(|| format!("'{statement}' failed"))
    }

    /// Fails unless the table of the [`Writers`] has these commits.
    pub fn verify(&mut self, commits: &[u64]) -> anyhow::Result<()> {
        let stored = BTreeSet::from_iter(self.query("SELECT at FROM commits")?);
        let lost = commits.iter().filter(|commit| !stored.contains(commit)).count();
        ensure!(lost == 0, "{lost} of {} acknowledged commits are lost", commits.len());
        Ok(())
    }

    /// Sends a message, and collects rows until the server is ready for the next.
    fn exchange(&mut self, tag: &[u8], body: &[u8]) -> anyhow::Result<Vec<u64>> {
        let length = u32::try_from(body.len() + 4)?.to_be_bytes();
        self.0.get_mut().write_all(&[tag, &length, body].concat())?;
        let mut rows = Vec::new();
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [tag, length @ ..] = header;
            let mut body = vec![0; u32::from_be_bytes(length).saturating_sub(4) as usize];
            self.0.read_exact(&mut body)?;
            match tag {
                // The value follows the number of columns and its own length.
                b'D' => rows.push(str::from_utf8(body.get(6..).unwrap_or_default())?.parse()?),
                b'E' => bail!("{}", String::from_utf8_lossy(&body).replace('\0', " ")),
                b'Z' => return Ok(rows),
                _ => {}
            }
        }
    }
}

/// Clients that insert rows without a pause, each in a transaction of its own, until they are dropped.
#[derive(Debug)]
pub struct Writers {
    reader: Database,
    clients: Vec<mpsc::Receiver<anyhow::Result<Vec<u64>>>>,
    committed: Vec<u64>,
}

impl Writers {
    /// Creates the table if it is missing, and starts `count` clients.
    pub fn start(guest: &Guest<'_>, count: usize) -> anyhow::Result<Writers> {
        // A transaction that is executed a second time stores another time, so it can't replace a lost commit.
        const INSERT: &str = "INSERT INTO commits (at) VALUES (extract(epoch FROM now()) * 1e6) RETURNING at";
        let mut reader = Database::connect(guest)?;
        reader.query("CREATE TABLE IF NOT EXISTS commits (id bigserial PRIMARY KEY, at bigint)")?;
        let connections = (0..count).map(|_| Database::connect(guest)).collect::<anyhow::Result<Vec<_>>>()?;
        let start = |mut database: Database| {
            let (sender, commits) = mpsc::channel();
            thread::spawn(move || {
                loop {
                    let commit = database.query(INSERT);
                    let has_failed = commit.is_err();
                    if sender.send(commit).is_err() || has_failed {
                        return;
                    }
                }
            });
            commits
        };
        Ok(Writers { reader, clients: connections.into_iter().map(start).collect(), committed: Vec::new() })
    }

    /// Waits for `count` more commits on every connection, and returns the number of all commits so far.
    pub fn wait(&mut self, count: usize) -> anyhow::Result<usize> {
        // All earlier commits are collected first, so that the clients are awaited at the same time.
        for commit in self.clients.iter().flat_map(mpsc::Receiver::try_iter) {
            self.committed.extend(commit?);
        }
        for client in &self.clients {
            for _ in 0..count {
                self.committed.extend(client.recv_timeout(WAIT_TIMEOUT).context("a client hangs")??);
            }
        }
        Ok(self.committed.len())
    }

    /// Fails unless the table has every commit that [`Self::wait`] has counted.
    pub fn verify(&mut self) -> anyhow::Result<()> {
        self.reader.verify(&self.committed)
    }

    /// Returns all acknowledged commits, once the server is gone. Those that [`Self::wait`] has counted come first.
    pub fn into_commits(mut self) -> Vec<u64> {
        self.committed.extend(self.clients.iter().flat_map(mpsc::Receiver::try_iter).filter_map(Result::ok).flatten());
        self.committed
    }
}
