//! Verification of mirrored disks. Active disks are compared online by the node that serves them, without a job lock
//! however long that takes. Inactive disks are served for that; where they can't be, each node computes digests of its
//! whole replica.

mod repair;
mod stopped;

use std::collections::BTreeMap;
use std::time::Duration;

use model::damage::{DamageChange, Differences};
use model::snapshot::SnapshotChange;
use model::{Command, Epoch, HistoryEvent, Instance, InstanceId, Level, Mirror, NodeId, RunId, State};
use protocol::Failure;
use protocol::agent::{DIGEST_CHUNK, DiskRef, calls};
use protocol::disks::{DiskComparison, VerifyReport};
use protocol::op::InstanceVerifyDisks;
use protocol::op::replies::ComparedDisks;
use serde::{Deserialize, Serialize};

use crate::context::{Context, Halt};
use crate::ops::common::mirrors::{holders, not_in_sync};
use crate::ops::common::spec::disks;
use crate::ops::instance::{current_run, find, find_id};
use crate::ops::snapshot::compare::review;
use crate::ops::{find_node, wrong_input, wrong_state};

/// How long a node may take to read a whole disk.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(86_400);
/// Interval between progress polls.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of polls without progress after which the job fails. It is high because verification yields to a busy guest.
const MAX_STALLED_POLLS: u32 = 600;

/// The recorded plan of a verification.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    node: NodeId,
    /// The run that has the disks.
    run: Option<RunId>,
    /// The node to repair from, if one was named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    source: Option<NodeId>,
    /// Whether its copies of older snapshots replace the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    replace_snapshots: bool,
    /// Whether the job obtains a run of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    serves: bool,
}

/// Why the node that serves a disk reads all its replicas.
#[derive(Clone, Copy, PartialEq)]
enum Pass<'a> {
    Compare,
    Repair,
    /// Rule R5, which may overwrite the replicas on these nodes.
    SelfRepair(&'a [NodeId]),
    Recheck,
}

impl Pass<'_> {
    /// Returns the words after a percentage in the job log.
    fn progress(self) -> &'static str {
        match self {
            Pass::Compare => "compared",
            Pass::Repair | Pass::SelfRepair(_) => "compared and repaired",
            Pass::Recheck => "compared again",
        }
    }
}

pub async fn verify(ctx: &Context, op: InstanceVerifyDisks) -> Result<ComparedDisks, Halt> {
    let plan = ctx.step("check", || async { check(&ctx.state(), &op).map_err(Halt::from) }).await?;
    let results = if plan.serves {
        let served = |run| compare_all(ctx, &op, Plan { run: Some(run), ..plan });
        stopped::while_served(ctx, plan.id, served).await?
    } else {
        Some(compare_all(ctx, &op, plan).await?)
    };
    let Some(results) = results else { return Ok(ComparedDisks::default()) };
    if op.repair && ctx.state().level >= Level::KNOWN_DAMAGE && results.iter().any(|found| found.differing_bytes > 0) {
        return Err(wrong_state(format!(
            "The replicas of '{0}' still differ, and the primary node's may be the wrong ones, so they were not copied. \
             Name the node with the right data: 'cardume disk verify --repair --from NODE {0}'",
            op.instance_name
        ))
        .into());
    }
    let state = ctx.state();
    if state.instances.get(&plan.id).is_some_and(|now| !now.replicas_differ() && state.may_be_damaged(now)) {
        return Err(Failure::failed(format!(
            "The replicas of '{}' do not differ, but a damaged one may have been copied to all; see 'cardume status'",
            op.instance_name
        ))
        .into());
    }
    Ok(ComparedDisks { disks: results })
}

async fn compare_all(ctx: &Context, op: &InstanceVerifyDisks, plan: Plan) -> Result<Vec<DiskComparison>, Halt> {
    let state = ctx.state();
    let judges = state.level >= Level::KNOWN_DAMAGE;
    let overwrites = plan.source.is_some() || op.repair && !judges;
    let mut results = Vec::new();
    for disk in disks(&state, find_id(&state, plan.id)?) {
        if judges && !state.last_backups(plan.id).is_empty() {
            let begin = Command::Snapshot(SnapshotChange::Damage(DamageChange::Comparing { disk: disk.disk.id }));
            ctx.commit(&format!("comparing-{}", disk.index), vec![begin]).await?;
        }
        let (found, details) = match plan.run {
            Some(run) => verify_online(ctx, &plan, run, &disk, Pass::Compare).await?,
            None => (verify_offline(ctx, &plan, &disk).await?, None),
        };
        ctx.log(format!("* disk/{}: {}", disk.index, summary(&found, op.repair_from.as_deref()))).await?;
        record(ctx, &disk, &found, details).await?;
        for (node, bytes) in &found.damaged {
            let kib = bytes.div_ceil(1024);
            ctx.log(format!("  the digests of an earlier comparison show damage on {node}, within {kib} KiB")).await?;
        }
        results.push((disk, found));
    }
    match plan.run {
        Some(run) if overwrites => repair::repair(ctx, &plan, run, &mut results).await?,
        Some(run) if op.self_repair || judges => repair::self_repair(ctx, &plan, run, &mut results).await?,
        Some(_) | None => {}
    }
    review(ctx, plan.id).await?;
    Ok(results.into_iter().map(|(_, found)| found).collect())
}

/// Returns the command that records who is damaged and where (C16), if a comparison has met a difference.
fn details(state: &State, plan: &Plan, disk: &DiskRef, verify: &VerifyReport) -> Option<Command> {
    let has_met_difference = verify.differing_bytes > 0 || !verify.self_repaired.is_empty();
    let mirror = mirror_of(state, plan, disk).filter(|_| has_met_difference && state.level >= Level::KNOWN_DAMAGE)?;
    let replica = |(node, bytes): &(NodeId, u64)| Some((mirror.replica_on(*node)?.0, *bytes));
    // A disk process that has outlived the upgrade reports none.
    let unknown = Differences { samples: Vec::new(), is_partial: true, is_undecided: verify.differing_bytes > 0 };
    let mut differences = verify.differences.clone().unwrap_or(unknown);
    differences.is_undecided |= verify.unchecked_bytes > 0;
    Some(Command::Snapshot(SnapshotChange::Damage(DamageChange::Found {
        disk: disk.disk.id,
        damaged: verify.damaged.iter().filter_map(replica).collect(),
        repaired: verify.self_repaired.iter().filter_map(replica).map(|(replica, _)| replica).collect(),
        differences,
    })))
}

/// Commits the result of a comparison. One that is incomplete can prove a difference, but not that there is none.
async fn record(ctx: &Context, disk: &DiskRef, found: &DiskComparison, details: Option<Command>) -> Result<(), Halt> {
    let is_complete = found.unchecked_bytes == 0;
    let step = format!("compared-{}", disk.index);
    let mut commands = Vec::from_iter(details);
    if !is_complete && found.differing_bytes == 0 {
        return if commands.is_empty() { Ok(()) } else { ctx.commit(&step, commands).await.map(drop) };
    }
    let differing = if found.repaired && is_complete { 0 } else { found.differing_bytes };
    commands.push(Command::Compared { disk: disk.disk.id, differing });
    ctx.commit(&step, commands).await.map(drop)
}

/// Returns the current record of a disk. Its index may have changed, because an online comparison holds no lock.
fn mirror_of<'a>(state: &'a State, plan: &Plan, disk: &DiskRef) -> Option<&'a Mirror> {
    state.instances.get(&plan.id)?.disks.iter().find(|now| now.id == disk.disk.id)?.mirror.as_ref()
}

fn check(state: &State, op: &InstanceVerifyDisks) -> Result<Plan, Failure> {
    let instance = find(state, &op.instance_name)?;
    let name = &instance.name;
    if !instance.disk_template.is_mirrored() {
        return Err(wrong_state(format!(
            "The disks of instance '{name}' are not mirrored, there is nothing to compare"
        )));
    }
    let run = current_run(state, instance);
    let behind = not_in_sync(state, instance).join(",");
    let alone = instance.disks.iter().any(|disk| disk.mirror.as_ref().is_some_and(|it| it.in_sync().len() < 2));
    if run.is_some() && alone {
        let why = if behind.is_empty() { "there is no other".to_owned() } else { format!("{behind} is behind") };
        return Err(wrong_state(format!(
            "A disk of instance '{name}' has only one replica that is in sync ({why}), there is nothing to compare it with"
        )));
    }
    if run.is_none() && !behind.is_empty() {
        return Err(wrong_state(format!(
            "The disks of instance '{name}' are not in sync on {behind}; they are brought up to date while the instance runs, \
             or by 'cardume instance activate-disks --wait-for-sync {name}'"
        )));
    }
    let mut holders = instance.mirrors().flat_map(|mirror| mirror.replicas.values());
    if let Some(absent) = holders.find(|replica| run.is_none() && state.live(replica.node).is_none()) {
        return Err(wrong_state(format!(
            "Node '{}' is down, so its replica of instance '{name}' can't be compared; try again when it is back",
            state.node_name(absent.node)
        )));
    }
    let source = op.repair_from.as_deref().map(|node| check_source(state, instance, op, node)).transpose()?;
    if op.self_repair && (op.repair || source.is_some()) {
        return Err(wrong_input("'self_repair' chooses its own sources, so it excludes 'repair' and 'repair_from'"));
    }
    let serves = run.is_none() && stopped::can_serve(state, instance);
    if run.is_none() && !serves && (op.repair || op.self_repair || source.is_some()) {
        return Err(wrong_state(format!(
            "Instance '{name}' is stopped, and replicas are repaired only while their disks are in use; start it, or use \
             'cardume instance activate-disks {name}'"
        )));
    }
    if op.replace_snapshots && source.is_none() {
        return Err(wrong_input("'replace_snapshots' requires 'repair_from', the node whose copies stay"));
    }
    Ok(Plan { id: instance.id, node: instance.primary, run, source, replace_snapshots: op.replace_snapshots, serves })
}

/// The node that a repair is to copy from.
fn check_source(state: &State, instance: &Instance, op: &InstanceVerifyDisks, name: &str) -> Result<NodeId, Failure> {
    if op.repair {
        return Err(wrong_input("Give either 'repair' or 'repair_from'"));
    }
    let node = find_node(state, name)?;
    match instance.disks.iter().position(|disk| !disk.mirror.as_ref().is_some_and(|it| it.is_member_on(node))) {
        None => Ok(node),
        Some(index) => Err(wrong_state(format!(
            "Node '{name}' has no replica of disk {index} of instance '{0}' that is in sync. Nothing was changed; \
             'cardume disk status {0}' shows which nodes have one",
            instance.name
        ))),
    }
}

fn summary(found: &DiskComparison, source: Option<&str>) -> String {
    let (nodes, mib) = (found.replicas.join(", "), found.bytes >> 20);
    let differing = found.differing_bytes.div_ceil(1024);
    let mut text = match (differing, found.repaired) {
        (0, _) => format!("{mib} MiB compared on {nodes}: equal"),
        (_, false) => format!("{differing} KiB of {mib} MiB differ between {nodes}"),
        (_, true) => {
            let source = source.unwrap_or("the primary node");
            format!("{differing} KiB of {mib} MiB differed between {nodes}, and were copied from {source}")
        }
    };
    if found.unchecked_bytes > 0 {
        text += &format!(
            "; {} KiB were not compared with every replica, because one was disconnected or could not read them",
            found.unchecked_bytes.div_ceil(1024)
        );
    }
    text
}

/// Runs an online verification on the node that serves the disk. Also returns its [`details`].
async fn verify_online(
    ctx: &Context,
    plan: &Plan,
    run: RunId,
    disk: &DiskRef,
    pass: Pass<'_>,
) -> Result<(DiskComparison, Option<Command>), Halt> {
    let (id, repair) = (disk.disk.id, pass == Pass::Repair);
    let begin = format!("begin-{}", disk.index);
    // After an interruption, the running verification is likely this job's own, which is no news for its log.
    let quiet = ctx.within("resumed");
    let is_resumed = ctx.is_open(&begin);
    let waiting = if is_resumed { &quiet } else { ctx };
    ctx.step(&begin, || async {
        // A running verification would be reused, but it may not be a repairing one.
        let writes = matches!(pass, Pass::Repair | Pass::SelfRepair(_));
        if writes && poll_verification(ctx, plan, run, disk).await?.is_some_and(|verify| !verify.finished) {
            waiting
                .log(format!(
                    " - INFO: disk/{} is being compared already; waiting for that comparison to finish",
                    disk.index
                ))
                .await?;
            wait_for_verification(waiting, plan, run, disk, "of that comparison done").await?;
        }
        if let Pass::SelfRepair(nodes) = pass {
            // A second attempt would find nothing, and the first one's repairs would go unreported.
            let last = poll_verification(ctx, plan, run, disk).await?;
            if is_resumed && last.is_some_and(|verify| !verify.self_repaired.is_empty()) {
                return Ok(());
            }
            // The node notes the snapshots that must last.
            ctx.call(plan.node, calls::CaughtUp { index: ctx.world().applied_index() }).await?;
            return ctx.call(plan.node, calls::SelfRepairDisk { disk: id, nodes: nodes.to_vec() }).await;
        }
        match plan.source {
            Some(from) if repair => ctx.call(plan.node, calls::RepairDisk { disk: id, from }).await,
            Some(_) | None => ctx.call(plan.node, calls::VerifyDisk { disk: id, repair }).await,
        }
    })
    .await?;
    let step = format!("disk-{}", disk.index);
    let verify = ctx.step(&step, || wait_for_verification(ctx, plan, run, disk, pass.progress())).await?;
    let state = ctx.state();
    let by_name =
        |amounts: &[(NodeId, u64)]| amounts.iter().map(|(node, bytes)| (state.node_name(*node), *bytes)).collect();
    for &(node, bytes) in &verify.rewritten {
        note_repair(ctx, plan, disk, "rewritten", node, bytes, None).await?;
        let node = state.node_name(node);
        ctx.warn(format!(
            "{} KiB of disk/{} could not be read on {node}, and were rewritten from another replica; check the drives \
             of that node",
            bytes.div_ceil(1024),
            disk.index
        ))
        .await?;
    }
    let details = details(&state, plan, disk, &verify);
    let found = DiskComparison {
        index: disk.index,
        replicas: names(&state, &members(find_id(&state, plan.id)?, disk)),
        bytes: verify.total,
        repaired: repair && verify.differing_bytes > 0,
        differing: verify.differing,
        differing_bytes: verify.differing_bytes,
        unchecked_bytes: verify.unchecked_bytes,
        rewritten: by_name(&verify.rewritten),
        damaged: by_name(&verify.damaged),
        self_repaired: by_name(&verify.self_repaired),
        kept: BTreeMap::new(),
    };
    Ok((found, details))
}

/// Records a repair in the history, which sends an alert. `kept` is the snapshot with the old data, if that was readable.
async fn note_repair(
    ctx: &Context,
    plan: &Plan,
    disk: &DiskRef,
    step: &str,
    node: NodeId,
    bytes: u64,
    kept: Option<String>,
) -> Result<(), Halt> {
    let (name, index) = (disk.instance.clone(), disk.index);
    let step = format!("{step}-{index}-{node}");
    let event = HistoryEvent::ReplicaRepaired { instance: plan.id, name, index, node, bytes, kept };
    ctx.commit(&step, vec![Command::Note(Box::new(event))]).await.map(drop)
}

/// Waits for a verification to finish and logs its progress.
async fn wait_for_verification(
    ctx: &Context,
    plan: &Plan,
    run: RunId,
    disk: &DiskRef,
    progress: &str,
) -> Result<VerifyReport, Halt> {
    let (mut logged_tenths, mut last, mut stalled_polls) = (0, 0, 0);
    loop {
        let ended = |why: &str| {
            let name = &disk.instance;
            Failure::failed(format!(
                "The comparison of disk {} of instance '{name}' is not complete: {why}",
                disk.index
            ))
        };
        let Some(verify) = poll_verification(ctx, plan, run, disk).await? else {
            let node = ctx.state().node_name(plan.node);
            let why =
                format!("the instance was stopped or moved meanwhile, or the daemon of node '{node}' was restarted");
            return Err(ended(&why).into());
        };
        if verify.finished {
            return Ok(verify);
        }
        // The rest may take hours, or be interrupted.
        let state = ctx.state();
        let is_news = verify.differing_bytes > 0 && mirror_of(&state, plan, disk).is_some_and(|now| !now.differs());
        if is_news {
            ctx.propose(vec![Command::Compared { disk: disk.disk.id, differing: verify.differing_bytes }]).await?;
        }
        stalled_polls = if verify.done == last { stalled_polls + 1 } else { 0 };
        last = verify.done;
        if stalled_polls > MAX_STALLED_POLLS {
            return Err(ended("it makes no progress; see 'cardume disk status'").into());
        }
        let tenths = verify.done.saturating_mul(10).checked_div(verify.total).unwrap_or(0);
        if tenths > logged_tenths {
            logged_tenths = tenths;
            ctx.log(format!(" - INFO: - device disk/{}: {}% {progress}", disk.index, tenths * 10)).await?;
        }
        ctx.unless_killed(ctx.world().sleep(PROGRESS_POLL_INTERVAL)).await?;
    }
}

/// Returns the node's report on its latest verification of a disk; `None` if there is none or the node no longer serves
/// the run.
async fn poll_verification(
    ctx: &Context,
    plan: &Plan,
    run: RunId,
    disk: &DiskRef,
) -> Result<Option<VerifyReport>, Halt> {
    let id = disk.disk.id;
    let reports = ctx.call(plan.node, calls::Replicas { disks: vec![id] }).await?;
    let report = reports.into_iter().find(|report| report.disk == id && report.serving == Some(run));
    Ok(report.and_then(|report| report.verify))
}

/// The nodes whose replicas of a disk are in sync, the primary one first.
fn members(instance: &Instance, disk: &DiskRef) -> Vec<NodeId> {
    let mirror = instance.disks.iter().find(|now| now.id == disk.disk.id).and_then(|disk| disk.mirror.as_ref());
    let mut nodes = holders(instance, &disk.disk);
    nodes.retain(|node| mirror.is_some_and(|mirror| mirror.is_member_on(*node)));
    nodes
}

fn names(state: &State, nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(|node| state.node_name(*node)).collect()
}

/// Compares the replicas of an inactive disk by their digests.
async fn verify_offline(ctx: &Context, plan: &Plan, disk: &DiskRef) -> Result<DiskComparison, Halt> {
    let state = ctx.state();
    let nodes = holders(find_id(&state, plan.id)?, &disk.disk);
    let step = format!("disk-{}", disk.index);
    let (chunks, different) = ctx.step(&step, || digest(ctx, plan, disk, &nodes)).await?;
    let size = disk.disk.size_mib << 20;
    let mut differing: Vec<(u64, u64)> = Vec::new();
    for chunk in different {
        let offset = chunk as u64 * DIGEST_CHUNK;
        let len = DIGEST_CHUNK.min(size.saturating_sub(offset));
        match differing.last_mut() {
            Some((start, before)) if *start + *before == offset => *before += len,
            _ => differing.push((offset, len)),
        }
    }
    Ok(DiskComparison {
        index: disk.index,
        replicas: names(&state, &nodes),
        bytes: size.min(chunks as u64 * DIGEST_CHUNK),
        differing_bytes: differing.iter().map(|(_, len)| len).sum(),
        differing,
        ..DiskComparison::default()
    })
}

/// Returns the number of chunks in a disk and the indices of those that differ between replicas.
async fn digest(ctx: &Context, plan: &Plan, disk: &DiskRef, nodes: &[NodeId]) -> Result<(usize, Vec<usize>), Halt> {
    let epoch = || -> Result<Option<Epoch>, Failure> {
        let state = ctx.state();
        let mirror = find_id(&state, plan.id)?.disks.get(disk.index).and_then(|disk| disk.mirror.as_ref());
        Ok(mirror.map(|mirror| mirror.epoch))
    };
    let before = epoch()?;
    let asked = nodes.iter().map(|node| async {
        ctx.unless_killed(ctx.call(*node, calls::DigestDisk(disk.clone())).timeout(DIGEST_TIMEOUT)).await?
    });
    let digests = futures::future::try_join_all(asked).await?;
    if epoch()? != before {
        let text = format!("Instance '{}' was started while its disks were being compared; try again", disk.instance);
        return Err(wrong_state(text).into());
    }
    let chunks = digests.iter().map(Vec::len).max().unwrap_or(0);
    let differs = |chunk: &usize| {
        let first = digests.first().and_then(|digests| digests.get(*chunk));
        digests.iter().any(|digests| digests.get(*chunk) != first)
    };
    Ok((chunks, (0..chunks).filter(differs).collect()))
}
