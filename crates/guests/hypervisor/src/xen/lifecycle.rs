//! The lifecycle of Xen runs: start, supervision, adoption and cleanup.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use uuid::Uuid;
use vm_handle::domctl::{self, DomainId, Info};
use vm_handle::{Domain, devices};

use super::config::{self, DomainContext};
use super::console;
use super::run::{Moving, Record, Run};
use super::{DISK_DRAIN_TIMEOUT, DOMAIN_POLL_INTERVAL, Inner, KILL_TIMEOUT, START_TIMEOUT, XL_TIMEOUT, disks, run, xl};
use crate::console::{BACKLOG, Hub};
use crate::error::{Error, Result, with_causes};
use crate::logs::{self, StartLog};
use crate::machine::{MachineSpec, RebootBehavior};
use crate::rundir::RunDir;
use crate::state::{EventKind, Gone, StopReason};
use crate::table::Found;

/// A file in the run's directory while a running guest reboots: its new domain must be unpaused.
const REBOOTING: &str = "rebooting";
/// The cloud-init seed in the run's directory, which only root can read.
const SEED: &str = "seed.iso";

/// A guest that has been suspended this long, outside a migration or checkpoint, will never be resumed.
const ORPHANED_SUSPEND_TIMEOUT: Duration = Duration::from_secs(120);

/// How a domain has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    PoweredOff,
    Rebooted,
    Crashed(&'static str),
    /// It was destroyed.
    Destroyed,
}

impl End {
    /// Returns `None` while the domain is alive. A suspended one is alive: its memory is being saved or sent.
    fn of(info: Option<Info>) -> Option<End> {
        match info {
            None => Some(End::Destroyed),
            Some(info) if info.dying => Some(End::Destroyed),
            Some(info) => match info.shutdown? {
                0 => Some(End::PoweredOff),
                // 5 is a soft reset, by which a guest boots a crash kernel.
                1 | 5 => Some(End::Rebooted),
                2 => None,
                4 => Some(End::Crashed("the guest's watchdog ended it")),
                _ => Some(End::Crashed("the guest crashed")),
            },
        }
    }
}

impl Inner {
    /// Creates a run and its domain. A migration's destination gets its domain later, with the memory. Cleans up after
    /// an error.
    pub(super) async fn bring_up(&self, spec: &MachineSpec, moving: Option<Moving>) -> Result<Run> {
        let run = self.prepare(spec, moving).await?;
        if moving.is_none()
            && let Err(error) = self.boot(&run).await
        {
            self.remove_run_dir(&run.dir).await;
            return Err(error);
        }
        Ok(run)
    }

    /// Creates a run's directory, disks and configuration.
    async fn prepare(&self, spec: &MachineSpec, moving: Option<Moving>) -> Result<Run> {
        logs::make_dir(&self.config.run_dir)?;
        let dir = RunDir::of(&self.config.run_dir, &spec.run);
        dir.create()?;
        let prepared = self.prepare_in(&dir, spec, moving).await;
        if prepared.is_err() {
            self.remove_run_dir(&dir).await;
        }
        prepared
    }

    async fn prepare_in(&self, dir: &RunDir, spec: &MachineSpec, moving: Option<Moving>) -> Result<Run> {
        let bad = |problem| Error::BadSpec { instance: spec.instance.clone(), problem };
        let uuid = match &spec.uuid {
            None => Uuid::new_v4(),
            Some(uuid) => uuid.parse().map_err(|_| bad(format!("{uuid:?} is not a UUID")))?,
        };
        let name = format!("{}.{}", spec.instance, spec.run);
        let mut disks = Vec::new();
        let mut connections = Vec::new();
        for disk in &spec.disks {
            let (backing, connection) = disks::attach(dir, spec, disk).await?;
            disks.push(backing);
            connections.push(connection);
        }
        let paths: Vec<PathBuf> = disks.iter().map(|disk| disk.path.clone()).collect();
        let seed_path = dir.path().join(SEED);
        if let Some(seed) = &spec.seed {
            std::fs::write(&seed_path, &seed.0).map_err(Error::io(format!("write {}", seed_path.display())))?;
        }
        let seed = spec.seed.as_ref().map(|_| seed_path.as_path());
        let context = DomainContext { kind: self.kind, name: &name, uuid, disks: &paths, seed };
        let text = config::write(spec, &context)?;
        let path = run::config(dir);
        std::fs::write(&path, text).map_err(Error::io(format!("write {}", path.display())))?;
        let record = Record {
            instance: spec.instance.clone(),
            run: spec.run.clone(),
            uuid,
            memory_mib: spec.memory_mib,
            vcpus: spec.vcpus,
            machine: config::domain_type(self.kind, spec).into(),
            serial: spec.serial,
            ends_at_reboot: spec.reboot == RebootBehavior::Exit,
            since: SystemTime::now(),
            disks,
            name,
        };
        record.write(dir)?;
        let run = self.run_of(record, dir.clone(), None, Some(connections));
        if moving.is_some() {
            run.set_moving(moving)?;
        }
        Ok(run)
    }

    /// Builds the run for a directory and starts serving its console. `connections` are those of its disks, or `None`
    /// if a previous daemon created the run.
    fn run_of(
        &self,
        record: Record,
        dir: RunDir,
        moving: Option<Moving>,
        connections: Option<Vec<Option<UnixStream>>>,
    ) -> Run {
        let (mut console, mut serving) = (None, None);
        if record.serial {
            let path = self.config.log_dir.join(format!("{}.console", record.instance));
            let backlog = match connections {
                None => logs::tail(&path, 0, BACKLOG as u64).unwrap_or_default(),
                Some(_) => Vec::new(),
            };
            let log = logs::open(&path);
            let (hub, typed) = Hub::new(&backlog);
            serving = Some(console::serve(self.kind, Domain::of(dir.path()), Arc::clone(&hub), typed, log));
            console = Some(hub);
        }
        let disk_tasks = disks::keep_connected(&dir, &record.disks, connections.unwrap_or_default());
        let run = Run::new(record, dir, moving, console, self.events.clone());
        run.spawn(disk_tasks);
        if let Some(serving) = serving {
            run.spawn(serving);
        }
        run
    }

    /// Creates the run's domain, paused. After an error there is none.
    pub(super) async fn boot(&self, run: &Run) -> Result<()> {
        let config = run::config(&run.dir);
        let config = config.to_string_lossy();
        self.create_domain(run, &["create", "-p", "-e", &config], None, START_TIMEOUT).await
    }

    /// Runs `xl` to create the run's domain, paused.
    pub(super) async fn create_domain(
        &self,
        run: &Run,
        arguments: &[&str],
        input: Option<std::fs::File>,
        within: Duration,
    ) -> Result<()> {
        let record = &run.record;
        let path = self.config.log_dir.join(format!("{}.log", record.instance));
        let (output, log) = StartLog::open(Some(path), &run.dir)?;
        let noted = |error| Error::io(format!("record the domain of instance {}", record.instance))(error);
        // Record the pause first, so that a concurrent release does not take the domain for running.
        run.domain.record_paused().map_err(noted)?;
        let aborted = self.table.aborted(&record.run);
        let made = xl::run(&self.config.xl, arguments, input, output, &run.dir, within, aborted).await;
        let made = match made {
            Ok(()) => self.domain_number(&record.name).await.map_err(|error| with_causes(&error)),
            Err(reason) => Err(reason),
        };
        match made {
            Ok(number) => run.domain.set_id(DomainId { number, uuid: record.uuid }).map_err(noted),
            Err(reason) => {
                self.destroy_domain(record).await;
                let instance = record.instance.clone();
                Err(Error::Start { hypervisor: "xl", instance, reason, log: log.last_lines() })
            }
        }
    }

    /// Returns the number of the domain with this name.
    async fn domain_number(&self, name: &str) -> Result<u16> {
        let said = xl::output(&self.config.xl, &["domid", name], XL_TIMEOUT).await?;
        let number = said.trim().parse();
        number.map_err(|_| Error::Xl { command: format!("domid {name}"), said })
    }

    /// Destroys a run's domain, if it has one, with everything that `xl` created for it.
    pub(super) async fn destroy_domain(&self, Record { name, disks, .. }: &Record) {
        if self.domain_number(name).await.is_err() {
            return;
        }
        // If blkback is torn down with I/O in flight, it keeps the disk open forever.
        if devices::are_busy(disks) {
            // Stop the guest from submitting more. This fails harmlessly if the domain has shut down.
            let _ = xl::output(&self.config.xl, &["pause", name], XL_TIMEOUT).await;
            let disks = disks.clone();
            if !fsutil::blocking(move || devices::wait_idle(&disks, DISK_DRAIN_TIMEOUT)).await {
                tracing::warn!(domain = name, "its disks do not respond; they may stay in use until this node reboots");
            }
        }
        if let Err(error) = xl::destroy(&self.config.xl, name, KILL_TIMEOUT).await {
            tracing::warn!(domain = name, "{}", with_causes(&error));
        }
    }

    /// Adds a run to the table and starts supervising it.
    pub(super) fn register(self: &Arc<Self>, run: Run) -> Arc<Run> {
        let run = Arc::new(run);
        self.table.insert(Arc::clone(&run));
        run.emit(EventKind::Started);
        let inner = Arc::clone(self);
        let watched = Arc::clone(&run);
        self.table.spawn(async move {
            if let Err(error) = inner.finish_interrupted(&watched).await {
                tracing::error!("{}", with_causes(&error));
            }
            inner.supervise(&watched).await;
        });
        run
    }

    /// Completes the operation that a previous daemon left unfinished.
    async fn finish_interrupted(&self, run: &Run) -> Result<()> {
        // What that was is no longer known.
        if run.unmanaged.is_some() {
            return Ok(());
        }
        let _lock = run.lock.lock().await;
        if matches!(run.moving(), None | Some(Moving::Sending)) && !run.is_in_session() {
            // Any stream but a session's died with that daemon.
            self.take_back(run).await?;
        }
        self.unpause_after_reboot(run).await
    }

    /// Waits for a run to end, handling its reboots, and cleans up.
    async fn supervise(&self, run: &Run) {
        let mut last_attended = Instant::now();
        let reason = loop {
            tokio::time::sleep(DOMAIN_POLL_INTERVAL).await;
            if !run.is_suspended() || run.moving().is_some() || run.is_in_session() {
                last_attended = Instant::now();
            } else if last_attended.elapsed() > ORPHANED_SUSPEND_TIMEOUT {
                break StopReason::Crashed {
                    how: "it suspended itself after the request for that had been abandoned".into(),
                };
            }
            if !has_ended(run) {
                continue;
            }
            // Another operation may be replacing the domain, so check again under the lock.
            let _lock = run.lock.lock().await;
            if !has_ended(run) {
                continue;
            }
            let Some(end) = run.domain_info().ok().and_then(End::of) else { continue };
            match end {
                End::Rebooted if !run.record.ends_at_reboot && !run.exit.is_killed() => {
                    if run.is_in_session() {
                        // The frames of a new domain would not be held, so the session must end first (F8).
                        self.abandon(run).await;
                        continue;
                    }
                    if let Err(error) = self.restart(run, true).await {
                        let how = format!("it rebooted and could not be started again: {}", with_causes(&error));
                        break StopReason::Crashed { how };
                    }
                }
                _ if run.exit.is_killed() => break StopReason::Killed,
                End::Rebooted => break StopReason::GuestReset,
                End::PoweredOff => break StopReason::GuestShutdown,
                End::Crashed(how) => break StopReason::Crashed { how: how.into() },
                End::Destroyed => break StopReason::Killed,
            }
        };
        let Record { instance, run: id, .. } = &run.record;
        tracing::info!(instance, run = id, ?reason, "the run is over");
        if reason == StopReason::GuestShutdown {
            run.dir.record_power_off();
        }
        self.clear_run(run).await;
        self.table.remove(id);
        run.mark_ended(reason);
    }

    /// Restarts the guest in a new domain, which is unpaused if the old one was. The caller must hold the run's lock.
    pub(super) async fn restart(&self, run: &Run, by_guest: bool) -> Result<()> {
        let marker = run.dir.path().join(REBOOTING);
        if !run.domain.is_paused() {
            std::fs::write(&marker, "").map_err(Error::io(format!("write {}", marker.display())))?;
        }
        self.destroy_domain(&run.record).await;
        self.boot(run).await?;
        run.emit(EventKind::Reset { by_guest });
        self.unpause_after_reboot(run).await
    }

    /// Unpauses the new domain of a guest that was running before its reboot.
    async fn unpause_after_reboot(&self, run: &Run) -> Result<()> {
        let marker = run.dir.path().join(REBOOTING);
        if marker.exists() {
            self.unpause(run).await?;
            std::fs::remove_file(&marker).map_err(Error::io(format!("remove {}", marker.display())))?;
        }
        Ok(())
    }

    /// Undoes the driver's pause; a hold by the guard stays. The caller must hold the run's lock.
    pub(super) async fn unpause(&self, run: &Run) -> Result<()> {
        let what = || format!("unpause the domain of instance {}", run.record.instance);
        if run.record.machine == "hvm" {
            // The device model must be resumed too.
            xl::output(&self.config.xl, &["unpause", &run.record.name], XL_TIMEOUT).await?;
        } else if let Some(id) = run.domain.id().map_err(Error::io(what()))? {
            domctl::unpause(id).map_err(Error::io(what()))?;
        }
        run.domain.record_resumed().map_err(Error::io(what()))
    }

    /// Removes everything that is left of a run.
    async fn clear_run(&self, run: &Run) {
        self.abandon(run).await;
        // An abandoned `xl` may still be creating a domain.
        xl::wait_for_last(&run.dir, START_TIMEOUT).await;
        self.destroy_domain(&run.record).await;
        self.remove_run_dir(&run.dir).await;
    }

    /// Removes a run's NBD devices and taps, and then its directory.
    async fn remove_run_dir(&self, dir: &RunDir) {
        disks::detach(dir).await;
        super::remus::remove_taps(dir).await;
        if let Err(error) = dir.remove() {
            tracing::warn!("can't remove {}: {error}", dir.path().display());
        }
    }

    /// Inspects a run directory of a previous daemon, and cleans it up if the run has ended.
    pub(super) async fn inspect_run_dir(&self, dir: &RunDir) -> Result<Found<Run>> {
        let Some(record) = Record::read(dir)? else {
            // The start was interrupted before a domain could exist.
            self.remove_run_dir(dir).await;
            return Ok(Found::Gone(None));
        };
        let gone = Gone { instance: record.instance.clone(), run: record.run.clone() };
        let domain = Domain::of(dir.path());
        let Ok(info) = domain.id().and_then(|id| id.map_or(Ok(None), domctl::info)) else {
            // Its supervisor keeps asking.
            return Ok(Found::Live(Box::new(self.run_of(record, dir.clone(), Run::read_moving(dir)?, None))));
        };
        let ended = match End::of(info) {
            None => false,
            // Its supervisor restarts it.
            Some(End::Rebooted) => record.ends_at_reboot,
            Some(_) => true,
        };
        if End::of(info) == Some(End::PoweredOff) {
            dir.record_power_off();
        }
        if ended {
            xl::wait_for_last(dir, START_TIMEOUT).await;
            self.destroy_domain(&record).await;
            self.remove_run_dir(dir).await;
            return Ok(Found::Gone(Some(gone)));
        }
        // Repair the record if the daemon died between recording a pause and making it, or the reverse. While the guard
        // holds the domain, Xen's state does not tell.
        if let Some(info) = info.filter(|_| !domain.is_held()) {
            let noted = if info.paused { domain.record_paused() } else { domain.record_resumed() };
            noted.map_err(Error::io(format!("record the state of instance {}", record.instance)))?;
        }
        let moving = Run::read_moving(dir)?;
        Ok(Found::Live(Box::new(self.run_of(record, dir.clone(), moving, None))))
    }
}

/// Whether the run's domain has ended. One that cannot be queried counts as alive, and a migration's destination has
/// none yet.
pub(super) fn has_ended(run: &Run) -> bool {
    if run.moving() == Some(Moving::Incoming) {
        return run.exit.is_killed();
    }
    run.domain_info().is_ok_and(|info| End::of(info).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_a_reboot_and_a_crash_are_distinguished_and_a_suspended_guest_is_alive() {
        let ended = |reason| End::of(Some(Info { dying: false, paused: false, shutdown: Some(reason) }));
        assert_eq!(ended(0), Some(End::PoweredOff));
        assert_eq!(ended(1), Some(End::Rebooted));
        assert_eq!(ended(2), None);
        assert!(matches!(ended(3), Some(End::Crashed(_))));
        assert_eq!(End::of(Some(Info { dying: false, paused: true, shutdown: None })), None);
        assert_eq!(End::of(None), Some(End::Destroyed));
    }
}
