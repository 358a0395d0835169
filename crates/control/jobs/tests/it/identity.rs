//! Which backups and exports a name means, and what a copy shares with its original.

use std::sync::Arc;

use model::{Timestamp, Uuid};
use protocol::Opcode;
use protocol::backups::BackupEntry;
use serde_json::{Value, json};

use crate::backups::{op, restore, with_target};
use crate::disks::created_mirrored;
use crate::lab::Lab;
use crate::operations::{create, created, remove};
use crate::states::opcode;
use crate::systems::{export, import};

pub fn rename(from: &str, to: &str) -> Opcode {
    opcode("OP_INSTANCE_RENAME", json!({"instance_name": from, "new_name": to, "name_check": false, "ip_check": false}))
}

/// Returns the ID of a new backup.
pub fn back_up(lab: &Arc<Lab>, name: &str) -> String {
    lab.run(op("OP_BACKUP_RUN", json!({"instance_name": name}))).unwrap()["backup"].as_str().unwrap().to_owned()
}

pub fn keep_last(name: &str) -> Opcode {
    op("OP_BACKUP_FORGET", json!({"instance_name": name, "keep": {"last": 1}}))
}

/// Returns a cluster with a backup target and the stopped instances `vm1` and `new`.
pub fn with_two() -> Arc<Lab> {
    let lab = Lab::after(with_target);
    lab.run_to_success(created_mirrored("vm1", false));
    lab.run_to_success(created_mirrored("new", false));
    lab
}

pub fn swap_names(lab: &Arc<Lab>) {
    lab.run_to_success(rename("vm1", "old"));
    lab.run_to_success(rename("new", "vm1"));
}

/// Returns the ID of a new backup of `vm1` whose labels are then changed.
fn relabelled(lab: &Arc<Lab>, change: fn(&mut BackupEntry)) -> String {
    let id = back_up(lab, "vm1");
    change(&mut lab.machine(1).repository.lock().last_mut().unwrap().0);
    id
}

/// Returns the backup that the commands which use one take for `vm1`.
fn chosen(lab: &Arc<Lab>) -> Value {
    let mounted = lab.run(op("OP_BACKUP_MOUNT", json!({"instance_name": "vm1"}))).unwrap();
    let restored = lab.run(restore(json!({"replace": true}))).unwrap();
    assert_eq!(mounted["backup"], restored["backup"]);
    restored["backup"]["id"].clone()
}

#[test]
fn a_name_means_the_instance_that_has_it_now() {
    let lab = with_two();
    let [own, oldest, _] = ["new", "vm1", "vm1"].map(|name| back_up(&lab, name));
    swap_names(&lab);
    assert_eq!(chosen(&lab), own);
    assert_eq!(lab.run(keep_last("vm1")).unwrap(), json!([]));
    lab.run_to_success(remove("vm1", false));
    assert_eq!(lab.run(keep_last("vm1")).unwrap(), json!([]), "those backups belong to 'old'");
    assert_eq!(lab.run(keep_last("old")).unwrap(), json!([oldest]));
}

#[test]
fn the_backup_of_a_former_bearer_of_the_name_needs_its_id() {
    let lab = with_two();
    let id = back_up(&lab, "vm1");
    swap_names(&lab);
    let refusal = lab.run(restore(json!({"replace": true}))).unwrap_err();
    assert!(refusal.text.contains(&format!("--id {} chooses it", &id[..8])), "{refusal}");
    let job = lab.run_to_success(restore(json!({"replace": true, "backup_id": id})));
    assert!(lab.lines(job).concat().contains("another instance, which is now called old"));
}

#[test]
fn a_restore_under_a_free_name_says_that_the_backup_is_of_a_renamed_instance() {
    let lab = with_two();
    back_up(&lab, "vm1");
    swap_names(&lab);
    lab.run_to_success(remove("vm1", false));
    let job = lab.run_to_success(restore(json!({})));
    let job = lab.job(job);
    let line = job.ops[0].log.iter().find(|line| line.message.contains("the instance that is now called old"));
    assert_eq!(line.unwrap().severity, Some(model::LogSeverity::Warning));
}

#[test]
fn another_clusters_backups_are_restored_only_for_lack_of_own_ones_and_never_expire() {
    let by_uuid = |backup: &mut BackupEntry| backup.cluster_id = Some(Uuid::from_u128(99));
    let by_name = |backup: &mut BackupEntry| (backup.cluster_id, backup.cluster) = (None, "other".into());
    for foreign in [by_uuid, by_name] {
        let lab = with_two();
        let [_, newest] = [(); 2].map(|()| relabelled(&lab, foreign));
        assert_eq!(chosen(&lab), newest);
        let (without_uuid, own) = (relabelled(&lab, |backup| backup.cluster_id = None), back_up(&lab, "vm1"));
        relabelled(&lab, foreign);
        assert_eq!(chosen(&lab), own);
        assert_eq!(lab.run(keep_last("vm1")).unwrap(), json!([without_uuid]));
        lab.run_to_success(remove("vm1", false));
        assert!(lab.run(restore(json!({}))).unwrap_err().text.contains("choose a cluster with --cluster"));
    }
}

#[test]
fn a_rebuilt_cluster_continues_the_history_of_the_lost_one() {
    let lab = with_two();
    let inherited = relabelled(&lab, |backup| (backup.cluster_id, backup.time) = (None, Timestamp(0)));
    let own = back_up(&lab, "vm1");
    assert_eq!(lab.run(restore(json!({"replace": true, "at": 0}))).unwrap()["backup"]["id"], inherited);
    lab.run_to_success(remove("vm1", false));
    assert_eq!(chosen(&lab), own);
    assert_eq!(lab.run(keep_last("vm1")).unwrap(), json!([inherited]));
}

#[test]
fn a_cluster_of_the_same_name_that_still_makes_backups_is_not_lost() {
    let lab = with_two();
    relabelled(&lab, |backup| (backup.cluster_id, backup.time) = (Some(Uuid::from_u128(99)), Timestamp(0)));
    relabelled(&lab, |backup| backup.cluster_id = Some(Uuid::from_u128(99)));
    back_up(&lab, "vm1");
    let job = lab.run_to_success(keep_last("vm1"));
    assert_eq!(lab.outcome(job).unwrap(), json!([]));
    assert!(lab.lines(job).concat().contains("WARNING: 2 backup(s) of another cluster"));
}

#[test]
fn no_copy_joins_a_service_or_is_exempt_from_backups() {
    let lab = Lab::after(with_target);
    crate::services::set_up(&lab);
    let mut original = create("vm1");
    (original.tags, original.start) = (["daily".into(), "no-backup".into(), "web".into()].into(), false);
    lab.run_to_success(Opcode::InstanceCreate(Box::new(original)));
    lab.run_to_success(export("node02"));
    back_up(&lab, "vm1");
    let imported = |name| import(name, ["node01", ""], "file");
    lab.run_to_success(opcode("OP_INSTANCE_CLONE", json!({"source_name": "vm1", "instance_name": "clone"})));
    lab.run_to_success(imported("import"));
    lab.run_to_success(restore(json!({"new_name": "restore"})));
    let tags = |name| Vec::from_iter(lab.instance(name).unwrap().tags).join(",");
    assert_eq!(["clone", "import", "restore"].map(tags), ["daily", "daily", ""]);
    for same in [imported("vm1"), restore(json!({}))] {
        lab.run_to_success(remove("vm1", false));
        lab.run_to_success(same);
        assert_eq!(tags("vm1"), "daily,no-backup,web");
    }
    lab.run_to_success(rename("vm1", "renamed"));
    for beside in [imported("vm1"), restore(json!({}))] {
        lab.run_to_success(beside);
        assert_eq!(tags("vm1"), "daily");
        lab.run_to_success(remove("vm1", false));
    }
}

#[test]
fn exports_that_only_share_their_name_are_told_apart() {
    let lab = Lab::with(created("vm1", false));
    lab.run_to_success(export("node04"));
    let earlier = lab.machine(4).exports;
    lab.run_to_success(remove("vm1", false));
    lab.run_to_success(created("vm1", false));
    let job = lab.run_to_success(export("node02"));
    assert!(lab.lines(job).concat().contains("Lost: the export 'vm1' on node04"));
    // As if the node had been down.
    lab.change_machine(4, |machine| machine.exports = earlier);
    assert!(lab.run(import("copy", ["node01", ""], "file")).unwrap_err().text.contains("choose one with --src-node"));
}

#[test]
fn a_backup_under_another_cluster_name_is_not_called_another_instances() {
    let lab = with_two();
    let old = relabelled(&lab, |backup| {
        (backup.cluster_id, backup.cluster, backup.time) = (None, "former".into(), Timestamp(0));
    });
    back_up(&lab, "vm1");
    let refusal = lab.run(restore(json!({"replace": true, "at": 0}))).unwrap_err().text;
    assert!(refusal.contains("was made by cluster 'former'") && refusal.contains(&old[..8]), "{refusal}");
}

#[test]
fn a_nic_gets_no_default_bridge_in_place_of_its_own_network() {
    let lab = Lab::new();
    crate::services::set_up(&lab);
    let network = lab.state().networks.values().next().unwrap().name.clone();
    let with_nic = |nic: Value| {
        let mut request = create("vm1");
        (request.nics, request.start) = (vec![serde_json::from_value(nic).unwrap()], false);
        Opcode::InstanceCreate(Box::new(request))
    };
    assert!(lab.run(with_nic(json!({"link": "?"}))).unwrap_err().text.contains("were on different networks"));
    lab.run_to_success(with_nic(json!({"link": "?", "network": network})));
    assert!(lab.instance("vm1").unwrap().nics[0].params.is_empty());
}

#[test]
fn a_copy_is_not_started_on_the_network_of_its_running_original() {
    let lab = Lab::after(crate::backups::backed_up);
    let failure = lab.run(restore(json!({"new_name": "copy", "start": true}))).unwrap_err();
    assert!(failure.text.contains("'vm1' has the addresses") && lab.instance("copy").is_none(), "{failure}");
    let clone = opcode("OP_INSTANCE_CLONE", json!({"source_name": "vm1", "instance_name": "clone", "start": true}));
    assert!(lab.run(clone.clone()).unwrap_err().text.contains("IP address of 'vm1'"));
    lab.run_to_success(restore(json!({"new_name": "isolated", "start": true, "no_nics": true})));
    lab.run_to_success(crate::operations::shutdown("vm1"));
    lab.run_to_success(restore(json!({"new_name": "copy", "start": true})));
    lab.run_to_success(clone);
}
