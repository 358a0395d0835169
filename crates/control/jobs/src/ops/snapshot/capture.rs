//! Captures: all disks of an instance at one instant, readable on a node while the instance is in use.
//!
//! An operation calls [`begin`], reads what [`open`] names, calls [`confirm`], and in any case [`end`]. It holds the
//! instance's lock only within `begin`, so restarts, migrations and takeovers go ahead. A snapshot survives them; any
//! other capture fails, and never the guest. If the opcode ends without `end`, the nodes remove what is left.

use std::time::Duration;

use model::capabilities::LiveCapture;
use model::snapshot::{Purpose, Snapshot, SnapshotChange};
use model::{
    Command, Disk, DiskTemplate, Instance, InstanceId, Level, NodeId, SnapshotId, State, Timestamp, Uuid, capabilities,
};
use protocol::Failure;
use protocol::agent::{CaptureRef, CaptureSource, Freezing, calls};
use serde::{Deserialize, Serialize};

use super::take::{self, CUT_TIMEOUT};
use crate::context::{Context, Halt, HaltExt};
use crate::locks::{Lock, LockSet, Mode};
use crate::ops::common::spec::disks;
use crate::ops::common::{task, volumes};
use crate::ops::instance::{current_run, find, find_id, is_running};
use crate::ops::wrong_state;

/// Timeout for a node to open or end a capture.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often, and how many times, a capture checks whether a guest has a node again. It may get none.
const RESTART_POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESTART_POLLS: u32 = 10;

/// The error may quote the guest, and stays in the replicated state.
const MAX_FREEZE_ERROR_CHARS: usize = 300;

/// What to capture.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub instance: InstanceId,
    /// The baseline to use and, on success, to move.
    pub tracker: Option<&'a str>,
    /// Whether to freeze the file systems, if the guest's agent runs.
    pub freeze: bool,
}

/// How the disks are kept as they were.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    Snapshot,
    CopyBeforeWrite,
    Volume,
    NoDisks,
}

impl Method {
    /// Returns a sentence for the job log.
    pub fn describe(self) -> &'static str {
        match self {
            Method::Snapshot => "The disks are read from a snapshot",
            Method::CopyBeforeWrite => {
                "This storage has no snapshots: the disks are read in full through QEMU, which keeps what the guest \
                 overwrites meanwhile. That fails if the guest is stopped or migrated"
            }
            Method::Volume => {
                "This storage has no snapshots: the disks are read in full, in place. That fails if the instance is \
                 started meanwhile"
            }
            Method::NoDisks => "The instance has no disks",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Capture {
    /// For [`Method::Snapshot`], the snapshot's ID.
    pub id: Uuid,
    /// The instance at that instant.
    pub instance: Instance,
    pub method: Method,
    pub at: Timestamp,
    pub frozen: bool,
    /// Why the guest could not be frozen. Recorded from level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze_error: Option<String>,
    /// The tracker's last successful capture, which the bitmaps refer to.
    pub since: Option<Uuid>,
    tracker: Option<String>,
}

/// Where a capture can be read.
#[derive(Clone, Debug)]
pub struct Opened {
    pub node: NodeId,
    /// In the order of the instance's disks.
    pub disks: Vec<CaptureSource>,
}

impl Capture {
    /// Presents an existing snapshot as a capture, which must not be [ended](end).
    pub(super) fn of_snapshot(instance: &Instance, snapshot: &Snapshot, since: Option<SnapshotId>) -> Self {
        let mut config = snapshot.config.clone();
        for disk in &mut config.disks {
            // A snapshot moves with its disk.
            disk.pool =
                instance.disks.iter().find(|current| current.id == disk.id).map_or(disk.pool, |current| current.pool);
        }
        let instance = Instance {
            hypervisor: config.hypervisor,
            os: config.os,
            hvparams: config.hvparams,
            beparams: config.beparams,
            osparams: config.osparams,
            disks: config.disks,
            nics: config.nics,
            ..instance.clone()
        };
        let (id, since) = (snapshot.id.0, since.map(|id| id.0));
        Self {
            id,
            instance,
            method: Method::Snapshot,
            at: snapshot.time,
            frozen: snapshot.frozen,
            freeze_error: None,
            since,
            tracker: None,
        }
    }

    pub(super) fn reference(&self) -> CaptureRef {
        match self.method {
            Method::Snapshot => CaptureRef::Snapshot(SnapshotId(self.id)),
            _ => CaptureRef::Local(self.id),
        }
    }

    /// Returns the nodes that can read it, the best first: one that knows the changes, and then one without the guest.
    /// In doubt, the best is the primary, because the guest has read that replica, unless it is damaged (C13).
    pub fn readers(&self, state: &State) -> Vec<NodeId> {
        let CaptureRef::Snapshot(id) = self.reference() else { return vec![self.instance.primary] };
        let is_up = |node: &NodeId| state.nodes.get(node).is_some_and(|node| !node.dead && !node.offline);
        let mut nodes: Vec<NodeId> = state.snapshot_holders(id).into_iter().filter(is_up).collect();
        let primary = state.instances.get(&self.instance.id).map(|instance| instance.primary);
        if self.is_in_doubt(state) {
            let now = state.instances.get(&self.instance.id);
            let served = now.map_or(self.instance.primary, |now| state.best_source(now, self.instance.primary));
            if self.is_temporary(state) && state.snapshot_holders(id).contains(&served) {
                nodes.retain(|node| *node == served);
            }
            nodes.sort_by_key(|node| *node != served);
            return nodes;
        }
        let unknown = |node| self.instance.disks.iter().filter(|disk| !self.knows_changes(state, disk, node)).count();
        nodes.sort_by_key(|node| (unknown(*node), Some(*node) == primary));
        nodes
    }

    /// Whether a node's copy may have damaged blocks.
    pub fn is_in_doubt(&self, state: &State) -> bool {
        let instance = state.instances.get(&self.instance.id);
        instance.is_some_and(|instance| instance.is_in_doubt(SnapshotId(self.id)) || state.may_be_damaged(instance))
    }

    fn is_temporary(&self, state: &State) -> bool {
        state.snapshots.get(&SnapshotId(self.id)).is_none_or(|snapshot| snapshot.purpose != Purpose::User)
    }

    fn knows_changes(&self, state: &State, disk: &Disk, node: NodeId) -> bool {
        if self.instance.disk_template.is_in_ceph() {
            let is_tracked = |since| {
                state.needed_snapshots(self.instance.id).contains(&since) && !state.ceph.untracked.contains(&since)
            };
            return self.since.map(SnapshotId).is_some_and(is_tracked);
        }
        let now = state.instances.get(&self.instance.id).and_then(|it| it.disks.iter().find(|it| it.id == disk.id));
        let mirror = now.and_then(|disk| disk.mirror.as_ref());
        mirror
            .zip(self.since.map(SnapshotId))
            .is_some_and(|(mirror, since)| mirror.tracks(since) && mirror.holds(since, node))
    }

    fn lost(&self, why: impl std::fmt::Display) -> Halt {
        Failure::failed(format!(
            "The disks of instance '{}' can no longer be read as they were: {why}",
            self.instance.name
        ))
        .into()
    }
}

/// Returns the locks of an opcode that captures an instance.
pub fn locks(instance_name: &str) -> LockSet {
    LockSet::from([(Lock::Capture(instance_name.to_owned()), Mode::Exclusive)])
}

/// Begins a capture for a backup.
pub async fn begin(ctx: &Context, request: Request<'_>) -> Result<Capture, Halt> {
    begin_for(ctx, request, Purpose::Backup).await
}

/// As [`begin`], for another purpose.
pub async fn begin_for(ctx: &Context, request: Request<'_>, purpose: Purpose) -> Result<Capture, Halt> {
    let ctx = &ctx.stage("capture");
    if let Some(capture) = ctx.recorded("begun")? {
        return Ok(capture);
    }
    let name = find_id(&ctx.state(), request.instance)?.name.clone();
    if !ctx.is_done("method") {
        await_restart(ctx, request.instance).await?;
    }
    let _lock = ctx.lock_briefly(&name).await?;
    let mut capture = ctx.step("method", || plan(ctx, request)).await?;
    ctx.log(format!(" - INFO: {}", capture.method.describe())).await?;
    let freezing = match capture.method {
        Method::Snapshot => {
            let id = take::take(ctx, request.instance, &format!("job-{}", ctx.job()), purpose, request.freeze).await?;
            let state = ctx.state();
            let snapshot = state.snapshots.get(&id).ok_or_else(|| capture.lost("the snapshot was removed"))?;
            (capture.id, capture.at, capture.frozen) = (id.0, snapshot.time, snapshot.frozen);
            take::freezing(ctx)?
        }
        Method::CopyBeforeWrite | Method::Volume => {
            let freezing = ctx.step("begin", || begin_on_node(ctx, &capture, request.freeze)).await?;
            take::report_freezing(ctx, &freezing, capture.method == Method::CopyBeforeWrite).await?;
            (capture.at, capture.frozen) = (ctx.now(), freezing == Freezing::Frozen);
            freezing
        }
        Method::NoDisks => Freezing::Skipped,
    };
    if let Freezing::Failed(why) = freezing
        && ctx.state().level >= Level::FAILED_FREEZES
    {
        capture.freeze_error = Some(why.chars().take(MAX_FREEZE_ERROR_CHARS).collect());
    }
    ctx.entry("recorded", Vec::new()).note("begun", &capture)?.commit().await?;
    Ok(capture)
}

/// Lets a guest that has lost its node be started first. A capture would take the disks for itself, and the restart
/// would wait for it.
async fn await_restart(ctx: &Context, id: InstanceId) -> Result<(), Halt> {
    let is_orphan = |state: &State| state.instances.get(&id).is_some_and(|it| ha_rules::takeover::is_orphan(state, it));
    for _ in 0..RESTART_POLLS {
        if !is_orphan(&ctx.state()) {
            break;
        }
        ctx.unless_killed(ctx.world().sleep(RESTART_POLL_INTERVAL)).await?;
    }
    Ok(())
}

async fn plan(ctx: &Context, request: Request<'_>) -> Result<Capture, Halt> {
    let state = ctx.state();
    let instance = find(&state, &find_id(&state, request.instance)?.name)?;
    let method = if instance.disks.is_empty() {
        Method::NoDisks
    } else if take::has_snapshots(instance) {
        Method::Snapshot
    } else {
        local_method(ctx, &state, instance).await?
    };
    let tracker = request.tracker.filter(|_| method == Method::Snapshot);
    let measured = volumes::measured(ctx, instance).await?;
    Ok(Capture {
        id: ctx.new_uuid(),
        instance: measured,
        method,
        at: ctx.now(),
        frozen: false,
        freeze_error: None,
        since: tracker.and_then(|name| state.baseline(instance, name)).map(|id| id.0),
        tracker: tracker.map(str::to_owned),
    })
}

async fn local_method(ctx: &Context, state: &State, instance: &Instance) -> Result<Method, Halt> {
    take::check_settled(state, instance)?;
    let (name, run) = (&instance.name, current_run(state, instance));
    let running = match run {
        Some(run) => is_running(ctx, instance, run).await?,
        None => false,
    };
    let hypervisor = &instance.hypervisor;
    let refusal = match capabilities::hypervisor(hypervisor).live_capture {
        Some(LiveCapture::CopyBeforeWrite) if running => return Ok(Method::CopyBeforeWrite),
        Some(LiveCapture::InPlace) if running => return Ok(Method::Volume),
        None if running => format!(
            "Instance '{name}' is running, and neither its storage nor the hypervisor {hypervisor} can keep its disks \
             as they are. Nothing was changed; stop it first"
        ),
        _ if run.is_some() && instance.disk_template.is_mirrored() => format!(
            "The disks of instance '{name}' are in use on its node; run 'cardume instance deactivate-disks {name}' first"
        ),
        _ if instance.mirrors().any(|mirror| !mirror.is_member_on(instance.primary)) => format!(
            "The replicas of instance '{name}' on its primary node are out of sync. Nothing was changed; see 'cardume \
             disk status {name}'"
        ),
        _ => return Ok(Method::Volume),
    };
    Err(wrong_state(refusal).into())
}

async fn begin_on_node(ctx: &Context, capture: &Capture, freeze: bool) -> Result<Freezing, Halt> {
    let (state, instance) = (ctx.state(), &capture.instance);
    let store_dir = state.cluster.as_ref().map(|cluster| cluster.storage_dir(DiskTemplate::File));
    let call = calls::BeginCapture {
        id: capture.id,
        owner: task::owner(ctx),
        disks: disks(&state, instance),
        run: current_run(&state, instance),
        store_dir: store_dir.filter(|_| capture.method == Method::CopyBeforeWrite),
        freeze,
    };
    check_unchanged(&state, capture)?;
    ctx.call(instance.primary, call).timeout(CUT_TIMEOUT).await
}

/// Chooses a node other than those to avoid, and returns the disks' sources there. It is not a step.
pub async fn open(ctx: &Context, capture: &Capture, avoid: &[NodeId]) -> Result<Opened, Halt> {
    let mut failure = None;
    for node in capture.readers(&ctx.state()).into_iter().filter(|node| !avoid.contains(node)) {
        match open_on(ctx, capture, node).await.caught()? {
            Err(why) => failure = Some(why.into()),
            Ok(opened) => return Ok(opened),
        }
    }
    check_unchanged(&ctx.state(), capture)?;
    Err(failure.unwrap_or_else(|| capture.lost("no node that holds them is available")))
}

/// As [`open`], on one of its [readers](Capture::readers).
pub(super) async fn open_on(ctx: &Context, capture: &Capture, node: NodeId) -> Result<Opened, Halt> {
    check_unchanged(&ctx.state(), capture)?;
    if capture.method == Method::NoDisks {
        return Ok(Opened { node, disks: Vec::new() });
    }
    let disks = capture.instance.disks.iter().map(|disk| disk.id).collect();
    let opened = async {
        ctx.call(node, calls::CaughtUp { index: ctx.world().applied_index() }).await?;
        ctx.call(node, calls::OpenCapture { capture: capture.reference(), disks }).timeout(NODE_TIMEOUT).await
    };
    let mut disks = opened.await.caught()?.map_err(|failure| capture.lost(failure.text))?;
    let state = ctx.state();
    for (source, disk) in disks.iter_mut().zip(&capture.instance.disks) {
        if let CaptureSource::Nbd { bitmap, .. } = source {
            *bitmap = capture.since.filter(|_| capture.knows_changes(&state, disk, node)).map(|id| id.to_string());
        }
    }
    Ok(Opened { node, disks })
}

/// Fails unless everything that was read so far belongs to the capture's instant. `reader` is the node that has read
/// it, if that is known. It is not a step.
pub async fn confirm(ctx: &Context, capture: &Capture, reader: Option<NodeId>) -> Result<(), Halt> {
    // Checked after the reading, because a comparison may have ended during it.
    if capture.is_in_doubt(&ctx.state()) {
        let name = &capture.instance.name;
        ctx.warn(format!(
            "The replicas of '{name}' were found to differ, so this copy may have damaged blocks; see 'cardume disk \
             verify {name}'"
        ))
        .await?;
    }
    // A replica whose data went back during the reading notices that only when it is asked (B9).
    let has_trailers = capture.instance.disk_template.is_mirrored() && ctx.state().level >= Level::REPLICA_TRAILERS;
    if let Some(node) = reader.filter(|_| has_trailers && capture.method == Method::Snapshot) {
        return open_on(ctx, capture, node).await.map(drop);
    }
    match capture.method {
        // A read of a lost snapshot fails.
        Method::Snapshot | Method::NoDisks => check_unchanged(&ctx.state(), capture),
        Method::CopyBeforeWrite | Method::Volume => open_on(ctx, capture, capture.instance.primary).await.map(drop),
    }
}

/// Fails if the replicated state shows that the capture is lost.
fn check_unchanged(state: &State, capture: &Capture) -> Result<(), Halt> {
    let then = &capture.instance;
    let now = state.instances.get(&then.id).ok_or_else(|| capture.lost("the instance was removed"))?;
    // A reader of an RBD image that is being deleted may get zeroes.
    let is_deleted = |old: &Disk| {
        matches!(now.provision, model::Provision::Removing(_)) || now.disks.iter().all(|disk| disk.id != old.id)
    };
    if then.disk_template.is_in_ceph() && then.disks.iter().any(is_deleted) {
        return Err(capture.lost("a disk was removed"));
    }
    if capture.method == Method::Snapshot {
        let snapshot = state.snapshots.get(&SnapshotId(capture.id));
        return match &snapshot.ok_or_else(|| capture.lost("the snapshot was removed"))?.given_up {
            Some(why) => Err(capture.lost(format!("the snapshot was given up: {why}"))),
            None => Ok(()),
        };
    }
    let is_kept = |old: &Disk| {
        let epoch = |disk: &Disk| disk.mirror.as_ref().map(|mirror| mirror.epoch);
        now.disks.iter().any(|disk| disk.id == old.id && epoch(disk) == epoch(old))
    };
    // The node notices its own writers, but another node may have written to a shared file.
    let may_have_moved =
        then.disk_template.is_shared() && capture.method == Method::Volume && now.serial_no != then.serial_no;
    let is_same = now.run == then.run && now.primary == then.primary && now.name == then.name && !may_have_moved;
    match capture.method == Method::NoDisks || is_same && then.disks.iter().all(is_kept) {
        true => Ok(()),
        false => Err(capture.lost("it was started, stopped, moved or changed meanwhile")),
    }
}

/// Ends a capture, and commits `with` in the same Raft entry. On `success` the capture becomes the tracker's baseline,
/// unless it was lost meanwhile: then the old one stays, which has more changes.
pub async fn end(ctx: &Context, capture: &Capture, success: bool, with: Vec<Command>) -> Result<(), Halt> {
    let ctx = &ctx.stage("capture");
    match capture.reference() {
        CaptureRef::Snapshot(id) => {
            let remove = Command::Snapshot(SnapshotChange::Remove { id });
            if let Some(name) = capture.tracker.clone().filter(|_| success) {
                let baseline = Command::Snapshot(SnapshotChange::SetBaseline { name, snapshot: id });
                match ctx.commit("end", [vec![baseline, remove.clone()], with.clone()].concat()).await.caught()? {
                    Ok(_) => return Ok(()),
                    Err(why) => ctx.warn(format!("The baseline was not moved: {}", why.text)).await?,
                }
            }
            ctx.commit("end", [vec![remove], with].concat()).await.map(drop)
        }
        CaptureRef::Local(id) => {
            if capture.method != Method::NoDisks && !ctx.is_done("end") {
                // A node that fails does it by itself when the opcode has ended.
                let ended = ctx
                    .call(capture.instance.primary, calls::EndCapture { id })
                    .timeout(NODE_TIMEOUT)
                    .retry_briefly()
                    .await;
                ended.caught()?.ok();
            }
            ctx.commit("end", with).await.map(drop)
        }
    }
}

/// Whether [`begin_for`] has chosen its method in this context.
pub fn is_planned(ctx: &Context) -> bool {
    ctx.stage("capture").is_done("method")
}
