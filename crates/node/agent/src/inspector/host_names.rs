//! What a host name resolves to on this machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use super::equipment::{Outcome, error, ok};

/// Looks up the IPv4 address of a name.
pub async fn resolve(name: &str) -> Result<Ipv4Addr, String> {
    let mut found = tokio::net::lookup_host((name, 0)).await.map_err(|error| error.to_string())?;
    let v4 = |address: SocketAddr| if let IpAddr::V4(address) = address.ip() { Some(address) } else { None };
    found.find_map(v4).ok_or_else(|| "it has no IPv4 address".to_owned())
}

/// A name and what it resolves to.
pub struct Name {
    pub name: String,
    pub address: Result<Ipv4Addr, String>,
    /// Whether an interface of this machine has that address.
    pub is_local: bool,
}

impl Name {
    pub async fn resolve(name: &str) -> Self {
        let address = resolve(name).await;
        let is_local = address.as_ref().is_ok_and(|address| UdpSocket::bind((*address, 0)).is_ok());
        Self { name: name.to_owned(), address, is_local }
    }

    /// Checks that it can be this machine's own name.
    pub fn judge_as_host_name(&self) -> Outcome {
        let name = &self.name;
        let remedy =
            format!("In /etc/hosts, give {name} this machine's network address, and remove it from other lines.");
        match &self.address {
            Err(why) => error(format!("the host name {name} does not resolve: {why}"), remedy),
            Ok(own) if own.is_loopback() => {
                error(format!("the host name {name} resolves to the loopback address {own}"), remedy)
            }
            Ok(own) if !network::address::is_usable(*own) || !self.is_local => error(
                format!("the host name {name} resolves to {own}, which is not an address of this machine"),
                remedy,
            ),
            Ok(own) => ok(format!("{name} is {own}")),
        }
    }
}
