//! Everything that an installation is told, by a person or by a file.

use std::fmt;
use std::net::Ipv4Addr;

use host_drives::Drive;
use host_setup::Cidr;
use serde::{Deserialize, Serialize};

/// What the machine does after its installation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A server that creates the cluster.
    First,
    Server,
    Witness,
}

#[derive(Debug, PartialEq)]
pub enum Password {
    Clear(String),
    /// In the format of crypt(5).
    Hashed(String),
}

#[derive(Debug, PartialEq)]
pub struct Answers {
    pub keyboard: String,
    pub time_zone: String,
    /// There is a password, or a key, or both.
    pub root_password: Option<Password>,
    pub root_ssh_keys: Vec<String>,
    /// One disk, or the two of a RAID1, as they were shown.
    pub disks: Vec<Drive>,
    pub name: String,
    pub nic: String,
    pub address: Cidr,
    pub gateway: Option<Ipv4Addr>,
    pub dns: Vec<Ipv4Addr>,
    /// The serial port that the installed system uses beside the screen, such as `ttyS0`.
    pub serial_console: Option<String>,
    pub setup: Setup,
}

/// What is kept for the first boot. The program that has written it also reads it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    pub role: Role,
    pub is_unattended: bool,
    /// Further arguments of `cardume setup`.
    pub arguments: Vec<String>,
    pub web_password: Option<String>,
}

/// The plan, for a person to agree to. It has no secret.
impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.setup.role {
            Role::First => "the first server of a new cluster",
            Role::Server => "a further server",
            Role::Witness => "the witness",
        };
        writeln!(f, "{} becomes {role}.", self.name)?;
        let (gateway, dns) = (list(self.gateway), list(&self.dns));
        writeln!(f, "  Network: {} on {}, gateway {gateway}, DNS {dns}", self.address, self.nic)?;
        writeln!(f, "  Keyboard: {}. Time zone: {}", self.keyboard, self.time_zone)?;
        match self.disks.len() {
            1 => writeln!(f, "This disk is ERASED, and no other:")?,
            _ => writeln!(f, "These disks are ERASED for a RAID1, and no others:")?,
        }
        self.disks.iter().try_for_each(|disk| writeln!(f, "  {disk}\n      {}", crate::hardware::contents(disk)))
    }
}

/// Writes a list as it is typed.
pub fn list(items: impl IntoIterator<Item: ToString>) -> String {
    let items = Vec::from_iter(items.into_iter().map(|item| item.to_string()));
    if items.is_empty() { "none".to_owned() } else { items.join(" ") }
}
