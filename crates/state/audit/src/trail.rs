//! Stands between the daemon and the file, which may be full, hung or damaged.
//!
//! [`Trail`] owns a bounded queue, and [`Trail::run`] writes it in batches. A record leaves the queue only when it is
//! durable. What the queue can't hold, and what a daemon took with it, becomes a record of a gap. At most one writer and
//! [`READERS`] readers can be blocked in the file system, and no caller waits longer than it chooses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use model::Timestamp;
use parking_lot::Mutex;
use protocol::audit::{Kind, Outcome, Record};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::spawn_blocking;

use crate::store::{Batch, Error, Store};
use crate::{shares, syslog};

/// The records that one account may have in the queue. A restarted daemon adds those of all jobs in the state.
const QUEUE_SHARE: usize = 10_000;
/// Above this length of the queue, an account may have only [`MIN_QUEUE_SHARE`].
const QUEUE_LENGTH: usize = 30_000;
const MIN_QUEUE_SHARE: usize = 20;
const READERS: usize = 4;
/// The free bytes that the trail leaves to the Raft log.
const RESERVE: u64 = 64 << 20;
/// The pause after a batch, which bounds the syncs of a flood.
const BATCH_DELAY: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A write that takes longer is reported.
const STALL_THRESHOLD: Duration = Duration::from_secs(20);
/// Only records that ended so recently go to syslog, so that a new server does not send a year's.
const SYSLOG_WINDOW: Duration = Duration::from_secs(3600);

/// Where a trail is.
#[derive(Clone, Debug)]
pub struct Settings {
    pub path: PathBuf,
    /// The socket of the syslog daemon.
    pub syslog: PathBuf,
}

#[derive(Default)]
struct Queue {
    records: Vec<Record>,
    accounts: BTreeMap<String, usize>,
    /// For each user, the times of the first and the last record that did not fit.
    dropped: BTreeMap<String, (Timestamp, Timestamp)>,
    /// The number of calls of [`Trail::add`].
    added: u64,
}

#[derive(Default)]
struct Status {
    /// This node's name.
    node: String,
    sends_to_syslog: bool,
    /// Whether that has been set since the daemon started.
    has_used_syslog: bool,
    write_failure: Option<String>,
    syslog_failure: Option<String>,
    writing_since: Option<Instant>,
}

/// This node's copy of the trail.
pub struct Trail {
    settings: Settings,
    queue: Mutex<Queue>,
    has_work: Notify,
    /// The number of calls of [`Self::add`] whose records are durable.
    stored: watch::Sender<u64>,
    status: Mutex<Status>,
    store: Mutex<Option<Arc<Store>>>,
    /// Held while the file is opened or written.
    writer: Arc<Semaphore>,
    readers: Arc<Semaphore>,
}

fn timestamp(at: SystemTime) -> Timestamp {
    Timestamp(at.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64))
}

fn now() -> Timestamp {
    timestamp(SystemTime::now())
}

impl Trail {
    /// Touches no file until it is used.
    pub fn new(settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            settings,
            queue: Mutex::default(),
            has_work: Notify::new(),
            stored: watch::Sender::new(0),
            status: Mutex::default(),
            store: Mutex::default(),
            writer: Arc::new(Semaphore::new(1)),
            readers: Arc::new(Semaphore::new(READERS)),
        })
    }

    pub fn configure(&self, node: String, sends_to_syslog: bool) {
        let mut status = self.status.lock();
        (status.node, status.sends_to_syslog) = (node, sends_to_syslog);
        status.has_used_syslog |= sends_to_syslog;
        if !sends_to_syslog {
            status.syslog_failure = None;
        }
    }

    /// Queues records at once. The future, which need not be polled, returns whether they have become durable; it does not
    /// wait for a file that is known to fail.
    pub fn add(&self, records: Vec<Record>) -> impl Future<Output = bool> + use<> {
        let mut guard = self.queue.lock();
        let (queue, mut has_all) = (&mut *guard, true);
        for record in records {
            let share = if queue.records.len() < QUEUE_LENGTH { QUEUE_SHARE } else { MIN_QUEUE_SHARE };
            let count = queue.accounts.entry(shares::account(&record)).or_default();
            if *count < share {
                *count += 1;
                queue.records.push(record);
            } else {
                let (first, last) = queue.dropped.entry(record.user).or_insert((record.at, record.at));
                (*first, *last, has_all) = (record.at.min(*first), record.at.max(*last), false);
            }
        }
        queue.added += 1;
        let (ticket, mut stored) = (queue.added, self.stored.subscribe());
        drop(guard);
        self.has_work.notify_one();
        let is_hopeful = has_all && self.write_failure().is_none();
        async move { is_hopeful && stored.wait_for(|stored| *stored >= ticket).await.is_ok() }
    }

    /// Returns whether all that was queued so far has become durable.
    pub async fn flush(&self) -> bool {
        let (ticket, mut stored) = (self.queue.lock().added, self.stored.subscribe());
        self.write_failure().is_none() && stored.wait_for(|stored| *stored >= ticket).await.is_ok()
    }

    /// Says why records are not stored at the moment.
    pub fn write_failure(&self) -> Option<String> {
        let status = self.status.lock();
        let is_stalled = status.writing_since.is_some_and(|since| since.elapsed() > STALL_THRESHOLD);
        if is_stalled { Some("its disk does not answer".into()) } else { status.write_failure.clone() }
    }

    /// Says why the last records did not reach syslog.
    pub fn syslog_failure(&self) -> Option<String> {
        self.status.lock().syslog_failure.clone()
    }

    /// Writes the queue, for as long as the future is polled.
    pub async fn run(self: &Arc<Self>) {
        if let Err(why) = self.with_writer(Self::note_lost_queue).await {
            tracing::warn!(why, "can't tell whether the audit trail is complete");
        }
        loop {
            let (batch, ticket, length) = self.next_batch();
            let sends_to_syslog = self.status.lock().sends_to_syslog;
            let written = self.with_writer(move |trail| trail.write_queued(&batch, sends_to_syslog)).await;
            match written {
                Ok(()) => {
                    self.dequeue(length);
                    self.status.lock().write_failure = None;
                    self.stored.send_replace(ticket);
                    tokio::time::sleep(BATCH_DELAY).await;
                    self.has_work.notified().await;
                }
                Err(why) => {
                    if self.status.lock().write_failure.replace(why.clone()).is_none() {
                        tracing::warn!(why, "can't write the audit trail; its records wait in memory");
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns a copy of the queue, the ticket that it completes, and its length.
    fn next_batch(&self) -> (Batch, u64, usize) {
        let node = self.status.lock().node.clone();
        let mut queue = self.queue.lock();
        let is_failing = self.status.lock().write_failure.is_some();
        // While writes fail, the dropped records stay one note for each user.
        if !is_failing {
            for (user, (first, last)) in std::mem::take(&mut queue.dropped) {
                let text = format!("{node} had no room for records of '{user}'. Another server may have stored them.");
                queue.records.push(Record::unique(first, Kind::Gap, &user, &text).end(last, Outcome::Unknown, None));
            }
        }
        (Batch { records: queue.records.clone(), cursor: None }, queue.added, queue.records.len())
    }

    fn dequeue(&self, length: usize) {
        let mut guard = self.queue.lock();
        let queue = &mut *guard;
        queue.records.drain(..length);
        queue.accounts.clear();
        for record in &queue.records {
            *queue.accounts.entry(shares::account(record)).or_default() += 1;
        }
        if !queue.dropped.is_empty() {
            self.has_work.notify_one();
        }
    }

    /// An empty file marks a queue that could not be written. It needs no block, so a full disk usually allows it.
    fn mark(&self) -> PathBuf {
        self.settings.path.with_extension("behind")
    }

    fn note_lost_queue(&self) -> Result<(), Error> {
        let since = match fs::metadata(self.mark()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            mark => timestamp(mark?.modified()?),
        };
        let node = self.status.lock().node.clone();
        let text = format!("{node} could not write the trail. Another server may have stored its records.");
        drop(self.add(vec![Record::unique(since, Kind::Gap, "", &text).end(now(), Outcome::Unknown, None)]));
        Ok(())
    }

    fn write_queued(&self, batch: &Batch, sends_to_syslog: bool) -> Result<(), Error> {
        let written = self.write(batch, sends_to_syslog);
        match (&written, self.mark().exists()) {
            (Ok(()), true) => fs::remove_file(self.mark())?,
            // If that fails too, there is nothing left to try.
            (Err(_), false) => drop(fs::File::create(self.mark())),
            (Ok(()), false) | (Err(_), true) => {}
        }
        written
    }

    fn write(&self, batch: &Batch, sends_to_syslog: bool) -> Result<(), Error> {
        let store = self.open()?;
        check_reserve(&self.settings.path)?;
        let mut news = store.write(batch, now())?;
        news.retain(|record| record.ended.is_some_and(|ended| ended.plus_seconds(SYSLOG_WINDOW.as_secs()) > now()));
        if sends_to_syslog && !news.is_empty() {
            let sent = syslog::send(&self.settings.syslog, &news);
            self.status.lock().syslog_failure = sent.err().map(|error| error.to_string());
        }
        // The job that switches syslog off ends after its change. Without its record, the copy would end unexplained.
        news.retain(|record| record.parameters.as_deref().is_some_and(|words| words.contains("audit_syslog=false")));
        if !sends_to_syslog && !news.is_empty() && self.status.lock().has_used_syslog {
            drop(syslog::send(&self.settings.syslog, &news));
        }
        Ok(())
    }

    /// Stores what was fetched from another server. That server keeps it, so it needs no queue.
    pub async fn store_fetched(self: &Arc<Self>, batch: Batch) -> Result<(), String> {
        let sends_to_syslog = self.status.lock().sends_to_syslog;
        self.with_writer(move |trail| trail.write(&batch, sends_to_syslog)).await
    }

    /// See [`Store::expire`].
    pub async fn expire(self: &Arc<Self>, cutoff: Timestamp) -> Result<(), String> {
        self.with_writer(move |trail| trail.open()?.expire(cutoff)).await
    }

    fn open(&self) -> Result<Arc<Store>, Error> {
        if let Some(store) = self.store.lock().clone() {
            return Ok(store);
        }
        let store = Arc::new(Store::open(&self.settings.path)?);
        *self.store.lock() = Some(Arc::clone(&store));
        Ok(store)
    }

    async fn with_writer(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), String> {
        let permit = Arc::clone(&self.writer).acquire_owned().await;
        let trail = Arc::clone(self);
        let write = move || {
            let _permit = permit;
            trail.status.lock().writing_since = Some(Instant::now());
            let outcome = guarded(|| work(&trail));
            if let Err(error) = &outcome {
                trail.recover(error);
            }
            trail.status.lock().writing_since = None;
            outcome.map_err(|error| error.to_string())
        };
        spawn_blocking(write).await.map_err(|error| error.to_string())?
    }

    /// Closes the file, which redb requires after an error. A damaged one is replaced, and refilled by the other servers.
    fn recover(&self, error: &Error) {
        // The reserve has refused the write before it began.
        if matches!(error, Error::Io(error) if error.kind() == io::ErrorKind::QuotaExceeded) {
            return;
        }
        let store = self.store.lock().take();
        drop(guarded(|| {
            drop(store);
            Ok(())
        }));
        let kept = self.settings.path.with_extension("damaged");
        if is_damage(error) && fs::rename(&self.settings.path, &kept).is_ok() {
            tracing::error!(%error, kept = %kept.display(), "the audit trail is damaged, and begins again");
            let node = self.status.lock().node.clone();
            let text = format!("The copy on {node} was damaged. What no other server had before then is missing.");
            drop(self.add(vec![Record::unique(now(), Kind::Gap, "", &text).end(now(), Outcome::Unknown, None)]));
        }
    }

    /// Reads the file on a blocking thread. The caller needs a timeout.
    pub async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Store) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, String> {
        if self.store.lock().is_none() {
            self.with_writer(|trail| trail.open().map(drop)).await?;
        }
        let permit = Arc::clone(&self.readers).acquire_owned().await;
        let store = self.store.lock().clone().ok_or("its file is being reopened")?;
        let read = spawn_blocking(move || (guarded(move || work(&store)), permit).0);
        match read.await.map_err(|error| error.to_string())? {
            Ok(found) => Ok(found),
            Err(error) if is_damage(&error) => Err(self.with_writer(|_| Err(error)).await.err().unwrap_or_default()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// redb checks its checksums only in a repair, and can panic on a damaged page. That must not end the daemon.
fn guarded<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    outcome.unwrap_or_else(|_| Err(Error::Corrupted("a page can't be read".into())))
}

fn is_damage(error: &Error) -> bool {
    matches!(error, Error::Corrupted(_) | Error::RepairAborted)
        || matches!(error, Error::Io(error) if error.kind() == io::ErrorKind::InvalidData)
}

fn check_reserve(path: &Path) -> io::Result<()> {
    let space = nix::sys::statvfs::statvfs(path)?;
    // Some file systems report no size.
    if space.blocks() == 0 || space.blocks_available() * space.fragment_size() >= RESERVE {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::QuotaExceeded, format!("its disk has less than {} MiB free", RESERVE >> 20)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use protocol::audit::{AuditPage, AuditTrail};
    use tokio::task::JoinHandle;

    use super::*;
    use crate::testing::done;

    fn start(dir: &Path) -> (Arc<Trail>, JoinHandle<()>) {
        let trail = Trail::new(Settings { path: dir.join("trail.redb"), syslog: dir.join("log") });
        trail.configure("node01".into(), false);
        let running = Arc::clone(&trail);
        (trail, tokio::spawn(async move { running.run().await }))
    }

    async fn until(holds: impl Fn() -> bool) {
        while !holds() {
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }

    async fn page(trail: &Arc<Trail>, user: &str) -> AuditPage {
        until(|| *trail.stored.borrow() == trail.queue.lock().added && trail.write_failure().is_none()).await;
        assert!(trail.add(Vec::new()).await && trail.flush().await);
        let query = AuditTrail { user: Some(user.into()), ..AuditTrail::default() };
        trail.read(move |store| store.search(&query, &[])).await.unwrap()
    }

    #[tokio::test]
    async fn records_wait_for_a_failing_file_and_a_flood_drops_only_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let (trail, _task) = start(dir.path());
        assert!(trail.add(Vec::new()).await);
        // A directory in its place makes every attempt to open the file fail.
        fs::remove_file(&trail.settings.path).unwrap();
        fs::create_dir(&trail.settings.path).unwrap();
        trail.store.lock().take();
        drop(trail.add((1..=QUEUE_SHARE as u64 + 5).map(|at| done(at, "rapi:eve", "vm1")).collect()));
        until(|| trail.write_failure().is_some()).await;
        assert!(!trail.add(vec![done(99_999, "rapi:ana", "vm1")]).await);

        fs::remove_dir(&trail.settings.path).unwrap();
        let (ana, eve) = (page(&trail, "ana").await, page(&trail, "eve").await);
        assert_eq!([ana.records.len(), ana.gaps.len(), eve.gaps.len()], [1, 0, 1]);
    }

    #[tokio::test]
    async fn a_daemon_that_ends_with_unwritten_records_leaves_a_gap() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("trail.redb")).unwrap();
        let (trail, task) = start(dir.path());
        drop(trail.add(vec![done(1, "root", "vm1")]));
        until(|| trail.write_failure().is_some()).await;
        task.abort();
        drop(trail.writer.acquire().await);

        fs::remove_dir(dir.path().join("trail.redb")).unwrap();
        let page = page(&start(dir.path()).0, "root").await;
        assert!(page.records.is_empty() && page.gaps[0].action.contains("could not write"), "{page:?}");
    }

    #[tokio::test]
    async fn a_damaged_file_is_kept_aside_and_leaves_a_gap() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("trail.redb"), [7; 8192]).unwrap();
        let (trail, _task) = start(dir.path());
        drop(trail.add(vec![done(1, "root", "vm1")]));
        let page = page(&trail, "root").await;
        assert!(page.records.len() == 1 && page.gaps.iter().any(|gap| gap.action.contains("damaged")), "{page:?}");
        assert!(dir.path().join("trail.damaged").exists());
    }

    #[tokio::test]
    async fn syslog_gets_each_recent_outcome_once_and_its_failure_stops_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (trail, _task) = start(dir.path());
        trail.configure("node01".into(), true);
        assert!(trail.add(vec![done(now().0, "root", "lost")]).await);
        assert!(trail.syslog_failure().is_some());

        let (syslog, ended) = (UnixDatagram::bind(dir.path().join("log")).unwrap(), done(now().0, "root", "vm\n1"));
        let begun = Record { ended: None, ..ended.clone() };
        assert!(trail.add(vec![done(1, "root", "old"), begun, ended.clone(), ended.clone()]).await);
        syslog.set_nonblocking(true).unwrap();
        let mut line = [0; 1024];
        let length = syslog.recv(&mut line).unwrap();
        let json = line[..length].strip_prefix(b"<85>cardume-audit: ").unwrap();
        assert_eq!(serde_json::from_slice::<Record>(json).unwrap(), ended);
        assert!(syslog.recv(&mut line).is_err() && trail.syslog_failure().is_none());

        trail.configure("node01".into(), false);
        let last = Record { parameters: Some("audit_syslog=false".into()), ..done(ended.at.0 + 1, "root", "cluster") };
        assert!(trail.add(vec![last.clone(), done(ended.at.0 + 2, "root", "later")]).await);
        let length = syslog.recv(&mut line).unwrap();
        let json = line[..length].strip_prefix(b"<85>cardume-audit: ").unwrap();
        assert_eq!(serde_json::from_slice::<Record>(json).unwrap(), last);
        syslog.recv(&mut line).unwrap_err();
    }
}
