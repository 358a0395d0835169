//! `OP_STANDBY_HANDOVER`: the first half of a planned move (Y5).
//!
//! The instance becomes a copy before its last backup is made. So once the other site can see that backup, nothing but
//! a promotion starts the instance here again, however the job ends.

use std::collections::BTreeMap;

use model::backup::Success;
use model::standby::{Content, CopySettings, StandbyChange};
use model::{Instance, InstanceId, State};
use protocol::Failure;
use protocol::op::replies::HeldBackup;
use protocol::op::{BackupRun, StandbyHandover};
use protocol::preview::Preview;

use super::{change, report, survey, undo, with_outcome};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::backup::{self, repository};
use crate::ops::instance::{AtTimeout, check_online, current_run, find, find_id};
use crate::ops::snapshot::{check_no_rollback, has_snapshots};
use crate::ops::{wrong_input, wrong_state};

pub fn preview(instance: &Instance, op: &StandbyHandover) -> Preview {
    let (mut preview, name, target) = (Preview::default(), &instance.name, &op.target);
    let line = format!("Instance '{name}' will be shut down and backed up to '{target}', and then stays stopped here.");
    preview.about(instance.id, line);
    preview
}

pub async fn run(ctx: &Context, op: StandbyHandover) -> Result<BTreeMap<String, HeldBackup>, Halt> {
    let (id, is_running) = ctx.step("check", || check(ctx, &op)).await?;
    let name = &op.instance_name;
    // This shows that the target accepts backups, and leaves little to send while the guest is down.
    if is_running {
        back_up(ctx, "first", id, &op.target)
            .await
            .reword(|why| format!("{why}. Instance '{name}' was not stopped"))?;
        ctx.log(format!("* shutting down {name}")).await?;
    }
    // A guest that is killed loses what it has not written to its disks.
    undo::release(ctx, id, op.shutdown_timeout, AtTimeout::Fail).await.reword(|why| {
        format!(
            "Instance '{name}' was not handed over: {why}. Repeat this command with a longer --shutdown-timeout, or \
             after 'cardume instance shutdown {name}', which kills a guest that does not stop"
        )
    })?;
    ctx.commit("configure", vec![change(id, StandbyChange::Configure(CopySettings::new(&op.target)))]).await?;
    with_outcome(ctx, id, || async { save(ctx, id, &op.target).await.map(drop) }).await.reword(|why| {
        format!("{why}. Instance '{name}' stays stopped; repeat this command, or start it with 'cardume standby promote {name}'")
    })?;
    ctx.log(format!(
        "Instance {name} is handed over. At the other site, run 'cardume standby promote --planned {name}'"
    ))
    .await?;
    report(&ctx.state(), &[id])
}

/// Returns the instance, and whether it runs on disks whose backups are incremental.
async fn check(ctx: &Context, op: &StandbyHandover) -> Result<(InstanceId, bool), Halt> {
    let (state, name) = (ctx.state(), &op.instance_name);
    let instance = find(&state, name)?;
    if op.shutdown_timeout == 0 {
        return Err(wrong_input("A handover kills no guest, so its shutdown timeout can't be 0").into());
    }
    if state.sites.copies.get(&instance.id).is_some_and(|copy| copy.settings.source.is_some() || copy.undo.is_some()) {
        return Err(wrong_state(format!("Instance '{name}' is a standby copy; hand it over where it runs")).into());
    }
    check_savable(&state, instance, &op.target)?;
    survey(ctx, &op.target).await?;
    if let Some(rival) = ctx.state().sites.rival(instance.id) {
        let site = &rival.site.name;
        let text = format!("Cluster '{site}' has promoted '{name}' already. Nothing was changed; see 'cardume status'");
        return Err(wrong_state(text).into());
    }
    Ok((instance.id, current_run(&state, instance).is_some() && has_snapshots(instance)))
}

/// Fails unless a backup can stand for the instance's disks.
pub(super) fn check_savable(state: &State, instance: &Instance, target: &str) -> Result<(), Failure> {
    if state.backup_target(target)?.is_read_only() {
        let name = &instance.name;
        return Err(wrong_state(format!(
            "The disks of '{name}' must be backed up, but '{target}' is read-only. Nothing was changed"
        )));
    }
    check_online(state, instance)?;
    check_no_rollback(state, instance)?;
    if instance.mirrors().any(|mirror| mirror.is_in_doubt()) {
        let text = format!("The replicas of '{}' may differ. Nothing was changed; see 'cardume status'", instance.name);
        return Err(wrong_state(text));
    }
    Ok(())
}

/// Makes the last backup of an instance that has become a copy, and returns its ID. No schedule expires it.
pub(super) async fn save(ctx: &Context, id: InstanceId, target: &str) -> Result<String, Halt> {
    let Success { backup, time, .. } = back_up(ctx, "last", id, target).await?;
    let state = ctx.state();
    let (made_by, note) = (repository::cluster_id(&state).unwrap_or_default(), state.sites.note(id));
    let (start_order, connections, disks, services) = Default::default();
    let content = Content { backup: backup.clone(), time, made_by, note, start_order, connections, disks, services };
    ctx.commit("saved", vec![change(id, StandbyChange::Holds(Box::new(content)))]).await?;
    Ok(backup)
}

async fn back_up(ctx: &Context, step: &str, id: InstanceId, target: &str) -> Result<Success, Halt> {
    let instance_name = find_id(&ctx.state(), id)?.name.clone();
    let op = BackupRun { instance_name, target: target.to_owned(), freeze: true, full: false, schedule: None };
    ctx.step(step, || async { Box::pin(backup::run::run(&ctx.stage(step), op)).await }).await
}
