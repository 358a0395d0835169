//! Standby copies. The other site's backups are this cluster's own, relabelled.

use std::sync::Arc;

use model::firewall::Following;
use model::standby::{LastBackup, StandbyChange, StandbyCopy};
use model::{AdminState, Command, InstanceChange, Uuid};
use protocol::Opcode;
use protocol::backups::BackupEntry;
use serde_json::{Value, json};

use crate::backups::{backup, contents, with_mirrored};
use crate::interruption::{Case, case, succeeds};
use crate::lab::{Fault, Lab};
use crate::operations::{guest, remove, shutdown};

fn op(verb: &str, parameters: Value) -> Opcode {
    Opcode::read(&format!("OP_STANDBY_{verb}"), parameters.as_object().unwrap().clone()).unwrap()
}

fn add() -> Opcode {
    op("ADD", json!({"instance_name": "vm1", "target": "nas", "replace": true}))
}

fn update() -> Opcode {
    op("UPDATE", json!({"instance_name": "vm1"}))
}

fn promote(planned: bool) -> Opcode {
    op("PROMOTE", json!({"instance_names": ["vm1"], "planned": planned}))
}

fn handover() -> Opcode {
    op("HANDOVER", json!({"instance_name": "vm1", "target": "nas"}))
}

/// Stores a backup by the other site, which is a changed copy of the first one on the target.
fn publish(lab: &Lab, id: &str, change: impl FnOnce(&mut BackupEntry, &mut Value)) {
    let repository = lab.machine(1).repository;
    let (mut entry, mut manifest) = repository.lock()[0].clone();
    (entry.id, entry.cluster_id) = (id.into(), Some(Uuid::from_u128(99)));
    let mut config: Value = serde_json::from_str(&manifest.0).unwrap();
    change(&mut entry, &mut config["instance"]);
    manifest.0 = config.to_string();
    repository.lock().push((entry, manifest));
}

fn at_both_sites(lab: &Arc<Lab>) {
    with_mirrored(lab);
    lab.run(shutdown("vm1")).unwrap();
    lab.run(backup()).unwrap();
    publish(lab, "first", |_, _| {});
}

fn with_copy(lab: &Arc<Lab>) {
    at_both_sites(lab);
    lab.run(remove("vm1", false)).unwrap();
    lab.run(add()).unwrap();
}

fn outdated(lab: &Arc<Lab>) {
    with_copy(lab);
    publish(lab, "second", |entry, instance| {
        entry.site.last = Some(LastBackup::Handover);
        instance["tags"] = json!(["new"]);
    });
}

fn lacks_first_disk(lab: &Arc<Lab>) {
    with_copy(lab);
    publish(lab, "fewer", |entry, instance| {
        entry.disks[0].size = entry.disks.pop().unwrap().size;
        instance["disks"].as_array_mut().unwrap().remove(0);
    });
}

fn record(lab: &Lab) -> StandbyCopy {
    lab.state().sites.copies[&lab.instance("vm1").unwrap().id].clone()
}

#[track_caller]
fn assert_holds(lab: &Lab, backup: &str) {
    let (copy, instance) = (record(lab), lab.instance("vm1").unwrap());
    assert_eq!((copy.content.unwrap().backup.as_str(), copy.undo, copy.test), (backup, None, None));
    assert_eq!((instance.want, instance.owner, lab.state().snapshots.len()), (AdminState::Offline, None, 0));
}

fn last_backup(lab: &Lab) -> BackupEntry {
    lab.machine(1).repository.lock().last().unwrap().0.clone()
}

#[test]
fn a_failed_test_is_recorded_until_one_passes() {
    let (lab, test) = (Lab::after(with_copy), || op("TEST", json!({"instance_names": ["vm1"]})));
    lab.fault("start", 1, Fault::Refused);
    lab.run(test()).unwrap_err();
    lab.run(update()).unwrap();
    let verdict = || lab.state().backups.boot_test(lab.instance("vm1").unwrap().id).map(|test| test.verdict);
    assert_eq!(verdict(), Some(model::backup::BootVerdict::Failed));
    lab.run(test()).unwrap();
    assert_eq!(verdict(), Some(model::backup::BootVerdict::Passed));
}

#[test]
fn a_copy_whose_backup_is_marked_fails_until_it_has_a_better_one() {
    let lab = Lab::after(with_copy);
    lab.machine(1).repository.lock().last_mut().unwrap().0.doubt = Some(model::backup::Doubt::DamagedReplica);
    lab.run(update()).unwrap_err();
    assert!(record(&lab).failure.unwrap().text.contains("holds wrong data"));
    publish(&lab, "second", |_, _| {});
    lab.run(update()).unwrap();
    assert_holds(&lab, "second");
    assert!(record(&lab).failure.is_none());
}

#[test]
fn a_test_leaves_the_memory_that_a_takeover_needs() {
    let (lab, test) = (Lab::after(with_copy), || op("TEST", json!({"instance_names": ["vm1"]})));
    let (state, copy) = (lab.state(), lab.instance("vm1").unwrap());
    let Opcode::InstanceCreate(mut other) = crate::disks::created_mirrored("vm2", true) else { unreachable!() };
    (other.pnode, other.snode) = (Some(state.node_name(copy.secondaries[0])), Some(state.node_name(copy.primary)));
    lab.run(Opcode::InstanceCreate(other)).unwrap();
    let both_mib = state.memory_mib(&copy) + state.memory_mib(&lab.instance("vm2").unwrap());
    let set_free = |mib| lab.inner().machines.values_mut().for_each(|machine| machine.memory_free_mib = mib);
    set_free(both_mib - 1);
    let failure = lab.run(test()).unwrap_err();
    assert!(failure.text.contains("for a takeover"), "{failure}");
    set_free(both_mib);
    lab.run(test()).unwrap();
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds(
            "standby add",
            |lab| {
                at_both_sites(lab);
                lab.run(remove("vm1", false)).unwrap();
            },
            || op("ADD", json!({"instance_name": "vm1", "target": "nas", "pnode": "node01", "snode": "node02"})),
            |lab| assert_holds(lab, "first"),
        ),
        succeeds("standby add of what exists", at_both_sites, add, |lab| {
            assert_holds(lab, "first");
            assert_eq!(last_backup(lab).site.last, Some(LastBackup::Superseded));
        }),
        succeeds("standby update", outdated, update, |lab| {
            assert_holds(lab, "second");
            assert_eq!(contents(lab, "vm1"), ["second", "second"]);
            assert!(lab.instance("vm1").unwrap().tags.contains("new"));
        }),
        succeeds("standby update to new disks", lacks_first_disk, update, |lab| {
            assert_holds(lab, "fewer");
            assert_eq!(contents(lab, "vm1"), ["fewer"]);
        }),
        case(
            "standby update that fails",
            |lab| {
                outdated(lab);
                lab.fault("backup_task", 1000, Fault::Failed);
            },
            update,
            |lab, _| {
                assert_holds(lab, "first");
                assert!(record(lab).failure.is_some() && lab.instance("vm1").unwrap().tags.is_empty());
            },
        ),
        succeeds(
            "standby test",
            with_copy,
            || op("TEST", json!({"instance_names": ["vm1"]})),
            |lab| assert_holds(lab, "first"),
        ),
        succeeds("standby promote", with_copy, || promote(false), |lab| assert!(guest(lab, "vm1").is_some())),
        succeeds(
            "standby promote, planned",
            outdated,
            || promote(true),
            |lab| {
                assert_eq!(contents(lab, "vm1"), ["second", "second"]);
                assert!(guest(lab, "vm1").is_some() && lab.state().sites.copies.is_empty());
            },
        ),
        succeeds("standby handover", with_mirrored, handover, |lab| {
            assert_holds(lab, &last_backup(lab).id);
            assert_eq!(last_backup(lab).site.last, Some(LastBackup::Handover));
        }),
    ]
}

#[test]
fn received_paths_are_refused_even_for_root() {
    let lab = Lab::after(with_copy);
    lab.apply(vec![Command::SetAllowedPaths { add: Default::default(), remove: ["/".to_owned()].into() }]).unwrap();
    publish(&lab, "second", |_, instance| instance["osparams"] = json!({"os-image": "/etc/shadow"}));
    assert!(lab.run(update()).unwrap_err().text.contains("allowed-path"));
    assert_holds(&lab, "first");
}

#[test]
fn a_grown_disk_is_kept_and_a_removed_one_replaces_all() {
    let lab = Lab::after(with_copy);
    let disks = || lab.instance("vm1").unwrap().disks;
    let first = disks()[0].clone();
    publish(&lab, "grown", |entry, instance| {
        entry.disks[0].size += 1 << 20;
        instance["disks"][0]["size_mib"] = json!(first.size_mib + 1);
    });
    lab.run(update()).unwrap();
    assert_eq!((disks()[0].id, disks()[0].size_mib), (first.id, first.size_mib + 1));
    publish(&lab, "fewer", |_, instance| drop(instance["disks"].as_array_mut().unwrap().pop()));
    lab.run(update()).unwrap();
    assert_holds(&lab, "fewer");
    // The remaining disk is smaller again, so it is restored without the old one.
    assert_eq!(contents(&lab, "vm1"), ["disk0.raw"]);
}

#[test]
fn nothing_overwrites_disks_whose_last_backup_has_failed() {
    let lab = Lab::after(at_both_sites);
    let before = contents(&lab, "vm1");
    lab.fault("backup_task", 1, Fault::Failed);
    lab.run(add()).unwrap_err();
    assert!(lab.run(update()).unwrap_err().text.contains("last backup of 'vm1' is missing"));
    assert_eq!(contents(&lab, "vm1"), before);
    lab.run(add()).unwrap();
    assert_holds(&lab, "first");
}

#[test]
fn a_handover_that_was_called_off_is_not_promoted_as_planned() {
    let lab = Lab::after(outdated);
    lab.run(update()).unwrap();
    let (instance, site) = (lab.instance("vm1").unwrap().id, record(&lab).settings.source);
    let mark = json!({"instance": instance, "number": 1, "site": site, "at": 0, "repository_id": "r"});
    let change = StandbyChange::Seen(serde_json::from_value(mark).unwrap());
    lab.apply(vec![Command::Standby { instance, change }]).unwrap();
    assert!(lab.run(promote(true)).unwrap_err().text.contains("was not handed over"));
    let change = Box::new(InstanceChange::want(AdminState::Up));
    lab.apply(vec![Command::ModifyInstance { instance, change }]).unwrap_err();
    lab.run(promote(false)).unwrap();
    assert_eq!((lab.state().sites.promoted[&instance].number, lab.state().sites.rival(instance)), (2, None));
}

#[test]
fn a_copy_is_renamed_without_a_script_and_can_be_removed() {
    let lab = Lab::after(with_copy);
    let runs = lab.state().last_run;
    let rename = json!({"instance_name": "vm1", "new_name": "vm2", "name_check": false, "ip_check": false});
    lab.run(Opcode::read("OP_INSTANCE_RENAME", rename.as_object().unwrap().clone()).unwrap()).unwrap();
    assert!(!lab.instance("vm2").unwrap().os.is_empty());
    assert_eq!(lab.state().last_run, runs, "its disks were opened");
    lab.run(remove("vm2", false)).unwrap();
    assert!(lab.state().sites.copies.is_empty());
}

#[test]
fn a_copy_that_has_lost_its_snapshot_is_restored_before_its_promotion() {
    let lab = Lab::after(with_copy);
    let mixed = lab.instance("vm1").unwrap();
    let change = StandbyChange::Begin { undo: model::SnapshotId(Uuid::from_u128(5)), test: None };
    lab.apply(vec![Command::Standby { instance: mixed.id, change }]).unwrap();
    let as_it_is = op("PROMOTE", json!({"instance_names": ["vm1"], "update": false}));
    assert!(lab.run(as_it_is).unwrap_err().text.contains("holds no whole backup"));
    lab.run(promote(false)).unwrap();
    assert_ne!(lab.instance("vm1").unwrap().disks[0].id, mixed.disks[0].id);
}

#[test]
fn a_nic_does_not_land_on_this_clusters_default_bridge() {
    let lab = Lab::after(at_both_sites);
    let link = || {
        let instance = lab.instance("vm1").unwrap();
        lab.state().nicparams_of(&instance, &instance.nics[0])["link"].to_string()
    };
    let there = link();
    lab.run(remove("vm1", false)).unwrap();
    lab.change_cluster(|cluster| drop(cluster.nicparams.insert("link".into(), model::ParamValue::Text("mgmt".into()))));
    lab.run(add()).unwrap();
    assert_eq!(link(), there);
}

#[test]
fn add_follows_the_cluster_that_has_promoted_last() {
    let lab = Lab::after(with_copy);
    publish(&lab, "promoted", |entry, _| (entry.cluster_id, entry.site.promotion) = (Some(Uuid::from_u128(98)), 1));
    lab.run(update()).unwrap();
    assert_holds(&lab, "first");
    lab.run(add()).unwrap();
    assert_holds(&lab, "promoted");
}

#[test]
fn a_changed_serial_number_reaches_the_copy() {
    let lab = Lab::after(with_copy);
    publish(&lab, "second", |_, instance| instance["disks"][0]["identity"] = json!({"serial": "data"}));
    lab.run(update()).unwrap();
    assert_eq!(lab.instance("vm1").unwrap().disks[0].identity.serial.as_deref(), Some("data"));
}

#[test]
fn a_full_update_to_new_disks_does_not_need_the_old_ones() {
    let lab = Lab::after(lacks_first_disk);
    lab.fault("read_capture", 1000, Fault::Refused);
    assert!(lab.run(update()).unwrap_err().text.contains("standby update --full vm1"));
    assert_holds(&lab, "first");
    lab.run(op("UPDATE", json!({"instance_name": "vm1", "full": true}))).unwrap();
    assert_holds(&lab, "fewer");
}

#[test]
fn a_guest_that_does_not_shut_down_is_neither_killed_nor_handed_over() {
    let lab = Lab::after(with_mirrored);
    lab.change_machine(1, |machine| machine.ignores_shutdown = true);
    assert!(lab.run(handover()).unwrap_err().text.contains("was not handed over"));
    assert!(guest(&lab, "vm1").is_some() && lab.state().sites.copies.is_empty());
    assert_eq!((lab.instance("vm1").unwrap().want, last_backup(&lab).site.last), (AdminState::Up, None));
}

#[test]
fn no_forged_number_pins_a_copy() {
    let lab = Lab::after(with_copy);
    publish(&lab, "absurd", |entry, _| entry.site.promotion = u32::MAX);
    lab.run(update()).unwrap();
    assert_holds(&lab, "first");

    publish(&lab, "forged", |entry, _| entry.site.promotion = 1000);
    lab.run(update()).unwrap();
    let (instance, site) = (lab.instance("vm1").unwrap().id, record(&lab).settings.source);
    let marks = [1000, u32::MAX].map(|number| {
        let mark = json!({"instance": instance, "number": number, "site": site, "at": 0, "repository_id": "r"});
        serde_json::from_value(mark).unwrap()
    });
    lab.apply(protocol::standby::news(&lab.state(), &marks, model::Timestamp(0))).unwrap();
    assert_eq!(lab.state().sites.elsewhere[&instance].number, 1000);
    publish(&lab, "real", |_, _| {});
    assert!(lab.lines(lab.run_to_success(update())).concat().contains("--reset"));
    assert_holds(&lab, "forged");

    lab.run(op("UPDATE", json!({"instance_name": "vm1", "reset": true}))).unwrap();
    assert_holds(&lab, "real");
    publish(&lab, "later", |_, _| {});
    lab.run(update()).unwrap();
    assert_holds(&lab, "later");
}

/// Like [`publish`], for an instance with these rule sets and only its first `disks`.
fn publish_with_sets(lab: &Lab, id: &str, sets: &[&str], disks: usize) {
    publish(lab, id, |entry, instance| {
        entry.disks.truncate(disks);
        instance["disks"].as_array_mut().unwrap().truncate(disks);
    });
    let repository = lab.machine(1).repository;
    let mut stored = repository.lock();
    let manifest = &mut stored.last_mut().unwrap().1;
    let mut config: Value = serde_json::from_str(&manifest.0).unwrap();
    for name in sets {
        config["rule_sets"][*name] = json!(model::firewall::RuleSet::default());
    }
    manifest.0 = config.to_string();
}

#[test]
fn an_update_detaches_only_the_rule_sets_that_the_source_has_dropped() {
    let lab = Lab::after(with_copy);
    let sets_after = |id: &str, sets: &[&str], disks: usize| {
        publish_with_sets(&lab, id, sets, disks);
        lab.run(update()).unwrap();
        assert_holds(&lab, id);
        Vec::from_iter(lab.state().firewall.saved_for(&lab.instance("vm1").unwrap()).into_keys())
    };
    assert_eq!(sets_after("second", &["a", "b", "c"], 2), ["a", "b", "c"]);
    assert_eq!(sets_after("third", &["a", "b"], 2), ["a", "b"]);
    assert_eq!(sets_after("fewer", &["a"], 1), ["a"]);
    assert_eq!(sets_after("last", &[], 1), [""; 0]);
    assert_eq!(lab.state().firewall.sets.len(), 3);
}

#[test]
fn a_rule_set_follows_the_source_unless_it_was_edited_or_protects_other_instances() {
    let lab = Lab::after(with_copy);
    let modify = |mut change: Value| {
        change["set_name"] = json!("www");
        lab.run_to_success(Opcode::read("OP_FIREWALL_SET_PARAMS", change.as_object().unwrap().clone()).unwrap());
    };
    // Returns the set's port after the source has changed it, and whether the update has warned.
    let after = |port: u16, disks: usize| {
        publish_with_sets(&lab, &format!("port{port}"), &["www"], disks);
        let repository = lab.machine(1).repository;
        if let Some((_, manifest)) = repository.lock().last_mut() {
            manifest.0 = manifest.0.replace(r#""rules":[]"#, &format!(r#""rules":["in allow tcp {port}"]"#));
        }
        let lines = lab.lines(lab.run_to_success(update())).concat();
        (*lab.state().firewall.sets["www"].rules[0].class.ports[0].start(), lines.contains("differs from the source"))
    };
    assert_eq!([after(1, 2), after(2, 2), after(3, 1)], [(1, false), (2, false), (3, false)]);
    modify(json!({"rules": ["in allow tcp 5"]}));
    assert_eq!([after(4, 1), after(5, 1), after(6, 1)], [(5, true), (5, false), (6, false)]);

    let mut state = model::State::clone(&lab.state());
    let (copy, mut other) = (lab.instance("vm1").unwrap().id, lab.instance("vm1").unwrap());
    (other.id, other.name) = (model::InstanceId(Uuid::from_u128(7)), "vm2".into());
    Arc::make_mut(&mut state.firewall).attached.insert(other.id, ["www".into()].into());
    state.instances.insert(other.id, other.clone());
    assert_eq!(state.following("www", copy), Following::Shared("vm2"));
    let mut newer = StandbyCopy::clone(&state.sites.copies[&copy]);
    newer.content.as_mut().unwrap().time.0 += 1;
    state.sites.copies.insert(other.id, newer);
    assert_eq!([copy, other.id].map(|id| state.following("www", id)), [Following::Newer, Following::Yes]);
}
