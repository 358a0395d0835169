//! Connections to other hypervisors' hosts, from which machines are imported over SSH.

use std::fmt;

use model::backup::{Login, SSH_PORT};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::op::ImageSource;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConnectImportHost {
    /// The name or address of a host of Proxmox VE, libvirt or ESXi.
    pub host: String,
    /// Its SSH port.
    #[serde(default = "ssh_port")]
    pub port: u16,
    /// The account, which must be able to read the machines' disks.
    #[serde(default = "default_user")]
    pub user: String,
    /// The account's `password`, or its `private_key` without a passphrase.
    #[schemars(with = "Map<String, Value>")]
    pub login: Login,
    /// The host's key as `TYPE BASE64`, or its fingerprint as `SHA256:…`. Without it, the refusal has the fingerprint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_key: Option<String>,
}

/// The account for a request that names none.
pub const DEFAULT_USER: &str = "root";

fn ssh_port() -> u16 {
    SSH_PORT
}

fn default_user() -> String {
    DEFAULT_USER.into()
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FetchImportMachine {
    pub connection: String,
    /// The machine's ID or name on its host.
    pub machine: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DisconnectImportHost {
    /// The ID of the connection.
    pub connection: String,
}

/// A host to which a user is connected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImportHost {
    /// The ID of the connection.
    pub connection: String,
    /// `ssh://USER@HOST[:PORT]`.
    pub url: String,
    pub product: Product,
    /// What a plan takes as its `source`, with a machine's ID as its `system`.
    pub source: ImageSource,
    pub machines: Vec<HostMachine>,
    /// Why the machines could not be listed.
    pub error: Option<String>,
}

/// The software that manages a host's machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Product {
    Proxmox,
    Libvirt,
    Esxi,
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Proxmox => "Proxmox VE",
            Self::Libvirt => "libvirt",
            Self::Esxi => "ESXi",
        })
    }
}

/// A machine as its host lists it. The texts are the host's, shortened and without control characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostMachine {
    /// A number, or libvirt's UUID.
    pub id: String,
    pub name: String,
    pub state: MachineState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MachineState {
    Stopped,
    Running,
    /// Paused or hibernated: its disks lack what is still in its memory.
    Suspended,
    Unknown,
}

impl fmt::Display for MachineState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped",
            Self::Running => "running",
            Self::Suspended => "suspended",
            Self::Unknown => "unknown",
        })
    }
}

impl HostMachine {
    /// Returns the index of the machine with this ID, or else with this name. An error is a clause.
    pub fn choose(machines: &[Self], wanted: &str) -> Result<usize, String> {
        let all = || 0..machines.len();
        let mut found = Vec::from_iter(all().filter(|index| machines[*index].id == wanted));
        if found.is_empty() {
            found.extend(all().filter(|index| machines[*index].name == wanted));
        }
        match found[..] {
            [index] => Ok(index),
            [] => Err(format!("the host has no machine with the name or ID '{wanted}'")),
            _ => {
                let ids = Vec::from_iter(found.iter().map(|index| machines[*index].id.as_str())).join(", ");
                Err(format!("the host has several machines called '{wanted}'. Give one of their IDs: {ids}"))
            }
        }
    }

    /// Refuses a machine whose disks may not be consistent. An error is a clause.
    pub fn require_stopped(&self) -> Result<(), String> {
        let name = &self.name;
        match self.state {
            MachineState::Stopped => Ok(()),
            MachineState::Running => Err(format!("the machine '{name}' is running. Shut it down on its host")),
            MachineState::Suspended => Err(format!("the machine '{name}' is suspended. Resume it, and shut it down")),
            MachineState::Unknown => Err(format!("the host does not say that the machine '{name}' is stopped")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_mean_one_machine() {
        let machine =
            |(id, name): (&str, &str)| HostMachine { id: id.into(), name: name.into(), state: MachineState::Stopped };
        let machines = [("100", "web"), ("101", "web"), ("102", "100")].map(machine);
        assert_eq!(HostMachine::choose(&machines, "100"), Ok(0));
        assert!(HostMachine::choose(&machines, "web").unwrap_err().ends_with("100, 101"));
        assert!(HostMachine::choose(&machines, "db").unwrap_err().contains("no machine"));
    }
}
