//! Standby copies that a promotion might not start.

use model::JobId;
use model::backup::{BootTest, BootVerdict, Record};
use model::standby::{Site, StandbyChange};
use protocol::health::BridgeState;
use protocol::standby::CopyState;
use serde_json::json;

use super::*;

fn with_copy() -> Fixture {
    let mut it = Fixture::new();
    let current = it.vm1().run.unwrap();
    run(&mut it.state, vec![Command::Disown { instance: INSTANCE, run: current, want: Some(AdminState::Down) }])
        .unwrap();
    it.facts(1).guests.clear();
    let source = Site { id: model::Uuid::max(), name: "first".into() };
    let copy = json!({
        "settings": {"target": "nas", "source": source, "max_age_s": 3600, "networks": {}},
        "content": {"backup": "b", "time": NOW, "made_by": source.id, "note": {"promotion": 0}, "start_order": {},
            "connections": {}},
    });
    it.state.sites.copies.insert(INSTANCE, serde_json::from_value(copy).unwrap());
    it
}

fn listed(it: &Fixture) -> (CopyState, String) {
    let copy = crate::standby::list(&it.state, NOW).remove(0);
    (copy.state, copy.problem.unwrap_or_default())
}

fn record_test(it: &mut Fixture, verdict: BootVerdict) {
    let (target, backup, text) = ("nas".into(), "b".into(), "no disk".into());
    let test = BootTest {
        job: JobId(7),
        at: NOW,
        target,
        backup,
        verdict,
        text,
        duration_s: 1,
        picture: None,
        used_to_pass: false,
    };
    it.state.backups.records.insert(INSTANCE, Record { boot_test: Some(test), ..Record::default() });
}

#[test]
fn a_failed_test_or_a_lost_proof_is_a_problem_of_its_backups() {
    let mut it = Fixture::new();
    for (verdict, codes) in [(BootVerdict::Failed, "boot_test_failed"), (BootVerdict::Unknown, "")] {
        record_test(&mut it, verdict);
        assert_eq!(it.codes(), codes);
    }
    it.state.backups.records.get_mut(&INSTANCE).unwrap().boot_test.as_mut().unwrap().used_to_pass = true;
    assert_eq!(it.codes(), "boot_test_failed");
}

#[test]
fn a_copy_is_failing_from_a_failed_test_until_one_passes() {
    let mut it = with_copy();
    let change = |it: &mut Fixture, change| run(&mut it.state, vec![Command::Standby { instance: INSTANCE, change }]);
    assert!(it.report().instances[0].standby);
    record_test(&mut it, BootVerdict::Failed);
    change(&mut it, StandbyChange::Outcome { job: JobId(8), failure: None }).unwrap();
    assert_eq!(it.codes(), "standby_failing");
    assert_eq!(listed(&it), (CopyState::Failing, "The test of the standby copy vm1 (job 7) failed: no disk.".into()));
    record_test(&mut it, BootVerdict::Passed);
    assert_eq!((it.codes().as_str(), listed(&it).0), ("", CopyState::Ready));
}

#[test]
fn a_copy_is_failing_while_its_node_lacks_its_bridge() {
    let mut it = with_copy();
    it.add_nic("nosuchbr");
    it.facts(1).probes.bridges = Some([("nosuchbr".into(), BridgeState::Missing)].into());
    assert_eq!(it.codes(), "standby_bridge_missing");
    it.record();
    let text = "The standby copy vm1 would not start: node01 has no bridge nosuchbr.";
    assert_eq!(listed(&it), (CopyState::Failing, text.into()));
    it.facts(1).probes.bridges = Some([("nosuchbr".into(), BridgeState::Connected)].into());
    assert_eq!(it.codes(), "");
}

#[test]
fn a_test_is_aborted_while_an_instance_of_a_dead_node_has_no_place() {
    let other = model::Instance {
        id: model::InstanceId(model::Uuid::max()),
        name: "vm2".into(),
        ..Fixture::new().vm1().clone()
    };
    let (mut it, lost) = (with_copy(), other.primary);
    it.state.instances.get_mut(&INSTANCE).unwrap().primary = other.secondaries[0];
    it.state.instances.insert(other.id, other);
    let ops = vec![(json!({"OP_ID": "OP_STANDBY_TEST", "instance_names": ["vm1"]}), String::new())];
    let test = model::NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
    run(&mut it.state, vec![Command::SubmitJob(test)]).unwrap();
    let job = JobId(it.state.last_job);
    run(&mut it.state, vec![Command::RecordJob { job, changes: vec![model::JobChange::Running { op: 0 }] }]).unwrap();
    assert_eq!(crate::standby::preemptions(&it.state), []);
    it.state.nodes.get_mut(&lost).unwrap().dead = true;
    assert_eq!(crate::standby::preemptions(&it.state), [Command::KillJob { job }]);
}
