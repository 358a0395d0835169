//! Enforces the rule sets of the guests on this node. It owns the firewall's tables.
//!
//! - No interface is created or connected before [`Firewall::admit`] has loaded its filter. That includes those of
//!   migration targets and standby VMs, so a switchover has nothing to wait for.
//! - [`Firewall::run`] follows the state, and restores what another program removes.
//! - While the rules can't be loaded, the older ones stay in force. An interface that has lost those too is set down.
//!
//! The tables stay when the daemon exits.

mod flows;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use model::firewall::{Counts, check_machine};
use model::{Instance, InstanceId, State};
use network::link;
use network::nft::guests::{self, Changes, Guests, Prober, Tables};
use parking_lot::Mutex;
use protocol::Failure;
use protocol::agent::{Hardware, InstanceSpec, NicRef};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::nics::{attachment, tap_of};
use crate::config::Config;
use crate::member::Member;
use crate::networks::{Networks, Part, netlink};
use crate::records::Records;
use crate::{chain, to_failure};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Minimum time between two rounds of [`Firewall::run`].
const THROTTLE_DELAY: Duration = Duration::from_millis(20);
/// How long a start waits for [`Firewall::run`] in a new daemon.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The firewall of this node's guests.
pub struct Firewall {
    /// Exists while the kernel may have our tables. It has a file for each interface that we have set down.
    dir: PathBuf,
    hardware: Records,
    member: watch::Sender<Weak<Member>>,
    /// The VMs here, with or without a rule set.
    vms: Mutex<BTreeMap<InstanceId, Vm>>,
    vms_changed: Notify,
    tables: tokio::sync::Mutex<Tables>,
    /// The instances that were filtered here, or may have been under an earlier daemon. Any other one is getting its
    /// first rule set, and a failure of that leaves it as it was.
    filtered: Mutex<BTreeSet<InstanceId>>,
}

/// What a VM really has, which may differ from its configuration.
#[derive(Clone, Default)]
struct Vm {
    nics: Vec<NicRef>,
    /// Why its NICs can't be filtered.
    obstacle: Option<&'static str>,
}

impl Firewall {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            dir: config.run_dir.join("firewall"),
            hardware: super::hardware(config),
            member: watch::Sender::new(Weak::new()),
            vms: Mutex::default(),
            vms_changed: Notify::new(),
            tables: Default::default(),
            filtered: Mutex::default(),
        }
    }

    /// Loads the filters for all `nics` of a VM. After a failure, none may be created or connected.
    pub(crate) async fn admit(&self, spec: &InstanceSpec, nics: Vec<NicRef>) -> Result<(), Failure> {
        let obstacle = check_machine(&spec.hypervisor, &spec.hvparams).err();
        self.vms.lock().insert(spec.id, Vm { nics, obstacle });
        self.vms_changed.notify_one();
        self.protect(spec.id, false).await
    }

    /// Fails unless an instance has no rule set or no NIC, or the filters of its VM are in force, if only older ones.
    pub(super) async fn confirm(&self, id: InstanceId) -> Result<(), Failure> {
        self.protect(id, true).await
    }

    async fn protect(&self, id: InstanceId, accepts_older_rules: bool) -> Result<(), Failure> {
        let member = self.member().await?;
        let state = member.state();
        let instance = state.instances.get(&id).ok_or_else(|| Failure::unknown("Instance", id))?;
        let vm = self.vm(&state, instance);
        if vm.nics.is_empty() || !state.firewall.covers(instance) {
            return Ok(());
        }
        let interfaces = vm.nics.iter().map(|nic| tap_of(id, nic)).collect();
        let outcome = match vm.obstacle {
            Some(why) => Err(Failure::failed(why)),
            None => match self.reconcile(&member).await {
                Err(_) if accepts_older_rules && guests::unfiltered(interfaces).await.is_empty() => Ok(()),
                outcome => outcome.map(drop),
            },
        };
        let (node, name) = (member.name(), &instance.name);
        outcome.map_err(|why| Failure::failed(format!("node '{node}' can't protect instance '{name}': {}", why.text)))
    }

    /// Returns the packets that the rules have matched here.
    pub(crate) async fn counts(&self, member: &Member) -> Result<Counts, Failure> {
        let (state, mut counts) = (member.state(), Counts::new());
        let counters = if self.dir.exists() { guests::counters().await.map_err(to_failure)? } else { BTreeMap::new() };
        for (name, set) in &state.firewall.sets {
            for counter in set.counters() {
                if let Some(packets) = counters.get(&plan::counter(name, &counter)).filter(|packets| **packets > 0) {
                    counts.entry(name.clone()).or_default().insert(counter, *packets);
                }
            }
        }
        Ok(counts)
    }

    /// Gives up the filters of an instance whose interfaces are gone.
    pub(super) fn release(&self, id: InstanceId) {
        self.vms.lock().remove(&id);
        self.vms_changed.notify_one();
    }

    /// Brings the node in line with its state, and fails unless every guest has its filters.
    pub(crate) async fn apply(&self, member: &Member) -> Result<(), Failure> {
        let unfiltered = self.reconcile(member).await?;
        if unfiltered.is_empty() { Ok(()) } else { Err(Failure::failed(unfiltered.join("; "))) }
    }

    /// Runs while this node is a member. A failure becomes the node's problem `network_failing`.
    pub(crate) async fn run(&self, member: &Arc<Member>, networks: &Networks) {
        let state = member.state();
        let covered = state.instances.values().filter(|instance| state.firewall.covers(instance));
        self.filtered.lock().extend(covered.map(|instance| instance.id));
        drop(state);
        self.member.send_replace(Arc::downgrade(member));
        // A state that does not have this node yet says nothing about its guests.
        let is_needed = |state: &State| state.nodes.contains_key(&member.id) && self.is_in_use(state);
        crate::tasks::wait_for(&mut member.log.watch_configuration(), is_needed).await;
        tokio::select! {
            _ = async { tokio::join!(self.follow_changes(member, networks), self.follow_flows(member)) } => {}
            () = self.send_probes(networks) => {}
        }
    }

    /// Never returns.
    async fn send_probes(&self, networks: &Networks) {
        loop {
            let serve = async {
                let mut prober = Prober::open().await?;
                networks.record(Part::Probes, Ok(()));
                loop {
                    prober.serve().await?;
                }
            };
            let Err::<std::convert::Infallible, network::Error>(error) = serve.await;
            // A node without filtered guests need not be able to.
            let text = format!("the firewall can't ask guests about their idle connections ({})", chain(&error));
            networks.record(Part::Probes, if self.dir.exists() { Err(Failure::failed(text)) } else { Ok(()) });
            sleep(RETRY_DELAY).await;
        }
    }

    fn is_in_use(&self, state: &State) -> bool {
        !state.firewall.is_unused() || self.dir.exists()
    }

    async fn member(&self) -> Result<Arc<Member>, Failure> {
        let mut members = self.member.subscribe();
        let joined = timeout(JOIN_TIMEOUT, members.wait_for(|member| member.strong_count() > 0)).await;
        joined.ok().and_then(|member| member.ok()?.upgrade()).ok_or_else(Failure::not_a_cluster)
    }

    async fn follow_changes(&self, member: &Member, networks: &Networks) {
        let mut views = member.log.watch_configuration();
        let mut changes = Changes::open().ok();
        // Nothing was subscribed until now.
        let mut may_have_changed = true;
        loop {
            if may_have_changed {
                self.tables.lock().await.verify().await;
            }
            let has_worked = networks.record(Part::Firewall, self.apply(member).await);
            sleep(THROTTLE_DELAY).await;
            let notification = async {
                match &mut changes {
                    Some(changes) => changes.changed().await,
                    None => sleep(RETRY_DELAY).await,
                }
            };
            may_have_changed = tokio::select! {
                biased;
                () = notification => true,
                outcome = views.changed() => if outcome.is_ok() { false } else { return },
                () = self.vms_changed.notified() => false,
                () = sleep(RETRY_DELAY), if !has_worked => false,
            };
        }
    }

    /// Returns an instance's VM, which an earlier daemon may have created. An unknown one has no NICs.
    fn vm(&self, state: &State, instance: &Instance) -> Vm {
        if let Some(vm) = self.vms.lock().get(&instance.id) {
            return vm.clone();
        }
        let session = state.ft.sessions.get(&instance.id).map(|session| session.id);
        let runs = [
            instance.run,
            instance.migration.map(|migration| migration.run),
            instance.standby.map(|standby| standby.run),
            session,
        ];
        let Some(hardware) = runs.into_iter().flatten().find_map(|run| self.hardware.get::<Hardware>(run)) else {
            return Vm::default();
        };
        let vm = Vm { obstacle: check_machine(&instance.hypervisor, &hardware.hvparams).err(), nics: hardware.nics };
        self.vms.lock().entry(instance.id).or_insert(vm).clone()
    }

    /// Loads the filters, and sets interfaces up or down accordingly. Returns a text for each guest that can have none.
    async fn reconcile(&self, member: &Member) -> Result<Vec<String>, Failure> {
        let mut tables = self.tables.lock().await;
        // Read under the lock, so that older rules never replace newer ones.
        let state = member.state();
        if !self.is_in_use(&state) {
            return Ok(Vec::new());
        }
        let present = BTreeSet::from_iter(link::names(&netlink()?).await.map_err(to_failure)?);
        let (mut wanted, mut unfiltered) = (Guests::new(), Vec::new());
        let (mut planner, mut instances) = (plan::Planner::new(&state), Vec::new());
        for instance in state.instances.values().filter(|instance| state.firewall.covers(instance)) {
            // A guest keeps its filters for as long as it has an interface, even if the state has it elsewhere.
            let is_admitted = self.vms.lock().get(&instance.id).is_some_and(|vm| !vm.nics.is_empty());
            if is_admitted || plan::interface_names(instance.id).any(|name| present.contains(&name)) {
                let vm = self.vm(&state, instance);
                wanted.insert(plan::guest_name(instance.id), planner.filter(instance, &vm.nics));
                instances.push(instance);
                unfiltered.extend(vm.obstacle.map(|why| format!("{} is unprotected: {why}", instance.name)));
            }
        }
        // The guest of an instance that was removed by force may still run.
        let removed = Vec::from_iter(self.vms.lock().keys().copied().filter(|id| !state.instances.contains_key(id)));
        for id in removed.into_iter().filter(|id| plan::interface_names(*id).any(|name| present.contains(&name))) {
            wanted.extend(
                tables.loaded().get(&plan::guest_name(id)).map(|filter| (plan::guest_name(id), filter.clone())),
            );
        }
        self.filtered.lock().retain(|id| wanted.contains_key(&plan::guest_name(*id)));
        if wanted.is_empty() && !self.dir.exists() {
            return Ok(unfiltered);
        }
        fs::create_dir_all(&self.dir).map_err(to_failure)?;
        if let Err(error) = tables.load(&wanted).await {
            let effects = self.contain_failure(member, &instances, present).await?;
            return Err(Failure::failed(format!(
                "the firewall's rules can't be loaded ({}), so {effects}",
                chain(&error)
            )));
        }
        self.filtered.lock().extend(instances.iter().map(|instance| instance.id));
        self.set_links(member, &BTreeSet::new()).await?;
        if wanted.is_empty() {
            fs::remove_dir_all(&self.dir).map_err(to_failure)?;
        }
        Ok(unfiltered)
    }

    /// After a failed load, disconnects the `instances` that have lost their rules. Returns what holds for them now.
    async fn contain_failure(
        &self,
        member: &Member,
        instances: &[&Instance],
        present: BTreeSet<String>,
    ) -> Result<String, Failure> {
        let (bare, mut exposed, mut waiting) = (guests::unfiltered(present).await, BTreeSet::new(), Vec::new());
        for instance in instances {
            let interfaces = Vec::from_iter(plan::interface_names(instance.id).filter(|name| bare.contains(name)));
            if self.filtered.lock().contains(&instance.id) {
                exposed.extend(interfaces);
            } else if !interfaces.is_empty() {
                waiting.push(instance.name.clone());
            }
        }
        let disconnected = self.set_links(member, &exposed).await?;
        let effects = [("are disconnected", disconnected), ("are not filtered yet", waiting)];
        let effects = effects.iter().filter(|(_, names)| !names.is_empty());
        let effects = Vec::from_iter(effects.map(|(what, names)| format!("these guests {what}: {}", names.join(", "))));
        Ok(if effects.is_empty() { "the previous ones stay in force".into() } else { effects.join("; and ") })
    }

    /// Sets the `exposed` interfaces down, and those that no longer are up again. Returns the former's instances.
    async fn set_links(&self, member: &Member, exposed: &BTreeSet<String>) -> Result<Vec<String>, Failure> {
        let files = fs::read_dir(&self.dir).map_err(to_failure)?.flatten();
        let recorded: BTreeSet<String> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
        let (state, mut disconnected, mut outcome) = (member.state(), Vec::new(), Ok(()));
        if exposed.is_empty() && recorded.is_empty() {
            return Ok(disconnected);
        }
        for instance in state.instances.values() {
            for name in plan::interface_names(instance.id) {
                if exposed.contains(&name) {
                    disconnected.push(instance.name.clone());
                    outcome = outcome.and(self.disconnect(&name).await);
                } else if recorded.contains(&name) {
                    outcome = outcome.and(self.reconnect(member, instance, &name).await);
                }
            }
        }
        disconnected.dedup();
        outcome.map(|()| disconnected)
    }

    async fn disconnect(&self, interface: &str) -> Result<(), Failure> {
        let net = netlink()?;
        // One that is down for another reason must stay down afterwards.
        if !link::is_up(&net, interface).await.map_err(to_failure)? {
            return Ok(());
        }
        let recorded = fs::write(self.dir.join(interface), "");
        link::set_down(&net, interface).await.map_err(to_failure)?;
        recorded.map_err(to_failure)
    }

    async fn reconnect(&self, member: &Member, instance: &Instance, interface: &str) -> Result<(), Failure> {
        let net = netlink()?;
        if link::exists(&net, interface).await.map_err(to_failure)? {
            link::set_up(&net, interface).await.map_err(to_failure)?;
            // The kernel has deleted the route to it.
            let nic =
                self.vm(&member.state(), instance).nics.into_iter().find(|nic| tap_of(instance.id, nic) == interface);
            if let Some(nic) = nic
                && instance.owner.is_some_and(|owner| owner.node == member.id)
            {
                attachment(&nic)?.route(&net, interface).await.map_err(to_failure)?;
            }
        }
        fs::remove_file(self.dir.join(interface)).map_err(to_failure)
    }
}

/// Checks [`placement::Need::Firewall`]. A success is remembered for as long as `nft` is installed. Blocks.
pub(super) fn check_node() -> Result<(), String> {
    static WORKS: AtomicBool = AtomicBool::new(false);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&path).any(|directory| directory.join("nft").is_file());
    if !(is_installed && WORKS.load(Ordering::Relaxed)) {
        guests::check().map_err(|error| format!("it can't enforce the firewall's rules: {}", chain(&error)))?;
        WORKS.store(true, Ordering::Relaxed);
    }
    Ok(())
}
