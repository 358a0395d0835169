use serde_json::json;

use super::*;
use crate::apply::testing::{cluster_of, proposal, run};
use crate::{ClusterChange, JobEnd, JobId, NewJob, NodeId};

fn at_level(level: u32, nodes: &str) -> State {
    State { level: Level(level), ..cluster_of(nodes) }
}

fn set_level(level: u32, stamped: &[u64]) -> Vec<Command> {
    vec![Command::SetLevel { level: Level(level), stamped: stamped.iter().copied().map(NodeId).collect() }]
}

#[test]
fn the_first_level_is_not_written_and_a_later_one_is_kept() {
    let mut state = at_level(1, "cc");
    assert_eq!(serde_json::to_value(&state).unwrap().get("level"), None);
    run(&mut state, set_level(2, &[1, 2])).unwrap();
    let read: State = serde_json::from_value(serde_json::to_value(&state).unwrap()).unwrap();
    assert_eq!(read.level, Level(2));
}

#[test]
fn the_level_rises_only_when_every_node_has_stamped_its_store() {
    let mut state = at_level(1, "ccw");
    let refusal = run(&mut state, set_level(2, &[1, 2])).unwrap_err().to_string();
    assert!(refusal.contains(&state.node_name(NodeId(3))), "{refusal}");
    assert_eq!(state.level, Level::FIRST);
}

#[test]
fn the_level_may_skip_but_never_falls() {
    let mut state = at_level(1, "c");
    run(&mut state, set_level(5, &[1])).unwrap();
    run(&mut state, set_level(5, &[1])).unwrap();
    run(&mut state, set_level(4, &[1])).unwrap_err();
    assert_eq!(state.level, Level(5));
}

#[test]
fn a_job_runs_at_one_level_from_its_start_to_its_end() {
    let mut state = at_level(1, "c");
    let job = NewJob { ops: vec![(json!({}), "OP".into())], priority: 0, depends: Vec::new(), user: "root".into() };
    run(&mut state, vec![Command::SubmitJob(job.clone()), Command::SubmitJob(job)]).unwrap();
    let record = |change| vec![Command::RecordJob { job: JobId(1), changes: vec![change] }];
    run(&mut state, record(JobChange::Running { op: 0 })).unwrap();
    let refusal = run(&mut state, set_level(2, &[1])).unwrap_err().to_string();
    assert!(refusal.contains("Job 1"), "{refusal}");

    // Job 2 is still queued: it has recorded no step.
    run(&mut state, record(JobChange::Ended { op: 0, end: JobEnd::Success(json!(null)) })).unwrap();
    run(&mut state, set_level(2, &[1])).unwrap();
}

#[test]
fn new_parameters_and_new_values_wait_for_their_level() {
    let mut state = at_level(9, "c");
    let check = |state: &State, hvparams: &serde_json::Value| {
        let command = serde_json::from_value(json!({"modify_cluster": {"hvparams": {"kvm": hvparams}}})).unwrap();
        proposal(state, vec![command]).check_level(state)
    };
    let new = [json!({"security_model": "auto"}), json!({"guest_freeze": "never"})];
    check(&state, &json!({"security_model": "pool", "nic_type": null})).unwrap();
    for hvparams in &new {
        assert!(check(&state, hvparams).unwrap_err().to_string().contains("needs feature level 10"), "{hvparams}");
    }
    assert!(!state.filled_hvparams("kvm", &Params::new()).contains_key("guest_freeze"));
    run(&mut state, set_level(10, &[1])).unwrap();
    new.iter().for_each(|hvparams| check(&state, hvparams).unwrap());
    assert_eq!(state.filled_hvparams("kvm", &Params::new())["guest_freeze"], ParamValue::Text("auto".into()));
}

#[test]
fn a_single_backend_parameter_is_that_of_the_filled_table() {
    let number = |name: &str, value| (name.to_owned(), ParamValue::Int(value));
    for level in Level::MIN.0..=Level::MAX.0 {
        let mut state = at_level(level, "c");
        state.cluster.as_mut().unwrap().beparams = [number("vcpus", 2), number("maxmem", 64)].into();
        let own = Params::from([number("vcpus", 3), number("unknown", 1)]);
        let filled = state.filled_beparams(&own);
        for name in crate::params::BACKEND.iter().map(|def| def.name).chain(["unknown"]) {
            assert_eq!(state.beparam(&own, name).as_ref(), filled.get(name), "{name} at level {level}");
        }
    }
}

#[test]
fn a_feature_of_a_later_level_is_refused_until_the_upgrade_is_finished() {
    let state = at_level(9, "c");
    let settings = crate::settings::Settings { keep_protection: Some(true), ..Default::default() };
    let keep = Command::ModifyCluster(ClusterChange { settings, ..Default::default() });
    let commands = vec![Command::PauseWatcher(None), keep];
    let refusal = proposal(&state, commands.clone()).check_level(&state).unwrap_err().to_string();
    assert!(refusal.contains("needs feature level 10") && refusal.contains("finish the upgrade first"), "{refusal}");
    proposal(&state, [set_level(10, &[1]), commands].concat()).check_level(&state).unwrap();
}
