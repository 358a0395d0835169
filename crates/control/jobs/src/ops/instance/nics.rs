//! Building and validating NICs from requests.

use std::collections::BTreeSet;

use model::network::POOL;
use model::{Instance, NetworkId, Nic, ParamValue, Params, Rejection, State, params};
use protocol::op::NicRequest;
use protocol::{Failure, FailureExt, Opcode};

use crate::context::Context;
use crate::ops::{network, wrong_input};

/// Maximum number of NICs of an instance (Ganeti's limit).
const MAX_NICS: usize = 8;

/// Replaces `ip=automatic`: a NIC in a network gets an address from its pool. An omitted address can't mean that, because
/// in Ganeti it means none. The node that receives the job does this, so the word needs no feature level.
pub fn resolve_automatic_addresses(op: &mut Opcode) {
    let nics: Vec<&mut NicRequest> = match op {
        Opcode::InstanceCreate(op) => op.nics.iter_mut().collect(),
        Opcode::InstanceClone(op) => op.nics.iter_mut().flatten().collect(),
        Opcode::InstanceMultiAlloc(op) => op.instances.iter_mut().flat_map(|op| &mut op.nics).collect(),
        Opcode::InstanceSetParams(op) => op.nics.iter_mut().map(|change| &mut change.nic).collect(),
        _ => return,
    };
    for nic in nics.into_iter().filter(|nic| nic.ip.as_deref() == Some("automatic")) {
        nic.ip = nic.network.as_deref().is_some_and(|name| name != "none").then(|| POOL.to_owned());
    }
}

/// Builds the requested NICs, generating MAC addresses where none is given.
pub fn plan_nics(ctx: &Context, state: &State, requests: &[NicRequest]) -> Result<Vec<Nic>, Failure> {
    if requests.len() > MAX_NICS {
        let count = requests.len();
        return Err(wrong_input(format!("Too many NICs ({count}): an instance can have at most {MAX_NICS}")));
    }
    let mut taken: BTreeSet<String> =
        state.instances.values().flat_map(|instance| &instance.nics).map(|nic| nic.mac.clone()).collect();
    let mut nics = Vec::new();
    for (index, request) in requests.iter().enumerate() {
        if request.is_undecided() {
            let text = "The machine's NICs were on different networks, which one bridge would join. Nothing was changed; \
                        connect each with --net INDEX:link=BRIDGE or --net INDEX:network=NAME, or remove it";
            return Err(wrong_input(text).at(format!("nics/{index}/link")));
        }
        let link = request.link.clone().filter(|link| link != NicRequest::UNDECIDED_LINK);
        let request = &NicRequest { link, ..request.clone() };
        let network = nic_network(state, request).at(format!("nics/{index}/network"))?;
        let mac = match request.mac.as_deref() {
            None | Some("auto" | "generate") => free_mac(ctx, state, network, &taken),
            Some(mac) => checked_mac(mac)?,
        };
        taken.insert(mac.clone());
        nics.push(Nic {
            uuid: ctx.new_uuid(),
            name: super::devices::given_name(request.name.as_deref()),
            mac,
            ip: request
                .ip
                .as_deref()
                .filter(|ip| !is_no_ip(ip))
                .map(checked_ip)
                .transpose()
                .at(format!("nics/{index}/ip"))?,
            skipped: BTreeSet::new(),
            network,
            params: nic_params(request)?,
        });
    }
    Ok(nics)
}

/// Returns the parameter at fault if an instance was rejected because a network does not allow one of its NICs.
pub fn parameter_at_fault(state: &State, instance: &Instance, rejection: &Rejection) -> Option<String> {
    let group = state.group_of(instance.primary)?;
    instance.nics.iter().enumerate().find_map(|(index, nic)| {
        let network = state.networks.get(&nic.network?)?;
        let key = match rejection {
            Rejection::State(_) if !network.groups.contains_key(&group) => "network",
            Rejection::Invalid(_) if network.unusable_reason(nic.ip.as_deref()?).is_some() => "ip",
            _ => return None,
        };
        Some(format!("nics/{index}/{key}"))
    })
}

/// The IP network that a request names.
pub fn nic_network(state: &State, request: &NicRequest) -> Result<Option<NetworkId>, Failure> {
    let Some(name) = request.network.as_deref().filter(|name| *name != "none") else { return Ok(None) };
    if request.mode.is_some() || request.link.is_some() {
        return Err(wrong_input(format!(
            "A NIC in a network takes mode and link from it; omit either these or network '{name}'"
        )));
    }
    network::find_network(state, name).map(Some)
}

/// The parameters that a request sets.
pub fn nic_params(request: &NicRequest) -> Result<Params, Failure> {
    let given = [("mode", &request.mode), ("link", &request.link), ("vlan", &request.vlan)];
    let given = given
        .into_iter()
        .filter_map(|(name, value)| value.clone().map(|value| (name.to_owned(), ParamValue::Text(value))))
        .collect();
    params::check(params::NIC, &given).map_err(|error| wrong_input(error.to_string()))
}

/// Returns whether a value stands for no IP address.
pub fn is_no_ip(ip: &str) -> bool {
    ip.is_empty() || ip.eq_ignore_ascii_case("none")
}

/// Validates an IP address, or the keyword that requests one from a network's pool.
pub fn checked_ip(ip: &str) -> Result<String, Failure> {
    if ip.eq_ignore_ascii_case(POOL) {
        return Ok(POOL.to_owned());
    }
    match ip.parse::<std::net::IpAddr>() {
        Ok(ip) => Ok(ip.to_string()),
        Err(_) => Err(wrong_input(format!("Invalid IP address '{ip}'"))),
    }
}

/// Validates a unicast MAC address and converts it to lower case.
pub fn checked_mac(mac: &str) -> Result<String, Failure> {
    // `from_str_radix` alone would take a sign.
    let byte = |part: &str| {
        let digits = part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
        if digits { u8::from_str_radix(part, 16).ok() } else { None }
    };
    let bytes: Option<Vec<u8>> = mac.split(':').map(byte).collect();
    match bytes {
        Some(bytes) if bytes.len() == 6 && bytes[0] & 1 == 0 => Ok(mac.to_ascii_lowercase()),
        _ => Err(wrong_input(format!("Invalid MAC address '{mac}'"))),
    }
}

fn free_mac(ctx: &Context, state: &State, network: Option<NetworkId>, taken: &BTreeSet<String>) -> String {
    let of_cluster = state.cluster.as_ref().map_or("aa:00:00", |cluster| cluster.mac_prefix.as_str());
    let of_network = network.and_then(|id| state.networks.get(&id)?.settings.mac_prefix.as_deref());
    let prefix = of_network.unwrap_or(of_cluster);
    loop {
        let uuid = ctx.new_uuid();
        let random = uuid.as_bytes();
        let mac = format!("{prefix}:{:02x}:{:02x}:{:02x}", random[0], random[1], random[2]);
        if !taken.contains(&mac) {
            return mac;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_automatic_address_is_from_the_pool_if_there_is_a_network() {
        use serde_json::json;

        for (nic, expected) in [
            (json!({"ip": "automatic", "network": "lan"}), json!("pool")),
            (json!({"ip": "automatic", "network": "none"}), json!(null)),
            (json!({"ip": "automatic"}), json!(null)),
            (json!({"network": "lan"}), json!(null)),
            (json!({"ip": "10.0.0.9", "network": "lan"}), json!("10.0.0.9")),
        ] {
            let change = json!({"action": "add", "index": -1, "nic": nic});
            for (mut op, pointer) in [
                (json!({"OP_ID": "OP_INSTANCE_CREATE", "nics": [nic]}), "/nics/0/ip"),
                (json!({"OP_ID": "OP_INSTANCE_CLONE", "source_name": "vm0", "nics": [nic]}), "/nics/0/ip"),
                (json!({"OP_ID": "OP_INSTANCE_SET_PARAMS", "nics": [change]}), "/nics/0/nic/ip"),
            ] {
                op["instance_name"] = json!("vm1");
                let mut op: Opcode = serde_json::from_value(op).unwrap();
                resolve_automatic_addresses(&mut op);
                assert_eq!(json!(op).pointer(pointer), Some(&expected), "{}: {nic}", op.id());
            }
        }
    }

    #[test]
    fn mac_address_must_be_unicast() {
        assert_eq!(checked_mac("AA:00:00:12:34:5f").unwrap(), "aa:00:00:12:34:5f");
        for bad in [
            "",
            "aa:00:00:12:34",
            "01:00:00:00:00:00",
            "aa:00:00:12:34:5g",
            "aa:00:00:12:34:5f:00",
            "+a:00:00:00:00:00",
        ] {
            assert!(checked_mac(bad).is_err(), "{bad:?}");
        }
    }
}
