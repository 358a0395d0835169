//! Restrictions on parameters that name files and programs on a node. Choosing these freely amounts to root access, so
//! remote API users are limited to the directories that root has allowed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures::future::try_join_all;
use model::import_host::HostPath;
use model::params::{OS_IMAGE, UsbId};
use model::{Command, NodeId, ParamValue, Params, State, image};
use protocol::agent::calls;
use protocol::op::{ClusterSetAllowedPaths, ClusterSetParams, ImageSource, InstanceCreate, Paths};
use protocol::{ErrorCode, Failure, Opcode};

use crate::context::{Context, Halt};
use crate::ops::wrong_input;

/// Parameters whose value is a path on the node.
const PATHS: [&str; 13] = [
    "bootloader_path",
    "cdrom2_image_path",
    "cdrom_image_path",
    "file_storage_dir",
    "initrd_path",
    "kernel_path",
    "oob_program",
    OS_IMAGE,
    "shared_file_storage_dir",
    "uefi_firmware_path",
    "vif_script",
    "vnc_password_file",
    "vnc_x509_path",
];

/// Parameters whose value is a list of arguments, which can name any file.
const ARGUMENTS: [&str; 2] = ["bootloader_args", "kvm_extra"];

/// `OP_CLUSTER_SET_ALLOWED_PATHS`.
pub async fn set(ctx: &Context, op: ClusterSetAllowedPaths) -> Result<(), Halt> {
    let ClusterSetAllowedPaths { add, remove } = op;
    if add.is_empty() && remove.is_empty() {
        return Err(wrong_input("Name at least one directory").into());
    }
    let restricts = remove.iter().any(|path| path == "/");
    ctx.commit("change", vec![Command::SetAllowedPaths { add, remove }]).await?;
    if ctx.state().allowed_paths.is_unrestricted() {
        ctx.warn(UNRESTRICTED).await?;
    } else if restricts && ctx.state().backups.targets.values().any(|target| target.trusted) {
        ctx.warn(OLD_TARGETS).await?;
    }
    Ok(())
}

const OLD_TARGETS: &str = "backups still include the password hashes and TOTP keys of all users but owners. If an admin \
    has added a backup target, and so knows its key, replace that target by one with a new key";

/// The `verify` warning while `/` is allowed.
pub const UNRESTRICTED: &str = "the role 'admin' of the remote API may name any file or program of the nodes, and so is \
    root on them; list the directories that it needs with 'cardume allowed-path add', then 'cardume allowed-path remove /'";

/// The parameters that an opcode sets, with their values.
#[derive(Default)]
struct Given(Vec<(String, String)>);

impl Given {
    /// Adds the parameters that are non-empty and differ from the current values. Clients often send back what they
    /// have read.
    fn add<'a>(&mut self, params: impl IntoIterator<Item = (&'a String, &'a ParamValue)>, current: &Params) {
        let new = params.into_iter().filter(|(name, value)| current.get(*name) != Some(value));
        self.0
            .extend(new.map(|(name, value)| (name.clone(), value.to_string())).filter(|(_, value)| !value.is_empty()));
    }

    fn add_changes(&mut self, changes: &BTreeMap<String, Option<ParamValue>>, current: &Params) {
        self.add(changes.iter().filter_map(|(name, value)| Some((name, value.as_ref()?))), current);
    }

    /// Adds a new `os-image` that is a file. Root may be the one who later reinstalls from it.
    fn add_os_image(&mut self, new: Option<&ParamValue>, current: Option<&Params>) {
        if new != current.and_then(|params| params.get(OS_IMAGE))
            && let Some(path) = new.and_then(ParamValue::as_text).filter(|value| value.starts_with('/'))
        {
            self.0.push((OS_IMAGE.into(), path.into()));
        }
    }

    fn add_cluster(&mut self, state: &State, op: &ClusterSetParams) {
        let (Some(cluster), none) = (&state.cluster, Params::new()) else { return };
        for (hypervisor, changes) in &op.hvparams {
            self.add_changes(changes, &state.filled_hvparams(hypervisor, &none));
        }
        for (os, hypervisors) in &op.os_hvp {
            for (hypervisor, changes) in hypervisors {
                let own = cluster.os.get(os).and_then(|settings| settings.hvparams.get(hypervisor));
                self.add_changes(changes, &state.filled_hvparams(hypervisor, own.unwrap_or(&none)));
            }
        }
        for (os, changes) in &op.osparams {
            let current = cluster.os.get(os).map(|settings| &settings.osparams);
            self.add_os_image(changes.get(OS_IMAGE).and_then(Option::as_ref), current);
        }
        self.add_changes(&op.ndparams, &state.filled_ndparams(None, &none));
        for (name, new, old) in [
            ("file_storage_dir", &op.file_storage_dir, &cluster.file_storage_dir),
            ("shared_file_storage_dir", &op.shared_file_storage_dir, &cluster.shared_file_storage_dir),
        ] {
            self.0.extend(new.clone().filter(|new| new != old).map(|new| (name.to_owned(), new)));
        }
    }
}

fn is_path(name: &str, value: &str) -> bool {
    let is_in_library = image::CDROMS.contains(&name) && value.starts_with(image::PREFIX);
    // QEMU takes a keymap by its name or its path.
    PATHS.contains(&name) && !is_in_library || name == model::hv_key!(keymap) && value.contains('/')
}

fn usb_devices(given: &[(String, String)]) -> impl Iterator<Item = UsbId> {
    let lists = given.iter().filter(|(name, _)| name == model::hv_key!(usb_devices));
    lists.filter_map(|(_, list)| UsbId::parse_list(list)).flatten()
}

/// Returns the entries of the allowed paths with which an admin could set the stored parameters again, as a restore does.
///
/// The storage directories and the backup targets are left out. They work unlisted, and listing a target would let an
/// admin add it a second time, without its protection.
pub fn in_use(state: &State) -> BTreeSet<String> {
    let (mut given, none) = (Given::default(), Params::new());
    let mut add = |params: &Params| given.add(params, &none);
    let mut of_os = Vec::new();
    if let Some(cluster) = &state.cluster {
        cluster.hvparams.values().chain([&cluster.ndparams]).for_each(&mut add);
        cluster.os.values().flat_map(|os| os.hvparams.values()).for_each(&mut add);
        of_os.extend(cluster.os.values().map(|os| &os.osparams));
    }
    state.groups.values().for_each(|group| add(&group.ndparams));
    state.nodes.values().for_each(|node| add(&node.ndparams));
    state.instances.values().for_each(|instance| add(&instance.hvparams));
    of_os.extend(state.instances.values().map(|instance| &instance.osparams));
    of_os.into_iter().for_each(|params| given.add_os_image(params.get(OS_IMAGE), None));
    let paths = given.0.iter().filter(|(name, value)| is_path(name, value)).map(|(_, path)| path.clone());
    paths.chain(usb_devices(&given.0).map(|device| format!("USB={device}"))).collect()
}

fn is_restricted(ctx: &Context) -> bool {
    !ctx.state().allowed_paths.is_unrestricted() && !model::caller::has_root_rights(&ctx.user())
}

/// Rejects an opcode that names a path its user may not use. A resumed opcode has already passed and must be allowed to
/// finish.
pub async fn check(ctx: &Context, opcode: &Opcode) -> Result<(), Halt> {
    let state = ctx.state();
    let op = state.jobs.get(&ctx.job()).and_then(|job| job.ops.get(ctx.op()));
    if !is_restricted(ctx) || op.is_some_and(|op| op.steps.values().any(|step| step.done.is_some())) {
        return Ok(());
    }
    for source in opcode.images() {
        check_source(ctx, source).await?;
    }
    let of_instance = |name: &str| {
        state.instance_by_name(name).map(|instance| state.hvparams_of(instance, &instance.hvparams)).unwrap_or_default()
    };
    let of_node = |name: &str| match state.node_by_name(name) {
        Some((_, node)) => state.filled_ndparams(Some(node.group), &node.ndparams),
        None => state.filled_ndparams(None, &Params::new()),
    };
    let of_group = |name: &str| state.filled_ndparams(state.group_by_name(name).map(|(id, _)| id), &Params::new());
    let mut given = Given::default();
    match opcode.paths() {
        Paths::Cluster(op) => given.add_cluster(&state, op),
        Paths::Group(name, ndparams) => given.add_changes(ndparams, &of_group(name)),
        Paths::Node(name, ndparams) => given.add_changes(ndparams, &of_node(name)),
        Paths::Startup(op) => given.add(&op.hvparams, &of_instance(&op.instance_name)),
        Paths::Instance(op) => {
            given.add_changes(&op.hvparams, &of_instance(&op.instance_name));
            given.0.extend(op.add_usb.clone().map(|device| (model::hv_key!(usb_devices).to_owned(), device)));
            let current = state.instance_by_name(&op.instance_name).map(|instance| &instance.osparams);
            given.add_os_image(op.osparams.get(OS_IMAGE).and_then(Option::as_ref), current);
        }
        // Images were checked above. The rest of a creation is checked once the parameters of its export are known.
        Paths::Creations(_) | Paths::Image(_) | Paths::Images(_) => {}
        Paths::None | Paths::RootOnly | Paths::Inherited => {}
    }
    check_given(ctx, &state, given).await
}

/// Rejects a creation that names a path its user may not use.
pub async fn check_creation(ctx: &Context, op: &InstanceCreate, hypervisor: &str) -> Result<(), Halt> {
    if is_restricted(ctx) { check_received(ctx, op, hypervisor).await } else { Ok(()) }
}

/// Rejects a creation that names a path outside the allowed ones, even for root: another cluster may have written it.
pub async fn check_received(ctx: &Context, op: &InstanceCreate, hypervisor: &str) -> Result<(), Halt> {
    let state = ctx.state();
    if state.allowed_paths.is_unrestricted() {
        return Ok(());
    }
    for disk in &op.disks {
        let Some(volume) = &disk.adopt else { continue };
        let group = disk.vg.as_ref().or(state.cluster.as_ref().map(|cluster| &cluster.volume_group));
        // A volume's path is a link to a device-mapper node, so check it without resolving links.
        let path = format!("/dev/{}/{volume}", group.map_or("", String::as_str));
        if !state.allowed_paths.contains(&path) {
            return Err(outside("adopt", &path, "").into());
        }
    }
    let settings = state.os_settings(op.os_type.as_deref().unwrap_or_default());
    let of_os = settings.filter_map(|settings| settings.hvparams.get(hypervisor).cloned()).flatten().collect();
    let mut given = Given::default();
    given.add(&op.hvparams, &state.filled_hvparams(hypervisor, &of_os));
    // The instance exists if it is restored in place.
    let current = state.instance_by_name(&op.instance_name).map(|instance| &instance.osparams);
    given.add_os_image(op.osparams.get(OS_IMAGE), current);
    check_given(ctx, &state, given).await
}

/// Rejects an image that its user may not name, or that has such a parent.
pub async fn check_source(ctx: &Context, source: &ImageSource) -> Result<(), Halt> {
    if is_restricted(ctx) {
        let state = ctx.state();
        check_image(ctx, &state, source).await?;
        for parent in source.parents() {
            check_image(ctx, &state, &parent).await?;
        }
    }
    Ok(())
}

/// Rejects an image in a file outside the allowed directories, or on a server that is not listed. A node can reach
/// networks that the user can't.
async fn check_image(ctx: &Context, state: &State, source: &ImageSource) -> Result<(), Halt> {
    // Without its credentials, a malformed URL may seem to name another server.
    let mut source = source.clone();
    crate::ops::image::reveal(ctx, &mut source)?;
    match &source {
        ImageSource::Library { .. } => Ok(()),
        ImageSource::File { path, .. } if protocol::op::upload_id(path).is_some() => Ok(()),
        // The host was allowed when its user connected. The node lets no other user read it.
        ImageSource::File { path, .. } if state.level >= model::Level::IMPORT_HOSTS && HostPath::parse(path).is_some() => Ok(()),
        ImageSource::File { path, .. } if !state.allowed_paths.contains(path) => Err(outside("image", path, "").into()),
        ImageSource::File { node, path, .. } => {
            check_links(ctx, state, crate::ops::find_node(state, node)?, &[("image".into(), path.clone())]).await
        }
        ImageSource::Url { url, .. } if state.allowed_paths.contains_url(url) => Ok(()),
        ImageSource::Url { .. } => Err(wrong_input(format!(
            "The image {source} is not on a server that the remote API may name. Nothing was changed; root can list one \
             with 'cardume allowed-path add https://HOST'"
        ))
        .into()),
    }
}

async fn check_given(ctx: &Context, state: &State, Given(mut given): Given) -> Result<(), Halt> {
    if let Some((name, _)) = given.iter().find(|(name, _)| ARGUMENTS.contains(&name.as_str())) {
        let text = format!(
            "Parameter '{name}' can name any file of a node, so only root or an owner may set it. Nothing was changed"
        );
        return Err(Failure::refused(ErrorCode::WrongInput, text).into());
    }
    // It may be a backup disk, or the node's UPS.
    if let Some(device) = usb_devices(&given).find(|device| !state.allowed_paths.contains_usb(*device)) {
        return Err(wrong_input(format!(
            "The USB device {device} is not one that the remote API may name. Nothing was changed; root can list it \
             with 'cardume allowed-path add USB={device}'"
        ))
        .into());
    }
    given.retain(|(name, value)| is_path(name, value));
    if let Some((name, path)) = given.iter().find(|(_, path)| !state.allowed_paths.contains(path)) {
        return Err(outside(name, path, "").into());
    }
    if given.is_empty() {
        return Ok(());
    }
    let nodes = state.nodes.iter().filter(|(_, it)| (it.vm_capable || it.master_capable) && !it.offline && !it.dead);
    try_join_all(nodes.map(|(id, _)| check_links(ctx, state, *id, &given))).await.map(drop)
}

/// Rejects a path whose symbolic links on a node lead outside the allowed directories.
async fn check_links(ctx: &Context, state: &State, node: NodeId, given: &[(String, String)]) -> Result<(), Halt> {
    let paths = given.iter().map(|(_, path)| path.as_str()).chain(state.allowed_paths.directories());
    let resolved = ctx.call(node, calls::ResolvePaths { paths: paths.map(str::to_owned).collect() }).await?;
    let Some((resolved, directories)) = resolved.split_at_checked(given.len()) else {
        return Err(protocol::agent::unexpected(&protocol::agent::Reply::Paths(resolved)).into());
    };
    for ((name, path), resolved) in given.iter().zip(resolved) {
        if !directories.iter().any(|directory| !directory.is_empty() && Path::new(resolved).starts_with(directory)) {
            let how = format!(" once its symbolic links on node '{}' are followed", state.node_name(node));
            return Err(outside(name, path, &how).into());
        }
    }
    Ok(())
}

fn outside(name: &str, path: &str, how: &str) -> Failure {
    wrong_input(format!(
        "Parameter '{name}': '{path}' is not in a directory that the remote API may name{how}. Nothing was changed; root \
         can list one with 'cardume allowed-path add DIRECTORY'"
    ))
}

#[cfg(test)]
mod tests {
    use model::params::{HYPERVISORS, NODE, ParamKind};

    use super::*;

    #[test]
    fn every_parameter_of_free_text_is_restricted_or_known_to_name_no_file() {
        let no_files = [
            "cpu_mask",
            "cpu_type",
            "cpuid",
            "kernel_args",
            "keymap",
            "machine_version",
            "root_path",
            "security_domain",
            "usb_serials",
        ];
        let all = HYPERVISORS.iter().flat_map(|(_, defs)| *defs).chain(NODE);
        for def in all.filter(|def| def.kind == ParamKind::Text) {
            assert!([&PATHS[..], &ARGUMENTS, &no_files].concat().contains(&def.name), "{}", def.name);
        }
    }
}
