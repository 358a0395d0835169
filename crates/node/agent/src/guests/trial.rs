//! Finds out whether this server could start a guest, by starting one that never runs.
//!
//! A trial has what every start needs: a replica, a tap, the run's directory and sockets, and the hypervisor's process
//! under a UID of its own. What only some instances need, such as a bridge or a kernel, is in the node's inventory.
//! Nothing of a trial is registered with the guard, and it takes none of the locks for which a start waits long.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hypervisor::{
    Boot, DiskSource, DiskSpec, Hypervisor, MachineSpec, NicModel, NicPort, NicSpec, QemuOptions, QemuUser,
};
use model::capabilities::NicBackend;
use model::params::HvParams;
use model::{Level, NodeId, Params, State, capabilities};
use placement::TrialOutcome;
use protocol::health::StartTrial;
use tokio::time::Instant;

use super::Guests;
use crate::disks::scratch::WRITE_TIMEOUT;
use crate::machines::nics;
use crate::machines::spec::{disk_id, qemu_options};
use crate::member::Member;
use crate::{SharedProbes, chain, mounts};

/// A trial costs a tenth of a second of CPU time, which is much for an idle server.
const TRIAL_INTERVAL: Duration = Duration::from_secs(600);
/// The interval at which the reasons for an earlier trial are checked, and the first delay after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The limit of that delay, which doubles.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The name in the list of processes, and in the hypervisor's errors.
const NAME: &str = "start-trial";
const MEMORY_MIB: u64 = 16;
const MAX_ERROR_CHARS: usize = 400;

/// What the trials have to know of the real starts.
#[derive(Default)]
pub(super) struct Trials {
    /// Each start in progress has a clone.
    starting: Arc<()>,
    failed_starts: AtomicU64,
    /// Changes when a start begins.
    starts: tokio::sync::watch::Sender<()>,
    /// Held by a trial, since all have the same files.
    turn: tokio::sync::Mutex<()>,
}

impl Trials {
    /// Awaits the creation of a real VM. A boot test ends, no regular trial begins meanwhile, and one follows if it fails.
    pub(super) async fn yield_to<T, E>(&self, creation: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let _starting = Arc::clone(&self.starting);
        self.starts.send_replace(());
        creation.await.inspect_err(|_| _ = self.failed_starts.fetch_add(1, Ordering::Relaxed))
    }
}

/// What the configuration asks a node to try.
#[derive(Clone, Default, PartialEq)]
struct Plan {
    /// The default hypervisor and those of instances, each with the cluster's parameters.
    hypervisors: BTreeMap<String, Params>,
    has_mirrors: bool,
}

impl Plan {
    fn of(state: &State, node: NodeId) -> Self {
        let is_server = state.nodes.get(&node).is_some_and(|own| own.vm_capable);
        let Some(cluster) = state.cluster.as_ref().filter(|_| is_server && state.level >= Level::START_TRIALS) else {
            return Self::default();
        };
        let used = state.instances.values().map(|instance| &instance.hypervisor);
        let names = BTreeSet::from_iter(cluster.hypervisors.first().into_iter().chain(used));
        let with_params = |name: &String| (name.clone(), state.filled_hvparams(name, &Params::new()));
        Self {
            hypervisors: names.into_iter().map(with_params).collect(),
            has_mirrors: cluster.disk_templates.iter().any(|template| template.is_mirrored()),
        }
    }
}

/// What is cheap to look at, and may change a trial's outcome.
#[derive(PartialEq)]
struct Circumstances {
    /// The inode and change time of QEMU's executable.
    qemu: Option<(u64, i64)>,
    failed_starts: u64,
    unwritable: BTreeSet<String>,
}

impl Guests {
    /// Resolves as soon as a real VM is being created here: for a start, a takeover, a migration or as a standby.
    pub(crate) async fn wait_for_start(&self) {
        let mut starts = self.trials.starts.subscribe();
        if Arc::strong_count(&self.trials.starting) == 1 {
            // We own the sender, so the wait cannot fail.
            let _ = starts.changed().await;
        }
    }

    fn circumstances(&self, probes: &SharedProbes) -> Circumstances {
        let qemu = std::fs::metadata(&self.config.qemu).ok().map(|file| (file.ino(), file.ctime()));
        let failed_starts = self.trials.failed_starts.load(Ordering::Relaxed);
        Circumstances { qemu, failed_starts, unwritable: probes.lock().unwritable.clone() }
    }

    /// Runs a trial now, and records its result.
    pub(crate) async fn try_start(self: &Arc<Self>, member: &Member, probes: &SharedProbes) -> StartTrial {
        self.try_and_record(Plan::of(&member.state(), member.id), probes).await
    }

    async fn try_and_record(self: &Arc<Self>, plan: Plan, probes: &SharedProbes) -> StartTrial {
        // It cleans up even if the caller stops waiting.
        let guests = Arc::clone(self);
        let result = tokio::spawn(async move { guests.try_plan(&plan).await }).await.ok();
        probes.lock().start_trial = result.clone().filter(|result| !result.hypervisors.is_empty());
        result.unwrap_or_default()
    }

    async fn try_plan(&self, plan: &Plan) -> StartTrial {
        if plan.hypervisors.is_empty() {
            return StartTrial::default();
        }
        let _turn = self.trials.turn.lock().await;
        let replica = if plan.has_mirrors { self.try_replica().await.map(Some) } else { Ok(None) };
        let mut hypervisors = BTreeMap::new();
        for (name, params) in &plan.hypervisors {
            let outcome = match self.hypervisors.get(name).ok().filter(|driver| driver.has_trial()) {
                None => TrialOutcome::Unknown,
                Some(driver) => {
                    let start = async { try_machine(&**driver, params, replica.as_ref()?.as_ref()).await };
                    start.await.map_or_else(|why| TrialOutcome::Failed(one_line(&why)), |()| TrialOutcome::Passed)
                }
            };
            hypervisors.insert(name.clone(), outcome);
        }
        let logs = self.config.log_dir.join("instances");
        let log_failure = match mounts::probe_within(WRITE_TIMEOUT, &logs, hypervisor::try_logs).await {
            Ok(outcome) => outcome.err().map(|error| chain(&error)),
            Err(why) => Some(format!("{}: {why}", logs.display())),
        };
        StartTrial { hypervisors, log_failure }
    }

    async fn try_replica(&self) -> Result<File, String> {
        // There is no socket before the disk process has first been given its settings.
        if self.disks.replica_manager().is_ok() {
            self.disks.check_socket().await?;
        }
        self.disks.scratch_replica().await
    }
}

/// Has a driver try a machine with the devices that guests get by default. Parameters that name a file, a port or a
/// user are left out: the trial would take these from a guest, or fail for one that no instance inherits.
async fn try_machine(driver: &dyn Hypervisor, params: &Params, replica: Option<&File>) -> Result<(), String> {
    let mut machine = MachineSpec::new(NAME, NAME, MEMORY_MIB, 1, Boot::Disk { order: Vec::new() });
    let QemuOptions { rng, pvpanic, vhost_net, vga, guest_agent, .. } = qemu_options(&HvParams::decode(params));
    machine.qemu =
        QemuOptions { rng, pvpanic, vhost_net, vga, guest_agent, user: QemuUser::Auto, ..Default::default() };
    if let Some(data) = replica {
        let path = format!("/proc/self/fd/{}", data.as_raw_fd()).into();
        let source = DiskSource::File { path, direct: false, aio: Default::default() };
        machine.disks.push(DiskSpec { id: disk_id(0), slot: 0, source, read_only: false, labels: Default::default() });
    }
    if capabilities::hypervisor(driver.name()).nics == Some(NicBackend::Tap) {
        let port = NicPort::Tap([network::tap::scratch().map_err(|error| chain(&error))?].into());
        let mac = "02:00:00:00:00:00".into();
        machine.nics.push(NicSpec { id: nics::id(0), slot: 0, mac, port, model: NicModel::Virtio, mtu: None });
    }
    driver.try_start(&machine).await.map_err(|error| chain(&error))
}

/// An error may end with lines of the hypervisor's log.
fn one_line(error: &str) -> String {
    Vec::from_iter(error.split_whitespace()).join(" ").chars().take(MAX_ERROR_CHARS).collect()
}

/// Runs the trials that are due, while this node is a member.
pub(super) async fn run(member: &Member, guests: &Arc<Guests>, probes: &SharedProbes) {
    let mut views = member.log.watch_configuration();
    let mut plan = Plan::of(&views.borrow_and_update().state, member.id);
    let mut tried: Option<(Plan, Circumstances)> = None;
    let (mut tried_at, mut retry_delay) = (Instant::now(), Duration::ZERO);
    loop {
        guard::next_tick(POLL_INTERVAL).await;
        if views.has_changed().unwrap_or(false) {
            let state = Arc::clone(&views.borrow_and_update().state);
            plan = Plan::of(&state, member.id);
        }
        let now = guests.circumstances(probes);
        // `verify` may have run the last trial.
        let is_failing = probes.lock().start_trial.as_ref().is_some_and(StartTrial::has_failure);
        let is_due = tried_at.elapsed() >= if is_failing { retry_delay } else { TRIAL_INTERVAL };
        let is_same = tried.as_ref().is_some_and(|(old_plan, before)| *old_plan == plan && *before == now);
        if is_same && !is_due || Arc::strong_count(&guests.trials.starting) > 1 {
            continue;
        }
        let has_failed = guests.try_and_record(plan.clone(), probes).await.has_failure();
        retry_delay = if has_failed && is_failing {
            (retry_delay * 2).clamp(POLL_INTERVAL, MAX_RETRY_DELAY)
        } else {
            Duration::ZERO
        };
        (tried, tried_at) = (Some((plan.clone(), now)), Instant::now());
    }
}
