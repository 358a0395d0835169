//! Copies a capture to new disks on a node that can read it.

use std::time::Duration;

use model::{Disk, NodeId, RunId};
use protocol::agent::{DiskRef, calls};

use super::capture::{self, Capture};
use crate::context::{Context, Halt};
use crate::ops::common::progress::ProgressLog;

/// Timeout for a node to copy and flush a part, which usually takes seconds.
const PART_TIMEOUT: Duration = Duration::from_secs(300);

/// Copies each disk to a new one, and confirms the capture. `run` is that of mirrored targets.
pub async fn copy(
    ctx: &Context,
    capture: &Capture,
    node: NodeId,
    pairs: &[(&Disk, DiskRef)],
    run: Option<RunId>,
) -> Result<(), Halt> {
    for (from, to) in pairs {
        ctx.log(format!("* copying disk/{}...", to.index)).await?;
        ctx.step(&format!("copy-{}", to.index), || async {
            capture::open_on(ctx, capture, node).await?;
            let copied = copy_disk(ctx, capture, node, from, to, run).await;
            if !ctx.was_killed() && !matches!(copied, Err(Halt::Interrupted)) {
                // After a read error, this names the cause.
                capture::confirm(ctx, capture).await?;
            }
            copied
        })
        .await?;
    }
    Ok(())
}

async fn copy_disk(
    ctx: &Context,
    capture: &Capture,
    node: NodeId,
    from: &Disk,
    to: &DiskRef,
    run: Option<RunId>,
) -> Result<(), Halt> {
    let (mut progress, mut offset_mib) = (ProgressLog::new(ctx, node), 0);
    while offset_mib < from.size_mib {
        let (capture, from_disk, to) = (capture.reference(), Box::new(from.clone()), Box::new(to.clone()));
        let part = calls::CopyCapture { capture, from: from_disk, to, run, offset_mib };
        offset_mib = ctx.call(node, part).timeout(PART_TIMEOUT).run_to_completion().await?;
        progress.report("copying", offset_mib << 20, Some(from.size_mib << 20)).await?;
    }
    Ok(())
}
