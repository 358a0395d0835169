//! Makes the guest in an image boot: `OP_IMAGE_INSPECT`, and the steps of a creation that choose its firmware, write its
//! UEFI variables and convert it.

use model::params::{Firmware, GuestOs, HvParams};
use model::{DiskRole, Instance, NodeId, ParamValue, RunId, State, capabilities, hv_key};
use protocol::Failure;
use protocol::agent::{ImageProgress, ImageTask, calls};
use protocol::inspection::{Inspection, MAX_LOADER_PATH, is_loader_path};
use protocol::op::{CreateMode, ImageInspect, ImageSource, InstanceCreate, UefiVariables};
use serde::{Deserialize, Serialize};

use super::{any_holder, source, task};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::deferred;
use crate::ops::common::host_disks::HostDisks;
use crate::ops::common::spec;
use crate::ops::disk::state_disks;
use crate::ops::instance::create::{MAX_DISKS, check_nodes};
use crate::ops::wrong_input;

/// Name of the step that records the instance with its final firmware, and its [`Preparation`].
const FIRMWARE: &str = "image-firmware";

/// What is done to a new instance's disks after their images are written.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Preparation {
    variables: UefiVariables,
    convert: bool,
}

pub async fn inspect(ctx: &Context, ImageInspect { images }: ImageInspect) -> Result<Inspection, Halt> {
    let node = ctx.step("check", || async { Ok(reader_of(&ctx.state(), &images)?) }).await?;
    // Each by itself, so that its progress is shown.
    for image in &images {
        task::open(ctx, node, image).await?;
    }
    look(ctx, node, images, true).await
}

/// Checks the images, and returns the node that can read them all.
pub(super) fn reader_of(state: &State, images: &[ImageSource]) -> Result<NodeId, Failure> {
    if !(1..=MAX_DISKS).contains(&images.len()) {
        return Err(wrong_input(format!("A machine has from 1 to {MAX_DISKS} disks, not {}", images.len())));
    }
    let node = images.iter().try_fold(any_holder(state)?, |node, image| source::node(state, image, node))?;
    for image in images {
        source::check(state, image)?;
        if source::node(state, image, node)? != node {
            return Err(wrong_input("The files of a machine must be on one node"));
        }
    }
    Ok(node)
}

pub(super) async fn look(
    ctx: &Context,
    node: NodeId,
    sources: Vec<ImageSource>,
    read_files: bool,
) -> Result<Inspection, Halt> {
    match task::run(ctx, node, ImageTask::Inspect { sources, read_files }).await? {
        ImageProgress::Inspected(inspection) => Ok(*inspection),
        other => Err(task::unexpected(other)),
    }
}

fn parameters(state: &State, instance: &Instance) -> HvParams {
    HvParams::decode(&state.hvparams_of(instance, &instance.hvparams))
}

/// Checks the preparation that a request asks for, before any disk exists.
pub async fn check(ctx: &Context, op: &InstanceCreate, instance: &Instance) -> Result<(), Halt> {
    let state = ctx.state();
    let hv = parameters(&state, instance);
    if (op.convert || op.uefi_variables.is_some()) && op.images().is_empty() {
        return Err(wrong_input("Only a guest from an image can be converted or given UEFI variables").into());
    }
    if op.convert {
        ctx.call(instance.primary, calls::CheckConverter { is_windows: hv.guest_os == GuestOs::Windows }).await?;
    }
    let Some(UefiVariables { image, loader }) = &op.uefi_variables else { return Ok(()) };
    if hv.firmware != Firmware::Uefi {
        return Err(wrong_input("UEFI variables need firmware=uefi").into());
    }
    if !loader.as_deref().is_none_or(is_loader_path) {
        let text =
            format!(r"A loader's path begins with '\', and has at most {MAX_LOADER_PATH} printable ASCII characters");
        return Err(wrong_input(text).into());
    }
    match image {
        None => Ok(()),
        Some(image @ ImageSource::File { .. }) => {
            source::check(&state, image)?;
            task::open(ctx, source::node(&state, image, instance.primary)?, image).await.map(drop)
        }
        Some(_) => Err(wrong_input("UEFI variables are read from a file on a node").into()),
    }
}

/// Gives an instance UEFI and a boot entry if the image of its first disk needs them. This follows the plan, because
/// only the primary node downloads a URL.
pub async fn plan(ctx: &Context, op: &InstanceCreate, instance: Instance) -> Result<(Instance, Preparation), Halt> {
    if let Some(recorded) = ctx.recorded(FIRMWARE)? {
        return Ok(recorded);
    }
    let state = ctx.state();
    let preparation = Preparation { variables: op.uefi_variables.clone().unwrap_or_default(), convert: op.convert };
    let is_open = !state.instances.contains_key(&instance.id);
    // An export has the parameters with which its guest booted, perhaps with a firmware in `kvm_extra`.
    let is_open = is_open && op.mode == CreateMode::Create;
    match op.disks.first().and_then(|disk| disk.image.as_ref()) {
        Some(image) if is_open && op.uefi_variables.is_none() && firmware_boots(&state, &instance) => {
            ctx.step(FIRMWARE, || choose_firmware(ctx, image, instance, preparation)).await
        }
        _ => Ok((instance, preparation)),
    }
}

/// Returns the instance as [`plan`] has recorded it, which may have a further state disk.
pub fn planned(ctx: &Context) -> Result<Option<Instance>, Halt> {
    let recorded: Option<(Instance, Preparation)> = ctx.recorded(FIRMWARE)?;
    Ok(recorded.map(|(instance, _)| instance))
}

/// Returns whether the parameter `firmware` decides how an instance boots.
fn firmware_boots(state: &State, instance: &Instance) -> bool {
    let (hypervisor, hv) = (capabilities::hypervisor(&instance.hypervisor), parameters(state, instance));
    hypervisor.parameters.iter().any(|parameter| parameter.name == hv_key!(firmware))
        && hv.kernel_path.is_none()
        && hv.uefi_firmware_path.is_none()
}

async fn choose_firmware(
    ctx: &Context,
    image: &ImageSource,
    mut instance: Instance,
    mut preparation: Preparation,
) -> Result<(Instance, Preparation), Halt> {
    let state = ctx.state();
    let node = source::node(&state, image, instance.primary)?;
    task::open(ctx, node, image).await?;
    let layout = look(ctx, node, vec![image.clone()], false).await?.disks.pop().unwrap_or_default();
    if layout.needs_uefi() && !instance.hvparams.contains_key(hv_key!(firmware)) {
        ctx.log(format!(" - INFO: Choosing firmware=uefi, because a BIOS can't boot the image {image}")).await?;
        instance.hvparams.insert(hv_key!(firmware).into(), ParamValue::Text("uefi".into()));
        state_disks::add_missing(ctx, &state, &mut instance)?;
        let away = instance.deferred_nodes();
        deferred::mark(&mut instance.disks, &away);
        check_nodes(ctx, &state, &instance, false).await.reword(|why| format!("The image needs UEFI. {why}"))?;
    }
    let is_uefi = parameters(&state, &instance).firmware == Firmware::Uefi;
    let (is_bootable, needed) = if is_uefi {
        (layout.has_esp(), "EFI system partition, which firmware=uefi")
    } else {
        (layout.has_bios_loader, "boot code, which firmware=bios")
    };
    if !is_bootable {
        ctx.warn(format!("The guest may not boot from disk 0: the image {image} has no {needed} needs")).await?;
    }
    if !is_bootable || !is_uefi {
        return Ok((instance, preparation));
    }
    let inspection = look(ctx, node, vec![image.clone()], true).await?;
    preparation.variables.loader = inspection.boot_entry(0).map(str::to_owned);
    // An image for both kinds of firmware is made to be copied, so it has a loader at the fallback path.
    if inspection.efi_loader(0).is_none() && (inspection.files.is_some() || layout.needs_uefi()) {
        let why = inspection.error.map(|why| format!(" ({why})")).unwrap_or_default();
        ctx.warn(format!(
            "No EFI loader was found{why}. If the guest does not boot, choose one in its firmware's menu"
        ))
        .await?;
    }
    Ok((instance, preparation))
}

impl Preparation {
    pub(super) fn is_empty(&self) -> bool {
        self.variables == UefiVariables::default() && !self.convert
    }

    pub(super) async fn apply(&self, ctx: &Context, host: &HostDisks<'_>, instance: &Instance) -> Result<(), Halt> {
        let run = host.run();
        if self.variables != UefiVariables::default() {
            ctx.log("* writing the UEFI variables").await?;
            host.step("uefi-variables", || write_variables(ctx, instance, &self.variables, run)).await?;
        }
        if self.convert {
            ctx.log("* converting the guest with virt-v2v").await?;
            let mut disks = spec::disks(&ctx.state(), instance);
            disks.retain(|disk| disk.disk.role.is_none());
            host.step("convert", || prepare(ctx, instance, ImageTask::Convert { disks, run })).await?;
        }
        Ok(())
    }
}

async fn write_variables(
    ctx: &Context,
    instance: &Instance,
    variables: &UefiVariables,
    run: Option<RunId>,
) -> Result<(), Halt> {
    let state = ctx.state();
    let mut store = None;
    if let Some(image) = &variables.image {
        let node = source::node(&state, image, instance.primary)?;
        match task::run(ctx, node, ImageTask::ReadVariables(image.clone())).await? {
            ImageProgress::Variables(variables) => store = Some(variables),
            other => return Err(task::unexpected(other)),
        }
    }
    let disk = spec::disks(&state, instance)
        .into_iter()
        .find(|disk| matches!(disk.disk.role, Some(DiskRole::EfiVars | DiskRole::SecureBootVars)))
        .ok_or_else(|| Failure::failed("The instance has no state disk for UEFI variables"))?;
    let loader = variables.loader.clone();
    prepare(ctx, instance, ImageTask::WriteVariables { disk: Box::new(disk), run, store, loader }).await
}

async fn prepare(ctx: &Context, instance: &Instance, work: ImageTask) -> Result<(), Halt> {
    let warnings = match task::run(ctx, instance.primary, work).await? {
        ImageProgress::Prepared { warnings } => warnings,
        other => return Err(task::unexpected(other)),
    };
    for warning in warnings {
        ctx.warn(warning).await?;
    }
    Ok(())
}
