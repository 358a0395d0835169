//! The checks of `OP_INSTANCE_CREATE`, which turn the request into the instance to create.

use std::collections::{BTreeMap, BTreeSet};

use model::capabilities::StorageKind;
use model::private_params::OsScope;
use model::{
    AdminState, Command, Disk, DiskId, DiskTemplate, ErrorReason, Instance, InstanceId, Nic, NodeId, ParamValue,
    Params, PoolId, Provision, State, Timestamp, capabilities, params,
};
use placement::{Demand, Host, Newcomer, Purpose};
use protocol::agent::calls;
use protocol::op::{CreateMode, DiskRequest, InstanceCreate};
use protocol::{ErrorCode, Failure, FailureExt};

use super::{adopts, installs};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::cluster::paths;
use crate::ops::common::fit::{self, Role};
use crate::ops::common::place::{self, Need};
use crate::ops::common::pools;
use crate::ops::common::spec::spec;
use crate::ops::common::{deferred, ft, mirrors, policy, private};
use crate::ops::instance::nics::{parameter_at_fault, plan_nics};
use crate::ops::instance::{addresses, devices, guest_os, identity, notes, sectors};
use crate::ops::{find_node, group, preview_command, protection, wrong_input, wrong_state};

/// Maximum number of disks of an instance (Ganeti's limit).
pub const MAX_DISKS: usize = 16;

/// Memory below which no real guest boots, so that the size probably lacks its unit.
const MIN_PLAUSIBLE_MEMORY_MIB: i64 = 16;
/// Memory below which the kernels of common cloud images don't boot. The initial default, which is Ganeti's, is less.
const MIN_IMAGE_MEMORY_MIB: u64 = 256;

/// Validates the request before anything is created. Returns the complete plan, so that a replay creates the same
/// instance.
pub async fn check(ctx: &Context, op: &InstanceCreate) -> Result<Instance, Halt> {
    let (instance, state) = (check_on(ctx, op, None).await?, ctx.state());
    ft::check_mode(&state, &instance.hypervisor, op.hvparams.get(model::hv_key!(ft_written)))?;
    ft::check_new(ctx, &state, &instance, op.start).await?;
    Ok(instance)
}

/// As [`check`], for a request whose parameters come from an export or a snapshot. These may have a kind of fault
/// tolerance that no longer exists, and must stay usable.
pub async fn check_saved(ctx: &Context, op: &InstanceCreate) -> Result<Instance, Halt> {
    let (instance, state) = (check_on(ctx, op, None).await?, ctx.state());
    let protectable = ft::check_new(ctx, &state, &instance, op.start).await;
    if state.wants_session(&instance) {
        protectable?;
    } else {
        ctx.or_warn(protectable, |why| format!("{why}. It is created without that protection")).await?;
    }
    Ok(instance)
}

/// As [`check`], except for fault tolerance. With `only_node`, no other server of that node's group is in service;
/// a mirrored instance then has no secondary node unless one can return.
pub async fn check_on(ctx: &Context, op: &InstanceCreate, only_node: Option<NodeId>) -> Result<Instance, Halt> {
    let state = ctx.state();
    let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
    check_name(&op.instance_name).at("instance_name")?;
    if state.instance_by_name(&op.instance_name).is_some() {
        let text = format!("Instance '{}' is already in the cluster", op.instance_name);
        return Err(Failure::name_in_use(text).at("instance_name").into());
    }
    let hypervisor = match &op.hypervisor {
        Some(name) => name.clone(),
        None => cluster.hypervisors.first().cloned().unwrap_or_default(),
    };
    if !cluster.hypervisors.contains(&hypervisor) {
        return Err(wrong_state(format!(
            "Selected hypervisor ({hypervisor}) not enabled in the cluster ({})",
            cluster.hypervisors.join(",")
        ))
        .at("hypervisor")
        .into());
    }
    paths::check_creation(ctx, op, &hypervisor).await?;
    let template = template(&state, op);
    check_template(&state, template).at("disk_template")?;
    let refused =
        |table: &str, error: params::ParamError| wrong_input(error.to_string()).at(format!("{table}/{}", error.name()));
    let hvparams = params::check(params::hypervisor(&hypervisor).unwrap_or(&[]), &op.hvparams)
        .map_err(|error| refused("hvparams", error))?;
    state.require_hvparams(&hypervisor, &hvparams).map_err(Failure::from)?;
    // An export has the parameters that its guest was installed with.
    let mut hvparams = match op.mode {
        CreateMode::Create => guest_os::with_profile(&state, &hypervisor, op.os_type.as_deref(), hvparams),
        CreateMode::Import => hvparams,
    };
    if op.mode == CreateMode::Create && template.has_disks() {
        state.choose_firmware(&hypervisor, op.os_type.as_deref().unwrap_or_default(), &mut hvparams);
        sectors::default_to_small(&state, &hypervisor, &mut hvparams);
    }
    let beparams = params::check(params::BACKEND, &op.beparams).map_err(|error| refused("beparams", error))?;
    check_memory_bounds(&state.filled_beparams(&beparams))?;
    let nics = plan_nics(ctx, &state, &op.nics)?;
    let given_nodes = match (only_node, &op.pnode) {
        (Some(node), _) if template.is_mirrored() => {
            Some((node, Vec::from_iter(deferred::partner(&state, node, &requested_pools(&state, op, template)?))))
        }
        (Some(node), _) => Some((node, Vec::new())),
        (None, Some(name)) => Some(named_nodes(&state, name, op, template)?),
        (None, None) => None,
    };
    // Before any server is asked, which can take half a minute.
    let os = checked_os(&state, op)?;
    check_disks(op, template)?;
    let notes = notes::checked(op.notes.as_deref().unwrap_or_default())?;
    let (primary, secondaries) = match given_nodes {
        Some(nodes) => nodes,
        None => {
            // Requirements from a network or an OS depend on the chosen node, and are checked afterwards.
            let links = nics.iter().filter(|nic| nic.network.is_none());
            let links: Vec<Params> = links.map(|nic| state.filled_nicparams(&nic.params)).collect();
            let filled = state.filled_hvparams(&hypervisor, &hvparams);
            let mut needs = placement::needs(&hypervisor, &filled, &links, []);
            if !nics.is_empty() && op.tags.iter().any(|tag| state.firewall.selects_tag(tag)) {
                needs.push(placement::Need::Firewall);
            }
            if op.convert {
                let is_windows = params::HvParams::decode(&filled).guest_os == params::GuestOs::Windows;
                needs.push(placement::Need::Converter { is_windows });
            }
            allocate_nodes(ctx, &state, op, (template, &beparams, &nics), &needs, false).await?
        }
    };
    let op = &with_adopted_sizes(ctx, &state, op, template, primary).await?;
    if op.name_check {
        // Unlike OS scripts, a guest from an image or an installer does not take its address from DNS.
        let has_cdrom = hvparams.get(model::hv_key!(cdrom_image_path)).is_some_and(|path| path.as_text() != Some(""));
        let needs_dns = !has_cdrom && op.disks.iter().all(|disk| disk.image.is_none());
        match check_address(ctx, &op.instance_name, op.ip_check).await {
            Err(Halt::Failed(failure)) if !needs_dns && failure.code == Some(ErrorCode::ResolverError) => {}
            outcome => outcome?,
        }
    }
    let mut instance = Instance {
        id: InstanceId(ctx.new_uuid()),
        name: op.instance_name.clone(),
        provision: Provision::Creating(ctx.job()),
        primary,
        disks: plan_disks(ctx, &state, op, template, primary, &secondaries)?,
        secondaries,
        want: AdminState::Down,
        owner: None,
        run: None,
        migration: None,
        standby: None,
        network_port: None,
        hypervisor,
        os,
        hvparams,
        beparams,
        osparams: op.osparams.clone(),
        disk_template: template,
        nics,
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        tags: op.tags.clone(),
        notes,
    };
    crate::ops::disk::state_disks::add_missing(ctx, &state, &mut instance)?;
    let away = deferred::away(ctx, &instance.secondaries).await?;
    deferred::mark(&mut instance.disks, &away);
    if op.mode == CreateMode::Create {
        identity::add_defaults(&state, &mut instance, &op.disks);
    }
    // An export from an older release may have any names.
    if op.mode == CreateMode::Create {
        devices::check_names(None, &instance)?;
    }
    // Also catches what the state machine would reject, such as an address in use.
    preview_command(ctx, &state, Command::AddInstance(Box::new(instance.clone()))).map_err(|rejection| {
        match parameter_at_fault(&state, &instance, &rejection) {
            Some(parameter) => Failure::from(rejection).at(parameter),
            None => rejection.into(),
        }
    })?;
    crate::ops::project::joining::check(ctx, &state, op, &instance)?;
    let private = private::setting(&op.osparams_private);
    private::check(&state, &OsScope::Instance(instance.id), &instance.osparams, &private)?;
    addresses::check(ctx, &state, &mut instance, &[], op.ip_check).await?;
    fit::pin(ctx, &state, &mut instance).await?;
    warn_of_tiny_memory(ctx, &state, &instance).await?;
    warn_of_default_memory(ctx, &state, op, &instance).await?;
    identity::warn_of_conflicts(ctx, &state, &instance).await?;
    guest_os::warn_of_shortfalls(ctx, &state, &instance).await?;
    let hosts = check_nodes(ctx, &state, &instance, op.start).await?;
    place::warn_of_rules(ctx, &state, &instance, primary).await?;
    if op.start {
        protection::check_new(ctx, &instance, hosts).await?;
    }
    if !op.ignore_ipolicy {
        policy::check(&state, None, &instance)?;
    }
    let spec = Box::new(spec(&state, &instance, &Params::new(), &Params::new()));
    for node in deferred::nodes_with_storage(&instance) {
        // The scripts run on the primary node alone.
        if node == primary && installs(op) && template.has_disks() {
            private::check_os(ctx, &instance, &private, op.force_variant).await?;
        } else {
            let call = calls::CheckInstance { spec: spec.clone(), install: false, force_variant: op.force_variant };
            ctx.call(node, call).await?;
        }
    }
    deferred::warn(ctx, &instance).await?;
    Ok(instance)
}

fn checked_os(state: &State, op: &InstanceCreate) -> Result<String, Failure> {
    if op.os_type.is_none() && installs(op) {
        return Err(wrong_input("No guest OS or OS image specified; use --image, --cdrom, --os-type or --no-install"));
    }
    let os = op.os_type.clone().unwrap_or_default();
    // An imported instance may keep a blacklisted OS.
    if op.mode == CreateMode::Create && state.os_settings(&os).any(|settings| settings.blacklisted) {
        let text =
            format!("OS '{os}' is blacklisted for new instances; allow it with 'cardume os modify --blacklisted=no'");
        return Err(wrong_state(text).at("os_type"));
    }
    Ok(os)
}

/// Returns the pool of each requested disk, before the nodes are known.
pub fn requested_pools(state: &State, op: &InstanceCreate, template: DiskTemplate) -> Result<Vec<PoolId>, Failure> {
    op.disks.iter().map(|disk| pools::requested(state, template, &[], disk)).collect()
}

/// Returns the request with the sizes of adopted volumes filled in.
async fn with_adopted_sizes(
    ctx: &Context,
    state: &State,
    op: &InstanceCreate,
    template: DiskTemplate,
    node: NodeId,
) -> Result<InstanceCreate, Halt> {
    let mut op = op.clone();
    if op.disks.iter().any(|disk| disk.adopt.is_some() || disk.vg.is_some())
        && !template.is_stored_in(StorageKind::Volumes)
    {
        return Err(wrong_input(format!("'vg' and 'adopt' are for disks of the template plain, not {template}")).into());
    }
    for disk in &mut op.disks {
        let Some(name) = disk.adopt.clone() else { continue };
        let Some(group) = disk.vg.clone().or_else(|| mirrors::volume_group(state, template, PoolId::DEFAULT)) else {
            continue;
        };
        disk.size = ctx.call(node, calls::MeasureVolume { volumes: format!("/dev/{group}"), name }).await?;
    }
    Ok(op)
}

/// Fails if a template is not enabled or its storage is not configured.
pub fn check_template(state: &State, template: DiskTemplate) -> Result<(), Failure> {
    let enabled = state.cluster.as_ref().map_or(&[][..], |cluster| &cluster.disk_templates);
    let has_shared_dir = state.cluster.as_ref().is_some_and(|cluster| !cluster.shared_file_storage_dir.is_empty());
    if enabled.contains(&template) && template.is_stored_in(StorageKind::SharedFiles) && !has_shared_dir {
        return Err(wrong_state(
            "The cluster has no shared storage directory; set one with 'cardume cluster modify --shared-file-storage-dir'",
        ));
    }
    if enabled.contains(&template)
        && template.is_stored_in(StorageKind::Volumes)
        && mirrors::volume_group(state, template, PoolId::DEFAULT).is_none()
        && state.pools.values().all(|pool| pool.volume_group().is_none())
    {
        return Err(wrong_state(
            "The cluster has no volume group; set one that exists on every node with 'cardume cluster modify \
             --vg-name=NAME'",
        ));
    }
    if enabled.contains(&template) {
        return Ok(());
    }
    let names: Vec<&str> = enabled.iter().map(|template| template.name()).collect();
    Err(Failure {
        code: None,
        ..wrong_input(format!(
            "Disk template '{template}' is not enabled in cluster. Enabled disk templates are: {}",
            names.join(",")
        ))
    })
}

/// Checks that an instance name is an RFC 1123 host name. The name becomes part of paths.
pub fn check_name(name: &str) -> Result<(), Failure> {
    let label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if name.len() <= 253 && name.split('.').all(label) {
        return Ok(());
    }
    Err(wrong_input(format!(
        "Invalid instance name '{name}': it has to be a host name of letters, digits, '-' and '.'"
    ))
    .because(ErrorReason::InvalidName))
}

/// Fails if the name does not resolve or, with `ip_check`, if its address is in use.
pub async fn check_address(ctx: &Context, name: &str, ip_check: bool) -> Result<(), Halt> {
    let resolved = ctx.resolve(name).await;
    let address = resolved.reword(|why| format!("{why}. Add it to DNS or /etc/hosts, or use --no-name-check"))?;
    if ip_check && ctx.world().answers(address, protocol::wire::NODE_PORT).await {
        let text = format!("IP {address} of instance {name} already in use");
        return Err(Failure::refused(ErrorCode::ResourceNotUnique, text).into());
    }
    Ok(())
}

/// Resolves the primary and secondary nodes that the request names.
pub fn named_nodes(
    state: &State,
    name: &str,
    op: &InstanceCreate,
    template: DiskTemplate,
) -> Result<(NodeId, Vec<NodeId>), Failure> {
    let primary = mirrors::usable_node(state, name, "primary").at("pnode")?;
    if template.is_mirrored() {
        return Ok((primary, vec![mirrors::secondary_node(state, op.snode.as_deref(), primary).at("snode")?]));
    }
    if let Some(secondary) = &op.snode {
        find_node(state, secondary).at("snode")?;
        return Err(wrong_input(format!(
            "Disk template '{template}' is not mirrored, so it takes no secondary node ('{secondary}')"
        ))
        .at("snode"));
    }
    Ok((primary, Vec::new()))
}

/// Chooses the primary and secondary nodes automatically. With `expects_starts`, stopped instances weigh as if they ran.
pub async fn allocate_nodes(
    ctx: &Context,
    state: &State,
    op: &InstanceCreate,
    (template, beparams, nics): (DiskTemplate, &Params, &[Nic]),
    needs: &[placement::Need],
    expects_starts: bool,
) -> Result<(NodeId, Vec<NodeId>), Halt> {
    if adopts(op) {
        return Err(wrong_input("To adopt a volume, name the node that holds it with '-n NODE'").into());
    }
    if op.snode.is_some() {
        return Err(wrong_input("A secondary node needs a primary one; name both, or neither").at("pnode").into());
    }
    let disks_mib = op.disks.iter().map(|disk| disk.size).collect();
    let need = Need {
        instance: Newcomer {
            size: state.size(beparams, disks_mib, nics.len(), template),
            pools: requested_pools(state, op, template)?,
            tags: op.tags.clone(),
            needs: needs.to_vec(),
        },
        networks: nics.iter().filter_map(|nic| nic.network).collect(),
        ignore_ipolicy: op.ignore_ipolicy,
    };
    let group = op.group_name.as_deref().map(|name| group::find_group(state, name)).transpose()?;
    let group = group.map(|group| BTreeSet::from([group]));
    let mut answers = place::survey(ctx, state, needs).await?;
    if template.is_in_ceph() {
        let has_pools = |facts: &protocol::agent::Facts| {
            need.instance.pools.iter().all(|pool| facts.pools.get(pool).is_none_or(Result::is_ok))
        };
        answers.retain(|(node, facts)| state.ceph.is_open(*node) && has_pools(facts));
        if answers.is_empty() {
            return Err(wrong_state("No server can use that Ceph pool now; see 'cardume status'").into());
        }
    }
    let nodes = {
        let (mut reservations, now) = ctx.reservations();
        let choose = |all: bool, absent: &[NodeId]| {
            let able = answers.iter().filter(|(_, facts)| all || facts.inventory.iter().all(|it| it.unmet.is_empty()));
            let mut allocator = place::allocator(&now, able, &reservations).with_absent_secondaries(absent);
            if expects_starts {
                allocator.expect_starts();
            }
            place::choose(state, &mut allocator, &need, group.as_ref())
        };
        // A node that meets all requirements wins even in a last-resort group. If there is none, choose among all; its
        // check will report what is missing.
        let best = |absent: &[NodeId]| choose(false, absent).or_else(|_| choose(true, absent));
        // Two copies now are better than a second one later.
        let present = Vec::from_iter(answers.iter().map(|(node, _)| *node));
        let nodes = best(&[]).or_else(|_| best(&deferred::candidates(state, &present, &need.instance.pools)))?;
        let mut new = need.instance;
        if !op.start {
            new.size.memory_mib = 0;
        }
        let mut reservation = ctx.reservation(&op.instance_name, nodes[0], new.size.memory_mib);
        reservation.newcomer = Some((new, nodes.clone()));
        reservations.add(reservation);
        nodes
    };
    let names: Vec<String> = nodes.iter().map(|node| state.node_name(*node)).collect();
    ctx.log(format!(" - INFO: Selected nodes for instance {}: {}", op.instance_name, names.join(", "))).await?;
    Ok((nodes[0], nodes[1..].to_vec()))
}

/// Returns the requested disk template, or else the cluster's default.
pub fn template(state: &State, op: &InstanceCreate) -> DiskTemplate {
    let default = state.cluster.as_ref().and_then(|cluster| cluster.disk_templates.first().copied());
    op.disk_template.or(default).unwrap_or(DiskTemplate::File)
}

fn check_disks(op: &InstanceCreate, template: DiskTemplate) -> Result<(), Failure> {
    let why = match (template.has_disks(), op.disks.len()) {
        (false, 1..) => "Instance is diskless, but disks were given".to_owned(),
        (true, 0) => "No disk information specified".to_owned(),
        (_, count) if count > MAX_DISKS => {
            format!("Too many disks ({count}): an instance can have at most {MAX_DISKS}")
        }
        // An adopted volume is measured later.
        _ => match op.disks.iter().position(|disk| disk.size == 0 && disk.adopt.is_none()) {
            Some(index) => return Err(empty_disk(index)),
            None => return Ok(()),
        },
    };
    Err(wrong_input(why).at("disks"))
}

fn empty_disk(index: usize) -> Failure {
    wrong_input(format!("Invalid size of disk {index}: the minimum is 1 MiB")).at(format!("disks/{index}/size"))
}

fn plan_disks(
    ctx: &Context,
    state: &State,
    op: &InstanceCreate,
    template: DiskTemplate,
    primary: NodeId,
    secondaries: &[NodeId],
) -> Result<Vec<Disk>, Failure> {
    let nodes: Vec<NodeId> = std::iter::once(primary).chain(secondaries.iter().copied()).collect();
    let plan = |(index, disk): (usize, &DiskRequest)| match disk.size {
        0 => Err(empty_disk(index)),
        _ => new_disk(ctx, state, template, &nodes, disk),
    };
    op.disks.iter().enumerate().map(plan).collect()
}

/// Builds a new disk on these nodes. Call it inside a step.
pub fn new_disk(
    ctx: &Context,
    state: &State,
    template: DiskTemplate,
    nodes: &[NodeId],
    request: &DiskRequest,
) -> Result<Disk, Failure> {
    let pool = pools::requested(state, template, nodes, request)?;
    let disk = new_disk_in(ctx, state, template, nodes, request, pool);
    Ok(Disk { identity: disk.identity.changed(&request.identity, disk.id).map_err(wrong_input)?, ..disk })
}

/// Like [`new_disk`], in a pool that is known to suit.
pub fn new_disk_in(
    ctx: &Context,
    state: &State,
    template: DiskTemplate,
    nodes: &[NodeId],
    request: &DiskRequest,
    pool: PoolId,
) -> Disk {
    Disk {
        id: DiskId(ctx.new_uuid()),
        name: devices::given_name(request.name.as_deref()),
        size_mib: request.size,
        access: request.mode,
        ctime: ctx.now(),
        mirror: (template.is_mirrored()).then(|| mirrors::new_mirror(ctx, state, nodes)),
        volume_group: request.vg.clone().or_else(|| mirrors::volume_group(state, template, pool)),
        pool,
        role: None,
        identity: Default::default(),
    }
}

/// Validates the memory bounds and the vCPU count.
pub fn check_memory_bounds(filled: &Params) -> Result<(), Failure> {
    let value = |name: &str| filled.get(name).and_then(ParamValue::as_int).unwrap_or(0);
    let (least, most) = (value("minmem"), value("maxmem"));
    if least > most {
        return Err(wrong_input(format!("minmem ({least} MiB) is more than maxmem ({most} MiB)")).at("beparams/memory"));
    }
    if least < 1 {
        return Err(wrong_input("An instance needs at least 1 MiB of memory").at("beparams/memory"));
    }
    if value("vcpus") < 1 {
        return Err(wrong_input("An instance needs at least one virtual CPU").at("beparams/vcpus"));
    }
    Ok(())
}

/// Warns if a real guest has so little memory that GiB were probably meant.
pub async fn warn_of_tiny_memory(ctx: &Context, state: &State, instance: &Instance) -> Result<(), Halt> {
    let mib = state.beparam(&instance.beparams, "maxmem").as_ref().and_then(ParamValue::as_int).unwrap_or(0);
    if !capabilities::hypervisor(&instance.hypervisor).runs_guest || mib >= MIN_PLAUSIBLE_MEMORY_MIB {
        return Ok(());
    }
    let name = &instance.name;
    ctx.warn(format!(
        "Instance '{name}' gets only {mib} MiB of memory, because a number without a unit is in MiB. For {mib} GiB, \
         run 'cardume instance modify -B memory={mib}g {name}'"
    ))
    .await
}

/// Warns if a real guest from an image gets a default memory size with which it is unlikely to boot.
async fn warn_of_default_memory(
    ctx: &Context,
    state: &State,
    op: &InstanceCreate,
    instance: &Instance,
) -> Result<(), Halt> {
    let (name, mib) = (&instance.name, state.memory_mib(instance));
    let is_chosen = instance.beparams.contains_key("maxmem");
    if is_chosen
        || mib >= MIN_IMAGE_MEMORY_MIB
        || !capabilities::hypervisor(&instance.hypervisor).runs_guest
        || op.images().is_empty()
    {
        return Ok(());
    }
    ctx.warn(format!(
        "Instance '{name}' gets the cluster's default of {mib} MiB of memory, with which most images don't boot. For \
         more, run 'cardume instance modify -B memory=2g {name}' and reboot it"
    ))
    .await
}

/// Fails if a node lacks space for the instance or could not run it. Returns the nodes' reports.
pub async fn check_nodes(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    start: bool,
) -> Result<BTreeMap<NodeId, Host>, Halt> {
    let mut hosts = BTreeMap::new();
    let needed = pools::sizes(&instance.disks);
    let mut demand = Demand { in_sync: false, ..Demand::new(state, instance, Purpose::Start) };
    let memory_mib = demand.memory_mib;
    for node in deferred::nodes_with_storage(instance) {
        let facts = fit::survey_own(ctx, state, node, &demand.needs).await?;
        demand.memory_mib = if start && node == instance.primary { memory_mib } else { 0 };
        let losses = fit::admit(ctx, &demand, node, &facts, Role::Creation)?;
        fit::warn_of(ctx, instance, node, &losses).await?;
        pools::check_disk_space(state, node, &facts, instance.disk_template, &needed)?;
        hosts.insert(node, facts.host());
    }
    Ok(hosts)
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        /// Names become parts of paths, of QEMU's options and of `xl`'s configuration.
        #[test]
        fn accepted_names_have_no_special_characters(name in "[a-b0-1./, \"\n=*-]{0,6}|\\PC{0,300}") {
            if super::check_name(&name).is_ok() {
                assert!(!name.is_empty() && name.len() < 255 && !name.starts_with(['-', '.']) && !name.contains(".."));
                assert!(name.is_ascii() && !name.contains(['/', ',', ' ', '"', '\n', '=', '*', '?']));
            }
        }
    }

    use super::*;

    #[test]
    fn a_name_has_to_be_a_host_name() {
        for good in ["vm1", "vm1.example.com", "a-b", "1a"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        assert!(check_name(model::drill::CANARY_NAME).is_err());
        let long = "a".repeat(64);
        for bad in ["", ".", "..", "vm 1", "vm/1", "../x", "VM1", "-a", "a-", "a..b", "a\n", "é", long.as_str()] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }
}
