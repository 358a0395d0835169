//! Running OS scripts on the disks of a stopped instance.

use std::time::Duration;

use model::{Command, DiskTemplate, Instance, InstanceId};
use protocol::Failure;
use protocol::agent::{OsScript, calls};

use super::{attachment, private};
use crate::context::{Context, Halt};
use crate::ops::instance::find_id;

/// Timeout for OS scripts: one day, as in Ganeti.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(86_400);

/// Name of the step that records why the script was aborted. A new master that finds it continues the cleanup.
const ABORT_STEP: &str = "script-given-up";

/// Runs a script, with mirrored disks attached to the host meanwhile. After a failure they may still be attached.
pub async fn run(ctx: &Context, instance: &Instance, script: OsScript) -> Result<(), Halt> {
    let own_run = match instance.disk_template {
        DiskTemplate::Drbd => Some(attachment::own(ctx, attachment::HOST_OWN, instance.id).await?),
        _ => None,
    };
    let title = match script {
        OsScript::Create | OsScript::Reinstall => "* running the instance OS create scripts...",
        OsScript::Rename { .. } => "* running the instance OS rename script...",
    };
    ctx.log(title).await?;
    ctx.step("install", || async {
        attachment::check_run_current(ctx, instance.id, own_run)?;
        let (spec, revealed) = private::for_scripts(ctx, instance, &Default::default())?;
        let done = ctx
            .call(instance.primary, calls::RunOsScript { script, spec, run: own_run })
            .timeout(SCRIPT_TIMEOUT)
            .run_to_completion();
        done.await.map_err(|halt| revealed.redact(halt))
    })
    .await?;
    if let Some(run) = own_run {
        // Force the detach, in case the scripts left processes running.
        ctx.step("host-detach", || attachment::detach(ctx, instance.id, Some(run), true)).await?;
        ctx.commit("host-disown", vec![Command::Disown { instance: instance.id, run, want: None }]).await?;
    }
    Ok(())
}

/// Like [`run`], but detaches the disks after a failure. For instances that outlive the failure.
pub async fn run_with_cleanup(ctx: &Context, id: InstanceId, script: OsScript) -> Result<(), Halt> {
    let state = ctx.state();
    with_cleanup(ctx, id, async { run(ctx, find_id(&state, id)?, script).await }).await
}

/// Awaits work that attaches an instance's disks to the host, and detaches them if it fails.
pub async fn with_cleanup(
    ctx: &Context,
    id: InstanceId,
    work: impl Future<Output = Result<(), Halt>>,
) -> Result<(), Halt> {
    let failure = match ctx.recorded::<Failure>(ABORT_STEP)? {
        Some(failure) => failure,
        None => match work.await {
            Err(Halt::Failed(failure)) => ctx.step(ABORT_STEP, || async { Ok(failure) }).await?,
            outcome => return outcome,
        },
    };
    if let Some(run) = attachment::owned(ctx, attachment::HOST_OWN, id)? {
        match attachment::detach(ctx, id, Some(run), true).await {
            Ok(()) => {
                ctx.commit("let-go", attachment::disown(ctx, id, run).into_iter().collect()).await?;
            }
            Err(Halt::Failed(why)) => {
                let name = find_id(&ctx.state(), id)?.name.clone();
                ctx.warn(format!(
                    "Could not detach the disks of '{name}': {}; 'gnt-instance deactivate-disks {name}' tries again",
                    why.text
                ))
                .await?;
            }
            Err(halt) => return Err(halt),
        }
    }
    Err(failure.into())
}
