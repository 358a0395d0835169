//! Imports an export that Ganeti has written. Its `config.ini` becomes a saved instance, and its files become images.

use std::collections::BTreeMap;

use model::params::{self, OS_IMAGE, ParamDef, fixed};
use model::{
    AdminState, Disk, DiskAccess, DiskId, DiskTemplate, Instance, InstanceId, Nic, NodeId, ParamValue, Params,
    Provision, Timestamp, Uuid, hv_key,
};
use protocol::Failure;
use protocol::agent::{EXPORTS, OsScript};
use protocol::format::date_time_utc;
use protocol::op::ImageSource;
use serde::{Deserialize, Serialize};
use vm_import::ganeti::{Export, ExportedDisk, ExportedNic, Hypervisor, NO_WHOLE_DISK, is_raw_disk};

use super::Exported;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::scripts;
use crate::ops::image::task;
use crate::ops::instance::saved::Planned;
use crate::ops::wrong_input;

/// The prefixes of the hypervisor parameters that describe the old nodes rather than the guest. An export has every
/// parameter, and a default of Ganeti, such as 32 MiB/s for migrations, must not replace this cluster's.
const NODE_SETTINGS: [&str; 15] = [
    "device_model",
    "disk_discard",
    "kvm_flag",
    "kvm_path",
    "kvm_pci_reservations",
    "migration_",
    "security_",
    "serial_speed",
    "spice_",
    "use_chroot",
    "user_shutdown",
    "vhost_net",
    "vnc_",
    "vnet_hdr",
    "xen_cmd",
];

/// What an export of Ganeti has besides its instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GanetiExport {
    /// The name of each disk's file.
    files: Vec<String>,
    /// The image of each disk, after [`complete`].
    images: Vec<ImageSource>,
    /// When the export was made.
    made_at: Option<Timestamp>,
    /// How the instance will differ.
    warnings: Vec<String>,
}

impl GanetiExport {
    /// Gives the planned disks their images.
    pub fn add_to(&self, planned: &mut Planned) {
        for (disk, image) in planned.request.disks.iter_mut().zip(&self.images) {
            disk.image = Some(image.clone());
        }
        planned.warnings.extend(self.warnings.iter().cloned());
    }
}

pub(super) fn parse(name: &str, config: &str) -> Result<Export, Failure> {
    Export::parse(config)
        .map_err(|why| wrong_input(format!("The config.ini of Ganeti's export '{name}' can't be read: {why}")))
}

/// Returns the instance as it was. It has no IDs, and its template is left to [`complete`].
pub(super) fn convert(export: Export) -> (Instance, GanetiExport) {
    let mut warnings = nic_warnings(&export);
    let mut dropped = Vec::new();
    let mut osparams = as_text(export.osparams);
    // It is a path or a URL for the old nodes, and a reinstallation here would read it.
    dropped.extend(osparams.remove(OS_IMAGE).map(|_| OS_IMAGE.to_owned()));
    let instance = Instance {
        id: InstanceId(Uuid::nil()),
        name: export.name,
        provision: Provision::Ready,
        primary: NodeId::default(),
        secondaries: Vec::new(),
        want: AdminState::Down,
        owner: None,
        run: None,
        migration: None,
        standby: None,
        network_port: None,
        notes: String::new(),
        hypervisor: export.hypervisor.name.clone(),
        os: export.os,
        hvparams: hvparams(export.hypervisor, &mut dropped),
        beparams: supported(params::BACKEND, export.beparams, &mut dropped),
        osparams,
        disk_template: DiskTemplate::Diskless,
        disks: export.disks.iter().map(disk).collect(),
        nics: export.nics.into_iter().map(nic).collect(),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        tags: export.tags.into_iter().collect(),
    };
    let files = export.disks.into_iter().map(|disk| disk.file).collect();
    if !dropped.is_empty() {
        warnings.push(format!("These parameters of Ganeti are not carried over: {}", dropped.join(", ")));
    }
    let made_at = export.timestamp.map(|seconds| Timestamp(u64::from(seconds) * 1_000_000));
    (instance, GanetiExport { files, images: Vec::new(), made_at, warnings })
}

fn nic_warnings(export: &Export) -> Vec<String> {
    let mut warnings = Vec::new();
    if !export.nics.is_empty() {
        let text = "The NICs' PCI addresses differ from Ganeti's, so names such as ens13 change in the guest. Its network \
                    configuration should match by MAC address";
        warnings.push(text.to_owned());
    }
    for (index, _) in export.nics.iter().enumerate().filter(|(_, nic)| nic.network.is_some()) {
        warnings.push(format!("NIC {index} keeps its link, but not its network, unless --net gives it one"));
    }
    warnings
}

fn hvparams(Hypervisor { name, mut parameters }: Hypervisor, dropped: &mut Vec<String>) -> Params {
    // The old QEMU's machine type may be unknown here, so only its chipset is kept.
    if parameters.get(hv_key!(machine_version)).is_some_and(|version| version.contains("q35")) {
        parameters.insert(hv_key!(chipset).into(), "q35".into());
    }
    // The guest keeps its screen, in the web interface, although no port is opened for it.
    let is_set = |name: &str| parameters.get(name).is_some_and(|value| !value.is_empty());
    if (is_set(hv_key!(vnc_bind_address)) || is_set("spice_bind"))
        && let Some(card) = parameters.get_mut(hv_key!(vga)).filter(|card| ["", "qxl"].contains(&card.as_str()))
    {
        *card = "std".into();
    }
    for name in [hv_key!(machine_version), hv_key!(vnc_bind_address), "spice_bind"] {
        dropped
            .extend(parameters.remove(name).filter(|value| !value.is_empty()).map(|value| format!("{name}={value}")));
    }
    // Without a CPU model, the creation chooses one that all nodes have.
    parameters.retain(|name, value| name != hv_key!(cpu_type) || !value.is_empty());
    parameters.retain(|name, _| !NODE_SETTINGS.iter().any(|prefix| name.starts_with(prefix)));
    supported(params::hypervisor(&name).unwrap_or_default(), parameters, dropped)
}

/// Returns the parameters that are valid here, and adds to `dropped` the others that asked for something.
fn supported(definitions: &[ParamDef], given: BTreeMap<String, String>, dropped: &mut Vec<String>) -> Params {
    let mut kept = Params::new();
    for (name, text) in given {
        let definition = definitions.iter().find(|definition| definition.name == name);
        if let Some(value) = definition.and_then(|definition| definition.parse(&text).ok()) {
            kept.insert(name, value);
        } else if !text.is_empty() && !fixed::is_implied(&name, &text.as_str().into()) {
            dropped.push(format!("{name}={text:.100}"));
        }
    }
    kept
}

fn as_text(parameters: BTreeMap<String, String>) -> Params {
    parameters.into_iter().map(|(name, value)| (name, ParamValue::Text(value))).collect()
}

fn disk(exported: &ExportedDisk) -> Disk {
    Disk {
        id: DiskId(Uuid::nil()),
        name: exported.name.clone(),
        size_mib: exported.size_mib,
        access: DiskAccess::Rw,
        ctime: Timestamp(0),
        mirror: None,
        volume_group: None,
        pool: Default::default(),
        role: None,
        identity: Default::default(),
    }
}

/// An unsupported mode is left for the creation to refuse: another link could put the guest into the wrong network.
fn nic(ExportedNic { mac, ip, name, parameters, .. }: ExportedNic) -> Nic {
    Nic { uuid: Uuid::nil(), name, mac, ip, skipped: [].into(), network: None, params: as_text(parameters) }
}

/// Has `node` check the files of an export, if Ganeti made it, and fills in what depends on them and on this cluster.
pub(super) async fn complete(ctx: &Context, node: NodeId, exported: &mut Exported) -> Result<(), Halt> {
    let (state, directory) = (ctx.state(), format!("{EXPORTS}/{}", exported.directory()));
    let (Some(ganeti), instance) = (&mut exported.ganeti, &mut exported.instance) else { return Ok(()) };
    if let Some(made_at) = ganeti.made_at {
        ctx.log(format!("* reading Ganeti's export of {}", date_time_utc(made_at))).await?;
    }
    // As in Ganeti, the export's template is ignored. It is that of the snapshots: `plain` for a mirrored instance.
    let mut enabled = state.cluster.iter().flat_map(|cluster| &cluster.disk_templates);
    if let Some(template) = enabled.find(|template| template.has_disks()).filter(|_| !instance.disks.is_empty()) {
        instance.disk_template = *template;
    }
    for (disk, file) in instance.disks.iter_mut().zip(&ganeti.files) {
        let (image, bytes) = open(ctx, node, &format!("{directory}/{file}"), disk.size_mib).await?;
        disk.size_mib = bytes.div_ceil(1 << 20);
        ganeti.images.push(image);
    }
    Ok(())
}

/// Returns the image in a disk's file, with its size in bytes.
async fn open(ctx: &Context, node: NodeId, path: &str, disk_mib: u64) -> Result<(ImageSource, u64), Halt> {
    let source = |format| ImageSource::File {
        node: ctx.state().node_name(node),
        path: path.to_owned(),
        member: None,
        format,
        checksum: None,
        parents: Vec::new(),
    };
    let (raw, detected) = (source(Some("raw".to_owned())), source(None));
    let length = task::open(ctx, node, &raw).await?.size;
    if is_raw_disk(length, disk_mib) {
        return Ok((raw, length));
    }
    let (bytes, stated) = (task::open(ctx, node, &detected).await?.size, disk_mib << 20);
    if bytes < stated {
        let text =
            format!("The disk {detected} has only {bytes} of {stated} bytes. Nothing was changed. {NO_WHOLE_DISK}");
        return Err(wrong_input(text).into());
    }
    Ok((detected, bytes))
}

/// Tells the guest its new name. As in Ganeti, a failure is only a warning: this cluster may lack the OS definition.
pub(super) async fn rename(ctx: &Context, instance: &Instance, old: &str) -> Result<(), Halt> {
    if old == instance.name || instance.os.is_empty() || instance.disks.is_empty() {
        return Ok(());
    }
    let script = OsScript::Rename { old: old.to_owned() };
    if let Err(why) = scripts::run_with_cleanup(&ctx.within("rename"), instance.id, script).await.caught()? {
        ctx.warn(format!("The guest may still call itself '{old}': {}", why.text)).await?;
    }
    Ok(())
}
