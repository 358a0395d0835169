//! Checks where instances could not be started or migrated to, and which nodes use emulation or have overcommitted
//! memory.

use std::collections::{BTreeMap, BTreeSet};

use model::{AdminState, Instance, NodeId, Provision, State, capabilities};
use placement::{Demand, Host, Loss, Need, Obstacle, Purpose, Target};
use protocol::agent::{Defect, Facts, Problem, calls};

use super::report::{Report, VERIFY_RPC_TIMEOUT, gather};
use crate::CallError;
use crate::context::Halt;
use crate::ops::common::unlike::VENDOR_ADVICE;
use crate::ops::nodes_of;

type Hosts = BTreeMap<NodeId, Host>;

/// Queries the nodes for their instances' requirements, both as configured and as running.
pub(super) async fn hosts(
    report: &Report<'_>,
    state: &State,
    facts: &BTreeMap<NodeId, Result<Facts, CallError>>,
) -> Hosts {
    let answered = facts.iter().filter(|(id, _)| state.nodes[id].vm_capable);
    let mut hosts: Hosts = answered.filter_map(|(id, facts)| Some((*id, facts.as_ref().ok()?.host()))).collect();
    let running = hosts.values().flat_map(|host| &host.inventory).flat_map(|it| it.running.values().flatten().cloned());
    let configured = state.instances.values().flat_map(|instance| placement::needs_of(state, instance));
    let needs: Vec<Need> = running.chain(configured).collect::<BTreeSet<_>>().into_iter().collect();
    let able: Vec<NodeId> = hosts.iter().filter(|(_, host)| host.inventory.is_some()).map(|(id, _)| *id).collect();
    let call = calls::Facts::new(state).without_volumes().with_survey(needs, true);
    for (id, answer) in gather(&able, |id| report.ask(id, call.clone(), VERIFY_RPC_TIMEOUT)).await {
        if let Ok(facts) = answer {
            hosts.insert(id, facts.host());
        }
    }
    hosts
}

/// Warns of nodes that emulate, and of nodes that have promised more memory than their setting allows or, without one, than they
/// have.
pub(super) async fn nodes(
    report: &mut Report<'_>,
    state: &State,
    facts: &BTreeMap<NodeId, Result<Facts, CallError>>,
    hosts: &Hosts,
) -> Result<(), Halt> {
    let can_emulate = state
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.hypervisors.iter().any(|name| capabilities::hypervisor(name).can_emulate));
    for (id, host) in hosts {
        let name = state.node_name(*id);
        if let Some(why) = facts[id].as_ref().ok().and_then(Facts::why_emulated).filter(|_| can_emulate) {
            let text = format!("it has no usable KVM and emulates its guests, which is many times slower: {why}");
            report.warning("ENODEKVM", "node", &name, text).await?;
        }
        let promised = placement::promised_mib(state, *id, &host.memory, None);
        let percent = placement::memory_percent(state, *id).unwrap_or(100);
        if let Some(has) = host.memory.for_guests_mib.filter(|has| promised > has.saturating_mul(percent) / 100) {
            let text = format!(
                "{promised} MiB of memory are promised to its instances, and it has {has} MiB for them; move or stop one, or \
                 state the overcommitment with the node parameter memory_percent"
            );
            report.warning("ENODEMEMORY", "node", &name, text).await?;
        }
    }
    Ok(())
}

/// Reports nodes on which an instance could not start, or to which a running one could not migrate. `reported` holds
/// the nodes' own findings. Memory and replicas are checked elsewhere.
pub(super) async fn instances(
    report: &mut Report<'_>,
    state: &State,
    hosts: &Hosts,
    reported: &BTreeMap<NodeId, Result<Vec<Problem>, CallError>>,
) -> Result<(), Halt> {
    for instance in state.instances.values().filter(|it| it.provision == Provision::Ready) {
        let (name, own) = (&instance.name, nodes_of(instance));
        let start = Demand { memory_mib: 0, in_sync: false, ..Demand::new(state, instance, Purpose::Start) };
        // An instance without local disks may be taken over by any node, if it is protected.
        let is_anywhere = instance.disk_template.runs_on_any_node()
            && hosts.contains_key(&instance.primary)
            && is_protected(state, instance);
        let targets = hosts.iter().filter(|(id, _)| is_anywhere || own.contains(id));
        let targets: Vec<Target<'_>> = targets
            .map(|(id, host)| Target { node: *id, inventory: host.inventory.as_ref(), free_mib: None })
            .collect();
        let takeover = Demand { purpose: Purpose::Takeover, ..start.clone() };
        let mut others = targets.iter().filter(|target| target.node != instance.primary);
        let is_stranded = is_anywhere && others.all(|it| placement::check(state, &takeover, it).is_err());
        let migration = migration_demand(hosts, &start);
        for target in &targets {
            let node = state.node_name(target.node);
            let unstartable = format!("instance {name} could not be started");
            let mut found = reported.get(&target.node).into_iter().flatten().flatten();
            let is_reported = found.any(|problem| problem.is(&Defect::Unstartable(name.clone())));
            let (obstacle, what, is_error) = match placement::check(state, &start, target) {
                Err(_) if is_reported => continue,
                Err(obstacle) => (obstacle, unstartable, own.contains(&target.node) || is_stranded),
                Ok(losses) => {
                    for loss in losses {
                        // A device is expected to be plugged into one node only.
                        if matches!(loss, Loss::Usb(_)) && target.node != instance.primary {
                            continue;
                        }
                        let text = format!("instance {name} would be started without {loss}");
                        report.warning("ENODEHV", "node", &node, text).await?;
                    }
                    let moved = migration.as_ref().filter(|_| target.node != instance.primary);
                    let obstacle = match moved.map(|demand| placement::check(state, demand, target)) {
                        // The instance's parameters ask for that.
                        None | Some(Err(Obstacle::Usb(_) | Obstacle::CpuVendor(_))) => continue,
                        Some(Err(obstacle)) => obstacle,
                        Some(Ok(losses)) => {
                            warn_of_vendor(report, name, &node, &losses).await?;
                            continue;
                        }
                    };
                    // Different CPUs and QEMU versions are not a node's fault, and a takeover would still work.
                    let is_lost = matches!(&obstacle, Obstacle::Unmet(need, _) if !matches!(need, Need::Machine(_) | Need::CpuType(_)));
                    (
                        obstacle,
                        format!("instance {name} could not be migrated here as it runs"),
                        is_lost && !is_anywhere,
                    )
                }
            };
            let lacks_link = matches!(obstacle, Obstacle::Unmet(Need::Bridge { .. }, _) | Obstacle::Network(_));
            let code = if lacks_link { "ENODENET" } else { "ENODEHV" };
            let text = format!("{what}: {obstacle}");
            report.problem(&Problem { warning: !is_error, ..Problem::error(code, "node", &node, text) }).await?;
        }
    }
    Ok(())
}

async fn warn_of_vendor(report: &mut Report<'_>, instance: &str, node: &str, losses: &[Loss]) -> Result<(), Halt> {
    for loss in losses {
        if let Loss::CpuVendor(change) = loss {
            let text = format!("instance {instance} can be migrated here, but {change}; {VENDOR_ADVICE}");
            report.warning("ENODEHV", "node", node, text).await?;
        }
    }
    Ok(())
}

/// Whether another node would be given the instance if its own died.
fn is_protected(state: &State, instance: &Instance) -> bool {
    let is_fenced = state.nodes.get(&instance.primary).is_some_and(|it| it.fence.is_some() || it.watchdog_s.is_some());
    instance.want == AdminState::Up && (is_fenced || state.why_unprotected(instance).is_none())
}

/// Returns the requirements of migrating the instance, if it is running under QEMU.
fn migration_demand<'a>(hosts: &'a Hosts, start: &Demand<'a>) -> Option<Demand<'a>> {
    let from = hosts.get(&start.instance.primary)?;
    let needs = from.inventory.as_ref()?.running.get(&start.instance.run?)?.clone();
    Some(Demand { purpose: Purpose::Migration(from), needs, ..start.clone() })
}
