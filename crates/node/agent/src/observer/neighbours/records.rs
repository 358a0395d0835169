//! What a node concludes from its rounds of ARP. There is no I/O here, and times are those of a monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use model::{InstanceId, RunId};
use network::arp::{Answers, Lan, Mac, Outside, Question};
use protocol::health::{AddressConflict, MacConflict};
use serde::{Deserialize, Serialize};

use crate::networks::format_mac;

/// How long every round must have missed a NIC. A guest that restarts its networking is back by then.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(20);
/// The rounds in a row after which a second holder counts. An address that moves may have two for a moment.
const CONFLICT_ROUNDS: u32 = 2;
/// The addresses that are remembered of those from which a NIC has sent requests.
const MAX_LEARNT: usize = 4;
/// How long a guest may take to answer again after a boot.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long an excuse outlasts its cause, so that the other server has asked again.
const EXCUSE_MARGIN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// This node, with one of its addresses.
    Node(Ipv4Addr),
    /// A guest, with the MAC address of one of its NICs.
    Guest(InstanceId, Mac),
}

/// A NIC or an address to ask for.
pub(super) struct Subject {
    pub lan: Lan,
    pub holder: Holder,
    pub configured: Option<Ipv4Addr>,
    /// All MAC addresses of the same guest, any of which may answer for any of its addresses.
    pub siblings: Vec<Mac>,
}

/// What is known of one address of a subject.
#[derive(Default)]
struct Address {
    has_answered: bool,
    /// The second holder, and the rounds in a row that have found one.
    rival: Option<(Mac, u32)>,
    /// The round of its last broadcast.
    broadcast_in: u64,
}

#[derive(Default)]
struct Record {
    configured: Option<Ipv4Addr>,
    /// Oldest first.
    learnt: Vec<Ipv4Addr>,
    siblings: Vec<Mac>,
    addresses: BTreeMap<Ipv4Addr, Address>,
    /// The first and the last of the rounds in a row that have missed a NIC which used to answer.
    missed: Option<(Duration, Duration)>,
    /// Whether the cluster has warned of its silence, and it has not answered since.
    is_reported: bool,
    /// The guest whose MAC address came from outside, or `None` for the bridge's, and in how many rounds in a row.
    intruder: Option<(Option<InstanceId>, u32)>,
}

/// What outlasts the daemon of the record of a NIC that has answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Remembered {
    instance: InstanceId,
    mac: Mac,
    interface: String,
    vlan: Option<u16>,
    addresses: Vec<Ipv4Addr>,
    /// Those of them that were learnt from the guest's own requests.
    learnt: Vec<Ipv4Addr>,
    is_reported: bool,
}

/// The replies of one LAN in one round.
#[derive(Default)]
pub(super) struct Replies {
    /// To the requests for single NICs. Only these show that a guest receives what is sent to it.
    pub unicast: Answers,
    pub broadcast: Answers,
    /// What came through the uplinks meanwhile. Its senders are only the guests that run on this node.
    pub outside: Outside,
}

impl Record {
    fn update_addresses(&mut self) {
        let wanted = BTreeSet::from_iter(self.configured.iter().chain(&self.learnt).copied());
        let mut old = std::mem::take(&mut self.addresses);
        self.addresses = wanted.into_iter().map(|ip| (ip, old.remove(&ip).unwrap_or_default())).collect();
    }

    fn is_silent(&self) -> bool {
        self.missed.is_some_and(|(first, last)| self.is_reported || last - first >= SILENCE_THRESHOLD)
    }

    fn answered(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.addresses.iter().filter(|(_, known)| known.has_answered).map(|(address, _)| *address)
    }
}

/// The records of all subjects of a node.
#[derive(Default)]
pub(super) struct Records {
    all: BTreeMap<(Lan, Holder), Record>,
    /// The NICs that are not asked until their guests start again.
    stopped: BTreeMap<(Lan, Holder), Record>,
    round: u64,
}

impl Records {
    pub fn restore(remembered: Vec<Remembered>) -> Self {
        let record = |Remembered { instance, mac, interface, vlan, addresses, learnt, is_reported }| {
            let answered = |address| (address, Address { has_answered: true, ..Address::default() });
            let addresses = addresses.into_iter().map(answered).collect();
            let record = Record { learnt, addresses, is_reported, ..Record::default() };
            ((Lan { interface, vlan }, Holder::Guest(instance, mac)), record)
        };
        Self { stopped: remembered.into_iter().map(record).collect(), ..Self::default() }
    }

    /// Returns what [`Self::restore`] needs. It stays the same while guests go on answering.
    pub fn remembered(&self) -> Vec<Remembered> {
        let all = BTreeMap::from_iter(self.all.iter().chain(&self.stopped));
        let nics = all.into_iter().filter_map(|((lan, holder), record)| {
            let (Holder::Guest(instance, mac), Lan { interface, vlan }) = (*holder, lan.clone()) else { return None };
            let addresses = Vec::from_iter(record.answered());
            let learnt = addresses.iter().copied().filter(|address| record.learnt.contains(address)).collect();
            Some(Remembered { instance, mac, interface, vlan, addresses, learnt, is_reported: record.is_reported })
        });
        nics.filter(|nic| !nic.addresses.is_empty()).collect()
    }

    /// Sets the subjects, and forgets all others but those of guests that are stopped.
    pub fn follow(&mut self, subjects: impl IntoIterator<Item = Subject>, is_stopped: impl Fn(InstanceId) -> bool) {
        let mut old = std::mem::take(&mut self.stopped);
        old.append(&mut self.all);
        for Subject { lan, holder, configured, siblings } in subjects {
            let key = (lan, holder);
            let mut record = Record { configured, siblings, ..old.remove(&key).unwrap_or_default() };
            record.update_addresses();
            self.all.insert(key, record);
        }
        old.retain(|(_, holder), _| matches!(holder, Holder::Guest(instance, _) if is_stopped(*instance)));
        old.values_mut().for_each(|record| record.missed = None);
        self.stopped = old;
    }

    /// Notes the addresses from which guests have sent. Most guests that use DHCP have none in the configuration.
    pub fn learn(&mut self, senders: Vec<(Mac, Ipv4Addr)>) {
        let nics = self.all.iter_mut().filter_map(|((_, holder), record)| match holder {
            Holder::Guest(_, mac) => Some((*mac, record)),
            Holder::Node(_) => None,
        });
        let mut nics = BTreeMap::from_iter(nics);
        for (mac, address) in senders {
            let Some(record) = nics.get_mut(&mac) else { continue };
            record.learnt.retain(|other| *other != address);
            record.learnt.push(address);
            record.learnt.drain(..record.learnt.len().saturating_sub(MAX_LEARNT));
            record.update_addresses();
        }
    }

    /// Begins a round. Each NIC is asked for its addresses. Everyone is asked for those that are in doubt, and for the
    /// `broadcasts` others that have waited longest.
    pub fn questions(&mut self, broadcasts: usize) -> BTreeMap<Lan, Vec<Question>> {
        self.round += 1;
        let mut all = Vec::new();
        for ((lan, holder), record) in &mut self.all {
            // The address may have moved to another machine.
            let is_suspect = record.missed.is_some() && !record.is_silent() || record.intruder.is_some();
            let addresses = record.addresses.iter_mut();
            all.extend(addresses.map(|(ip, known)| (is_suspect || known.rival.is_some(), lan, *holder, *ip, known)));
        }
        all.sort_by_key(|(is_in_doubt, .., known)| (*is_in_doubt, known.broadcast_in));
        let mut questions = BTreeMap::<Lan, Vec<Question>>::new();
        for (index, (is_in_doubt, lan, holder, address, known)) in all.into_iter().enumerate() {
            let mut ask = |to| questions.entry(lan.clone()).or_default().push(Question { address, to });
            if let Holder::Guest(_, mac) = holder {
                ask(Some(mac));
            }
            if is_in_doubt || index < broadcasts {
                known.broadcast_in = self.round;
                ask(None);
            }
        }
        questions
    }

    pub fn has_answer_for_own_address(&self, replies: &BTreeMap<Lan, Replies>) -> bool {
        self.all.keys().any(|(lan, holder)| {
            let is_answered = |address| replies.get(lan).is_some_and(|all| all.broadcast.contains_key(address));
            matches!(holder, Holder::Node(address) if is_answered(address))
        })
    }

    /// Ends a round, and returns the guests that have answered. `replies` lacks the LANs that could not be asked.
    pub fn record(&mut self, replies: &BTreeMap<Lan, Replies>, now: Duration) -> BTreeSet<InstanceId> {
        let mut answering = BTreeSet::new();
        for ((lan, holder), record) in &mut self.all {
            let (replies, mut is_heard) = (replies.get(lan), false);
            let nic = if let Holder::Guest(_, mac) = holder { Some(*mac) } else { None };
            for (address, known) in &mut record.addresses {
                let of = |answers: &Answers| answers.get(address).cloned().unwrap_or_default();
                let (unicast, broadcast) =
                    replies.map(|all| (of(&all.unicast), of(&all.broadcast))).unwrap_or_default();
                let macs = &unicast | &broadcast;
                let is_held = nic.is_none() || macs.iter().any(|mac| record.siblings.contains(mac));
                let rival = macs.iter().find(|mac| is_held && !record.siblings.contains(mac));
                let rounds = known.rival.map_or(1, |(_, rounds)| rounds.saturating_add(1));
                known.rival = rival.map(|mac| (*mac, rounds));
                // An address for which only another NIC answers has moved there, as a floating one does.
                known.has_answered =
                    nic.is_some_and(|nic| macs.contains(&nic)) || known.has_answered && macs.is_empty();
                is_heard |= nic.is_some_and(|nic| unicast.contains(&nic));
            }
            // A record that has an intruder is asked by broadcast in each round, which provokes it again.
            let intruder = replies.and_then(|Replies { outside, .. }| match holder {
                _ if outside.has_own_mac => Some(None),
                Holder::Guest(instance, mac) if outside.senders.contains(mac) => Some(Some(*instance)),
                _ => None,
            });
            let rounds = record.intruder.map_or(1, |(_, rounds)| rounds.saturating_add(1));
            record.intruder = intruder.map(|intruder| (intruder, rounds));
            let is_missed = replies.is_some() && !is_heard && record.answered().next().is_some();
            record.missed = is_missed.then(|| (record.missed.map_or(now, |(first, _)| first), now));
            record.is_reported &= is_missed || replies.is_none();
            if let (Holder::Guest(instance, _), true) = (holder, is_heard) {
                answering.insert(*instance);
            }
        }
        answering
    }

    /// Notes the guests of whose silence the cluster warns now, and returns them with those that have not answered since
    /// an earlier warning.
    pub fn note_warnings(&mut self, mut warned: BTreeSet<InstanceId>) -> BTreeSet<InstanceId> {
        let mut earlier = BTreeSet::new();
        for ((_, holder), record) in &mut self.all {
            let Holder::Guest(instance, _) = holder else { continue };
            record.is_reported |= record.missed.is_some() && warned.contains(instance);
            earlier.extend(record.is_reported.then_some(*instance));
        }
        warned.append(&mut earlier);
        warned
    }

    /// Returns the addresses at which a NIC used to answer, if the last round has missed it.
    pub fn missed_addresses(&self, lan: &Lan, holder: Holder) -> Vec<Ipv4Addr> {
        let record = self.all.get(&(lan.clone(), holder)).filter(|record| record.missed.is_some());
        record.into_iter().flat_map(Record::answered).collect()
    }

    /// Returns whether no silence and no conflict awaits its confirmation.
    pub fn is_settled(&self) -> bool {
        self.all.values().all(|record| {
            let rivals = record.addresses.values().filter_map(|known| known.rival).map(|(_, rounds)| rounds);
            let mut rounds = rivals.chain(record.intruder.map(|(_, rounds)| rounds));
            (record.missed.is_none() || record.is_silent()) && rounds.all(|rounds| rounds >= CONFLICT_ROUNDS)
        })
    }

    /// Leaves out the addresses at which a guest ignores the servers.
    pub fn silent(&self, ignoring: &BTreeSet<(InstanceId, Ipv4Addr)>) -> BTreeMap<InstanceId, Ipv4Addr> {
        let silent = self.all.iter().filter(|(_, record)| record.is_silent()).filter_map(|((_, holder), record)| {
            let Holder::Guest(instance, _) = *holder else { return None };
            record.answered().map(|address| (instance, address)).find(|silent| !ignoring.contains(silent))
        });
        silent.collect()
    }

    pub fn conflicts(&self) -> Vec<AddressConflict> {
        let conflicts = self.all.iter().flat_map(|((_, holder), record)| {
            let instance = if let Holder::Guest(instance, _) = holder { Some(*instance) } else { None };
            record.addresses.iter().filter_map(move |(address, known)| {
                let (other, _) = known.rival.filter(|(_, rounds)| *rounds >= CONFLICT_ROUNDS)?;
                Some(AddressConflict { address: *address, instance, other: format_mac(other) })
            })
        });
        conflicts.collect()
    }

    pub fn mac_conflicts(&self) -> BTreeSet<MacConflict> {
        let conflicts = self.all.iter().filter_map(|((lan, _), record)| {
            let (instance, _) = record.intruder.filter(|(_, rounds)| *rounds >= CONFLICT_ROUNDS)?;
            Some(MacConflict { bridge: lan.interface.clone(), instance })
        });
        conflicts.collect()
    }
}

/// A run on this node, at the end of a round.
pub(super) struct Run {
    pub id: RunId,
    pub age: Duration,
    /// Whether it is paused, or was told to stop.
    pub is_held: bool,
    pub answers: bool,
    /// Whether the cluster has warned of its silence. That lasts until it answers, also through a boot.
    pub is_reported: bool,
}

/// Until when each run on this node need not answer.
#[derive(Default)]
pub(super) struct Excuses(BTreeMap<RunId, Duration>);

impl Excuses {
    pub fn on_reset(&mut self, run: RunId, now: Duration) {
        self.0.insert(run, now + BOOT_TIMEOUT);
    }

    /// Returns those of the runs that are excused, and forgets the runs that have ended.
    pub fn update(&mut self, runs: impl IntoIterator<Item = Run>, now: Duration) -> Vec<RunId> {
        let old = std::mem::take(&mut self.0);
        for Run { id, age, is_held, answers, is_reported } in runs {
            let until = old.get(&id).copied().unwrap_or(now + BOOT_TIMEOUT.saturating_sub(age));
            let until = match (is_held, answers) {
                (true, _) => until.max(now + EXCUSE_MARGIN),
                (false, _) if is_reported => now,
                (false, true) => until.min(now + EXCUSE_MARGIN),
                (false, false) => until,
            };
            self.0.insert(id, until);
        }
        self.0.iter().filter(|(_, until)| now < **until).map(|(run, _)| *run).collect()
    }
}

#[cfg(test)]
mod tests;
