//! Snapshots, and what is built on them: captures and clones.

pub mod capture;
pub mod clone;
pub mod compare;
pub mod copy;
pub mod effects;
pub mod rollback;
mod spread;
mod take;

use model::snapshot::{Purpose, Snapshot, SnapshotChange};
use model::{Command, Instance, State};
use protocol::agent::CaptureSource;
use protocol::op::replies::TakenSnapshot;
use protocol::op::{SnapshotCreate, SnapshotExport, SnapshotQueryExports, SnapshotRemove, SnapshotRemoveBaseline};
use protocol::{ErrorCode, Failure};

use self::capture::Capture;
pub(crate) use self::take::take;
pub use self::take::{check_no_rollback, has_snapshots};
use crate::context::{Context, Halt};
use crate::ops::common::mirrors::nodes_of;
use crate::ops::instance::{find, find_id};
use crate::ops::{find_node, wrong_input, wrong_state};

/// Looks up a user's snapshot that has been taken.
pub(super) fn find_snapshot<'a>(state: &'a State, instance: &Instance, name: &str) -> Result<&'a Snapshot, Failure> {
    state.snapshot_by_name(instance.id, name).filter(|snapshot| snapshot.taken).ok_or_else(|| {
        let own =
            state.snapshots.values().filter(|it| it.instance == instance.id && it.purpose == Purpose::User && it.taken);
        let hint = base::spelling::suggestion(name, own.map(|it| it.name.as_str()));
        let text =
            format!("Instance '{0}' has no snapshot '{name}'; see 'cardume snapshot list {0}'{hint}", instance.name);
        Failure::refused(ErrorCode::UnknownEntity, text)
    })
}

/// As [`find_snapshot`], for one whose data is needed.
fn find_intact<'a>(state: &'a State, instance: &Instance, name: &str) -> Result<&'a Snapshot, Failure> {
    let snapshot = find_snapshot(state, instance, name)?;
    match &snapshot.given_up {
        None => Ok(snapshot),
        Some(why) => Err(wrong_state(format!(
            "Snapshot '{name}' of instance '{0}' was given up: {why}. Nothing was changed; remove it with 'cardume \
             snapshot remove {0} {name}'",
            instance.name
        ))),
    }
}

pub async fn create(ctx: &Context, op: SnapshotCreate) -> Result<TakenSnapshot, Halt> {
    let SnapshotCreate { instance_name, snapshot_name: name, freeze } = op;
    let id = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &instance_name)?;
            if take::has_snapshots(instance) {
                super::common::volumes::measured(ctx, instance).await?;
                return Ok(instance.id);
            }
            let storage = match instance.disk_template {
                template if template.is_mirrored() => "is replicated by kernel DRBD".to_owned(),
                other => format!("has the disk template {other}"),
            };
            Err(wrong_input(format!(
                "Instance '{instance_name}' {storage}, and only disks of the built-in mirror and of Ceph have \
                 snapshots. Nothing was changed; 'cardume instance clone' copies any instance"
            ))
            .into())
        })
        .await?;
    let snapshot = take::take(ctx, id, &name, Purpose::User, freeze).await?;
    let state = ctx.state();
    let holders = state.snapshot_holders(snapshot);
    for node in nodes_of(find_id(&state, id)?).into_iter().filter(|node| !holders.contains(node)) {
        let node = state.node_name(node);
        ctx.warn(format!("Node '{node}' does not hold the snapshot yet; it fetches it once it is in sync")).await?;
    }
    Ok(TakenSnapshot {
        instance: instance_name,
        name,
        uuid: snapshot,
        frozen: state.snapshots.get(&snapshot).is_some_and(|it| it.frozen),
        nodes: holders.into_iter().map(|node| state.node_name(node)).collect(),
    })
}

pub async fn remove(ctx: &Context, op: SnapshotRemove) -> Result<(), Halt> {
    let id = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            let snapshot = match op.baseline {
                Some(_) => find_intact(&state, instance, &op.snapshot_name)?,
                None => find_snapshot(&state, instance, &op.snapshot_name)?,
            };
            Ok(snapshot.id)
        })
        .await?;
    let baseline = op.baseline.map(|name| SnapshotChange::SetBaseline { name, snapshot: id });
    let changes = baseline.into_iter().chain([SnapshotChange::Remove { id }]);
    ctx.commit("remove", changes.map(Command::Snapshot).collect()).await?;
    Ok(())
}

pub async fn remove_baseline(ctx: &Context, op: SnapshotRemoveBaseline) -> Result<(), Halt> {
    let id = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            state.baseline(instance, &op.baseline).ok_or_else(|| Failure::unknown("Baseline", &op.baseline))?;
            Ok(instance.id)
        })
        .await?;
    let change = SnapshotChange::RemoveBaseline { name: op.baseline, instance: Some(id) };
    ctx.commit("remove", vec![Command::Snapshot(change)]).await?;
    Ok(())
}

/// `OP_SNAPSHOT_QUERY_EXPORTS`. Every holder exports a snapshot all the time, so this changes nothing.
pub async fn exports(ctx: &Context, op: SnapshotQueryExports) -> Result<Vec<SnapshotExport>, Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let snapshot = find_intact(&state, instance, &op.snapshot_name)?;
    let earlier = |name: &str| {
        let found = state.baseline(instance, name).or_else(|| Some(state.snapshot_by_name(instance.id, name)?.id));
        found.ok_or_else(|| Failure::unknown("Baseline or snapshot", name))
    };
    let capture = Capture::of_snapshot(instance, snapshot, op.since.as_deref().map(earlier).transpose()?);
    let opened = match &op.node_name {
        Some(name) => capture::open_on(ctx, &capture, find_reader(&state, &capture, name)?).await?,
        None => capture::open(ctx, &capture, &[]).await?,
    };
    let describe = |(source, disk): (CaptureSource, &model::Disk)| {
        let CaptureSource::Nbd { socket, export, bitmap } = source else { return None };
        Some(SnapshotExport {
            // The snapshot may lack earlier disks, as one from before a resync does.
            disk: instance.disks.iter().position(|current| current.id == disk.id)?,
            role: disk.role,
            size: disk.size_mib << 20,
            node: state.node_name(opened.node),
            uri: format!("nbd+unix:///{export}?socket={socket}"),
            context: bitmap.map(|name| format!("qemu:dirty-bitmap:{name}")),
            in_doubt: capture.is_in_doubt(&state),
        })
    };
    let sources = opened.disks.iter().cloned().zip(&capture.instance.disks);
    Ok(sources.filter_map(describe).collect())
}

/// Looks up a node that can read a capture.
fn find_reader(state: &State, capture: &Capture, name: &str) -> Result<model::NodeId, Failure> {
    let (node, readers) = (find_node(state, name)?, capture.readers(state));
    if readers.contains(&node) {
        return Ok(node);
    }
    let readers: Vec<String> = readers.into_iter().map(|node| state.node_name(node)).collect();
    Err(wrong_state(format!(
        "Node '{name}' does not hold this data of instance '{}', or is down. Nothing was changed; the nodes that can \
         read it are: {}",
        capture.instance.name,
        if readers.is_empty() { "none".into() } else { readers.join(", ") }
    )))
}
