//! Guests that sleep or are out of reach, and servers that could not start one.

use placement::TrialOutcome;
use protocol::health::{Inodes, StartTrial};

use super::*;

#[test]
fn a_sleeping_guest_is_named_with_the_command_that_wakes_it() {
    let mut it = Fixture::new();
    let run = it.vm1().run.unwrap();
    it.guest(GuestState::Paused);
    it.facts(1).probes.asleep.insert(run);
    // Even if it was never seen running.
    it.state.availability = Default::default();
    let [problem] = &it.report().problems[..] else { panic!("{}", it.codes()) };
    assert!(problem.text.contains("sleep") && problem.advice.contains("'cardume instance startup vm1'"));
}

#[test]
fn a_guest_that_cannot_be_examined_is_neither_running_nor_down() {
    let mut it = Fixture::new();
    let run = it.vm1().run.unwrap();
    it.guest(GuestState::Unknown);
    it.facts(1).probes.unmanaged.insert(run, "no socket".into());
    assert_eq!((it.codes().as_str(), it.report().instances[0].state), ("GUEST_UNMANAGED", GuestState::Unknown));
    it.record();
    assert!(it.silence(1).codes().contains("GUEST_UNMANAGED"));
}

#[test]
fn only_a_trial_that_has_failed_is_a_problem() {
    for (outcome, log_failure, codes) in [
        (TrialOutcome::Passed, None, ""),
        (TrialOutcome::Unknown, None, ""),
        (TrialOutcome::Passed, Some("full".to_owned()), "logs_failing"),
        (TrialOutcome::Failed("no tap".into()), None, "start_failing"),
    ] {
        let mut it = Fixture::new();
        it.facts(2).probes.start_trial =
            Some(StartTrial { hypervisors: [("kvm".into(), outcome)].into(), log_failure });
        assert_eq!(it.codes(), codes);
        it.record();
        // A restarted daemon has no result yet.
        it.facts(2).probes.start_trial = None;
        assert_eq!(it.codes(), codes);
    }
}

#[test]
fn the_scarcer_of_space_and_inodes_is_named() {
    for (space, inodes, codes, words) in
        [(19, 89, "", "No problems"), (19, 90, "disk_filling", "inodes"), (98, 91, "DISK_FILLING", "98 % full")]
    {
        let mut it = Fixture::new();
        it.fill(space);
        it.facts(2).storage.inodes = Some(Inodes { path: "/a".into(), used: inodes, free: 100 - inodes });
        assert_eq!(it.codes(), codes);
        assert!(it.report().summary.contains(words), "{}", it.report().summary);
    }
}
