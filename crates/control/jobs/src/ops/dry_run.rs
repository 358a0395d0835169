//! The checks that a dry run would miss by ending at the [preflight gate](crate::preflight). In a real run they do
//! nothing, because the work itself makes them.

use futures::future::BoxFuture;
use model::Command;
use protocol::{Failure, Opcode};
use serde_json::Value;

use crate::context::{Context, Halt};
use crate::preflight::{PreflightGate, preview};

/// Fails if the state would reject commands that the operation proposes after its first change.
pub fn check_commands(ctx: &Context, commands: Vec<Command>) -> Result<(), Failure> {
    match ctx.is_dry_run() {
        true => preview(&ctx.state(), ctx.now(), commands),
        false => Ok(()),
    }
}

/// Makes a dry run of the first opcode of each job that the operation would submit. Later ones depend on its effect.
pub async fn check_jobs(ctx: &Context, jobs: &[Vec<Opcode>]) -> Result<(), Halt> {
    if !ctx.is_dry_run() {
        return Ok(());
    }
    for (index, job) in jobs.iter().enumerate() {
        let Some(opcode) = job.first() else { continue };
        let part = ctx.within(&format!("job-{index}"));
        let gate = PreflightGate::new(&part, opcode, true);
        let outcome = execute(part.in_world(gate.clone()), opcode.clone()).await;
        gate.finish(outcome).await?;
    }
    Ok(())
}

/// Boxed, because it is recursive.
pub(super) fn execute(ctx: Context, opcode: Opcode) -> BoxFuture<'static, Result<Value, Halt>> {
    Box::pin(async move { super::execute(&ctx, opcode).await })
}
