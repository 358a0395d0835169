//! Has a node boot a backup straight from its target. No instance is created, so there is nothing to undo.

use model::{ErrorReason, Instance, NodeId, Params, capabilities, hv_key, params};
use placement::{Demand, Purpose, Target};
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, BootTask, SeedSpec};
use protocol::backups::BackupEntry;
use protocol::op::{BackupVerifyBoot, InstanceCreate};
use serde::{Deserialize, Serialize};

use super::result::{Tested, is_kept};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::backup::manifest::Manifest;
use crate::ops::backup::repository;
use crate::ops::backup::restore::plan::files_of;
use crate::ops::cluster::paths;
use crate::ops::common::fit::{self, Role};
use crate::ops::common::spec::spec;
use crate::ops::{wrong_input, wrong_state};

/// The parameters that a test's machine lacks, and that its node therefore need not satisfy.
const UNUSED: [&str; 8] = [
    hv_key!(cpu_mask),
    hv_key!(ft),
    hv_key!(kvm_extra),
    hv_key!(security_domain),
    hv_key!(security_model),
    hv_key!(usb_devices),
    hv_key!(vnc_password_file),
    hv_key!(vnc_x509_path),
];

/// The recorded plan. It has no secrets.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    node: NodeId,
    task: Box<BootTask>,
}

/// Returns `None` if the backup's hypervisor needs restored disks.
pub(super) async fn plan(ctx: &Context, op: &BackupVerifyBoot, backup: &BackupEntry) -> Result<Option<Plan>, Halt> {
    let Manifest { instance: saved, beparams, cloud_init, .. } = Manifest::read(ctx, &op.target, &backup.id).await?;
    let can = capabilities::hypervisor(&saved.hypervisor);
    if !(can.host_process && can.runs_guest) {
        return Ok(None);
    }
    let files = files_of(&saved, backup)?;
    let mut hvparams = saved.hvparams.clone();
    hvparams.retain(|name, _| !UNUSED.contains(&name.as_str()));
    let refused = |error: params::ParamError| wrong_input(error.to_string());
    let mut instance = Instance {
        id: backup.instance_id,
        name: super::temporary_name(&op.instance_name),
        hvparams: params::check(can.parameters, &hvparams).map_err(refused)?,
        beparams: params::check(params::BACKEND, &beparams).map_err(refused)?,
        nics: Vec::new(),
        secondaries: Vec::new(),
        network_port: None,
        ..saved
    };
    check_paths(ctx, &op.target, &instance).await?;
    instance.primary = choose_node(ctx, &instance).await?;

    let (state, none) = (ctx.state(), Params::new());
    let mut spec = spec(&state, &instance, &none, &none);
    spec.osparams.clear();
    // Under its old name and ID, cloud-init repeats nothing. So it needs no user data, which is secret.
    spec.name.clone_from(&backup.instance);
    spec.seed = cloud_init.map(|mut settings| {
        settings.user_data = None;
        SeedSpec::NoCloud(Box::new(settings))
    });
    let saves_picture = is_kept(ctx, op, backup);
    let task = Box::new(BootTask { backup: backup.id.clone(), spec, files, timeout_s: op.timeout, saves_picture });
    Ok(Some(Plan { node: instance.primary, task }))
}

/// Whoever knows the target's key may have written the parameters, and the picture could show a node's file.
async fn check_paths(ctx: &Context, target: &str, instance: &Instance) -> Result<(), Halt> {
    let state = ctx.state();
    let mut request = InstanceCreate { hvparams: instance.hvparams.clone(), ..InstanceCreate::blank(&instance.name) };
    if let Some(current) = state.instances.get(&instance.id) {
        request.hvparams.retain(|name, value| current.hvparams.get(name) != Some(value));
    }
    if state.backup_target(target).is_ok_and(|target| target.trusted) {
        paths::check_creation(ctx, &request, &instance.hypervisor).await
    } else {
        paths::check_received(ctx, &request, &instance.hypervisor).await
    }
}

/// Returns the server with the most free memory among those on which the guest can run. Nothing is reserved there: the
/// test ends when a real guest starts.
async fn choose_node(ctx: &Context, instance: &Instance) -> Result<NodeId, Halt> {
    let state = ctx.state();
    // As after a takeover, a CD that the guest does not boot from may be missing.
    let demand = Demand { in_sync: false, ..Demand::new(&state, instance, Purpose::Takeover) };
    let servers = Vec::from_iter(
        state.backup_nodes().into_iter().filter(|id| state.nodes.get(id).is_some_and(placement::takes_instances)),
    );
    let surveys = servers.iter().map(|node| fit::survey(ctx, &state, *node, &demand.needs));
    let answers = futures::future::join_all(surveys).await;
    let (mut able, mut first_refusal) = (Vec::new(), None);
    for (node, answer) in servers.iter().copied().zip(answers) {
        let free_mib = answer.caught()?.and_then(|facts| {
            let host = facts.host();
            let target = Target::new(&state, node, Some(&host), None);
            let checked = placement::check(&state, &demand, &target);
            checked.map(|_| target.free_mib).map_err(|why| fit::refusal(&state, instance, node, &host, &why, Role::Own))
        });
        match free_mib {
            Ok(free_mib) => able.push((free_mib, node)),
            Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
        }
    }
    match able.into_iter().max() {
        Some((_, node)) => Ok(node),
        None => Err(first_refusal.unwrap_or_else(|| wrong_state("no server takes guests")).into()),
    }
}

/// `what` names the backup.
pub(super) async fn boot(ctx: &Context, target: &str, Plan { node, task }: Plan, what: &str) -> Result<Tested, Halt> {
    let (name, timeout_s) = (ctx.state().node_name(node), task.timeout_s);
    ctx.log(format!("* booting the {what} on {name} without NICs, for up to {timeout_s} s")).await?;
    match repository::run_task(ctx, node, target, BackupTask::Boot(task)).await.caught()? {
        Ok(BackupProgress::Booted { outcome, duration_s, has_picture }) => {
            Ok(Tested { outcome, duration_s, picture: has_picture.then_some(node) })
        }
        Ok(other) => Err(repository::unexpected(other)),
        Err(failure) if ctx.was_killed() => Err(failure.into()),
        Err(failure) => {
            let text = format!(
                "Whether the {what} boots is unknown, because its test was not completed: {}. Nothing was changed; \
                 repeat the test",
                failure.text.trim_end_matches('.')
            );
            Err(Failure::failed(text).because(ErrorReason::Unproven).into())
        }
    }
}
