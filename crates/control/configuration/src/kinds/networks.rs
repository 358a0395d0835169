//! Networks, rule sets of the firewall, and virtual services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use model::firewall::RuleSet;
use model::network::{Network, NetworkChange};
use model::service::{Selector, Service};
use model::{Command, InstanceId, NetworkId, State, params};
use protocol::config::Fault;
use protocol::op::{OpId, TagKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, Renaming, Restoring, instance_name, with};
use crate::edit::{Edit, clearing, fault};
use crate::keys::{Key, check_parameters};
use crate::restore::records;
use crate::values::{items, members, merged, only, tidy, without};

/// The connection of a network to a node group. In a private network, it has only the group.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Connection {
    group: String,
    mode: Option<String>,
    link: Option<String>,
    vlan: Option<String>,
}

pub(super) const NETWORKS: Kind = Kind {
    name: "networks",
    noun: "network",
    define_keys: || {
        with(
            Key::parameters(
                OpId::NetworkAdd,
                json!({"network_name": "a"}),
                "network_name add_reserved_ips conflicts_check",
            ),
            [
                Key::of::<BTreeSet<Ipv4Addr>>(
                    "reserved_ips",
                    "The addresses that no NIC gets, besides the cluster's own.",
                ),
                Key::of::<Vec<Connection>>("connections", "All of its connections to node groups."),
            ],
        )
    },
    fixed: "network private",
    optional: "gateway network6 gateway6 mac_prefix",
    unordered: "connections",
    mentions: &[("connections/*/group", "groups")],
    export: |state| {
        state.networks.iter().map(|(id, network)| (network.name.clone(), export_network(state, *id, network))).collect()
    },
    normalise: normalise_network,
    operations: change_network,
    remove: Some(|edit| {
        let network = json!({"network_name": edit.name});
        // A private network needs no disconnection, and so stays intact if its removal is refused.
        let connections = if edit.old["private"] == true { Value::Null } else { edit.old["connections"].clone() };
        for connection in items(&connections) {
            edit.job(OpId::NetworkDisconnect, &network, &json!({"group_name": connection["group"]}))?;
        }
        edit.job(OpId::NetworkRemove, &network, &json!({}))
    }),
    renaming: Some(Renaming {
        command: |_, uuid, name| {
            let change = Box::new(NetworkChange { name: Some(name.into()), ..NetworkChange::default() });
            Some(Command::ModifyNetwork { network: NetworkId(uuid), change })
        },
        operations: |edit| {
            let network = json!({"network_name": edit.new["renamed_from"]});
            edit.job(OpId::NetworkRename, &network, &json!({"new_name": edit.name}))
        },
    }),
    restoring: Restoring::Record(records::network),
    ..DEFAULTS
};

/// `network add` reserves these addresses by itself, so they are no difference.
fn is_own_address(state: &State, address: Ipv4Addr) -> bool {
    state.cluster.as_ref().is_some_and(|cluster| cluster.address == address)
        || state.nodes.values().any(|node| [node.primary_ip, node.secondary_ip].contains(&address))
}

fn export_network(state: &State, id: NetworkId, network: &Network) -> Value {
    let settings = &network.settings;
    let connections = network.groups.iter().filter_map(|(group, nicparams)| {
        let group = json!({"group": state.groups.get(group)?.name});
        Some(if network.is_private() { group } else { merged(&group, &json!(nicparams)) })
    });
    json!({
        "uuid": id,
        "network": network.subnet,
        "private": network.is_private(),
        "gateway": settings.gateway,
        "dhcp": settings.dhcp,
        "nameservers": settings.nameservers,
        "network6": settings.network6,
        "gateway6": settings.gateway6,
        "mac_prefix": settings.mac_prefix,
        "reserved_ips": Vec::from_iter(settings.reserved.iter().filter(|address| !is_own_address(state, **address))),
        "connections": Vec::from_iter(connections),
        "tags": network.tags,
    })
}

fn normalise_network(Given { state, .. }: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    if let Some(Value::Array(reserved)) = new.get_mut("reserved_ips") {
        reserved.retain(|address| Ipv4Addr::deserialize(address).is_ok_and(|address| !is_own_address(state, address)));
    }
    for (index, connection) in
        new.get_mut("connections").and_then(Value::as_array_mut).into_iter().flatten().enumerate()
    {
        let mut nicparams = without(connection, "group");
        check_parameters(params::NIC, &mut nicparams).map_err(|why| fault(&format!("connections/{index}"), why))?;
        *connection = merged(&only(connection, "group"), &nicparams);
    }
    new["mac_prefix"] = json!(new["mac_prefix"].as_str().map(str::to_ascii_lowercase));
    Ok(())
}

fn change_network(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let network = json!({"network_name": edit.name});
    let (reserved, released) = edit.list_changes("reserved_ips");
    let (mut connected, mut disconnected) = edit.list_changes("connections");
    let mut settings = clearing(&without(&edit.changed, "reserved_ips connections tags"), "none");
    for (key, addresses) in [("add_reserved_ips", reserved), ("remove_reserved_ips", released)] {
        if !addresses.is_empty() {
            settings[key] = json!(addresses);
        }
    }
    if edit.is_new() {
        edit.job(OpId::NetworkAdd, &network, &settings)?;
        // It is connected to all groups already.
        if edit.new["private"] == true && edit.changes("connections") {
            let groups = edit.state.groups.values().map(|group| json!({"group": group.name}));
            disconnected = groups.filter(|group| !connected.contains(group)).collect();
            connected.clear();
        }
    } else {
        edit.modify(OpId::NetworkSetParams, &network, &settings)?;
    }
    for connection in disconnected {
        edit.job(OpId::NetworkDisconnect, &network, &json!({"group_name": connection["group"]}))?;
    }
    for connection in connected {
        let parameters = json!({
            "group_name": connection["group"],
            "network_mode": connection["mode"],
            "network_link": connection["link"],
            "network_vlan": connection["vlan"],
        });
        edit.job(OpId::NetworkConnect, &network, &parameters)?;
    }
    edit.tags(TagKind::Network)
}

pub(super) const FIREWALL: Kind = Kind {
    name: "firewall",
    noun: "rule set",
    define_keys: || Key::parameters(OpId::FirewallAdd, json!({"set_name": "a"}), "set_name"),
    unordered: "instances tags extra_addresses",
    mentions: &[("instances/*", "instances")],
    export: |state| {
        state.firewall.sets.iter().map(|(name, set)| (name.clone(), export_rule_set(state, name, set))).collect()
    },
    export_one: Some(|state, name| Some(export_rule_set(state, name, state.firewall.sets.get(name)?))),
    operations: |edit| {
        let set = json!({"set_name": edit.name});
        if edit.is_new() {
            return edit.job(OpId::FirewallAdd, &set, &edit.new.clone());
        }
        // `instances` would also detach the standby copies, which a file does not list.
        let (attach, detach) = edit.list_changes("instances");
        let settings = merged(&without(&edit.changed, "instances"), &json!({"attach": attach, "detach": detach}));
        edit.job(OpId::FirewallSetParams, &set, &settings)
    },
    remove: Some(|edit| edit.job(OpId::FirewallRemove, &json!({"set_name": edit.name}), &json!({"force": true}))),
    restoring: Restoring::Record(records::rule_set),
    ..DEFAULTS
};

fn export_rule_set(state: &State, name: &str, set: &RuleSet) -> Value {
    let attached = state.firewall.attached.iter().filter(|(_, sets)| sets.contains(name));
    let instances = Vec::from_iter(attached.filter_map(|(id, _)| instance_name(state, *id)));
    merged(&json!(set), &json!({"instances": instances}))
}

pub(super) const SERVICES: Kind = Kind {
    name: "services",
    noun: "service",
    define_keys: || {
        Key::parameters(OpId::ServiceAdd, json!({"service_name": "a", "address": "192.0.2.1:1"}), "service_name")
    },
    fixed: "udp",
    mentions: &[("instance_name", "instances")],
    export: |state| {
        state.services.iter().map(|(name, service)| (name.clone(), export_service(state, service))).collect()
    },
    normalise: normalise_service,
    operations: change_service,
    remove: Some(|edit| edit.job(OpId::ServiceRemove, &json!({"service_name": edit.name}), &json!({}))),
    // Its successor may have its address.
    is_removed_first: true,
    restoring: Restoring::Record(records::service),
    ..DEFAULTS
};

fn export_service(state: &State, service: &Service) -> Value {
    let name = |id: &InstanceId| state.instances.get(id).map(|instance| instance.name.clone());
    let (tag, instance) = match &service.backends {
        Selector::Tag(tag) => (Some(tag), None),
        Selector::Instance(id) => (None, name(id)),
    };
    json!({
        "address": service.address,
        "udp": service.udp,
        "backends": tag,
        "instance_name": instance,
        "backend_port": service.backend_port,
        "weights": BTreeMap::from_iter(service.weights.iter().filter_map(|(id, weight)| Some((name(id)?, weight)))),
        "sticky": service.sticky,
        "check": service.check,
    })
}

fn normalise_service(Given { given, .. }: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    match (given.get("backends"), given.get("instance_name")) {
        (Some(_), Some(_)) => return Err(fault("instance_name", "A service has either 'backends' or this")),
        (Some(_), None) => new["instance_name"] = Value::Null,
        (None, Some(_)) => new["backends"] = Value::Null,
        (None, None) => {}
    }
    if let Some(Value::Object(weights)) = new.get_mut("weights") {
        weights.retain(|_, weight| *weight != 1);
    }
    Ok(())
}

fn change_service(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let service = json!({"service_name": edit.name});
    if edit.is_new() {
        if edit.new["backends"].is_null() && edit.new["instance_name"].is_null() {
            return Err(fault("", "A new service needs 'backends' or 'instance_name'"));
        }
        return edit.job(OpId::ServiceAdd, &service, &edit.new.clone());
    }
    // Without `check`, other backends would bring their default one.
    let mut settings = merged(&only(&edit.new, "check"), &tidy(edit.changed.clone()));
    let weights = members(&edit.changed["weights"]).map(|(name, weight)| (name.clone(), weight.as_u64().unwrap_or(1)));
    settings["weights"] = weights.collect();
    edit.job(OpId::ServiceSetParams, &service, &settings)
}
