//! Table tests of node 1's guard (L1, L4, L8, L9). Events: `granted <q> <generation> <term> <master> <runs>`, `refused <q>
//! <generation> <term>`.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_rules::guard::{Effect, Event, Guard, Identity};
use ha_rules::message::{Answer, Grant};
use ha_rules::{Mutant, Now, Times};
use model::{Generation, Incarnation, NodeId};

use crate::script::{GuardTable, check, must_differ};

fn holds(table: &str) {
    check(GuardTable::new(None), table);
}

fn caught(mutant: Mutant, table: &str) {
    holds(table);
    must_differ(GuardTable::new(Some(mutant)), table, mutant);
}

/// A lease counts from the request, not from the answer.
const A_LEASE: &str = "
       0  daemon 7             | drop-address; renew 1 as 7 to all
      40  granted 1 7 5 1      | lease 1000
     100  tick                 | renew 2 as 7 to 1
     200  tick                 | renew 3 as 7 to 1
     210  granted 3 7 5 1      | lease 1200
     220  granted 2 7 5 1      |
    1199  daemon 7             | renew 4 as 7 to all
    1200  tick                 | drop-address; lease 1200
    ";

#[test]
fn a_lease_counts_from_when_it_was_asked_for() {
    caught(Mutant::RenewedByAnswering, A_LEASE);
}

#[test]
fn the_masters_schedule_shortens_an_interval_and_never_lengthens_one() {
    caught(
        Mutant::RenewsWhenTold,
        "
       0  daemon 7                 | drop-address; renew 1 as 7 to all
      10  granted 1 7 5 1 in 30    | lease 1000
      40  tick                     | renew 2 as 7 to 1
     130  granted 2 7 5 1 in 90    | lease 1040
     140  tick                     | renew 3 as 7 to 1
    ",
    );
}

const A_SHORT_LOSS: &str = "
       0  daemon 7             | drop-address; renew 1 as 7 to all
       0  run 4                | pause 4
       0  run 9 unprotected    |
      10  granted 1 7 5 1 4    | lease 1000
     100  tick                 | renew 2 as 7 to 1
     110  granted 2 7 5 1 4    | lease 1100; resume 4
     900  tick                 | renew 3 as 7 to all
    1100  tick                 | pause 4; drop-address; lease 1100; renew 4 as 7 to all
    1150  granted 3 7 5 1 4    | lease 1900
    1160  granted 4 7 5 1 4    | lease 2100; resume 4
    ";

#[test]
fn a_paused_run_resumes_only_on_a_grant_requested_after_the_pause() {
    caught(Mutant::ContinuedWithoutAsking, A_SHORT_LOSS);
}

#[test]
fn a_run_that_was_taken_over_meanwhile_is_ended() {
    holds(
        "
       0  daemon 7             | drop-address; renew 1 as 7 to all
      10  granted 1 7 5 1      | lease 1000
      20  run 4                |
      20  run 5                |
    1000  tick                 | pause 4,5; drop-address; lease 1000; renew 2 as 7 to all
    1050  granted 2 7 6 2 5    | drop-address; lease 2000; kill 4; resume 5
    1060  ended 4              |
    2000  tick                 | pause 5; drop-address; lease 2000; renew 3 as 7 to all without 6
    ",
    );
}

const REGISTERED_TOO_LATE: &str = "
       0  daemon 7             | drop-address; renew 1 as 7 to all
      10  granted 1 7 5 1      | lease 1000
     999  daemon 7             | renew 2 as 7 to all
    1000  tick                 | drop-address; lease 1000
    1001  run 4                | pause 4
    1002  run 5 unprotected    |
    1003  granted 2 7 5 1      | lease 1999
    1099  tick                 | renew 3 as 7 to 1
    1105  granted 3 7 5 1 4    | lease 2099; resume 4
    ";

#[test]
fn a_run_that_comes_after_the_lease_ended_waits_for_the_next() {
    caught(Mutant::RunSlipsIn, REGISTERED_TOO_LATE);
}

#[test]
fn a_mirrored_run_stays_paused_until_a_grant_names_it() {
    let table = "
          0  daemon 7             | drop-address; renew 1 as 7 to all
         10  granted 1 7 5 1      | lease 1000
         20  run 4 mirrored       |
       1000  tick                 | pause 4; drop-address; lease 1000; renew 2 as 7 to all
       6000  daemon 7             | renew 3 as 7 to all
    3600000  daemon 7             | renew 4 as 7 to all
    3600010  granted 4 7 6 1 4    | lease 3601000; resume 4
    ";
    caught(Mutant::KilledOnTimeout, table);
}

const PARKED: &str = "
       0  daemon 7             | drop-address; renew 1 as 7 to all
      10  granted 1 7 5 1      | lease 1000
      20  run 4                |
    1000  tick                 | pause 4; drop-address; lease 1000; renew 2 as 7 to all
    2000  daemon 7             | renew 3 as 7 to all
    4000  daemon 7             | renew 4 as 7 to all
    5999  daemon 7             | renew 5 as 7 to all
    6000  tick                 | kill 4
    6200  tick                 | renew 6 as 7 to all
    ";

#[test]
fn a_stopped_run_is_ended_when_no_lease_comes_back() {
    caught(Mutant::ContinuedOnTimeout, PARKED);
}

#[test]
fn a_run_may_lose_or_gain_protection() {
    holds(
        "
       0  daemon 7             | drop-address; renew 1 as 7 to all
       0  run 4 unprotected    |
       1  run 4                | pause 4
      50  run 4 unprotected    |
     100  tick                 | renew 2 as 7 to all
     110  granted 2 7 5 1 4    | lease 1100; resume 4
    1100  tick                 | drop-address; lease 1100; renew 3 as 7 to all
    ",
    );
}

#[test]
fn an_ended_generation_kills_its_runs_unless_the_answer_is_stale() {
    holds(
        "
       0  daemon 7             | drop-address; renew 1 as 7 to all
      10  granted 1 7 5 1      | lease 1000
      20  run 4                |
      30  run 5 unprotected    |
     100  tick                 | renew 2 as 7 to 1
     110  refused 2 6 5        |
     120  refused 2 7 4        |
     130  refused 2 7 5        | kill 4; drop-address; lease 0
     200  tick                 | renew 3 as 7 to 1
     210  refused 3 8 5        |
     220  granted 3 7 4 1 4    |
     230  daemon 8             | drop-address; renew 4 as 8 to all
     240  granted 3 7 5 1 4    |
     250  granted 4 8 5 1      | lease 1230
    ",
    );
}

#[test]
fn grants_of_deposed_masters_and_other_generations_do_not_count() {
    holds(
        "
       0  daemon 7             | drop-address; renew 1 as 7 to all
      10  granted 1 7 5 1      | lease 1000
     100  tick                 | renew 2 as 7 to 1
     110  granted 2 7 4 1      |
     120  granted 2 6 5 1      |
     130  granted 2 7 6 1      | lease 1100
     140  granted 9 7 6 1      |
    ",
    );
}

/// The master IP is dropped once per term, even while the lease stays valid.
#[test]
fn the_master_ip_is_dropped_and_reported_when_another_node_is_master() {
    holds(
        "
       0  daemon 7             | drop-address; renew 1 as 7 to all
      10  granted 1 7 5 1      | lease 1000
     100  tick                 | renew 2 as 7 to 1
     110  granted 2 7 6 2      | drop-address; lease 1100
     200  tick                 | renew 3 as 7 to 2 without 6
     210  granted 3 7 6 2      | lease 1200
     300  tick                 | renew 4 as 7 to 2 without 6
     310  granted 4 7 7 1      | lease 1300
     400  tick                 | renew 5 as 7 to 1 without 6
     410  granted 5 7 8 3      | drop-address; lease 1400
     500  tick                 | renew 6 as 7 to 3 without 8
    ",
    );
}

#[test]
fn the_master_is_searched_for_when_it_does_not_answer() {
    holds(
        "
       0  daemon 7             | drop-address; renew 1 as 7 to all
       5  not-master 1 2       | renew 2 as 7 to 2
      10  granted 2 7 5 2      | drop-address; lease 1005
      11  not-master 1 3       |
     100  tick                 | renew 3 as 7 to 2 without 5
     105  not-master 3 3       | renew 4 as 7 to 3 without 5
     106  not-master 4 2       |
     200  tick                 | renew 5 as 7 to 3 without 5
     300  tick                 | renew 6 as 7 to all without 5
     305  not-master 6 -       |
    ",
    );
}

#[test]
fn a_daemon_that_hangs_is_replaced_and_a_lease_ends_without_it() {
    holds(
        "
       0  tick                 |
    6000  tick                 | replace-daemon
    9000  tick                 |
   10000  daemon 7             | drop-address; renew 1 as 7 to all
   10001  granted 1 7 5 1      | lease 11000
   12900  tick                 | drop-address; lease 11000; renew 2 as 7 to all
   12901  granted 2 7 5 1      | lease 13900
   13000  tick                 | replace-daemon; renew 3 as 7 to 1
   13001  granted 3 7 5 1      | lease 14000
   14999  tick                 | drop-address; lease 14000; renew 4 as 7 to all
   15000  tick                 |
   15500  daemon 7             | renew 5 as 7 to all
   18500  tick                 | replace-daemon; renew 6 as 7 to all
    ",
    );
}

/// A long lease is the mark of a slow machine, which is slowest while it creates or joins a cluster.
#[test]
fn a_recorded_lease_sets_the_timeouts_until_the_first_grant() {
    caught(
        Mutant::IgnoresRecordedLease,
        "
       0  recorded 30000       |
       0  daemon none          |
   17999  tick                 |
   18000  tick                 | replace-daemon
   20000  daemon 7             | drop-address; renew 1 as 7 to all
   20001  granted 1 7 5 1      | lease 21000
   20002  recorded 30000       |
   20003  daemon 7             |
   23003  tick                 | drop-address; lease 21000; replace-daemon; renew 2 as 7 to all
    ",
    );
}

#[test]
fn outside_a_cluster_nothing_is_asked_for_and_what_is_stopped_stays() {
    holds(
        "
       0  daemon none          |
       0  run 4                |
      10  daemon 7             | drop-address; pause 4; renew 1 as 7 to all
      20  daemon none          |
   90000  daemon none          |
   90001  daemon 0             | drop-address; kill 4
    ",
    );
}

/// A crash loop, as with no space for the Raft log: each daemon sends heartbeats, then exits at its first write.
#[test]
fn a_crash_looping_daemon_loses_the_lease() {
    holds(
        "
       0  daemon begins        |
       0  daemon 7             | drop-address; renew 1 as 7 to all
       1  granted 1 7 5 1      | lease 1000
    4000  daemon 7             | drop-address; lease 1000; renew 2 as 7 to all
    6000  daemon begins        | renew 3 as 7 to all
    8900  daemon 7             | renew 4 as 7 to all
   10000  daemon begins        | renew 5 as 7 to all
   12000  daemon 7             | renew 6 as 7 to all
   14000  daemon begins        | renew 7 as 7 to all
   16000  daemon 7             | renew 8 as 7 to all
   18000  daemon begins        | renew 9 as 7 to all
   18999  daemon 7             | renew 10 as 7 to all
   19000  daemon 7             |
   20999  daemon 7             |
   21000  daemon 7             | renew 11 as 7 to all
    ",
    );
}

#[test]
fn only_the_first_daemon_that_loads_slowly_gets_time_to_settle() {
    holds(
        "
       0  daemon 7             | drop-address; renew 1 as 7 to all
   14000  daemon loading       | renew 2 as 7 to all
   15000  daemon loading       |
   20000  daemon 7             | renew 3 as 7 to all
   21000  daemon begins        | renew 4 as 7 to all
   25000  daemon loading       | renew 5 as 7 to all
   26000  daemon loading       |
   30000  daemon 7             |
   32999  daemon 7             |
   33000  daemon 7             | renew 6 as 7 to all
   48000  daemon loading       |
   49000  daemon 7             | renew 7 as 7 to all
    ",
    );
}

/// Long leases indicate slow machines.
#[test]
fn the_daemon_timeout_scales_with_the_lease() {
    let at = |s: u64| Now::ZERO + Duration::from_secs(s);
    let (inc, node, generation) = (Incarnation::default(), NodeId(1), Generation(7));
    let hangs_after = |lease_ms: u32| {
        let (mut guard, mut out) = (Guard::new(Times::default(), at(1)), Vec::new());
        guard.step(at(1), Event::Daemon(Some(Identity { inc, node, generation })), &mut out);
        let grant =
            Grant { inc, term: 5, generation, q: 1, lease_ms, master: node, runs: BTreeSet::new(), renew_in_ms: None };
        guard.step(at(1), Event::Answer { q: 1, answer: Answer::Granted(grant) }, &mut out);
        assert_eq!(guard.lease(), Duration::from_millis(lease_ms.into()));
        guard.step(at(1), Event::Daemon(Some(Identity { inc, node, generation })), &mut out);
        let replaced = |s: &u64| {
            out.clear();
            guard.step(at(1 + s), Event::Tick, &mut out);
            out.contains(&Effect::ReplaceDaemon)
        };
        (1..60).find(replaced)
    };
    assert_eq!([1300, 15_000].map(hangs_after), [Some(3), Some(9)]);
}

#[test]
fn a_silent_disk_process_is_replaced_once_and_ends_the_renewals_while_it_is_needed() {
    let identity = Identity { inc: Default::default(), node: NodeId(1), generation: Generation(1) };
    let mut guard = Guard::new(Times::default(), Now::ZERO);
    let (mut renewals, mut replacements) = (Vec::new(), Vec::new());
    for second in 0..10 {
        let (now, mut out) = (Now::from_secs(second), Vec::new());
        guard.step(now, Event::NeedsDisks(second < 9), &mut out);
        guard.step(now, if second == 1 { Event::Disks } else { Event::Tick }, &mut out);
        guard.step(now, Event::Daemon(Some(identity)), &mut out);
        renewals.extend(out.iter().filter(|it| matches!(it, Effect::Renew { .. })).map(|_| second));
        replacements.extend(out.iter().filter(|it| **it == Effect::ReplaceDisks).map(|_| second));
    }
    assert_eq!((renewals, replacements), (vec![0, 1, 2, 3, 4, 5, 9], vec![4]));
}
