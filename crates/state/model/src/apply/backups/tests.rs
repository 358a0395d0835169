use super::*;
use crate::backup::{Access, Location, ProtectionChange, Repository, Success};
use crate::testing::{INSTANCE, mirrored, run};
use crate::{Command, InstanceChange, Secret};

fn change(state: &mut State, change: BackupChange) -> Result<(), Rejection> {
    run(state, vec![Command::Backups(change)]).map(drop)
}

fn add(name: &str, id: u128, path: &str, repository_id: &str) -> BackupChange {
    let repository = Box::new(Repository {
        location: Location::Directory(path.into()),
        access: Default::default(),
        bandwidth_mbit: None,
        key: Secret("key".into()),
    });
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
        failed_freeze: None,
    };
    BackupChange::Succeeded { instance: INSTANCE, target: Uuid::from_u128(target), success }
}

fn scheduled() -> State {
    let mut state = mirrored("cc", 2);
    change(&mut state, add("nas", 1, "/a", "r1")).unwrap();
    let (instances, (tags, start, keep)) = (["vm1".to_owned()].into(), Default::default());
    let schedule = Box::new(Schedule {
        target: "nas".into(),
        alternates: [].into(),
        instances,
        tags,
        interval_s: 60,
        start,
        keep,
        verify_days: None,
        boot_test: None,
        time_zone: None,
    });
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

fn protection(change: ProtectionChange, by_root: bool) -> BackupChange {
    BackupChange::Protection { repository_id: "r1".into(), change, by_root }
}

#[test]
fn a_protection_outlives_the_last_target_and_only_root_weakens_it() {
    let settings = |access, min_age_s| ProtectionChange::Settings { access, min_age_s };
    let mut state = mirrored("cc", 2);
    change(&mut state, add("nas", 1, "/a", "r1")).unwrap();
    change(&mut state, protection(settings(Some(Access::ReadOnly), Some(60)), false)).unwrap();
    change(&mut state, protection(ProtectionChange::Protect(["b".into()].into()), false)).unwrap();
    change(&mut state, BackupChange::RemoveTarget { name: "nas".into() }).unwrap();

    let mut state: State = serde_json::from_value(serde_json::json!(state)).unwrap();
    change(&mut state, add("nas", 2, "/a", "r2")).unwrap();
    change(&mut state, add("moved", 3, "/b", "r1")).unwrap();
    assert!(state.backup_protection("nas").unwrap().is_none());
    assert!(!state.backup_protection("moved").unwrap().is_none());
    let moved = state.backup_target("moved").unwrap();
    assert!(moved.is_read_only() && !moved.allows_deletion());
    let unprotect = ProtectionChange::Unprotect(["b".into()].into());
    for weaker in [settings(Some(Access::Full), None), settings(None, Some(0)), unprotect] {
        let refusal = change(&mut state, protection(weaker.clone(), false)).unwrap_err().to_string();
        assert!(refusal.contains("Only root"), "{refusal}");
        change(&mut state, protection(weaker, true)).unwrap();
    }
    assert!(state.backups.protections.is_empty() && state.backup_target("moved").unwrap().allows_deletion());
}

#[test]
fn a_read_only_target_has_no_schedule() {
    let read_only = || protection(ProtectionChange::Settings { access: Some(Access::ReadOnly), min_age_s: None }, true);
    let (mut state, name) = (scheduled(), "often".to_owned());
    let schedule = Box::new(state.backups.schedules[&name].clone());
    change(&mut state, read_only()).unwrap_err();
    change(&mut state, BackupChange::RemoveSchedule { name: name.clone() }).unwrap();
    change(&mut state, read_only()).unwrap();
    change(&mut state, BackupChange::SetSchedule { name, schedule }).unwrap_err();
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
