//! The daemon's lifecycle: outside a cluster, inside one, and the transitions between them.

mod crashes;
mod entry;
mod error;
mod incarnation;
pub(crate) mod rewind;
mod router;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use agent::state_dir::{self, StateDir};
use agent::{Agent, CaSigner, Config, Member, is_destroyed};
use consensus::Log;
use disks::{ClientConfig, DiskClient, Settings};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use master::ControlPlane;
use model::NodeId;
use protocol::Failure;
use protocol::handle::Handle;
use protocol::wire::NodeStatus;
use rpc::{Client, Identity, Server, TlsServer};
use tokio::sync::{Mutex, RwLock, watch};
use tokio::task::JoinSet;

pub use self::error::StartError;
use self::incarnation::watch_incarnation;
use self::router::RequestRouter;
use crate::audit::Auditor;
use crate::authority::DiskAuthority;
use crate::service::PeerService;
use crate::transport::RaftTransport;
use crate::{STATE_POOL, generations, joining};

/// Time for an in-flight response to be sent before this node forgets its cluster.
const LEAVE_DELAY: Duration = Duration::from_millis(300);

/// The daemon of this node.
pub struct Daemon {
    config: Arc<Config>,
    state_dir: Arc<StateDir>,
    agent: Arc<Agent>,
    phase: RwLock<Option<Membership>>,
    /// Serializes phase changes, which take too long to hold the `phase` lock that requests need.
    changing: Mutex<()>,
    /// Set while the node is briefly out of its cluster, moving to another incarnation.
    in_transition: watch::Sender<bool>,
    /// Set while this node is excluded from its cluster.
    diverged: Mutex<Option<Diverged>>,
    /// Set when the daemon is stopping, which aborts any phase change in progress.
    stopping: watch::Sender<bool>,
    /// The fatal error, if one has occurred.
    failed: watch::Sender<Option<String>>,
    /// The routes of port 5080 other than joining.
    pages: joining::Pages,
    /// Held for the daemon's lifetime, since the run directory has its guests' records and sockets.
    _run_dir_lock: File,
}

/// The status of a node that is excluded because its cluster continued without it.
struct Diverged {
    why: String,
    status: NodeStatus,
}

/// The services of a node that is in a cluster.
struct Membership {
    control: Arc<ControlPlane>,
    auditor: Arc<Auditor>,
    server: Server,
    api: TlsServer,
    /// The replica manager; a witness has none.
    replica_manager: Option<Arc<DiskClient>>,
    duties: JoinSet<()>,
    /// Tasks that can end the membership. Never awaited, because one of them may be the caller.
    watchers: JoinSet<()>,
}

/// What the disk process does when the other services of a member stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disks {
    KeepServing,
    Close,
}

/// Starts the daemon: adopts running guests, and resumes the node's membership, if any. An error changes nothing.
pub async fn start(config: Config) -> Result<Arc<Daemon>, StartError> {
    let state_dir = Arc::new(StateDir::open(&config.state_dir)?);
    for dir in [&config.run_dir, &config.log_dir] {
        std::fs::create_dir_all(dir).map_err(state_dir::failed("create", dir))?;
    }
    let run_dir_lock = state_dir::lock(&config.run_dir)?;
    let identity = state_dir.identity()?;
    let config = Arc::new(config);
    let agent = Agent::start(Arc::clone(&config)).await.map_err(StartError::Agent)?;
    crashes::report_loop(&config, &agent);
    let daemon = Arc::new(Daemon {
        config,
        state_dir,
        agent,
        phase: RwLock::new(None),
        changing: Mutex::default(),
        in_transition: watch::Sender::new(false),
        diverged: Mutex::default(),
        stopping: watch::Sender::new(false),
        failed: watch::Sender::new(None),
        pages: joining::Pages::default(),
        _run_dir_lock: run_dir_lock,
    });
    match identity {
        Some(identity) => daemon.resume_membership(Arc::new(identity)).await?,
        // Remove the leftovers of an interrupted `init`, `join` or removal.
        None => {
            daemon.state_dir.wipe()?;
            daemon.stop_disk_process().await;
            daemon.agent.lease.guard().identify(None);
        }
    }
    Ok(daemon)
}

impl Daemon {
    /// Returns the handle through which the API reaches the daemon.
    pub fn handle(self: &Arc<Self>) -> Arc<dyn Handle> {
        Arc::new(RequestRouter(Arc::clone(self)))
    }

    /// Sets the routes to serve on port 5080 while the node is a member, unless it is a witness. Only the first call
    /// counts. The routes refer to this daemon, which then lives as long as the process.
    pub fn serve_pages(&self, pages: impl FnOnce() -> axum::Router + Send + 'static) {
        // An error only means that the routes were already set.
        let _ = self.pages.set(LazyLock::new(Box::new(pages)));
    }

    /// Resolves with the reason when the daemon has failed fatally. The stored state is intact; a restart resumes from
    /// it, or reports what prevents that.
    pub async fn failed(&self) -> String {
        let mut failed = self.failed.subscribe();
        match failed.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            // The sender lives as long as this daemon.
            Err(_) => std::future::pending().await,
        }
    }

    async fn open_store(&self, identity: &Identity) -> Result<consensus::Store, StartError> {
        let id = NodeId(identity.node_id());
        let dir = self.state_dir.make_log_dir()?;
        let opened = tokio::task::spawn_blocking(move || consensus::Store::open(&dir, id, None));
        let store = opened.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        store.on_writer(guard::priority::daemon_thread);
        Ok(store)
    }

    async fn open_log(&self, identity: &Arc<Identity>) -> Result<(Arc<dyn Log>, Client), StartError> {
        let store = self.open_store(identity).await?;
        self.start_log(identity, store).await
    }

    async fn start_log(
        &self,
        identity: &Arc<Identity>,
        store: consensus::Store,
    ) -> Result<(Arc<dyn Log>, Client), StartError> {
        let client = Client::new(Arc::clone(identity));
        store.set_signer(Arc::new(CaSigner::new(Arc::clone(&self.state_dir.keyring), Arc::clone(identity))));
        let is_witness = self.state_dir.is_witness();
        let config = consensus::Config { is_witness, ..consensus::Config::for_lease(self.state_dir.lease_ms()) };
        let wire = Arc::new(RaftTransport { client: client.clone(), views: Default::default() });
        let log = consensus::start(store, config, wire.clone()).await?;
        wire.views.get_or_init(|| log.watch_configuration());
        Ok((log, client))
    }

    /// Starts all services of a cluster member.
    async fn enter(
        self: &Arc<Self>,
        identity: Arc<Identity>,
        (log, client): (Arc<dyn Log>, Client),
    ) -> Result<(), StartError> {
        let (config, state_dir) = (Arc::clone(&self.config), Arc::clone(&self.state_dir));
        let member = Member::new(config, state_dir, Arc::clone(&identity), log, client);
        let control = ControlPlane::new(Arc::clone(&member), Arc::clone(&self.agent));
        let auditor = Auditor::new(Arc::clone(&member));
        let admit = {
            let member = Arc::clone(&member);
            Arc::new(move |peer: &rpc::PeerIdentity| member.admits(peer))
        };
        // Start this before RPCs can arrive, or an early one would fail for lack of disks.
        let replica_manager = match self.state_dir.is_witness() {
            true => {
                self.stop_disk_process().await;
                None
            }
            false => Some(self.connect_to_disks(&member).await?),
        };
        self.agent.disks.set_replica_manager(replica_manager.clone()).await;
        let ports = async {
            let here = |port| SocketAddr::from((self.config.listen, port));
            let service = Arc::new(PeerService(Arc::clone(&control), Arc::clone(&auditor)));
            let server = Server::bind(here(self.config.node_port), &identity, admit, service).await?;
            let listener = rpc::serve::bind(here(self.config.api_port)).await?;
            let tls = rpc::join::join_server_config(&identity, &member.certificates.api, &member.certificates.ordered)?;
            let router = joining::router(Arc::clone(&control), Arc::clone(&self.pages));
            Ok((server, rpc::serve_tls(listener, tls, router).map_err(StartError::Serve)?))
        };
        let (server, api) = match ports.await {
            Ok(ports) => ports,
            Err(error) => {
                self.agent.disks.set_replica_manager(None).await;
                return Err(error);
            }
        };
        let mut duties = JoinSet::new();
        let updates =
            agent::run_guard_updates(member.clone(), self.agent.clone(), Box::new(DiskAuthority::new(&member)));
        STATE_POOL.spawn_in(&mut duties, self.essential("updating the guard", updates));
        let sessions = agent::ft::protect(member.clone(), self.agent.ft.clone(), Box::new(DiskAuthority::new(&member)));
        STATE_POOL.spawn_in(&mut duties, self.essential("protecting guests", sessions));
        let ceph = agent::run_ceph(member.clone(), self.agent.clone(), Arc::new(DiskAuthority::new(&member)));
        STATE_POOL.spawn_in(&mut duties, self.essential("fencing in Ceph", ceph));
        let upkeep = agent::run_upkeep(member.clone(), self.agent.clone());
        STATE_POOL.spawn_in(&mut duties, self.essential("resuming guests", upkeep));
        STATE_POOL.spawn_in(&mut duties, self.essential("monitoring health", master::health::monitor(control.clone())));
        let images = agent::image::run_library_sync(member.clone(), self.agent.library.clone());
        duties.spawn(self.essential("fetching images", images));
        duties.spawn(self.essential("relaying backups", agent::backup_relay::run(member.clone())));
        let networks = agent::networks::run(member.clone(), self.agent.networks.clone());
        duties.spawn(self.essential("providing networks", networks));
        duties.spawn(self.essential("archiving jobs", master::archive::write_finished_jobs(control.clone())));
        let auditing = Arc::clone(&auditor).run(self.agent.clone());
        STATE_POOL.spawn_in(&mut duties, self.essential("keeping the audit trail", auditing));
        STATE_POOL.spawn_in(&mut duties, crate::ssconf::run_writer(member.clone()));
        duties.spawn(self.essential("leading", master::watch_leadership(control.clone())));
        duties.spawn(self.essential("sending alerts", master::alerts::run(control.clone())));
        duties.spawn(self.essential("presenting the certificate", master::certificate::present(member.clone())));
        let boot = generations::report_boot(member.clone(), self.agent.clone());
        duties.spawn(self.essential("reporting this boot", boot));
        duties.spawn(self.essential("reporting guest exits", generations::report_exits(control.clone())));
        let observations = crate::events::report_observations(member.clone(), self.agent.clone());
        STATE_POOL.spawn_in(&mut duties, self.essential("reporting outages", observations));
        STATE_POOL.spawn_in(&mut duties, crate::load::record(member.clone(), self.agent.clone()));
        duties.spawn(self.essential("tracking the lease", master::leases::watch_lease_duration(member.clone())));
        duties.spawn(self.essential("tracking node addresses", crate::transport::follow_routes(member.clone())));
        duties.spawn(self.essential("monitoring its vote", Arc::clone(&control).watch_vote()));
        let check_state = master::upgrade::compare::check_own_state(Arc::clone(&control));
        duties.spawn(self.essential("comparing its state", check_state));
        duties.spawn(watch_log(Arc::clone(&member), self.failed.clone()));
        let mut watchers = JoinSet::new();
        watchers.spawn(watch_membership(Arc::downgrade(self), Arc::clone(&member)));
        watchers.spawn(rewind::watch(Arc::downgrade(self), Arc::clone(&member)));
        watchers.spawn(watch_incarnation(Arc::downgrade(self), Arc::clone(&member)));
        *self.phase.write().await =
            Some(Membership { control, auditor, server, api, replica_manager, duties, watchers });
        Ok(())
    }

    /// Has the disk process serve this node's replicas according to the replicated state.
    async fn connect_to_disks(&self, member: &Arc<Member>) -> Result<Arc<DiskClient>, disks::Error> {
        let settings = Settings {
            cluster: member.identity.cluster_id(),
            node: member.id,
            boot: self.config.boot.clone(),
            identity: guard::files::identity_dir(&self.config.state_dir),
            replicas: self.config.replicas(),
            listen: SocketAddr::from((self.config.listen, self.config.mirror_port)),
            qemu_user: self.config.qemu_user,
        };
        let config = ClientConfig {
            run_dir: self.config.run_dir.clone(),
            settings,
            source: Arc::new(DiskAuthority::new(member)),
            guard: Arc::clone(self.agent.lease.guard()),
            strict: self.agent.lease.watch_strict(),
            exempt: self.agent.lease.watch_exempt(),
            certificates: member.certificates.changed.subscribe(),
        };
        DiskClient::start(config).await
    }

    /// Ends the disk process, which may be that of an earlier daemon.
    async fn stop_disk_process(&self) {
        disks::stop_process(self.agent.lease.guard(), &self.config.run_dir).await;
    }

    /// Wraps a task that a member cannot do without. If it panics, the daemon exits instead of running half-functional.
    fn essential(&self, what: &'static str, duty: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        let failed = self.failed.clone();
        Box::pin(async move {
            if AssertUnwindSafe(duty).catch_unwind().await.is_err() {
                failed.send_replace(Some(format!("the task for {what} panicked; see the preceding log lines")));
            }
        })
    }

    /// Leaves and forgets the cluster of `member`, unless that has already happened. Guests are not stopped; the
    /// cluster has dealt with them beforehand.
    async fn leave(&self, member: &Arc<Member>) -> Result<(), StartError> {
        let left = self.phase.write().await.take_if(|membership| Arc::ptr_eq(&membership.control.member, member));
        let Some(membership) = left else { return Ok(()) };
        self.stop(membership, Disks::Close).await;
        self.agent.networks.clear().await;
        let forgotten = self.state_dir.wipe();
        self.agent.lease.forget().await;
        Ok(forgotten?)
    }

    /// Stops the daemon: aborts work in progress, removes the master IP and closes the Raft log. Guests keep running.
    pub async fn shutdown(&self) {
        self.stopping.send_replace(true);
        if self.failed.borrow().is_none() {
            crashes::record_stop(&self.config.run_dir);
        }
        let _changing = self.changing.lock().await;
        if let Some(membership) = self.phase.write().await.take() {
            let is_powering_off = membership.control.member.shutdown.has_begun();
            self.stop(membership, if is_powering_off { Disks::Close } else { Disks::KeepServing }).await;
        }
    }

    /// Stops all services of a cluster member.
    async fn stop(&self, mut membership: Membership, disks: Disks) {
        membership.watchers.abort_all();
        membership.duties.shutdown().await;
        self.agent.disks.set_replica_manager(None).await;
        if let Some(replica_manager) = &membership.replica_manager {
            replica_manager.disconnect().await;
        }
        if disks == Disks::Close {
            self.agent.networks.release().await;
            // Before the Raft log closes, so that it can still commit its changes.
            self.stop_disk_process().await;
        }
        // The task that would add it again has stopped.
        if let Err(failure) = self.agent.networks.master_ip().release().await {
            tracing::error!(failure = failure.text, "cannot remove the master IP from this node");
        }
        membership.server.shutdown().await;
        membership.api.shutdown().await;
        membership.control.member.log.shutdown().await;
    }

    /// Runs a phase change, and aborts it if the daemon is stopping.
    async fn unless_stopping(&self, change: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
        let mut ending = self.stopping.subscribe();
        tokio::select! {
            biased;
            _ = ending.wait_for(|ending| *ending) => Err(Failure::failed("The daemon of this node is being stopped")),
            outcome = change => outcome,
        }
    }

    async fn control(&self) -> Option<Arc<ControlPlane>> {
        self.phase.read().await.as_ref().map(|membership| Arc::clone(&membership.control))
    }

    async fn auditor(&self) -> Option<Arc<Auditor>> {
        self.phase.read().await.as_ref().map(|membership| Arc::clone(&membership.auditor))
    }

    async fn member(&self) -> Option<Arc<Member>> {
        self.phase.read().await.as_ref().map(|membership| Arc::clone(&membership.control.member))
    }
}

/// Reports a permanent failure of the Raft log as fatal, since a member is useless without it.
async fn watch_log(member: Arc<Member>, failed: watch::Sender<Option<String>>) {
    let mut statuses = member.log.watch_status();
    if let Ok(status) = statuses.wait_for(|status| status.failed.is_some()).await {
        let reason = status.failed.clone().unwrap_or_default();
        failed.send_replace(Some(format!("the Raft log has failed on this node: {reason}")));
    }
}

/// Watches for the end of this node's membership, and disconnects peers that were removed.
async fn watch_membership(daemon: Weak<Daemon>, member: Arc<Member>) {
    let mut views = member.log.watch_configuration();
    let mut known = BTreeSet::new();
    loop {
        let state = Arc::clone(&views.borrow_and_update().state);
        if is_destroyed(&state) {
            break;
        }
        let nodes: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
        if !known.is_subset(&nodes)
            && let Some(daemon) = daemon.upgrade()
            && let Some(membership) = &*daemon.phase.read().await
        {
            membership.server.recheck();
        }
        known = nodes;
        if let (Some(node), Some(daemon)) = (state.nodes.get(&member.id), daemon.upgrade()) {
            daemon.state_dir.mark_witness(node.is_witness());
            if state.is_authenticated()
                && daemon.state_dir.bootstrap_peers().is_some()
                && let Err(error) = daemon.state_dir.set_bootstrap_peers(None)
            {
                tracing::error!(
                    error = crate::chain(&error),
                    "cannot clear the bootstrap peers: this node still follows only its initial master candidates"
                );
            }
        }
        drop(state);
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            () = member.leave_requested() => break,
        }
    }
    tokio::time::sleep(LEAVE_DELAY).await;
    let Some(daemon) = daemon.upgrade() else { return };
    // In a separate task, because leaving aborts this one.
    tokio::spawn(async move {
        let _changing = daemon.changing.lock().await;
        match daemon.leave(&member).await {
            Ok(()) => tracing::info!("left the cluster"),
            Err(error) => {
                tracing::error!(error = crate::chain(&error), "left the cluster, but could not remove all of its data")
            }
        }
    });
}
