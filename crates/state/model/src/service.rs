//! Virtual services: one address and port, whose connections the gateway node distributes over instances.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::num::NonZeroU16;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Instance, InstanceId, Nic, NodeId, State, limits};

/// The highest weight of a backend.
pub const MAX_WEIGHT: u32 = 100;
/// Maximum length of the path of an HTTP check, in bytes.
const MAX_PATH: usize = 200;

/// A virtual service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Where clients connect: in a private network, or else on the interface of the master IP.
    pub address: SocketAddrV4,
    /// Whether it is UDP rather than TCP.
    pub udp: bool,
    /// Which instances serve it.
    pub backends: Selector,
    pub backend_port: u16,
    /// The weights other than 1.
    pub weights: BTreeMap<InstanceId, u32>,
    /// Whether the client's address selects the backend.
    pub sticky: bool,
    /// The health check.
    pub check: Check,
}

impl Service {
    /// `tcp` or `udp`.
    pub fn protocol(&self) -> &'static str {
        if self.udp { "udp" } else { "tcp" }
    }
}

/// Selects the backends of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Selector {
    /// The instances with this tag.
    Tag(String),
    /// One instance: a published port.
    Instance(InstanceId),
}

/// A health check: `auto`, `none`, `tcp:PORT` or `http:PORT/PATH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub enum Check {
    /// The backend's port is open.
    Auto,
    /// The instance runs.
    None,
    /// This port accepts a connection.
    Tcp(u16),
    /// A request to this port for this path has a status of 200 to 399.
    Http(u16, String),
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::None => f.write_str("none"),
            Self::Tcp(port) => write!(f, "tcp:{port}"),
            Self::Http(port, path) => write!(f, "http:{port}{path}"),
        }
    }
}

impl FromStr for Check {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let port = |text: &str| text.parse().ok().map(NonZeroU16::get);
        let check = match text.split_once(':') {
            None if text == "auto" => Some(Self::Auto),
            None if text == "none" => Some(Self::None),
            Some(("tcp", number)) => port(number).map(Self::Tcp),
            Some(("http", rest)) => {
                let (number, path) = rest.split_once('/').unwrap_or((rest, ""));
                let is_valid = path.len() < MAX_PATH && path.bytes().all(|byte| byte.is_ascii_graphic());
                port(number).filter(|_| is_valid).map(|port| Self::Http(port, format!("/{path}")))
            }
            _ => None,
        };
        check.ok_or_else(|| {
            format!("a health check is auto, none, tcp:PORT or http:PORT/PATH, with at most {MAX_PATH} bytes of path")
        })
    }
}

impl From<Check> for String {
    fn from(check: Check) -> Self {
        check.to_string()
    }
}

impl TryFrom<String> for Check {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// An instance in a service.
#[derive(Clone, Copy, Debug)]
pub struct Backend<'a> {
    pub instance: &'a Instance,
    /// The address that gets the connections.
    pub address: Ipv4Addr,
    /// Its share of new connections.
    pub weight: u32,
}

impl State {
    /// Returns the backends of a service, running or not, by name. Each uses its first NIC with an IPv4 address; for a
    /// service inside a private network, its first one in that network.
    pub fn backends<'a>(&'a self, service: &Service) -> Vec<Backend<'a>> {
        let inside = self.private_network_of(*service.address.ip()).map(|(id, _)| id);
        let selected = self.instances.values().filter(|instance| match &service.backends {
            Selector::Tag(tag) => instance.tags.contains(tag),
            Selector::Instance(id) => instance.id == *id,
        });
        let backend = |instance: &'a Instance| {
            let mut nics = instance.nics.iter().filter(|nic| inside.is_none() || nic.network == inside);
            let address = nics.find_map(Nic::ipv4)?;
            Some(Backend { instance, address, weight: service.weights.get(&instance.id).copied().unwrap_or(1) })
        };
        let mut backends: Vec<_> =
            selected.filter(|instance| !self.sites.is_copy(instance.id)).filter_map(backend).collect();
        backends.sort_by_key(|backend| &backend.instance.name);
        backends.truncate(limits::SERVICE_BACKENDS.value);
        backends
    }

    /// Returns the node that has the addresses of private networks' gateways and of services (protocol, 8.9).
    ///
    /// It is the preferred server, or else the one with the oldest live generation. So it changes in the entry that
    /// declares that node dead, and neither with the master nor when a node returns.
    pub fn gateway_node(&self) -> Option<NodeId> {
        let servers = self.nodes.iter().filter(|(id, it)| it.vm_capable && !it.offline && self.live(**id).is_some());
        let first = servers.min_by_key(|(id, node)| {
            (node.stopping, node.maintenance.is_some(), self.live(**id) != self.preferred_gateway, node.generation)
        });
        first.map(|(id, _)| *id)
    }
}
