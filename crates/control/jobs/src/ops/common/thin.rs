//! Lets a new disk share the blocks of its source, if each of its nodes can (protocol, C19).

use model::capabilities::StorageKind;
use model::{Level, NodeId};
use protocol::agent::{DiskRef, calls};

use super::volumes::{self, StoredDisk};
use crate::context::{Context, Halt, HaltExt};

fn link_step(index: usize) -> String {
    format!("link-{index}")
}

/// Whether [`share`] has filled the disk with this index.
pub fn is_shared(ctx: &Context, index: usize) -> Result<bool, Halt> {
    Ok(ctx.recorded(&link_step(index))?.unwrap_or(false))
}

/// Any other disk has reserved space, or is no file of a server.
fn is_sparse_file(disk: &DiskRef) -> bool {
    let is_sparse_replica = disk.sparse && disk.disk.mirror.is_some() && disk.file_storage_dir.is_empty();
    is_sparse_replica || disk.template.is_stored_in(StorageKind::Files)
}

/// Has `link` fill a disk on each of its nodes, after its creation and before any instance has it. If that is not
/// possible, the disk is empty afterwards, and the caller copies to it.
pub async fn share<F>(ctx: &Context, (disk, nodes): &StoredDisk, link: impl Fn(NodeId) -> F) -> Result<(), Halt>
where
    F: Future<Output = Result<(), Halt>>,
{
    if ctx.state().level < Level::THIN_CLONES {
        return Ok(());
    }
    let index = disk.index;
    // A step of its own, so that a new master knows whether anything may have been written.
    if !ctx.step(&format!("reflinks-{index}"), || have_reflinks(ctx, disk, nodes)).await? {
        return Ok(());
    }
    let link_all = || async {
        for node in nodes {
            if let Err(why) = link(*node).await.caught()? {
                // A kill is raised only once, and this failure may have been it.
                if ctx.was_killed() {
                    return Err(why.into());
                }
                ctx.fail_if_killed().await?;
                let node = ctx.state().node_name(*node);
                ctx.log(format!(" - INFO: disk/{index} can't share blocks on {node}, and is copied: {}", why.text))
                    .await?;
                return Ok(false);
            }
        }
        ctx.log(format!("* disk/{index} shares the blocks of its source")).await?;
        Ok(true)
    };
    if ctx.step(&link_step(index), link_all).await? {
        return Ok(());
    }
    // A copy leaves out the zeroes of its source.
    for node in nodes {
        let recreate = || async {
            ctx.call(*node, calls::RemoveDisk(disk.clone())).timeout(volumes::removal_timeout(disk)).await?;
            volumes::create(ctx, *node, disk).await
        };
        ctx.step(&format!("empty-{index}-{node}"), recreate).await?;
    }
    Ok(())
}

async fn have_reflinks(ctx: &Context, disk: &DiskRef, nodes: &[NodeId]) -> Result<bool, Halt> {
    if !is_sparse_file(disk) {
        return Ok(false);
    }
    for node in nodes {
        if ctx.call(*node, calls::CheckReflinks { disk: disk.clone() }).await.caught()?.is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}
