//! The questions, their defaults and the checks of their answers.
//!
//! An answer comes from its option, or else from the user, or else it is the default. A question that has only one
//! possible answer on this machine is not asked.

mod cluster;
mod network;
#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;

use serde::Serialize;

use crate::network::{BondMode, Layout};
use crate::options::ALL_VLANS;
use crate::{Error, Machine, Options, Peer, Role, refuse};

/// The answer that declines something optional.
const NONE: &str = "none";

/// The user and the resolver.
pub trait Environment {
    /// Shows a prompt and returns the line typed; `None` if nobody is to be asked.
    fn ask(&mut self, prompt: &str) -> Result<Option<String>, Error>;
    /// Looks a name up.
    fn resolve(&self, name: &str) -> Option<Ipv4Addr>;
}

/// The cluster that this machine is in already.
#[derive(Clone, Debug)]
pub struct Membership {
    /// Its name and master IP.
    pub cluster: Cluster,
    /// The default bridge of its guests.
    pub bridge: Option<String>,
    /// The interface for the master IP.
    pub master_netdev: Option<String>,
    /// This machine.
    pub own: Node,
    /// All its nodes.
    pub nodes: Vec<Node>,
    /// The names of its users.
    pub users: Vec<String>,
}

/// A member of the cluster.
#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    /// Its primary address.
    pub address: Ipv4Addr,
    /// Its secondary address, if that differs.
    pub link_address: Option<Ipv4Addr>,
    /// Whether it runs guests.
    pub role: Role,
    /// Whether it is marked offline.
    pub is_offline: bool,
}

/// A cluster's name and address.
#[derive(Clone, Debug, Serialize)]
pub struct Cluster {
    pub name: String,
    pub master_ip: Ipv4Addr,
}

/// Everything that was decided.
#[derive(Debug, Serialize)]
pub struct Answers {
    /// The network that the machine is to have.
    pub network: Layout,
    pub new_cluster: Option<Cluster>,
    /// The owner to create.
    pub new_user: Option<String>,
    /// The machines that get a line to join with.
    pub new_nodes: Vec<Peer>,
}

impl Answers {
    /// Returns the options with which `peer` gets a network like this machine's, and joins.
    pub fn options_for(&self, peer: &Peer, member: &Membership) -> Vec<(&'static str, String)> {
        let mut options = vec![("--name", peer.name.clone()), ("--address", peer.address.to_string())];
        if let (Some(theirs), Some(own)) = (peer.link_address, &self.network.link) {
            options.extend([("--link-address", theirs.to_string()), ("--link-peer", own.address.ip.to_string())]);
        }
        if peer.is_witness {
            options.push(("--role", "witness".into()));
        } else if let Some(bridge) = &self.network.bridge {
            options.push(("--bridge", bridge.name.clone()));
            if bridge.vlans != [ALL_VLANS] {
                options.push(("--vlans", bridge.vlans.join(",")));
            }
            if bridge.bond_mode == BondMode::Lacp {
                options.push(("--bond-mode", "lacp".into()));
            }
            if let Some(netdev) = member.master_netdev.as_ref().filter(|netdev| **netdev != bridge.name) {
                options.push(("--master-netdev", netdev.clone()));
            }
        }
        // The master IP stays right if the master changes meanwhile.
        options.push(("--join", member.cluster.master_ip.to_string()));
        options
    }
}

/// Completes and checks the answers.
pub fn conduct(
    options: &Options,
    machine: &Machine,
    membership: Option<&Membership>,
    environment: &mut dyn Environment,
) -> Result<Answers, Error> {
    if let Err(why) = crate::values::host_name(&machine.name) {
        refuse!("{why}. Run 'hostnamectl set-hostname NAME' and 'systemctl restart cardume'");
    }
    if let (Some(master), Some(Membership { cluster, nodes, .. })) = (options.join, membership)
        && master != cluster.master_ip
        && nodes.iter().all(|node| node.address != master)
    {
        let remedy =
            if nodes.len() == 1 { "run 'cardume cluster destroy' here" } else { "remove it from that cluster" };
        refuse!("this machine is a member of {}, and {master} is not; {remedy} first", cluster.name);
    }
    let mut interview = Interview { options, machine, membership, environment };
    let network = interview.network()?;
    let mut answers = Answers { network, new_cluster: None, new_user: None, new_nodes: Vec::new() };
    if options.join.is_none() && !options.wait {
        interview.cluster(&mut answers)?;
    }
    Ok(answers)
}

struct Interview<'a> {
    options: &'a Options,
    machine: &'a Machine,
    membership: Option<&'a Membership>,
    environment: &'a mut dyn Environment,
}

struct Question<'a> {
    text: &'a str,
    /// The option's name and value.
    option: (&'a str, &'a Option<String>),
    default: Option<String>,
    /// Whether the user has a choice.
    is_open: bool,
}

impl Interview<'_> {
    /// A wrong answer on the terminal is explained, and the question is repeated.
    fn answer<T>(&mut self, question: Question<'_>, check: impl Fn(&str) -> Result<T, String>) -> Result<T, Error> {
        let Question { text, option: (option, given), default, is_open } = question;
        if is_open && given.is_none() {
            let shown = default.as_ref().map(|default| format!(" [{default}]")).unwrap_or_default();
            let mut complaint = String::new();
            while let Some(line) = self.environment.ask(&format!("{complaint}{text}{shown}: "))? {
                let typed = if line.trim().is_empty() { default.as_deref() } else { Some(line.trim()) };
                match typed.ok_or_else(|| "this question has no default".to_owned()).and_then(&check) {
                    Ok(answer) => return Ok(answer),
                    Err(why) => complaint = format!("  {why}\n"),
                }
            }
        }
        let Some(value) = given.as_ref().or(default.as_ref()) else { refuse!("{option} is needed: {text}") };
        check(value.trim()).map_err(|why| Error::Refused(format!("{option}: {why}")))
    }
}

/// Splits an answer that is a list, or [`NONE`].
fn items(answer: &str) -> impl Iterator<Item = &str> {
    answer.split([',', ' ']).filter(|item| !item.is_empty() && *item != NONE)
}
