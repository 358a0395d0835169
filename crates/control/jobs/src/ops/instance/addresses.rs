//! Keeps a NIC or the master from getting an IPv4 address that the cluster or another machine has. The state machine
//! rejects those of services by itself, and for a NIC those of other NICs.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use model::network::{Network, POOL};
use model::params::untagged_lan;
use model::{Instance, Level, NetworkId, Nic, NodeId, Params, State};
use protocol::agent::{AddressHolders, calls};
use protocol::{ErrorCode, Failure};

use crate::CallError;
use crate::context::{Context, Halt};

/// The addresses of a pool that are probed together.
const BATCH_SIZE: usize = 16;
/// The most that are probed in all.
const MAX_PROBED: usize = 1024;
/// The free addresses to find. Concurrent jobs take the first ones.
const SPARE_ADDRESSES: usize = 8;

/// A bridge, and a VLAN on it.
type Lan = (String, Option<u16>);

/// Checks the NICs whose address or LAN differs from `before`. Pools skip the addresses that are in use. A named one is
/// refused only if `may_refuse`, which no restore or promotion sets.
pub async fn check(
    ctx: &Context,
    state: &State,
    instance: &mut Instance,
    before: &[Nic],
    may_refuse: bool,
) -> Result<(), Halt> {
    if state.level < Level::NETWORK_PROBES {
        return Ok(());
    }
    for index in 0..instance.nics.len() {
        let nic = &instance.nics[index];
        let network = nic.network.and_then(|id| Some((id, state.networks.get(&id)?)));
        // Anti-spoofing keeps every address of a private network with its NIC.
        if network.is_some_and(|(_, network)| network.is_private()) {
            continue;
        }
        let lan_of = |nic: &Nic| untagged_lan(&state.nicparams_of(instance, nic));
        let lan = lan_of(nic);
        let is_unchanged = |old: &Nic| old.uuid == nic.uuid && old.ip == nic.ip && lan_of(old) == lan;
        if let Some((id, _)) = network.filter(|_| nic.ip.as_deref() == Some(POOL)) {
            let skipped = used_in_pool(ctx, state, instance, id, lan.as_ref(), may_refuse).await?;
            instance.nics[index].skipped = skipped;
        } else if let Some(address) = nic.ipv4()
            && may_refuse
            && !before.iter().any(is_unchanged)
            && let Some(holder) = holder(ctx, state, instance, before, address, lan.as_ref()).await?
        {
            let text = format!(
                "IP address {address} is in use by {holder}. Nothing was changed; choose another address, or add \
                 --no-ip-check"
            );
            // The request to modify lists changes, so the NIC's index does not apply there.
            let is_new = !state.instances.contains_key(&instance.id);
            let parameter = if is_new { format!("nics/{index}/ip") } else { "nics".to_owned() };
            return Err(Failure::refused(ErrorCode::ResourceNotUnique, text).at(parameter).into());
        }
    }
    Ok(())
}

/// Names what else has an address.
async fn holder(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    before: &[Nic],
    address: Ipv4Addr,
    lan: Option<&Lan>,
) -> Result<Option<String>, Halt> {
    if let Some(holder) = state.cluster_addresses().remove(&address) {
        return Ok(Some(holder));
    }
    let Some(lan) = lan.filter(|_| !state.is_floating(instance, address)) else { return Ok(None) };
    let is_on_lan = |params: &Params| untagged_lan(&state.filled_nicparams(params)).as_ref() == Some(lan);
    let is_its_gateway =
        |network: &&Network| network.settings.gateway == Some(address) && network.groups.values().any(is_on_lan);
    if let Some(network) = state.networks.values().find(is_its_gateway) {
        return Ok(Some(format!("the gateway of network '{}'", network.name)));
    }
    let macs = probe(ctx, state, instance.primary, lan, vec![address]).await?.remove(&address).unwrap_or_default();
    // The guest may already use the address that is now recorded.
    let other = macs.into_iter().find(|mac| before.iter().all(|nic| nic.mac != *mac));
    Ok(other.map(|mac| describe(state, &mac, lan)))
}

/// Refuses a new master IP that an instance, a gateway or another machine has.
pub async fn check_master_ip(ctx: &Context, state: &State, address: Ipv4Addr) -> Result<(), Halt> {
    let (Some(cluster), Some(term), true) = (&state.cluster, state.master_term, state.level >= Level::NETWORK_PROBES)
    else {
        return Ok(());
    };
    let instance = state.instances.values().find(|it| it.nics.iter().any(|nic| nic.ipv4() == Some(address)));
    let network = state.networks.values().find(|it| it.settings.gateway == Some(address));
    let holder = match (instance, network) {
        (Some(instance), _) => format!("instance '{}'", instance.name),
        (None, Some(network)) => format!("the gateway of network '{}'", network.name),
        (None, None) => {
            let lan = (cluster.netdev.clone(), None);
            let holders = probe(ctx, state, term.node, &lan, vec![address]).await?;
            let Some(mac) = holders.values().flatten().next() else { return Ok(()) };
            describe(state, mac, &lan)
        }
    };
    let text = format!("IP address {address} is in use by {holder}. Nothing was changed; choose another master IP");
    Err(Failure::refused(ErrorCode::ResourceNotUnique, text).into())
}

fn describe(state: &State, mac: &str, lan: &Lan) -> String {
    match state.instances.values().find(|instance| instance.nics.iter().any(|nic| nic.mac == mac)) {
        Some(instance) => format!("instance '{}'", instance.name),
        None => format!("the machine with MAC address {mac:.17} on {}", lan.0),
    }
}

/// Returns the addresses in use among those that a pool would give out next.
async fn used_in_pool(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    network: NetworkId,
    lan: Option<&Lan>,
    may_refuse: bool,
) -> Result<BTreeSet<Ipv4Addr>, Halt> {
    let known = state.cluster_addresses();
    let (mut used, mut candidates): (Vec<_>, Vec<_>) =
        state.free_addresses(network, instance).partition(|address| known.contains_key(address));
    candidates.truncate(MAX_PROBED);
    let Some(lan) = lan.filter(|_| !candidates.is_empty()) else { return Ok(used.into_iter().collect()) };
    let (mut answering, mut spare) = (Vec::new(), 0);
    for batch in candidates.chunks(BATCH_SIZE) {
        let holders = probe(ctx, state, instance.primary, lan, batch.to_vec()).await?;
        spare += batch.iter().filter(|address| !holders.contains_key(address)).count();
        answering.extend(holders.into_keys());
        if spare >= SPARE_ADDRESSES {
            break;
        }
    }
    if spare > 0 {
        used.extend(answering);
    } else if may_refuse {
        let text = format!(
            "Other machines on {} answer for the next {} addresses of the pool. Nothing was changed; free one, or add \
             --no-ip-check if a router answers for all",
            lan.0,
            candidates.len()
        );
        return Err(Failure::refused(ErrorCode::ResourceNotUnique, text).at("nics").into());
    }
    Ok(used.into_iter().collect())
}

/// Asks from a node. If that can't, the servers name a conflict later.
async fn probe(
    ctx: &Context,
    state: &State,
    node: NodeId,
    (bridge, vlan): &Lan,
    addresses: Vec<Ipv4Addr>,
) -> Result<AddressHolders, Halt> {
    let call = calls::ProbeAddresses { bridge: bridge.clone(), vlan: *vlan, addresses };
    let why = match ctx.call(node, call).retry_briefly().raw_reply().await {
        Ok(holders) => return Ok(holders),
        Err(CallError::Deposed) => return Err(Halt::Interrupted),
        Err(CallError::Failed(failure)) => failure.text,
        Err(CallError::Unreachable(why)) => why,
    };
    let node = state.node_name(node);
    ctx.warn(format!("Node '{node}' could not check whether the IP address is in use: {why}")).await?;
    Ok(AddressHolders::new())
}
