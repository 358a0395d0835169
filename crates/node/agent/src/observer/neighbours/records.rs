//! What a node concludes from its rounds of ARP. There is no I/O here, and times are those of a monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use model::{InstanceId, RunId};
use network::arp::{Answers, Lan, Mac, Question};
use protocol::health::AddressConflict;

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
}

impl Record {
    fn update_addresses(&mut self) {
        let wanted = BTreeSet::from_iter(self.configured.iter().chain(&self.learnt).copied());
        let mut old = std::mem::take(&mut self.addresses);
        self.addresses = wanted.into_iter().map(|ip| (ip, old.remove(&ip).unwrap_or_default())).collect();
    }

    fn is_silent(&self) -> bool {
        self.missed.is_some_and(|(first, last)| last - first >= SILENCE_THRESHOLD)
    }
}

/// The records of all subjects of a node.
#[derive(Default)]
pub(super) struct Records {
    all: BTreeMap<(Lan, Holder), Record>,
    round: u64,
}

impl Records {
    /// Sets the subjects, and forgets all others.
    pub fn follow(&mut self, subjects: impl IntoIterator<Item = Subject>) {
        let mut old = std::mem::take(&mut self.all);
        for Subject { lan, holder, configured, siblings } in subjects {
            let key = (lan, holder);
            let mut record = Record { configured, siblings, ..old.remove(&key).unwrap_or_default() };
            record.update_addresses();
            self.all.insert(key, record);
        }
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

    /// Begins a round. Everyone is asked for the addresses that are in doubt, and for the `broadcasts` others that have
    /// waited longest.
    pub fn questions(&mut self, broadcasts: usize) -> BTreeMap<Lan, Vec<Question>> {
        self.round += 1;
        let mut all = Vec::new();
        for ((lan, holder), record) in &mut self.all {
            // The address may have moved to another machine.
            let is_missed = record.missed.is_some() && !record.is_silent();
            let addresses = record.addresses.iter_mut();
            all.extend(addresses.map(|(ip, known)| (is_missed || known.rival.is_some(), lan, *holder, *ip, known)));
        }
        all.sort_by_key(|(is_in_doubt, .., known)| (*is_in_doubt, known.broadcast_in));
        let mut questions = BTreeMap::<Lan, Vec<Question>>::new();
        for (index, (is_in_doubt, lan, holder, address, known)) in all.into_iter().enumerate() {
            let to = match holder {
                _ if is_in_doubt || index < broadcasts => {
                    known.broadcast_in = self.round;
                    None
                }
                Holder::Guest(_, mac) => Some(mac),
                Holder::Node(_) => continue,
            };
            questions.entry(lan.clone()).or_default().push(Question { address, to });
        }
        questions
    }

    pub fn has_answer_for_own_address(&self, answers: &BTreeMap<Lan, Answers>) -> bool {
        self.all.keys().any(|(lan, holder)| {
            matches!(holder, Holder::Node(address) if answers.get(lan).is_some_and(|all| all.contains_key(address)))
        })
    }

    /// Ends a round, and returns the guests that have answered. `answers` lacks the LANs that could not be asked.
    pub fn record(&mut self, answers: &BTreeMap<Lan, Answers>, now: Duration) -> BTreeSet<InstanceId> {
        let mut answering = BTreeSet::new();
        for ((lan, holder), record) in &mut self.all {
            let (answers, mut is_heard) = (answers.get(lan), false);
            for (address, known) in &mut record.addresses {
                let macs = answers.and_then(|answers| answers.get(address)).into_iter().flatten();
                let (own, others): (Vec<Mac>, Vec<Mac>) = macs.copied().partition(|mac| record.siblings.contains(mac));
                let is_held = !own.is_empty() || matches!(holder, Holder::Node(_));
                let rounds = known.rival.map_or(1, |(_, rounds)| rounds.saturating_add(1));
                known.rival = others.first().filter(|_| is_held).map(|mac| (*mac, rounds));
                // An address for which only another machine answers has moved there, as a floating one does.
                known.has_answered = !own.is_empty() || known.has_answered && others.is_empty();
                is_heard |= !own.is_empty();
            }
            let is_missed = answers.is_some() && !is_heard && record.addresses.values().any(|known| known.has_answered);
            record.missed = is_missed.then(|| (record.missed.map_or(now, |(first, _)| first), now));
            if let (Holder::Guest(instance, _), true) = (holder, is_heard) {
                answering.insert(*instance);
            }
        }
        answering
    }

    /// Returns whether no silence and no conflict awaits its confirmation.
    pub fn is_settled(&self) -> bool {
        self.all.values().all(|record| {
            let mut rivals = record.addresses.values().filter_map(|known| known.rival);
            (record.missed.is_none() || record.is_silent()) && rivals.all(|(_, rounds)| rounds >= CONFLICT_ROUNDS)
        })
    }

    pub fn silent(&self) -> BTreeMap<InstanceId, Ipv4Addr> {
        let silent = self.all.iter().filter(|(_, record)| record.is_silent()).filter_map(|((_, holder), record)| {
            let Holder::Guest(instance, _) = holder else { return None };
            Some((*instance, *record.addresses.iter().find(|(_, known)| known.has_answered)?.0))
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
}

/// A run on this node, at the end of a round.
pub(super) struct Run {
    pub id: RunId,
    pub age: Duration,
    /// Whether it is paused, or was told to stop.
    pub is_held: bool,
    pub answers: bool,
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
        for Run { id, age, is_held, answers } in runs {
            let until = old.get(&id).copied().unwrap_or(now + BOOT_TIMEOUT.saturating_sub(age));
            let until = match (is_held, answers) {
                (true, _) => until.max(now + EXCUSE_MARGIN),
                (false, true) => until.min(now + EXCUSE_MARGIN),
                (false, false) => until,
            };
            self.0.insert(id, until);
        }
        self.0.iter().filter(|(_, until)| now < **until).map(|(run, _)| *run).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VM1: InstanceId = InstanceId(model::Uuid::from_u128(1));
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);
    const NIC: Mac = [0xaa, 0, 0, 0, 0, 1];
    const SECOND_NIC: Mac = [0xaa, 0, 0, 0, 0, 2];
    const STRANGER: Mac = [2, 0, 0, 0, 0, 9];

    fn lan() -> Lan {
        Lan { interface: "br0".into(), vlan: None }
    }

    fn guest(configured: Option<Ipv4Addr>) -> Subject {
        Subject { lan: lan(), holder: Holder::Guest(VM1, NIC), configured, siblings: vec![NIC, SECOND_NIC] }
    }

    /// Runs rounds, 10 s apart, in which the `g`uest answers, `2` of its NICs, an`o`ther machine, `b`oth or `n`obody, or
    /// the LAN can't be asked (`x`). Returns after which it is `s`ilent or has a `c`onflict.
    fn verdicts(subject: Subject, rounds: &str) -> String {
        let mut records = Records::default();
        records.follow([subject]);
        let verdict = |(round, seconds): (char, u64)| {
            let macs: &[Mac] = match round {
                'g' => &[NIC],
                '2' => &[NIC, SECOND_NIC],
                'o' => &[STRANGER],
                'b' => &[NIC, STRANGER],
                _ => &[],
            };
            let answers = Answers::from([(ADDRESS, macs.iter().copied().collect())]);
            records
                .record(&BTreeMap::from_iter((round != 'x').then(|| (lan(), answers))), Duration::from_secs(seconds));
            match (records.silent().is_empty(), records.conflicts().is_empty()) {
                (false, _) => 's',
                (_, false) => 'c',
                _ => '.',
            }
        };
        rounds.chars().zip((0..).step_by(10)).map(verdict).collect()
    }

    #[test]
    fn only_a_guest_that_has_answered_falls_silent() {
        for (rounds, expected) in [("nnnnn", "....."), ("gnngnnnng", "......ss."), ("gnnxnn", "......")] {
            assert_eq!(verdicts(guest(Some(ADDRESS)), rounds), expected, "{rounds}");
        }
    }

    #[test]
    fn a_floating_address_is_neither_silent_nor_a_conflict() {
        assert_eq!(verdicts(guest(Some(ADDRESS)), "gnbooonnnobg"), "............");
    }

    #[test]
    fn a_conflict_takes_a_second_machine_in_two_rounds() {
        assert_eq!(verdicts(guest(Some(ADDRESS)), "222bgbbbg"), "......cc.");
        let own =
            Subject { lan: lan(), holder: Holder::Node(ADDRESS), configured: Some(ADDRESS), siblings: Vec::new() };
        assert_eq!(verdicts(own, "noonnnn"), "..c....");
    }

    #[test]
    fn the_latest_addresses_of_a_guest_are_learnt_and_take_turns_in_broadcasts() {
        let (mut records, host) = (Records::default(), |last| Ipv4Addr::new(10, 0, 0, last));
        records.follow([guest(None)]);
        assert!(records.questions(1).is_empty());
        records.learn((1..=6).map(|last| (NIC, host(last))).chain([(STRANGER, host(7))]).collect());
        for last in [3, 4, 5, 6, 3] {
            let (to_all, to_guest): (Vec<Question>, _) =
                records.questions(1)[&lan()].iter().partition(|question| question.to.is_none());
            assert_eq!((to_all, to_guest.len()), (vec![Question { address: host(last), to: None }], 3));
        }
    }

    /// In rounds 10 s apart, the guest `a`nswers, is `s`ilent, is `p`aused, or has `r`ebooted.
    #[test]
    fn a_guest_is_excused_while_it_boots_or_is_paused_and_shortly_after() {
        for (age_s, rounds, expected) in
            [(0, "sssaaas", "eeeee.."), (580, "sss", "ee."), (9999, "appss", ".eee."), (9999, "arssaaa", ".eeeee.")]
        {
            let mut excuses = Excuses::default();
            let verdict = |(round, seconds): (char, u64)| {
                let (id, now, age) = (RunId(1), Duration::from_secs(seconds), Duration::from_secs(age_s + seconds));
                if round == 'r' {
                    excuses.on_reset(id, now);
                }
                let run = Run { id, age, is_held: round == 'p', answers: round == 'a' };
                if excuses.update([run], now).is_empty() { '.' } else { 'e' }
            };
            assert_eq!(String::from_iter(rounds.chars().zip((0..).step_by(10)).map(verdict)), expected, "{rounds}");
        }
    }
}
