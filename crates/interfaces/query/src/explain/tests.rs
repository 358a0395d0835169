//! Tests of the explanations.

use model::{
    Applied, Command, DiskId, Evidence, ForkPoint, Generation, HistoryEvent, Incarnation, InstanceId, NodeChange,
    NodeId, Proposal, RunId, State, Timestamp, Uuid,
};
use protocol::wire::Why;

use super::*;
use crate::list::{self, testing};

/// A cluster in which node01 is the master, node02 owns vm5 (mirrored on both), and node03 is a witness. All are armed,
/// and the clock starts at vm5's creation.
struct Fixture {
    state: State,
    at: u64,
    observed: Observations,
}

impl Fixture {
    fn new() -> Self {
        let mut state = testing::cluster();
        state.history = Default::default();
        state.nodes.get_mut(&NodeId(3)).unwrap().vm_capable = false;
        let mut fixture = Self { state, at: testing::CREATED_AT.0, observed: Observations::default() };
        let id = fixture.id("vm5");
        let change = Box::new(model::InstanceChange::want(model::AdminState::Up));
        fixture.run(Command::Own { instance: id, node: NodeId(2) });
        fixture.run(Command::ModifyInstance { instance: id, change });
        fixture.state.history = Default::default();
        let hosts = [(1, 700), (2, 300)].map(|(node, mib)| (NodeId(node), Host::with_memory(mib)));
        let live = testing::live(&fixture.state).facts.into_iter().filter_map(|(id, asked)| match asked {
            list::Asked::Answer(facts) => Some((id, facts)),
            _ => None,
        });
        fixture.observed = Observations {
            facts: live.collect(),
            hosts: hosts.into(),
            ages: [1, 2, 3].map(|node| (NodeId(node), Duration::from_millis(120))).into(),
            voters: [1, 2, 3].map(NodeId).into(),
            ..Observations::default()
        };
        fixture
    }

    fn id(&self, name: &str) -> InstanceId {
        self.state.instance_by_name(name).unwrap().id
    }

    fn disk(&self) -> DiskId {
        self.state.instance_by_name("vm5").unwrap().disks[0].id
    }

    /// Applies a command and advances the clock.
    fn run(&mut self, command: Command) -> Applied {
        let master_term = Some(self.state.master_term.map_or(0, |it| it.term));
        let incarnation = self.state.incarnation;
        let proposal = Proposal { incarnation, master_term, at: Timestamp(self.at), commands: vec![command] };
        self.at += 250_000;
        self.state.apply(&proposal).unwrap().remove(0)
    }

    fn note(&mut self, what: HistoryEvent) {
        self.run(Command::Note(Box::new(what)));
    }

    fn die(&mut self, node: u64) {
        let generation = self.state.nodes[&NodeId(node)].generation;
        let voters = vec![NodeId(1), NodeId(3)];
        let evidence = Evidence::LeaseEnded { silent_ms: 1470, wait_ms: 1451, of_older_master: false, voters };
        self.run(Command::NodeDead { node: NodeId(node), generation, evidence });
    }

    fn take_over(&mut self, to: u64) -> RunId {
        let reason = "node01 has in-sync replicas and 700 MiB free".into();
        match self.run(Command::Takeover { instance: self.id("vm5"), to: NodeId(to), reason }) {
            Applied::Run(run) => run,
            other => panic!("{other:?}"),
        }
    }

    /// Outdates vm5's replica on `node`.
    fn outdate(&mut self, node: u64) {
        let mirror = self.state.instance_by_name("vm5").unwrap().disks[0].mirror.as_ref().unwrap();
        let (by, epoch, ver) = (mirror.primary.unwrap(), mirror.epoch, mirror.ver);
        let replicas = vec![mirror.replica_on(NodeId(node)).unwrap().0];
        self.run(Command::Outdate { disk: self.disk(), by, epoch, ver, replicas });
    }

    fn why(&self, name: &str) -> Why {
        why(&self.state, &self.observed, name).unwrap()
    }

    fn texts(&self, name: &str) -> Vec<String> {
        self.why(name).events.into_iter().map(|event| event.text).collect()
    }
}

#[test]
fn a_failed_member_is_named_and_so_is_the_cure_if_it_was_the_last() {
    let mut fixture = Fixture::new();
    fixture.state.level = model::Level::FAILED_MEMBERS;
    fixture.observed.failed.insert((fixture.disk(), NodeId(2)), "EIO".into());
    let now = fixture.why("vm5").now.join(" ");
    assert!(now.contains("; the replica on node02 has failed (EIO).") && !now.contains("no usable copy"), "{now}");

    let assert_cure = |fixture: &Fixture| {
        let now = fixture.why("vm5").now.join(" ");
        assert!(now.contains("It has no usable copy of disk/0: the replica on node02 has failed (EIO)."), "{now}");
        assert!(now.contains("'cardume instance failover --ignore-consistency -n node01 vm5' loses all"), "{now}");
    };
    fixture.outdate(1);
    assert_cure(&fixture);
    let vm5 = fixture.state.instance_by_name("vm5").unwrap();
    let disown = Command::Disown { instance: vm5.id, run: vm5.run.unwrap(), want: None };
    fixture.run(disown);
    assert_cure(&fixture);
}

#[test]
fn a_takeover_is_reported_with_its_evidence() {
    let mut fixture = Fixture::new();
    fixture.die(2);
    let run = fixture.take_over(1);
    let (instance, name) = (fixture.id("vm5"), "vm5".to_owned());
    fixture.note(HistoryEvent::Started { instance, name, node: NodeId(1), run });
    fixture.run(Command::JoinNode { node: NodeId(2), boot: "boot2".into(), previous: Generation(2), runs: vec![] });
    let texts = [
        "node02 was declared dead: its lease was not renewed for 1.47 s (the limit is 1.45 s), confirmed by node01 and \
         node03."
            .to_owned(),
        "vm5 was taken over from node02 by node01: node01 has in-sync replicas and 700 MiB free.".to_owned(),
        "vm5 runs on node01, 0.25 s after it was taken over.".to_owned(),
        "node02 rejoined the cluster, after killing any guests left from before.".to_owned(),
    ];
    assert_eq!(fixture.texts("vm5"), texts);
    assert_eq!(fixture.texts("node02"), [0, 1, 3].map(|index| texts[index].clone()));
    assert_eq!(fixture.texts("node01"), texts[1..3]);
    assert_eq!(fixture.texts("vm1"), Vec::<String>::new(), "it has nothing to do with node02");
    let vm5 = fixture.id("vm5");
    fixture.state.instances.get_mut(&vm5).unwrap().ctime = Timestamp(fixture.at);
    assert_eq!(fixture.texts("vm5"), texts[1..3], "events from before its creation are omitted");
    let why = fixture.why("vm5");
    assert_eq!((why.kind.as_str(), why.name.as_str()), ("instance", "vm5"));
    assert_eq!(why.events[0].at, why.events[0].record.at);
    assert_eq!(fixture.why("node02").kind, "node");
}

/// Each row: an event and its description.
#[test]
fn every_event_has_a_description() {
    let fixture = Fixture::new();
    let (instance, name) = (fixture.id("vm5"), || "vm5".to_owned());
    let (one, two, run) = (NodeId(1), NodeId(2), RunId(7));
    let dead = |evidence| HistoryEvent::NodeDead { node: two, generation: Generation(2), evidence };
    let rows = [
        (HistoryEvent::NewMaster { node: two }, "node02 became master."),
        (
            dead(Evidence::LeaseEnded { silent_ms: 2000, wait_ms: 1451, of_older_master: true, voters: vec![] }),
            "node02 was declared dead: its lease was not renewed for 2.00 s (the limit is 1.45 s, counted from the \
             last lease that the previous master may have granted).",
        ),
        (
            dead(Evidence::NewBoot { boot: "b7".into() }),
            "node02 was declared dead: its machine has rebooted (boot b7).",
        ),
        (dead(Evidence::AssertedOff), "node02 was declared dead: an operator asserted that it is off."),
        (
            HistoryEvent::NodeJoined { node: two, generation: Generation(9), was_dead: false },
            "node02 joined the cluster.",
        ),
        (HistoryEvent::Armed { node: two, armed: true }, "Automatic failover is on for node02."),
        (HistoryEvent::Armed { node: two, armed: false }, "Automatic failover is off for node02."),
        (
            HistoryEvent::TakenOver { instance, name: name(), from: two, to: two, run, reason: "no loss".into() },
            "vm5 was reassigned to node02 after that node rejoined: no loss.",
        ),
        (
            HistoryEvent::NotTakenOver { instance, name: name(), reason: "no other node has a replica".into() },
            "vm5 was not taken over: no other node has a replica.",
        ),
        (HistoryEvent::Started { instance, name: name(), node: one, run }, "vm5 runs on node01."),
        (
            HistoryEvent::NotStarted { instance, name: name(), node: one, run, reason: "no memory".into() },
            "vm5 could not be started on node01: no memory.",
        ),
        (
            HistoryEvent::Crashed {
                instance,
                name: name(),
                node: two,
                run,
                how: "its hypervisor was killed by signal 9".into(),
                decision: "it is started again on node node02.".into(),
                gave_up: false,
            },
            "vm5 stopped unexpectedly on node02: its hypervisor was killed by signal 9. It is started again on \
             node node02.",
        ),
        (
            HistoryEvent::Moved { instance, name: name(), from: two, to: one, live: true },
            "vm5 was live-migrated from node02 to node01.",
        ),
        (
            HistoryEvent::Moved { instance, name: name(), from: two, to: one, live: false },
            "vm5 was moved to node01 by a job; it was on node02 before.",
        ),
        (
            HistoryEvent::Forced { instance, name: name(), from: Some(two), to: one },
            "An operator force-promoted the replicas of vm5 on node01, replacing node02. Writes that reached only \
             other replicas are missing; those replicas were preserved.",
        ),
        (
            HistoryEvent::Forced { instance, name: name(), from: None, to: one },
            "An operator force-promoted the replicas of vm5 on node01. Writes that reached only other replicas are \
             missing; those replicas were preserved.",
        ),
        (
            HistoryEvent::Outdated { instance, name: name(), index: 0, nodes: vec![one] },
            "disk/0 of vm5 became degraded: its replica on node01 fell out of sync.",
        ),
        (
            HistoryEvent::ReplicaRepaired { instance, name: name(), index: 0, node: one, bytes: 4096, kept: None },
            "4 KiB of disk 0 of vm5 were unreadable or damaged on node01, and were repaired from another replica. \
             Check the drives of node01.",
        ),
        (
            HistoryEvent::InSync { instance, name: name(), index: 0, node: one },
            "The replica of disk/0 of vm5 on node01 is in sync again.",
        ),
        (
            HistoryEvent::ForcedRecovery { node: one, off: vec![two, NodeId(3)] },
            "An operator made node01 the master alone, without a majority ('cardume cluster master-failover --no-voting'), and \
             asserted that node02 and node03 are off.",
        ),
    ];
    for (what, text) in rows {
        let mut fixture = Fixture::new();
        fixture.note(what.clone());
        assert_eq!(fixture.texts("vm5"), [text], "{what:?}");
    }
}

#[test]
fn a_restart_is_reported_with_its_latency() {
    let mut fixture = Fixture::new();
    let (instance, name) = (fixture.id("vm5"), || "vm5".to_owned());
    let (node, run) = (NodeId(2), RunId(7));
    let (how, decision) = ("it was killed".into(), "It is started again.".into());
    fixture.note(HistoryEvent::Crashed { instance, name: name(), node, run, how, decision, gave_up: false });
    fixture.note(HistoryEvent::Started { instance, name: name(), node, run: RunId(8) });
    fixture.note(HistoryEvent::Started { instance, name: name(), node, run: RunId(9) });
    let texts = fixture.texts("vm5");
    assert_eq!(texts[1], "vm5 runs on node02, 0.25 s after its exit was detected.");
    assert_eq!(texts[2], "vm5 runs on node02.", "the crash was followed by a start already");
}

const BOTH: &str = "disk/0 is in sync on node02 and node01.";
const PROSPECT: &str = "If node02 dies, node01 takes it over: node01 has in-sync replicas and 700 MiB free.";
const ADVICE: &str = "It restarts automatically when node02 is back. If node02 is powered off and stays off, \
    'cardume instance failover --ignore-consistency vm5' starts it on node01 from the replicas there ('cardume node failover \
    --ignore-consistency node02' does so for all of its instances). Writes that reached only node02 are then lost.";

/// Each row: a change to the fixture, and the resulting status of vm5.
#[test]
fn the_current_status_of_an_instance() {
    type Row = (&'static str, fn(&mut Fixture), &'static [&'static str]);
    let rows: &[Row] = &[
        ("it runs", |_| {}, &["vm5 runs on node02.", BOTH, PROSPECT]),
        (
            "its other replica is outdated",
            |fixture| fixture.outdate(1),
            &[
                "vm5 runs on node02.",
                "disk/0 is in sync on node02 only; the replica on node01 is out of sync since version 1.2.",
                "If node02 dies, no node takes it over: no other node can run it with its data: the replica of disk/0 \
                 on node01 is not in sync: it left in version 1.2.",
            ],
        ),
        (
            "its node does not answer",
            |fixture| fixture.observed.facts.clear(),
            &["vm5 belongs to node02, which does not answer: it is not known whether it runs.", BOTH, PROSPECT],
        ),
        (
            "the guard has paused it",
            |fixture| {
                let facts = fixture.observed.facts.get_mut(&NodeId(2)).unwrap();
                facts.instances.iter_mut().for_each(|live| live.state = "paused".into());
            },
            &["vm5 is on node02, but its guest is not running: it is paused.", BOTH, PROSPECT],
        ),
        (
            "it is not to run",
            |fixture| {
                let want = Some(model::AdminState::Down);
                fixture.run(Command::Disown { instance: fixture.id("vm5"), run: RunId(3), want });
            },
            &["vm5 is stopped, as configured.", BOTH],
        ),
        (
            "it has no owner",
            |fixture| {
                fixture.run(Command::Disown { instance: fixture.id("vm5"), run: RunId(3), want: None });
            },
            &[
                "vm5 does not run, although it should: it stopped, and no node owns it. 'cardume instance startup vm5' \
                 starts it.",
                BOTH,
            ],
        ),
        (
            "a job keeps it down",
            |fixture| {
                let ops = vec![(serde_json::json!({}), "SNAPSHOT_ROLLBACK(vm5)".into())];
                let new = model::NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
                fixture.state.last_job = 41;
                fixture.run(Command::SubmitJob(new));
                fixture.observed.guest_holders.insert("vm5".into(), JobId(42));
                fixture.die(2);
            },
            &[
                "vm5 does not run: node02, its last owner, is dead.",
                "Its start waits for job 42, SNAPSHOT_ROLLBACK(vm5). 'cardume job cancel --kill 42' ends that.",
                "disk/0 is in sync on node01 only; the replica on node02 (dead) is out of sync since version 1.2.",
            ],
        ),
        (
            "it is about to be taken over",
            |fixture| fixture.die(2),
            &[
                "vm5 does not run: node02, its last owner, is dead.",
                "It is about to be taken over by node01: node01 has in-sync replicas and 700 MiB free.",
                "disk/0 is in sync on node01 only; the replica on node02 (dead) is out of sync since version 1.2.",
            ],
        ),
        (
            "its only in-sync replica is on a dead node",
            |fixture| {
                fixture.outdate(1);
                fixture.die(2);
            },
            &[
                "vm5 does not run: node02, its last owner, is dead.",
                "No node takes it over: no other node can run it with its data: the replica of disk/0 on node01 is not \
                 in sync: it left in version 1.2.",
                ADVICE,
                "disk/0 is in sync on node02 (dead) only; the replica on node01 is out of sync since version 1.2.",
            ],
        ),
        (
            "after a forced recovery",
            |fixture| {
                fixture.run(Command::ForceRecovery {
                    incarnation: Incarnation { n: 2, id: Uuid::from_u128(7) },
                    fork_point: ForkPoint { term: 7, index: 70 },
                    node: Some(NodeId(1)),
                    off: vec![NodeId(2), NodeId(3)],
                });
            },
            &[
                "vm5 does not run: node02, its last owner, is dead.",
                "No node takes it over: disk/0 is unverified since the forced recovery of the cluster.",
                "It does not restart automatically, even with node02 running. 'cardume instance failover \
                 --ignore-consistency vm5' starts it. While node02 is down, run that only if it is powered off: writes \
                 that reached only node02 are then lost.",
                "disk/0 is in sync on node01 only; the replica on node02 (dead) is out of sync since version 1.2; this \
                 is unverified after the forced recovery, so it is unknown which replica has the newest writes.",
            ],
        ),
    ];
    for (what, make, expected) in rows {
        let mut fixture = Fixture::new();
        make(&mut fixture);
        assert_eq!(fixture.why("vm5").now, *expected, "{what}");
    }
}

#[test]
fn data_that_went_back_is_named_as_the_reason_why_an_instance_cannot_start() {
    use model::rewind::{ReplicaEvent, ReplicasReport};
    for (nodes, names, cure) in [(&[2][..], "node02", "replace-disks --auto"), (&[2, 1], "node01 and node02", "backup")]
    {
        let mut fixture = Fixture::new();
        let id = fixture.id("vm5");
        fixture.run(Command::Disown { instance: id, run: RunId(3), want: None });
        let disk = fixture.state.instances[&id].disks[0].clone();
        for node in nodes.iter().copied().map(NodeId) {
            let what = ReplicaEvent::Rewound(disk.id, disk.mirror.as_ref().unwrap().replica_on(node).unwrap().0);
            fixture.run(Command::ReportReplicas(ReplicasReport { by: fixture.state.live(node).unwrap(), what }));
        }
        let now = now::instance(&fixture.state, &fixture.observed, &fixture.state.instances[&id]);
        assert_eq!(now[0], "vm5 does not run, although it should.");
        assert!(now[1].contains(&format!("on {names} went back in time")) && now[1].contains(cure), "{now:?}");
    }
}

#[test]
fn a_disk_without_replicas_is_described_by_its_template() {
    let mut fixture = Fixture::new();
    let id = fixture.id("vm1");
    for (template, text) in [
        (model::DiskTemplate::File, "disk/0 is a file on node01, and is not mirrored."),
        (model::DiskTemplate::Plain, "disk/0 is a logical volume on node01, and is not mirrored."),
        (model::DiskTemplate::SharedFile, "disk/0 is a file on shared storage."),
    ] {
        fixture.state.instances.get_mut(&id).unwrap().disk_template = template;
        assert!(fixture.why("vm1").now.iter().any(|line| line == text), "{text}");
    }
}

#[test]
fn an_instance_that_was_removed_is_remembered() {
    let mut fixture = Fixture::new();
    let instance = fixture.id("vm5");
    fixture.note(HistoryEvent::NotTakenOver { instance, name: "vm5".into(), reason: "no memory".into() });
    fixture.state.instances = Default::default();
    let why = fixture.why("vm5");
    assert_eq!(why.now, ["vm5 is not in the cluster any more."]);
    assert_eq!(why.events.len(), 1);
    let failure = super::why(&fixture.state, &fixture.observed, "vm77").unwrap_err();
    assert!(failure.text.contains("Instance or node 'vm77' not known"), "{failure:?}");
}

#[test]
fn the_current_status_of_a_node() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.why("node02").now,
        [
            "node02 is a member in generation 2.",
            "It is armed: it pauses its guests when its lease expires, so it can be declared dead without an operator.",
            "Its last lease was granted 0.12 s ago.",
            "It owns vm3 and vm5.",
            "If it dies, vm3 is not taken over: it is diskless, and nothing can confirm that node02 is off: it has \
             neither a fence agent nor a watchdog.",
            "If it dies, node01 takes vm5 over: node01 has in-sync replicas and 700 MiB free.",
        ]
    );
    assert_eq!(fixture.why("node01").now[0], "node01 is the master (term 7).");
    assert_eq!(fixture.why("node03").now, ["node03 is a member in generation 3.", "It runs no instances."]);
    fixture.run(Command::Disarm { node: NodeId(2) });
    fixture.observed.unarmed.insert(NodeId(2), "its guard does not ask for the node's lease".into());
    let now = fixture.why("node02").now;
    assert_eq!(
        now[1],
        "It is not armed, so only an operator can declare it dead: its guard does not ask for the node's lease."
    );
    assert!(now[5].ends_with("disk/0 is in manual mode: node02, which has a replica of it, is not armed."), "{now:?}");
    let generation = fixture.state.nodes[&NodeId(2)].generation;
    fixture.run(Command::NodeDead { node: NodeId(2), generation, evidence: Evidence::AssertedOff });
    let now = fixture.why("node02").now;
    assert_eq!(now[0], "node02 is dead: its generation 2 has ended. It starts a new one when it returns.");
}

#[test]
fn the_bound_takes_what_was_measured_or_else_what_is_allowed() {
    let mut fixture = Fixture::new();
    let of = |fixture: &Fixture, name: &str| {
        bounds(&fixture.state, &fixture.observed).into_iter().find(|bound| bound.instance == name).unwrap()
    };
    let terms = |terms: &[(&str, u64)]| terms.iter().map(|(name, ms)| ((*name).to_owned(), *ms)).collect::<Vec<_>>();
    let bound = of(&fixture, "vm5");
    assert_eq!(
        bound.terms,
        terms(&[("election", 650), ("wait", 1451), ("commit", 50), ("promote", 50), ("start", 500)])
    );
    assert_eq!((bound.node.as_str(), bound.total_ms), ("node02", Some(2051)));
    assert!(bound.note.unwrap().starts_with("no takeover"));

    for (name, why) in [
        (
            "vm3",
            "it is diskless, and nothing can confirm that node02 is off: it has neither a fence agent nor a watchdog",
        ),
        ("vm2", "its admin state is not 'up'"),
    ] {
        let bound = of(&fixture, name);
        assert_eq!((bound.total_ms, bound.note.as_deref()), (None, Some(why)), "{name}");
    }

    // Taken over and back: 0.25 s, and 0.5 s.
    let (instance, name) = (fixture.id("vm5"), || "vm5".to_owned());
    fixture.die(2);
    let run = fixture.take_over(1);
    fixture.note(HistoryEvent::Started { instance, name: name(), node: NodeId(1), run });
    let (from, to) = (NodeId(1), NodeId(2));
    fixture.note(HistoryEvent::TakenOver { instance, name: name(), from, to, run, reason: "x".into() });
    fixture.note(HistoryEvent::NotStarted { instance, name: name(), node: NodeId(2), run, reason: "x".into() });
    fixture.note(HistoryEvent::Started { instance, name: name(), node: NodeId(2), run });
    fixture.run(Command::JoinNode { node: NodeId(2), boot: "boot2".into(), previous: Generation(2), runs: vec![] });
    let mirror = fixture.state.instance_by_name("vm5").unwrap().disks[0].mirror.clone().unwrap();
    let replica = mirror.replica_on(NodeId(2)).unwrap().0;
    let (by, epoch, ver) = (mirror.primary.unwrap(), mirror.epoch, mirror.ver);
    let generation = fixture.state.nodes[&NodeId(2)].generation;
    fixture.run(Command::InSync { disk: fixture.disk(), by, epoch, ver, replica, generation });
    let bound = of(&fixture, "vm5");
    assert_eq!(bound.terms, terms(&[("election", 650), ("wait", 1451), ("measured", 500)]));
    assert_eq!(
        (bound.total_ms, bound.note.as_deref()),
        (Some(1951), Some("commit, promotion and start as measured in the slowest of 2 takeovers"))
    );
}

#[test]
fn the_plan_says_what_goes_where_and_whether_it_happens_by_itself() {
    let fixture = Fixture::new();
    let all = plans(&fixture.state, &fixture.observed, &[]).unwrap();
    assert_eq!(all.iter().map(|plan| plan.node.as_str()).collect::<Vec<_>>(), ["node01", "node02", "node04"]);
    let plan = &all[1];
    assert!(plan.automatic && plan.note.is_none());
    let moves: Vec<_> =
        plan.instances.iter().map(|it| (it.instance.as_str(), it.to.as_deref(), it.memory_mib)).collect();
    assert_eq!(moves, [("vm3", None, 64), ("vm5", Some("node01"), 64)]);
    assert!(plans(&fixture.state, &fixture.observed, &["vm1".into()]).is_err());
}

/// Each row: a change to the fixture, and the reason why there would be no automatic takeover.
#[test]
fn the_plan_says_why_nothing_happens_by_itself() {
    type Row = (&'static str, fn(&mut Fixture), Option<&'static str>);
    let rows: &[Row] = &[
        ("all is well", |_| {}, None),
        ("dead", |fixture| fixture.die(2), Some("it is dead already")),
        (
            "not armed",
            |fixture| {
                fixture.run(Command::Disarm { node: NodeId(2) });
                fixture.observed.unarmed.insert(NodeId(2), "it is marked offline".into());
            },
            Some("it is not armed: it is marked offline"),
        ),
        (
            "one voter",
            |fixture| fixture.observed.voters = [NodeId(1)].into(),
            Some("that needs 3 voters, and the cluster has 1"),
        ),
        (
            "the witness is silent",
            |fixture| {
                fixture.observed.ages.insert(NodeId(3), Duration::from_secs(60));
            },
            Some("node03 is down, so a further loss would leave 1 of 3 votes and no quorum"),
        ),
    ];
    for (what, make, expected) in rows {
        let mut fixture = Fixture::new();
        make(&mut fixture);
        let plan = plans(&fixture.state, &fixture.observed, &["node02".into()]).unwrap().remove(0);
        assert_eq!((plan.note.as_deref(), plan.automatic), (*expected, expected.is_none()), "{what}");
    }
}

#[test]
fn the_lease_of_every_node_is_reported() {
    let mut fixture = Fixture::new();
    let change = NodeChange { offline: Some(true), ..NodeChange::default() };
    fixture.run(Command::ModifyNode { node: NodeId(4), change });
    fixture.observed.unarmed.insert(NodeId(4), "it is marked offline".into());
    fixture.die(2);
    let leases = status(&fixture.state, &fixture.observed);
    let shown: Vec<_> =
        leases.iter().map(|it| (it.node.as_str(), it.dead, it.armed, it.age_ms, it.note.as_deref())).collect();
    assert_eq!(
        shown,
        [
            ("node01", false, true, Some(120), None),
            ("node02", true, true, Some(120), None),
            ("node03", false, true, Some(120), None),
            ("node04", false, false, None, Some("it is marked offline")),
        ]
    );
}
