//! Which outages and events follow from commands and from the nodes' reports. Times are in milliseconds.

use crate::apply::testing::{INSTANCE, mirrored, proposal};
use crate::availability::Cause::*;
use crate::availability::{Availability, Cause, MAX_OUTAGES, Observation, Observations, RunChange, Total};
use crate::event::{EventKind, InstanceEvent};
use crate::health::{ObjectKind, Problem, ProblemChanges, Severity};
use crate::{
    AdminState, Command, Evidence, HistoryEvent, InstanceChange, Level, NodeId, Proposal, RunId, State, Timestamp, Uuid,
};

/// The nodes' monotonic clocks have another origin than the master's wall clock.
const CLOCK_OFFSET_US: u64 = 777_000_000;
const MIGRATION: Uuid = Uuid::from_u128(0x99);

struct Cluster(State);

impl Cluster {
    fn new() -> Self {
        Self::raised_to(Level::MAX)
    }

    /// The instance runs on node02 when a cluster of the first release reaches `level`, at time 0.
    fn raised_to(level: Level) -> Self {
        let State { availability, events, .. } = State::default();
        let mut cluster = Self(State { level: Level::FIRST, availability, events, ..mirrored("ccw", 2) });
        cluster.at(0, [own(2)]);
        assert!(cluster.0.availability.is_empty() && cluster.0.events.is_empty());
        cluster.at(0, [Command::SetLevel { level, stamped: (1..=3).map(NodeId).collect() }]);
        cluster
    }

    fn at(&mut self, ms: u64, commands: impl Into<Vec<Command>>) {
        self.0.apply(&Proposal { at: Timestamp(ms * 1000), ..proposal(&self.0, commands.into()) }).unwrap();
    }

    fn run(&self) -> RunId {
        self.0.instances[&INSTANCE].run.unwrap()
    }

    fn report(&mut self, ms: u64, node: u64, run: RunId, seen: &[(u64, RunChange)]) {
        let clock = |ms| ms * 1000 + CLOCK_OFFSET_US;
        let seen = seen.iter().map(|&(ms, what)| Observation { run, clock_us: clock(ms), what }).collect();
        let by = self.0.live(NodeId(node)).unwrap();
        self.at(ms, [Command::Observe(Observations { by, clock_us: clock(ms), seen, failed_by: None })]);
    }

    /// The owner reports a change a little later.
    fn see(&mut self, ms: u64, what: RunChange) {
        self.report(ms + 7, self.0.instances[&INSTANCE].primary.0, self.run(), &[(ms, what)]);
    }

    fn disown(&self, want: Option<AdminState>) -> Command {
        Command::Disown { instance: INSTANCE, run: self.run(), want }
    }

    fn dead(&self, evidence: Evidence) -> Command {
        Command::NodeDead { node: NodeId(2), generation: self.0.nodes[&NodeId(2)].generation, evidence }
    }

    fn crashed(&self) -> Command {
        let (name, how, decision) = Default::default();
        let (node, run) = (NodeId(2), self.run());
        Command::Note(Box::new(HistoryEvent::Crashed {
            instance: INSTANCE,
            name,
            node,
            run,
            how,
            decision,
            gave_up: false,
        }))
    }

    fn record(&self) -> &Availability {
        &self.0.availability[&INSTANCE]
    }

    fn outages(&self) -> Vec<(Cause, u64, Option<u64>)> {
        self.record().outages.iter().map(|it| (it.cause, it.start.0 / 1000, it.end.map(|end| end.0 / 1000))).collect()
    }

    fn events(&self) -> Vec<InstanceEvent> {
        let change = |what: &EventKind| match what {
            EventKind::Instance { change, .. } => Some(change.clone()),
            _ => None,
        };
        self.0.events.after(0).filter_map(|event| change(&event.what)).collect()
    }
}

fn own(node: u64) -> Command {
    Command::Own { instance: INSTANCE, node: NodeId(node) }
}

fn want(state: AdminState) -> Command {
    Command::ModifyInstance { instance: INSTANCE, change: Box::new(InstanceChange::want(state)) }
}

fn silent(silent_ms: u64, of_older_master: bool) -> Evidence {
    Evidence::LeaseEnded { silent_ms, wait_ms: 1500, of_older_master, voters: Vec::new() }
}

fn prepare() -> Command {
    Command::Prepare { instance: INSTANCE, migration: MIGRATION, to: NodeId(1) }
}

#[test]
fn a_takeover_counts_from_when_the_node_was_last_heard() {
    let mut cluster = Cluster::new();
    let takeover = Command::Takeover { instance: INSTANCE, to: NodeId(1), reason: String::new() };
    cluster.at(5000, [cluster.dead(silent(1600, false)), takeover]);
    cluster.see(5100, RunChange::Running);
    assert!(cluster.record().awaits_answer(cluster.run()));
    cluster.see(9000, RunChange::Answered);
    cluster.see(9500, RunChange::Answered);
    assert_eq!(cluster.outages(), [(NodeFailure, 3400, Some(5100))]);
    let outage = cluster.record().outages[0];
    assert_eq!((outage.node, outage.to, outage.start_unknown), (NodeId(2), Some(NodeId(1)), false));
    let takeover = outage.takeover.unwrap();
    assert_eq!((takeover.ran, takeover.answered), (outage.end, Some(Timestamp(9_000_000))));
    assert_eq!(cluster.events(), [InstanceEvent::Started, InstanceEvent::Answered { after_ms: 3900 }]);
}

#[test]
fn a_failure_that_no_lease_has_timed_has_an_unknown_start() {
    let (text, advice) = Default::default();
    let (severity, kind, since) = (Severity::Critical, ObjectKind::Node, Timestamp(2_000_000));
    let problem = Problem { code: "node_down".into(), severity, kind, name: "node02".into(), since, text, advice };
    let missed = Command::RecordProblems(ProblemChanges { begun: vec![problem], ended: Vec::new() });
    let cluster = Cluster::new();
    for (commands, cause, start) in [
        (vec![missed, cluster.dead(Evidence::AssertedOff)], NodeFailure, 2000),
        (vec![cluster.dead(silent(120_000, true))], NodeFailure, 80_000),
        (vec![super::join(2, "rebooted", 2, &[]), cluster.crashed()], NodeFailure, 200_000),
        (vec![cluster.crashed()], Crash, 200_000),
    ] {
        let mut cluster = Cluster::new();
        cluster.at(200_000, commands);
        assert_eq!(cluster.outages(), [(cause, start, None)]);
        assert!(cluster.record().outages[0].start_unknown);
    }
}

#[test]
fn a_node_that_is_back_tells_by_when_it_had_failed() {
    let mut cluster = Cluster::new();
    cluster.at(9000, [super::join(2, "rebooted", 2, &[]), own(2)]);
    cluster.see(9100, RunChange::Running);
    for (node, ms, start) in [(1, 1000, 9000), (2, 9050, 9000), (2, 4000, 4000)] {
        let (by, failed_by) = (cluster.0.live(NodeId(node)).unwrap(), Some(Timestamp(ms * 1000)));
        cluster.at(9200, [Command::Observe(Observations { by, clock_us: 0, seen: Vec::new(), failed_by })]);
        assert_eq!(cluster.outages(), [(NodeFailure, start, Some(9100))]);
    }
}

#[test]
fn a_stop_lasts_until_the_guest_runs_and_not_until_it_is_owned() {
    let mut cluster = Cluster::new();
    cluster.at(100, [cluster.disown(Some(AdminState::Down))]);
    // An OS script works on the disks.
    cluster.at(200, [own(2)]);
    cluster.at(300, [cluster.disown(None)]);
    cluster.at(400, [want(AdminState::Up), own(2)]);
    cluster.see(500, RunChange::Running);
    cluster.at(600, [cluster.disown(None), own(1)]);
    cluster.see(700, RunChange::Running);
    let note = HistoryEvent::ShutDown { instance: INSTANCE, name: String::new(), node: NodeId(1) };
    cluster.at(800, [cluster.disown(None), Command::Note(Box::new(note))]);
    assert_eq!(cluster.outages(), [(Stop, 100, Some(500)), (Failover, 600, Some(700)), (NodeShutdown, 800, None)]);
    cluster.at(900, [Command::RemoveInstance { instance: INSTANCE }]);
    assert!(cluster.0.availability.is_empty());
    use InstanceEvent::{Removed, Started, Stopped};
    assert_eq!(cluster.events(), [Stopped, Started, Stopped, Started, Stopped, Removed]);
}

#[test]
fn a_crash_counts_from_the_exit_until_the_instance_is_marked_down() {
    let mut cluster = Cluster::new();
    cluster.see(100, RunChange::Exited);
    cluster.at(900, [cluster.crashed(), cluster.disown(None)]);
    cluster.at(2000, [want(AdminState::Down)]);
    assert_eq!(cluster.outages(), [(Crash, 100, Some(2000)), (Stop, 2000, None)]);
}

#[test]
fn a_crash_counts_from_the_exit_although_the_watcher_records_it_first() {
    // Below level 9, the result has to be that of 0.8.0, whose entries are replayed.
    for (level, is_restarted, start) in [(9, false, 100), (9, true, 100), (8, false, 110), (8, true, 110)] {
        let mut cluster = Cluster::raised_to(Level(level));
        let run = cluster.run();
        cluster.at(110, [cluster.crashed()]);
        if is_restarted {
            cluster.at(120, [cluster.disown(None), own(1)]);
            cluster.see(130, RunChange::Running);
        }
        cluster.report(200, 2, run, &[(100, RunChange::Exited)]);
        assert_eq!(cluster.outages(), [(Crash, start, is_restarted.then_some(130))]);
        assert_eq!(cluster.record().outages[0].start_unknown, level < 9);
    }
}

#[test]
fn a_migration_pauses_from_the_stop_on_the_source_to_the_start_on_the_target() {
    for source_reports_first in [false, true] {
        let mut cluster = Cluster::new();
        let (source, sent) = (cluster.run(), [(1000, RunChange::Sent { paused_ms: Some(20) })]);
        cluster.at(100, [prepare()]);
        if source_reports_first {
            cluster.report(1005, 2, source, &sent);
        }
        cluster.at(1010, [Command::Handover { migration: MIGRATION }]);
        cluster.see(1015, RunChange::Running);
        assert_eq!(cluster.record().outages[0].start_unknown, !source_reports_first);
        cluster.report(1100, 2, source, &sent);
        assert_eq!(cluster.outages(), [(Migration, 980, Some(1015))]);
        assert!(!cluster.record().outages[0].start_unknown);
        assert_eq!(cluster.events(), []);
    }
}

#[test]
fn repeated_reports_and_those_of_other_nodes_or_runs_count_nothing() {
    let mut cluster = Cluster::new();
    let pause = [(100, RunChange::LeaseLost), (400, RunChange::Running)];
    cluster.report(500, 3, cluster.run(), &pause);
    cluster.report(500, 2, RunId(77), &pause);
    assert_eq!(cluster.outages(), []);
    cluster.report(500, 2, cluster.run(), &pause);
    cluster.report(900, 2, cluster.run(), &pause);
    // A daemon reports its guests when it starts.
    cluster.see(1000, RunChange::Running);
    assert_eq!(cluster.outages(), [(LeaseLost, 100, Some(400))]);
    assert_eq!(cluster.events(), [InstanceEvent::Paused(LeaseLost), InstanceEvent::Resumed { after_ms: 300 }]);
}

#[test]
fn outages_do_not_overlap_when_the_clock_goes_back() {
    let mut cluster = Cluster::new();
    cluster.see(1000, RunChange::IoError);
    cluster.see(2000, RunChange::Running);
    cluster.at(500, [cluster.disown(None), own(2)]);
    cluster.see(600, RunChange::Running);
    assert_eq!(cluster.outages(), [(IoError, 1000, Some(2000)), (Stop, 2000, Some(2000))]);
}

#[test]
fn outages_keep_their_lengths_after_one_in_the_future_from_level_10() {
    const DAY: u64 = 86_400_000;
    for (level, lengths) in [(Level::MIN, [100, 0, 0, 9]), (Level::SHIFTED_OUTAGES, [100, 5000, 70, 9])] {
        let mut cluster = Cluster::raised_to(level);
        cluster.at(100 * DAY, [cluster.disown(None), own(2)]);
        cluster.see(100 * DAY + 100, RunChange::Running);
        cluster.at(DAY, [cluster.disown(None), own(2)]);
        cluster.see(DAY + 5000, RunChange::Running);
        cluster.report(
            2 * DAY + 90,
            2,
            cluster.run(),
            &[(2 * DAY, RunChange::IoError), (2 * DAY + 70, RunChange::Running)],
        );
        cluster.see(101 * DAY, RunChange::IoError);
        cluster.see(101 * DAY + 9, RunChange::Running);
        let outages = cluster.outages();
        assert_eq!(Vec::from_iter(outages.iter().map(|(_, start, end)| end.unwrap() - start)), lengths);
        assert_eq!((outages[3].1, cluster.record().lead_us), (101 * DAY, None));
    }
}

#[test]
fn old_outages_remain_as_totals() {
    let mut cluster = Cluster::new();
    for second in 1..=MAX_OUTAGES as u64 + 3 {
        cluster.see(second * 1000, RunChange::IoError);
        cluster.see(second * 1000 + 10, RunChange::Running);
    }
    let record = cluster.record();
    assert_eq!((record.outages.len(), record.listed_since), (MAX_OUTAGES, Timestamp(3_010_000)));
    assert_eq!(record.earlier[&IoError], Total { count: 3, micros: 30_000, at_least: false });
}
