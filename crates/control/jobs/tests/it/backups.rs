//! Backups to a target, and restores from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::backup::{BackupChange, Doubt, Location, Repository};
use model::user::{Totp, UserChange, UserRole};
use model::{AdminState, Command, NodeId, Secret, State, Uuid};
use parking_lot::Mutex;
use protocol::agent::{Audit, BackupProgress, BackupTask, BootSigns, Call, Expiry, Onto, Reply};
use protocol::backups::{BackupDisk, BackupEntry};
use protocol::op::replies::Evidence;
use protocol::{Failure, Opcode};
use serde_json::{Value, json};

use crate::disks::created_mirrored;
use crate::interruption::{Case, case, succeeds};
use crate::lab::{Fault, Lab};
use crate::machine::Machine;
use crate::operations::{created, guest, modify, remove, shutdown, startup};

/// The backups of the target that all machines share, each with its manifest.
pub type Stored = Arc<Mutex<Vec<(BackupEntry, Secret)>>>;
/// The IDs of their receipts. The empty one is the mark of an adoption.
pub type Receipts = Arc<Mutex<BTreeSet<String>>>;

/// Gives the machines copies of their targets. Those that shared a target share its copy.
pub fn copy_targets(machines: &mut BTreeMap<NodeId, Machine>) {
    fn copy<'a, T: Clone + 'a>(handles: impl Iterator<Item = &'a mut Arc<Mutex<T>>>) {
        let mut copies = BTreeMap::new();
        for handle in handles {
            let copy = copies.entry(Arc::as_ptr(handle)).or_insert_with(|| Arc::new(Mutex::new(handle.lock().clone())));
            *handle = Arc::clone(copy);
        }
    }
    copy(machines.values_mut().map(|machine| &mut machine.repository));
    copy(machines.values_mut().map(|machine| &mut machine.receipts));
}
/// The receipt that is this cluster's stand-in.
pub const STAND_IN: &str = "own stand-in";

impl Machine {
    /// Executes an RPC on the repository at once. The content of a restored disk is the name of its file.
    pub fn repository_call(&mut self, call: &Call, state: &State) -> Result<Reply, Failure> {
        let (repository, receipts) = (Arc::clone(&self.repository), Arc::clone(&self.receipts));
        let (mut stored, mut receipts) = (repository.lock(), receipts.lock());
        let listed = BTreeSet::from_iter(stored.iter().map(|(entry, _)| entry.id.clone()).chain([String::new()]));
        let mut missing = Vec::from_iter(&*receipts - &listed);
        let is_converting = |instance: &model::Instance| matches!(instance.provision, model::Provision::Converting(_));
        Ok(match call {
            Call::ListBackups { .. } => {
                let mut all = Vec::from_iter(stored.iter().map(|(entry, _)| entry.clone()));
                protocol::backups::add_suspicions(&mut all, state, Some(Uuid::from_u128(7)));
                Reply::Backups(all)
            }
            // There is no data to read, so nothing is proven.
            Call::RunBackupTask { task: BackupTask::Examine(examination), .. } => {
                let ids = Vec::from_iter(stored.iter().map(|(entry, _)| entry.id.clone()));
                let covered = examination.window.positions(&ids);
                stored[covered.clone()].iter_mut().for_each(|(entry, _)| entry.doubt = Some(Doubt::Suspect));
                Reply::Backup(BackupProgress::Examined { marked: ids[covered].to_vec() })
            }
            Call::RunBackupTask { task: BackupTask::Clear(id), .. } => {
                stored.iter_mut().filter(|(entry, _)| entry.id == *id).for_each(|(entry, _)| entry.doubt = None);
                Reply::Backup(BackupProgress::Examined { marked: Vec::new() })
            }
            Call::AuditBackups { .. } => {
                missing.retain(|id| id != STAND_IN);
                let (is_begun, has_stand_in) = (receipts.contains(""), receipts.contains(STAND_IN));
                Reply::Audit(Audit { is_begun, missing, has_stand_in, ..Audit::default() })
            }
            Call::SetStandIn { is_needed, .. } => {
                receipts.remove(STAND_IN);
                receipts.extend(is_needed.then(|| STAND_IN.to_owned()));
                Reply::Done
            }
            Call::MeasureBackupTarget { .. } => Reply::TargetSpace(None),
            Call::AdoptBackups { .. } => {
                receipts.extend(listed);
                Reply::Done
            }
            Call::ForgetBackups { expiry: Expiry::Vanished(prefixes), .. } => {
                missing.retain(|id| prefixes.iter().any(|prefix| id.starts_with(prefix)));
                receipts.retain(|id| !missing.contains(id));
                Reply::Names(missing)
            }
            Call::ReadInstanceLists { .. } => Reply::InstanceLists(Vec::new()),
            Call::WriteInstanceList { .. } => Reply::Done,
            Call::ListPromotions { .. } => Reply::Promotions(Vec::new()),
            Call::MarkPromotions { .. } | Call::FindBackup { .. } => Reply::Done,
            Call::ReadBackupManifest { backup, .. } => {
                Reply::Manifest(stored.iter().find(|(entry, _)| entry.id == *backup).unwrap().1.clone())
            }
            Call::ForgetBackups { expiry: Expiry::Backups(ids), .. } => {
                let is_named = |entry: &BackupEntry| ids.iter().any(|id| entry.id.starts_with(id));
                let removed = stored.extract_if(.., |(entry, _)| is_named(entry)).map(|(entry, _)| entry.id);
                let removed = Vec::from_iter(removed);
                receipts.retain(|id| !removed.contains(id));
                Reply::Names(removed)
            }
            Call::RunBackupTask { task: BackupTask::Store(new), .. } if new.release && self.needs_released_data => {
                Reply::Backup(BackupProgress::Released)
            }
            Call::RunBackupTask { owner, task: BackupTask::Store(new), .. } => {
                let disks = new.disks.iter().map(|(name, mib, _)| BackupDisk { name: name.clone(), size: mib << 20 });
                let backup = BackupEntry {
                    id: format!("{:08x}{:056}", owner.job.0, 0),
                    instance: new.instance.clone(),
                    instance_id: new.instance_id,
                    cluster: new.cluster.clone(),
                    cluster_id: new.cluster_id,
                    time: self.backup_time.unwrap_or(model::Timestamp(owner.job.0 * 1_000_000)),
                    schedule: new.schedule.clone(),
                    frozen: new.frozen,
                    site: new.site,
                    disks: disks.collect(),
                    doubt: None,
                    unreadable_beside: None,
                    protected: false,
                    last_state: None,
                    replicas_differed: new.replicas_differed,
                };
                stored.retain(|(entry, _)| entry.id != backup.id);
                stored.push((backup.clone(), new.manifest.clone()));
                receipts.extend((state.level >= model::Level::BACKUP_ACCOUNTING).then(|| backup.id.clone()));
                Reply::Backup(BackupProgress::Stored {
                    backup,
                    bytes_read: 1,
                    bytes_stored: 1,
                    full_reads: Vec::new(),
                    differing: self.backup_differences.clone(),
                })
            }
            Call::RunBackupTask {
                task: BackupTask::Restore { backup, disks, run, onto: Onto::Backup(_) | Onto::Unknown, .. },
                ..
            } if state.sites.copies.values().any(|copy| copy.undo.is_some())
                || !state.sites.copies.is_empty() && state.instances.values().any(is_converting) =>
            {
                for (_, disk) in disks {
                    self.attach(std::slice::from_ref(disk), *run, state)?;
                    self.content(disk)?.clone_from(backup);
                }
                Reply::Backup(BackupProgress::Updated { bytes_fetched: 1 })
            }
            Call::RunBackupTask { task: BackupTask::Restore { disks, run, .. }, .. } => {
                for (name, disk) in disks {
                    self.attach(std::slice::from_ref(disk), *run, state)?;
                    let content = self.content(disk)?;
                    assert!(content.is_empty() || content == name, "a restore overwrites data");
                    content.clone_from(name);
                }
                Reply::Backup(BackupProgress::Restored)
            }
            Call::RunBackupTask { task: BackupTask::Verify { .. }, .. } => {
                let damaged = stored.iter().filter(|(_, manifest)| manifest.0.is_empty());
                let damaged = damaged.map(|(entry, _)| (entry.id.clone(), "a pack is missing".into())).collect();
                Reply::Backup(BackupProgress::Verified {
                    backups: stored.len() as u64,
                    bytes_read: 1,
                    damaged,
                    packs: Vec::new(),
                })
            }
            Call::RunBackupTask { task: BackupTask::Repair | BackupTask::Prune, .. } if self.is_repository_busy => {
                Reply::Backup(BackupProgress::Busy)
            }
            Call::RunBackupTask { task: BackupTask::Repair, .. } => {
                let (backups, damaged, packs) = (stored.len() as u64, Vec::new(), Vec::new());
                Reply::Backup(BackupProgress::Verified { backups, bytes_read: 0, damaged, packs })
            }
            Call::RunBackupTask { task: BackupTask::Prune, .. } => {
                Reply::Backup(BackupProgress::Pruned { bytes_freed: 1, replaced: Vec::new(), keeps_versions: false })
            }
            Call::RunBackupTask { task: BackupTask::Boot(task), .. } => {
                assert!(task.spec.nics.is_empty() && task.files == ["disk0.raw", "disk1.raw"]);
                let outcome = Ok(if self.only_writes { Evidence::Writes } else { Evidence::Prompt });
                Reply::Backup(BackupProgress::Booted { outcome, duration_s: 7, has_picture: task.saves_picture })
            }
            Call::MountBackup { backup, .. } => Reply::Paths(vec![format!("/run/{backup}")]),
            Call::UnmountBackups { .. } => Reply::Names(Vec::new()),
            Call::AttachBackup { disks, .. } => {
                assert_eq!(disks, &["disk0.raw", "disk1.raw"]);
                Reply::Done
            }
            Call::DetachBackup { .. } => Reply::Removed(true),
            Call::QueryBoot { .. } => {
                let has_prompt = !self.only_writes;
                Reply::Boot(BootSigns { is_running: true, has_prompt, bytes_written: 1 << 20, ..Default::default() })
            }
            other => panic!("{other:?}"),
        })
    }
}

pub fn op(id: &str, mut parameters: Value) -> Opcode {
    parameters["target"] = "nas".into();
    Opcode::read(id, parameters.as_object().unwrap().clone()).unwrap()
}

pub fn backup() -> Opcode {
    op("OP_BACKUP_RUN", json!({"instance_name": "vm1"}))
}

pub fn restore(mut parameters: Value) -> Opcode {
    parameters["instance_name"] = "vm1".into();
    op("OP_BACKUP_RESTORE", parameters)
}

pub fn with_target(lab: &Arc<Lab>) {
    let (stored, receipts) = (Stored::default(), Receipts::default());
    let repository = Box::new(Repository {
        location: Location::Directory("/b".into()),
        access: Default::default(),
        bandwidth_mbit: None,
        key: Secret("k".into()),
    });
    let (name, id, repository_id) = ("nas".into(), Uuid::from_u128(7), "r".into());
    let add = BackupChange::AddTarget { name, id, repository, repository_id, trusted: true };
    lab.apply(vec![Command::Backups(add)]).unwrap();
    for machine in lab.inner().machines.values_mut() {
        (machine.repository, machine.receipts) = (Arc::clone(&stored), Arc::clone(&receipts));
    }
}

pub fn with_mirrored(lab: &Arc<Lab>) {
    with_target(lab);
    lab.run(created_mirrored("vm1", true)).unwrap();
}

/// A running instance that has gained a NIC since its backup.
pub fn backed_up(lab: &Arc<Lab>) {
    with_mirrored(lab);
    lab.run(backup()).unwrap();
    lab.run(modify("vm1")).unwrap();
}

fn change_user(lab: &Lab, change: UserChange) {
    lab.apply(vec![Command::ChangeUser { user: "alice".into(), change, by: "root".into() }]).unwrap();
}

fn backups(lab: &Lab) -> usize {
    lab.machine(1).repository.lock().len()
}

fn outcome(lab: &Lab) -> model::backup::Outcome {
    lab.state().backups.outcome(lab.instance("vm1").unwrap().id, "nas").unwrap().clone()
}

/// Returns the content of an instance's mirrored disks on its primary node.
pub fn contents(lab: &Lab, name: &str) -> Vec<String> {
    let instance = lab.instance(name).unwrap();
    let stored = lab.machine(instance.primary.0).mirrored.stored;
    instance.mirrors().map(|mirror| stored[&mirror.replica_on(instance.primary).unwrap().0].content.clone()).collect()
}

pub fn verify_boot() -> Opcode {
    op("OP_BACKUP_VERIFY_BOOT", json!({"instance_name": "vm1"}))
}

fn assert_vm1_runs(lab: &Arc<Lab>) {
    assert!(guest(lab, "vm1").is_some());
}

/// Only the two disks of `vm1` are left.
fn assert_no_boot_test(lab: &Arc<Lab>) {
    assert_vm1_runs(lab);
    assert_eq!((lab.state().instances.len(), lab.machine(1).mirrored.stored.len()), (1, 2));
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds("backup run", with_mirrored, backup, |lab| {
            assert!(backups(lab) == 1 && outcome(lab).success.is_some() && lab.state().snapshots.is_empty());
        }),
        case(
            "backup run that fails",
            |lab| {
                with_mirrored(lab);
                lab.fault("backup_task", 1000, Fault::Failed);
            },
            backup,
            |lab, _| {
                assert_eq!(outcome(lab).failure.unwrap().text, "no such luck");
                assert!(lab.state().snapshots.is_empty() && guest(lab, "vm1").is_some());
            },
        ),
        succeeds(
            "backup restore under another name",
            backed_up,
            || restore(json!({"new_name": "copy", "pnode": "node02", "snode": "node01"})),
            |lab| {
                assert_eq!(contents(lab, "copy"), ["disk0.raw", "disk1.raw"]);
                let [copy, original] = ["copy", "vm1"].map(|name| lab.instance(name).unwrap());
                assert!(copy.want == AdminState::Down && copy.nics[0].mac != original.nics[0].mac);
            },
        ),
        succeeds(
            "backup restore in place",
            backed_up,
            || restore(json!({"replace": true})),
            |lab| {
                assert_eq!(contents(lab, "vm1"), ["disk0.raw", "disk1.raw"]);
                assert!(lab.instance("vm1").unwrap().nics.len() == 1 && guest(lab, "vm1").is_some());
            },
        ),
        case(
            "backup restore in place that fails",
            |lab| {
                backed_up(lab);
                for node in [1, 2] {
                    lab.change_machine(node, |it| {
                        it.mirrored.stored.values_mut().for_each(|it| it.content = "old".into())
                    });
                }
                lab.fault("backup_task", 1000, Fault::Failed);
            },
            || restore(json!({"replace": true})),
            |lab, job| {
                assert!(lab.outcome(job).unwrap_err().text.contains("has its former disks"));
                assert_eq!(contents(lab, "vm1"), ["old", "old"]);
                assert!(lab.instance("vm1").unwrap().nics.len() == 2 && guest(lab, "vm1").is_some());
            },
        ),
        succeeds(
            "backup restore-config",
            |lab| {
                with_mirrored(lab);
                change_user(lab, UserChange::Add { role: UserRole::Admin, password_hash: Some(Secret("hash".into())) });
                change_user(lab, UserChange::SetTotp(Some(Totp { secret: Secret("KEY".into()), last_step: 1 })));
                lab.run(backup()).unwrap();
                change_user(lab, UserChange::Remove);
            },
            || op("OP_BACKUP_RESTORE_CONFIG", json!({})),
            |lab| {
                let alice = lab.state().accounts.users["alice"].clone();
                assert_eq!(alice.password_hash, Some(Secret("hash".into())));
                assert_eq!(alice.totp.unwrap().secret, Secret("KEY".into()));
            },
        ),
        case(
            "backup verify that finds damage",
            |lab| {
                backed_up(lab);
                lab.machine(1).repository.lock()[0].1 = Secret::default();
            },
            || op("OP_BACKUP_VERIFY", json!({})),
            |lab, job| {
                assert!(lab.outcome(job).unwrap_err().text.starts_with("1 of 1 backup(s) are damaged"));
                assert_eq!(lab.state().backup_target("nas").unwrap().failures.len(), 1);
            },
        ),
        succeeds("backup verify --boot", backed_up, verify_boot, assert_no_boot_test),
        succeeds(
            "backup verify --boot without a copy",
            crate::boot_tests::with_qemu_backup,
            verify_boot,
            assert_no_boot_test,
        ),
        case(
            "backup verify --boot that fails",
            |lab| {
                backed_up(lab);
                lab.fault("query_boot", 1000, Fault::Failed);
            },
            verify_boot,
            |lab, job| {
                assert!(lab.outcome(job).unwrap_err().text.contains("was not seen to boot"));
                assert_no_boot_test(lab);
            },
        ),
        succeeds(
            "backup mount",
            backed_up,
            || op("OP_BACKUP_MOUNT", json!({"instance_name": "vm1", "node_name": "node01"})),
            assert_vm1_runs,
        ),
        succeeds("backup prune", backed_up, || op("OP_BACKUP_PRUNE", json!({})), |lab| assert_eq!(backups(lab), 1)),
    ]
}

#[test]
fn placement_rules_and_automatic_balancing_are_restored() {
    let lab = Lab::after(with_mirrored);
    let run = |id, it: Value| lab.run(Opcode::read(id, it.as_object().unwrap().clone()).unwrap()).unwrap();
    run("OP_CLUSTER_SET_RULE", json!({"tag": "web", "affinity": "apart", "after": ["db"], "delay": 5}));
    run("OP_CLUSTER_SCHEDULE_BALANCE", json!({"interval": 60}));
    lab.run(backup()).unwrap();
    let saved = lab.state().placement.clone();
    run("OP_CLUSTER_REMOVE_RULE", json!({"tag": "web"}));
    run("OP_CLUSTER_SCHEDULE_BALANCE", json!({"interval": 0}));
    assert!(lab.state().placement.is_unused() && !saved.is_unused());
    run("OP_BACKUP_RESTORE_CONFIG", json!({"target": "nas"}));
    assert_eq!(lab.state().placement, saved);
}

#[test]
fn what_a_restored_object_lacks_is_named() {
    let lab = Lab::after(with_mirrored);
    let run = |id, it: Value| lab.run(Opcode::read(id, it.as_object().unwrap().clone()).unwrap()).unwrap();
    change_user(&lab, UserChange::Add { role: UserRole::Read, password_hash: None });
    run("OP_PROJECT_ADD", json!({"project_name": "class", "members": ["alice"], "networks": []}));
    lab.run(backup()).unwrap();
    run("OP_PROJECT_REMOVE", json!({"project_name": "class"}));
    change_user(&lab, UserChange::Remove);
    let repository = lab.machine(1).repository;
    let mut manifest: Value = serde_json::from_str(&repository.lock()[0].1.0).unwrap();
    manifest["cluster"]["accounts"]["users"] = json!({});
    repository.lock()[0].1 = Secret(manifest.to_string());
    let result = run("OP_BACKUP_RESTORE_CONFIG", json!({"target": "nas"}));
    assert_eq!(result["different"][0]["key"], "projects.class.members", "{result}");
}

#[test]
fn a_service_is_restored_only_if_the_servers_can_provide_it() {
    let lab = Lab::after(with_mirrored);
    let run = |id, it: Value| lab.run(Opcode::read(id, it.as_object().unwrap().clone()).unwrap()).unwrap();
    run("OP_SERVICE_ADD", json!({"service_name": "www", "address": "10.0.0.80:80", "backends": "web"}));
    lab.run(backup()).unwrap();
    run("OP_SERVICE_REMOVE", json!({"service_name": "www"}));
    lab.fault("CheckNetwork", 1, Fault::Refused);
    for expected in [0, 1] {
        run("OP_BACKUP_RESTORE_CONFIG", json!({"target": "nas"}));
        assert_eq!(lab.state().services.len(), expected);
    }
}

#[test]
fn a_service_that_is_added_while_the_servers_are_asked_stays() {
    let lab = Lab::after(with_mirrored);
    let read = |id, it: Value| Opcode::read(id, it.as_object().unwrap().clone()).unwrap();
    let add = |address| read("OP_SERVICE_ADD", json!({"service_name": "www", "address": address, "backends": "web"}));
    for op in [add("10.0.0.80:80"), backup(), read("OP_SERVICE_REMOVE", json!({"service_name": "www"}))] {
        lab.run_to_success(op);
    }
    lab.fault("CheckNetwork", 1, Fault::Gate);
    let (job, master) = (lab.submit(op("OP_BACKUP_RESTORE_CONFIG", json!({}))), lab.become_master(1));
    master.settle();
    let added = lab.submit(add("10.0.0.81:81"));
    master.settle();
    lab.outcome(added).unwrap();
    lab.open_gate();
    master.settle();
    assert_eq!(lab.outcome(job).unwrap()["skipped"], json!(["service \"www\""]));
    assert_eq!(lab.state().services["www"].address.port(), 81);
}

#[test]
fn a_restore_waits_for_the_job_that_is_adding_a_service_of_the_same_name() {
    let lab = Lab::after(with_mirrored);
    let removal = Opcode::read("OP_SERVICE_REMOVE", [("service_name".into(), json!("www"))].into_iter().collect());
    for op in [crate::services::service("www", "10.0.0.80:80"), backup(), removal.unwrap()] {
        lab.run_to_success(op);
    }
    // The addition has found the name free, and waits to repeat its RPC.
    lab.fault("CheckNetwork", 1, Fault::Unreachable);
    let added = lab.submit(crate::services::service("www", "10.0.0.81:81"));
    let result = lab.run(op("OP_BACKUP_RESTORE_CONFIG", json!({}))).unwrap();
    lab.outcome(added).unwrap();
    assert_eq!((&result["restored"], lab.state().services["www"].address.port()), (&json!([]), 81), "{result}");
}

#[test]
fn a_restore_replaces_nothing_unasked_and_takes_the_last_backup_before_its_time() {
    let lab = Lab::after(backed_up);
    let first = outcome(&lab).success.unwrap();
    lab.run(backup()).unwrap();
    assert!(lab.run(restore(json!({}))).unwrap_err().text.starts_with("Instance 'vm1' exists"));
    let early = lab.run(restore(json!({"replace": true, "at": first.time.seconds() - 1}))).unwrap_err();
    assert!(early.text.contains("has no backup of instance 'vm1' from"), "{early}");

    let old = lab.instance("vm1").unwrap();
    lab.run(remove("vm1", false)).unwrap();
    let result = lab.run(restore(json!({"at": first.time.seconds(), "pnode": "node01", "snode": "node02"}))).unwrap();
    let new = lab.instance("vm1").unwrap();
    assert_eq!((&result["backup"]["id"], new.id, &new.nics[0].mac), (&json!(first.backup), old.id, &old.nics[0].mac));
    lab.check();
}

#[test]
fn a_restored_nic_gets_another_address_if_a_service_has_taken_its_own() {
    use crate::services::{instance, service, set_up};
    let lab = Lab::after(with_target);
    set_up(&lab);
    for op in [instance("vm1", json!({"network": "a"})), backup(), remove("vm1", false), service("s", "10.9.0.3:80")] {
        lab.run(op).unwrap();
    }
    lab.run(restore(json!({"pnode": "node01"}))).unwrap();
    assert_eq!(lab.instance("vm1").unwrap().nics[0].ip.as_deref(), Some("10.9.0.4"));
}

#[test]
fn a_backup_that_needs_released_data_begins_again() {
    let lab = Lab::after(with_mirrored);
    lab.change_machine(2, |machine| machine.needs_released_data = true);
    let job = lab.run_to_success(backup());
    assert_eq!(lab.lines(job).iter().filter(|line| line.starts_with("* storing")).count(), 2);
    assert_eq!((backups(&lab), outcome(&lab).failure, lab.state().snapshots.len()), (1, None, 0));
    assert!(lab.instance("vm1").unwrap().mirrors().all(|mirror| mirror.cuts.len() == 1), "one baseline is left");
}

#[test]
fn a_backup_of_disks_that_were_written_meanwhile_is_removed() {
    let lab = Lab::after(with_target);
    lab.run(created("vm1", false)).unwrap();
    lab.fault("backup_task", 1, Fault::Gate);
    let (job, master) = (lab.submit(backup()), lab.become_master(1));
    master.settle();
    let others = [startup("vm1")].map(|op| lab.submit(op));
    master.settle();
    assert!(others.iter().all(|job| lab.outcome(*job).is_ok()), "the start does not wait for the backup");
    lab.open_gate();
    master.settle();
    assert!(lab.outcome(job).unwrap_err().text.contains("can no longer be read as they were"));
    assert_eq!(backups(&lab), 0);
    drop(master);
    lab.run(shutdown("vm1")).unwrap();
    lab.run(backup()).unwrap();
    assert_eq!((backups(&lab), outcome(&lab).failure), (1, None));
}

#[test]
fn a_manifest_with_an_encrypted_value_or_of_a_newer_format_is_refused() {
    let lab = Lab::after(backed_up);
    let repository = lab.machine(1).repository;
    let original: Value = serde_json::from_str(&repository.lock()[0].1.0).unwrap();
    let copied = json!({"password": format!("$encrypted${}$-$AAAA", Uuid::from_u128(1))});
    for (key, value, words) in [("osparams_private", copied, "'$encrypted$'"), ("version", json!(2), "a newer version")]
    {
        let mut manifest = original.clone();
        manifest[key] = value;
        repository.lock()[0].1 = Secret(manifest.to_string());
        let failure = lab.run(restore(json!({"replace": true}))).unwrap_err();
        assert!(failure.text.contains(words), "{failure}");
    }
}

#[test]
fn a_backup_neither_holds_nor_restores_the_credentials_of_an_owner() {
    let lab = Lab::after(with_mirrored);
    change_user(&lab, UserChange::SetOwner { password_hash: Secret("owner's hash".into()) });
    change_user(&lab, UserChange::SetTotp(Some(Totp { secret: Secret("OWNERKEY".into()), last_step: 1 })));
    lab.run(backup()).unwrap();
    let repository = lab.machine(1).repository;
    let written = repository.lock()[0].1.0.clone();
    assert!(!written.contains("owner's hash") && !written.contains("OWNERKEY"), "{written}");

    let mut forged: Value = serde_json::from_str(&written).unwrap();
    forged["cluster"]["accounts"]["users"]["alice"]["password_hash"] = "forged".into();
    for manifest in [written, forged.to_string()] {
        repository.lock()[0].1 = Secret(manifest);
        change_user(&lab, UserChange::Remove);
        lab.run(op("OP_BACKUP_RESTORE_CONFIG", json!({}))).unwrap();
        let alice = lab.state().accounts.users["alice"].clone();
        assert_eq!((alice.role, alice.owner, alice.password_hash, alice.totp), (UserRole::Admin, false, None, None));
    }
}

#[test]
fn a_guest_that_only_writes_is_not_said_to_boot() {
    let lab = Lab::after(backed_up);
    lab.inner().machines.values_mut().for_each(|machine| machine.only_writes = true);
    let test = op("OP_BACKUP_VERIFY_BOOT", json!({"instance_name": "vm1", "timeout": 1}));
    let failure = lab.run(test).unwrap_err();
    assert!(failure.text.contains("is unknown") && failure.exit_code() == 3, "{failure}");
    assert_no_boot_test(&lab);
}
