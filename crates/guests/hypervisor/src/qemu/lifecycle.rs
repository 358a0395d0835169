//! The lifecycle of QEMU runs: start, supervision, adoption and cleanup.

use std::sync::Arc;

use tokio::sync::{broadcast, oneshot};
use vm_handle::{Pidfd, ProcessId};

use super::capabilities::{self, Capabilities};
use super::command::StartMode;
use super::launch::{self, Launched, launch};
use super::run::Run;
use super::rundir::{Record, RunDir};
use super::{ADOPT_TIMEOUT, Inner, QUIT_TIMEOUT, START_TIMEOUT, firmware, processes, status};
use crate::accel::{self, Accelerator};
use crate::console::BACKLOG;
use crate::error::{Error, Result, with_causes};
use crate::logs::{self, StartLog};
use crate::machine::MachineSpec;
use crate::state::{EventKind, Gone, StopReason};
use crate::table::Found;

/// How many events of a trial or a boot test may wait for their reader.
const TRIAL_EVENTS: usize = 64;

impl Inner {
    pub(super) async fn capabilities(&self) -> Result<&Capabilities> {
        let ask = || capabilities::query(&self.config.binary);
        self.capabilities.get_or_try_init(ask).await
    }

    pub(super) async fn accelerator(&self) -> &Accelerator {
        let detect = async || {
            let dir = self.config.run_dir.clone();
            let found = tokio::task::spawn_blocking(move || {
                // If this fails, the result is merely not cached.
                let _ = logs::make_dir(&dir);
                let has_guests = crate::rundir::RunDir::all(&dir).is_ok_and(|runs| !runs.is_empty());
                accel::detect_cached(&dir.join(accel::CACHE_FILE), has_guests)
            });
            let found = found.await;
            found.unwrap_or_else(|error| Accelerator {
                kind: accel::AcceleratorKind::Tcg,
                why: format!("the probe of /dev/kvm failed: {error}"),
            })
        };
        self.accelerator.get_or_init(detect).await
    }

    /// Starts QEMU and waits until it answers. Cleans up after an error.
    pub(super) async fn bring_up(&self, dir: &RunDir, mut spec: MachineSpec, start_mode: StartMode) -> Result<Run> {
        let capabilities = self.capabilities().await?.clone();
        spec.qemu.io_thread &= capabilities.has_reliable_io_thread(&spec.disks);
        spec.qemu.no_uso &= capabilities.knows_uso();
        let accelerator = self.accelerator().await.clone();
        logs::make_dir(&self.config.run_dir)?;
        dir.create()?;
        let result = self.bring_up_in(dir, spec, start_mode, capabilities, accelerator).await;
        if result.is_err() {
            firmware::stop(dir).await;
            if let Err(error) = dir.remove() {
                tracing::warn!("can't remove {}: {error}", dir.path().display());
            }
        }
        result
    }

    async fn bring_up_in(
        &self,
        dir: &RunDir,
        spec: MachineSpec,
        start_mode: StartMode,
        capabilities: Capabilities,
        accelerator: Accelerator,
    ) -> Result<Run> {
        let config = self.config.clone();
        let (instance, name) = (spec.instance.clone(), spec.run.clone());
        let (here, disk_limits) = (dir.clone(), spec.qemu.disk_limits);
        let spawn = move || launch(&config, spec, start_mode, &here, &capabilities, &accelerator);
        let (launched, events, parent) = match start_mode {
            StartMode::Boot | StartMode::Incoming => {
                (tokio::task::spawn_blocking(spawn).await.ok(), self.events.clone(), None)
            }
            StartMode::Trial => {
                // A task reaps the firmware helper.
                let runtime = tokio::runtime::Handle::current();
                let spawn = move || {
                    let _context = runtime.enter();
                    spawn()
                };
                let (launched, parent) = on_own_thread(spawn).map_err(Error::io("start a thread"))?;
                (launched.await.ok(), broadcast::Sender::new(TRIAL_EVENTS), Some(parent))
            }
        };
        let interrupted = || Error::Interrupted { instance: instance.clone() };
        let Launched { pid, process, record, log } = launched.ok_or_else(interrupted)??;
        let own = || format!("watch process {pid} of instance {instance}");
        // It is our unreaped child, so the PID cannot have been reused.
        let pidfd = Pidfd::open(pid).map_err(Error::io(own()))?;
        let failure = match process {
            None => None,
            Some(process) => {
                let second = Pidfd::open(pid).map_err(Error::io(own()))?;
                let first_reply = async {
                    let run = Run::connect(record, dir.clone(), process, second, b"", log.clone(), events).await;
                    run.refresh(START_TIMEOUT).await?;
                    run.limit_new_disks(disk_limits).await?;
                    Ok(run)
                };
                tokio::select! {
                    answered = first_reply => match answered {
                        Ok::<Run, _>(mut run) => {
                            run.parent = parent;
                            return Ok(run);
                        }
                        Err(error) => Some::<Error>(error),
                    },
                    // Killing is safe, because the guest has not run yet.
                    () = self.table.aborted(&name) => {
                        pidfd.signal(nix::sys::signal::Signal::SIGKILL).map_err(Error::io(own()))?;
                        None
                    }
                }
            }
        };
        // A broken connection usually means that QEMU exited, and its exit status is more informative.
        let ended = tokio::time::timeout(QUIT_TIMEOUT, pidfd.exited()).await.is_ok();
        let reason = match failure {
            Some(error) if !ended => with_causes(&error),
            _ => status::describe(pidfd.reap()),
        };
        if !ended {
            pidfd.signal(nix::sys::signal::Signal::SIGKILL).map_err(Error::io(own()))?;
            pidfd.exited().await.map_err(Error::io(own()))?;
            pidfd.reap();
        }
        Err(Error::Start { hypervisor: "QEMU", instance, reason, log: log.last_lines() })
    }

    /// Adds a run to the table and starts supervising it.
    pub(super) fn register(self: &Arc<Self>, run: Run) -> Arc<Run> {
        let run = Arc::new(run);
        self.table.insert(Arc::clone(&run));
        run.status.emit(EventKind::Started);
        let inner = Arc::clone(self);
        let watched = Arc::clone(&run);
        self.table.spawn(async move {
            tokio::select! {
                () = inner.supervise(&watched) => {}
                never = watched.follow() => match never {},
                never = watched.check_regularly() => match never {},
                never = firmware::watch(&watched) => match never {},
                never = watched.poll_guest_agent() => match never {},
                never = watched.sample_disks() => match never {},
                never = watched.tend_sessions() => match never {},
            }
        });
        run
    }

    /// Waits for a run to end and cleans up.
    async fn supervise(&self, run: &Run) {
        let reason = match run.outcome().await {
            Ok(reason) => reason,
            Err(error) => {
                tracing::error!(instance = run.record.instance, "can't watch QEMU's process: {error}");
                return;
            }
        };
        tracing::info!(instance = run.record.instance, run = run.record.run, ?reason, "the run is over");
        if reason == StopReason::GuestShutdown {
            run.dir.record_power_off();
        }
        if run.status.is_in_session() && !run.exit.is_killed() && !run.status.was_ended_by_guest() {
            self.died_in_session.lock().insert(run.record.run.clone());
        }
        firmware::stop(&run.dir).await;
        if let Err(error) = run.dir.remove() {
            tracing::warn!("can't remove {}: {error}", run.dir.path().display());
        }
        self.table.remove(&run.record.run);
        run.status.emit(EventKind::Stopped(reason.clone()));
        run.exit.complete(reason);
    }

    /// Inspects a run directory of a previous daemon, and cleans it up if the run has ended.
    pub(super) async fn inspect_run_dir(self: &Arc<Self>, dir: &RunDir) -> Result<Found<Run>> {
        let stored = dir.read_record().ok().flatten();
        let gone = stored.as_ref().map(|record| Gone { instance: record.instance.clone(), run: record.run.clone() });
        let found = match (stored, dir.read_process().ok().flatten()) {
            (Some(record), Some(process)) => Some((record, process)),
            // The start was interrupted, or something has deleted the files of a guest that runs.
            (stored, _) => {
                let (config, dir) = (self.config.clone(), dir.clone());
                let search = move || processes::find(&config, |run| dir.path().ends_with(run));
                fsutil::blocking(search).await?.pop().map(|(record, process)| (stored.unwrap_or(record), process))
            }
        };
        if let Some((record, process)) = found
            && let Some(run) = self.adopt_process(dir, record, process).await?
        {
            return Ok(Found::Live(Box::new(run)));
        }
        if let Some(gone) = gone.as_ref().filter(|_| dir.is_in_session()) {
            // If the guest has ended the run itself, it will do so again after its last checkpoint.
            self.died_in_session.lock().insert(gone.run.clone());
        }
        dir.remove().map_err(Error::io(format!("remove {}", dir.path().display())))?;
        Ok(Found::Gone(gone))
    }

    /// Connects to a QEMU that this driver has not started. Returns `None` only if its process has exited.
    pub(super) async fn adopt_process(&self, dir: &RunDir, record: Record, process: ProcessId) -> Result<Option<Run>> {
        let open = format!("look for process {} of instance {}", process.pid, record.instance);
        let Some(pidfd) = process.open().map_err(Error::io(open))? else { return Ok(None) };
        let log = launch::console_log(&self.config, &record.instance);
        // The log is the instance's, and an earlier run's last words say nothing about this one.
        let is_own = log.metadata().and_then(|metadata| metadata.modified()).is_ok_and(|at| at >= record.since);
        let backlog = logs::tail(&log, 0, BACKLOG as u64).unwrap_or_default();
        let log = StartLog::adopt(launch::qemu_log(&self.config, &record.instance), dir);
        let events = self.events.clone();
        // A guard that was also restarted keeps its guests stopped, and gets a lease only once the daemon is ready.
        // Waiting for them here would block until the lease is lost. `Run::follow` queries their state once they
        // resume.
        let is_stopped = process.is_stopped();
        let run = Run::connect(record, dir.clone(), process, pidfd, &backlog, log, events).await;
        if let Some(hub) = run.console.as_ref().filter(|_| !is_own) {
            hub.forget_halt();
        }
        run.restore_files();
        if is_stopped {
            tracing::info!(instance = run.record.instance, "adopted a guest that is stopped by a signal");
            if let Some(agent) = &run.guest_agent {
                agent.suspect_clock();
            }
        } else if let Err(error) = run.refresh(ADOPT_TIMEOUT).await {
            tracing::warn!("adopted a guest whose QEMU does not respond: {error}");
        }
        Ok(Some(run))
    }
}

/// Runs `work` on a new thread, which lasts until the returned sender is dropped. A pool would choose when its thread
/// ends, and with it the QEMU of a trial.
fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<(oneshot::Receiver<T>, oneshot::Sender<()>)> {
    let ((done, outcome), (keep, ended)) = (oneshot::channel(), oneshot::channel());
    std::thread::Builder::new().name("start-trial".into()).spawn(move || {
        // Either fails only if the caller has lost interest.
        let _ = done.send(work());
        let _ = ended.blocking_recv();
    })?;
    Ok((outcome, keep))
}
