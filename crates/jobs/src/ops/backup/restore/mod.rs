//! `OP_BACKUP_RESTORE`: restores an instance, as a new one or in place.
//!
//! The backup is always written to new disks. An instance that exists keeps its disks and configuration until one Raft
//! entry replaces both. Only a disk in the state can be mirrored, so until then it has the new mirrored disks besides
//! its own, and is marked as [converting](Provision::Converting), which keeps it from being started.

pub mod config;
mod plan;

use model::cloud_init::CloudInit;
use model::private_params::{OsScope, PrivateChanges};
use model::{AdminState, Command, Disk, DiskTemplate, Instance, InstanceChange, NewStorage, NodeId, Provision, State};
use protocol::Failure;
use protocol::agent::{BackupTask, DiskRef, calls};
use protocol::op::{BackupRestore, InstanceShutdown, InstanceStartup};
use serde_json::{Value, json};

use self::plan::Plan;
use super::manifest::Manifest;
use super::{ABORT_STEP, repository};
use crate::context::{Context, Halt};
use crate::ops::common::mirrors::holders;
use crate::ops::common::{attachment, private, spec, swap, volumes};
use crate::ops::instance::{self, find_id};

/// Name of the step that puts the restored disks and configuration into effect.
const COMPLETE: &str = "complete";
/// Prefix of the steps that start the instance.
const START: &str = "start";

pub async fn restore(ctx: &Context, op: BackupRestore) -> Result<Value, Halt> {
    let plan = ctx.step("check", || plan::check(ctx, &op)).await?;
    let failure = match ctx.recorded::<Failure>(ABORT_STEP)? {
        Some(failure) => Some(failure),
        None => match build(ctx, &op, &plan).await {
            Err(Halt::Failed(failure)) => Some(ctx.step(ABORT_STEP, || async { Ok(failure) }).await?),
            outcome => outcome.map(|()| None)?,
        },
    };
    if let Some(failure) = failure {
        return Err(undo(ctx, &plan, failure).await?.into());
    }
    let name = &plan.instance.name;
    if let Some(old) = &plan.old {
        ctx.step("removed", || swap::remove(ctx, stored_disks(&ctx.state(), old))).await?;
    }
    ctx.log(format!("Instance {name} is restored")).await?;
    if plan.instance.want == AdminState::Up {
        start(ctx, name).await.map_err(|halt| match halt {
            Halt::Failed(why) => {
                Failure::failed(format!("Instance '{name}' is restored, but not running: {}", why.text)).into()
            }
            halt => halt,
        })?;
    }
    Ok(json!({ "instance_name": name, "backup": plan.backup }))
}

/// Returns an instance's disks, each with the nodes that hold it.
fn stored_disks(state: &State, instance: &Instance) -> Vec<(DiskRef, Vec<NodeId>)> {
    spec::disks(state, instance).into_iter().map(|disk| (disk.clone(), holders(instance, &disk.disk))).collect()
}

fn with_disks(instance: &Instance, disks: Vec<Disk>) -> Option<NewStorage> {
    Some(NewStorage {
        template: instance.disk_template,
        disks,
        primary: None,
        secondaries: instance.secondaries.clone(),
    })
}

fn modify(instance: &Instance, change: InstanceChange) -> Command {
    Command::ModifyInstance { instance: instance.id, change: Box::new(change) }
}

async fn start(ctx: &Context, name: &str) -> Result<(), Halt> {
    ctx.log(format!(" - INFO: Starting instance {name}")).await?;
    let op = InstanceStartup { instance_name: name.to_owned(), ..InstanceStartup::default() };
    instance::startup(&ctx.within(START), op).await.map(drop)
}

async fn build(ctx: &Context, op: &BackupRestore, plan: &Plan) -> Result<(), Halt> {
    if ctx.is_done(COMPLETE) {
        return Ok(());
    }
    let new = &plan.instance;
    ctx.log("* creating new disks...").await?;
    for (disk, nodes) in stored_disks(&ctx.state(), new) {
        for node in nodes {
            ctx.step(&format!("disk-{}-{node}", disk.index), || volumes::create(ctx, node, &disk)).await?;
        }
    }
    let is_mirrored = new.disk_template == DiskTemplate::Drbd;
    let add = match &plan.old {
        None => Command::AddInstance(Box::new(Instance { want: AdminState::Down, ..new.clone() })),
        Some(old) => {
            if old.want == AdminState::Up {
                ctx.log(format!(" - INFO: Shutting down instance {}", new.name)).await?;
            }
            instance::shutdown(&ctx.within("stop"), InstanceShutdown::new(&new.name, op.shutdown_timeout)).await?;
            let both = with_disks(find_id(&ctx.state(), new.id)?, [&old.disks[..], &new.disks].concat());
            let (storage, provision) = (both.filter(|_| is_mirrored), Some(Provision::Converting(ctx.job())));
            modify(new, InstanceChange { storage, provision, ..InstanceChange::default() })
        }
    };
    ctx.commit("add", vec![add]).await?;

    let run = if is_mirrored { Some(attachment::own(ctx, attachment::HOST_OWN, new.id).await?) } else { None };
    let (node, disks) = (find_id(&ctx.state(), new.id)?.primary, spec::disks(&ctx.state(), new));
    ctx.log(format!("* restoring {}", repository::describe(&plan.backup))).await?;
    let named = plan.files.iter().cloned().zip(disks.clone()).collect();
    let task = BackupTask::Restore { backup: plan.backup.id.clone(), disks: named, run };
    ctx.step("write", || async {
        attachment::check_run_current(ctx, new.id, run)?;
        repository::run_task(ctx, node, &op.target, task).await
    })
    .await?;
    ctx.step("host-detach", || async {
        // The disks are complete only if the run has lasted until now.
        attachment::check_run_current(ctx, new.id, run)?;
        match run {
            Some(_) => attachment::detach(ctx, new.id, run, true).await,
            None => ctx.call(node, calls::DetachDisks { disks, run, force: true }).await,
        }
    })
    .await?;

    let mut commands = Vec::from_iter(run.map(|run| Command::Disown { instance: new.id, run, want: None }));
    let mut change = InstanceChange { provision: Some(Provision::Ready), want: Some(new.want), ..plan.change() };
    if plan.old.is_some() {
        change.storage = with_disks(find_id(&ctx.state(), new.id)?, new.disks.clone());
    }
    commands.push(modify(new, change));
    commands.extend(secrets(ctx, &op.target, plan).await?);
    ctx.commit(COMPLETE, commands).await.map(drop)
}

/// Returns the commands that replace the cloud-init settings and the private OS parameters.
async fn secrets(ctx: &Context, target: &str, plan: &Plan) -> Result<Vec<Command>, Halt> {
    let (mut user_data, mut changes) = (None, PrivateChanges::new());
    let id = plan.instance.id;
    if let Some(old) = ctx.state().private_osparams.instances.get(&id) {
        changes.extend(old.keys().map(|name| (name.clone(), None)));
    }
    if plan.has_secrets {
        let manifest = Manifest::read(ctx, target, &plan.backup.id).await?;
        user_data = manifest.cloud_init.and_then(|settings| settings.user_data);
        changes.extend(private::setting(&manifest.osparams_private));
    }
    let settings = plan.cloud_init.clone().map(|settings| Box::new(CloudInit { user_data, ..settings }));
    let cloud_init = Command::SetCloudInit { instance: id, settings };
    Ok([cloud_init].into_iter().chain(private::command(OsScope::Instance(id), changes)).collect())
}

/// Removes the new disks, and the new instance or restarts the old one. Returns the error for the user.
async fn undo(ctx: &Context, plan: &Plan, failure: Failure) -> Result<Failure, Halt> {
    let (state, new) = (ctx.state(), &plan.instance);
    let own = [Provision::Creating(ctx.job()), Provision::Converting(ctx.job())];
    let mut commands = Vec::new();
    if let Some(now) = state.instances.get(&new.id).filter(|it| own.contains(&it.provision)) {
        // An owner that has died stays, so that the instance is taken over.
        if let Some(run) = instance::current_run(&state, now) {
            match attachment::detach(ctx, new.id, Some(run), true).await {
                Err(Halt::Failed(why)) => ctx.warn(format!("Could not detach the disks: {}", why.text)).await?,
                outcome => outcome?,
            }
            // The run has written only to the new disks, so it can be disowned in any case.
            commands.extend(attachment::disown(ctx, new.id, run));
        }
        commands.push(match &plan.old {
            None => Command::RemoveInstance { instance: new.id },
            Some(old) => {
                let storage = with_disks(now, old.disks.clone()).filter(|_| now.disks.len() != old.disks.len());
                modify(new, InstanceChange { storage, provision: Some(Provision::Ready), ..InstanceChange::default() })
            }
        });
    }
    let was_up = plan.old.as_ref().is_some_and(|old| old.want == AdminState::Up);
    commands.extend(was_up.then(|| modify(new, InstanceChange::want(AdminState::Up))));
    ctx.commit("undo", commands).await?;
    ctx.step("discarded", || swap::remove(ctx, stored_disks(&state, new))).await?;
    let is_unowned = ctx.state().instances.get(&new.id).is_some_and(|it| it.owner.is_none());
    if was_up && (is_unowned || ctx.within(START).is_done("check")) {
        match start(ctx, &new.name).await {
            Err(Halt::Failed(why)) => ctx.warn(format!("Could not start '{}' again: {}", new.name, why.text)).await?,
            outcome => outcome?,
        }
    }
    let left = match plan.old {
        Some(_) => format!("Instance '{}' has its former disks and configuration", new.name),
        None => "No instance was created".into(),
    };
    Ok(Failure::failed(format!("{}. {left}", failure.text)))
}
