//! Quotas, the end of a project, templates, and the rights of members.

use crate::apply::testing::{INSTANCE, mirrored, new_instance, run};
use crate::grant::Grantee;
use crate::project::{Assignment, Project, ProjectChange, Resource};
use crate::snapshot::{Purpose, SnapshotChange};
use crate::user::{UserChange, UserRole};
use crate::user_group::{GroupEdit, UserGroupChange};
use crate::{
    AdminState, Command, Instance, InstanceChange, InstanceId, JobId, Level, NodeId, ParamValue, Provision, SnapshotId,
    State, Timestamp, Uuid,
};

fn user(name: &str, change: UserChange) -> Command {
    Command::ChangeUser { user: name.into(), change, by: "root".into() }
}

fn add_user(name: &str) -> Command {
    user(name, UserChange::Add { role: UserRole::None, password_hash: None })
}

fn replacement(state: &State, project: Project) -> Vec<Command> {
    let replaces = state.project("class").map(Project::revision);
    vec![Command::Project(ProjectChange::Set { name: "class".into(), project: Box::new(project), replaces })]
}

fn set(state: &mut State, project: Project) {
    run(state, replacement(state, Project { members: ["ana".into(), "bob".into()].into(), ..project })).unwrap();
}

fn assign(instance: InstanceId, member: &str, starts: bool) -> Command {
    let to = Some(Assignment { project: "class".into(), member: Some(member.into()), template: None, starts });
    Command::Project(ProjectChange::Assign { instance, to })
}

fn id(number: u128) -> InstanceId {
    InstanceId(Uuid::from_u128(0x1000 + number))
}

/// The entry of a job that has made an instance's disks, and has yet to fill them.
fn creation(number: u128, member: &str, starts: bool) -> Vec<Command> {
    let new = new_instance(id(number), &format!("new{number}"), NodeId(1));
    let new = Instance { provision: Provision::Creating(JobId(1)), want: AdminState::Down, ..new };
    vec![Command::AddInstance(Box::new(new)), assign(id(number), member, starts)]
}

fn modify(instance: InstanceId, change: InstanceChange) -> Vec<Command> {
    vec![Command::ModifyInstance { instance, change: Box::new(change) }]
}

fn start(instance: InstanceId) -> Vec<Command> {
    vec![Command::Project(ProjectChange::Start { instance })]
}

/// Returns a cluster in which the running `vm1` is ana's.
fn class(project: Project) -> State {
    let mut state = State { level: Level::MAX, ..mirrored("cc", 2) };
    run(&mut state, modify(INSTANCE, InstanceChange::want(AdminState::Up))).unwrap();
    run(&mut state, vec![add_user("ana"), add_user("bob")]).unwrap();
    set(&mut state, Project::default());
    run(&mut state, vec![assign(INSTANCE, "ana", false)]).unwrap();
    set(&mut state, project);
    state
}

#[track_caller]
fn assert_refused(state: &mut State, commands: Vec<Command>, words: &str) {
    let before = state.clone();
    let refusal = run(state, commands).unwrap_err().to_string();
    assert!(refusal.contains(words) && *state == before, "{refusal}");
}

#[test]
fn an_unfinished_creation_counts_for_its_member_and_for_the_project() {
    let (quota, member_quota) = ([(Resource::Instances, 3)].into(), [(Resource::Instances, 2)].into());
    let state = &mut class(Project { quota, member_quota, ..Project::default() });
    run(state, creation(1, "ana", false)).unwrap();
    assert_refused(state, creation(2, "ana", false), "allows 2 instance(s) to each member, and this would make 3");
    run(state, creation(2, "bob", false)).unwrap();
    assert_refused(state, creation(3, "bob", false), "allows 3 instance(s), and this would make 4");
    assert_refused(state, vec![assign(id(2), "ana", false)], "to each member");
    run(state, vec![Command::RemoveInstance { instance: id(1) }]).unwrap();
    run(state, creation(3, "bob", false)).unwrap();
}

#[test]
fn a_creation_keeps_its_place_among_the_running_instances() {
    let state = &mut class(Project { quota: [(Resource::Running, 2)].into(), ..Project::default() });
    let ready = |want| InstanceChange { provision: Some(Provision::Ready), ..InstanceChange::want(want) };
    run(state, [creation(1, "bob", true), creation(2, "bob", false), modify(id(2), ready(AdminState::Down))].concat())
        .unwrap();
    assert_refused(state, start(id(2)), "2 running");
    run(state, modify(id(1), ready(AdminState::Up))).unwrap();
    run(state, modify(id(1), InstanceChange::want(AdminState::Down))).unwrap();
    run(state, start(id(2))).unwrap();
    // As after a restore in place, for which the guest was stopped.
    run(state, modify(id(1), InstanceChange::want(AdminState::Up))).unwrap();
}

#[test]
fn beyond_every_quota_a_guest_is_restarted_and_nothing_grows() {
    let quota = Resource::ALL.into_iter().map(|resource| (resource, 0)).collect();
    let state = &mut class(Project { quota, ..Project::default() });
    let (old, disk) = (state.instances[&INSTANCE].run, state.instances[&INSTANCE].disks[0].clone());
    let memory = |mib| {
        let beparams = [("maxmem".to_owned(), Some(ParamValue::Int(mib)))].into();
        modify(INSTANCE, InstanceChange { beparams, ..InstanceChange::default() })
    };
    let snapshot = |number, purpose| {
        let id = SnapshotId(Uuid::from_u128(number));
        vec![Command::Snapshot(SnapshotChange::Begin {
            id,
            instance: INSTANCE,
            name: format!("s{number}"),
            purpose,
            job: None,
        })]
    };
    assert_refused(state, memory(4096), "MiB of memory");
    let ver = disk.mirror.unwrap().ver;
    assert_refused(state, vec![Command::Grow { disk: disk.id, ver, size_mib: disk.size_mib + 1 }], "MiB of disks");
    assert_refused(state, snapshot(1, Purpose::User), "disks and snapshots");
    run(state, snapshot(2, Purpose::Backup)).unwrap();
    run(state, memory(64)).unwrap();
    let disown = old.map(|run| Command::Disown { instance: INSTANCE, run, want: None });
    run(state, disown.into_iter().chain([Command::Own { instance: INSTANCE, node: NodeId(1) }]).collect()).unwrap();
}

#[test]
fn an_ended_project_starts_nothing_until_its_date_is_moved() {
    let ending = |at| Project { ends: Some(Timestamp(at)), ..Project::default() };
    let end = |at| vec![Command::Project(ProjectChange::End { name: "class".into(), ends: Timestamp(at) })];
    let (state, start) = (&mut class(ending(1)), || start(INSTANCE));
    assert_refused(state, end(0), "another end date");
    run(state, [end(1), start(), modify(INSTANCE, InstanceChange::want(AdminState::Down))].concat()).unwrap();
    // A job that has read the project before its end does not reopen it.
    set(state, ending(1));
    assert_refused(state, start(), "has ended");
    assert_refused(state, creation(1, "bob", false), "has ended");
    set(state, ending(9));
    run(state, start()).unwrap();
}

#[test]
fn a_template_is_never_wanted_up() {
    let state = &mut class(Project::default());
    let beparams = [("template".to_owned(), Some(ParamValue::Bool(true)))].into();
    let flag = modify(INSTANCE, InstanceChange { beparams, ..InstanceChange::default() });
    assert_refused(state, flag.clone(), "be a template");
    run(state, [modify(INSTANCE, InstanceChange::want(AdminState::Down)), flag].concat()).unwrap();
    assert_refused(state, modify(INSTANCE, InstanceChange::want(AdminState::Up)), "be a template");
}

#[test]
fn rights_end_with_the_membership_and_pass_to_no_namesake() {
    let state = &mut class(Project::default());
    let sees = |state: &State, user: &str| {
        state.accounts.rights(&Grantee { user: user.into(), token: None }).shows(&state.instances[&INSTANCE])
    };
    assert!(sees(state, "ana") && !sees(state, "bob"));
    run(state, replacement(state, Project::default())).unwrap();
    assert!(!sees(state, "ana"));
    set(state, Project::default());
    assert!(sees(state, "ana"));
    run(state, vec![user("ana", UserChange::Remove), add_user("ana")]).unwrap();
    set(state, Project::default());
    assert!(!sees(state, "ana"));
}

#[test]
fn no_two_users_have_one_label() {
    let state = &mut class(Project::default());
    run(state, ["Ana", "Bia.Lima", "a.b", "a_b", "_"].map(add_user).into()).unwrap();
    let labels = Vec::from_iter(state.accounts.users.keys().map(|user| state.accounts.label_of(user)));
    assert!(labels.contains(&"ana".into()) && labels.contains(&"bia-lima".into()), "{labels:?}");
    assert_eq!(std::collections::BTreeSet::from_iter(&labels).len(), labels.len(), "{labels:?}");
    assert!(labels.iter().all(|label| crate::network::is_dns_label(label)), "{labels:?}");
}

#[test]
fn a_project_is_replaced_only_as_it_was_read_and_keeps_its_groups() {
    let state = &mut class(Project::default());
    let group = |change| vec![Command::ChangeUserGroup { group: "3b".into(), change, by: "root".into() }];
    let stale = replacement(state, Project::default());
    run(state, group(UserGroupChange::Add(GroupEdit::default()))).unwrap();
    set(state, Project { groups: ["3b".into()].into(), ..Project::default() });
    assert_refused(state, stale, "was changed after");
    assert_refused(state, replacement(&State::default(), Project::default()), "already in the cluster");
    assert_refused(state, group(UserGroupChange::Remove), "project 'class'");
    set(state, Project::default());
    run(state, group(UserGroupChange::Remove)).unwrap();
}
