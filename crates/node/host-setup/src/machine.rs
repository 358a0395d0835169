//! What is known about this machine before any decision. Inspecting it changes nothing.

use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::Value;

use crate::file::ConfigFile;
use crate::network::{ifupdown, networkd};
use crate::{Cidr, Error, program};

/// A machine's name, interfaces and network configuration.
#[derive(Debug)]
pub struct Machine {
    /// The host name.
    pub name: String,
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) hosts: ConfigFile,
    pub(crate) has_systemd: bool,
    /// An error, here and below, matters only if the network has to be changed.
    pub(crate) ifupdown: Result<ifupdown::Config, String>,
    pub(crate) networkd: Result<networkd::Config, String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Kind {
    /// An Ethernet card.
    #[default]
    Nic,
    Bridge {
        is_vlan_aware: bool,
    },
    Other,
}

/// An interface as the kernel has it now.
#[derive(Clone, Debug, Default)]
pub struct Interface {
    pub name: String,
    pub kind: Kind,
    pub mac: String,
    pub mtu: u64,
    /// The bridge or bond that it is a port of.
    pub master: Option<String>,
    /// The interface that it is a VLAN of.
    pub parent: Option<String>,
    pub addresses: Vec<Cidr>,
    pub uses_dhcp: bool,
    /// The gateway of a default route through it.
    pub gateway: Option<Ipv4Addr>,
}

impl Machine {
    /// Inspects this machine, whose host name is `name`.
    pub fn inspect(name: String) -> Result<Self, Error> {
        let (interfaces, hosts) = (interfaces()?, "/etc/hosts");
        let reason = |error| match error {
            Error::NotUnderstood(reason) => reason,
            other => other.to_string(),
        };
        Ok(Self {
            name,
            hosts: ConfigFile::read(hosts)?.unwrap_or_else(|| ConfigFile { path: hosts.into(), text: String::new() }),
            has_systemd: Path::new("/run/systemd/system").is_dir(),
            ifupdown: ifupdown::Config::read().map_err(reason),
            networkd: networkd::Config::read().map_err(reason),
            interfaces,
        })
    }

    /// Returns whether an interface has this address.
    pub fn has_address(&self, ip: Ipv4Addr) -> bool {
        self.holder_of(ip).is_some()
    }

    pub(crate) fn interface(&self, name: &str) -> Option<&Interface> {
        self.interfaces.iter().find(|interface| interface.name == name)
    }

    /// Leaves out link-local addresses, such as the one towards a server's BMC.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&Interface, Cidr)> {
        let all = self.interfaces.iter().flat_map(|holder| holder.addresses.iter().map(move |own| (holder, *own)));
        all.filter(|(_, own)| !own.ip.is_link_local())
    }

    pub(crate) fn holder_of(&self, ip: Ipv4Addr) -> Option<(&Interface, Cidr)> {
        self.addresses().find(|(_, own)| own.ip == ip)
    }

    pub(crate) fn has_vlans_on(&self, nic: &Interface) -> bool {
        self.interfaces.iter().any(|other| other.parent.as_ref() == Some(&nic.name))
    }

    /// Returns the names of the NICs that nothing uses.
    pub(crate) fn spare_nics(&self) -> Vec<&str> {
        let is_spare = |nic: &&Interface| {
            nic.kind == Kind::Nic && nic.master.is_none() && nic.addresses.is_empty() && !self.has_vlans_on(nic)
        };
        self.interfaces.iter().filter(is_spare).map(|nic| nic.name.as_str()).collect()
    }
}

/// Lists the interfaces.
pub fn interfaces() -> Result<Vec<Interface>, Error> {
    let links: Vec<Value> = program::json(&["ip", "-json", "-details", "address", "show"])?;
    let routes: Vec<Value> = program::json(&["ip", "-json", "-4", "route", "show", "default"])?;
    Ok(links.iter().map(|link| parse(link, &routes)).collect())
}

fn parse(link: &Value, default_routes: &[Value]) -> Interface {
    let text = |key: &str| link[key].as_str().map(str::to_owned);
    let name = text("ifname").unwrap_or_default();
    let is_wireless = Path::new("/sys/class/net").join(&name).join("phy80211").exists();
    let entries = link["addr_info"].as_array().into_iter().flatten();
    let entries = Vec::from_iter(entries.filter(|entry| entry["family"] == "inet" && entry["scope"] == "global"));
    let address = |entry: &&Value| {
        Some(Cidr { ip: entry["local"].as_str()?.parse().ok()?, prefix: entry["prefixlen"].as_u64()?.try_into().ok()? })
    };
    let mut routes = default_routes.iter().filter(|route| route["dev"] == link["ifname"]);
    Interface {
        name,
        kind: match link["linkinfo"]["info_kind"].as_str() {
            None if link["link_type"] == "ether" && !is_wireless => Kind::Nic,
            Some("bridge") => Kind::Bridge { is_vlan_aware: link["linkinfo"]["info_data"]["vlan_filtering"] == 1 },
            _ => Kind::Other,
        },
        mac: text("address").unwrap_or_default(),
        mtu: link["mtu"].as_u64().unwrap_or_default(),
        master: text("master"),
        parent: text("link"),
        addresses: entries.iter().filter_map(address).collect(),
        uses_dhcp: entries.first().is_some_and(|entry| entry["dynamic"] == true),
        gateway: routes.find_map(|route| route["gateway"].as_str()?.parse().ok()),
    }
}
