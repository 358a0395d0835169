//! The master IP, private networks, DHCP and virtual services on this node. It owns their addresses, interfaces and
//! rules in the kernel, and the health of the services' backends.
//!
//! [`run`] sleeps until the cluster uses any of them. Then a thread of its own, which keeps guests' requests away from
//! the Raft heartbeats, computes a [`Plan`] after each change, and the loops in [`work`] bring the node in line with it.
//! The kernel forwards all traffic, and its configuration stays when the daemon exits.

mod addresses;
mod backends;
mod echo;
mod interfaces;
mod kernel;
mod master_ip;
mod nfs;
mod plan;
mod preflight;
mod servers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use model::InstanceId;
use network::nft::Loader;
use network::nft::guests::Changes;
pub use network::syn::arrives as syn_arrives;
use parking_lot::Mutex;
use protocol::Failure;
use protocol::health::NetworkFacts;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) use self::backends::answers_http;
pub use self::echo::{DNS_PORT, VXLAN_PORT, probe_dns, probe_upstream, probe_vxlan};
pub(crate) use self::interfaces::{format_mac, netlink, parse_mac};
use self::master_ip::MasterIpManager;
use self::plan::{Plan, is_needed};
pub use self::preflight::check_kernel;
pub(crate) use self::preflight::{check, probe_addresses};
use crate::config::Config;
use crate::lease::Lease;
use crate::member::Member;
use crate::to_failure;

/// Interval for restoring what another program has removed.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Minimum time between two plans.
const THROTTLE_DELAY: Duration = Duration::from_millis(20);

/// The plan whose interfaces and rules are in place.
type Applied = watch::Receiver<Arc<Plan>>;

/// A part of the guests' networking that can fail by itself. The first one that fails is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Addresses,
    Dhcp,
    Dns,
    Firewall,
    Probes,
    Rules,
    Services,
    Taps,
    WayOut,
}

impl Part {
    /// The others concern only this node's guests. Moving the gateways for them would break connections for nothing.
    fn serves_gateway(self) -> bool {
        match self {
            Self::Addresses | Self::Dns | Self::Rules | Self::Services | Self::WayOut => true,
            Self::Dhcp | Self::Firewall | Self::Probes | Self::Taps => false,
        }
    }
}

/// The state of this node's private networks and services.
pub struct Networks {
    lease: Arc<Lease>,
    master_ip: MasterIpManager,
    /// Exists while the kernel may have anything of ours. It has a file for each interface whose forwarding we enabled.
    dir: PathBuf,
    /// Held by whoever changes the kernel's configuration.
    changing: tokio::sync::Mutex<()>,
    /// The current failure of each loop.
    errors: Mutex<BTreeMap<Part, String>>,
    up: Mutex<BTreeMap<String, BTreeSet<InstanceId>>>,
}

impl Networks {
    pub(crate) fn new(config: &Config, lease: &Arc<Lease>) -> Arc<Self> {
        let (master_ip, changing, errors, up) = Default::default();
        Arc::new(Self {
            lease: Arc::clone(lease),
            master_ip,
            dir: config.run_dir.join("networks"),
            changing,
            errors,
            up,
        })
    }

    /// Adds and removes the master IP.
    pub fn master_ip(&self) -> &MasterIpManager {
        &self.master_ip
    }

    /// Returns what the node reports about its private networks and services.
    pub fn facts(&self) -> NetworkFacts {
        let errors = self.errors.lock().clone();
        let fails_as_gateway = errors.keys().copied().any(Part::serves_gateway);
        NetworkFacts { error: errors.into_values().next(), fails_as_gateway, up: self.up.lock().clone() }
    }

    /// Removes the gateway's addresses, once [`run`] was cancelled.
    pub async fn release(&self) {
        let _changing = self.changing.lock().await;
        if self.dir.exists() {
            self.record(Part::Addresses, addresses::remove_all().await);
        }
    }

    /// Removes the private networks and services from the kernel. Waits until the thread has ended. Returns whether
    /// nothing is left.
    pub async fn clear(&self) -> bool {
        let _changing = self.changing.lock().await;
        self.errors.lock().retain(|part, _| *part == Part::Rules);
        self.up.lock().clear();
        let outcome = if self.dir.exists() { kernel::clear(&self.dir).await } else { Ok(()) };
        self.record(Part::Rules, outcome)
    }

    /// Records the outcome of one part's latest attempt, and returns whether it succeeded.
    pub(crate) fn record(&self, part: Part, outcome: Result<(), Failure>) -> bool {
        let Err(Failure { text, .. }) = outcome else {
            self.errors.lock().remove(&part);
            return true;
        };
        if self.errors.lock().insert(part, text.clone()).as_ref() != Some(&text) {
            tracing::error!(?part, why = text, "cannot set up the networking of guests");
        }
        false
    }
}

/// Provides private networks, DHCP and services for as long as this node is a member.
pub async fn run(member: Arc<Member>, networks: Arc<Networks>) {
    let mut views = member.log.watch_configuration();
    // A state that does not have this node yet says nothing about what it needs.
    while views.wait_for(|view| view.state.nodes.contains_key(&member.id)).await.is_ok() {
        while !is_needed(&member.state(), member.id) && !networks.clear().await {
            sleep(RETRY_DELAY).await;
        }
        if views.wait_for(|view| is_needed(&view.state, member.id)).await.is_err() {
            return;
        }
        let unused = async { views.wait_for(|view| !is_needed(&view.state, member.id)).await.is_ok() };
        tokio::select! {
            is_open = unused => if !is_open { return },
            outcome = work_in_thread(member.clone(), networks.clone()) => {
                networks.record(Part::Rules, outcome.map_err(to_failure));
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Runs [`work`] in a thread until this is cancelled.
async fn work_in_thread(member: Arc<Member>, networks: Arc<Networks>) -> std::io::Result<()> {
    let (mut done, outcome) = oneshot::channel();
    std::thread::Builder::new().name("networks".into()).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let work = async {
            tokio::select! {
                biased;
                () = done.closed() => {}
                () = work(&member, &networks) => {}
            }
        };
        let outcome = runtime.map(|runtime| runtime.block_on(work));
        let _ = done.send(outcome);
    })?;
    outcome.await.map_err(|_| std::io::Error::other("its thread panicked; see the daemon log"))?
}

async fn work(member: &Member, networks: &Networks) {
    let _changing = networks.changing.lock().await;
    let (plans, mut applied) = watch::channel(Arc::default());
    let (holding, held) = watch::channel(Arc::default());
    let others = async {
        // Until the first plan, whatever the previous daemon has set up stays.
        let _ = applied.changed().await;
        tokio::join!(
            addresses::hold(member, networks, applied.clone(), holding),
            echo::reply(applied.clone()),
            servers::dhcp(networks, applied),
            servers::dns(networks, held.clone()),
            backends::balance(networks, held),
        )
    };
    tokio::select! {
        () = follow_state(member, networks, plans) => {}
        _ = others => {}
    }
}

/// Sets up the interfaces and rules of each new plan, and then publishes it. Returns when the Raft log is closed.
async fn follow_state(member: &Member, networks: &Networks, plans: watch::Sender<Arc<Plan>>) {
    let mut views = member.log.watch_configuration();
    let (mut rules, mut repair_at) = (Loader::default(), Instant::now());
    // Guests are not isolated while the tables are missing. Without notifications, the next repair restores them.
    let mut changes = Changes::of_private_networks().ok();
    let (mut targets, mut had_way_out) = (nfs::TargetServers::default(), false);
    loop {
        let state = views.borrow_and_update().state.clone();
        let (mut plan, is_due) = (Plan::new(&state, member.id), Instant::now() >= repair_at);
        let hosts = nfs::hosts_of_targets(&state);
        drop(state);
        if !plan.filter.networks.is_empty() {
            plan.filter.nfs_servers = nfs::mounted_servers();
            plan.filter.nfs_servers.extend(targets.addresses(hosts).await);
        }
        if is_due {
            networks.record(Part::WayOut, kernel::check_way_out(&plan, &mut had_way_out));
        }
        let is_new = plan != **plans.borrow();
        if is_new || is_due {
            let outcome = async {
                if is_due {
                    rules.verify().await.map_err(to_failure)?;
                    repair_at = Instant::now() + REPAIR_INTERVAL;
                }
                kernel::apply(&plan, &mut rules, &networks.dir).await
            };
            if !networks.record(Part::Rules, outcome.await) {
                repair_at = Instant::now() + RETRY_DELAY;
                if plan.gateway.addresses.is_empty() {
                    networks.record(Part::Addresses, addresses::remove_all().await);
                }
            } else if is_new {
                plans.send_replace(Arc::new(plan));
            }
        }
        sleep(THROTTLE_DELAY).await;
        let notification = async {
            match &mut changes {
                Some(changes) => changes.changed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = notification => repair_at = Instant::now(),
            outcome = views.changed() => if outcome.is_err() { return },
            () = sleep_until(repair_at) => {}
        }
    }
}
