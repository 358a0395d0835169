//! Runs the manual's table of operations: every command, in every status, with every disk template.

use std::sync::Arc;

use model::{AdminState, Command, DiskAccess, DiskTemplate, Instance, InstanceChange, JobId, NodeId};
use protocol::{Failure, Opcode};
use serde_json::{Value, json};

use crate::dry_runs::submit_dry;
use crate::interruption::{Case, succeeds};
use crate::lab::Lab;
use crate::machine::stored_name;
use crate::operations::{guest, remove};

const TABLE: &str = include_str!("../../../../../docs/reference/instance-states.md");

/// Builds an opcode. Its parameters are those of `vm1` unless they name another instance.
pub fn opcode(id: &str, mut parameters: Value) -> Opcode {
    parameters["OP_ID"] = id.into();
    parameters.as_object_mut().unwrap().entry("instance_name").or_insert("vm1".into());
    serde_json::from_value(parameters).unwrap_or_else(|error| panic!("{id}: {error}"))
}

pub fn modification(parameters: Value) -> Opcode {
    opcode("OP_INSTANCE_SET_PARAMS", parameters)
}

/// Gives the cluster storage for all templates but `rbd`.
pub fn with_all_storage(lab: &Arc<Lab>) {
    lab.change_cluster(|cluster| {
        cluster.shared_file_storage_dir = "/srv/shared".into();
        cluster.volume_group = "vg".into();
    });
}

/// Creates the stopped instance vm1 on node02, with node04 as its secondary if it is mirrored.
pub fn create(lab: &Arc<Lab>, template: DiskTemplate) {
    let disks = if template == DiskTemplate::Diskless { json!([]) } else { json!([{"size": 1024}, {"size": 64}]) };
    let parameters = json!({
        "pnode": "node02", "snode": (template == DiskTemplate::Drbd).then_some("node04"), "disk_template": template,
        "disks": disks, "os_type": "busybox+default", "name_check": false, "start": false,
    });
    lab.run_to_success(opcode("OP_INSTANCE_CREATE", parameters));
}

pub fn lab_with(template: DiskTemplate, status: &str) -> Arc<Lab> {
    let lab = Lab::new();
    with_all_storage(&lab);
    if template.is_in_ceph() {
        crate::ceph::with_pool(&lab);
    }
    create(&lab, template);
    let want = |want| {
        let (instance, change) = (lab.instance("vm1").unwrap().id, Box::new(InstanceChange::want(want)));
        lab.apply(vec![Command::ModifyInstance { instance, change }]).unwrap();
    };
    match status {
        "ADMIN_down" => {}
        "ADMIN_offline" => want(AdminState::Offline),
        "USER_down" => want(AdminState::UserDown),
        _ => drop(lab.run_to_success(opcode("OP_INSTANCE_STARTUP", json!({"no_remember": status == "ERROR_up"})))),
    }
    match status {
        "ERROR_down" => lab.change_machine(2, |machine| machine.kill_guests()),
        "ERROR_nodeoffline" => lab.mark_offline(2),
        _ => {}
    }
    assert_eq!(status_of(&lab), status);
    lab
}

fn only_instance(lab: &Lab) -> Option<Instance> {
    lab.state().instances.values().next().cloned()
}

fn status_of(lab: &Lab) -> &'static str {
    let Some(instance) = only_instance(lab) else { return "removed" };
    match (instance.want, lab.machine(instance.primary.0).runs(&instance.name)) {
        _ if lab.state().nodes[&instance.primary].offline => "ERROR_nodeoffline",
        (AdminState::Up, true) => "running",
        (AdminState::Up, false) => "ERROR_down",
        (_, true) => "ERROR_up",
        (AdminState::Down, false) => "ADMIN_down",
        (AdminState::Offline, false) => "ADMIN_offline",
        (AdminState::UserDown, false) => "USER_down",
    }
}

/// Returns what the instance's first disk holds on its primary node.
fn content(lab: &Lab, instance: &Instance) -> String {
    let machine = lab.machine(instance.primary.0);
    match instance.disks[0].mirror.as_ref().and_then(|mirror| mirror.replica_on(instance.primary)) {
        Some((replica, _)) => machine.mirrored.stored[&replica].content.clone(),
        None => machine.disks[&(stored_name(instance.disk_template, &instance.name), 0)].content.clone(),
    }
}

pub fn has_its_data(lab: &Lab, instance: &Instance) -> bool {
    instance.disks.is_empty() || content(lab, instance) == "busybox+default of vm1"
}

/// Whether a command has had its effect, besides that on the status.
type Effect = fn(&Lab, &Instance) -> bool;

fn operation(command: &str, template: DiskTemplate) -> (Opcode, Effect) {
    let op = |id: &str, parameters| opcode(&format!("OP_{id}"), parameters);
    let disk = |change: Value| modification(json!({"disks": [change]}));
    let moved: Effect = |lab, it| it.primary != NodeId(2) && has_its_data(lab, it);
    let other = if template == DiskTemplate::SharedFile { "file" } else { "sharedfile" };
    match command {
        "startup" => (op("INSTANCE_STARTUP", json!({})), has_its_data),
        "shutdown" => (op("INSTANCE_SHUTDOWN", json!({})), |_, it| it.run.is_none()),
        "shutdown --force" => (op("INSTANCE_SHUTDOWN", json!({"force": true})), |_, it| it.run.is_none()),
        "reboot" => {
            (op("INSTANCE_REBOOT", json!({})), |lab, _| lab.take_journal().iter().any(|it| it.contains("start")))
        }
        "reboot --type=soft" => (op("INSTANCE_REBOOT", json!({"reboot_type": "soft"})), |lab, _| {
            lab.take_journal().iter().any(|it| it.contains("start")) || guest(lab, "vm1").unwrap().2 == 1
        }),
        "remove" => (remove("vm1", false), |_, _| false),
        "rename" => (op("INSTANCE_RENAME", json!({"new_name": "vm2", "name_check": false})), |_, it| it.name == "vm2"),
        "reinstall" => (op("INSTANCE_REINSTALL", json!({})), |lab, it| content(lab, it).ends_with("again")),
        "modify --offline" => (modification(json!({"offline": true})), has_its_data),
        "modify --online" => (modification(json!({"offline": false})), has_its_data),
        "modify -B" => {
            (modification(json!({"beparams": {"memory": 256}})), |lab, it| lab.state().memory_mib(it) == 256)
        }
        "modify --net add" => {
            (modification(json!({"nics": [{"action": "add", "index": -1}]})), |_, it| it.nics.len() == 1)
        }
        "modify --disk add" => {
            (disk(json!({"action": "add", "index": -1, "disk": {"size": 8}})), |_, it| it.disks.len() == 3)
        }
        "modify --disk 0:mode=ro" => {
            (disk(json!({"action": "modify", "index": 0, "disk": {"mode": "ro"}})), |_, it| {
                it.disks[0].access == DiskAccess::Ro
            })
        }
        "modify --no-hotplug --disk remove" => {
            let parameters = json!({"disks": [{"action": "remove", "index": -1}], "hotplug": false});
            (modification(parameters), |_, it| it.disks.len() == 1)
        }
        "modify -t" => (modification(json!({"disk_template": other})), |lab, it| {
            lab.take_journal().iter().any(|line| line.contains("copy")) && has_its_data(lab, it)
        }),
        "grow-disk" => (op("INSTANCE_GROW_DISK", json!({"disk": 1, "amount": 8})), |_, it| it.disks[1].size_mib == 72),
        "activate-disks" => (op("INSTANCE_ACTIVATE_DISKS", json!({})), |lab, _| {
            lab.take_journal().iter().any(|line| line.contains("attach"))
        }),
        "deactivate-disks" => {
            (op("INSTANCE_DEACTIVATE_DISKS", json!({})), |lab, _| lab.machine(2).mirrored.served.is_empty())
        }
        "replace-disks -n" => {
            (op("INSTANCE_REPLACE_DISKS", json!({"remote_node": "node01"})), |_, it| it.secondaries == [NodeId(1)])
        }
        "migrate" => (op("INSTANCE_MIGRATE", json!({})), moved),
        "migrate --allow-failover" => (op("INSTANCE_MIGRATE", json!({"allow_failover": true})), moved),
        "failover" => (op("INSTANCE_FAILOVER", json!({"target_node": "node04"})), moved),
        "move" => (op("INSTANCE_MOVE", json!({"target_node": "node04"})), moved),
        "node evacuate -p" => (op("NODE_EVACUATE", json!({"node_name": "node02", "mode": "primary-only"})), moved),
        "backup export" => {
            (op("BACKUP_EXPORT", json!({"target_node": "node02"})), |lab, _| lab.machine(2).exports.contains_key("vm1"))
        }
        _ => panic!("the table has the unknown command '{command}'"),
    }
}

/// Runs a queued job, and returns the first failure of it or of the jobs that it submits.
pub fn finish(lab: &Arc<Lab>, job: JobId) -> Result<(), Failure> {
    lab.become_master(1).settle();
    (job.0..=lab.state().last_job).try_for_each(|id| lab.outcome(JobId(id)).map(drop))
}

/// Returns how a command's behaviour differs from its cell.
fn check_cell(lab: Arc<Lab>, template: DiskTemplate, command: &str, expected: &str) -> Result<(), String> {
    let (op, has_effect) = operation(command, template);
    let (before, status) = (lab.state(), status_of(&lab));
    let dry = finish(&lab, submit_dry(&lab, &op));
    if lab.state().instances != before.instances || status_of(&lab) != status {
        return Err("the dry run changed the instance".into());
    }
    lab.take_journal();
    let real = finish(&lab, lab.submit(op));
    if dry != real {
        return Err(format!("the dry run gave {dry:?}, and the real one {real:?}"));
    }
    let after = status_of(&lab);
    match real {
        Err(failure) if expected != "no" => return Err(format!("refused: {}", failure.text)),
        Err(_) if lab.state().instances != before.instances => return Err("refused after a change".into()),
        Err(_) => {}
        Ok(()) if after != if expected == "yes" { status } else { expected } => return Err(format!("now {after}")),
        Ok(()) if only_instance(&lab).is_some_and(|it| !has_effect(&lab, &it)) => return Err("no effect".into()),
        Ok(()) => {}
    }
    // A crashed guest breaks the lab's invariants by itself.
    if after != "ERROR_down" {
        lab.check();
    }
    Ok(())
}

fn check_table(template: DiskTemplate) {
    let cells = |line: &'static str| line.split('|').map(|cell| cell.trim_matches([' ', '`', '†'])).collect::<Vec<_>>();
    let rows: Vec<Vec<&str>> = TABLE.lines().filter(|line| line.starts_with("| ")).map(cells).collect();
    let statuses = &rows[0][3..rows[0].len() - 1];
    assert!(rows.len() > 20 && statuses.len() == 7);
    let labs: Vec<_> = statuses.iter().map(|status| (status, lab_with(template, status))).collect();
    let mut differences = Vec::new();
    for row in &rows[1..] {
        let applies = match row[2] {
            "all" => true,
            "with disks" => template != DiskTemplate::Diskless,
            list => list.split("`, `").any(|name| name == template.name()),
        };
        for ((status, lab), cell) in labs.iter().zip(&row[3..]) {
            println!("{} in {status}", row[1]);
            let checked = check_cell(lab.fork(), template, row[1], if applies { cell } else { "no" });
            differences.extend(checked.err().map(|how| format!("{} in {status}: {how}", row[1])));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn the_table_holds_for_drbd() {
    check_table(DiskTemplate::Drbd);
}

#[test]
fn the_table_holds_for_all_other_templates() {
    DiskTemplate::ALL.into_iter().filter(|it| *it != DiskTemplate::Drbd).for_each(check_table);
}

#[test]
fn disks_are_converted_between_all_templates() {
    let with_disks = || DiskTemplate::ALL.into_iter().filter(|it| *it != DiskTemplate::Diskless);
    for (from, to) in with_disks().flat_map(|from| with_disks().map(move |to| (from, to))).filter(|(a, b)| a != b) {
        let lab = lab_with(from, "ADMIN_down");
        if to.is_in_ceph() {
            crate::ceph::with_pool(&lab);
        }
        let remote_node = (to == DiskTemplate::Drbd).then_some("node04");
        lab.run_to_success(modification(json!({"disk_template": to, "remote_node": remote_node})));
        let instance = lab.instance("vm1").unwrap();
        assert!(instance.disk_template == to && has_its_data(&lab, &instance), "{from} to {to}");
        lab.check();
    }
}

#[test]
fn an_instance_is_removed_although_its_secondary_is_offline() {
    let lab = lab_with(DiskTemplate::Drbd, "running");
    lab.mark_offline(4);
    lab.change_machine(4, |machine| machine.down = true);
    let job = lab.run_to_success(remove("vm1", false));
    assert_eq!(lab.lines(job)[0], " - WARNING: Could not remove a disk of 'vm1': node 'node04' is offline");
    assert!(lab.instance("vm1").is_none() && lab.machine(2).mirrored.stored.is_empty());
}

#[test]
fn an_evacuation_stays_in_the_group_and_needs_memory_only_for_running_guests() {
    for (status, outcome) in [("running", Err(())), ("ADMIN_down", Ok(()))] {
        let lab = lab_with(DiskTemplate::SharedFile, status);
        lab.run_to_success(opcode("OP_GROUP_ADD", json!({"group_name": "far"})));
        lab.run_to_success(opcode("OP_GROUP_ASSIGN_NODES", json!({"group_name": "far", "nodes": ["node01"]})));
        lab.change_machine(4, |machine| machine.memory_free_mib = 1);
        let evacuated = finish(&lab, lab.submit(opcode("OP_NODE_EVACUATE", json!({"node_name": "node02"}))));
        let is_about_memory = |failure: Failure| assert!(failure.text.contains("free memory"), "{}", failure.text);
        assert_eq!(evacuated.map_err(is_about_memory), outcome);
        assert_eq!(lab.instance("vm1").unwrap().primary, NodeId(if outcome.is_ok() { 4 } else { 2 }));
    }
}

#[test]
fn a_change_of_size_logs_the_old_and_the_new_one() {
    let lab = lab_with(DiskTemplate::File, "ADMIN_down");
    let grown = lab.run_to_success(opcode("OP_INSTANCE_GROW_DISK", json!({"disk": 0, "amount": 10})));
    assert_eq!(lab.lines(grown), ["Growing disk 0 of instance 'vm1' from 1 GiB to 1034 MiB"]);
    let changed = lab.run_to_success(modification(json!({"beparams": {"memory": 2048}})));
    assert_eq!(lab.lines(changed), [" - INFO: Changing the memory of instance 'vm1' from 128 MiB to 2 GiB"]);
}

/// Interruption cases for these operations; see [`crate::interruption`].
pub fn cases() -> Vec<Case> {
    fn stopped(lab: &Arc<Lab>) {
        with_all_storage(lab);
        create(lab, DiskTemplate::SharedFile);
    }
    fn op(command: &str) -> Opcode {
        operation(command, DiskTemplate::SharedFile).0
    }
    vec![
        succeeds(
            "reboot of what is stopped",
            stopped,
            || op("reboot --type=soft"),
            |lab| {
                assert_eq!(status_of(lab), "running");
            },
        ),
        succeeds(
            "failover of stopped shared files",
            stopped,
            || op("failover"),
            |lab| {
                assert_eq!((lab.instance("vm1").unwrap().primary, status_of(lab)), (NodeId(4), "ADMIN_down"));
            },
        ),
        succeeds(
            "convert shared files to files",
            stopped,
            || op("modify -t"),
            |lab| {
                let instance = lab.instance("vm1").unwrap();
                assert!(instance.disk_template == DiskTemplate::File && has_its_data(lab, &instance));
            },
        ),
    ]
}
