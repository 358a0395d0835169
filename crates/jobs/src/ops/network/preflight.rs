//! Asks the servers whether they can provide private networks, DHCP and services.

use model::NodeId;
use model::network::Network;
use model::service::Service;
use protocol::Failure;
use protocol::agent::{NetworkFeature, calls};

use crate::context::{Context, Halt};
use crate::ops::wrong_state;

/// Checks that every server that is up can provide a feature. Returns the MTU that a private network can have.
pub(super) async fn check_servers(ctx: &Context, feature: NetworkFeature) -> Result<u16, Halt> {
    let state = ctx.state();
    let servers = state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline && !node.dead);
    let answers =
        futures::future::join_all(servers.map(|(id, _)| ctx.call(*id, calls::CheckNetwork { feature }))).await;
    let mtus = answers.into_iter().collect::<Result<Vec<u16>, Halt>>().map_err(|halt| match halt {
        Halt::Failed(failure) => Failure { text: format!("{}. Nothing was changed", failure.text), ..failure }.into(),
        halt => halt,
    })?;
    Ok(mtus.into_iter().min().ok_or_else(|| wrong_state("No server is up; start one, and try again"))?)
}

fn feature_of(network: &Network) -> Option<NetworkFeature> {
    let private = network.subnet.filter(|_| network.is_private()).map(NetworkFeature::Private);
    private.or(network.settings.dhcp.then_some(NetworkFeature::Dhcp))
}

/// Checks the servers for a new network, and sets its MTU if it is private.
pub async fn prepare_network(ctx: &Context, network: &mut Network) -> Result<(), Halt> {
    if let Some(feature) = feature_of(network) {
        let mtu = check_servers(ctx, feature).await?;
        network.settings.private.iter_mut().for_each(|overlay| overlay.mtu = mtu);
    }
    Ok(())
}

/// Checks the servers for a new service, and that no other machine has its address.
pub async fn check_service(ctx: &Context, service: &Service) -> Result<(), Halt> {
    let state = ctx.state();
    let is_ours = |ip| state.private_network_of(ip).is_some() || state.service_addresses().any(|it| it.0 == ip);
    let new_address = Some(*service.address.ip()).filter(|ip| !is_ours(*ip));
    check_servers(ctx, NetworkFeature::Service { udp: service.udp, new_address }).await.map(drop)
}

/// Warns of the networks and services that a new or changed server can't provide.
pub async fn report_on_server(ctx: &Context, node: NodeId) -> Result<(), Halt> {
    let state = ctx.state();
    let Some(server) = state.nodes.get(&node).filter(|it| it.vm_capable && !it.offline) else { return Ok(()) };
    let networks = state.networks.values().filter_map(|it| {
        Some((format!("Network '{}'", it.name), feature_of(it)?, it.settings.private.map_or(0, |overlay| overlay.mtu)))
    });
    // UDP needs all that TCP needs, so one service stands for all.
    let service = state.services.iter().max_by_key(|(_, it)| it.udp);
    let service = service
        .map(|(name, it)| (format!("Service '{name}'"), NetworkFeature::Service { udp: it.udp, new_address: None }, 0));
    for (what, feature, needed) in Vec::from_iter(networks.chain(service)) {
        let why = match ctx.call(node, calls::CheckNetwork { feature }).await {
            Ok(mtu) if mtu >= needed => continue,
            Ok(mtu) => {
                format!("raise the MTU at {} of node '{}' by {}", server.secondary_ip, server.name, needed - mtu)
            }
            Err(Halt::Failed(failure)) => failure.text,
            Err(halt) => return Err(halt),
        };
        ctx.warn(format!("{what} does not work on all servers: {why}")).await?;
    }
    Ok(())
}
