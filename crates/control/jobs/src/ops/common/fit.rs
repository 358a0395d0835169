//! [`placement::check`] for jobs: queries the node, reserves the memory and formats the error.

use std::collections::BTreeSet;
use std::time::Duration;

use model::params::HvParams;
use model::{ErrorReason, Instance, NodeId, ParamValue, Params, State, capabilities, hv_key};
use placement::{Demand, Host, Loss, Need, Obstacle, Purpose, Stale, Target};
use protocol::agent::{Facts, calls, unmet};
use protocol::{ErrorCode, Failure};

use super::unlike::VENDOR_ADVICE;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::wrong_state;

/// Timeout for a node's check of an instance's requirements.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(30);

/// How a refusal names the node.
#[derive(Clone, Copy)]
pub enum Role {
    /// A node of an instance that is being created.
    Creation,
    /// The instance's own node.
    Own,
    /// The node that it is to move to.
    Target,
    /// The node of its standby VM.
    Backup,
}

/// Returns a node's resources and which of `needs` it does not meet.
pub async fn survey(ctx: &Context, state: &State, node: NodeId, needs: &[Need]) -> Result<Facts, Halt> {
    Ok(*ctx
        .call(node, calls::Facts::new(state).with_survey(needs.to_vec(), false))
        .timeout(SURVEY_TIMEOUT)
        .retry_briefly()
        .await?)
}

/// Like [`survey`], with a longer retry period, for a node that the job requires.
pub async fn survey_own(ctx: &Context, state: &State, node: NodeId, needs: &[Need]) -> Result<Facts, Halt> {
    Ok(*ctx.call(node, calls::Facts::new(state).with_survey(needs.to_vec(), false)).await?)
}

/// Fails if the instance cannot run on the node. Otherwise reserves its memory there until the opcode ends.
pub fn admit(
    ctx: &Context,
    demand: &Demand<'_>,
    node: NodeId,
    facts: &Facts,
    role: Role,
) -> Result<Vec<Loss>, Failure> {
    let (mut reservations, state) = ctx.reservations();
    let (name, mut host) = (&demand.instance.name, facts.host());
    host.memory.reserved = reservations.on(node);
    let losses = placement::check(&state, demand, &Target::new(&state, node, Some(&host), Some(name)))
        .map_err(|obstacle| refusal(&state, demand.instance, node, &host, &obstacle, role))?;
    if demand.memory_mib > 0 {
        reservations.add(ctx.reservation(name, node, demand.memory_mib));
    }
    Ok(losses)
}

/// Checks that the instance can start on its primary node, with the one-time `hvparams` and `beparams`. A running guest
/// passes unless it is to be restarted. Whether the node has current data is checked when the run is committed.
pub async fn check_start(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    (hvparams, beparams): (&Params, &Params),
    restart: bool,
) -> Result<(), Halt> {
    let mut once = instance.clone();
    once.hvparams.extend(hvparams.clone());
    once.beparams.extend(beparams.clone());
    let mut demand = Demand { in_sync: false, ..Demand::new(state, &once, Purpose::Start) };
    let surveyed = survey_own(ctx, state, once.primary, &demand.needs).await;
    let mut facts = surveyed.reword(|why| with_failover_advice(&ctx.state(), instance, why))?;
    match facts.instances.iter().find(|live| Some(live.run) == instance.run) {
        Some(_) if !restart => return Ok(()),
        Some(live) if demand.memory_mib <= live.memory_mib => demand.memory_mib = 0,
        Some(live) => facts.memory_free_mib += live.memory_mib,
        None => {}
    }
    let losses = admit(ctx, &demand, once.primary, &facts, Role::Own)?;
    warn_of(ctx, instance, once.primary, &losses).await
}

/// Advises a failover if the instance's primary node is dead and another node can use its disks.
fn with_failover_advice(state: &State, instance: &Instance, why: &str) -> String {
    let can_move = !instance.secondaries.is_empty() || instance.disk_template.runs_on_any_node();
    if can_move && state.live(instance.primary).is_none() {
        format!("{why}. Move the instance with 'cardume instance failover {}', then start it", instance.name)
    } else {
        why.to_owned()
    }
}

/// Warns of how an instance's CPU will differ on a node.
pub async fn warn_of(ctx: &Context, instance: &Instance, node: NodeId, losses: &[Loss]) -> Result<(), Halt> {
    let (name, node) = (&instance.name, ctx.state().node_name(node));
    for loss in losses {
        let text = match loss {
            Loss::CpuFeatures(_) => format!("On node '{node}' instance '{name}' runs without {loss}"),
            Loss::CpuVendor(change) => format!("Instance '{name}' is migrated, although {change}; {VENDOR_ADVICE}"),
            // Reported at the start, which knows better.
            Loss::Cdrom(_) | Loss::Usb(_) | Loss::VncPort(_) => continue,
        };
        ctx.warn(text).await?;
    }
    Ok(())
}

/// Pins a new QEMU guest to the best CPU model and the newest machine type common to its nodes, unless they are set
/// explicitly. For an instance that can run anywhere, these are the reachable nodes of its group.
pub async fn pin(ctx: &Context, state: &State, instance: &mut Instance) -> Result<(), Halt> {
    pin_baseline(ctx, state, instance).await?;
    let hv = HvParams::decode(&state.hvparams_of(instance, &instance.hvparams));
    let machine = hv.machine_type();
    if hv.is_q35() || machine.as_ref().is_some_and(|it| it.contains("q35")) {
        instance.hvparams.insert(hv_key!(chipset).to_owned(), ParamValue::Text("q35".into()));
    }
    // The baseline is a version of `pc`. Store the name under which the guest runs.
    if let (Some(own), Some(machine)) = (instance.hvparams.get_mut(hv_key!(machine_version)), machine) {
        *own = ParamValue::Text(machine);
    }
    Ok(())
}

async fn pin_baseline(ctx: &Context, state: &State, instance: &mut Instance) -> Result<(), Halt> {
    let filled = state.hvparams_of(instance, &instance.hvparams);
    let is_open = |name: &str| {
        !instance.hvparams.contains_key(name) && filled.get(name).and_then(ParamValue::as_text) == Some("")
    };
    let open: Vec<&str> =
        [hv_key!(cpu_type), hv_key!(machine_version)].into_iter().filter(|name| is_open(name)).collect();
    if !capabilities::hypervisor(&instance.hypervisor).cpu_models || open.is_empty() {
        return Ok(());
    }
    let own = super::deferred::nodes_with_storage(instance);
    let mut nodes: BTreeSet<NodeId> = own.iter().copied().collect();
    if instance.disk_template.runs_on_any_node() {
        let group = state.group_of(instance.primary);
        let able =
            state.nodes.iter().filter(|(_, it)| it.vm_capable && !it.offline && !it.dead && Some(it.group) == group);
        nodes.extend(able.map(|(id, _)| *id));
    }
    let needs = [Need::CpuType(String::new())];
    let answers = futures::future::join_all(nodes.iter().map(|node| survey(ctx, state, *node, &needs))).await;
    let mut offers = Vec::new();
    for (node, answer) in nodes.into_iter().zip(answers) {
        let offer = match answer {
            Err(Halt::Failed(_)) if !own.contains(&node) => None,
            answer => answer?.inventory.and_then(|inventory| inventory.qemu),
        };
        offers.push((node, offer));
    }
    // A node that is away counts with its last report, if this master has one.
    for node in instance.deferred_nodes() {
        offers.push((node, ctx.world().hosts().remove(&node).and_then(|host| host.inventory?.qemu)));
    }
    let (cpu_type, machine) = placement::baseline(&offers.iter().filter_map(|(_, it)| it.as_ref()).collect::<Vec<_>>());
    for (name, value) in [(hv_key!(cpu_type), cpu_type), (hv_key!(machine_version), machine)] {
        if let Some(value) = value.filter(|_| open.contains(&name)) {
            instance.hvparams.insert(name.to_owned(), ParamValue::Text(value));
        }
    }
    for (node, _) in offers.iter().filter(|(_, offer)| offer.is_none()) {
        let node = state.node_name(*node);
        ctx.warn(format!("Node '{node}' has not reported its CPU models and machine types; they were not considered"))
            .await?;
    }
    Ok(())
}

pub fn refusal(
    state: &State,
    instance: &Instance,
    id: NodeId,
    host: &Host,
    obstacle: &Obstacle,
    role: Role,
) -> Failure {
    let (name, node) = (&instance.name, state.node_name(id));
    let why = match (obstacle, role) {
        (Obstacle::Replica(index, why), _) => return stale(state, instance, id, *index, *why),
        (Obstacle::Memory { needed_mib, free_mib }, _) => {
            let place = match role {
                Role::Creation => format!("node {node} for creating"),
                Role::Own => format!("node {node} for starting"),
                Role::Backup => format!("backup node {node} for the standby VM of"),
                Role::Target => format!("target node {node} for"),
            };
            let mut text = format!(
                "Not enough memory on {place} instance {name}: needed {needed_mib} MiB, available {free_mib} MiB"
            );
            if let Some(percent) =
                placement::memory_percent(state, id).filter(|_| *needed_mib <= host.memory.available_mib)
            {
                let promised = placement::promised_mib(state, id, &host.memory, Some(name));
                text += &format!(
                    ". {promised} MiB are promised to other instances, and the node's memory_percent is {percent}; stop or \
                     move one, or overcommit with 'cardume node modify --node-parameters memory_percent=N {node}'"
                );
            }
            return Failure::refused(ErrorCode::InsufficientResources, text).because(ErrorReason::NotEnoughMemory);
        }
        (Obstacle::Unmet(need, why), Role::Creation) => return unmet(&node, need, why),
        (Obstacle::CpuFeatures(_) | Obstacle::Accelerator(_), Role::Target) => format!(
            "{obstacle}. It stays where it is; 'cardume instance failover {name}' reboots it there, if its cpu_type allows that"
        ),
        (Obstacle::CpuVendor(_) | Obstacle::Usb(_), _) => {
            return Failure::refused(
                ErrorCode::EnvironmentError,
                format!(
                    "Instance '{name}' can't migrate to node '{node}': {obstacle}. It stays where it is; 'cardume instance \
                 failover {name}' reboots it there"
                ),
            );
        }
        _ => obstacle.to_string(),
    };
    let role = if matches!(role, Role::Target) { "target node" } else { "node" };
    Failure::refused(ErrorCode::EnvironmentError, format!("Instance '{name}' can't run on {role} '{node}': {why}"))
}

/// Returns the error for a target whose replica may lack acknowledged writes.
pub fn stale(state: &State, instance: &Instance, to: NodeId, index: usize, why: Stale) -> Failure {
    let (name, node) = (&instance.name, state.node_name(to));
    wrong_state(match why {
        Stale::Unverified => format!(
            "Disk {index} of instance '{name}' is unverified after a forced recovery of the cluster: it is not known \
             which replica holds the newest writes. To continue with the available data, run 'cardume instance failover \
             --ignore-consistency {name}'"
        ),
        Stale::Behind(last) => format!(
            "Node '{}' restarted while running instance '{name}', and may have writes to disk {index} that target node \
             '{node}' lacks. Run 'cardume instance startup {name}' to resynchronize the replicas",
            state.node_name(last)
        ),
        Stale::Outdated if instance.deferred_nodes().contains(&to) => format!(
            "Target node '{node}' has no complete copy of instance '{name}' yet, because it was away when a disk was \
             created. Nothing was changed; 'cardume status' says when the copy is made"
        ),
        Stale::Outdated => format!(
            "Disk {index} of instance '{name}' is degraded: its replica on target node '{node}' is not in sync. Wait for its resync, which 'cardume disk status' shows, and try again"
        ),
    })
}
