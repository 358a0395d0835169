//! Projects, templates and classes.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::grant::Grantee;
use model::project::Resource;
use model::user::{UserChange, UserRole};
use model::{AdminState, Command, JobStatus};
use protocol::Opcode;
use serde_json::{Value, json};

use crate::disks::created_mirrored;
use crate::lab::{Lab, Stop};
use crate::states::{modification, opcode};

fn on_class(id: &str, mut parameters: Value) -> Opcode {
    parameters["project_name"] = "class".into();
    opcode(id, parameters)
}

fn for_each_member(start: bool) -> Opcode {
    let parameters =
        json!({"source_name": "vm1", "prefix": "lab", "project": "class", "each_member": true, "start": start});
    opcode("OP_INSTANCE_CLONE_MANY", parameters)
}

/// The template vm1, and a project whose members are ana and bob.
fn class(lab: &Arc<Lab>) {
    for user in ["ana", "bob", "eve"] {
        let change = UserChange::Add { role: UserRole::None, password_hash: None };
        lab.apply(vec![Command::ChangeUser { user: user.into(), change, by: "root".into() }]).unwrap();
    }
    lab.run_to_success(created_mirrored("vm1", false));
    lab.run_to_success(opcode("OP_TAGS_SET", json!({"kind": "instance", "name": "vm1", "tags": ["trusted"]})));
    lab.run_to_success(modification(json!({"beparams": {"template": true}})));
    lab.run_to_success(on_class("OP_PROJECT_ADD", json!({"members": ["ana", "bob"], "templates": ["vm1"]})));
}

#[test]
fn a_class_is_cloned_into_its_own_network_reset_and_removed() {
    let lab = Lab::after(class);
    let refusal = lab.run(opcode("OP_INSTANCE_STARTUP", json!({"no_remember": true}))).unwrap_err();
    assert!(refusal.text.contains("template"), "{refusal}");

    assert_eq!(lab.run(for_each_member(true)), Ok(json!(["lab-ana", "lab-bob"])));
    assert_eq!(lab.run(for_each_member(true)), Ok(json!([])));
    let (state, old) = (lab.state(), lab.instance("lab-ana").unwrap());
    assert!(state.accounts.owns("ana", old.id) && !old.is_template() && old.tags.is_empty() && old.run.is_some());
    assert_eq!(old.nics[0].network, state.network_by_name("project-class").map(|(id, _)| id));
    assert!(state.firewall.applies("project-class", &old));

    let kept = lab.instance("lab-bob").unwrap().id;
    lab.run_to_success(on_class("OP_PROJECT_RESET", json!({"member": "ana"})));
    let new = lab.instance("lab-ana").unwrap();
    assert!(new.id != old.id && new.want == AdminState::Up && lab.state().accounts.owns("ana", new.id));
    assert_eq!(lab.instance("lab-bob").unwrap().id, kept);

    let protection = |on| json!({"instance_name": "lab-bob", "beparams": {"deletion_protection": on}});
    let removal = || on_class("OP_PROJECT_REMOVE", json!({"with_instances": true}));
    lab.run_to_success(modification(protection(true)));
    for refused in [removal(), on_class("OP_PROJECT_RESET", json!({})), on_class("OP_PROJECT_REMOVE", json!({}))] {
        assert!(lab.run(refused).is_err() && lab.instance("lab-ana").unwrap().id == new.id);
    }
    lab.run_to_success(modification(protection(false)));
    lab.run_to_success(on_class("OP_PROJECT_SET_PARAMS", json!({"members": ["ana"]})));
    lab.run_to_success(on_class("OP_PROJECT_RESET", json!({})));
    assert!(lab.instance("lab-ana").unwrap().id != new.id && lab.instance("lab-bob").unwrap().id == kept);
    lab.run_to_success(removal());
    let state = lab.state();
    assert_eq!((state.instances.len(), state.networks.len(), state.firewall.sets.len()), (1, 0, 0));
    assert!(state.project("class").is_none());
    lab.check();
}

#[test]
fn the_site_is_closed_whichever_networks_a_project_has() {
    for (networks, exceptions) in [
        (json!(null), " except to network:project-class"),
        (json!(["lan", "public"]), " except to network:lan except udp 53 except tcp 53"),
        (json!([""]), ""),
    ] {
        let lab = Lab::new();
        for (name, subnet) in [("lan", "10.7.0.0/24"), ("public", "198.51.100.0/24")] {
            lab.run_to_success(opcode("OP_NETWORK_ADD", json!({"network_name": name, "network": subnet})));
        }
        lab.run_to_success(on_class("OP_PROJECT_ADD", json!({"networks": networks})));
        let rule = format!("out deny any to 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16{exceptions}");
        assert_eq!(lab.state().firewall.sets["project-class"].rules, [rule.parse::<model::firewall::Rule>().unwrap()]);

        lab.run_to_success(on_class("OP_PROJECT_SET_PARAMS", json!({"networks": ["public"]})));
        let rule = "out deny any to 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16 except udp 53 except tcp 53";
        assert_eq!(lab.state().firewall.sets["project-class"].rules, [rule.parse::<model::firewall::Rule>().unwrap()]);
    }
}

#[test]
fn each_member_has_a_quota_unless_it_is_lifted() {
    let lab = Lab::new();
    lab.run_to_success(on_class("OP_PROJECT_ADD", json!({"member_instances": 7, "member_vcpus": "none"})));
    let expected = [(Resource::Instances, 7), (Resource::Memory, 16_384), (Resource::Snapshots, 10)];
    assert_eq!(lab.state().project("class").unwrap().member_quota, expected.into());
}

#[test]
fn numbered_clones_run_on_all_servers() {
    let lab = Lab::after(class);
    lab.run_to_success(opcode(
        "OP_INSTANCE_CLONE_MANY",
        json!({"source_name": "vm1", "prefix": "lab", "count": 6, "start": true}),
    ));
    let clones = Vec::from_iter((1..=6).map(|number| lab.instance(&format!("lab-{number:02}")).unwrap()));
    assert!(clones.iter().all(|clone| clone.run.is_some()));
    assert_eq!(BTreeSet::from_iter(clones.iter().map(|clone| clone.primary.0)), [1, 2, 4].into());
    lab.check();
}

#[test]
fn a_class_or_a_reset_that_a_quota_would_cut_short_is_not_begun() {
    let lab = Lab::after(class);
    let limit = |count| lab.run_to_success(on_class("OP_PROJECT_SET_PARAMS", json!({"max_instances": count})));
    limit(1);
    assert!(lab.run(for_each_member(false)).unwrap_err().text.contains("2 clones would make 2"));
    assert_eq!(lab.state().instances.len(), 1);
    limit(2);
    lab.run_to_success(for_each_member(false));
    limit(1);
    assert!(lab.run(on_class("OP_PROJECT_RESET", json!({}))).unwrap_err().text.contains("with a quota of 1"));
    assert_eq!(lab.state().instances.len(), 3);
}

#[test]
fn of_concurrent_creations_exactly_the_quota_succeeds() {
    let lab = Lab::after(class);
    lab.run_to_success(on_class("OP_PROJECT_SET_PARAMS", json!({"max_instances": 3})));
    let create = |number| {
        let request = crate::disks::mirrored(&format!("new{number}"));
        Opcode::InstanceCreate(Box::new(protocol::op::InstanceCreate {
            project: Some("class".into()),
            start: false,
            ..request
        }))
    };
    let jobs = Vec::from_iter((0..8).map(|number| lab.submit(create(number))));
    lab.become_master(1).settle();
    let refusals = Vec::from_iter(jobs.iter().filter(|job| lab.status(**job) != JobStatus::Success));
    assert!(refusals.iter().all(|job| lab.outcome(**job).unwrap_err().text.contains("quota")));
    assert_eq!((refusals.len(), lab.state().instances.len()), (5, 4));
    lab.check();
}

#[test]
fn a_member_gets_only_the_listed_operations_and_choices() {
    let lab = Lab::after(class);
    lab.run_to_success(created_mirrored("secret", false));
    lab.run_to_success(for_each_member(false));
    lab.run_to_success(opcode("OP_INSTANCE_STARTUP", json!({"instance_name": "lab-bob"})));
    let state = lab.state();
    let own = |id, mut parameters: Value| {
        parameters["instance_name"] = "lab-ana".into();
        opcode(id, parameters)
    };
    let create = |mut parameters: Value| {
        parameters.as_object_mut().unwrap().entry("source_name").or_insert("vm1".into());
        on_class("OP_PROJECT_CREATE_INSTANCE", parameters)
    };
    let resize = |name| modification(json!({"instance_name": name, "beparams": {"vcpus": 2}}));
    let disk = json!({"disks": [{"action": "add", "index": -1, "disk": {"size": 8}}]});
    for (user, mut op, refusal) in [
        ("ana", own("OP_SNAPSHOT_ROLLBACK", json!({"snapshot_name": "a"})), None),
        ("ana", resize("lab-ana"), None),
        ("bob", resize("lab-bob"), Some("shut it down")),
        ("ana", resize("lab-bob"), Some("not known")),
        ("ana", resize("vm1"), Some("not known")),
        ("ana", own("OP_INSTANCE_MIGRATE", json!({})), Some("OP_INSTANCE_MIGRATE")),
        ("ana", own("OP_INSTANCE_SET_PARAMS", disk), Some("'disks'")),
        ("ana", own("OP_INSTANCE_SET_PARAMS", json!({"hvparams": {"boot_order": "cdrom"}})), Some("'hvparams'")),
        ("ana", own("OP_INSTANCE_SET_PARAMS", json!({"beparams": {"template": true}})), Some("beparams/template")),
        ("ana", create(json!({"network": "project-class"})), None),
        ("ana", create(json!({"source_name": "lab-ana"})), None),
        ("ana", create(json!({"source_name": "lab-bob"})), Some("offers no template")),
        ("ana", create(json!({"source_name": "secret"})), Some("offers no template")),
        ("ana", create(json!({"network": "lan"})), Some("offers no network")),
        ("ana", create(json!({"pool": "default"})), Some("offers no pool")),
        ("ana", create(json!({"member": "bob"})), Some("somebody else")),
        ("ana", create(json!({"instance_name": "db.example.org"})), Some("one word")),
        ("eve", create(json!({})), Some("this project")),
    ] {
        jobs::members::complete(&state, user, &mut op);
        let rights = state.accounts.rights(&Grantee { user: user.into(), token: None });
        match (jobs::grants::check(&state, &rights, &op), refusal) {
            (Ok(()), None) => {}
            (Err(failure), Some(words)) if failure.text.contains(words) => {}
            (outcome, _) => panic!("{user}, {op:?}: {outcome:?}"),
        }
    }
}

#[test]
fn a_change_undoes_nothing_that_happens_while_its_master_is_replaced() {
    let removal = || Command::Project(model::project::ProjectChange::Remove { name: "class".into() });
    let user = |change| Command::ChangeUser { user: "ana".into(), change, by: "root".into() };
    let namesake = || [UserChange::Remove, UserChange::Add { role: UserRole::None, password_hash: None }].map(user);
    for meanwhile in [vec![removal()], namesake().into()] {
        let mut refusals = 0;
        for (point, lab) in Lab::after(class).forks() {
            let job = lab.submit(on_class("OP_PROJECT_SET_PARAMS", json!({"max_instances": 3})));
            lab.stop_at(point, Stop::Death);
            if lab.become_master(2).settle() {
                break;
            }
            lab.stop_at(usize::MAX, Stop::Death);
            lab.apply(meanwhile.clone()).unwrap();
            assert!(lab.become_master(2).settle());
            assert!(lab.state().project("class").is_none_or(|it| !it.members.contains("ana")), "at point {point}");
            refusals += usize::from(lab.outcome(job).is_err());
        }
        assert!(refusals > 0);
    }
}

#[test]
fn a_class_is_served_while_the_primary_node_of_its_template_is_dead() {
    let lab = Lab::after(class);
    let master_term = lab.become_master(2);
    crate::failures::declare_node01_dead(&lab);
    let job = lab.submit(for_each_member(true));
    master_term.settle();
    assert_eq!(lab.outcome(job), Ok(json!(["lab-ana", "lab-bob"])));
    assert_eq!(lab.instance("vm1").unwrap().primary.0, 2);
    assert!(lab.instance("lab-ana").unwrap().run.is_some());
}

#[test]
fn a_template_above_the_quota_of_a_member_is_warned_of() {
    let lab = Lab::after(class);
    lab.run_to_success(modification(json!({"beparams": {"vcpus": 2}})));
    let warns = |op: Opcode| lab.lines(lab.run_to_success(op)).iter().any(|line| line.contains("--member-vcpus"));
    let other = json!({"project_name": "other", "templates": ["vm1"], "member_vcpus": 1});
    assert!(warns(opcode("OP_PROJECT_ADD", other)));
    assert!(warns(on_class("OP_PROJECT_SET_PARAMS", json!({"member_vcpus": 1}))));
    assert!(!warns(on_class("OP_PROJECT_SET_PARAMS", json!({"member_vcpus": 2}))));
}

#[test]
fn a_class_from_a_directory_says_who_is_missing_or_unconfirmed() {
    use model::directory::{DirectoryChange, Person};
    use model::user_group::{GroupEdit, UserGroupChange};

    let directory = |change| Command::ChangeDirectory { directory: "school".into(), change, by: "root".into() };
    let with_directory = |kind: &str| {
        let lab = Lab::after(class);
        let settings = json!({
            "kind": kind, "urls": [], "account": "", "secret": "hush", "fingerprints": [], "recheck_s": 1, "lifetime_s": 60,
        });
        let edit = GroupEdit { add_directory_groups: ["school:3b".parse().unwrap()].into(), ..GroupEdit::default() };
        let group =
            Command::ChangeUserGroup { group: "pupils".into(), change: UserGroupChange::Add(edit), by: "root".into() };
        lab.apply(vec![directory(DirectoryChange::Add(serde_json::from_value(settings).unwrap())), group]).unwrap();
        lab.run_to_success(on_class("OP_PROJECT_SET_PARAMS", json!({"members": [""], "groups": ["pupils"]})));
        lab
    };
    let refusal = with_directory("ad").run(for_each_member(false)).unwrap_err();
    assert!(refusal.text.contains("'cardume directory import --group pupils school'"), "{refusal}");

    let lab = with_directory("oidc");
    let refusal = lab.run(for_each_member(false)).unwrap_err();
    assert!(refusal.text.contains("when they first sign in"), "{refusal}");
    let person =
        |name: &str| Person { id: name.into(), name: name.into(), groups: ["3b".into()].into(), is_disabled: false };
    let confirm = DirectoryChange::Confirm { people: vec![person("bia"), person("rui")], may_add: true };
    lab.apply(vec![directory(confirm), directory(DirectoryChange::Withdraw { id: "bia".into() })]).unwrap();
    let lines = lab.lines(lab.run_to_success(for_each_member(false)));
    assert!(lines.iter().any(|line| line.contains("no longer confirms them: bia@school. ")), "{lines:?}");
    assert!(lab.instance("lab-bia").is_some());
}
