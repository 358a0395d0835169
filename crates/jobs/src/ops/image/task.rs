//! Follows a node's work on an image, and logs its progress. If the job is killed, the node stops the work and then
//! answers with that error.

use std::time::Duration;

use model::NodeId;
use protocol::agent::{ImageProgress, ImageTask, NodeRpc, Reply, TaskOwner, calls};
use protocol::format::{Units, size};
use protocol::op::ImageSource;

use crate::context::{Context, Halt};

/// Timeout for a node to apply the entry that lists an image.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The interval grows to this fraction of the time so far, which keeps the job log of a task of hours short.
const PROGRESS_FRACTION: u32 = 20;

/// An image that has passed its checks.
pub struct Opened {
    pub format: String,
    /// Size of the disk in it, in bytes.
    pub size: u64,
}

/// Formats a number of bytes.
pub fn human(bytes: u64) -> String {
    size(bytes.div_ceil(1 << 20) as f64, Units::Human)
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
        ImageProgress::Opened { format, size } => Ok(Opened { format, size }),
        other => Err(unexpected(other)),
    }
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
    let clock = || Duration::from_micros(ctx.now().0);
    let began = clock();
    let mut logged = began;
    loop {
        let (stage, done, total) = match ctx.call(node, call.clone()).await? {
            ImageProgress::Running { stage, done, total } => (stage, done, total),
            result => return Ok(result),
        };
        let now = clock();
        if now.saturating_sub(logged) < PROGRESS_INTERVAL.max(now.saturating_sub(began) / PROGRESS_FRACTION) {
            continue;
        }
        logged = now;
        let amount = match total {
            Some(total) => format!("{}% of {}", done.saturating_mul(100) / total.max(1), human(total)),
            None => human(done),
        };
        ctx.log(format!(" - INFO: - {stage} on {}: {amount}", ctx.state().node_name(node))).await?;
    }
}
