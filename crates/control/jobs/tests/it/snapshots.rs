//! Snapshots, clones and exports without a shutdown.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::snapshot::{CutEvent, CutReport};
use model::{Command, DiskId, JobId, JobStatus, NodeId, State, Uuid};
use protocol::agent::{Call, CaptureRef, CaptureSource, CutResult, DiskRef, Freezing, Reply};
use protocol::{Failure, Opcode};
use serde_json::{Value, json};

use crate::interruption::{Case, case, succeeds};
use crate::lab::{Fault, Lab};
use crate::machine::Machine;
use crate::operations::*;
use crate::replicas::find;

/// The content of each captured disk.
pub type Captures = BTreeMap<Uuid, BTreeMap<DiskId, String>>;

fn id_of(capture: &CaptureRef) -> Uuid {
    match *capture {
        CaptureRef::Snapshot(id) => id.0,
        CaptureRef::Local(id) => id,
    }
}

impl Machine {
    pub fn copy_capture(
        &mut self,
        capture: CaptureRef,
        from: &model::Disk,
        to: &DiskRef,
        run: Option<model::RunId>,
        state: &State,
    ) -> Result<(), Failure> {
        if let Some(run) = run {
            self.serve(&to.disk, run, state)?;
        }
        let id = id_of(&capture);
        let content = match (self.captures.get(&id), find(state, from.id)) {
            (Some(captured), _) => captured[&from.id].clone(),
            // Only the machine that has made a cut records its content. Another holder has it in its replica.
            (None, Some((_, disk, mirror))) if mirror.cuts.keys().any(|cut| cut.0 == id) => {
                self.replica(disk)?.content.clone()
            }
            (None, _) => return Err(Failure::failed("it has ended")),
        };
        *self.content(to)? = content;
        Ok(())
    }

    /// Executes the RPCs of captures.
    pub fn capture(&mut self, call: &Call, state: &State) -> Result<Reply, Failure> {
        let tried = self.freeze_error.clone().map_or(Freezing::Frozen, Freezing::Failed);
        let freezing = |freeze: bool| if freeze { tried } else { Freezing::Skipped };
        Ok(match call {
            Call::CutSnapshot { snapshot, disks, run, freeze } => {
                assert!(state.snapshots.contains_key(snapshot), "a snapshot is cut before it is announced");
                if disks.is_empty() {
                    let images = self.disks.values().map(|image| (image.id, image.content.clone())).collect();
                    self.captures.entry(snapshot.0).or_insert(images);
                }
                let mut holders = BTreeMap::new();
                for (_, disk, mirror) in disks.iter().map(|id| find(state, *id).unwrap()) {
                    self.serve(disk, *run, state)?;
                    let content = self.replica(disk)?.content.clone();
                    self.captures.entry(snapshot.0).or_default().entry(disk.id).or_insert(content);
                    holders.insert(disk.id, mirror.in_sync());
                }
                Reply::Cut(CutResult { holders, freezing: freezing(*freeze && self.guests.contains_key(run)) })
            }
            Call::BeginCapture { id, disks, store_dir, freeze, .. } => {
                for disk in disks {
                    let content = self.content(disk)?.clone();
                    self.captures.entry(*id).or_default().entry(disk.disk.id).or_insert(content);
                }
                Reply::Freezing(freezing(*freeze && store_dir.is_some()))
            }
            Call::OpenCapture { capture, disks } => {
                if matches!(capture, CaptureRef::Local(id) if !self.captures.contains_key(id)) {
                    return Err(Failure::failed("its node was restarted"));
                }
                let source =
                    |disk| CaptureSource::Nbd { socket: "/nbd".into(), export: format!("{disk}"), bitmap: None };
                Reply::Sources(disks.iter().map(source).collect())
            }
            Call::EndCapture { id } => {
                self.captures.remove(id);
                Reply::Done
            }
            Call::SnapshotSpace => Reply::Mib(16),
            Call::MapSnapshot { range, .. } => Reply::Ranges(Vec::from_iter((range.0 == 0).then_some((0, 4096)))),
            Call::DigestSnapshot { disk, .. } => Reply::Digest([self.mirrored.damaged_cuts.contains(disk).into(); 32]),
            Call::QueryRollback { .. } => Reply::Mib(1),
            other => panic!("{other:?} is not an RPC of captures"),
        })
    }
}

/// Returns what the primaries propose when they have finished their rollbacks.
pub fn finished_rollbacks(state: &State) -> Vec<Command> {
    let report = |disk: &model::Disk| {
        let mirror = disk.mirror.as_ref()?;
        let (id, by) = (mirror.rollback?, mirror.primary?);
        let (replica, what) = (mirror.replica_on(by.node)?.0, CutEvent::RolledBack(mirror.epoch));
        Some(Command::ReportCut(CutReport { by, disk: disk.id, replica, id, what }))
    };
    state.instances.values().flat_map(|instance| &instance.disks).filter_map(report).collect()
}

pub fn op(id: &str, mut parameters: Value) -> Opcode {
    parameters.as_object_mut().unwrap().entry("instance_name").or_insert("vm1".into());
    Opcode::read(id, parameters.as_object().unwrap().clone()).unwrap()
}

fn on_snapshot(id: &str) -> Opcode {
    op(id, json!({"snapshot_name": "one"}))
}

pub fn take() -> Opcode {
    on_snapshot("OP_SNAPSHOT_CREATE")
}

pub fn roll_back() -> Opcode {
    on_snapshot("OP_SNAPSHOT_ROLLBACK")
}

pub fn clone_with(mut parameters: Value) -> Opcode {
    (parameters["instance_name"], parameters["source_name"]) = ("vm2".into(), "vm1".into());
    op("OP_INSTANCE_CLONE", parameters)
}

fn clone() -> Opcode {
    clone_with(json!({}))
}

fn prepare(lab: &Lab) {
    lab.change_cluster(|cluster| cluster.hypervisors = vec!["kvm".into()]);
}

fn running(lab: &Arc<Lab>) {
    prepare(lab);
    crate::moves::running(lab);
}

fn stopped(lab: &Arc<Lab>) {
    prepare(lab);
    crate::moves::stopped(lab);
}

fn running_on_files(lab: &Arc<Lab>) {
    prepare(lab);
    crate::interruption::running(lab);
}

fn with_snapshot(lab: &Arc<Lab>) {
    stopped(lab);
    lab.run(take()).unwrap();
}

fn first_disk(lab: &Lab, name: &str) -> DiskRef {
    let (state, none) = (lab.state(), model::Params::new());
    jobs::ops::spec(&state, &lab.instance(name).unwrap(), &none, &none).disks.remove(0)
}

fn assert_taken(lab: &Arc<Lab>, running: bool) {
    let state = lab.state();
    let [snapshot] = state.snapshots.values().collect::<Vec<_>>()[..] else { panic!("{:?}", state.snapshots) };
    assert_eq!((snapshot.taken, snapshot.frozen, snapshot.running), (true, running, running));
    assert_eq!(state.snapshot_holders(snapshot.id), [NodeId(1), NodeId(2)].into());
}

fn assert_cloned(lab: &Arc<Lab>) {
    // The OS's rename script has run on the copy.
    let content = lab.machine(1).content(&first_disk(lab, "vm2")).unwrap().clone();
    assert!(content.starts_with("busybox") && content.ends_with("of vm2"), "{content}");
    assert_ne!(lab.instance("vm1").unwrap().nics[0].mac, lab.instance("vm2").unwrap().nics[0].mac);
    assert!(lab.state().snapshots.values().all(|it| it.name == "one"));
}

fn assert_not_cloned(lab: &Arc<Lab>, job: JobId) {
    assert_eq!((lab.status(job), lab.instance("vm2")), (JobStatus::Error, None));
    assert!(lab.state().snapshots.is_empty() && lab.machine(1).runs("vm1"));
}

pub fn cases() -> Vec<Case> {
    let export = || op("OP_BACKUP_EXPORT", json!({"target_node": "node01", "shutdown": false}));
    let cannot_copy = |lab: &Arc<Lab>| {
        running(lab);
        lab.fault("read_capture", usize::MAX, Fault::Refused);
    };
    vec![
        succeeds("snapshot of a guest", running, take, |lab| assert_taken(lab, true)),
        succeeds("snapshot of a stopped instance", stopped, take, |lab| assert_taken(lab, false)),
        succeeds("rollback", with_snapshot, roll_back, |lab| {
            assert_eq!(lab.state().rollback(&lab.instance("vm1").unwrap()), None)
        }),
        succeeds(
            "snapshot removal",
            with_snapshot,
            || op("OP_SNAPSHOT_REMOVE", json!({"snapshot_name": "one", "baseline": "last"})),
            |lab| {
                assert!(
                    lab.state().snapshots.is_empty()
                        && lab.state().baseline(&lab.instance("vm1").unwrap(), "last").is_some()
                )
            },
        ),
        succeeds("clone of a mirrored guest", running, clone, assert_cloned),
        succeeds("clone of a snapshot", with_snapshot, || clone_with(json!({"snapshot_name": "one"})), assert_cloned),
        succeeds("clone of a guest on files", running_on_files, clone, |lab| {
            assert_cloned(lab);
            assert_eq!(lab.machine(1).captures, Captures::new());
        }),
        case("failed clone", cannot_copy, clone, assert_not_cloned),
        succeeds("export without a shutdown", running, export, |lab| {
            assert!(lab.machine(1).disks[&("export:vm1".to_owned(), 0)].content.ends_with("of vm1"));
            assert_eq!(lab.machine(1).guests.into_keys().collect::<Vec<_>>(), [model::RunId(2)]);
        }),
    ]
}

#[test]
fn a_copy_lets_its_source_restart_and_only_a_snapshot_survives_that() {
    for (set_up, survives) in [(running as fn(&Arc<Lab>), true), (running_on_files, false)] {
        let lab = Lab::after(set_up);
        lab.fault("read_capture", 1, Fault::Gate);
        let (master, job) = (lab.become_master(1), lab.submit(clone()));
        master.settle();
        let restart = lab.submit(reboot("vm1", protocol::op::RebootType::Hard));
        master.settle();
        assert_eq!((lab.status(job), lab.status(restart)), (JobStatus::Running, JobStatus::Success));
        lab.open_gate();
        master.settle();
        match survives {
            true => assert_cloned(&lab),
            false => assert_not_cloned(&lab, job),
        }
        drop(master);
        lab.check();
    }
}

#[test]
fn a_clone_is_a_new_machine_for_cloud_init() {
    let lab = Lab::after(stopped);
    lab.run(op("OP_INSTANCE_SET_PARAMS", json!({"cloud_init": {"users": ["ada"]}}))).unwrap();
    lab.run(clone()).unwrap();
    let [old, new] = ["vm1", "vm2"].map(|name| lab.state().cloud_init[&lab.instance(name).unwrap().id].clone());
    assert!(old.id != new.id && old.users == new.users, "{old:?} {new:?}");
}

#[test]
fn what_cannot_work_is_refused_before_anything_changes() {
    let lab = Lab::after(with_snapshot);
    lab.run(created("vm3", false)).unwrap();
    let refused = |op: Opcode, words: &str| {
        let before = lab.state();
        let text = lab.run(op).unwrap_err().text;
        assert!(text.contains(words), "{text}");
        assert_eq!((&lab.state().instances, &lab.state().snapshots), (&before.instances, &before.snapshots));
    };
    refused(take(), "already");
    refused(op("OP_SNAPSHOT_CREATE", json!({"snapshot_name": "a/b"})), "not valid");
    refused(op("OP_SNAPSHOT_CREATE", json!({"instance_name": "vm3", "snapshot_name": "a"})), "disk template file");
    refused(op("OP_SNAPSHOT_ROLLBACK", json!({"snapshot_name": "two"})), "no snapshot 'two'");
    refused(op("OP_SNAPSHOT_ABORT_ROLLBACK", json!({})), "no unfinished rollback");
    refused(op("OP_INSTANCE_SET_PARAMS", json!({"disk_template": "file"})), "would destroy its snapshots one");
    refused(clone_with(json!({"pnode": "node04"})), "does not hold");
    refused(clone_with(json!({"pnode": "node04", "snapshot_name": "one"})), "node02, node01");
    lab.run(startup("vm1")).unwrap();
    refused(roll_back(), "is running");
    let export = json!({"target_node": "node01", "shutdown": false, "remove_instance": true});
    refused(op("OP_BACKUP_EXPORT", export), "without a shutdown");
    lab.check();
}
