//! IP networks.

use model::network::Network;
use model::{Instance, NetworkId, State};
use protocol::wire::{Cell, CellState, timestamp};
use serde_json::json;

use super::group::sorted;
use super::{list, optional};

/// All IP networks, by name.
pub fn all(state: &State) -> Vec<(String, (NetworkId, &Network))> {
    state.networks.iter().map(|(id, network)| (network.name.clone(), (*id, network))).collect()
}

/// Its addresses in order: `X` is taken, a dot is free.
fn map(state: &State, id: NetworkId, network: &Network) -> String {
    let used = state.used_addresses(id, None);
    let addresses = network.addresses();
    let taken = |address| used.contains(&address) || network.reason_against(address).is_some();
    addresses.map(|address| if taken(address) { 'X' } else { '.' }).collect()
}

/// One cell.
pub fn cell(state: &State, id: NetworkId, network: &Network, field: &str) -> Cell {
    let settings = &network.settings;
    let instances = || {
        let inside = |instance: &&Instance| instance.nics.iter().any(|nic| nic.network == Some(id));
        sorted(state.instances.values().filter(inside).map(|instance| instance.name.as_str()))
    };
    let count = |char| map(state, id, network).chars().filter(|it| *it == char).count();
    match field {
        "name" => Cell::value(network.name.as_str()),
        "uuid" => Cell::value(id.to_string()),
        "network" => optional(network.subnet.map(String::from)),
        "gateway" => optional(settings.gateway.map(|address| address.to_string())),
        "network6" => optional(settings.network6.clone()),
        "gateway6" => optional(settings.gateway6.map(|address| address.to_string())),
        "mac_prefix" => optional(settings.mac_prefix.clone()),
        "external_reservations" => {
            Cell::value(settings.reserved.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
        }
        "map" => Cell::value(map(state, id, network)),
        "free_count" => Cell::value(count('.')),
        "reserved_count" => Cell::value(count('X')),
        "group_cnt" => Cell::value(network.groups.len()),
        "group_list" => list(network.groups.iter().filter_map(|(group, params)| {
            let filled = state.filled_nicparams(params);
            let name = &state.groups.get(group)?.name;
            Some(json!([name, filled.get("mode"), filled.get("link"), filled.get("vlan")]))
        })),
        "inst_cnt" => Cell::value(instances().len()),
        "inst_list" => list(instances()),
        "tags" => list(network.tags.iter().map(String::as_str)),
        "ctime" => Cell::value(timestamp(network.ctime)),
        "mtime" => Cell::value(timestamp(network.mtime)),
        "serial_no" => Cell::value(network.serial_no),
        _ => Cell::empty(CellState::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing;
    use super::*;

    #[test]
    fn a_network_shows_which_addresses_are_taken() {
        let state = testing::cluster();
        let (id, network) = state.network_by_name("lan").unwrap();
        let cell = |field| cell(&state, id, network, field).1;
        // both ends, the gateway, a reservation and vm2
        assert_eq!(cell("map"), "XXXX...X");
        assert_eq!((cell("free_count"), cell("reserved_count")), (json!(3), json!(5)));
        assert_eq!(cell("group_list"), json!([["default", "bridged", "br0", ""]]));
        assert_eq!(cell("inst_list"), json!(["vm2"]));
        assert_eq!(cell("external_reservations"), "10.9.0.2");
    }
}
