//! Controls one DRBD disk on this node: applies the replicated state to the kernel, and commits what it observes.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use model::links::NodeNetwork;
use model::{Command, DiskId, Instance, KernelDrbd, Mirror, MirrorMode, NodeGeneration, ReplicaId, RunId, State};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fence::FencePeerReply;
use super::markers::{self, ALONE, LAST, MADE, SERVED, SPLIT, device_of, recorded_version, write};
use super::procfs::{self, DeviceStatus};
use super::resource::{Config, Resource};
use super::rules::{self, Facts, Step};
use super::{DrbdContext, RunRole, SOCKET, content};
use mirror::engine::Outcome;
use mirror::manager::{Connection, DiskState, KernelDisk, PeerStatus, ReplicaManagerError, ReplicaStatus, Role, views};

/// How often `/proc/drbd` is polled; it sends no notifications.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Upper bound on the polling interval, which grows with the lease duration.
const MAX_STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Initial delay after a failed step. It doubles up to `MAX_RETRY_DELAY`.
const STEP_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);
/// How long stopping a disk waits for the step in progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Where drbdadm records the configuration file that each device was created from.
const DRBDADM_RUN_DIR: &str = "/run/drbd";

/// The current status of a disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Progress {
    seen: Option<DeviceStatus>,
    /// The run that may use the device on this node.
    run_role: Option<RunRole>,
    /// Why the last step failed.
    failed: Option<String>,
    alone: bool,
    forked: bool,
}

/// A kernel DRBD disk and its control task.
pub(crate) struct Disk {
    pub id: DiskId,
    pub replica: ReplicaId,
    minor: u32,
    /// The backing device.
    device: PathBuf,
    progress: watch::Sender<Progress>,
    /// The last run known to have ended. The device is released even before the replicated state reflects that.
    ended_run: watch::Sender<Option<RunId>>,
    stop: watch::Sender<bool>,
    task: tokio::sync::Mutex<JoinSet<()>>,
}

/// The replicated state of a disk, from the perspective of this node's replica.
struct View {
    mirror: Mirror,
    kernel: KernelDrbd,
    own: ReplicaId,
    /// The peer replica, with its node and that node's generation.
    peer: (ReplicaId, NodeGeneration),
    config: Config,
    /// The identity under which this node proposes; `None` until it has joined in this boot.
    me: Option<NodeGeneration>,
    run_role: Option<RunRole>,
    facts: Facts,
    incarnation: model::Incarnation,
}

impl View {
    fn of(state: &State, context: &DrbdContext, disk: DiskId, ended_run: Option<RunId>) -> Option<Self> {
        let (instance, mirror) = views::find(state, disk)?;
        let size_mib = instance.disks.iter().find(|it| it.id == disk)?.size_mib;
        let kernel = mirror.kernel?;
        let (own, _) = mirror.replica_on(context.node)?;
        let (peer, other) = mirror.replicas.iter().find(|(rid, _)| **rid != own)?;
        let peer_node = state.nodes.get(&other.node)?;
        let me = views::current_generation(state, context.node, &context.boot)
            .map(|generation| NodeGeneration { node: context.node, generation });
        let assigned_role = me.and_then(|me| run_role_of(instance, mirror, me));
        let run_role = assigned_role.filter(|run_role| match run_role {
            RunRole::Serving(run) | RunRole::Incoming(run) => ended_run.is_none_or(|ended_run| *run > ended_run),
        });
        let last = recorded_version(context, disk, own);
        let facts = Facts {
            owns: matches!(assigned_role, Some(RunRole::Serving(_))),
            serves: matches!(run_role, Some(RunRole::Serving(_))),
            migration_target: matches!(run_role, Some(RunRole::Incoming(_))),
            migrating: instance.migration.is_some(),
            own_in_sync: mirror.is_member(own),
            peer_in_sync: other.member.is_some(),
            peer_rebooted: other.member.as_ref().is_some_and(|boot| *boot != peer_node.boot),
            alone: context.file(disk, own, ALONE).exists(),
            forked: last.is_some_and(|last| mirror.forces.iter().any(|force| force.base < last && last < force.at)),
            served: context.file(disk, own, SERVED).exists(),
            split: context.file(disk, own, SPLIT).exists(),
            grown: device_size(kernel.minor) < size_mib << 20,
        };
        let network = state.unencrypted_network();
        let config = Config {
            kernel: KernelDrbd { secret: context.authority.drbd_secret(state, &kernel)?, ..kernel },
            device: device_of(context, disk, own)?,
            size_mib,
            nodes: [state.nodes.get(&context.node)?, peer_node].map(|node| network.address(node)),
            allow_two_primaries: facts.migrating,
            rates: match network {
                NodeNetwork::Primary => views::current_rates(state, instance.primary),
                NodeNetwork::Secondary => views::rates(state, context.node),
            },
            stretch: views::stretch(state),
            fence: fence_command(context, disk),
            split: context.file(disk, own, SPLIT),
        };
        Some(Self {
            mirror: mirror.clone(),
            kernel,
            own,
            peer: (*peer, NodeGeneration { node: other.node, generation: peer_node.generation }),
            config,
            me,
            run_role,
            facts,
            incarnation: state.incarnation,
        })
    }

    /// Commits a command as the disk's primary, conditional on this view's epoch and version.
    async fn commit(
        &self,
        context: &DrbdContext,
        disk: DiskId,
        make: impl FnOnce(Proposer) -> Command,
    ) -> Result<(), String> {
        let by = self.me.ok_or("this node has not joined the cluster since it booted")?;
        let (epoch, ver) = (self.mirror.epoch, self.mirror.ver);
        match context.authority.propose(self.incarnation, make((disk, by, epoch, ver))).await {
            Outcome::Accepted => Ok(()),
            Outcome::Rejected(why) => Err(format!("the disk's configuration has changed: {why}")),
            Outcome::Refused => Err("the cluster rejected the change".to_owned()),
            Outcome::Unknown => Err("the cluster's quorum is unreachable".to_owned()),
        }
    }

    /// Commits that the peer is outdated and records the version from which this replica continues alone. Both must
    /// precede any write acknowledged without the peer.
    async fn outdate_peer(&self, context: &DrbdContext, disk: DiskId) -> Result<(), String> {
        let replicas = vec![self.peer.0];
        self.commit(context, disk, |(disk, by, epoch, ver)| Command::Outdate { disk, by, epoch, ver, replicas })
            .await?;
        let (path, last) = (context.file(disk, self.own, LAST), self.mirror.ver.next());
        write_marker(&path, &format!("{last}\n")).await
    }
}

/// Writes a marker file. The error names it.
async fn write_marker(path: &Path, text: &str) -> Result<(), String> {
    let (owned, text) = (path.to_owned(), text.to_owned());
    let written = tokio::task::spawn_blocking(move || write(&owned, &text)).await;
    written
        .unwrap_or_else(|error| Err(std::io::Error::other(error)))
        .map_err(|error| format!("{}: {error}", path.display()))
}

/// The disk, and the primary, epoch and version that a command is conditional on.
type Proposer = (DiskId, NodeGeneration, model::Epoch, model::Version);

/// Returns the role that this node generation has for a disk.
fn run_role_of(instance: &Instance, mirror: &Mirror, me: NodeGeneration) -> Option<RunRole> {
    let incoming =
        instance.migration.filter(|migration| migration.to == me).map(|migration| RunRole::Incoming(migration.run));
    views::run_of(mirror, me).map(RunRole::Serving).or(incoming)
}

/// Returns a DRBD device's size in bytes, or 0 if it does not exist.
fn device_size(minor: u32) -> u64 {
    let sectors = fs::read_to_string(format!("/sys/block/drbd{minor}/size")).ok();
    sectors.and_then(|text| text.trim().parse::<u64>().ok()).unwrap_or(0) * 512
}

/// Returns the fence-peer handler's command line.
fn fence_command(context: &DrbdContext, disk: DiskId) -> String {
    let program = std::env::current_exe().unwrap_or_else(|_| "cardume".into()).display().to_string();
    // The kernel marks the path once an upgrade has replaced the file.
    format!("{} drbd-fence {} {disk}", program.trim_end_matches(" (deleted)"), context.run_dir.join(SOCKET).display())
}

impl DrbdContext {
    /// Commits that a disk's peer replica is outdated. Commits even if it already is, to invalidate any delayed
    /// `InSync` (protocol, J5). Returns only when the outcome is known, however long that takes.
    pub async fn fence(&self, disk: DiskId) -> FencePeerReply {
        let begun = Instant::now();
        loop {
            let Some(state) = self.authority.barrier().await else {
                if self.solo_delay.is_some_and(|time| begun.elapsed() >= time) && self.continue_alone(disk) {
                    return FencePeerReply::Outdated;
                }
                continue;
            };
            let Some(view) = View::of(&state, self, disk, None) else { return FencePeerReply::Deposed };
            match view.run_role {
                // A primary whose backing device has failed cannot continue alone.
                Some(RunRole::Serving(_)) if !has_data(view.kernel.minor) => {}
                Some(RunRole::Serving(_)) => match view.outdate_peer(self, disk).await {
                    Ok(()) => return FencePeerReply::Outdated,
                    Err(why) => tracing::debug!(%disk, why, "cannot yet commit that the peer is outdated"),
                },
                // A live migration is still deciding who owns the disk.
                Some(RunRole::Incoming(_)) => {}
                None => return FencePeerReply::Deposed,
            }
            sleep(STEP_RETRY_DELAY).await;
        }
    }

    /// Continues without the Raft log if the mode allows it (protocol, 7.2), recording that durably. Returns whether it
    /// did.
    fn continue_alone(&self, disk: DiskId) -> bool {
        let state = self.authority.watch().borrow().clone();
        let Some(view) = View::of(&state, self, disk, None) else { return false };
        let strict = *self.strict.borrow() || view.mirror.mode == MirrorMode::Strict;
        if strict && !*self.exempt.borrow() || !view.facts.serves {
            return false;
        }
        match write(&self.file(disk, view.own, ALONE), "") {
            Ok(()) => {
                tracing::warn!(%disk, "the peer and the quorum are unreachable: continuing alone");
                true
            }
            Err(error) => {
                tracing::error!(%disk, %error, "not continuing alone: cannot record the decision on disk");
                false
            }
        }
    }
}

/// Whether the kernel can read the local replica.
fn has_data(minor: u32) -> bool {
    let text = fs::read_to_string(procfs::PROC).unwrap_or_default();
    procfs::find(&text, minor).is_some_and(|seen| !matches!(seen.disk, DiskState::Diskless | DiskState::Failed))
}

impl Disk {
    /// Starts the control task of a replica.
    pub fn start(context: Arc<DrbdContext>, id: DiskId, replica: ReplicaId, minor: u32) -> Arc<Self> {
        let (progress, ended_run) = (watch::Sender::default(), watch::Sender::default());
        let device = context.file(id, replica, "data");
        let (stop, stopped) = watch::channel(false);
        let disk_task = DiskTask {
            resource: Resource::new(&context.run_dir, id),
            context,
            id,
            progress: progress.clone(),
            ended_run: ended_run.subscribe(),
            allow_two_primaries: None,
            secret: None,
            addresses: None,
            last: None,
            stopped,
            is_own: false,
        };
        let mut task = JoinSet::new();
        task.spawn(disk_task.run());
        Arc::new(Self { id, replica, minor, device, progress, ended_run, stop, task: task.into() })
    }

    /// Stops the control task and waits for its current step. The device keeps running.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        let mut task = self.task.lock().await;
        let ended = async { while task.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_TIMEOUT, ended).await.is_err() {
            task.shutdown().await;
        }
    }

    /// Stops the control task and takes the device down, once the disk is gone from the replicated state.
    pub async fn take_down(&self, context: &DrbdContext) {
        self.stop().await;
        if let Err(why) = Resource::new(&context.run_dir, self.id).down().await {
            tracing::warn!(disk = %self.id, why, "cannot take down the DRBD device of a removed disk");
        }
    }

    async fn wait(
        &self,
        what: &'static str,
        within: Duration,
        done: impl Fn(&Progress) -> bool,
    ) -> Result<(), ReplicaManagerError> {
        let mut progress = self.progress.subscribe();
        if let Ok(Ok(_)) = tokio::time::timeout(within, progress.wait_for(|progress| done(progress))).await {
            return Ok(());
        }
        let why = self.progress.borrow().failed.clone();
        Err(ReplicaManagerError::TimedOut { disk: self.id, what, within, why })
    }
}

#[async_trait]
impl KernelDisk for Disk {
    fn id(&self) -> DiskId {
        self.id
    }

    async fn wait_usable(&self, run_role: RunRole, within: Duration) -> Result<PathBuf, ReplicaManagerError> {
        self.wait("served", within, |progress| progress.is_usable(run_role)).await?;
        Ok(PathBuf::from(format!("/dev/drbd{}", self.minor)))
    }

    async fn release(&self, run: Option<RunId>, within: Duration) -> Result<(), ReplicaManagerError> {
        self.ended_run.send_replace(run);
        // Writes acknowledged alone must be recorded in the Raft log before the disk is disowned.
        let is_primary = |progress: &Progress| progress.seen.as_ref().is_some_and(|seen| seen.role == Role::Primary);
        self.wait("released", within, |progress| !is_primary(progress) && !progress.alone).await
    }

    async fn wait_solo_recorded(&self, what: &'static str, within: Duration) -> Result<(), ReplicaManagerError> {
        self.wait(what, within, |progress| progress.seen.is_some() && !progress.alone).await
    }

    async fn digests(&self, chunk: u64) -> Result<Vec<String>, ReplicaManagerError> {
        let (path, size) = (self.device.clone(), device_size(self.minor));
        let read = tokio::task::spawn_blocking(move || content::digests(&path, size, chunk));
        let read = read.await.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        read.map_err(|source| ReplicaManagerError::Io { attempt: "read", path: self.device.clone(), source })
    }

    fn status(&self, mirror: &Mirror) -> ReplicaStatus {
        let Progress { seen, run_role, failed, alone, forked } = self.progress.borrow().clone();
        let seen = seen.as_ref();
        let others = mirror.replicas.iter().filter(|(rid, _)| **rid != self.replica);
        let peers = others.map(|(rid, other)| PeerStatus {
            replica: *rid,
            node: other.node,
            connection: seen.map_or(Connection::StandAlone, |seen| seen.connection),
            role: seen.map_or(Role::Unknown, |seen| seen.peer_role),
            disk: seen.map_or(DiskState::DUnknown, |seen| seen.peer_disk),
            out_of_sync: seen.map_or(0, |seen| seen.out_of_sync),
            resync: seen.and_then(|seen| seen.resync),
            refused: failed.clone().filter(|_| seen.is_some_and(|seen| seen.connection == Connection::StandAlone)),
        });
        let split = fs::read_to_string(self.device.with_extension(SPLIT)).ok();
        let held = match mirror.replicas.get(&self.replica) {
            Some(own) if own.member.is_none() => own.left,
            _ => mirror.ver,
        };
        let is_consistent = |seen: &DeviceStatus| {
            !matches!(seen.disk, DiskState::Inconsistent | DiskState::Failed | DiskState::Diskless)
        };
        ReplicaStatus {
            disk: self.id,
            replica: self.replica,
            role: seen.map_or(Role::Unknown, |seen| seen.role),
            state: seen.map_or(DiskState::Diskless, |seen| seen.disk),
            peers: peers.collect(),
            epoch: mirror.epoch,
            ver: mirror.ver,
            mode: mirror.mode,
            in_sync: mirror.in_sync().into_iter().collect(),
            serving: match run_role {
                Some(RunRole::Serving(run)) => Some(run),
                _ => None,
            },
            counters: seen.map(|seen| seen.counters).unwrap_or_default(),
            pending: 0,
            waiting: 0,
            holding: seen.is_some_and(|seen| seen.suspended),
            suspended: false,
            verify: None,
            delays: None,
            failed: match seen {
                Some(_) if forked || alone && run_role.is_none() => Some(
                    "split brain: it holds writes that are not part of the disk's history; 'gnt-instance replace-disks \
                     -s' discards them"
                        .to_owned(),
                ),
                Some(_) => None,
                None => Some(failed.unwrap_or_else(|| "its DRBD device is not configured yet".to_owned())),
            },
            generations: split.map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()),
            held: seen.filter(|seen| is_consistent(seen)).map(|_| held),
        }
    }
}

impl Progress {
    fn is_usable(&self, run_role: RunRole) -> bool {
        self.run_role == Some(run_role) && self.seen.as_ref().is_some_and(|seen| seen.role == Role::Primary)
    }
}

/// The control task of one disk.
struct DiskTask {
    context: Arc<DrbdContext>,
    resource: Resource,
    id: DiskId,
    progress: watch::Sender<Progress>,
    ended_run: watch::Receiver<Option<RunId>>,
    /// The `allow-two-primaries` setting last given to the kernel.
    allow_two_primaries: Option<bool>,
    /// The shared secret last given to the kernel.
    secret: Option<model::Uuid>,
    /// The kernel is known to have no connection between other addresses than these.
    addresses: Option<[Ipv4Addr; 2]>,
    /// The last step executed.
    last: Option<Step>,
    stopped: watch::Receiver<bool>,
    /// The device with this minor number was verified to belong to this disk.
    is_own: bool,
}

impl DiskTask {
    async fn run(mut self) {
        let mut states = self.context.authority.watch();
        let mut retry_delay = STEP_RETRY_DELAY;
        while !*self.stopped.borrow_and_update() {
            // Read the state before the kernel's status: if the peer is lost in between, the version has moved and a
            // commit based on that status is rejected.
            let state = states.borrow_and_update().clone();
            let ended_run = *self.ended_run.borrow_and_update();
            let view = View::of(&state, &self.context, self.id, ended_run);
            let outcome = match &view {
                Some(view) => self.step(view).await,
                // The replica is not recorded yet, or the key for its shared secret has not arrived.
                None => Ok(false),
            };
            let pause = match outcome {
                Ok(true) => {
                    retry_delay = STEP_RETRY_DELAY;
                    continue;
                }
                Ok(false) => STATUS_POLL_INTERVAL.mul_f64(views::stretch(&state)).min(MAX_STATUS_POLL_INTERVAL),
                Err(why) => {
                    tracing::debug!(disk = %self.id, why, "a kernel DRBD step failed");
                    self.progress.send_modify(|progress| progress.failed = Some(why));
                    let pause = retry_delay;
                    retry_delay = MAX_RETRY_DELAY.min(retry_delay * 2);
                    pause
                }
            };
            tokio::select! {
                _ = states.changed() => retry_delay = STEP_RETRY_DELAY,
                _ = self.ended_run.changed() => retry_delay = STEP_RETRY_DELAY,
                _ = self.stopped.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Executes the next step. Returns whether there was one.
    async fn step(&mut self, view: &View) -> Result<bool, String> {
        let text =
            tokio::fs::read_to_string(procfs::PROC).await.map_err(|_| procfs::ModuleError::Missing.to_string())?;
        procfs::check(&text).map_err(|error| error.to_string())?;
        let seen = procfs::find(&text, view.kernel.minor);
        let (alone, forked) = (view.facts.alone, view.facts.forked || view.facts.has_unexplained_writes());
        self.progress.send_if_modified(|progress| {
            let (seen, failed) = (seen.clone(), progress.failed.clone());
            let now = Progress { seen, run_role: view.run_role, failed, alone, forked };
            let changed = *progress != now;
            *progress = now;
            changed
        });
        let Some(seen) = seen else {
            self.bring_up(view).await?;
            return Ok(true);
        };
        if !self.is_own {
            self.claim(view.kernel.minor).await?;
            self.is_own = true;
        }
        if self.addresses != Some(view.config.nodes) {
            self.change_network(view).await?;
            return Ok(true);
        }
        let split = self.context.file(self.id, view.own, SPLIT);
        if view.facts.split
            && fs::metadata(&split).is_ok_and(|it| it.len() == 0)
            && let Ok(generations) = self.resource.output(&["get-gi"]).await
        {
            write_marker(&split, &generations).await?;
        }
        if self.secret.replace(view.config.kernel.secret) != Some(view.config.kernel.secret) {
            // Force an `AllowTwo` step, which also sets the secret. An open connection stays up.
            self.allow_two_primaries = None;
        }
        let step = rules::next(view.facts, &seen, self.allow_two_primaries);
        if step.is_none() || std::mem::replace(&mut self.last, step) == step {
            // Give the kernel time to act. A step that had no effect is repeated after the next poll.
            self.last = None;
            return Ok(false);
        }
        let Some(step) = step else { return Ok(false) };
        tracing::debug!(disk = %self.id, ?step, ?seen.connection, ?seen.role, "executing a kernel DRBD step");
        self.execute(step, view, &seen).await?;
        self.progress.send_modify(|progress| progress.failed = None);
        Ok(true)
    }

    /// Follows a change of the network (protocol, N4). To the rules, that is a lost link.
    async fn change_network(&mut self, view: &View) -> Result<(), String> {
        self.configure(view)?;
        self.resource.move_connection(view.config.nodes).await?;
        // A detached device gets its rates when it is attached.
        if let Err(why) = self.resource.set_rates(&view.config).await {
            tracing::info!(disk = %self.id, why, "cannot set the resync rates");
        }
        self.addresses = Some(view.config.nodes);
        Ok(())
    }

    fn configure(&mut self, view: &View) -> Result<(), String> {
        self.resource.configure(&view.config).map_err(|error| format!("cannot write the DRBD configuration: {error}"))
    }

    /// Fails if the device belongs to another disk. A device left by one of our removed disks is taken down.
    async fn claim(&self, minor: u32) -> Result<(), String> {
        let Ok(file) = fs::read_link(format!("{DRBDADM_RUN_DIR}/drbd-minor-{minor}.conf")) else { return Ok(()) };
        let name = file.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        if name == self.id.to_string() {
            return Ok(());
        }
        let other = name.parse().map(DiskId).ok().filter(|_| file.starts_with(&self.context.run_dir));
        let state = self.context.authority.watch().borrow().clone();
        match other.filter(|other| views::find(&state, *other).is_none()) {
            Some(other) => Resource::new(&self.context.run_dir, other).down().await?,
            None => return Err(format!("/dev/drbd{minor} is in use by {}", file.display())),
        }
        Err("its DRBD device had to be reclaimed from a removed disk".to_owned())
    }

    async fn bring_up(&mut self, view: &View) -> Result<(), String> {
        let marker = self.context.file(self.id, view.own, "drbd");
        let recorded = fs::read_to_string(&marker).map_err(|error| format!("{}: {error}", marker.display()))?;
        self.configure(view)?;
        if recorded != MADE {
            self.resource.run(&["create-md", "--force"]).await?;
            write_marker(&marker, MADE).await?;
        }
        self.resource.run(&["up"]).await?;
        self.addresses = Some(view.config.nodes);
        (self.allow_two_primaries, self.secret) =
            (Some(view.config.allow_two_primaries), Some(view.config.kernel.secret));
        Ok(())
    }

    async fn execute(&mut self, step: Step, view: &View, seen: &DeviceStatus) -> Result<(), String> {
        self.configure(view)?;
        let (context, disk) = (self.context.clone(), self.id);
        if matches!(step, Step::Promote | Step::PromoteOutdated) && !view.facts.served {
            write_marker(&context.file(disk, view.own, SERVED), "").await?;
        }
        match step {
            Step::AllowTwo(two) => {
                // Net options exist only on a connection; the next connection reads them from the file.
                if seen.connection != Connection::StandAlone {
                    let option = format!("--allow-two-primaries={}", if two { "yes" } else { "no" });
                    // `net-options` sets only the options given. Its error message echoes them, so redact the secret.
                    let secret = view.config.kernel.secret.to_string();
                    let set = self.resource.run(&["net-options", &option, &format!("--shared-secret={secret}")]).await;
                    set.map_err(|why| why.replace(&secret, "<redacted>"))?;
                }
                self.allow_two_primaries = Some(two);
                Ok(())
            }
            Step::SkipInitialSync => self.resource.run(&["new-current-uuid", "--clear-bitmap"]).await,
            Step::Promote => self.resource.run(&["primary"]).await,
            Step::Demote => self.resource.run(&["secondary"]).await,
            Step::PromoteOutdated => match context.fence(disk).await {
                FencePeerReply::Outdated => self.resource.run(&["primary", "--force"]).await,
                FencePeerReply::Deposed => Ok(()),
            },
            Step::Attach => self.resource.run(&["attach"]).await,
            // Without `--force`, a live primary would first have this node outdated.
            Step::Disconnect => self.resource.run(&["disconnect", "--force"]).await,
            Step::Connect { discard: false } => self.resource.run(&["connect"]).await,
            Step::Connect { discard: true } => self.resource.run(&["connect", "--discard-my-data"]).await,
            Step::Fence => match context.fence(disk).await {
                FencePeerReply::Outdated if seen.suspended => self.resource.run(&["resume-io"]).await,
                FencePeerReply::Outdated | FencePeerReply::Deposed => Ok(()),
            },
            // DRBD resyncs the new area, and does not call the fence-peer handler for a sync target.
            Step::Grow => {
                view.outdate_peer(&context, disk).await?;
                self.resource.run(&["resize"]).await
            }
            Step::ResumeDeposed => self.resource.run(&["resume-io"]).await,
            Step::CommitInSync => {
                let (replica, generation) = (view.peer.0, view.peer.1.generation);
                let in_sync = |(disk, by, epoch, ver)| Command::InSync { disk, by, epoch, ver, replica, generation };
                view.commit(&context, disk, in_sync).await?;
                self.remove_markers(&[LAST], view)
            }
            Step::CommitFailed => {
                let outdated =
                    |(disk, by, epoch, ver)| Command::Outdate { disk, by, epoch, ver, replicas: vec![view.own] };
                view.commit(&context, disk, outdated).await
            }
            Step::CommitAlone => {
                view.outdate_peer(&context, disk).await?;
                self.remove_markers(&[ALONE], view)
            }
            Step::ClearAlone => self.remove_markers(&[ALONE, LAST], view),
            Step::ClearSplit => self.remove_markers(&[SPLIT], view),
            Step::ClearServed => self.remove_markers(&[SERVED], view),
        }
    }

    fn remove_markers(&self, kinds: &[&str], view: &View) -> Result<(), String> {
        markers::remove(&self.context, self.id, view.own, kinds).map_err(|error| error.to_string())
    }
}
