//! `cardume why` and `cardume ha`.

use model::{Evidence, Fence, Generation, HistoryEvent, NodeId, Record, Timestamp};
use protocol::Failure;
use protocol::audit::{self, AuditPage, Kind, Outcome};
use protocol::timeline::TimelineReport;
use protocol::wire::{FenceTest, InstanceBound, NodeLease, NodePlan, PlannedMove, Request, Why, WhyEvent};
use serde_json::Value;

use crate::common::{FakeDaemon, Reply, ok, run_without_daemon};

fn report() -> Why {
    let at = Timestamp(1_795_410_454_123_456);
    let what = HistoryEvent::NodeDead { node: NodeId(2), generation: Generation(5), evidence: Evidence::AssertedOff };
    Why {
        kind: "instance".into(),
        name: "vm1".into(),
        now: vec!["vm1 runs on node01 (run 7).".into(), "disk/0 is in sync on node01 only.".into()],
        events: vec![WhyEvent {
            at,
            text: "node02 was declared dead: an operator asserted that it is off.".into(),
            record: Record { at, term: 3, master: Some(NodeId(1)), what },
        }],
    }
}

#[test]
fn why_prints_the_current_state_and_the_events() {
    let daemon = FakeDaemon::script(vec![ok(report()), ok(TimelineReport { events: Vec::new(), dropped: 0 })]);
    daemon.run(&["why", "vm1"]).is(
        0,
        "Instance vm1 now:\n  \
           vm1 runs on node01 (run 7).\n  \
           disk/0 is in sync on node01 only.\n\
         What happened:\n  \
           2026-11-23 05:07:34.123  node02 was declared dead: an operator asserted that it is off.\n",
        "",
    );
    assert_eq!(daemon.requests()[0], Request::Why { name: "vm1".into() });

    let quiet = Why { kind: "node".into(), name: "node01".into(), events: Vec::new(), ..report() };
    let done = FakeDaemon::script(vec![ok(quiet)]).run(&["why", "node01"]);
    assert!(done.out.starts_with("Node node01 now:\n"), "{}", done.out);
    assert!(done.out.ends_with("No events are recorded for it.\n"), "{}", done.out);
}

#[test]
fn why_as_json_is_what_the_daemon_said() {
    let done = FakeDaemon::script(vec![ok(report())]).run(&["why", "vm1", "--json"]);
    assert_eq!((done.code, serde_json::from_str::<Why>(&done.out).unwrap()), (0, report()));
}

#[test]
fn why_explains_each_of_several_names() {
    let node = Why { kind: "node".into(), name: "node01".into(), ..report() };
    let done = FakeDaemon::script(vec![ok(report()), ok(&node)]).run(&["why", "--json", "vm1", "node01"]);
    let printed: serde_json::Value = serde_json::from_str(&done.out).unwrap();
    assert_eq!((done.code, printed), (0, serde_json::json!({"vm1": report(), "node01": node})));
}

#[test]
fn why_wants_a_name_that_is_known() {
    assert_eq!(run_without_daemon(&["why"]).code, 1);
    let unknown = Failure::unknown("Instance or node", "vm9");
    let done = FakeDaemon::script(vec![Reply::Refused(unknown), ok(AuditPage::default())]).run(&["why", "vm9"]);
    assert!(done.code == 1 && done.err.contains("Instance or node 'vm9' not known"), "{done:?}");
}

#[test]
fn why_tells_of_a_removal_if_the_audit_trail_does() {
    let unknown = || Reply::Refused(Failure::unknown("Instance or node", "vm1"));
    let at = Timestamp(1_795_410_454_123_456);
    let trail = |actions: &[(&str, Outcome)]| {
        let records = actions.iter().map(|(action, outcome)| {
            audit::Record::new(at, 1, Kind::Job, "alice", &format!("INSTANCE_{action}(vm1)")).end(at, *outcome, None)
        });
        ok(AuditPage { records: records.collect(), ..AuditPage::default() })
    };
    let why = |replies| FakeDaemon::script(replies).run(&["why", "vm1"]);
    let removed = || trail(&[("STARTUP", Outcome::Refused), ("REMOVE", Outcome::Success)]);
    for done in [why(vec![unknown(), removed()]), why(vec![ok(report()), unknown(), removed()])] {
        assert!(done.out.contains("  vm1 was removed at 2026-11-23 05:07:34 by alice.\n"), "{done:?}");
        assert!(done.code == 0 && done.out.contains("'cardume backup restore --start-now vm1'"), "{done:?}");
    }
    for trail in [
        trail(&[("REMOVE", Outcome::Refused)]),
        trail(&[("RENAME", Outcome::Success), ("REMOVE", Outcome::Success)]),
        Reply::Refused(Failure::failed("Not allowed")),
    ] {
        let done = why(vec![unknown(), trail]);
        assert!(done.code == 1 && done.err.contains("'vm1' not known"), "{done:?}");
    }
}

fn terms(terms: &[(&str, u64)]) -> Vec<(String, u64)> {
    terms.iter().map(|(name, ms)| ((*name).to_owned(), *ms)).collect()
}

#[test]
fn the_bound_is_printed_as_a_sum() {
    let bound = |instance: &str, terms, total_ms, note: &str| InstanceBound {
        instance: instance.into(),
        node: "node01".into(),
        terms,
        total_ms,
        note: Some(note.into()),
    };
    let allowed = terms(&[("election", 650), ("wait", 1451), ("commit", 50), ("promote", 50), ("start", 500)]);
    let measured = terms(&[("election", 650), ("wait", 1451), ("measured", 412)]);
    let bounds = [
        bound("vm1", allowed, Some(2051), "no takeover of it was measured yet"),
        bound("vm2", measured, Some(1863), "as measured in one takeover"),
        bound("vm3", Vec::new(), None, "its disks are local files on its node"),
    ];
    FakeDaemon::script(vec![ok(&bounds)]).run(&["ha", "bound"]).is(
        0,
        "vm1 on node01: at most 2.05 s\n  max(election 650, wait 1451) + commit 50 + promote 50 + start 500 = 2051 \
         ms\n  (no takeover of it was measured yet)\nvm2 on node01: at most 1.86 s\n  max(election 650, wait 1451) + \
         measured 412 = 1863 ms\n  (as measured in one takeover)\nvm3 on node01: no automatic takeover: its disks are \
         local files on its node\n",
        "",
    );
    let done = FakeDaemon::script(vec![ok(&bounds)]).run(&["ha", "bound", "--json"]);
    assert_eq!(serde_json::from_str::<Vec<InstanceBound>>(&done.out).unwrap(), bounds);
    FakeDaemon::script(vec![ok(Vec::<Value>::new())]).run(&["ha", "bound"]).is(0, "There are no instances.\n", "");
}

#[test]
fn the_plan_has_a_line_for_each_instance() {
    let planned = |instance: &str, to: Option<&str>, memory_mib, reason: &str| PlannedMove {
        instance: instance.into(),
        to: to.map(str::to_owned),
        memory_mib,
        reason: reason.into(),
    };
    let plans = [
        NodePlan {
            node: "node01".into(),
            automatic: true,
            note: None,
            instances: vec![
                planned("vm1", Some("node02"), 512, "node02 has in-sync replicas and 700 MiB free"),
                planned("webserver", None, 64, "its disks are local files on its node"),
            ],
        },
        NodePlan {
            node: "node02".into(),
            automatic: false,
            note: Some("it is not armed: it is marked offline".into()),
            instances: Vec::new(),
        },
    ];
    let daemon = FakeDaemon::script(vec![ok(&plans)]);
    daemon.run(&["ha", "plan", "node01", "node02"]).is(
        0,
        "If node01 dies, automatic failover does this:\n  vm1        512 MiB  -> node02  node02 has in-sync replicas \
         and 700 MiB free\n  webserver   64 MiB  stays      its disks are local files on its node\nIf node02 dies, \
         there is no automatic failover: it is not armed: it is marked offline\n  it has no instances to run\n",
        "",
    );
    assert_eq!(daemon.requests(), [Request::HaPlan { names: vec!["node01".into(), "node02".into()] }]);
    let done = FakeDaemon::script(vec![ok(&plans)]).run(&["ha", "plan", "--json"]);
    assert_eq!(serde_json::from_str::<Vec<NodePlan>>(&done.out).unwrap(), plans);
}

fn leases() -> Vec<NodeLease> {
    let lease = |node: &str, generation, dead, armed, age_ms, note: Option<&str>| NodeLease {
        left: false,
        node: node.into(),
        generation,
        dead,
        armed,
        age_ms,
        note: note.map(str::to_owned),
        proof: (node == "node02").then(|| "fence_ipmilan".into()),
        exempt: false,
    };
    vec![
        lease("node01", 4, false, true, Some(120), None),
        lease("node02", 12, true, true, Some(8100), None),
        lease("witness", 3, false, false, None, Some("it runs no instances")),
    ]
}

const LEASES: &str = "\
Node     Generation  Last renewal  Armed  Fencing        Why not armed
node01            4  0.12 s ago    yes    -
node02           12  dead          yes    fence_ipmilan
witness           3  none          no     -              it runs no instances
";

#[test]
fn leases_are_shown_also_after_a_switch() {
    FakeDaemon::script(vec![ok(leases())]).run(&["ha", "status"]).is(0, LEASES, "");
    for (word, on, said) in [
        ("arm", true, "Automatic failover is on. Nodes are armed as soon as they can be:\n"),
        (
            "disarm",
            false,
            "Automatic failover is off: the instances of a node that dies stay down until you fail them over.\n",
        ),
    ] {
        let script = || vec![Reply::Ok(Value::Null), ok(leases())];
        let daemon = FakeDaemon::script(script());
        daemon.run(&["ha", word]).is(0, &format!("{said}{LEASES}"), "");
        assert_eq!(daemon.requests(), [Request::HaSwitch { on }, Request::HaStatus]);
        let done = FakeDaemon::script(script()).run(&["ha", word, "--json"]);
        assert_eq!(serde_json::from_str::<Vec<NodeLease>>(&done.out).unwrap(), leases());
        assert_eq!(run_without_daemon(&["ha", word, "node01"]).code, 1, "it is for the whole cluster");
    }
}

#[test]
fn a_node_gets_a_fence_agent_and_it_is_tried() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "s3cret\n").unwrap();
    let password = format!("password=@{}", secret.path().display());
    let daemon = FakeDaemon::script(vec![Reply::Ok(Value::Null)]);
    let line = ["ha", "fence", "node01", "fence_ipmilan", "ip=10.0.9.1", &password];
    daemon.run(&line).is(0, "Fence agent set. Test it with 'cardume ha fence-test node01'.\n", "");
    let options = [("ip", "10.0.9.1"), ("password", "s3cret")].map(|(name, value)| (name.into(), value.into()));
    let fence = Some(Fence { agent: "fence_ipmilan".into(), options: options.into() });
    assert_eq!(daemon.requests(), [Request::HaFence { node: "node01".into(), fence }]);

    let daemon = FakeDaemon::script(vec![Reply::Ok(Value::Null)]);
    daemon.run(&["ha", "fence", "node01", "--none"]).is(0, "Node node01 has no fence agent now.\n", "");
    assert_eq!(daemon.requests(), [Request::HaFence { node: "node01".into(), fence: None }]);
    for line in [&["ha", "fence", "node01"][..], &["ha", "fence", "node01", "fence_x", "ip"]] {
        assert_ne!(run_without_daemon(line).code, 0, "{line:?}");
    }

    let test = |from: &str, on| FenceTest { node: "node01".into(), agent: "fence_x".into(), from: from.into(), on };
    let tests = vec![test("node02", Ok(true)), test("node03", Err("fence_x: can't be run on this node".into()))];
    FakeDaemon::script(vec![ok(tests)]).run(&["ha", "fence-test"]).is(
        1,
        "node01: on, says fence_x on node02\nnode01: not known on node03: fence_x: can't be run on this node\n",
        "",
    );
}

#[test]
fn help_explains_the_concepts() {
    for (line, parts) in [
        (&["why", "--help"][..], &["with its evidence", "cardume why node02"][..]),
        (&["ha", "bound", "--help"], &["max(election, wait)", "lease has certainly expired"]),
        (&["ha", "plan", "--help"], &["ha_priority", "Nothing is changed"]),
        (&["ha", "status", "--help"], &["the right to run its instances"]),
        (&["ha", "fence", "--help"], &["fence-agents", "ha_unfenced"]),
        (&["ha", "arm", "--help"], &["a witness is"]),
        (&["ha", "disarm", "--help"], &["cardume node failover"]),
    ] {
        let done = run_without_daemon(line);
        let words: String = done.out.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(done.code, 0, "{done:?}");
        for part in parts {
            assert!(words.contains(part), "{line:?} does not say '{part}':\n{}", done.out);
        }
    }
}
