//! Replicas that differ or are damaged, and the backup that follows their repair.

use model::health::Severity::Critical;
use model::{Disk, Instance, Level, NewJob, Provision, State, SystemUser, Timestamp};
use protocol::Opcode;
use protocol::health::Code;
use protocol::op::{BackupRun, OpId, system_job};

use super::Findings;
use super::repairs::{has_rested, jobs_of};
use crate::explain::node_names;

/// Seconds after which a backup that was to replace suspect ones is tried again.
const BACKUP_RETRY_DELAY_S: u64 = 3600;

pub(super) fn check(found: &mut Findings<'_>, instance: &Instance) {
    check_equal(found, instance);
    check_intact(found, instance);
}

fn check_equal(found: &mut Findings<'_>, instance: &Instance) {
    let state = found.state;
    let describe = |(index, disk): (usize, &Disk)| {
        let comparison = disk.mirror.as_ref().filter(|mirror| mirror.differs())?.compared?;
        let damaged = state.damaged_nodes(disk);
        let damaged =
            if damaged.is_empty() { String::new() } else { format!(", damaged on {}", node_names(state, damaged)) };
        Some(format!("{} KiB of disk {index}{damaged}", comparison.differing.div_ceil(1024)))
    };
    let differences: Vec<String> = instance.disks.iter().enumerate().filter_map(describe).collect();
    if differences.is_empty() {
        return;
    }
    let (name, differences) = (&instance.name, differences.join(", "));
    let text = format!("The replicas of {name} differed when they were last compared: {differences}.");
    let choose = format!("the node with the right data, and run 'cardume disk verify --repair --from NODE {name}'.");
    let cure = if instance.disks.iter().any(Disk::uses_kernel_drbd) {
        "Restore a backup, or clone the instance while the intact replica is the primary.".to_owned()
    } else if state.level >= Level::KNOWN_DAMAGE {
        format!("It repairs what is provably damaged. If a difference is left, find {choose}")
    } else {
        format!("If it names the damaged node, repeat it with '--self-repair'. Otherwise find {choose}")
    };
    let advice = format!(
        "{}'cardume disk verify {name}' compares them again, and shows where. {cure}{}",
        waiting_resyncs(state, instance),
        kept_data(state, instance)
    );
    found.add(Code::ReplicasDiffer, name, Critical, text, advice);
}

fn check_intact(found: &mut Findings<'_>, instance: &Instance) {
    let (state, name) = (found.state, &instance.name);
    let is_lost = |disk: &Disk| state.is_damaged(disk) && state.undamaged_nodes(disk).is_empty();
    let is_copied = |disk: &Disk| state.finding(disk).is_some_and(|finding| finding.is_copied);
    let verify = format!("'cardume disk verify {name}'");
    let (text, first) = if let Some(index) = instance.disks.iter().position(is_lost) {
        (
            format!("Every replica of disk {index} of {name} that is in sync may have damaged blocks."),
            format!("If a node with an intact replica can return, wait for it, then run {verify}."),
        )
    } else if let Some(index) = instance.disks.iter().position(is_copied) {
        (
            format!(
                "Disk {index} of {name} was resynchronised from a damaged replica, so all may have damaged blocks."
            ),
            format!("Run {verify}, which repairs them if a replica is still intact."),
        )
    } else {
        return;
    };
    let advice = format!(
        "{}{first} Otherwise restore a backup, or check the guest's data and accept it with 'cardume disk verify \
         --repair --from NODE {name}'.{}",
        waiting_resyncs(state, instance),
        kept_data(state, instance)
    );
    found.add(Code::DiskDamaged, name, Critical, text, advice);
}

/// Returns sentences, each before a space, on the replicas that stay out of sync until they can save their data (J10).
fn waiting_resyncs(state: &State, instance: &Instance) -> String {
    let (name, mut sentences) = (&instance.name, String::new());
    for (index, disk) in instance.disks.iter().enumerate() {
        let Some((finding, mirror)) = state.finding(disk).zip(disk.mirror.as_ref()) else { continue };
        for (&rid, replica) in &mirror.replicas {
            if mirror.is_member(rid) || !mirror.has_left(rid) || !finding.endangers(mirror, rid) {
                continue;
            }
            let mut own = finding.kept.iter().filter(|kept| kept.replica == rid);
            let failure = own.find_map(|kept| state.snapshots.get(&kept.snapshot)?.given_up.as_ref());
            let cause = match failure {
                _ if !mirror.has_room_for_kept_cut() => {
                    format!("the disk has too many. Remove one with 'cardume snapshot remove {name} NAME'")
                }
                Some(why) => format!("{why}. Free space there"),
                None => continue,
            };
            let node = state.node_name(replica.node);
            sentences += &format!(
                "The replica of disk {index} on {node} may have the only intact data, and is not resynchronised until \
                 that is saved as a snapshot: {cause}, or discard that replica with 'cardume instance replace-disks'. "
            );
        }
    }
    sentences
}

/// Returns sentences, after a space, on how to read what resyncs have overwritten (J10). Empty if no snapshot has that.
fn kept_data(state: &State, instance: &Instance) -> String {
    let of_disk = |(index, disk): (usize, &Disk)| {
        let snapshots = state.finding(disk)?.kept.iter().filter_map(|kept| state.snapshots.get(&kept.snapshot));
        let names = Vec::from_iter(snapshots.filter(|it| it.given_up.is_none()).map(|it| it.name.as_str()));
        // The oldest has seen the fewest resyncs.
        let (oldest, later) = names.split_first()?;
        let later =
            if later.is_empty() { String::new() } else { format!(" Later resyncs have left {}.", later.join(", ")) };
        Some(format!(
            " Snapshot {oldest} has disk {index} as it was before a resync, and may have intact data: read it with \
             'cardume instance clone --no-nics --snapshot {oldest} {} NEW_NAME'.{later}",
            instance.name
        ))
    };
    instance.disks.iter().enumerate().filter_map(of_disk).collect()
}

/// Returns the backup that is due because earlier ones may have read a damaged replica. It examines those first (C18).
pub(super) fn due_backup(state: &State, now: Timestamp) -> Option<NewJob> {
    state.damage.suspicions.iter().find_map(|suspicion| {
        // Until the damage is gone, a new backup would be in doubt too.
        let instance = state.instances.get(&suspicion.instance)?;
        if instance.provision != Provision::Ready || instance.fill_map().is_some() || state.may_be_damaged(instance) {
            return None;
        }
        let is_due = |target: &str| {
            let is_backup = |op: &model::Op| OpId::BackupRun.matches(&op.input) && op.input["target"] == *target;
            let delay_s = |job: &model::Job| if job.id <= suspicion.last_job { 0 } else { BACKUP_RETRY_DELAY_S };
            let mut earlier = jobs_of(state, instance).filter(|job| job.ops.iter().any(is_backup));
            state.needs_new_backup(suspicion, target) && earlier.all(|job| has_rested(job, delay_s(job), now))
        };
        let (target, _) =
            state.backups.targets.iter().find(|(name, target)| !target.health.is_absent && is_due(name))?;
        // As one of a schedule's backups, it expires with them.
        let schedule =
            state.backups.schedules.iter().find(|(_, schedule)| schedule.uses(target) && schedule.covers(instance));
        let run = BackupRun {
            instance_name: instance.name.clone(),
            target: target.clone(),
            freeze: true,
            full: false,
            schedule: schedule.map(|(name, _)| name.clone()),
        };
        Some(system_job(SystemUser::Schedule, &Opcode::BackupRun(run)))
    })
}
