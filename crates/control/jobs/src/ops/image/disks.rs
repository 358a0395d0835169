//! Images on the disks of instances.
//!
//! The size of a file or of an image of the library is known before an instance is planned. A URL is downloaded by the
//! primary node, so a disk that takes its size from one is planned with 1 MiB, and checked again after the download.

use model::{Instance, InstanceId, NodeId, ParamValue, RunId, State, capabilities, hv_key, image};
use protocol::agent::ImageTask;
use protocol::op::{ImageSource, InstanceCreate};
use protocol::{Failure, FailureExt};

use super::guest::Preparation;
use super::{source, task};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::deferred::nodes_with_storage;
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::pools;
use crate::ops::common::volumes::StoredDisk;
use crate::ops::common::{attachment, mirrors, policy, spec, thin};
use crate::ops::instance::create::check_name;
use crate::ops::instance::{find_id, sectors};
use crate::ops::wrong_input;

const MIB: u64 = 1 << 20;

/// Returns whether an instance gets its operating system from an image or a CD rather than from OS scripts.
pub fn needs_no_os(op: &InstanceCreate) -> bool {
    !op.images().is_empty() || op.cdrom.is_some() && op.os_type.is_none()
}

/// Returns the size of a disk for an image, in MiB: the requested one, or the image's for 0.
fn disk_size(index: usize, requested_mib: u64, source: &ImageSource, image_size: u64) -> Result<u64, Failure> {
    let needed_mib = image_size.div_ceil(MIB).max(1);
    if (1..needed_mib).contains(&requested_mib) {
        return Err(wrong_input(format!(
            "The image {source} needs a disk of {needed_mib} MiB, but disk {index} has only {requested_mib} MiB. \
             Nothing was changed; use a larger disk"
        ))
        .at(format!("disks/{index}/size")));
    }
    Ok(requested_mib.max(needed_mib))
}

/// Checks an image, and returns its size in bytes; `None` for a URL, which is not downloaded.
async fn inspect(ctx: &Context, source: &ImageSource, accept_doubtful: bool) -> Result<Option<u64>, Halt> {
    let state = ctx.state();
    source::check(&state, source)?;
    match source {
        ImageSource::Library { name } => Ok(Some(state.image(name).map_err(Failure::from)?.size)),
        ImageSource::File { .. } => {
            let node = source::node(&state, source, NodeId::default())?;
            Ok(Some(task::open_current(ctx, node, source, accept_doubtful).await?.size))
        }
        ImageSource::Url { .. } => Ok(None),
    }
}

/// Returns the request as it is planned: with the sizes of its disks, and the parameters that boot its image or CD.
pub async fn complete(ctx: &Context, op: &InstanceCreate) -> Result<InstanceCreate, Halt> {
    let (state, mut planned) = (ctx.state(), op.clone());
    if op.images().is_empty() && op.cdrom.is_none() {
        return Ok(planned);
    }
    // The plan checks this too, but only after a large file has been read.
    check_name(&op.instance_name)?;
    for (index, source) in op.images() {
        let disk = &mut planned.disks[index];
        if disk.adopt.is_some() {
            return Err(wrong_input(format!("Disk {index} has data of its own, so it can't be given an image")).into());
        }
        match inspect(ctx, source, op.accept_doubtful).await.caught()?.at(format!("disks/{index}/image"))? {
            Some(size) => disk.size = disk_size(index, disk.size, source, size)?,
            None if disk.size == 0 => (disk.size, planned.ignore_ipolicy) = (1, true),
            None => {}
        }
    }
    let default = state.cluster.as_ref().and_then(|cluster| cluster.hypervisors.first());
    let hypervisor = op.hypervisor.as_ref().or(default).map_or("", String::as_str);
    if let Some(name) = &op.cdrom {
        insert_cdrom(&state, &mut planned, hypervisor, name).at("cdrom")?;
    }
    // An image has its own kernel. The cluster's default one is for the OS definitions.
    let inherited = state.filled_hvparams(hypervisor, &Default::default());
    let inherits = |name: &str| inherited.get(name).and_then(ParamValue::as_text).is_some_and(|it| !it.is_empty());
    if capabilities::hypervisor(hypervisor).optional_kernel && inherits(hv_key!(kernel_path)) && needs_no_os(op) {
        planned.hvparams.entry(hv_key!(kernel_path).into()).or_insert(ParamValue::Text(String::new()));
    }
    // An installer is used on the screen, and a browser can't capture the pointer for a relative mouse.
    let uses_screen = op.cdrom.is_some() && capabilities::hypervisor(hypervisor).screen;
    if uses_screen && state.level >= model::Level::INSTALLER_TABLET && !inherits(hv_key!(usb_mouse)) {
        planned.hvparams.entry(hv_key!(usb_mouse).into()).or_insert(ParamValue::Text("tablet".into()));
    }
    Ok(planned)
}

fn insert_cdrom(state: &State, op: &mut InstanceCreate, hypervisor: &str, name: &str) -> Result<(), Failure> {
    let drive = image::CDROMS[0];
    state.cdrom_image(name)?;
    if model::params::hypervisor(hypervisor).is_some_and(|defs| defs.iter().all(|def| def.name != drive)) {
        return Err(wrong_input(format!("Instances of the hypervisor {hypervisor} have no CD drive")));
    }
    match op.hvparams.insert(drive.into(), ParamValue::Text(format!("{}{name}", image::PREFIX))) {
        Some(_) => Err(wrong_input(format!("The CD is given twice; use cdrom2_image_path instead of {drive}"))),
        None => Ok(()),
    }
}

/// Downloads the images that are URLs, before any disk exists. Returns the instance with the final sizes of its disks.
pub async fn download(ctx: &Context, op: &InstanceCreate, planned: &Instance) -> Result<Instance, Halt> {
    let mut urls = op.images();
    urls.retain(|(_, source)| matches!(source, ImageSource::Url { .. }));
    let mut instance = planned.clone();
    if urls.is_empty() {
        return Ok(instance);
    }
    ctx.step("download", || async move {
        for (index, source) in urls {
            ctx.log(format!("* downloading {source}")).await?;
            let size = task::open_current(ctx, instance.primary, source, op.accept_doubtful).await?.size;
            instance.disks[index].size_mib = disk_size(index, op.disks[index].size, source, size)?;
        }
        let state = ctx.state();
        if !op.ignore_ipolicy {
            policy::check(&state, None, &instance)?;
        }
        let needed = pools::sizes(&instance.disks);
        for node in nodes_with_storage(&instance) {
            let facts = mirrors::facts(ctx, &state, node).await?;
            pools::check_disk_space(&state, node, &facts, instance.disk_template, &needed)?;
        }
        Ok(instance)
    })
    .await
}

/// Checks that an image can replace the content of an instance's first disk. A URL is not downloaded yet.
pub async fn check_fits(
    ctx: &Context,
    instance: &Instance,
    source: &ImageSource,
    accept_doubtful: bool,
) -> Result<(), Halt> {
    let disk = instance.disks.first();
    let disk = disk.ok_or_else(|| wrong_input(format!("Instance '{}' has no disks", instance.name)))?;
    if sectors::are_large(&ctx.state(), instance) {
        return Err(sectors::refusal(instance, "with which an image's partitions are unreadable").into());
    }
    if let Some(size) = inspect(ctx, source, accept_doubtful).await? {
        disk_size(0, disk.size_mib, source, size)?;
    }
    let hv = model::params::HvParams::decode(&ctx.state().hvparams_of(instance, &instance.hvparams));
    if capabilities::hypervisor(&instance.hypervisor).optional_kernel && hv.kernel_path.is_some() {
        let name = &instance.name;
        ctx.warn(format!("Instance '{name}' boots the kernel in kernel_path. To boot the image's own, run 'cardume instance modify -H kernel_path= {name}'")).await?;
    }
    Ok(())
}

/// Like [`check_fits`], but also downloads a URL.
pub async fn prepare(ctx: &Context, id: InstanceId, source: &ImageSource, accept_doubtful: bool) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let node = source::node(&state, source, instance.primary)?;
    let size = match source {
        ImageSource::Url { .. } => task::open_current(ctx, node, source, accept_doubtful).await?.size,
        ImageSource::File { .. } | ImageSource::Library { .. } => task::open(ctx, node, source).await?.size,
    };
    disk_size(0, instance.disks.first().map_or(0, |disk| disk.size_mib), source, size)?;
    Ok(())
}

/// Lets new disks share the blocks of their images from the library, which [`write`] then leaves out.
pub async fn share(ctx: &Context, disks: &[StoredDisk], images: &[(usize, &ImageSource)]) -> Result<(), Halt> {
    for (index, source) in images {
        let (ImageSource::Library { name }, Some(new)) = (source, disks.get(*index)) else { continue };
        let link = |node| async move {
            let sha256 = ctx.state().image(name).map_err(Failure::from)?.sha256.clone();
            let work = ImageTask::Link { name: name.clone(), sha256, disk: Box::new(new.0.clone()) };
            task::run(ctx, node, work).await.map(drop)
        };
        thin::share(ctx, new, link).await?;
    }
    Ok(())
}

/// Writes images to the disks with these indexes, which are `new` and then prepared, or else overwritten to their end.
/// Mirrored disks are attached to the host meanwhile, and may still be after a failure.
pub async fn write(
    ctx: &Context,
    instance: &Instance,
    images: &[(usize, &ImageSource)],
    new: Option<&Preparation>,
) -> Result<(), Halt> {
    if images.is_empty() && new.is_none_or(Preparation::is_empty) {
        return Ok(());
    }
    let host = HostDisks::own(ctx, instance.id, Work::Install, instance.disk_template.fences_writers()).await?;
    let run = host.run();
    // A `plain` volume that was created below feature level 9 has whatever its extents held before.
    let zeroed = new.is_some() && instance.disk_template.capabilities().zeroed;
    for (index, source) in images {
        if thin::is_shared(ctx, *index)? {
            continue;
        }
        ctx.log(format!("* writing image {source} to disk {index}")).await?;
        host.step(&format!("image-{index}"), || write_one(ctx, instance, *index, source, run, zeroed)).await?;
    }
    if let Some(preparation) = new {
        preparation.apply(ctx, &host, instance).await?;
    }
    // The node has also attached disks that need no run.
    if run.is_none() {
        ctx.step(host_disks::DETACH, || attachment::detach(ctx, instance.id, None, true)).await?;
    }
    host.finish().await
}

async fn write_one(
    ctx: &Context,
    instance: &Instance,
    index: usize,
    source: &ImageSource,
    run: Option<RunId>,
    zeroed: bool,
) -> Result<(), Halt> {
    let state = ctx.state();
    let from = source::node(&state, source, instance.primary)?;
    // Immediate, unless the image is in the library or the node's daemon was restarted.
    task::open(ctx, from, source).await?;
    let disk = Box::new(spec::disks(&state, instance).swap_remove(index));
    task::run(ctx, instance.primary, ImageTask::Write { source: source.clone(), from, disk, run, zeroed })
        .await
        .map(drop)
}
