use super::*;
use crate::backup::{Location, Repository, Success};
use crate::testing::{INSTANCE, mirrored, run};
use crate::{Command, InstanceChange, Secret};

fn change(state: &mut State, change: BackupChange) -> Result<(), Rejection> {
    run(state, vec![Command::Backups(change)]).map(drop)
}

fn add(name: &str, id: u128, path: &str, repository_id: &str) -> BackupChange {
    let repository = Box::new(Repository { location: Location::Directory(path.into()), key: Secret("key".into()) });
    let (name, id, repository_id) = (name.into(), Uuid::from_u128(id), repository_id.into());
    BackupChange::AddTarget { name, id, repository, repository_id, trusted: true }
}

fn succeeded(target: u128) -> BackupChange {
    let success = Success {
        backup: "b".into(),
        time: Timestamp(1),
        job: JobId(1),
        bytes_read: 0,
        bytes_stored: 0,
        bytes_differing: None,
    };
    BackupChange::Succeeded { instance: INSTANCE, target: Uuid::from_u128(target), success }
}

fn scheduled() -> State {
    let mut state = mirrored("cc", 2);
    change(&mut state, add("nas", 1, "/a", "r1")).unwrap();
    let (instances, (tags, start, keep)) = (["vm1".to_owned()].into(), Default::default());
    let schedule =
        Box::new(Schedule { target: "nas".into(), instances, tags, interval_s: 60, start, keep, verify_days: None });
    change(&mut state, BackupChange::SetSchedule { name: "often".into(), schedule }).unwrap();
    state
}

#[test]
fn a_target_keeps_its_repository_and_its_identity_when_it_is_added_again() {
    let mut state = scheduled();
    change(&mut state, add("nas", 2, "/b", "r2")).unwrap_err();
    change(&mut state, add("other", 2, "/b", "r1")).unwrap_err();
    change(&mut state, add("nas", 2, "/b", "r1")).unwrap();
    let target = state.backup_target("nas").unwrap();
    assert_eq!((target.id.as_u128(), target.repository.location.to_string()), (1, "/b".into()));
}

#[test]
fn a_late_result_does_not_count_for_a_new_target_of_the_same_name() {
    let mut state = scheduled();
    change(&mut state, succeeded(1)).unwrap();
    let remove = || BackupChange::RemoveTarget { name: "nas".into() };
    assert!(change(&mut state, remove()).unwrap_err().to_string().contains("Schedule 'often' uses"));
    change(&mut state, BackupChange::RemoveSchedule { name: "often".into() }).unwrap();
    change(&mut state, remove()).unwrap();
    assert_eq!(serde_json::from_value::<State>(serde_json::json!(state)).unwrap(), state);
    change(&mut state, add("nas", 2, "/b", "r2")).unwrap();
    change(&mut state, succeeded(1)).unwrap();
    assert_eq!(state.backups.outcome(INSTANCE, "nas"), None);
}

#[test]
fn a_schedule_follows_a_rename_and_the_records_end_with_the_instance() {
    let mut state = scheduled();
    change(&mut state, succeeded(1)).unwrap();
    let rename = Box::new(InstanceChange { name: Some("db".into()), ..InstanceChange::default() });
    run(&mut state, vec![Command::ModifyInstance { instance: INSTANCE, change: rename }]).unwrap();
    assert!(state.backups.schedules[&"often".into()].covers(&state.instances[&INSTANCE]));
    run(&mut state, vec![Command::RemoveInstance { instance: INSTANCE }]).unwrap();
    change(&mut state, succeeded(1)).unwrap();
    assert!(state.backups.records.is_empty());
}
