//! Composes the parts, and dispatches the node RPCs to them. No part refers to anything here.

mod dispatch;
mod kill;
mod updates;

use std::sync::Arc;

use guard::GuardLink;
use protocol::Failure;
use protocol::health::StartTrial;

pub use self::updates::run_guard_updates;
use crate::SharedProbes;
use crate::backups::Repositories;
use crate::capture::Captures;
use crate::config::Config;
use crate::copier::Copier;
use crate::disks::Disks;
use crate::ft::Sessions;
use crate::guests::Guests;
use crate::hypervisors::Hypervisors;
use crate::image::Library;
use crate::inspector::Inspector;
use crate::lease::Lease;
use crate::machines::Machines;
use crate::machines::firewall::Firewall;
use crate::member::Member;
use crate::migration::Migrations;
use crate::networks::Networks;
use crate::observer::Observer;

/// The parts of this node. They last as long as the daemon, whether or not the node is in a cluster.
pub struct Agent {
    config: Arc<Config>,
    /// The latest results of this node's probes.
    pub probes: SharedProbes,
    /// The hypervisor drivers.
    pub hypervisors: Arc<Hypervisors>,
    /// Files, volumes and replicas.
    pub disks: Arc<Disks>,
    /// Copies disks.
    pub copier: Arc<Copier>,
    /// The guard, arming and exemption.
    pub lease: Arc<Lease>,
    /// The master IP, private networks, DHCP and services.
    pub networks: Arc<Networks>,
    /// The image library.
    pub library: Arc<Library>,
    machines: Arc<Machines>,
    /// The guests' firewall.
    pub firewall: Arc<Firewall>,
    /// Starts and stops guests.
    pub guests: Arc<Guests>,
    /// Live migration.
    pub migrations: Arc<Migrations>,
    /// Fault tolerance under QEMU.
    pub ft: Arc<Sessions>,
    captures: Arc<Captures>,
    /// Backup repositories.
    pub repositories: Arc<Repositories>,
    /// The outages, health and load of guests.
    pub observer: Arc<Observer>,
    /// Reports on this node.
    pub inspector: Arc<Inspector>,
}

impl Agent {
    /// Starts the agent, and adopts the guests of an earlier daemon.
    pub async fn start(config: Arc<Config>) -> Result<Arc<Self>, Failure> {
        // Connect first: adopting guests can be slow, and the guard is waiting for a heartbeat.
        let guard = GuardLink::start(&config.run_dir, ha_rules::Times::default());
        let hypervisors = Hypervisors::detect(&config).await?;
        // Any paused guest may be a standby VM.
        let standbys = hypervisors.adopt().await?;

        let disks = Disks::new(&config);
        let copier = Copier::new(&disks);
        let lease = Lease::new(&config, guard, &hypervisors, &disks);
        let networks = Networks::new(&config, &lease);
        let library = Library::new(&config, &disks, hypervisors.has_kvm);
        let machines = Machines::new(&config, &hypervisors, &disks, &library);
        let guests = Guests::new(&config, &hypervisors, &disks, &lease, &machines, standbys);
        let migrations = Migrations::new(&hypervisors, &disks, &lease, &machines, &guests);
        let ft = Sessions::new(&config, &hypervisors, &disks, &lease, &machines, &guests);
        let captures = Captures::new(&config, &hypervisors, &disks, &machines);
        let repositories = Repositories::new(&config, &hypervisors, &disks, &machines, &guests);
        let observer = Observer::new(&config, &hypervisors, &lease, &machines, &guests, &migrations);
        let inspector = Inspector::new(&config, &hypervisors, &disks, &machines, &ft, &observer);
        Ok(Arc::new(Self {
            config,
            probes: SharedProbes::default(),
            hypervisors,
            disks,
            copier,
            lease,
            networks,
            library,
            firewall: Arc::clone(&machines.firewall),
            machines,
            guests,
            migrations,
            ft,
            captures,
            repositories,
            observer,
            inspector,
        }))
    }

    /// Tries now whether this node could start a guest, and updates [`Self::probes`]. The result is empty on a witness.
    pub async fn try_start(&self, member: &Member) -> StartTrial {
        self.guests.try_start(member, &self.probes).await
    }
}

/// Runs the periodic work of the parts while this node is a member.
pub async fn run_upkeep(member: Arc<Member>, agent: Arc<Agent>) {
    let Agent { config, probes, disks, lease, networks, guests, captures, observer, .. } = &*agent;
    tokio::join!(
        crate::guests::upkeep::run(&member, guests, networks, probes),
        crate::machines::bridges::watch(&member, probes),
        agent.firewall.run(&member, networks),
        crate::disks::checks::watch(&member, disks, probes),
        crate::disks::make_room_for_trailers(&member, disks, probes),
        crate::disks::pools::watch(&member, disks, probes),
        crate::disks::stalls::watch(&member, disks, probes),
        crate::drives::watch(&member, config, probes),
        crate::backups::sources::serve(&member, &config.run_dir),
        crate::observer::health_checks::run(&member, observer, probes),
        crate::observer::neighbours::run(&member, observer, probes),
        crate::observer::file_systems::watch(&member, observer, probes),
        lease.correct_clocks(),
        crate::capture::remove_leftovers(&member, captures),
        crate::observer::run(&member, observer)
    );
}

/// Runs the periodic work for Ceph while this node is a member.
pub async fn run_ceph(member: Arc<Member>, agent: Arc<Agent>, authority: Arc<dyn mirror::driver::Authority>) {
    let Agent { probes, disks, guests, captures, .. } = &*agent;
    let ceph = disks.ceph();
    ceph.join(&member, Arc::clone(&authority)).await;
    // Most clusters never have a Ceph pool.
    crate::tasks::wait_for(&mut member.log.watch_configuration(), |state| state.ceph.connection.is_some()).await;
    tokio::join!(
        crate::guests::blocklist::run(&member, guests, &*authority, probes),
        crate::ceph::health::watch(&member, ceph, probes),
        crate::ceph::exports::reconcile(&member, ceph),
        crate::ceph::snapshots::remove_leftovers(&member, ceph),
        crate::capture::end_pauses(captures)
    );
}
