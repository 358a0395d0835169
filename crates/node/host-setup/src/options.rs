//! The answers that were given on the command line. [`crate::interview`] checks them as it checks typed ones.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::network::BondMode;
use crate::values;

/// What a machine does in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It runs guests
    Server,
    /// It only votes, and its network is not changed
    Witness,
}

/// One option for each question.
#[derive(Args, Debug)]
pub struct Options {
    /// Which of this machine's addresses the node has (default: the one with the default route)
    #[arg(long, value_name = "ADDRESS", help_heading = "Network")]
    pub address: Option<String>,
    /// The bridge for guests; an existing one is used as it is (default: the bridge with the address, or br0)
    #[arg(long, value_name = "NAME", value_parser = values::interface_name, help_heading = "Network")]
    pub bridge: Option<String>,
    /// The tagged VLANs that a new bridge passes to its uplink
    #[arg(long, value_name = "IDS", value_delimiter = ',', value_parser = values::vlans, default_value = ALL_VLANS)]
    #[arg(help_heading = "Network")]
    pub vlans: Vec<String>,
    /// NICs to bond with the one that has the address, separated by commas, or 'none' (the default)
    #[arg(long, value_name = "NICS", help_heading = "Network")]
    pub bond: Option<String>,
    /// The mode of the bond
    #[arg(long, value_name = "MODE", default_value = "active-backup", help_heading = "Network")]
    pub bond_mode: BondMode,
    /// The NIC of the direct link between the servers, or 'none'
    #[arg(long, value_name = "NIC", help_heading = "Network")]
    pub link: Option<String>,
    /// The address on the direct link (default: in 10.1.0.0/24, ending like the node's address)
    #[arg(long, value_name = "ADDRESS/LENGTH", help_heading = "Network")]
    pub link_address: Option<String>,

    /// The name of the new cluster (default: cluster01)
    #[arg(long, value_name = "NAME", help_heading = "First server")]
    pub cluster: Option<String>,
    /// An unused address on this network, for the web interface (default: the address of the cluster's name)
    #[arg(long, value_name = "ADDRESS", help_heading = "First server")]
    pub master_ip: Option<String>,
    /// The other servers, as NAME=ADDRESS[+LINK_ADDRESS] separated by commas, or 'none' (the default)
    #[arg(long, value_name = "MACHINES", help_heading = "First server")]
    pub servers: Option<String>,
    /// The witness, as NAME=ADDRESS, or 'none' (the default)
    #[arg(long, value_name = "MACHINE", help_heading = "First server")]
    pub witness: Option<String>,
    /// The first user of the web interface, or 'none' (default: admin)
    #[arg(long, value_name = "NAME", help_heading = "First server")]
    pub user: Option<String>,
    /// Read that user's password from this file (default: the terminal, or standard input)
    #[arg(long, value_name = "FILE", conflicts_with = "join", help_heading = "First server")]
    pub password_file: Option<PathBuf>,

    /// Show a code, and join the cluster whose owner enters it
    #[arg(long, group = "joining", help_heading = WAITING)]
    #[arg(conflicts_with_all = ["cluster", "master_ip", "servers", "witness", "user", "password_file"])]
    #[arg(conflicts_with_all = ["token", "name", "link_peer", "master_netdev"])]
    pub wait: bool,
    /// How long the code is valid, 1 to 1440
    #[arg(long, value_name = "MINUTES", default_value_t = 60, requires = "wait", help_heading = WAITING)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1440))]
    pub wait_minutes: u64,

    /// Join the cluster whose master has this address
    #[arg(long, value_name = "ADDRESS", value_parser = values::address, requires = "token", group = "joining")]
    #[arg(conflicts_with_all = ["cluster", "master_ip", "servers", "witness", "user"], help_heading = JOINING)]
    pub join: Option<Ipv4Addr>,
    /// The one-time token
    #[arg(long, value_name = "TOKEN", requires = "join", help_heading = JOINING)]
    pub token: Option<String>,
    /// The host name that the token is for
    #[arg(long, value_name = "NAME", requires = "join", help_heading = JOINING)]
    pub name: Option<String>,
    /// The machine's role, with --join or --wait (default: server)
    #[arg(long, value_name = "ROLE", requires = "joining", help_heading = JOINING)]
    pub role: Option<Role>,
    /// Revert a new direct link unless this server answers on it
    #[arg(long, value_name = "ADDRESS", value_parser = values::address, requires = "join", help_heading = JOINING)]
    pub link_peer: Option<Ipv4Addr>,
    /// The interface on which the cluster's servers hold the master IP (default: the bridge)
    #[arg(long, value_name = "INTERFACE", requires = "join", help_heading = JOINING)]
    pub master_netdev: Option<String>,
}

pub(crate) const ALL_VLANS: &str = "2-4094";

const JOINING: &str = "Other machines (the first server prints these)";
const WAITING: &str = "A machine that waits";
