//! A node's network configuration: bridges, tap devices and their bandwidth limits, redirection of a migrated guest's
//! traffic, the master IP with its ARP announcement, network namespaces, and the parts of private networks and
//! virtual services: VXLAN, nftables, DHCP and DNS.
//!
//! Everything acts on the network namespace of the calling *thread*, which in a daemon is that of the process. A handle
//! from [`Netlink::open`] stays bound to the namespace in which it was opened.
//!
//! ```no_run
//! # async fn example() -> Result<(), network::Error> {
//! use network::{Netlink, address, arp, bridge};
//! let net = Netlink::open()?;
//! bridge::create(&net, "br0", None).await?;
//! address::add(&net, "br0", "10.0.0.20".parse().unwrap(), 32).await?;
//! arp::announce(&net, "br0", "10.0.0.20".parse().unwrap()).await?.finished().await?;
//! # Ok(()) }
//! ```

pub mod address;
pub mod arp;
pub mod attachment;
pub mod bridge;
pub mod dhcp;
pub mod dns;
pub mod dns_probe;
pub mod echo;
mod error;
pub mod first_frame;
pub mod gateway_mac;
pub mod genetlink;
pub mod link;
mod netlink;
pub mod netns;
pub mod nft;
pub mod overlay;
mod packet;
pub mod rate;
pub mod route;
pub mod steer;
pub mod syn;
pub mod sysctl;
pub mod tap;
pub mod traffic;
mod tun;
pub mod veth;

pub use error::Error;
pub use netlink::Netlink;
