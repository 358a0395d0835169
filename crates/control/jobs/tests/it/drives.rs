//! Formatting and replacing drives.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::Uuid;
use protocol::Opcode;
use protocol::agent::{Call, Reply};
use protocol::drives::{Content, Drive, Replacement, ServerDrives, find};
use serde_json::{Value, json};

use crate::interruption::{Case, succeeds};
use crate::lab::Lab;
use crate::states::{opcode, with_all_storage};

/// The drives of a simulated node.
#[derive(Clone, Debug, Default)]
pub struct Drives {
    /// The file system or the partition table that each drive has got.
    written: BTreeMap<String, Uuid>,
}

fn listed() -> Vec<Drive> {
    let drive = |(index, serial): (usize, &str)| Drive {
        device: format!("/dev/nvme{index}n1"),
        serial: serial.into(),
        size: if serial == "TINY" { 1 << 20 } else { 15 << 40 },
        contents: Vec::from_iter((index < 2).then(|| Content { kind: "ntfs".into(), ..Content::default() })),
        used_by: (index == 0).then(|| "mounted at /".into()),
        ..Drive::default()
    };
    ["SYSTEM", "PHOTOS", "NEW1", "NEW2", "TINY"].into_iter().enumerate().map(drive).collect()
}

impl Drives {
    pub fn execute(&mut self, call: &Call) -> Reply {
        let mut write = |drive: &Drive, id: Uuid| {
            let before = self.written.insert(drive.serial.clone(), id);
            assert!(before.is_none_or(|before| before == id), "a repetition would not recognise its own work");
        };
        match call {
            Call::FormatDrives { drives, file_system, .. } => {
                drives.iter().for_each(|drive| write(drive, *file_system));
                Reply::Done
            }
            Call::PlanReplacement { drive, .. } => {
                let (drive, model) = (find(&listed(), drive).unwrap().clone(), listed().remove(0));
                Reply::Replacement(Box::new(Replacement { drive, model, is_begun: false, boots: true }))
            }
            Call::ReplaceDrive { plan, table } => {
                write(&plan.drive, *table);
                Reply::HasBootLoader(true)
            }
            _ => Reply::Drives(ServerDrives { drives: listed(), ..ServerDrives::default() }),
        }
    }
}

fn format(node: &str, mut parameters: Value) -> Opcode {
    parameters["node_name"] = node.into();
    opcode("OP_DRIVE_FORMAT", parameters)
}

fn with_pool(lab: &Arc<Lab>) {
    with_all_storage(lab);
    lab.run_to_success(format("node01", json!({"drive": "NEW1", "pool": "hdd"})));
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds(
            "drive format",
            with_pool,
            || format("node02", json!({"drive": "NEW1", "second_drive": "PHOTOS", "erase": ["PHOTOS"], "pool": "hdd"})),
            |lab| {
                let (state, written) = (lab.state(), lab.machine(2).drives.written.clone());
                let pool = state.find_pool("hdd").unwrap();
                assert_eq!((state.nodes_with_pool(&pool).len(), written.len()), (2, 2));
                assert_eq!(pool.drives["node02"], written["PHOTOS"]);
            },
        ),
        succeeds(
            "drive replace",
            with_all_storage,
            || opcode("OP_DRIVE_REPLACE", json!({"node_name": "node02", "drive": "NEW2"})),
            |lab| assert_eq!(lab.machine(2).drives.written.len(), 1),
        ),
    ]
}

#[test]
fn nothing_is_written_unless_each_drive_is_free_and_its_data_was_confirmed() {
    let lab = Lab::after(with_pool);
    for (parameters, refusal) in [
        (json!({"drive": "SYSTEM", "erase": ["SYSTEM"], "backup": true}), "is in use: mounted at /"),
        (json!({"drive": "NEW2", "second_drive": "PHOTOS", "backup": true}), "holds ntfs"),
        (json!({"drive": "nvme1n1", "erase": ["/dev/nvme1n1"], "backup": true}), "not the serial number"),
        (json!({"drive": "NEW2", "erase": ["PHOTOS"], "backup": true}), "not the serial number"),
        (json!({"drive": "NEW2", "second_drive": "nvme3n1", "backup": true}), "two different drives"),
        (json!({"drive": "TINY", "backup": true}), "smaller than"),
        (json!({"drive": "NEW2"}), "either --pool or --backup"),
        (json!({"drive": "NEW2", "pool": "hdd"}), "has a working drive"),
        (json!({"drive": "NEW2", "pool": "default"}), "Choose another name"),
        (json!({"drive": "NEW2", "pool": "../etc"}), "Invalid pool name"),
    ] {
        let text = lab.run(format("node01", parameters)).unwrap_err().text;
        assert!(text.contains(refusal), "{refusal}: {text}");
    }
    assert_eq!(Vec::from_iter(lab.machine(1).drives.written.keys().cloned()), ["NEW1"]);
}

#[test]
fn a_pool_gets_another_file_system_only_where_its_own_has_failed() {
    let lab = Lab::after(with_pool);
    let (pool, other) = (lab.state().find_pool("hdd").unwrap(), Uuid::from_u128(7));
    let modify = || lab.run(opcode("OP_POOL_SET_PARAMS", json!({"pool_name": "hdd", "drives": {"node01": other}})));
    assert!(modify().unwrap_err().text.contains("has a working drive"));
    lab.change_machine(1, |machine| drop(machine.pools.states.insert(pool.id, Err("unplugged".into()))));
    modify().unwrap();
    assert_eq!(lab.state().find_pool("hdd").unwrap().drives["node01"], other);
}
