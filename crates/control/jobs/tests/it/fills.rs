//! Restores and imports whose guest starts at once.

use std::sync::Arc;

use model::backup::BackupChange;
use model::fill::{FillChange, FillProgress};
use model::rewind::{ReplicaEvent, ReplicasReport};
use model::{Command, Timestamp, Uuid};
use protocol::Opcode;
use protocol::op::{BackupCancelRestore, BackupFinishRestore, ImageSource, InstanceCreate};
use serde_json::json;

use crate::backups::{backed_up, restore};
use crate::disks::mirrored;
use crate::interruption::{Case, case, succeeds};
use crate::lab::Lab;
use crate::operations::{guest, remove, shutdown};

fn in_place() -> Opcode {
    restore(json!({"replace": true, "start_now": true}))
}

fn beside() -> Opcode {
    restore(json!({"new_name": "copy", "no_nics": true, "start_now": true, "pnode": "node01", "snode": "node02"}))
}

fn imported() -> InstanceCreate {
    let mut op = InstanceCreate { start: true, start_now: true, ..mirrored("vm1") };
    (op.disks[0].size, op.disks[0].image) = (0, Some(ImageSource::file("node01".into(), "/old.raw".into(), None)));
    op
}

fn finish(allow_gaps: bool) -> Opcode {
    Opcode::BackupFinishRestore(BackupFinishRestore {
        instance_name: "vm1".into(),
        allow_gaps,
        source_is_unchanged: false,
    })
}

fn repin() -> Opcode {
    let instance_name = "vm1".into();
    Opcode::BackupFinishRestore(BackupFinishRestore { instance_name, allow_gaps: false, source_is_unchanged: true })
}

fn cancel(name: &str) -> Opcode {
    Opcode::BackupCancelRestore(BackupCancelRestore { instance_name: name.into() })
}

fn filling(lab: &Arc<Lab>) {
    backed_up(lab);
    lab.run(in_place()).unwrap();
}

/// Reports for each disk of `vm1`, as its primary would.
fn report(lab: &Lab, left_mib: u64, damaged_mib: u64) {
    for disk in lab.instance("vm1").unwrap().disks {
        let Some(mirror) = disk.mirror.filter(|mirror| mirror.fill.is_some()) else { continue };
        let progress = FillProgress { left_mib, damaged_mib, ..FillProgress::default() };
        let what = ReplicaEvent::Filling { disk: disk.id, epoch: mirror.epoch, progress };
        lab.apply(vec![Command::ReportReplicas(ReplicasReport { by: mirror.primary.unwrap(), what })]).unwrap();
    }
}

/// Returns the numbers of unfinished fills, of instances, and of the replicas on node01.
fn counts(lab: &Lab) -> (usize, usize, usize) {
    (lab.state().backups.fills.len(), lab.state().instances.len(), lab.machine(1).mirrored.stored.len())
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds("backup restore in place, started at once", backed_up, in_place, |lab| {
            assert!(counts(lab) == (1, 2, 5) && guest(lab, "vm1").is_some());
        }),
        succeeds("backup restore under another name, started at once", backed_up, beside, |lab| {
            assert!(counts(lab) == (1, 2, 5) && guest(lab, "copy").is_some());
        }),
        succeeds(
            "import, started at once",
            |_| {},
            || Opcode::InstanceCreate(Box::new(imported())),
            |lab| assert!(counts(lab) == (1, 1, 3) && guest(lab, "vm1").is_some()),
        ),
        succeeds(
            "backup finish-restore",
            |lab| {
                filling(lab);
                report(lab, 0, 0);
            },
            || finish(false),
            |lab| assert!(counts(lab) == (0, 1, 2) && guest(lab, "vm1").is_some()),
        ),
        case(
            "backup finish-restore with gaps, of a stopped instance",
            |lab| {
                filling(lab);
                report(lab, 1, 1);
                lab.run(shutdown("vm1")).unwrap();
            },
            || finish(true),
            |lab, job| {
                assert!(lab.outcome(job).unwrap_err().text.contains("The gaps are accepted"));
                let instance = lab.instance("vm1").unwrap();
                assert_eq!(instance.mirrors().flat_map(|it| &it.fill).filter(|fill| fill.accepts_gaps).count(), 2);
            },
        ),
        succeeds(
            "backup finish-restore of an unchanged import",
            |lab| drop(lab.run(Opcode::InstanceCreate(Box::new(imported()))).unwrap()),
            repin,
            |lab| assert_eq!(counts(lab), (1, 1, 3)),
        ),
        succeeds(
            "backup cancel-restore in place",
            filling,
            || cancel("vm1"),
            |lab| {
                assert!(counts(lab) == (0, 1, 2) && guest(lab, "vm1").is_some());
                assert_eq!(lab.instance("vm1").unwrap().nics.len(), 2);
            },
        ),
        succeeds(
            "backup cancel-restore of a new instance",
            |lab| {
                backed_up(lab);
                lab.run(beside()).unwrap();
            },
            || cancel("copy"),
            |lab| assert_eq!(counts(lab), (0, 1, 2)),
        ),
    ]
}

#[test]
fn gaps_can_be_seen_and_accepted_only_when_no_more_can_appear() {
    let lab = Lab::after(filling);
    let (instance, change) = (lab.instance("vm1").unwrap().id, FillChange::AcceptGaps);
    let accept = || lab.apply(vec![Command::Backups(BackupChange::Fill { instance, change: change.clone() })]);
    let preview = || jobs::ops::preview::of(&lab.state(), &Default::default(), &finish(true), &[], Timestamp(0));
    report(&lab, 2, 1);
    assert!(preview().unwrap_err().text.contains("still to be copied") && accept().is_err());
    report(&lab, 2, 2);
    assert!(preview().unwrap().lines[0].starts_with("4 MiB") && accept().is_ok());
}

#[test]
fn an_import_starts_at_once_only_on_the_mirror_and_if_it_is_to_start() {
    let lab = Lab::new();
    let unmirrored = InstanceCreate { disk_template: Some(model::DiskTemplate::File), snode: None, ..imported() };
    for (op, words) in [
        (unmirrored, "only on the built-in mirror"),
        (InstanceCreate { start: false, ..imported() }, "is to stay stopped"),
        (InstanceCreate { start_now: true, ..mirrored("vm1") }, "has no image"),
    ] {
        let refusal = lab.run(Opcode::InstanceCreate(Box::new(op))).unwrap_err();
        assert!(refusal.text.contains(words), "{refusal}");
    }
}

#[test]
fn only_a_guest_that_starts_at_once_does_not_wait_for_its_mark() {
    for start_now in [false, true] {
        let lab = Lab::after(backed_up);
        lab.run(remove("vm1", false)).unwrap();
        let stored = lab.machine(1).repository;
        stored.lock().iter_mut().for_each(|(backup, _)| backup.cluster_id = Some(Uuid::max()));
        lab.take_journal();
        lab.run(restore(json!({
            "source_is_off": true, "start": true, "start_now": start_now, "pnode": "node01", "snode": "node02"
        })))
        .unwrap();
        let journal = lab.take_journal();
        let position = |call| journal.iter().position(|line| line.split(' ').nth(1) == Some(call)).expect(call);
        assert_eq!(position("start") < position("MarkPromotions"), start_now, "{journal:?}");
    }
}
