//! Jobs, exports and calls of released builds (`frozen/README.md`).

use std::collections::BTreeMap;
use std::sync::Arc;

use model::{Command, JobChange, JobId, Level};
use protocol::Failure;
use protocol::agent::{Call, Reply};
use serde_json::{Value, json};

use crate::interruption::{Case, PointReporter, cases, observable_state};
use crate::lab::Lab;
use crate::machine::StoredDisk;
use crate::transcript::{Event, Transcript};

/// On each line the name of a case of [`cases`] and the events of its set-up and its job, in a cluster at the level
/// of the file's directory.
const TRANSCRIPTS: &str = "transcripts.jsonl.gz";

#[test]
fn calls_and_replies_are_read_and_written_as_they_were() {
    // A call omits the default values of these, so no sample can have them.
    frozen::assert_messages::<Call>("call", &["access", "onto"]);
    frozen::assert_messages::<Result<Reply, Failure>>("call-reply", &["Err"]);
}

fn set_up(case: &Case, level: Level, transcript: Transcript) -> Arc<Lab> {
    let lab = Lab::at_level(level);
    lab.inner().transcript = transcript;
    (case.set_up)(&lab);
    lab
}

/// Runs the case's job: replayed from its events, or executed by this build if there are none.
fn replayed(case: &Case, prepared: &Lab, events: &[Event]) -> (Arc<Lab>, JobId) {
    let lab = prepared.fork();
    lab.inner().transcript = Transcript::Replaying(events.to_vec().into());
    let job = lab.run_job((case.op)());
    (lab, job)
}

fn recorded(case: &Case) -> String {
    let lab = set_up(case, Level::MAX, Transcript::Recording(Vec::new()));
    lab.run_job((case.op)());
    let Transcript::Recording(events) = &lab.inner().transcript else { unreachable!() };
    serde_json::to_string(&(case.name, events)).unwrap() + "\n"
}

/// Calls `test` with each frozen case, a cluster in which its set-up was replayed, and the events of its job.
fn for_each_transcript(test: impl Fn(&Case, &Lab, &[Event])) {
    let cases = cases();
    for directory in frozen::levels(TRANSCRIPTS) {
        for line in frozen::text(&frozen::path(directory, TRANSCRIPTS)).lines() {
            let (name, events): (String, Vec<Event>) = serde_json::from_str(line).unwrap();
            let case = cases.iter().find(|case| case.name == name).unwrap_or_else(|| panic!("no case '{name}'"));
            let _place = PointReporter(format!("'{}' of level-{directory}/{TRANSCRIPTS}", case.name));
            let last = events[..events.len() - 1].iter().rposition(|event| matches!(event, Event::Settled { .. }));
            let (of_set_up, of_job) = events.split_at(last.map_or(0, |last| last + 1));
            let prepared = set_up(case, Level(directory), Transcript::Replaying(of_set_up.to_vec().into()));
            assert!(matches!(&prepared.inner().transcript, Transcript::Replaying(left) if left.is_empty()));
            test(case, &prepared, of_job);
        }
    }
}

/// The results of the finished steps of this job and of those that it has submitted.
fn steps(lab: &Lab, first: JobId) -> BTreeMap<String, Value> {
    let mut steps = BTreeMap::new();
    for job in lab.state().jobs.values().filter(|job| job.id >= first) {
        for (index, op) in job.ops.iter().enumerate() {
            let done = op.steps.iter().filter_map(|(name, step)| Some((name, &step.done.as_ref()?.output)));
            steps.extend(done.map(|(name, output)| (format!("job {}, op {index}: {name}", job.id), output.clone())));
        }
    }
    steps
}

fn ends_a_step(event: &Event) -> bool {
    let Event::Proposed(commands) = event else { return false };
    let is_end = |change: &JobChange| matches!(change, JobChange::StepDone { .. } | JobChange::Committed { .. });
    commands.iter().any(|command| matches!(command, Command::RecordJob { changes, .. } if changes.iter().any(is_end)))
}

/// A finished step cannot be begun again under its name, because the state rejects that. Under another name it would be
/// a step that the released build did not have.
#[test]
fn a_job_that_a_released_build_left_is_finished_without_repeating_a_step() {
    for_each_transcript(|case, prepared, events| {
        let (finished, job) = replayed(case, prepared, events);
        let (end, all_steps) = (observable_state(&finished), steps(&finished, job));
        for last in (0..events.len()).filter(|index| ends_a_step(&events[*index])) {
            println!("'{}', stopped after event {last} of its job", case.name);
            let (lab, job) = replayed(case, prepared, &[&events[..=last], &events[events.len() - 1..]].concat());
            assert!(lab.become_master(2).settle());
            let unknown: Vec<_> = steps(&lab, job).into_keys().filter(|step| !all_steps.contains_key(step)).collect();
            assert_eq!(unknown, [""; 0], "steps that the released build did not have");
            (case.check)(&lab, job);
            if !case.once || lab.outcome(job).is_ok() {
                assert_eq!(observable_state(&lab), end);
            }
            lab.check();
        }
    });
}

/// An older master has to finish this build's jobs too.
#[test]
fn steps_have_the_names_and_result_types_that_they_had() {
    let shapes = |(lab, job): (Arc<Lab>, JobId)| frozen::shape(&json!(steps(&lab, job)));
    for_each_transcript(|case, prepared, events| {
        assert_eq!(shapes(replayed(case, prepared, &[])), shapes(replayed(case, prepared, events)));
    });
}

#[test]
#[ignore = "makes the transcripts of a new level"]
fn freeze_transcripts() {
    let path = frozen::to_freeze(TRANSCRIPTS).expect("CARDUME_FREEZE names a level without transcripts");
    assert_eq!(path, frozen::path(Level::MAX.0, TRANSCRIPTS), "a build freezes only its own level");
    frozen::write(&path, cases().iter().map(recorded).collect::<String>());
}

#[test]
fn an_export_is_imported() {
    for path in frozen::paths("export/config.json") {
        let (lab, config) = (Lab::new(), frozen::json(&path));
        let old = &config["instance"];
        let name = old["name"].as_str().unwrap();
        lab.change_cluster(|cluster| cluster.hypervisors.push("kvm".into()));
        lab.change_machine(2, |machine| {
            let id = serde_json::from_value(config["disks"][0]["disk"]["id"].clone()).unwrap();
            machine.disks.insert((format!("export:{name}"), 0), StoredDisk { id, content: "data".into() });
            machine.exports.insert(name.to_owned(), frozen::text(&path));
        });
        let import = json!({
            "OP_ID": "OP_INSTANCE_CREATE", "mode": "import", "src_path": name, "instance_name": "new", "pnode": "node01",
            "disk_template": "file", "name_check": false, "start": false,
        });
        lab.run(serde_json::from_value(import).unwrap()).unwrap();
        let new = json!(lab.instance("new").unwrap());
        for part in ["/os", "/hypervisor", "/hvparams", "/beparams", "/disks/0/size_mib", "/nics/0/params"] {
            assert_eq!(new.pointer(part).unwrap(), old.pointer(part).unwrap(), "{part}");
        }
        let cloud_init = json!(lab.state().cloud_init.values().next());
        assert_eq!(cloud_init["ssh_keys"], config["cloud_init"]["ssh_keys"]);
        assert_eq!(cloud_init["user_data"], config["user_data"]);
        assert_eq!(lab.machine(1).disks[&("new".to_owned(), 0)].content, "data");
    }
}
