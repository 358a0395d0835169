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
    /// Its name.
    #[arg(skip)]
    pub network_name: String,
    /// Its addresses, /16 to /30, as in 10.1.0.0/24.
    #[arg(long, value_name = "ADDRESS/LENGTH")]
    pub network: Option<Subnet>,
    /// Address of its router.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<Ipv4Addr>,
    /// Its IPv6 addresses, beside those or alone, as in 2001:db8::/64.
    #[arg(long, value_name = "ADDRESS/LENGTH")]
    pub network6: Option<String>,
    /// IPv6 address of its router.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway6: Option<Ipv6Addr>,
    /// First three octets of the hardware addresses in it, as in aa:00:01.
    #[arg(short, long, value_name = "OCTETS")]
    pub mac_prefix: Option<String>,
    /// Addresses that others use.
    #[serde(default)]
    #[arg(skip)]
    pub add_reserved_ips: Option<BTreeSet<Ipv4Addr>>,
    /// Reserve the addresses of the nodes and of the cluster that are in it.
    #[serde(default = "yes")]
    #[arg(long = "no-conflicts-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't reserve the node addresses and the master IP in the subnet")]
    pub conflicts_check: bool,
    /// Tags.
    #[serde(default)]
    #[arg(skip)]
    pub tags: BTreeSet<String>,
}

/// Parameters of `OP_NETWORK_SET_PARAMS`; absent ones stay. `none` takes a text away.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct NetworkSetParams {
    /// Its name.
    #[arg(skip)]
    pub network_name: String,
    /// Address of its router; none takes it away.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<String>,
    /// The IPv6 network beside it; none takes it away.
    #[arg(long, value_name = "ADDRESS/LENGTH")]
    pub network6: Option<String>,
    /// IPv6 address of its router; none takes it away.
    #[arg(long, value_name = "ADDRESS")]
    pub gateway6: Option<String>,
    /// First three octets of new hardware addresses in it; none: the cluster's.
    #[arg(short, long, value_name = "OCTETS")]
    pub mac_prefix: Option<String>,
    /// Addresses that others use from now on.
    #[serde(default)]
    #[arg(skip)]
    pub add_reserved_ips: Option<BTreeSet<Ipv4Addr>>,
    /// Addresses that instances may have from now on.
    #[serde(default)]
    #[arg(skip)]
    pub remove_reserved_ips: Option<BTreeSet<Ipv4Addr>>,
}

/// Parameters of `OP_NETWORK_REMOVE`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkRemove {
    /// Its name.
    pub network_name: String,
}

/// Parameters of `OP_NETWORK_RENAME`. The result is the new name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkRename {
    /// Its name.
    pub network_name: String,
    /// The name that it gets.
    pub new_name: String,
}

/// Parameters of `OP_NETWORK_CONNECT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkConnect {
    /// The group whose nodes can reach it.
    pub group_name: String,
    /// Its name.
    pub network_name: String,
    /// How interfaces are connected there; the cluster's if absent.
    pub network_mode: Option<String>,
    /// Their bridge.
    pub network_link: Option<String>,
    /// Their VLAN.
    pub network_vlan: Option<String>,
    /// Refuse it if an instance of the group has an address of the network already, without being in it.
    #[serde(default = "yes")]
    pub conflicts_check: bool,
}

/// Parameters of `OP_NETWORK_DISCONNECT`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkDisconnect {
    /// The group.
    pub group_name: String,
    /// Its name.
    pub network_name: String,
}
