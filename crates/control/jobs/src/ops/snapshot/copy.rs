//! Copies a capture to new disks on a node that can read it, or lets them share its blocks.

use std::time::Duration;

use model::capabilities::StorageKind;
use model::{Disk, NodeId, RunId};
use protocol::Failure;
use protocol::agent::{CopySource, DiskRef, calls};

use super::capture::{self, Capture, Method};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::copy::to_new_disk;
use crate::ops::common::progress::ProgressLog;
use crate::ops::common::volumes::StoredDisk;
use crate::ops::common::{damage, thin};

/// Timeout for one part of a link. In an old snapshot, that may have very many changed chunks.
const LINK_TIMEOUT: Duration = Duration::from_secs(600);

/// What a copy asks of the replica that it reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Intact,
    /// The copy is compared with the right data afterwards, or is of a snapshot that may be older than the damage.
    Any,
}

/// Copies each disk to a new one, and confirms the capture. `run` is that of mirrored targets.
pub async fn copy(
    ctx: &Context,
    capture: &Capture,
    node: NodeId,
    pairs: &[(&Disk, DiskRef)],
    run: Option<RunId>,
    needs: Needs,
) -> Result<(), Halt> {
    for (from, to) in pairs {
        ctx.log(format!("* copying disk/{}...", to.index)).await?;
        ctx.step(&format!("copy-{}", to.index), || async {
            capture::open_on(ctx, capture, node).await?;
            let source = CopySource::Capture { capture: capture.reference(), disk: Disk::clone(from) };
            let copied = to_new_disk(ctx, node, source, to.clone(), run).await;
            if !ctx.was_killed() && !matches!(copied, Err(Halt::Interrupted)) {
                // After a read error, this names the cause.
                capture::confirm(ctx, capture, Some(node)).await?;
                // A comparison may have ended during the copy.
                let state = ctx.state();
                if let Some(instance) = state.instances.get(&capture.instance.id).filter(|_| needs == Needs::Intact) {
                    damage::check_copy(&state, instance, node)?;
                }
            }
            copied
        })
        .await
        .after_changes()?;
    }
    Ok(())
}

/// Makes a new disk share the blocks of a captured one, if all its nodes can. See [`thin::share`].
pub async fn share(ctx: &Context, capture: &Capture, from: &Disk, to: &StoredDisk) -> Result<(), Halt> {
    let is_file = match capture.method {
        Method::Snapshot => capture.instance.disk_template.is_mirrored(),
        Method::Volume => capture.instance.disk_template.is_stored_in(StorageKind::Files),
        Method::CopyBeforeWrite | Method::NoDisks => false,
    };
    if is_file { thin::share(ctx, to, |node| link(ctx, capture, from, &to.0, node)).await } else { Ok(()) }
}

async fn link(ctx: &Context, capture: &Capture, from: &Disk, to: &DiskRef, node: NodeId) -> Result<(), Halt> {
    // Each replica gets the data of its own node, so all of those must be beyond doubt. A copy reads only the best.
    let check = || {
        let state = ctx.state();
        if capture.is_in_doubt(&state) {
            return Err(Failure::failed("a replica of its source may be damaged"));
        }
        let holds = capture.readers(&state).contains(&node);
        if holds { Ok(()) } else { Err(Failure::failed("that node does not hold its source")) }
    };
    check()?;
    capture::open_on(ctx, capture, node).await?;
    let (mut log, mut done_mib) = (ProgressLog::new(ctx, node), 0);
    while done_mib < from.size_mib {
        log.report("linking", done_mib << 20, Some(from.size_mib << 20)).await?;
        let call = calls::LinkCapture { capture: capture.reference(), from: from.id, to: to.clone(), done_mib };
        let reached = ctx.call(node, call).timeout(LINK_TIMEOUT).run_to_completion().await?;
        if reached <= done_mib {
            return Err(Failure::failed("its source is too short").into());
        }
        done_mib = reached;
    }
    // A comparison may have ended meanwhile.
    check()?;
    capture::confirm(ctx, capture, Some(node)).await
}
