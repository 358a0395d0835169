//! Follows a node's work on an image, and logs its progress. If the job is killed, the node stops the work and then
//! answers with that error.

use std::time::Duration;

use model::NodeId;
use protocol::agent::{ImageProgress, ImageTask, NodeRpc, Reply, TaskOwner, calls};
use protocol::op::ImageSource;

use crate::context::{Context, Halt};
use crate::ops::common::progress::ProgressLog;
pub use crate::ops::common::progress::human;

/// Timeout for a node to apply the entry that lists an image.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// An image that has passed its checks.
pub struct Opened {
    pub format: String,
    /// Size of the disk in it, in bytes.
    pub size: u64,
    warnings: Vec<String>,
}

pub fn unexpected(progress: ImageProgress) -> Halt {
    protocol::agent::unexpected(&Reply::Image(progress)).into()
}

fn owner(ctx: &Context) -> TaskOwner {
    TaskOwner { job: ctx.job(), op: ctx.op() }
}

/// Has a node open an image, which it keeps open until the opcode ends. A dry run opens a file, and ends at a URL.
pub async fn open(ctx: &Context, node: NodeId, source: &ImageSource) -> Result<Opened, Halt> {
    let outcome = match source {
        ImageSource::File { .. } => {
            follow(ctx, node, calls::InspectImage { owner: owner(ctx), source: source.clone() }).await
        }
        _ => run(ctx, node, ImageTask::Open(source.clone())).await,
    };
    match outcome? {
        ImageProgress::Opened { format, size, warnings } => Ok(Opened { format, size, warnings }),
        other => Err(unexpected(other)),
    }
}

/// Like [`open`], for an opcode's first look at the image: it logs the node's warnings.
pub async fn open_and_warn(ctx: &Context, node: NodeId, source: &ImageSource) -> Result<Opened, Halt> {
    let opened = open(ctx, node, source).await?;
    for warning in &opened.warnings {
        ctx.warn(format!("Image {source}: {warning}")).await?;
    }
    Ok(opened)
}

/// Runs a task to its end.
pub async fn run(ctx: &Context, node: NodeId, task: ImageTask) -> Result<ImageProgress, Halt> {
    follow(ctx, node, calls::RunImageTask { owner: owner(ctx), task: Box::new(task) }).await
}

async fn follow(
    ctx: &Context,
    node: NodeId,
    call: impl NodeRpc<Response = ImageProgress> + Clone,
) -> Result<ImageProgress, Halt> {
    let mut progress = ProgressLog::new(ctx, node);
    loop {
        match ctx.call(node, call.clone()).await? {
            ImageProgress::Running { stage, done, total } => progress.report(&stage, done, total).await?,
            result => return Ok(result),
        }
    }
}
