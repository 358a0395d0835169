//! The back-end parameter `deletion_protection`.

use protocol::Opcode;
use serde_json::json;

use crate::backups::{backup, restore, with_target};
use crate::disks::created_mirrored;
use crate::lab::Lab;
use crate::states::{modification, opcode};

fn protection(on: bool) -> Opcode {
    modification(json!({"beparams": {"deletion_protection": on}}))
}

#[test]
fn a_protected_instance_keeps_its_disks_until_the_protection_is_lifted() {
    let lab = Lab::new();
    with_target(&lab);
    for op in [created_mirrored("vm1", false), protection(true), backup(), crate::snapshots::take()] {
        lab.run_to_success(op);
    }
    let before = lab.state().instances.clone();
    let removal = || opcode("OP_INSTANCE_REMOVE", json!({"ignore_failures": true}));
    for op in [
        removal(),
        opcode("OP_INSTANCE_REINSTALL", json!({})),
        crate::snapshots::roll_back(),
        opcode("OP_INSTANCE_RECREATE_DISKS", json!({"nodes": ["node02", "node01"]})),
        opcode("OP_BACKUP_EXPORT", json!({"target_node": "node01", "remove_instance": true})),
        modification(json!({"disks": [["remove", 0, {}]], "beparams": {"deletion_protection": false}})),
        restore(json!({"replace": true})),
    ] {
        let id = op.id();
        let refusal = lab.run(op).unwrap_err();
        assert!(refusal.text.contains("'vm1' is protected"), "{id}: {refusal}");
    }
    assert_eq!(lab.state().instances, before);
    lab.run_to_success(protection(false));
    lab.run_to_success(removal());

    // The machine itself comes back protected, and a copy does not.
    lab.run_to_success(restore(json!({})));
    assert!(lab.run(removal()).is_err());
    lab.run_to_success(restore(json!({"new_name": "copy"})));
    lab.run_to_success(opcode("OP_INSTANCE_REMOVE", json!({"instance_name": "copy"})));
}
