//! Operations on IP networks.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use clap::Args;
use model::network::Subnet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::yes;

/// Parameters of `OP_NETWORK_ADD`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NetworkAdd {
    /// Name of the network.
    #[arg(skip)]
    pub network_name: String,
    /// IPv4 subnet, /16 to /30, as in 10.1.0.0/24.
    #[arg(long, value_name = "ADDRESS/LENGTH")]
    pub network: Option<Subnet>,
    /// IPv4 gateway.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<Ipv4Addr>,
    /// Make it a private network across all servers, with DHCP, DNS and a NAT gateway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub private: bool,
    /// Whether the nodes answer the DHCP requests of the network's NICs; initially only in a private network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "yes|no", value_parser = super::yes_no)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "yes")]
    pub dhcp: Option<bool>,
    /// Name servers that DHCP announces, or to which a private network's gateway forwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    pub nameservers: Option<Vec<Ipv4Addr>>,
    /// IPv6 subnet, alone or in addition to the IPv4 one, as in 2001:db8::/64.
    #[arg(long, value_name = "ADDRESS/LENGTH")]
    pub network6: Option<String>,
    /// IPv6 gateway.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway6: Option<Ipv6Addr>,
    /// MAC address prefix (three octets) for NICs in this network, as in aa:00:01.
    #[arg(short, long, value_name = "OCTETS")]
    pub mac_prefix: Option<String>,
    /// IP addresses to reserve for external use.
    #[serde(default)]
    #[arg(skip)]
    pub add_reserved_ips: Option<BTreeSet<Ipv4Addr>>,
    /// Reserve the node addresses and the master IP if they are in the subnet.
    #[serde(default = "yes")]
    #[arg(long = "no-conflicts-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't reserve the node addresses and the master IP in the subnet")]
    pub conflicts_check: bool,
    /// Tags.
    #[serde(default)]
    #[arg(skip)]
    pub tags: BTreeSet<String>,
}

/// Parameters of `OP_NETWORK_SET_PARAMS`. Omitted settings are unchanged; `none` clears a setting.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NetworkSetParams {
    /// Name of the network.
    #[arg(skip)]
    pub network_name: String,
    /// IPv4 gateway; 'none' removes it.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<String>,
    /// Whether the nodes answer the DHCP requests of the network's NICs; initially only in a private network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "yes|no", value_parser = super::yes_no)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "yes")]
    pub dhcp: Option<bool>,
    /// Name servers that DHCP announces, or to which a private network's gateway forwards; 'none' removes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    pub nameservers: Option<Vec<String>>,
    /// IPv6 subnet; 'none' removes it.
    #[arg(long, value_name = "ADDRESS/LENGTH")]
    pub network6: Option<String>,
    /// IPv6 gateway; 'none' removes it.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway6: Option<String>,
    /// MAC address prefix (three octets) for new NICs; 'none' restores the cluster's.
    #[arg(short, long, value_name = "OCTETS")]
    pub mac_prefix: Option<String>,
    /// IP addresses to reserve for external use.
    #[serde(default)]
    #[arg(skip)]
    pub add_reserved_ips: Option<BTreeSet<Ipv4Addr>>,
    /// Reserved IP addresses to release.
    #[serde(default)]
    #[arg(skip)]
    pub remove_reserved_ips: Option<BTreeSet<Ipv4Addr>>,
}

/// Parameters of `OP_NETWORK_REMOVE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkRemove {
    /// Name of the network.
    pub network_name: String,
}

/// Parameters of `OP_NETWORK_RENAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkRename {
    /// Name of the network.
    pub network_name: String,
    /// The new name.
    pub new_name: String,
}

/// Parameters of `OP_NETWORK_CONNECT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkConnect {
    /// Node group to connect the network to.
    pub group_name: String,
    /// Name of the network.
    pub network_name: String,
    /// NIC mode in this group; default: the cluster's.
    pub network_mode: Option<String>,
    /// Bridge for NICs in this group.
    pub network_link: Option<String>,
    /// VLAN for NICs in this group.
    pub network_vlan: Option<String>,
    /// Fail if an instance in the group already has an address in the subnet without being in the network.
    #[serde(default = "yes")]
    pub conflicts_check: bool,
}

/// Parameters of `OP_NETWORK_DISCONNECT`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkDisconnect {
    /// Name of the node group.
    pub group_name: String,
    /// Name of the network.
    pub network_name: String,
}
