//! Previews, and jobs whose objects change between the question and their execution.

use std::sync::Arc;

use model::{JobId, Timestamp, Uuid};
use protocol::preview::Preview;
use protocol::{Failure, Opcode};
use serde_json::{Value, json};

use crate::backups::restore;
use crate::disks::created_mirrored;
use crate::dry_runs::submit_dry;
use crate::identity::{back_up, keep_last, rename, swap_names, with_two};
use crate::lab::Lab;
use crate::operations::{reinstall, remove, shutdown, startup};
use crate::replicas::StoredReplica;
use crate::states::{modification, opcode};

fn preview(lab: &Lab, op: &Opcode) -> Preview {
    let backups = Vec::from_iter(lab.machine(1).repository.lock().iter().map(|(entry, _)| entry.clone()));
    let now = Timestamp(lab.inner().clock);
    jobs::ops::preview::of(&lab.state(), &Default::default(), op, &backups, now).unwrap()
}

/// Queues a job as the master does for a client.
fn submit(lab: &Lab, op: Opcode, seen: Option<Preview>) -> JobId {
    lab.submit_job(&[op], |job| jobs::ops::bind(&lab.state(), job, seen.map(|preview| preview.objects)))
}

fn confirm(lab: &Arc<Lab>, op: Opcode, seen: Preview) -> Result<Value, Failure> {
    let job = submit(lab, op, Some(seen));
    lab.become_master(1).settle();
    lab.outcome(job)
}

fn snapshot(action: &str, instance: &str, name: &str) -> Opcode {
    opcode(&format!("OP_SNAPSHOT_{action}"), json!({"instance_name": instance, "snapshot_name": name}))
}

fn remove_disk() -> Opcode {
    modification(json!({"disks": [{"action": "remove", "index": 1}]}))
}

/// Both instances have two backups and the snapshot `safety`.
fn prepared() -> Arc<Lab> {
    let lab = with_two();
    for name in ["vm1", "new"] {
        back_up(&lab, name);
        back_up(&lab, name);
        lab.run_to_success(snapshot("CREATE", name, "safety"));
    }
    lab
}

/// Each with a loss that its preview must name.
fn destructive() -> [(Opcode, &'static str); 7] {
    [
        (restore(json!({"replace": true})), "Lost: snapshot safety from"),
        (remove("vm1", false), "Lost: disk 1 (64M)."),
        (reinstall("vm1", None, false), "Lost: the data on disk 0"),
        (remove_disk(), "Lost: 1 of the 2 disks in snapshot safety"),
        (opcode("OP_INSTANCE_RECREATE_DISKS", json!({})), "Lost: disk 0"),
        (snapshot("ROLLBACK", "vm1", "safety"), "Lost: all that was written to disk 1"),
        (snapshot("REMOVE", "vm1", "safety"), "Lost: snapshot safety from"),
    ]
}

#[test]
fn a_dry_run_shows_the_preview_and_ends_as_the_confirmed_job_does() {
    for (op, loss) in destructive().into_iter().chain([(keep_last("vm1"), "Lost: backup ")]) {
        let lab = prepared();
        let (seen, dry) = (preview(&lab, &op), submit_dry(&lab, &op));
        lab.become_master(1).settle();
        assert!(seen.lines.iter().any(|line| line.starts_with(loss)), "{seen:?}");
        assert!(lab.lines(dry).starts_with(&seen.lines), "{:?}", lab.lines(dry));
        assert_eq!(confirm(&lab, op, seen).err(), lab.outcome(dry).err());
    }
}

#[test]
fn a_confirmation_does_not_pass_to_the_next_bearer_of_the_name() {
    let lab = prepared();
    let (all, expiring) = (destructive().map(|(op, _)| (preview(&lab, &op), op)), preview(&lab, &keep_last("vm1")));
    swap_names(&lab);
    let before = lab.state();
    for (seen, op) in all {
        let refusal = confirm(&lab, op, seen).unwrap_err();
        assert!(refusal.text.starts_with("Since the confirmation"), "{refusal}");
    }
    assert_eq!(confirm(&lab, keep_last("vm1"), expiring).unwrap(), json!([]));
    assert_eq!(lab.state().instances, before.instances);
}

#[test]
fn a_question_says_that_a_running_guest_is_in_the_way() {
    let lab = prepared();
    let said = |ops: &[Opcode]| jobs::ops::preview::running_guests(&lab.state(), ops).concat();
    let rollback = snapshot("ROLLBACK", "vm1", "safety");
    lab.run_to_success(shutdown("vm1"));
    assert_eq!(said(std::slice::from_ref(&rollback)), "");
    lab.run_to_success(startup("vm1"));
    for op in [rollback, reinstall("vm1", None, false), opcode("OP_INSTANCE_RECREATE_DISKS", json!({}))] {
        assert!(said(std::slice::from_ref(&op)).starts_with("vm1 is running, so this will be refused"), "{op:?}");
        assert_eq!(said(&[shutdown("vm1"), op.clone()]), "");
        lab.run(op).unwrap_err();
    }
}

#[test]
fn a_disk_or_snapshot_that_was_not_shown_is_not_destroyed() {
    let insert = modification(json!({"disks": [{"action": "add", "index": 0, "disk": {"size": 64}}]}));
    for (op, meanwhile) in [
        (remove_disk(), vec![insert]),
        (restore(json!({"replace": true})), vec![snapshot("CREATE", "vm1", "later")]),
        (
            snapshot("ROLLBACK", "vm1", "safety"),
            ["REMOVE", "CREATE"].map(|action| snapshot(action, "vm1", "safety")).into(),
        ),
    ] {
        let lab = prepared();
        let seen = preview(&lab, &op);
        for change in meanwhile {
            lab.run_to_success(change);
        }
        assert!(confirm(&lab, op, seen).unwrap_err().text.starts_with("Since the confirmation"));
    }
}

#[test]
fn a_backup_made_after_the_question_does_not_change_the_choice() {
    let lab = with_two();
    let ([first, second], restoring) = (["vm1"; 2].map(|name| back_up(&lab, name)), restore(json!({"replace": true})));
    let (to_restore, to_forget) = (preview(&lab, &restoring), preview(&lab, &keep_last("vm1")));
    back_up(&lab, "vm1");
    assert_eq!(confirm(&lab, keep_last("vm1"), to_forget).unwrap(), json!([first]));
    assert_eq!(confirm(&lab, restoring, to_restore).unwrap()["backup"]["id"], second);
}

#[test]
fn a_queued_job_that_renames_overtake_spares_the_other_instance() {
    let lab = with_two();
    let job = submit(&lab, remove("vm1", false), None);
    for op in [rename("vm1", "old"), rename("new", "vm1")] {
        lab.submit_job(&[op], |urgent| urgent.priority = -10);
    }
    lab.become_master(1).settle();
    assert!(lab.outcome(job).unwrap_err().text.contains("was renamed to 'old' while this job waited"));
    assert_eq!(lab.state().instances.len(), 2);
}

#[test]
fn a_queued_job_may_mean_the_instance_that_an_earlier_job_names() {
    let lab = with_two();
    let script = [
        rename("vm1", "old"),
        rename("new", "vm1"),
        remove("vm1", false),
        created_mirrored("vm1", false),
        startup("vm1"),
    ];
    let jobs = script.map(|op| submit(&lab, op, None));
    lab.become_master(1).settle();
    for job in jobs {
        lab.outcome(job).unwrap();
    }
}

#[test]
fn an_orphan_that_appears_after_the_question_is_not_deleted() {
    let lab = Lab::new();
    let add_orphan = |number| {
        let (replica, disk) = (model::ReplicaId(Uuid::from_u128(number)), model::DiskId(Uuid::from_u128(number)));
        let stored = StoredReplica { disk, size_mib: 8, content: "data".into() };
        lab.change_machine(2, |machine| drop(machine.mirrored.stored.insert(replica, stored)));
        replica
    };
    let op = Opcode::NodeRemoveOrphans(protocol::op::NodeRemoveOrphans { node_name: "node02".into() });
    let mut seen = Preview::default();
    seen.about(add_orphan(0xa1), "the first");
    let second = add_orphan(0xa2);
    let refusal = confirm(&lab, op.clone(), seen.clone()).unwrap_err();
    assert!(refusal.text.starts_with("Since the confirmation"), "{refusal}");
    assert_eq!(lab.machine(2).mirrored.stored.len(), 2);

    seen.about(second, "the second");
    confirm(&lab, op, seen).unwrap();
    assert!(lab.machine(2).mirrored.stored.is_empty());
}
