//! Changes of placement rules and of automatic balancing.

use model::Command;
use model::rules::{DEFAULT_TIMEOUT_S, PlacementChange, Rule};
use protocol::op::{ClusterRemoveRule, ClusterScheduleBalance, ClusterSetRule};

use crate::context::{Context, Halt};
use crate::ops::wrong_input;

pub async fn set(ctx: &Context, op: ClusterSetRule) -> Result<(), Halt> {
    let ClusterSetRule { tag, affinity, after, delay, timeout } = op;
    if after.is_empty() && delay.or(timeout).is_some() {
        return Err(wrong_input("A delay or a timeout needs the tags of the instances to start after").into());
    }
    let rule = Rule { affinity, after, delay_s: delay.unwrap_or(0), timeout_s: timeout.unwrap_or(DEFAULT_TIMEOUT_S) };
    commit(ctx, PlacementChange::SetRule(tag.clone(), rule.clone())).await?;
    let state = ctx.state();
    for tag in std::iter::once(&tag).chain(&rule.after) {
        if !state.instances.values().any(|it| it.tags.contains(tag)) {
            ctx.log(format!(" - INFO: No instance has the tag '{tag}' yet")).await?;
        }
    }
    if !placement::Occupancy::new(&state).broken_on(&tag).is_empty() {
        ctx.warn("Running instances break the rule. Nothing was moved; 'cardume balance' proposes moves").await?;
    }
    Ok(())
}

pub async fn remove(ctx: &Context, op: ClusterRemoveRule) -> Result<(), Halt> {
    commit(ctx, PlacementChange::RemoveRule(op.tag)).await
}

pub async fn schedule(ctx: &Context, op: ClusterScheduleBalance) -> Result<(), Halt> {
    commit(ctx, PlacementChange::Schedule(Some(op.interval).filter(|seconds| *seconds > 0))).await
}

async fn commit(ctx: &Context, change: PlacementChange) -> Result<(), Halt> {
    ctx.commit("change", vec![Command::Placement(change)]).await.map(drop)
}
