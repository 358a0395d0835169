//! Asks by ARP whether guests still answer, and whether a second machine has their addresses or this node's.
//!
//! A guest is asked by its own node and by one other server. Each round sends a request to the MAC address of each
//! NIC. Only a broadcast finds a second holder, but it wakes every guest in the LAN, so a round has few, and the
//! addresses take turns. [`Records`] draws the conclusions, and the master combines those of both nodes.

mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use fsutil::{Durability, atomic_write};
use futures::future::join_all;
use guard::boottime;
use hypervisor::{Event, EventKind, LiveState};
use model::health::ProblemId;
use model::params::untagged_lan;
use model::{AdminState, Instance, InstanceId, Level, NodeId, State, capabilities};
use network::arp::{self, Answers, Inbound, Lan, Mac, Question, Requests, TappedNic};
use network::{Netlink, address, link};
use protocol::Failure;
use protocol::health::{Code, Neighbours};
use tokio::sync::broadcast;

use self::records::{Excuses, Holder, Records, Remembered, Replies, Subject};
use super::Observer;
use crate::hypervisors::run_number;
use crate::machines::nics::tap_of;
use crate::member::Member;
use crate::networks::{netlink, parse_mac};
use crate::{SharedProbes, to_failure};

const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while the node has only its own addresses to ask for.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a silence or a conflict awaits its confirmation.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of each attempt. A busy guest answers late.
const REPLY_TIMEOUT: Duration = Duration::from_millis(400);
/// The addresses whose turn it is in one round.
const BROADCASTS_PER_ROUND: usize = 4;

/// What a node remembers between rounds.
#[derive(Default)]
pub(super) struct Watch {
    records: Records,
    /// The file that has what the next daemon needs of the records, and its content.
    path: PathBuf,
    stored: Vec<Remembered>,
    excuses: Excuses,
    /// Only on a server, and from its first round.
    requests: Option<Requests>,
    events: Vec<broadcast::Receiver<Event>>,
}

/// Runs while this node is a member.
pub(crate) async fn run(member: &Member, observer: &Observer, probes: &SharedProbes) {
    *observer.neighbours.lock().await = Watch::load(member.state_dir.neighbours_file());
    loop {
        let idle_until = boottime() + IDLE_INTERVAL - ROUND_INTERVAL;
        if !observer.ask_neighbours(member, probes, BROADCASTS_PER_ROUND).await {
            guard::next_tick(RETRY_INTERVAL).await;
            continue;
        }
        let has_findings = probes.lock().neighbours != Some(Neighbours::default());
        guard::next_tick(ROUND_INTERVAL).await;
        while !has_findings && boottime() <= idle_until && guests(&member.state(), member.id).next().is_none() {
            guard::next_tick(ROUND_INTERVAL).await;
        }
    }
}

impl Observer {
    /// Looks for a second holder of every address now. A silence still has to last before it counts.
    pub async fn probe_neighbours(&self, member: &Member, probes: &SharedProbes) {
        if !self.ask_neighbours(member, probes, usize::MAX).await {
            self.ask_neighbours(member, probes, 0).await;
        }
    }

    /// Runs one round, and returns whether nothing awaits its confirmation.
    async fn ask_neighbours(&self, member: &Member, probes: &SharedProbes, broadcasts: usize) -> bool {
        let mut watch = self.neighbours.lock().await;
        if member.state().level < Level::NETWORK_PROBES {
            return true;
        }
        let outcome = watch.round(member, self, broadcasts).await.map_err(|failure| failure.text);
        let mut probes = probes.lock();
        probes.neighbours = probes.record("addresses by ARP", outcome);
        probes.neighbours.is_none() || watch.records.is_settled()
    }
}

impl Watch {
    fn load(path: PathBuf) -> Self {
        // Without the file, a NIC is watched again from its next answer.
        let stored: Vec<Remembered> =
            std::fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        Self { records: Records::restore(stored.clone()), path, stored, ..Self::default() }
    }

    async fn store(&mut self) {
        let remembered = self.records.remembered();
        if remembered == self.stored {
            return;
        }
        let (path, json) = (self.path.clone(), serde_json::to_vec(&remembered));
        match crate::blocking(move || atomic_write(&path, json?, 0o600, Durability::Durable)).await {
            Ok(()) => self.stored = remembered,
            // The next round tries again. A state directory that can't be written is a problem of its own.
            Err(error) => tracing::debug!(%error, "cannot store which guests have answered"),
        }
    }

    async fn round(&mut self, member: &Member, observer: &Observer, broadcasts: usize) -> Result<Neighbours, Failure> {
        let (state, net) = (member.state(), netlink()?);
        if self.requests.is_none() && state.nodes.get(&member.id).is_some_and(|node| node.vm_capable) {
            self.requests = Some(Requests::open().map_err(to_failure)?);
            let drivers = observer.hypervisors.capable(|can| can.nics.is_some());
            self.events = drivers.iter().map(|driver| driver.events()).collect();
        }
        // Before the requests: an answer from just before a reset does not end the boot that follows.
        while let Some(event) = self.events.iter_mut().find_map(|events| events.try_recv().ok()) {
            if let (EventKind::Reset { .. }, Some(run)) = (event.kind, run_number(&event.run)) {
                self.excuses.on_reset(run, boottime());
            }
        }
        let own = own_addresses(&net, &state).await?;
        let is_stopped =
            |id| state.instances.get(&id).is_some_and(|it| !should_answer(it) && state.watches_network(it));
        self.records.follow(guests(&state, member.id).chain(own), is_stopped);
        self.records.learn(self.requests.as_ref().map(Requests::senders).unwrap_or_default());

        let questions = self.records.questions(broadcasts);
        let mut answers = ask_all(&questions).await?;
        if self.records.has_answer_for_own_address(&answers) {
            // Linux answers for each of its addresses on each of its interfaces in the LAN.
            let own = link::macs(&net).await.map_err(to_failure)?;
            for macs in answers.values_mut().flat_map(|replies| replies.broadcast.values_mut()) {
                macs.retain(|mac| !own.contains(mac));
            }
        }
        // The state of now, since a guest may have left while it was asked.
        let resident = resident_macs(&member.state(), member.id);
        answers.values_mut().for_each(|replies| replies.outside.senders.retain(|mac| resident.contains(mac)));
        let answering = self.records.record(&answers, boottime());
        let excused = self.excused(&state, member.id, observer, &answering).await;
        let ignoring = self.ignoring(&net, &state, member.id, observer, &excused).await;
        self.store().await;
        Ok(Neighbours {
            silent: self.records.silent(&ignoring),
            excused,
            ignoring,
            conflicts: self.records.conflicts(),
            mac_conflicts: self.records.mac_conflicts(),
        })
    }

    /// Returns the addresses at which the guests on this node work, but ignore a server that has none in their subnet.
    async fn ignoring(
        &self,
        net: &Netlink,
        state: &State,
        node: NodeId,
        observer: &Observer,
        excused: &BTreeSet<InstanceId>,
    ) -> BTreeSet<(InstanceId, Ipv4Addr)> {
        let mut suspects = Vec::new();
        for Subject { lan, holder, configured, .. } in guests(state, node) {
            let Holder::Guest(id, mac) = holder else { continue };
            let is_here = |instance: &&Instance| instance.owner.is_some_and(|owner| owner.node == node);
            let run = state.instances.get(&id).filter(is_here).and_then(|instance| instance.run);
            let Some(run) = run.filter(|_| !excused.contains(&id)) else { continue };
            // Only the other server reaches a NIC in a VLAN, so this node does not know when that is missed.
            let addresses = if lan.vlan.is_some() {
                Vec::from_iter(configured)
            } else {
                self.records.missed_addresses(&lan, holder)
            };
            for address in addresses {
                let nic = observer.machines.nics_of(run).into_iter().find(|nic| parse_mac(&nic.mac) == Some(mac));
                suspects
                    .extend(nic.map(|nic| (id, TappedNic { lan: lan.clone(), tap: tap_of(id, &nic), mac, address })));
            }
        }
        let nics = Vec::from_iter(suspects.iter().map(|(_, nic)| nic));
        // After a failure, a silence has no explanation and is reported.
        let found = arp::ignoring_link_local(net, &nics, REPLY_TIMEOUT).await.unwrap_or_default();
        suspects.iter().filter(|(_, nic)| found.contains(&nic)).map(|(id, nic)| (*id, nic.address)).collect()
    }

    /// Returns the guests on this node that need not answer.
    async fn excused(
        &mut self,
        state: &State,
        node: NodeId,
        observer: &Observer,
        answering: &BTreeSet<InstanceId>,
    ) -> BTreeSet<InstanceId> {
        let is_warned_of = |instance: &&Instance| {
            !state.problems.is_empty()
                && state.problems.contains_key(&ProblemId::new(Code::GuestSilent.as_str(), &instance.name))
        };
        let reported =
            self.records.note_warnings(state.instances.values().filter(is_warned_of).map(|it| it.id).collect());
        let here = state.instances.values().filter(|instance| instance.owner.is_some_and(|owner| owner.node == node));
        let here = BTreeMap::from_iter(here.filter_map(|instance| Some((instance.run?, instance.id))));
        let guests =
            if here.is_empty() { Vec::new() } else { observer.hypervisors.vms(|can| can.nics.is_some()).await };
        let runs = guests.iter().filter_map(|guest| {
            let run = run_number(&guest.run)?;
            let is_held = guest.state != LiveState::Running
                || guest.vm_id.as_ref().is_some_and(|id| id.is_stopped_or_gone())
                || observer.guests.was_told_to_stop(run);
            let age = guest.since.elapsed().unwrap_or_default();
            let instance = here.get(&run)?;
            let (answers, is_reported) = (answering.contains(instance), reported.contains(instance));
            Some(records::Run { id: run, age, is_held, answers, is_reported })
        });
        self.excuses.update(runs, boottime()).iter().filter_map(|run| here.get(run).copied()).collect()
    }
}

/// Asks all LANs at once. One that this node can't send to is left out; its bridge is checked elsewhere.
async fn ask_all(questions: &BTreeMap<Lan, Vec<Question>>) -> Result<BTreeMap<Lan, Replies>, Failure> {
    // The kernel refuses a second dump on a netlink socket while the first is in progress.
    let sockets = questions.keys().map(|_| netlink()).collect::<Result<Vec<_>, _>>()?;
    let asked = questions.iter().zip(&sockets).map(|((lan, own), net)| ask(net, lan, own));
    let outcomes = questions.keys().zip(join_all(asked).await);
    Ok(outcomes.filter_map(|(lan, replies)| Some((lan.clone(), replies.ok()?))).collect())
}

/// Asks single NICs first, and then everyone: a reply does not tell which request it follows.
async fn ask(net: &Netlink, lan: &Lan, questions: &[Question]) -> Result<Replies, network::Error> {
    let (mut replies, inbound) = (Replies::default(), Inbound::open(net, lan).await?);
    for (is_unicast, answers) in [(true, &mut replies.unicast), (false, &mut replies.broadcast)] {
        let own = Vec::from_iter(questions.iter().copied().filter(|question| question.to.is_some() == is_unicast));
        *answers = if own.is_empty() { Answers::new() } else { arp::ask(net, lan, &own, REPLY_TIMEOUT).await? };
    }
    Ok(Replies { outside: inbound.finish(), ..replies })
}

fn should_answer(instance: &Instance) -> bool {
    instance.want == AdminState::Up && instance.owner.is_some()
}

/// Returns the MAC addresses of the guests that can't be anywhere but on `node`.
fn resident_macs(state: &State, node: NodeId) -> BTreeSet<Mac> {
    let is_resident = |it: &&Instance| it.owner.is_some_and(|owner| owner.node == node) && it.migration.is_none();
    state.instances.values().filter(is_resident).flat_map(|it| &it.nics).filter_map(|nic| parse_mac(&nic.mac)).collect()
}

/// Returns the addresses of the cluster that this node has now.
async fn own_addresses(net: &Netlink, state: &State) -> Result<Vec<Subject>, Failure> {
    let (known, own) = (state.cluster_addresses(), address::interfaces(net).await.map_err(to_failure)?);
    // No other machine can get an address of a private network.
    let own = own.into_iter().filter(|(ip, _)| known.contains_key(ip) && state.private_network_of(*ip).is_none());
    let subject = |(address, interface)| Subject {
        lan: Lan { interface, vlan: None },
        holder: Holder::Node(address),
        configured: Some(address),
        siblings: Vec::new(),
    };
    Ok(own.map(subject).collect())
}

/// Returns the NICs that a node asks.
fn guests(state: &State, node: NodeId) -> impl Iterator<Item = Subject> {
    let is_watched = move |instance: &&Instance| {
        should_answer(instance)
            && instance.owner.is_some_and(|owner| owner.node == node || second_server(state, instance) == Some(node))
            && capabilities::hypervisor(&instance.hypervisor).nics.is_some()
            && !state.is_canary(instance.id)
            && !state.sites.is_copy(instance.id)
            && state.watches_network(instance)
    };
    state.instances.values().filter(is_watched).flat_map(move |instance| {
        let macs = Vec::from_iter(instance.nics.iter().filter_map(|nic| parse_mac(&nic.mac)));
        instance.nics.iter().filter_map(move |nic| {
            let (interface, vlan) = untagged_lan(&state.nicparams_of(instance, nic))?;
            Some(Subject {
                lan: Lan { interface, vlan },
                holder: Holder::Guest(instance.id, parse_mac(&nic.mac)?),
                configured: nic.ipv4(),
                siblings: macs.clone(),
            })
        })
    })
}

/// Returns the server that asks a guest from outside: one that would take it over, or else the next one of its group.
fn second_server(state: &State, instance: &Instance) -> Option<NodeId> {
    let (owner, group) = (instance.owner?.node, state.group_of(instance.primary)?);
    let others = state.nodes.iter().filter(|(id, node)| {
        **id != owner && node.vm_capable && node.group == group && !node.dead && !node.offline && !node.left
    });
    others.map(|(id, _)| *id).min_by_key(|id| (!instance.secondaries.contains(id), *id < owner, *id))
}

#[cfg(test)]
mod tests {
    use network::netns::NetNs;

    use super::*;

    #[test]
    fn every_lan_is_asked_although_one_is_missing() {
        let asked = NetNs::create().unwrap().configure(|net| async move {
            let question = Question { address: Ipv4Addr::new(10, 9, 0, 2), to: None };
            let lans = (0..9).map(|number| Lan { interface: format!("br{number}"), vlan: Some(7) });
            let questions = BTreeMap::from_iter(lans.map(|lan| (lan, vec![question])));
            for lan in questions.keys().skip(1) {
                network::bridge::create(&net, &lan.interface, None).await?;
            }
            Ok(ask_all(&questions).await.unwrap().len())
        });
        assert_eq!(asked.unwrap(), 8);
    }
}
