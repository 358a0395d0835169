//! A dry run of any opcode refuses what its real run refuses, with the same error.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::op::DEFINITIONS;
use serde_json::{Value, json};

use crate::disks::created_mirrored;
use crate::dry_runs::submit_dry;
use crate::lab::Lab;
use crate::operations::created;
use crate::states::{finish, opcode, with_all_storage};

/// The opcodes for which no input is wrong.
const INFALLIBLE: [&str; 4] =
    ["OP_CLUSTER_REDIST_CONF", "OP_CLUSTER_VERIFY_CONFIG", "OP_QUEUE_SET_DRAIN_FLAG", "OP_WATCHER_SET_PAUSE"];

/// Each case is an opcode, wrong parameters and a part of the refusal. The instance is vm1 unless another is named.
/// Prefer a mistake that is found late.
#[rustfmt::skip]
fn cases() -> Vec<(&'static str, Value, &'static str)> {
    let new = |name: &str| json!({
        "instance_name": name, "disk_template": "file", "disks": [{"size": 8}], "os_type": "plan9", "name_check": false,
    });
    let taken_mac = json!({"action": "add", "index": -1, "nic": {"mac": "aa:00:00:00:00:01"}});
    vec![
        ("OP_BACKUP_ATTACH", json!({"target": "ghost"}), "does not use the hypervisor kvm"),
        ("OP_BACKUP_DETACH", json!({"instance_name": "ghost"}), "not known"),
        ("OP_BACKUP_CANCEL_RESTORE", json!({}), "has no unfinished restore"),
        ("OP_BACKUP_FINISH_RESTORE", json!({}), "has no unfinished restore"),
        ("OP_BACKUP_EXPORT", json!({"target_node": "node03"}), "non-vm_capable"),
        ("OP_BACKUP_FORGET", json!({"target": "ghost", "instance_name": null, "backup_ids": ["0123456789"]}), "ghost"),
        ("OP_BACKUP_MOUNT", json!({"target": "ghost", "node_name": "node03"}), "is a witness"),
        ("OP_BACKUP_PREPARE", json!({"instance_name": "ghost"}), "not known"),
        ("OP_BACKUP_PRUNE", json!({"target": "ghost"}), "ghost"),
        ("OP_BACKUP_REMOVE", json!({"instance_name": "../ghost"}), "Invalid instance name"),
        ("OP_BACKUP_RESTORE", json!({"target": "ghost", "new_name": "vm3"}), "ghost"),
        ("OP_BACKUP_RESTORE_CONFIG", json!({"target": "ghost"}), "ghost"),
        ("OP_BACKUP_RESTORE_SITE", json!({"target": "ghost"}), "ghost"),
        ("OP_BACKUP_RUN", json!({"target": "ghost"}), "ghost"),
        ("OP_BACKUP_UNMOUNT", json!({"backup_id": "ghost"}), "hexadecimal digits"),
        ("OP_BACKUP_VERIFY", json!({"target": "ghost"}), "ghost"),
        ("OP_BACKUP_VERIFY_BOOT", json!({"target": "ghost"}), "ghost"),
        ("OP_CLUSTER_COPY_FILE", json!({"filename": "/none", "source": "node01"}), "is missing"),
        ("OP_CLUSTER_DRILL", json!({"source_node": "node01", "target_node": "node01"}), "two different nodes"),
        ("OP_CERTIFICATE_RENEW", json!({}), "orders no certificate"),
        ("OP_CLUSTER_RENAME", json!({"name": "ghost"}), "does not resolve"),
        ("OP_CLUSTER_RENEW_CRYPTO", json!({"rapi_certificate": {"file": {"source": "node01", "filename": "/none"}}}), "is missing"),
        ("OP_CLUSTER_RUN_COMMAND", json!({"command": "true", "nodes": ["ghost"]}), "not known"),
("OP_CLUSTER_REMOVE_RULE", json!({"tag": "ghost"}), "ghost"),
("OP_CLUSTER_SCHEDULE_BALANCE", json!({"interval": 100_000}), "1 day"),
("OP_CLUSTER_SET_RULE", json!({"tag": "a", "after": ["a"]}), "wait for itself"),
("OP_CLUSTER_SET_RULE", json!({"tag": "a", "affinity": "apart", "delay": 1}), "to start after"),
        ("OP_CLUSTER_SCHEDULE_DRILL", json!({"interval": 1}), "minute"),
        ("OP_CLUSTER_SET_ALLOWED_PATHS", json!({"add": ["relative"]}), "relative"),
        ("OP_CLUSTER_SET_PARAMS", json!({"nicparams": {"mode": "wireless"}}), "wireless"),
        ("OP_CLUSTER_SET_PARAMS", json!({"enabled_disk_templates": ["diskless"]}), "template"),
        ("OP_CLUSTER_UPGRADE", json!({"node_names": ["node09"]}), "node09"),
        ("OP_CLUSTER_SHUTDOWN", json!({"cancel": true}), "shut"),
        ("OP_CLUSTER_VERIFY", json!({"group_name": "ghost"}), "not known"),
        ("OP_CLUSTER_VERIFY_GROUP", json!({"group_name": "ghost"}), "not known"),
        ("OP_GROUP_ADD", json!({"group_name": "default"}), "already"),
        ("OP_GROUP_ASSIGN_NODES", json!({"group_name": "empty", "nodes": ["node02"]}), "different groups"),
        ("OP_GROUP_EVACUATE", json!({"group_name": "default"}), "Unable to move"),
        ("OP_GROUP_REMOVE", json!({"group_name": "default"}), "node01"),
        ("OP_GROUP_RENAME", json!({"group_name": "empty", "new_name": "default"}), "already"),
        ("OP_GROUP_SET_PARAMS", json!({"group_name": "empty", "ndparams": {"ghost": 1}}), "ghost"),
        ("OP_IMAGE_ADD", json!({"image_name": "a", "source": {"from": "file", "node": "node01", "path": "/a.raw"}, "cdrom": true}), "not an ISO image"),
("OP_IMAGE_PLAN_IMPORT", json!({"source": {"from": "file", "node": "node01", "path": "a.vmx"}}), "absolute"),
        ("OP_IMAGE_INSPECT", json!({"images": []}), "from 1 to 16 disks"),
        ("OP_IMAGE_REMOVE", json!({"image_name": "ghost"}), "There is no image"),
        ("OP_INSTANCE_ACTIVATE_DISKS", json!({}), "is running"),
        ("OP_INSTANCE_ADD_REPLICA", json!({"instance_name": "vm2", "node_name": "node02"}), "already"),
        ("OP_INSTANCE_CHANGE_GROUP", json!({}), "Unable to move"),
        ("OP_INSTANCE_CLONE", json!({"instance_name": "vm3", "source_name": "vm2", "snode": "node03"}), "node03"),
        ("OP_INSTANCE_CREATE", new("vm3"), "plan9"),
        ("OP_INSTANCE_CREATE", json!({"instance_name": "vm3", "disk_template": "file", "disks": [{"size": 8}], "name_check": false}), "use --image"),
        ("OP_INSTANCE_CREATE", json!({"instance_name": "vm3", "mode": "import"}), "No export found"),
        ("OP_INSTANCE_DEACTIVATE_DISKS", json!({}), "is running"),
        ("OP_INSTANCE_EVACUATE", json!({"node_name": "ghost"}), "not known"),
        ("OP_INSTANCE_FAILOVER", json!({"instance_name": "vm2", "target_node": "node04"}), "not a secondary"),
        ("OP_INSTANCE_FREEZE", json!({"instance_name": "vm2"}), "is not running"),
        ("OP_INSTANCE_GROW_DISK", json!({"disk": 0, "amount": 1_000_000}), "Not enough disk space"),
        ("OP_INSTANCE_MIGRATE", json!({"instance_name": "vm2"}), "can't be migrated"),
        ("OP_INSTANCE_MOVE", json!({"target_node": "node01"}), "already on"),
        ("OP_INSTANCE_MULTI_ALLOC", json!({"instances": [new("vm3")]}), "plan9"),
        ("OP_INSTANCE_MULTI_ALLOC", json!({"instances": [new("vm3"), new("vm3")]}), "listed twice"),
        ("OP_INSTANCE_QUERY_DATA", json!({"instances": ["ghost"]}), "not known"),
        ("OP_INSTANCE_REBOOT", json!({"instance_name": "ghost"}), "not known"),
        ("OP_INSTANCE_RECREATE_DISKS", json!({"instance_name": "vm2"}), "is still there"),
        ("OP_INSTANCE_REINSTALL", json!({"instance_name": "vm2", "os_type": "plan9"}), "plan9"),
        ("OP_INSTANCE_REMOVE", json!({"instance_name": "ghost"}), "not known"),
        ("OP_INSTANCE_REMOVE_REPLICA", json!({"instance_name": "vm2", "node_name": "node04"}), "node04"),
        ("OP_INSTANCE_RENAME", json!({"instance_name": "vm2", "new_name": "ghost"}), "does not resolve"),
        ("OP_INSTANCE_REPLACE_DISKS", json!({"instance_name": "vm2", "remote_node": "node03"}), "non-vm_capable"),
        ("OP_INSTANCE_RESTART", json!({"target_node": "ghost"}), "not known"),
        ("OP_INSTANCE_RETURN", json!({"node_name": "ghost"}), "not known"),
        ("OP_INSTANCE_SET_PARAMS", json!({"nics": [taken_mac, taken_mac]}), "aa:00:00:00:00:01"),
        ("OP_INSTANCE_SHUTDOWN", json!({"instance_name": "ghost"}), "not known"),
        ("OP_INSTANCE_STARTUP", json!({"instance_name": "vm2", "beparams": {"memory": 1_000_000}}), "memory"),
        ("OP_INSTANCE_TEST_BOOT", json!({"timeout": 0}), "between 1 and"),
        ("OP_INSTANCE_THAW", json!({"instance_name": "vm2"}), "is not running"),
        ("OP_INSTANCE_VERIFY_DISKS", json!({}), "not mirrored"),
        ("OP_NETWORK_ADD", json!({"network_name": "wan", "network": "10.9.0.0/24", "gateway": "10.8.0.1"}), "10.8.0.1"),
        ("OP_INSTANCE_CLONE_MANY", json!({"source_name": "vm2", "prefix": "a_b", "count": 2}), "host name"),
        ("OP_PROJECT_ADD", json!({"project_name": "class", "templates": ["vm2"]}), "is no template"),
        ("OP_PROJECT_SET_PARAMS", json!({"project_name": "ghost", "max_instances": 1}), "ghost"),
        ("OP_PROJECT_REMOVE", json!({"project_name": "ghost"}), "ghost"),
        ("OP_PROJECT_RESET", json!({"project_name": "ghost"}), "ghost"),
        ("OP_PROJECT_ASSIGN", json!({"project_name": "ghost"}), "ghost"),
        ("OP_PROJECT_CREATE_INSTANCE", json!({"project_name": "ghost", "source_name": "vm2"}), "ghost"),
        ("OP_SERVICE_ADD", json!({"service_name": "www", "address": "10.0.0.20:80"}), "in use"),
        ("OP_SERVICE_SET_PARAMS", json!({"service_name": "ghost", "sticky": true}), "ghost"),
        ("OP_SERVICE_REMOVE", json!({"service_name": "ghost"}), "ghost"),
        ("OP_FIREWALL_ADD", json!({"set_name": "www", "instances": ["ghost"]}), "ghost"),
        ("OP_FIREWALL_SET_PARAMS", json!({"set_name": "ghost", "incoming": "allow"}), "ghost"),
        ("OP_FIREWALL_REMOVE", json!({"set_name": "ghost"}), "ghost"),
        ("OP_POOL_ADD", json!({"pool_name": "ssd", "volume_group": "vg"}), "belongs to pool 'default'"),
        ("OP_POOL_SET_PARAMS", json!({"pool_name": "default", "new_name": "ssd"}), "follows the cluster's"),
        ("OP_POOL_REMOVE", json!({"pool_name": "default"}), "follows the cluster's"),
        ("OP_POOL_REBUILD", json!({"pool_name": "ghost", "node_name": "node02"}), "ghost"),
        ("OP_DRIVE_FORMAT", json!({"node_name": "node01", "drive": "PHOTOS", "pool": "hdd"}), "holds ntfs"),
        ("OP_DRIVE_REPLACE", json!({"node_name": "node01", "drive": "SYSTEM"}), "is in use"),
        ("OP_INSTANCE_MOVE_DISK", json!({"pool": "ghost"}), "ghost"),
        ("OP_NETWORK_CONNECT", json!({"network_name": "lan", "group_name": "default", "network_mode": "wireless"}), "wireless"),
        ("OP_NETWORK_DISCONNECT", json!({"network_name": "lan", "group_name": "default"}), "not mapped"),
        ("OP_NETWORK_REMOVE", json!({"network_name": "lan"}), "connected"),
        ("OP_NETWORK_RENAME", json!({"network_name": "lan", "new_name": "a b"}), "Invalid name"),
        ("OP_NETWORK_SET_PARAMS", json!({"network_name": "lan", "gateway": "10.8.0.1"}), "10.8.0.1"),
        ("OP_NODE_ADD", json!({"node_name": "node05", "primary_ip": "10.0.0.5"}), "already used"),
        ("OP_NODE_EVACUATE", json!({"node_name": "node01"}), "cannot be relocated"),
        ("OP_NODE_MAINTENANCE", json!({"node_name": "node02", "on": false}), "not in maintenance"),
        ("OP_NODE_MIGRATE", json!({"node_name": "node01"}), "does not allow migrations"),
        ("OP_NODE_MODIFY_STORAGE", json!({"node_name": "node01", "storage_type": "file", "name": "a"}), "is not among"),
        ("OP_NODE_MODIFY_STORAGE", json!({"node_name": "node01", "storage_type": "file", "name": "a", "changes": {"allocatable": true}}), "can't be modified"),
        ("OP_NODE_POWERCYCLE", json!({"node_name": "node02"}), "no fence agent"),
        ("OP_NODE_QUERYVOLS", json!({"output_fields": ["ghost"]}), "Unknown output field"),
        ("OP_NODE_QUERY_STORAGE", json!({"output_fields": ["ghost"]}), "Unknown output field"),
        ("OP_NODE_REMOVE", json!({"node_name": "node02"}), "is still on node"),
        ("OP_NODE_REMOVE_ORPHANS", json!({"node_name": "ghost"}), "not known"),
        ("OP_NODE_SET_PARAMS", json!({"node_name": "node02", "vm_capable": false}), "hosts instances"),
        ("OP_OOB_COMMAND", json!({"node_names": ["node01"], "command": "power-off"}), "is the master"),
        ("OP_QUEUE_CHANGE_PRIORITY", json!({"job_id": 9999, "priority": 0}), "9999"),
        ("OP_QUEUE_DELETE_FILTER", json!({"uuid": model::Uuid::from_u128(7)}), "not known"),
        ("OP_QUEUE_REPLACE_FILTER", json!({"predicates": [["ghost"]], "action": "ACCEPT"}), "predicate"),
        ("OP_REPAIR_NODE_STORAGE", json!({"node_name": "node01", "storage_type": "lvm-vg", "name": "ghost"}), "is not among"),
        ("OP_RESTRICTED_COMMAND", json!({"command": "a", "nodes": ["ghost"]}), "not known"),
        ("OP_SNAPSHOT_ABORT_ROLLBACK", json!({"instance_name": "vm2"}), "no unfinished rollback"),
        ("OP_SNAPSHOT_CREATE", json!({"instance_name": "vm2", "snapshot_name": "a b"}), "not valid"),
        ("OP_SNAPSHOT_QUERY_EXPORTS", json!({"instance_name": "vm2", "snapshot_name": "ghost"}), "ghost"),
        ("OP_SNAPSHOT_REMOVE", json!({"instance_name": "vm2", "snapshot_name": "ghost"}), "ghost"),
        ("OP_SNAPSHOT_REMOVE_BASELINE", json!({"instance_name": "vm2", "baseline": "ghost"}), "not known"),
        ("OP_SNAPSHOT_ROLLBACK", json!({"instance_name": "vm2", "snapshot_name": "ghost"}), "ghost"),
("OP_STANDBY_ADD", json!({"target": "ghost", "max_age_s": 1}), "maximum age"),
("OP_STANDBY_FOLLOW", json!({"target": "ghost", "max_age_s": 1}), "maximum age"),
("OP_STANDBY_HANDOVER", json!({"target": "ghost"}), "ghost"),
("OP_STANDBY_PROMOTE", json!({"instance_names": ["vm1"]}), "no standby copy"),
("OP_STANDBY_TEST", json!({"instance_names": []}), "from 1 to 64"),
("OP_STANDBY_UNFOLLOW", json!({"target": "ghost"}), "No such cluster"),
("OP_STANDBY_UPDATE", json!({}), "no standby copy"),
        ("OP_TAGS_DEL", json!({"kind": "cluster", "tags": ["ghost"]}), "not found"),
        ("OP_TAGS_GET", json!({"kind": "node", "name": "ghost"}), "not known"),
        ("OP_TAGS_SEARCH", json!({"pattern": "("}), "Invalid search pattern"),
        ("OP_TAGS_SET", json!({"kind": "cluster", "tags": ["a b"]}), "a b"),
        ("OP_TEST_DELAY", json!({"duration": -1.0}), "not in range"),
    ]
}

/// Returns well-formed parameters of an opcode.
pub fn example(id: &str) -> Option<Value> {
    cases().into_iter().find(|(of, ..)| *of == id).map(|(_, parameters, _)| parameters)
}

/// vm1 has files and runs, and vm2 is mirrored and stopped. The network lan is connected to the group empty.
fn set_up(lab: &Arc<Lab>) {
    with_all_storage(lab);
    for op in [
        created("vm1", true),
        created_mirrored("vm2", false),
        opcode("OP_GROUP_ADD", json!({"group_name": "empty"})),
        opcode("OP_NETWORK_ADD", json!({"network_name": "lan", "network": "10.7.0.0/24"})),
        opcode("OP_NETWORK_CONNECT", json!({"network_name": "lan", "group_name": "empty"})),
    ] {
        lab.run_to_success(op);
    }
}

#[test]
fn every_opcode_has_a_case() {
    let covered: BTreeSet<&str> = cases().iter().map(|(id, ..)| *id).chain(INFALLIBLE).collect();
    let missing: Vec<&str> = DEFINITIONS.iter().map(|it| it.id).filter(|id| !covered.contains(id)).collect();
    assert_eq!(missing, [""; 0], "add a wrong input for each to `cases`");
}

#[test]
fn a_dry_run_refuses_what_the_real_run_refuses() {
    let mut differences = Vec::new();
    let prepared = Lab::after(set_up);
    for (id, parameters, refusal) in cases() {
        let (lab, op) = (prepared.fork(), opcode(id, parameters));
        let dry = finish(&lab, submit_dry(&lab, &op));
        let real = finish(&lab, lab.submit(op));
        if dry != real || !real.as_ref().is_err_and(|failure| failure.text.contains(refusal)) {
            differences.push(format!("{id}, '{refusal}': the dry run gave {dry:?}, and the real one {real:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
