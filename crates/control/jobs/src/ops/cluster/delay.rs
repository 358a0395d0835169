//! `OP_TEST_DELAY`: sleeps. Used to measure the overhead of a job.

use std::time::Duration;

use protocol::agent::calls;
use protocol::op::TestDelay;

use crate::context::{Context, Halt};
use crate::ops::{find_node, wrong_input};

/// Maximum delay in seconds: one day.
const MAX_DELAY_SECONDS: f64 = 86_400.0;

pub async fn delay(ctx: &Context, op: TestDelay) -> Result<(), Halt> {
    if !(0.0..=MAX_DELAY_SECONDS).contains(&op.duration) {
        return Err(
            wrong_input(format!("Duration {} is not in range [0, {MAX_DELAY_SECONDS}] seconds", op.duration)).into()
        );
    }
    let duration = Duration::from_secs_f64(op.duration);
    let state = ctx.state();
    let nodes = op.on_nodes.iter().map(|name| find_node(&state, name)).collect::<Result<Vec<_>, _>>()?;
    for _ in 0..op.repeat.max(1) {
        if op.on_master && !duration.is_zero() {
            ctx.unless_killed(ctx.world().sleep(duration)).await?;
        }
        let calls = nodes.iter().map(|node| {
            let call = calls::Delay { millis: duration.as_millis() as u64 };
            ctx.call(*node, call).timeout(duration + Duration::from_secs(10)).into_future()
        });
        ctx.unless_killed(futures::future::try_join_all(calls)).await??;
    }
    Ok(())
}
