//! `OP_BACKUP_RUN`: captures an instance's disks, and has a node store them in a repository.
//!
//! It holds no lock of the instance or the cluster, so nothing waits for it. The baseline of change tracking moves in
//! the Raft entry that records the backup, and the repository checks that the parent was made from that baseline.
//!
//! The node releases what it has read or will not read (C14). If that data is needed after all, and is gone, the backup
//! begins once more with a new capture, of which it releases nothing.

use model::backup::{BackupChange, FailedFreeze, Maintenance, SCHEDULER, Schedule, Success};
use model::{Command, InstanceId, Level, NodeId, State, Uuid};
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, NewBackup};
use protocol::backups::short_id;
use protocol::op::BackupRun;
use serde::{Deserialize, Serialize};

use super::manifest::{Manifest, file_name};
use super::protection::allows_deletion;
use super::{repository, retention};
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::progress::human;
use crate::ops::instance::find;
use crate::ops::snapshot::capture::{self, Capture, Method, Opened, Request};
use crate::ops::wrong_input;

/// Name of the step that records the stored backup.
const STORE: &str = "store";

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Plan {
    instance: InstanceId,
    target: Uuid,
}

impl Plan {
    fn new(ctx: &Context, op: &BackupRun) -> Result<Self, Failure> {
        if op.schedule.is_some() && ctx.user() != SCHEDULER {
            return Err(wrong_input("Only the cluster may set 'schedule'; see 'cardume backup schedule set'"));
        }
        let state = ctx.state();
        Ok(Self { instance: find(&state, &op.instance_name)?.id, target: state.writable_backup_target(&op.target)?.id })
    }

    /// Returns the command that records a failure. A cancellation is none.
    fn failed(self, ctx: &Context, failure: &Failure) -> Vec<Command> {
        let (Self { instance, target }, text) = (self, failure.text.trim_end_matches('.').to_owned());
        let change = BackupChange::Failed { instance, target, job: ctx.job(), text };
        if ctx.was_killed() { Vec::new() } else { vec![Command::Backups(change)] }
    }
}

/// The result of the step [`STORE`].
#[derive(Serialize, Deserialize)]
struct Made {
    #[serde(flatten)]
    success: Success,
    /// The node that has read the disks. Recorded from level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reader: Option<NodeId>,
}

/// A backup that one node has stored. Disks have their names in the backup.
struct Stored {
    success: Success,
    /// The disks that differed from the previous backup, and by how many bytes.
    differing: Vec<(String, u64)>,
    /// The disks that were read entirely, and why. They need not have been compared.
    full_reads: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    /// With a snapshot that keeps everything.
    Second,
}

pub async fn run(ctx: &Context, op: BackupRun) -> Result<Success, Halt> {
    let plan = ctx.step("check", || async { Ok(Plan::new(ctx, &op)?) }).await?;
    super::suspicions::examine_before_backup(ctx, &op.target, plan.instance).await?;
    let success = match capture_and_store(ctx, &op, plan, Attempt::First).await? {
        Some(success) => success,
        None => {
            ctx.warn("The snapshot no longer has data that is needed, so the backup begins again with a new one")
                .await?;
            let second = Box::pin(capture_and_store(&ctx.stage("again"), &op, plan, Attempt::Second)).await?;
            second.ok_or_else(|| repository::unexpected(BackupProgress::Released))?
        }
    };
    let (id, read, stored) = (short_id(&success.backup), human(success.bytes_read), human(success.bytes_stored));
    ctx.log(format!("Backup {id} of {} is complete: {read} read, {stored} stored", op.instance_name)).await?;
    super::site::store_list(ctx, &op.target).await?;
    expire(ctx, &op, plan, &success).await?;
    super::maintenance::repair(ctx, &op.target, op.full).await?;
    super::space::measure(ctx, &op.target).await?;
    Ok(success)
}

/// Records the outcome. Like the functions that it calls, returns `None` if released data was needed.
async fn capture_and_store(
    ctx: &Context,
    op: &BackupRun,
    plan: Plan,
    attempt: Attempt,
) -> Result<Option<Success>, Halt> {
    let capture = match begin(ctx, op, plan).await {
        // A user sees the refusal, but nobody watches a scheduled job.
        Err(Halt::Failed(failure)) if op.schedule.is_some() || attempt == Attempt::Second => {
            ctx.commit("refused", plan.failed(ctx, &failure)).await?;
            return Err(failure.into());
        }
        outcome => outcome?,
    };
    let release = attempt == Attempt::First && capture.method == Method::Snapshot;
    let success = match ctx.attempt(ABORT_STEP, || store_and_confirm(ctx, op, &capture, release)).await? {
        Ok(Some(success)) => success,
        Ok(None) => return capture::end(ctx, &capture, false, Vec::new()).await.map(|()| None),
        Err(failure) => {
            capture::end(ctx, &capture, false, plan.failed(ctx, &failure)).await?;
            discard(ctx, &op.target).await?;
            return Err(failure.into());
        }
    };
    let record = BackupChange::Succeeded { instance: plan.instance, target: plan.target, success: success.clone() };
    capture::end(ctx, &capture, true, vec![Command::Backups(record)]).await?;
    Ok(Some(success))
}

async fn begin(ctx: &Context, op: &BackupRun, plan: Plan) -> Result<Capture, Halt> {
    if op.schedule.is_some() {
        // While a target is away, the retries must not freeze the guest.
        let has_failed = ctx.state().backups.outcome(plan.instance, &op.target).is_some_and(|it| it.failure.is_some());
        let probe = || async { if has_failed { repository::list(ctx, &op.target).await.map(drop) } else { Ok(()) } };
        ctx.step("probe", probe).await?;
    } else if repository::of(ctx, &op.target).is_ok_and(|repository| repository.removable_disk().is_some()) {
        // An absent disk is a reason to refuse, and no failure to record.
        ctx.step("probe", || async { repository::list(ctx, &op.target).await.map(drop) }).await?;
    }
    let tracker = plan.target.to_string();
    capture::begin(ctx, Request { instance: plan.instance, tracker: Some(&tracker), freeze: op.freeze }).await
}

async fn store_and_confirm(
    ctx: &Context,
    op: &BackupRun,
    capture: &Capture,
    release: bool,
) -> Result<Option<Success>, Halt> {
    let store = || async {
        let Some(mut made) = store(ctx, op, capture, release).await? else { return Ok(None) };
        made.reader.take_if(|_| ctx.state().level < Level::REPLICA_TRAILERS);
        Ok(Some(made))
    };
    let Some(Made { success, reader }) = ctx.step(STORE, store).await? else { return Ok(None) };
    ctx.step("confirm", || capture::confirm(ctx, capture, reader)).await?;
    Ok(Some(success))
}

/// Stores the capture from one node after another, as far as several can read it.
async fn store(ctx: &Context, op: &BackupRun, capture: &Capture, release: bool) -> Result<Option<Made>, Halt> {
    let mut failed: Vec<NodeId> = Vec::new();
    // Another site may continue from a last backup at once, so that must be what the guest saw, and never be withdrawn.
    if ctx.state().sites.is_copy(capture.instance.id) {
        failed.extend(&capture.instance.secondaries);
    }
    let mut opened = capture::open(ctx, capture, &failed).await?;
    loop {
        let (node, primary) = (opened.node, capture.instance.primary);
        failed.push(node);
        let can_ask_primary = node != primary && capture.readers(&ctx.state()).contains(&primary);
        let failure = match store_from(ctx, op, capture, opened, release).await {
            Ok(Some(first)) if !first.differing.is_empty() && can_ask_primary => {
                return store_from_primary(ctx, op, capture, first).await;
            }
            Err(Halt::Failed(failure)) if !ctx.was_killed() => failure,
            outcome => return Ok(outcome?.map(|stored| Made { success: stored.success, reader: Some(node) })),
        };
        opened = match capture::open(ctx, capture, &failed).await.caught()? {
            // A lost capture is the better explanation of a read error.
            Err(_) => return capture::confirm(ctx, capture, None).await.and(Err(failure.into())),
            Ok(opened) => opened,
        };
        ctx.warn(format!("{}. Trying another node", failure.text)).await?;
    }
}

/// Replaces a backup for which a secondary differed from the previous one. The guest has read the primary (C13).
async fn store_from_primary(
    ctx: &Context,
    op: &BackupRun,
    capture: &Capture,
    first: Stored,
) -> Result<Option<Made>, Halt> {
    ctx.warn("That replica may be damaged, so the backup is made again on the primary node").await?;
    repository::withdraw(ctx, &op.target, first.success.backup).await?;
    let mut others = capture.readers(&ctx.state());
    others.retain(|node| *node != capture.instance.primary);
    let opened = capture::open(ctx, capture, &others).await?;
    let Some(second) = store_from(ctx, op, capture, opened, false).await? else { return Ok(None) };
    // If the primary agrees with the previous backup, the replicas differ. The next backup compares another part, and
    // would not find that again.
    for (index, disk) in capture.instance.disks.iter().enumerate() {
        let name = file_name(index, disk);
        // The backup holds no lock, so the disk may have been removed, or compared and repaired, since the capture.
        let state = ctx.state();
        let now =
            state.instances.get(&capture.instance.id).and_then(|now| now.disks.iter().find(|now| now.id == disk.id));
        let Some(mirror) = now.and_then(|now| now.mirror.as_ref()) else { continue };
        if let Some((_, bytes)) = first.differing.iter().find(|(file, _)| *file == name)
            && second.differing.iter().all(|(file, _)| *file != name)
            && second.full_reads.iter().all(|(file, _)| *file != name)
            && mirror.compared.is_none_or(|last| last.at <= capture.at)
        {
            ctx.propose(vec![Command::Compared { disk: disk.id, differing: *bytes }]).await?;
        }
    }
    let success = Success { bytes_differing: first.success.bytes_differing, ..second.success };
    Ok(Some(Made { success, reader: Some(capture.instance.primary) }))
}

async fn store_from(
    ctx: &Context,
    op: &BackupRun,
    capture: &Capture,
    opened: Opened,
    release: bool,
) -> Result<Option<Stored>, Halt> {
    let (state, instance) = (ctx.state(), &capture.instance);
    let manifest = Manifest::new(ctx, instance, &op.target)?;
    let last = state.backups.outcome(instance.id, &op.target).and_then(|outcome| outcome.success.as_ref());
    let disks = instance.disks.iter().enumerate().zip(opened.disks);
    let new = NewBackup {
        instance: instance.name.clone(),
        instance_id: instance.id,
        cluster: manifest.cluster.name.clone(),
        cluster_id: repository::cluster_id(&state),
        time: capture.at,
        schedule: op.schedule.clone(),
        frozen: capture.frozen,
        site: state.sites.note(instance.id),
        replicas_differed: capture.is_in_doubt(&state),
        capture: capture.id,
        baseline: last.map(|last| last.backup.clone()).zip(capture.since).filter(|_| !op.full),
        compare: schedule_of(&state, op).and_then(Schedule::rotation),
        read_back: op.full,
        release,
        parent: None,
        manifest: manifest.encode()?,
        disks: disks.map(|((index, disk), source)| (file_name(index, disk), disk.size_mib, source)).collect(),
    };
    ctx.log(format!("* storing {} in '{}' from node {}", instance.name, op.target, state.node_name(opened.node)))
        .await?;
    super::tally::announce_backup(ctx, &op.target).await?;
    match repository::run_task(ctx, opened.node, &op.target, BackupTask::Store(Box::new(new))).await? {
        BackupProgress::Stored { backup, bytes_read, bytes_stored, full_reads, differing } => {
            let parent = last.map(|last| &last.backup).filter(|_| full_reads.is_empty());
            super::inventory::check_before_success(ctx, &op.target, parent).await?;
            for (disk, why) in full_reads.iter().filter(|_| !op.full) {
                ctx.log(format!(" - INFO: All of {disk} was read: {why}")).await?;
            }
            for (disk, bytes) in &differing {
                let (size, name) = (human(*bytes), &instance.name);
                ctx.warn(format!(
                    "{size} of {disk} differed from the previous backup although nothing had written there. Run \
                     'cardume disk verify {name}'"
                ))
                .await?;
            }
            let bytes_differing = (!differing.is_empty()).then(|| differing.iter().map(|(_, bytes)| bytes).sum());
            let before = state.backups.last_success(instance.id).and_then(|last| last.failed_freeze.as_ref());
            let count = before.map_or(1, |before| before.count.saturating_add(1));
            let success = Success {
                backup: backup.id,
                time: backup.time,
                job: ctx.job(),
                bytes_read,
                bytes_stored,
                bytes_differing,
                failed_freeze: capture.freeze_error.clone().map(|why| FailedFreeze { count, why }),
            };
            Ok(Some(Stored { success, differing, full_reads }))
        }
        BackupProgress::Released => Ok(None),
        other => Err(repository::unexpected(other)),
    }
}

/// Returns the job's schedule, unless that was removed or has another target now.
fn schedule_of<'a>(state: &'a State, op: &BackupRun) -> Option<&'a Schedule> {
    state.backups.schedules.get(op.schedule.as_ref()?).filter(|schedule| schedule.uses(&op.target))
}

/// Removes a backup that was stored from a capture which did not stay intact.
async fn discard(ctx: &Context, target: &str) -> Result<(), Halt> {
    let Some(Success { backup, .. }) = ctx.recorded(STORE)? else { return Ok(()) };
    let forgotten = repository::withdraw(ctx, target, backup.clone()).await;
    let id = short_id(&backup);
    let command = format!("cardume backup forget --target {target} --id {id}");
    let warning = |why| format!("Backup {id} may be inconsistent, and could not be removed: {why}. Run '{command}'");
    ctx.or_warn(forgotten, warning).await.map(drop)
}

/// Applies the retention of the job's schedule. A failure is the target's, since the backup is complete.
async fn expire(ctx: &Context, op: &BackupRun, plan: Plan, made: &Success) -> Result<(), Halt> {
    let state = ctx.state();
    let Some((name, schedule)) = op.schedule.as_ref().zip(schedule_of(&state, op)) else { return Ok(()) };
    if schedule.keep.keeps_all() {
        return Ok(());
    }
    if !allows_deletion(ctx, &op.target) {
        return ctx.log(" - INFO: No backups expire, because the target is append-only").await;
    }
    match retention::apply(ctx, &op.target, plan.instance, name, schedule, made).await.caught()? {
        Ok(removed) if removed.is_empty() => Ok(()),
        Ok(removed) => ctx.log(format!(" - INFO: {} older backup(s) have expired", removed.len())).await,
        Err(_) if ctx.was_killed() => Ok(()),
        Err(why) => {
            let text = format!("expired backups of {} could not be removed: {}", op.instance_name, why.text);
            ctx.warn(&text).await?;
            let (work, job, failure) = (Maintenance::Prune, ctx.job(), Some(text));
            let record = BackupChange::Maintained { target: plan.target, work, job, failure };
            ctx.commit("not-expired", vec![Command::Backups(record)]).await.map(drop)
        }
    }
}
