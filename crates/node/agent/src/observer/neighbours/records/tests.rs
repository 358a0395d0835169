//! What follows from scripted rounds.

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

fn verdicts(subject: impl Fn() -> Subject, rounds: &str) -> String {
    verdicts_of(&mut Records::default(), subject, rounds)
}

/// Runs rounds, 10 s apart, in which the `g`uest answers, `2` of its NICs, an`o`ther machine, `b`oth or `n`obody, the
/// guest answers only broadcasts (`*`), or the LAN can't be asked (`x`). Returns after which it is `s`ilent or has a
/// `c`onflict.
fn verdicts_of(records: &mut Records, subject: impl Fn() -> Subject, rounds: &str) -> String {
    let verdict = |(round, seconds): (char, u64)| {
        records.follow([subject()], |_| false);
        let macs: &[Mac] = match round {
            'g' | '*' => &[NIC],
            '2' => &[NIC, SECOND_NIC],
            'o' => &[STRANGER],
            'b' => &[NIC, STRANGER],
            _ => &[],
        };
        let replies = Replies {
            unicast: Answers::from_iter((macs.contains(&NIC) && round != '*').then(|| (ADDRESS, [NIC].into()))),
            broadcast: Answers::from([(ADDRESS, macs.iter().copied().collect())]),
            outside: Outside::default(),
        };
        records.record(&BTreeMap::from_iter((round != 'x').then(|| (lan(), replies))), Duration::from_secs(seconds));
        match (records.silent(&BTreeSet::new()).is_empty(), records.conflicts().is_empty()) {
            (false, _) => 's',
            (_, false) => 'c',
            _ => '.',
        }
    };
    rounds.chars().zip((0..).step_by(10)).map(verdict).collect()
}

#[test]
fn a_guest_that_gets_only_broadcasts_is_silent() {
    assert_eq!(verdicts(|| guest(Some(ADDRESS)), "g***g"), "...s.");
    assert_eq!(verdicts(|| guest(Some(ADDRESS)), "****"), "..ss");
}

#[test]
fn a_silence_outlasts_the_daemon_and_a_shutdown_until_the_guest_answers() {
    let mut records = Records::default();
    records.follow([guest(None)], |_| false);
    records.learn(vec![(NIC, ADDRESS)]);
    assert_eq!(verdicts_of(&mut records, || guest(None), "g"), ".");
    records = Records::restore(records.remembered());
    assert_eq!(verdicts_of(&mut records, || guest(None), "nnn"), "..s");

    records.note_warnings([VM1].into());
    records.follow([], |_| true);
    assert!(records.questions(1).is_empty());
    records = Records::restore(records.remembered());
    assert_eq!(verdicts_of(&mut records, || guest(None), "n"), "s");
    assert_eq!(records.note_warnings(BTreeSet::new()), [VM1].into());
    assert!(records.silent(&[(VM1, ADDRESS)].into()).is_empty());
    assert_eq!(verdicts_of(&mut records, || guest(None), "gn"), "..");

    records.follow([], |_| false);
    assert_eq!(records.remembered(), []);
}

#[test]
fn the_frozen_file_is_read_and_written_as_it_was() {
    for path in frozen::paths("node/state/neighbours.json") {
        let records = Records::restore(serde_json::from_value(frozen::json(&path)).unwrap());
        assert_eq!(serde_json::to_value(records.remembered()).unwrap(), frozen::json(&path));
    }
}

#[test]
fn only_a_guest_that_has_answered_falls_silent() {
    for (rounds, expected) in [("nnnnn", "....."), ("gnngnnnng", "......ss."), ("gnnxnn", "......")] {
        assert_eq!(verdicts(|| guest(Some(ADDRESS)), rounds), expected, "{rounds}");
    }
}

#[test]
fn a_floating_address_is_neither_silent_nor_a_conflict() {
    assert_eq!(verdicts(|| guest(Some(ADDRESS)), "gnbooonnnobg"), "............");
}

#[test]
fn a_conflict_takes_a_second_machine_in_two_rounds() {
    assert_eq!(verdicts(|| guest(Some(ADDRESS)), "222bgbbbg"), "......cc.");
    let own = || Subject { lan: lan(), holder: Holder::Node(ADDRESS), configured: Some(ADDRESS), siblings: Vec::new() };
    assert_eq!(verdicts(own, "noonnnn"), "..c....");
}

#[test]
fn the_latest_addresses_of_a_guest_are_learnt_and_take_turns_in_broadcasts() {
    let (mut records, host) = (Records::default(), |last| Ipv4Addr::new(10, 0, 0, last));
    records.follow([guest(None)], |_| false);
    assert!(records.questions(1).is_empty());
    records.learn((1..=6).map(|last| (NIC, host(last))).chain([(STRANGER, host(7))]).collect());
    for last in [3, 4, 5, 6, 3] {
        let (to_all, to_guest): (Vec<Question>, _) =
            records.questions(1)[&lan()].iter().partition(|question| question.to.is_none());
        assert_eq!((to_all, to_guest.len()), (vec![Question { address: host(last), to: None }], 4));
    }
}

/// In rounds 10 s apart, the guest `a`nswers, is `s`ilent, is `p`aused, has `r`ebooted, or is `w`arned of.
#[test]
fn a_guest_is_excused_while_it_boots_or_is_paused_and_shortly_after() {
    for (age_s, rounds, expected) in [
        (0, "sww", "e.."),
        (0, "sssaaas", "eeeee.."),
        (580, "sss", "ee."),
        (9999, "appss", ".eee."),
        (9999, "arssaaa", ".eeeee."),
    ] {
        let mut excuses = Excuses::default();
        let verdict = |(round, seconds): (char, u64)| {
            let (id, now, age) = (RunId(1), Duration::from_secs(seconds), Duration::from_secs(age_s + seconds));
            if round == 'r' {
                excuses.on_reset(id, now);
            }
            let run = Run { id, age, is_held: round == 'p', answers: round == 'a', is_reported: round == 'w' };
            if excuses.update([run], now).is_empty() { '.' } else { 'e' }
        };
        assert_eq!(String::from_iter(rounds.chars().zip((0..).step_by(10)).map(verdict)), expected, "{rounds}");
    }
}

#[test]
fn a_mac_address_that_comes_from_outside_twice_is_a_conflict_and_is_asked_for_until_that_ends() {
    let of_guest = Outside { senders: [NIC].into(), has_own_mac: false };
    let of_bridge = Outside { senders: [].into(), has_own_mac: true };
    for (outside, instance) in [(of_guest, Some(VM1)), (of_bridge, None)] {
        let mut records = Records::default();
        let mut round = |outside: &Outside| {
            records.follow([guest(Some(ADDRESS))], |_| false);
            let replies = Replies { outside: outside.clone(), ..Replies::default() };
            records.record(&[(lan(), replies)].into(), Duration::ZERO);
            let is_broadcast = records.questions(0)[&lan()].iter().any(|question| question.to.is_none());
            (Vec::from_iter(records.mac_conflicts()), is_broadcast, records.is_settled())
        };
        assert_eq!(round(&outside), (vec![], true, false));
        assert_eq!(round(&outside), (vec![MacConflict { bridge: "br0".into(), instance }], true, true));
        assert_eq!(round(&Outside::default()), (vec![], false, true));
    }
}
