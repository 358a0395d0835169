//! Checks that this node can provide a private network, DHCP or a service, and that an address is free.

use std::net::{Ipv4Addr, SocketAddrV4};

use network::netns::NetNs;
use network::nft::{self, Filter, Loader, PrivateNetwork, Target, VirtualService};
use network::overlay::{OVERHEAD, Segment};
use network::{address, arp, dns, overlay, route, sysctl};
use protocol::agent::{AddressHolders, NetworkFeature};
use protocol::{ErrorCode, Failure};

use super::{format_mac, netlink};
use crate::member::Member;
use crate::to_failure;

/// Tries a feature's interfaces and rules in a temporary network namespace. Blocks.
pub fn check_kernel(feature: NetworkFeature) -> Result<(), network::Error> {
    let ip = Ipv4Addr::new(192, 0, 2, 1);
    NetNs::create()?.configure(|net| async move {
        let mut filter = Filter::default();
        match feature {
            NetworkFeature::Dhcp => {}
            NetworkFeature::Private(subnet) => {
                let network = PrivateNetwork {
                    segment: Segment(0),
                    gateway: subnet.address(1),
                    prefix: subnet.prefix(),
                    mtu: 1450,
                };
                network.segment.ensure(&net, network.mtu, ip, &[].into()).await?;
                filter.networks.push(network);
            }
            NetworkFeature::Service { udp, .. } => {
                let address = SocketAddrV4::new(ip, 1);
                let services = [(false, 0), (false, 1), (true, 1)].map(|(sticky, weight)| {
                    let targets = vec![Target { address: ip, weight, is_multihomed: sticky }];
                    VirtualService { address, inside: None, udp, sticky, backend_port: 1, targets }
                });
                Loader::default().load(nft::services_script(&services)).await?;
                if udp {
                    nft::forget_udp_flows(address, address).await?;
                }
                filter.services.insert(ip);
            }
        }
        Loader::default().load(filter.script(&[])).await
    })
}

/// Answers `ProbeAddresses`.
pub(crate) async fn probe_addresses(lan: &arp::Lan, addresses: &[Ipv4Addr]) -> Result<AddressHolders, Failure> {
    let answers = match arp::holders(&netlink()?, lan, addresses).await {
        // `CheckInstance` reports that.
        Err(network::Error::NoSuchInterface(_)) => arp::Answers::new(),
        outcome => outcome.map_err(to_failure)?,
    };
    Ok(answers.into_iter().map(|(address, macs)| (address, macs.into_iter().map(format_mac).collect())).collect())
}

/// Answers `CheckNetwork`.
pub(crate) async fn check(member: &Member, feature: NetworkFeature) -> Result<u16, Failure> {
    let what = match feature {
        NetworkFeature::Dhcp => "DHCP",
        NetworkFeature::Private(_) => "this private network",
        NetworkFeature::Service { .. } => "this service",
    };
    check_node(member, feature).await.map_err(|why| {
        let text = format!("Node '{}' cannot provide {what}: {}", member.name(), why.text);
        Failure::refused(ErrorCode::EnvironmentError, text)
    })
}

async fn check_node(member: &Member, feature: NetworkFeature) -> Result<u16, Failure> {
    let (state, net) = (member.state(), netlink()?);
    let (cluster, own) = state.cluster.as_ref().zip(state.nodes.get(&member.id)).ok_or_else(Failure::not_a_cluster)?;
    tokio::task::spawn_blocking(move || check_kernel(feature)).await.map_err(to_failure)?.map_err(to_failure)?;
    let mut routes = route::list().map_err(to_failure)?;
    // The state has the say on private networks; the bridge of a removed one may still be there.
    routes.retain(|it| it.prefix > 0 && Segment::of_bridge(&it.interface).is_none());
    match feature {
        NetworkFeature::Dhcp => {}
        NetworkFeature::Private(subnet) => {
            // A summary route such as 10.0.0.0/8 does not say that the subnet is in use.
            let mut specific = routes.iter().filter(|it| it.is_direct || it.prefix >= subnet.prefix());
            if let Some(it) = specific.find(|it| it.overlaps(subnet.address(0), subnet.prefix())) {
                let route = format!("{}/{} on {}", it.destination, it.prefix, it.interface);
                return Err(Failure::failed(format!("{subnet} overlaps its route to {route}; choose another subnet")));
            }
            if dns::is_port_taken() {
                return Err(Failure::failed("a program listens on port 53 of all addresses; bind it to specific ones"));
            }
            if overlay::is_port_taken(&net).await.map_err(to_failure)? {
                return Err(Failure::failed(format!("a program has VXLAN's UDP port {}; stop it", overlay::PORT)));
            }
        }
        NetworkFeature::Service { site_address, .. } => {
            sysctl::check_no_bridge_filtering().map_err(to_failure)?;
            if let Some(ip) = site_address {
                let netdev = &cluster.netdev;
                if !routes.iter().any(|it| it.is_direct && it.interface == *netdev && it.overlaps(ip, 32)) {
                    return Err(Failure::failed(format!(
                        "{ip} is neither in a subnet of {netdev} nor in a private network"
                    )));
                }
                let is_ours = state.service_addresses().any(|(used, _)| used == ip);
                let lan = arp::Lan { interface: netdev.clone(), vlan: None };
                if !is_ours
                    && state.gateway_node() == Some(member.id)
                    && !arp::holders(&net, &lan, &[ip]).await.map_err(to_failure)?.is_empty()
                {
                    return Err(Failure::failed(format!(
                        "{ip} is in use by a machine on {netdev}; choose a free address"
                    )));
                }
            }
        }
    }
    let endpoint = state.underlay().address(own);
    let mtu = address::mtu_at(&net, endpoint).await.map_err(to_failure)?;
    let mtu = mtu.ok_or_else(|| Failure::failed(format!("none of its interfaces has {endpoint}")))?;
    Ok(u16::try_from(mtu.saturating_sub(OVERHEAD)).unwrap_or(u16::MAX))
}
