//! Creating, modifying and removing IP networks, and connecting them to node groups.

pub mod firewall;
pub mod preflight;
pub mod service;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use model::network::{Network, NetworkChange, NetworkSettings, Overlay, parse_subnet6};
use model::{Command, NetworkId, ParamValue, Params, State, Timestamp};
use protocol::agent::NetworkFeature;
use protocol::op::{NetworkAdd, NetworkConnect, NetworkDisconnect, NetworkRename, NetworkSetParams};
use protocol::{Failure, FailureExt};

use self::preflight::check_servers;
use crate::context::{Context, Halt};
use crate::ops::group::{check_group_name, find_group};
use crate::ops::{after_commands, wrong_input, wrong_state};

pub fn find_network(state: &State, name: &str) -> Result<NetworkId, Failure> {
    state.network_by_name(name).map(|(id, _)| id).ok_or_else(|| state.network_names().unknown(name).into())
}

/// Validates a three-octet MAC address prefix.
pub fn checked_mac_prefix(prefix: &str) -> Result<String, Failure> {
    crate::ops::instance::nics::checked_mac(&format!("{prefix}:00:00:00")).map(|mac| mac[..8].to_owned()).map_err(
        |_| wrong_input(format!("Invalid MAC address prefix '{prefix}'; expected three octets, as in aa:00:00")),
    )
}

/// Returns the node addresses and the master IP, which no guest may use.
fn own_addresses(state: &State) -> BTreeSet<Ipv4Addr> {
    let nodes = state.nodes.values().flat_map(|node| [node.primary_ip, node.secondary_ip]);
    nodes.chain(state.cluster.as_ref().map(|cluster| cluster.address)).collect()
}

pub async fn add(ctx: &Context, op: NetworkAdd) -> Result<(), Halt> {
    let (id, network) = ctx
        .step("check", || async {
            let (id, mut network) = planned(&ctx.state(), ctx.now(), &op, || ctx.new_uuid())?;
            preflight::prepare_network(ctx, &mut network).await?;
            Ok((id, network))
        })
        .await?;
    let mut commands = vec![Command::AddNetwork { id, network: Box::new(network) }];
    if op.private {
        let connect = ctx.state().groups.keys().map(|group| (*group, Params::new())).collect();
        let change = Box::new(NetworkChange { connect, ..NetworkChange::default() });
        commands.push(Command::ModifyNetwork { network: id, change });
    }
    ctx.commit("add", commands).await?;
    Ok(())
}

/// Returns the network to add, after the checks that need no server.
fn planned(
    state: &State,
    now: Timestamp,
    op: &NetworkAdd,
    new_uuid: impl Fn() -> model::Uuid,
) -> Result<(NetworkId, Network), Failure> {
    check_group_name(&op.network_name).at("network_name")?;
    if state.network_by_name(&op.network_name).is_some() {
        let text = format!("Network '{}' is already in the cluster", op.network_name);
        return Err(Failure::name_in_use(text).at("network_name"));
    }
    let mut reserved = op.add_reserved_ips.clone().unwrap_or_default();
    if let Some(subnet) = op.network.filter(|_| op.conflicts_check) {
        reserved.extend(own_addresses(state).into_iter().filter(|it| subnet.offset_of(*it).is_some()));
    }
    let settings = NetworkSettings {
        gateway: op.gateway.or(op.network.filter(|_| op.private).map(|subnet| subnet.address(1))),
        // The servers determine the MTU afterwards.
        private: op.private.then(|| Overlay { id: new_uuid().as_u128() as u16, mtu: 0 }),
        dhcp: op.dhcp.unwrap_or(op.private),
        nameservers: op.nameservers.clone().unwrap_or_default(),
        network6: op.network6.as_deref().map(parse_subnet6).transpose().map_err(wrong_input)?,
        gateway6: op.gateway6,
        mac_prefix: op.mac_prefix.as_deref().map(checked_mac_prefix).transpose()?,
        reserved,
    };
    if settings.gateway6.is_some() && settings.network6.is_none() {
        return Err(wrong_input("An IPv6 gateway needs an IPv6 network"));
    }
    let network = Network {
        name: op.network_name.clone(),
        subnet: op.network,
        settings,
        groups: Default::default(),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        tags: op.tags.clone(),
    };
    let id = NetworkId(new_uuid());
    check_new(state, now, id, network.clone())?;
    Ok((id, network))
}

/// Checks a new network. The state's rejection names no parameter, so one after another gets a harmless value: the
/// first that changes the outcome is at fault.
fn check_new(state: &State, now: Timestamp, id: NetworkId, mut network: Network) -> Result<(), Failure> {
    type Reset = fn(&mut Network);
    fn reset_gateway(network: &mut Network) {
        network.settings.gateway = network.settings.private.and(network.subnet).map(|subnet| subnet.address(1));
    }
    let check = |network: &Network| -> Result<(), Failure> {
        state.check_network(id, network)?;
        after_commands(state, now, vec![Command::AddNetwork { id, network: Box::new(network.clone()) }])?;
        Ok(())
    };
    let Err(failure) = check(&network) else { return Ok(()) };
    let resets: [(&str, Reset); 5] = [
        ("nameservers", |network| network.settings.nameservers.clear()),
        ("add_reserved_ips", |network| network.settings.reserved.clear()),
        ("gateway", reset_gateway),
        ("network", |network| {
            // Reserved for documentation (RFC 5737).
            network.subnet = "203.0.113.0/24".parse().ok();
            reset_gateway(network);
        }),
        ("network_name", |network| network.name = model::Uuid::nil().to_string()),
    ];
    for (parameter, reset) in resets {
        reset(&mut network);
        if check(&network).as_ref() != Err(&failure) {
            return Err(failure.at(parameter));
        }
    }
    Err(failure)
}

pub async fn set_params(ctx: &Context, op: NetworkSetParams) -> Result<(), Halt> {
    let (network, settings) = ctx
        .step("check", || async {
            let state = ctx.state();
            let id = find_network(&state, &op.network_name)?;
            let settings = changed(&state.networks[&id], &op)?;
            check_gateway_change(&state, id, &settings)?;
            if op.dhcp == Some(true) {
                check_servers(ctx, NetworkFeature::Dhcp).await?;
            }
            Ok((id, settings))
        })
        .await?;
    let change = Box::new(NetworkChange { settings: Some(settings), ..NetworkChange::default() });
    ctx.commit("modify", vec![Command::ModifyNetwork { network, change }]).await?;
    Ok(())
}

/// Refuses a new gateway address for a private network with running guests, which would keep using the old one.
fn check_gateway_change(state: &State, id: NetworkId, new: &NetworkSettings) -> Result<(), Failure> {
    let network = &state.networks[&id];
    let is_changed = network.is_private() && new.gateway.is_some() && new.gateway != network.settings.gateway;
    let mut running = state.instances.values().filter(|it| is_changed && it.run.is_some());
    match running.find(|it| it.nics.iter().any(|nic| nic.network == Some(id))) {
        None => Ok(()),
        Some(instance) => Err(wrong_state(format!(
            "Instance '{}' would lose its gateway and name server. Nothing was changed; shut down the instances in \
             network '{}' first",
            instance.name, network.name
        ))),
    }
}

/// Returns the network's settings after the change.
fn changed(network: &Network, op: &NetworkSetParams) -> Result<NetworkSettings, Failure> {
    let nothing = NetworkSetParams { network_name: op.network_name.clone(), ..NetworkSetParams::default() };
    if *op == nothing {
        return Err(wrong_input("Please pass at least one modification"));
    }
    fn set<T>(
        place: &mut Option<T>,
        given: Option<&String>,
        read: impl Fn(&str) -> Result<T, Failure>,
    ) -> Result<(), Failure> {
        match given.map(String::as_str) {
            None => {}
            Some("none" | "") => *place = None,
            Some(text) => *place = Some(read(text)?),
        }
        Ok(())
    }
    let mut settings = network.settings.clone();
    let address = |text: &str| wrong_input(format!("Invalid IP address '{text}'"));
    set(&mut settings.gateway, op.gateway.as_ref(), |text| text.parse().map_err(|_| address(text)))?;
    set(&mut settings.gateway6, op.gateway6.as_ref(), |text| text.parse().map_err(|_| address(text)))?;
    set(&mut settings.network6, op.network6.as_ref(), |text| parse_subnet6(text).map_err(wrong_input))?;
    set(&mut settings.mac_prefix, op.mac_prefix.as_ref(), checked_mac_prefix)?;
    settings.dhcp = op.dhcp.unwrap_or(settings.dhcp);
    if let Some(given) = &op.nameservers {
        let given = given.iter().filter(|text| !matches!(text.as_str(), "none" | ""));
        settings.nameservers =
            given.map(|text| text.parse().map_err(|_| address(text).at("nameservers"))).collect::<Result<_, _>>()?;
    }
    // A range may overlap what is reserved, so only a request that changes nothing is refused.
    if let Some(added) = &op.add_reserved_ips {
        if let Some(address) = added.first().filter(|_| added.is_subset(&settings.reserved)) {
            return Err(wrong_state(format!("Address {address} of network '{}' is reserved already", network.name)));
        }
        settings.reserved.extend(added);
    }
    if let Some(removed) = &op.remove_reserved_ips {
        if let Some(address) = removed.first().filter(|_| removed.is_disjoint(&settings.reserved)) {
            return Err(wrong_state(format!("Address {address} of network '{}' is not reserved", network.name)));
        }
        settings.reserved.retain(|address| !removed.contains(address));
    }
    Ok(settings)
}

pub async fn remove(ctx: &Context, name: &str) -> Result<(), Halt> {
    let network = ctx.step("find", || async { Ok(find_network(&ctx.state(), name)?) }).await?;
    ctx.commit("remove", vec![Command::RemoveNetwork { network }]).await?;
    Ok(())
}

pub async fn rename(ctx: &Context, op: NetworkRename) -> Result<String, Halt> {
    check_group_name(&op.new_name)?;
    let network = ctx.step("find", || async { Ok(find_network(&ctx.state(), &op.network_name)?) }).await?;
    let change = Box::new(NetworkChange { name: Some(op.new_name.clone()), ..NetworkChange::default() });
    ctx.commit("rename", vec![Command::ModifyNetwork { network, change }]).await?;
    Ok(op.new_name)
}

pub async fn connect(ctx: &Context, op: NetworkConnect) -> Result<(), Halt> {
    let (network, group) = ctx
        .step("check", || async {
            let state = ctx.state();
            let (network, group) = (find_network(&state, &op.network_name)?, find_group(&state, &op.group_name)?);
            if state.networks[&network].is_private()
                && [&op.network_mode, &op.network_link, &op.network_vlan].iter().any(|it| it.is_some())
            {
                return Err(wrong_input("A private network has its own bridge; omit mode, link and vlan").into());
            }
            if op.conflicts_check {
                let instances = state.instances.values().filter(|it| state.group_of(it.primary) == Some(group));
                let mut nics = instances.flat_map(|it| it.nics.iter().map(move |nic| (it, nic)));
                let inside = |ip: &Option<String>| {
                    ip.as_ref()
                        .and_then(|ip| ip.parse().ok())
                        .is_some_and(|ip| state.networks[&network].contains_address(ip))
                };
                if let Some((instance, nic)) = nics.find(|(_, nic)| nic.network.is_none() && inside(&nic.ip)) {
                    return Err(wrong_state(format!(
                        "Instance '{}' has address {} without being in network '{}'; use --no-conflicts-check to \
                         connect it anyway",
                        instance.name,
                        nic.ip.as_deref().unwrap_or_default(),
                        op.network_name
                    ))
                    .into());
                }
            }
            Ok((network, group))
        })
        .await?;
    let given = [("mode", op.network_mode), ("link", op.network_link), ("vlan", op.network_vlan)];
    let params: Params =
        given.into_iter().filter_map(|(name, value)| Some((name.to_owned(), ParamValue::Text(value?)))).collect();
    let connected =
        ctx.state().networks.get(&network).and_then(|it| Some((it.is_private(), it.groups.get(&group)?.clone())));
    let is_repeated = connected.is_some_and(|(is_private, old)| is_private || old == params);
    if is_repeated && !ctx.is_done("connect") {
        return ctx.warn(format!("Network '{}' is already mapped to group '{}'", op.network_name, op.group_name)).await;
    }
    let change = Box::new(NetworkChange { connect: [(group, params)].into(), ..NetworkChange::default() });
    ctx.commit("connect", vec![Command::ModifyNetwork { network, change }]).await?;
    Ok(())
}

pub async fn disconnect(ctx: &Context, op: NetworkDisconnect) -> Result<(), Halt> {
    let (network, group) = ctx
        .step("find", || async {
            let state = ctx.state();
            Ok((find_network(&state, &op.network_name)?, find_group(&state, &op.group_name)?))
        })
        .await?;
    let change = Box::new(NetworkChange { disconnect: [group].into(), ..NetworkChange::default() });
    ctx.commit("disconnect", vec![Command::ModifyNetwork { network, change }]).await?;
    Ok(())
}
