//! Operations on the job queue and the watcher.

use model::{ClusterChange, Command, JobFilter, JobId, Timestamp};
use protocol::op::{QueueChangePriority, QueueReplaceFilter, WatcherSetPause};
use protocol::reason::Reason;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::context::{Context, Halt};
use crate::filters;
use crate::ops::wrong_input;

/// Drains or undrains the job queue.
pub async fn drain(ctx: &Context, drained: bool) -> Result<(), Halt> {
    let change = ClusterChange { drained: Some(drained), ..ClusterChange::default() };
    ctx.commit("drain", vec![Command::ModifyCluster(change)]).await?;
    Ok(())
}

pub async fn change_priority(ctx: &Context, op: QueueChangePriority) -> Result<(), Halt> {
    ctx.commit("priority", vec![Command::SetPriority { job: op.job_id, priority: op.priority }]).await?;
    Ok(())
}

pub async fn replace_filter(ctx: &Context, op: QueueReplaceFilter) -> Result<model::Uuid, Halt> {
    filters::check(&op.predicates).map_err(wrong_input)?;
    let id = ctx.step("choose", || async { Ok(op.uuid.unwrap_or_else(|| ctx.new_uuid())) }).await?;
    let dated = |entry: Value| Reason::deserialize(&entry).map_or(entry, |reason| json!(reason.dated(ctx.now())));
    let filter = Box::new(JobFilter {
        priority: op.priority,
        predicates: op.predicates,
        action: op.action,
        watermark: JobId(0),
        reason_trail: op.reason_trail.into_iter().map(dated).collect(),
    });
    ctx.commit("filter", vec![Command::SetFilter { id, filter }]).await?;
    Ok(id)
}

pub async fn delete_filter(ctx: &Context, id: model::Uuid) -> Result<(), Halt> {
    ctx.commit("filter", vec![Command::DropFilter { id }]).await?;
    Ok(())
}

/// Pauses or resumes the automatic restart of crashed instances.
pub async fn pause_watcher(ctx: &Context, op: WatcherSetPause) -> Result<Option<i64>, Halt> {
    let until = ctx
        .step("until", || async {
            Ok(op.duration.map(|seconds| Timestamp(ctx.now().0.saturating_add(seconds.saturating_mul(1_000_000)))))
        })
        .await?;
    ctx.commit("pause", vec![Command::PauseWatcher(until)]).await?;
    Ok(until.map(Timestamp::seconds))
}
