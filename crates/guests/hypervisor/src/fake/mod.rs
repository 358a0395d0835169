//! A hypervisor that only records state, for testing the layers above it at any scale.
//!
//! As in Ganeti's driver of this name, a run is a file in the run directory, so runs survive the daemon like real ones.

#[cfg(test)]
mod frozen;
mod migrate;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use fsutil::{Durability, atomic_write};
use parking_lot::Mutex;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;

use self::migrate::Sending;
use crate::Hypervisor;
use crate::accel::{Accelerator, AcceleratorKind};
use crate::console::{ConsoleStream, Hub};
use crate::error::{Error, Result};
use crate::guest::{GuestAgentState, GuestReport};
use crate::machine::{DiskSpec, MachineSpec, check_balloon};
use crate::migration::{MigrateOptions, Migrated, MigrationProgress};
use crate::state::{Adopted, Event, EventKind, LiveState, NodeInfo, Running, Shutdown, StopReason};

/// The machine type of all fake runs.
const MACHINE: &str = "fake-1";

/// The resources of a fake node.
#[derive(Debug, Clone)]
pub struct FakeConfig {
    /// Holds `<run>.json` for each run.
    pub run_dir: PathBuf,
    /// The node's memory in MiB. Guests are charged their full size.
    pub memory_mib: u64,
    /// Memory that the node uses itself, in MiB.
    pub memory_used_by_node_mib: u64,
    /// CPUs of the node.
    pub cpus: u32,
}

/// The fake driver. Guests shut down at once when asked, and their console logs their state changes. Dropping the
/// future of [`migrate_out`](Hypervisor::migrate_out) cancels the migration.
///
/// Every guest has an agent. A freeze is kept in memory, so a restart of the daemon ends it early.
#[derive(Debug)]
pub struct Fake {
    config: FakeConfig,
    guests: Mutex<BTreeMap<String, Guest>>,
    events: broadcast::Sender<Event>,
}

#[derive(Debug)]
struct Guest {
    running: Running,
    console: Arc<Hub>,
    /// Keeps the console's input channel open; the input is discarded.
    typed: mpsc::Receiver<Vec<u8>>,
    /// The outgoing migration, if any.
    sending: Option<Sending>,
    /// The last freeze of its file systems.
    freeze: Option<Freeze>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freeze {
    /// It ends by itself at this time.
    Until(Instant),
    /// It has lasted until a thaw.
    Completed,
}

impl Guest {
    fn new(running: Running) -> Guest {
        let (console, typed) = Hub::new(b"");
        Guest { running, console, typed, sending: None, freeze: None }
    }

    fn is_frozen(&self) -> bool {
        matches!(self.freeze, Some(Freeze::Until(deadline)) if Instant::now() < deadline)
    }

    fn print(&mut self, what: &str) {
        while self.typed.try_recv().is_ok() {}
        self.console.publish(format!("{}: {what}\r\n", self.running.instance).as_bytes());
    }
}

impl Fake {
    /// Creates a driver with no runs; see [`adopt`](Hypervisor::adopt).
    pub fn new(config: FakeConfig) -> Fake {
        Fake { config, guests: Mutex::default(), events: broadcast::channel(1024).0 }
    }

    /// Simulates a crash of a run, for tests.
    pub fn crash(&self, run: &str) -> Result<()> {
        self.end(run, StopReason::Crashed { how: "as the test wanted".into() })
    }

    fn running(&self, run: &str) -> Result<Running> {
        let guests = self.guests.lock();
        let guest = guests.get(run).ok_or_else(|| Error::NoSuchRun { run: run.into() })?;
        Ok(guest.running.clone())
    }

    /// Makes a request to a guest's agent, which answers only while the guest executes.
    fn ask_agent<T>(&self, run: &str, what: &'static str, request: impl FnOnce(&mut Guest) -> T) -> Result<T> {
        let mut guests = self.guests.lock();
        let guest = guests.get_mut(run).ok_or_else(|| Error::NoSuchRun { run: run.into() })?;
        if guest.running.state != LiveState::Running {
            return Err(guest.running.wrong_state(what));
        }
        Ok(request(guest))
    }

    fn file(&self, run: &str) -> PathBuf {
        self.config.run_dir.join(format!("{run}.json"))
    }

    fn write(&self, running: &Running) -> Result<()> {
        let path = self.file(&running.run);
        let text = serde_json::to_string(running).map_err(io::Error::from);
        text.and_then(|text| fs::create_dir_all(&self.config.run_dir).map(|()| text))
            .and_then(|text| atomic_write(&path, text, 0o644, Durability::Volatile))
            .map_err(Error::io(format!("write {}", path.display())))
    }

    fn emit(&self, running: &Running, kind: EventKind) {
        // Having no subscribers is not an error.
        let _ = self.events.send(Event { instance: running.instance.clone(), run: running.run.clone(), kind });
    }

    fn change(&self, run: &str, state: LiveState, kind: EventKind) -> Result<()> {
        let mut guests = self.guests.lock();
        let guest = guests.get_mut(run).ok_or_else(|| Error::NoSuchRun { run: run.into() })?;
        if guest.running.state == state {
            return Ok(());
        }
        let running = Running { state, ..guest.running.clone() };
        self.write(&running)?;
        guest.running = running;
        guest.print(&state.to_string());
        self.emit(&guest.running, kind);
        Ok(())
    }

    fn create(&self, spec: &MachineSpec, state: LiveState) -> Result<Running> {
        spec.check()?;
        let mut guests = self.guests.lock();
        if let Some(guest) = guests.get(&spec.run) {
            return Ok(guest.running.clone());
        }
        if let Some(guest) = guests.values().find(|guest| guest.running.instance == spec.instance) {
            return Err(Error::AlreadyRunning { instance: spec.instance.clone(), run: guest.running.run.clone() });
        }
        let running = Running {
            instance: spec.instance.clone(),
            run: spec.run.clone(),
            state,
            memory_mib: spec.memory_mib,
            balloon_mib: 0,
            vcpus: spec.vcpus,
            vm_id: None,
            machine: MACHINE.into(),
            since: SystemTime::now(),
            unmanaged: None,
            halt: None,
        };
        self.write(&running)?;
        guests.insert(spec.run.clone(), Guest::new(running.clone()));
        self.emit(&running, EventKind::Started);
        Ok(running)
    }

    fn end(&self, run: &str, reason: StopReason) -> Result<()> {
        let mut guests = self.guests.lock();
        if !guests.contains_key(run) {
            return Err(Error::NoSuchRun { run: run.into() });
        }
        let path = self.file(run);
        fs::remove_file(&path).map_err(Error::io(format!("remove {}", path.display())))?;
        if let Some(guest) = guests.remove(run) {
            guest.console.close();
            self.emit(&guest.running, EventKind::Stopped(reason));
        }
        Ok(())
    }
}

#[async_trait]
impl Hypervisor for Fake {
    fn name(&self) -> &'static str {
        "fake"
    }

    async fn start(&self, spec: &MachineSpec) -> Result<Running> {
        self.create(spec, LiveState::Paused)
    }

    fn has_trial(&self) -> bool {
        true
    }

    async fn try_start(&self, spec: &MachineSpec) -> Result<()> {
        spec.check()?;
        let dir = &self.config.run_dir;
        let written = fs::create_dir_all(dir).and_then(|()| tempfile::tempfile_in(dir)?.write_all(spec.run.as_bytes()));
        written.map_err(Error::io(format!("write in {}", dir.display())))
    }

    async fn resume(&self, run: &str) -> Result<()> {
        match self.running(run)? {
            running if running.state == LiveState::Incoming => Err(running.wrong_state("resume")),
            running if running.state == LiveState::Migrating => Ok(()),
            _ => self.change(run, LiveState::Running, EventKind::Resumed),
        }
    }

    async fn pause(&self, run: &str) -> Result<()> {
        let running = self.running(run)?;
        if running.state == LiveState::Migrating {
            return Err(running.wrong_state("pause"));
        }
        self.change(run, LiveState::Paused, EventKind::Paused)
    }

    async fn shutdown(&self, run: &str, timeout: Duration) -> Result<Shutdown> {
        let state = self.guests.lock().get(run).map(|guest| guest.running.state);
        if state.is_some_and(|state| state != LiveState::Running) {
            // A guest that is not running ignores the power button.
            tokio::time::sleep(timeout).await;
            return Ok(Shutdown::TimedOut);
        }
        self.end(run, StopReason::GuestShutdown)?;
        Ok(Shutdown::Clean)
    }

    async fn reset(&self, run: &str) -> Result<()> {
        let mut guests = self.guests.lock();
        let guest = guests.get_mut(run).ok_or_else(|| Error::NoSuchRun { run: run.into() })?;
        guest.freeze = None;
        guest.print("reset");
        self.emit(&guest.running, EventKind::Reset { by_guest: false });
        Ok(())
    }

    async fn resize_disk(&self, run: &str, _disk: &DiskSpec, _bytes: u64) -> Result<()> {
        self.running(run).map(drop)
    }

    async fn balloon(&self, run: &str, mib: u64) -> Result<()> {
        let mut guests = self.guests.lock();
        let guest = guests.get_mut(run).ok_or_else(|| Error::NoSuchRun { run: run.into() })?;
        check_balloon(&guest.running.instance, mib, guest.running.memory_mib)?;
        guest.running.balloon_mib = guest.running.memory_mib - mib;
        self.write(&guest.running)
    }

    fn guest_report(&self, run: &str) -> Option<GuestReport> {
        let is_frozen = self.guests.lock().get(run)?.is_frozen();
        let agent = if is_frozen { GuestAgentState::Frozen } else { GuestAgentState::Running };
        Some(GuestReport { agent, ..GuestReport::default() })
    }

    async fn freeze(&self, run: &str, duration: Duration) -> Result<()> {
        self.ask_agent(run, "freeze", |guest| guest.freeze = Some(Freeze::Until(Instant::now() + duration)))
    }

    async fn thaw(&self, run: &str) -> Result<bool> {
        self.ask_agent(run, "thaw", |guest| {
            if guest.is_frozen() {
                guest.freeze = Some(Freeze::Completed);
            }
            guest.freeze == Some(Freeze::Completed)
        })
    }

    async fn destroy(&self, run: &str) -> Result<()> {
        match self.end(run, StopReason::Killed) {
            Err(Error::NoSuchRun { .. }) => Ok(()),
            other => other,
        }
    }

    async fn start_incoming(&self, spec: &MachineSpec) -> Result<Running> {
        spec.check_incoming()?;
        self.create(spec, LiveState::Incoming)
    }

    async fn accept(&self, run: &str, stream: OwnedFd, timeout: Duration) -> Result<()> {
        self.receive(run, stream, timeout).await
    }

    async fn migrate_out(
        &self,
        run: &str,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        self.send(run, stream, options, progress).await
    }

    async fn migrate_cancel(&self, run: &str) -> Result<()> {
        self.running(run)?;
        self.stop_sending(run);
        Ok(())
    }

    async fn announce(&self, run: &str) -> Result<()> {
        self.running(run).map(drop)
    }

    async fn list(&self) -> Vec<Running> {
        self.guests.lock().values().map(|guest| guest.running.clone()).collect()
    }

    async fn console(&self, run: &str) -> Result<ConsoleStream> {
        let guests = self.guests.lock();
        let guest = guests.get(run).ok_or_else(|| Error::NoSuchRun { run: run.into() })?;
        Ok(guest.console.attach())
    }

    fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    async fn node_info(&self) -> Result<NodeInfo> {
        let guests: u64 = self.guests.lock().values().map(|guest| guest.running.memory_mib).sum();
        let used = self.config.memory_used_by_node_mib;
        Ok(NodeInfo {
            memory_total_mib: self.config.memory_mib,
            memory_free_mib: self.config.memory_mib.saturating_sub(used + guests),
            memory_used_by_node_mib: used,
            cpus: self.config.cpus,
            cpu_nodes: 1,
            cpu_sockets: 1,
            accelerator: Accelerator { kind: AcceleratorKind::Tcg, why: "a fake guest runs no code".into() },
        })
    }

    async fn verify(&self) -> Vec<String> {
        let made = fs::create_dir_all(&self.config.run_dir);
        let problem = |error| format!("can't create {}: {error}", self.config.run_dir.display());
        made.err().map(problem).into_iter().collect()
    }

    async fn version(&self) -> Result<String> {
        Ok("1".into())
    }

    async fn adopt(&self) -> Result<Adopted> {
        let dir = &self.config.run_dir;
        let mut adopted = Adopted::default();
        for path in run_files(dir).map_err(Error::io(format!("list the runs in {}", dir.display())))? {
            let text = fs::read_to_string(&path);
            let running: Running = text
                .and_then(|text| Ok(serde_json::from_str(&text)?))
                .map_err(Error::io(format!("read {}", path.display())))?;
            self.emit(&running, EventKind::Started);
            adopted.running.push(running.clone());
            self.guests.lock().insert(running.run.clone(), Guest::new(running));
        }
        Ok(adopted)
    }
}

/// Returns the files of all runs, sorted by ID.
fn run_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Boot;
    use tokio::io::AsyncReadExt;

    fn config(dir: &tempfile::TempDir) -> FakeConfig {
        FakeConfig { run_dir: dir.path().join("fake"), memory_mib: 1024, memory_used_by_node_mib: 100, cpus: 2 }
    }

    fn spec(instance: &str, run: &str) -> MachineSpec {
        MachineSpec::new(instance, run, 128, 1, Boot::Disk { order: vec![] })
    }

    #[tokio::test]
    async fn a_run_emits_an_event_for_each_state_change() {
        let dir = tempfile::tempdir().unwrap();
        let fake: Box<dyn Hypervisor> = Box::new(Fake::new(config(&dir)));
        let mut events = fake.events();
        assert_eq!(fake.start(&spec("vm1", "r1")).await.unwrap().state, LiveState::Paused);
        assert!(matches!(fake.start(&spec("vm1", "r2")).await, Err(Error::AlreadyRunning { .. })));
        let mut console = fake.console("r1").await.unwrap();
        fake.resume("r1").await.unwrap();
        fake.resume("r1").await.unwrap();
        assert_eq!(fake.list().await[0].state, LiveState::Running);
        assert_eq!(fake.node_info().await.unwrap().memory_free_mib, 796);
        fake.pause("r1").await.unwrap();
        assert_eq!(fake.shutdown("r1", Duration::ZERO).await.unwrap(), Shutdown::TimedOut);
        fake.resume("r1").await.unwrap();
        assert_eq!(fake.shutdown("r1", Duration::ZERO).await.unwrap(), Shutdown::Clean);
        let kinds: Vec<_> = std::iter::from_fn(|| events.try_recv().ok()).map(|event| event.kind).collect();
        use EventKind::{Paused, Resumed, Started, Stopped};
        assert_eq!(kinds, [Started, Resumed, Paused, Resumed, Stopped(StopReason::GuestShutdown)]);
        let mut output = String::new();
        console.read_to_string(&mut output).await.unwrap();
        assert_eq!(output, "vm1: running\r\nvm1: paused\r\nvm1: running\r\n");
        assert!(matches!(fake.resume("r1").await, Err(Error::NoSuchRun { .. })));
        fake.destroy("r1").await.unwrap();
    }

    #[tokio::test]
    async fn a_thaw_tells_whether_the_freeze_has_lasted() {
        let dir = tempfile::tempdir().unwrap();
        let (fake, hour) = (Fake::new(config(&dir)), Duration::from_secs(3600));
        fake.start(&spec("vm1", "r1")).await.unwrap();
        assert!(matches!(fake.freeze("r1", hour).await, Err(Error::WrongState { .. })));
        fake.resume("r1").await.unwrap();
        for (duration, lasts) in [(hour, true), (Duration::ZERO, false)] {
            fake.freeze("r1", duration).await.unwrap();
            assert_eq!(fake.guest_report("r1").unwrap().agent == GuestAgentState::Frozen, lasts);
            assert_eq!(fake.thaw("r1").await.unwrap(), lasts);
            assert_eq!(fake.thaw("r1").await.unwrap(), lasts, "a repeated step gets the same answer");
        }
    }

    #[tokio::test]
    async fn runs_outlive_the_driver_and_crashes_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let first = Fake::new(config(&dir));
        for n in 0..100 {
            first.start(&spec(&format!("vm{n}"), &format!("r{n}"))).await.unwrap();
        }
        first.resume("r7").await.unwrap();
        let before = first.list().await;
        drop(first);
        let second = Fake::new(config(&dir));
        assert_eq!(second.adopt().await.unwrap().running.len(), 100);
        assert_eq!(second.list().await, before);
        let mut events = second.events();
        second.crash("r7").unwrap();
        let kind = events.recv().await.unwrap().kind;
        assert!(matches!(kind, EventKind::Stopped(StopReason::Crashed { .. })));
        assert_eq!(second.list().await.len(), 99);
    }
}
