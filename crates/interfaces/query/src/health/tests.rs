//! Tests of the health model. The lab's `status` tests cause each problem on real nodes.

use std::time::Duration;

use model::event::EventKind;
use model::health::ProblemChanges;
use model::testing::{DISK, INSTANCE, mirrored, rid, run};
use model::{AdminState, Command, InstanceChange, Level};
use placement::Host;
use protocol::disks::ResyncReport;
use protocol::health::{FileSystem, Protection, StorageFacts};

use super::*;

mod ceph;
mod configuration;
mod endings;
mod ft;
mod guests;
mod inspection;
mod maintenance;
mod network;
mod outcomes;
mod standby;
mod verify;

const NOW: Timestamp = Timestamp(1_000_000_000_000_000);

/// Two servers and a witness without a problem; node01 is the master, and runs vm1.
struct Fixture {
    state: State,
    survey: Survey,
    tracker: Tracker,
    clock: Duration,
}

impl Fixture {
    fn new() -> Self {
        let mut state = State { level: Level::MAX, ..mirrored("ccw", 2) };
        let up = Command::ModifyInstance { instance: INSTANCE, change: Box::new(InstanceChange::want(AdminState::Up)) };
        run(&mut state, vec![Command::Own { instance: INSTANCE, node: NodeId(1) }, up]).unwrap();
        state.availability.insert(INSTANCE, Default::default());
        let nodes = [1, 2, 3].map(NodeId);
        let storage = StorageFacts { fsync_us: Some(500), ..StorageFacts::default() };
        let facts = Box::new(NodeFacts { supported: Level::MAX, time: NOW, storage, ..NodeFacts::default() });
        let observed = Observations {
            hosts: nodes.map(|id| (id, Host::with_memory(4096))).into(),
            ages: nodes.map(|id| (id, Duration::ZERO)).into(),
            voters: nodes.into(),
            ..Observations::default()
        };
        let survey = Survey {
            by: NodeId(1),
            now: NOW,
            clock_jump_s: None,
            master: Some(NodeId(1)),
            voters: nodes.into(),
            answers: nodes.map(|id| (id, Answer::Facts { facts: facts.clone(), between: (NOW, NOW) })).into(),
            observed: Some(observed),
            changing: BTreeSet::new(),
            undecided: BTreeSet::new(),
            directories: None,
            inspection: None,
        };
        let mut it = Self { state, survey, tracker: Tracker::default(), clock: Duration::ZERO };
        it.guest(GuestState::Running);
        it
    }

    fn facts(&mut self, node: u64) -> &mut NodeFacts {
        let Some(Answer::Facts { facts, .. }) = self.survey.answers.get_mut(&NodeId(node)) else { panic!() };
        facts
    }

    fn node(&mut self, node: u64) -> &mut model::Node {
        self.state.nodes.get_mut(&NodeId(node)).unwrap()
    }

    fn vm1(&mut self) -> &mut Instance {
        self.state.instances.get_mut(&INSTANCE).unwrap()
    }

    fn guest(&mut self, state: GuestState) {
        let run = self.state.instances.get(&INSTANCE).unwrap().run.unwrap();
        self.facts(1).guests.insert(run, state);
    }

    fn add_nic(&mut self, bridge: &str) {
        let nic = serde_json::json!({"uuid": model::Uuid::max(), "mac": "aa:00:00:00:00:01", "ip": "10.0.0.10",
            "params": {"mode": "bridged", "link": bridge}});
        self.vm1().nics.push(serde_json::from_value(nic).unwrap());
    }

    fn fill(&mut self, percent: u64) {
        self.facts(2).storage.fullest =
            Some(FileSystem { path: "/a\nb".into(), used_mib: percent, free_mib: 100 - percent });
    }

    fn silence(&mut self, node: u64) -> &mut Self {
        self.survey.answers.remove(&NodeId(node));
        self.survey.observed.as_mut().unwrap().ages.remove(&NodeId(node));
        self
    }

    fn begin_rollback(&mut self) -> &mut Self {
        use model::snapshot::{Purpose, SnapshotChange, SnapshotId};
        let (id, holders) = (SnapshotId(model::Uuid::max()), [(DISK, [rid(1), rid(2)].into())].into());
        let current = self.state.instances[&INSTANCE].run.unwrap();
        let commands = vec![
            Command::Disown { instance: INSTANCE, run: current, want: Some(AdminState::Down) },
            Command::Snapshot(SnapshotChange::Begin {
                id,
                instance: INSTANCE,
                name: "one".into(),
                purpose: Purpose::User,
                job: None,
            }),
            Command::Snapshot(SnapshotChange::Taken { id, holders, frozen: false, running: false, source: None }),
            Command::Snapshot(SnapshotChange::Rollback { id }),
        ];
        run(&mut self.state, commands).unwrap();
        self
    }

    fn activate(&mut self) {
        run(&mut self.state, vec![Command::Own { instance: INSTANCE, node: NodeId(1) }]).unwrap();
    }

    fn compare(&mut self, results: &[u64]) {
        let commands = results.iter().map(|&differing| Command::Compared { disk: DISK, differing });
        run(&mut self.state, commands.collect()).unwrap();
    }

    fn outdate(&mut self) -> &mut Self {
        let mirror = self.state.instances.get_mut(&INSTANCE).unwrap().disks[0].mirror.as_mut().unwrap();
        let replica = mirror.replicas.get_mut(&rid(2)).unwrap();
        (replica.member, replica.left) = (None, mirror.ver.next());
        mirror.ver = replica.left.next();
        self
    }

    fn resync(&mut self) {
        self.facts(1)
            .storage
            .resyncs
            .insert(DISK, ResyncReport { total: 4 << 20, done: 1 << 20, rate: 1, eta_s: None });
    }

    fn report(&self) -> HealthReport {
        report(&self.state, &self.survey)
    }

    /// The codes of the problems; those of critical ones in capitals.
    fn codes(&self) -> String {
        let code = |it: Problem| if it.severity == Severity::Critical { it.code.to_uppercase() } else { it.code };
        self.report().problems.into_iter().map(code).collect::<Vec<_>>().join(" ")
    }

    /// Runs the monitor once, and advances the clocks by two seconds.
    fn tick(&mut self) -> ProblemChanges {
        let problems = self.report().problems;
        let changes = self.tracker.step(self.clock, &self.state, &problems);
        run(&mut self.state, vec![Command::RecordProblems(changes.clone())]).unwrap();
        self.clock += Duration::from_secs(2);
        self.survey.now.0 += 2_000_000;
        changes
    }

    fn record(&mut self) {
        self.tick();
        self.tick();
    }
}

#[test]
fn each_fault_has_its_problems_and_lists_agree_with_the_report() {
    use Protection::{Automatic, Degraded, Manual};
    type Case = (fn(&mut Fixture), &'static str, Protection);
    let cases: &[Case] = &[
        (|_| (), "", Automatic),
        (|it| _ = it.silence(2), "NODE_DOWN SINGLE_COPY no_automatic_failover", Degraded),
        (|it| _ = it.silence(3), "witness_away no_automatic_failover", Manual),
        (|it| it.silence(2).node(2).left = true, "node_maintenance single_copy no_automatic_failover", Degraded),
        (|it| it.node(2).maintenance = Some(BTreeSet::new()), "node_maintenance", Automatic),
        (|it| it.node(1).armed = false, "no_automatic_failover", Manual),
        (|it| _ = it.outdate(), "SINGLE_COPY", Degraded),
        (|it| it.outdate().resync(), "single_copy resync", Degraded),
        (|it| _ = it.facts(2).storage.failed.insert(DISK, "EIO".into()), "SINGLE_COPY", Degraded),
        (
            |it| _ = it.survey.observed.as_mut().unwrap().hosts.insert(NodeId(2), Host::with_memory(1)),
            "no_takeover_target",
            Manual,
        ),
        (|cluster| cluster.compare(&[4096]), "REPLICAS_DIFFER", Automatic),
        (|cluster| cluster.compare(&[4096, 0]), "", Automatic),
        (|cluster| _ = cluster.begin_rollback(), "rollback_unfinished", Automatic),
        (|cluster| cluster.begin_rollback().activate(), "", Automatic),
        (|it| it.facts(2).probes.missing_disks = Some([(DISK, "it is gone".into())].into()), "DISK_MISSING", Degraded),
        (|it| it.facts(3).probes.state_files = Some(Err("it is gone".into())), "STATE_FILES_LOST", Automatic),
        (|it| it.facts(2).probes.daemon_crashes = Some(5), "daemon_crashing", Automatic),
        (|it| it.fill(89), "", Automatic),
        (|it| it.fill(90), "disk_filling", Automatic),
        (|it| it.fill(97), "DISK_FILLING", Automatic),
        (|it| it.facts(3).storage.fsync_us = Some(200_000), "slow_fsync", Automatic),
        (|it| it.facts(3).storage.fsync_us = Some(u64::MAX), "slow_fsync", Automatic),
        (|it| it.facts(2).time.0 += 4_000_000, "", Automatic),
        (|it| it.facts(2).time.0 -= 6_000_000, "clock_skew", Automatic),
        (|fixture| fixture.survey.clock_jump_s = Some(-900), "clock_jumped", Automatic),
        (|fixture| fixture.state.watcher_paused_at = Some(NOW.plus_seconds(900)), "time_in_future", Automatic),
        (|it| it.facts(2).certificate_expiry = Some(NOW.seconds() + 31 * 86_400), "", Automatic),
        (|it| it.facts(2).certificate_expiry = Some(NOW.seconds() + 20 * 86_400), "certificate_expiring", Automatic),
        (|it| it.facts(2).certificate_expiry = Some(i64::MIN), "CERTIFICATE_EXPIRING", Automatic),
        (|it| it.facts(1).guests.clear(), "GUEST_DOWN", Automatic),
        (|it| it.guest(GuestState::Paused), "GUEST_PAUSED", Automatic),
        (|it| it.guest(GuestState::IoError), "GUEST_PAUSED", Automatic),
        (|it| it.facts(3).supported.0 += 1, "upgrade_unfinished", Automatic),
    ];
    for (index, (cause, codes, expected)) in cases.iter().enumerate() {
        let mut it = Fixture::new();
        cause(&mut it);
        let report = it.report();
        assert_eq!((it.codes().as_str(), report.instances[0].protection), (*codes, *expected), "case {index}");
        assert_eq!(report.verdict == Verdict::Ok, codes.is_empty(), "case {index}");
        assert!(!report.summary.contains('\n'), "case {index}");
        it.record();
        assert_eq!(protection(&it.state, it.state.instances.get(&INSTANCE).unwrap()), *expected, "case {index}");
        let states: Vec<_> = it.state.nodes.values().map(|node| node_state(&it.state, node)).collect();
        assert_eq!(states, Vec::from_iter(report.nodes.iter().map(|node| node.state)), "case {index}");
    }
}

#[test]
fn the_summary_says_for_how_long_restarts_are_paused() {
    let mut it = Fixture::new();
    it.state.watcher_pause = Some(NOW.plus_seconds(1));
    assert!(it.report().summary.contains(" Crashed guests are not restarted until "));
    it.record();
    assert!(!it.report().summary.contains("restarted"));
}

#[test]
fn damage_stays_a_problem_after_a_resync_from_it_until_a_comparison_shows_that_it_was_not_copied() {
    use model::damage::{DamageChange, Differences};
    let accuse = |it: &mut Fixture| {
        let (damaged, differences) = ([(rid(1), 4096)].into(), Differences::default());
        let found = DamageChange::Found { disk: DISK, damaged, repaired: BTreeSet::new(), differences };
        run(&mut it.state, vec![Command::Snapshot(model::snapshot::SnapshotChange::Damage(found))]).unwrap();
        it.compare(&[4096]);
    };
    let mut it = Fixture::new();
    accuse(&mut it);
    assert!(it.outdate().codes().contains("DISK_DAMAGED"));
    let mirror = it.vm1().disks[0].mirror.as_mut().unwrap();
    mirror.replicas.get_mut(&rid(2)).unwrap().left = model::Version { v: 1, ..mirror.ver };
    let (by, epoch, ver) = (mirror.primary.unwrap(), mirror.epoch, mirror.ver);
    let generation = it.node(2).generation;
    run(&mut it.state, vec![Command::InSync { disk: DISK, by, epoch, ver, replica: rid(2), generation }]).unwrap();
    assert!(it.codes().contains("DISK_DAMAGED"));
    let (by, id) = (it.state.live(NodeId(2)).unwrap(), it.state.damage.findings[&DISK].reserved_cut(rid(2)));
    let report =
        model::snapshot::CutReport { by, disk: DISK, replica: rid(2), id, what: model::snapshot::CutEvent::Held };
    run(&mut it.state, vec![Command::ReportCut(report)]).unwrap();
    let problems = it.report().problems;
    assert_eq!(problems.iter().filter(|problem| problem.advice.contains("--snapshot before-resync-1-")).count(), 2);
    accuse(&mut it);
    assert_eq!(it.codes(), "REPLICAS_DIFFER");
}

#[test]
fn a_snapshot_that_a_working_replica_lacks_is_a_problem_until_it_is_fetched() {
    use model::snapshot::{CutEvent, CutReport, SnapshotId};
    let mut it = Fixture::new();
    it.begin_rollback().activate();
    let report = |it: &mut Fixture, what| {
        let (by, id) = (it.state.live(NodeId(2)).unwrap(), SnapshotId(model::Uuid::max()));
        run(&mut it.state, vec![Command::ReportCut(CutReport { by, disk: DISK, replica: rid(2), id, what })]).unwrap();
    };
    report(&mut it, CutEvent::Lost("no space".into()));
    assert_eq!(it.codes(), "snapshot_copy_missing");
    assert_eq!(it.report().problems[0].text, "vm1 has no copy of its snapshot one on node02.");
    report(&mut it, CutEvent::Held);
    assert_eq!(it.codes(), "");
}

#[test]
fn a_resync_that_waits_for_room_for_its_snapshot_is_explained() {
    use model::snapshot::{CutEvent, CutReport};
    for (what, count, advice) in
        [(CutEvent::Lost("no space".into()), 1, "no space. Free"), (CutEvent::Held, 32, "cardume snapshot remove")]
    {
        let mut it = Fixture::new();
        it.compare(&[4096]);
        it.outdate();
        let mirror = it.vm1().disks[0].mirror.as_mut().unwrap();
        mirror.replicas.get_mut(&rid(2)).unwrap().left = model::Version { v: 1, ..mirror.ver };
        let is_advised = |it: &mut Fixture| it.report().problems.iter().any(|problem| problem.advice.contains(advice));
        for _ in 0..count {
            assert!(!is_advised(&mut it));
            let (by, id) = (it.state.live(NodeId(2)).unwrap(), it.state.damage.findings[&DISK].reserved_cut(rid(2)));
            let report = CutReport { by, disk: DISK, replica: rid(2), id, what: what.clone() };
            run(&mut it.state, vec![Command::ReportCut(report)]).unwrap();
            // After another comparison, the replica needs a new snapshot.
            it.vm1().disks[0].mirror.as_mut().unwrap().compared.as_mut().unwrap().at.0 += 1;
        }
        assert!(is_advised(&mut it));
    }
}

#[test]
fn a_restarting_daemon_and_a_guest_that_a_job_restarts_are_no_problems() {
    let mut it = Fixture::new();
    it.facts(1).guests.clear();
    it.survey.changing.insert("vm1".into());
    assert_eq!(it.report().verdict, Verdict::Ok);
    it.survey.answers.remove(&NodeId(2));
    assert_eq!(it.report().verdict, Verdict::Unknown);
}

#[test]
fn a_lease_that_only_an_earlier_master_may_have_granted_is_no_sign_of_life() {
    let mut it = Fixture::new();
    it.survey.answers.remove(&NodeId(2));
    assert_eq!(it.report().nodes[1].state, NodeState::Up);
    it.survey.observed.as_mut().unwrap().unheard.insert(NodeId(2));
    assert_eq!(it.report().nodes[1].state, NodeState::Unreachable);
}

#[test]
fn a_service_whose_running_backends_all_have_weight_0_is_a_problem() {
    for (weight, codes) in [(1, ""), (0, "backend_down")] {
        let mut it = Fixture::new();
        it.add_nic("br0");
        let service = serde_json::json!({"address": "10.0.0.80:80", "udp": false, "backends": {"instance": INSTANCE},
            "backend_port": 80, "weights": {(INSTANCE.to_string()): weight}, "sticky": false, "check": "auto"});
        it.state.services.insert("www".into(), serde_json::from_value(service).unwrap());
        assert_eq!(it.codes(), codes);
    }
}

#[test]
fn a_guest_that_a_job_keeps_down_for_long_is_reported() {
    let mut it = Fixture::new();
    it.facts(1).guests.clear();
    let ops = vec![(serde_json::json!({"OP_ID": "OP_SNAPSHOT_ROLLBACK"}), String::new())];
    let (new, job) = (model::NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() }, model::JobId(1));
    let begin = Command::RecordJob { job, changes: vec![model::JobChange::Running { op: 0 }] };
    run(&mut it.state, vec![Command::SubmitJob(new), begin]).unwrap();
    it.survey.changing.insert("vm1".into());
    it.survey.observed.as_mut().unwrap().guest_holders.insert("vm1".into(), job);
    for (seconds, codes) in [(5, ""), (25, "GUEST_DOWN")] {
        it.state.jobs.get_mut(&job).unwrap().ops[0].exec = Some(Timestamp(NOW.0 - seconds * 1_000_000));
        assert_eq!(it.codes(), codes);
    }
}

#[test]
fn a_guest_that_was_started_paused_is_shown_so_and_is_no_problem() {
    let mut it = Fixture::new();
    it.state.availability.remove(&INSTANCE);
    it.guest(GuestState::Paused);
    assert_eq!((it.report().verdict, it.report().instances[0].state), (Verdict::Ok, GuestState::Paused));
}

#[test]
fn a_master_without_a_majority_says_so_and_never_records_it() {
    let mut it = Fixture::new();
    it.silence(2).silence(3).record();
    assert!(it.codes().starts_with("NO_QUORUM NODE_DOWN"));
    assert_eq!(it.report().master, None);
    assert!(it.state.problems.values().all(|problem| problem.code != "no_quorum"));
}

#[test]
fn a_problem_is_recorded_once_if_it_lasts_and_keeps_its_beginning() {
    let mut it = Fixture::new();
    let start = it.state.events.last_seq();
    for percent in [95, 50] {
        it.fill(percent);
        assert_eq!(it.tick(), ProblemChanges::default());
    }
    let begun = it.survey.now;
    for percent in [90, 89, 97, 96, 87] {
        it.fill(percent);
        it.record();
        // A new master starts without memory.
        it.tracker = Tracker::default();
    }
    let event = |event: &model::event::Event| match &event.what {
        EventKind::ProblemBegan(problem) => (Some(problem.severity), problem.since),
        EventKind::ProblemEnded(problem) => (None, problem.since),
        other => panic!("{other:?}"),
    };
    let events: Vec<_> = it.state.events.after(start).map(event).collect();
    assert_eq!(events, [(Some(Severity::Warning), begun), (Some(Severity::Critical), begun), (None, begun)]);
}

#[test]
fn a_death_is_recorded_at_once_and_ends_no_problem_of_that_node() {
    let mut it = Fixture::new();
    it.fill(91);
    it.record();
    it.silence(2).node(2).dead = true;
    assert_eq!(it.tick().begun.len(), 3);
    it.record();
    assert_eq!(it.codes(), "NODE_DOWN SINGLE_COPY disk_filling no_automatic_failover");
}

#[test]
fn a_lost_copy_is_critical_until_its_resync_is_complete() {
    let mut it = Fixture::new();
    it.outdate().record();
    it.resync();
    assert_eq!(it.codes(), "SINGLE_COPY resync");
    assert_eq!(it.report().problems[1].text, "vm1 is being resynchronised to node02: 25 % of 4M.");
}

#[test]
fn nobody_is_told_to_wait_for_the_resync_of_a_stopped_instance() {
    let mut it = Fixture::new();
    let instance = it.outdate().state.instances.get_mut(&INSTANCE).unwrap();
    (instance.want, instance.owner, instance.run) = (model::AdminState::Down, None, None);
    instance.disks[0].mirror.as_mut().unwrap().primary = None;
    let advice = |it: &Fixture| it.report().problems.remove(0).advice;
    assert!(advice(&it).contains("A job resynchronises it"));
    it.state.instances.get_mut(&INSTANCE).unwrap().want = model::AdminState::Offline;
    assert!(advice(&it).contains("Run 'cardume instance activate-disks --wait-for-sync vm1'"));
    it.state.instances.get_mut(&INSTANCE).unwrap().primary = NodeId(2);
    assert!(advice(&it).contains("Run 'cardume instance failover vm1', then"));
}

#[test]
fn the_manual_lists_every_code() {
    let page = include_str!("../../../../../docs/reference/problems.md");
    let listed: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert_eq!(listed, Vec::from_iter(Code::ALL.iter().map(|code| code.as_str())));
}
