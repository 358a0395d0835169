//! Decides where instances can and should run (protocol, section 9).
//!
//! [`check`] alone says whether one can run on a node: for creation, start, migration, failover and takeover, and for the
//! commands that predict them. It uses the replicated state and the node's report ([`Host`]). Anything the node has not
//! reported is assumed to be satisfied.
//!
//! [`Allocator`] and [`balance`] choose nodes by the score of a [`layout`]. [`Destinations`] and [`MigrationTargets`]
//! choose among the nodes that already have an instance's disks, without fresh reports.

mod allocator;
pub mod balance;
mod cpu;
mod damper;
mod destination;
mod host;
pub mod layout;
mod memory;
pub mod n_plus_one;
mod needs;
mod rules;
pub mod search;
#[cfg(test)]
mod tests;

use std::fmt;

use model::network::Network;
use model::params::{BootOrder, CrossVendor, HvParams, UsbId};
use model::{Instance, NodeId, Params, State};

pub use allocator::{Allocator, Capacity, Newcomer, takes_instances};
pub use cpu::{Qemu, VendorChange, baseline, cpu_model};
pub use damper::Damper;
pub use destination::{Candidate, Destination, Destinations, MigrationTargets, boot_node, candidates};
pub use host::{Host, Inventory, TrialOutcome};
pub use memory::{Memory, memory_percent, promised_mib};
pub use model::image::CDROMS;
pub use needs::{Need, needs, needs_of, open_vnc_port, vnc_address};
pub use rules::Occupancy;

/// Why an instance is to run on a node.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    /// An administrator wants it booted there.
    Start,
    /// It is booted there after a failure, so a missing CD image is tolerated.
    Takeover,
    /// It is live-migrated there. Carries the source node's report.
    Migration(&'a Host),
}

/// What an instance demands of a node.
#[derive(Clone, Debug)]
pub struct Demand<'a> {
    pub instance: &'a Instance,
    /// Why it is being placed.
    pub purpose: Purpose<'a>,
    /// What the node must have.
    pub needs: Vec<Need>,
    /// Memory, MiB; 0 if it is not started now.
    pub memory_mib: u64,
    /// Whether the node's replicas must be in sync. False if they are yet to be created, or an operator accepts data
    /// loss.
    pub in_sync: bool,
}

impl<'a> Demand<'a> {
    /// Returns the demand of an instance as configured.
    pub fn new(state: &State, instance: &'a Instance, purpose: Purpose<'a>) -> Self {
        let (needs, memory_mib) = (needs_of(state, instance), state.memory_mib(instance));
        Self { instance, purpose, needs, memory_mib, in_sync: true }
    }

    /// Applies `migration_cross_vendor`. The guest can't see that parameter, so its configured value counts.
    fn check_vendor(&self, state: &State, to: &Qemu) -> Result<Option<Loss>, Obstacle> {
        let Purpose::Migration(source) = self.purpose else { return Ok(None) };
        let from = source.inventory.as_ref().and_then(|inventory| inventory.qemu.as_ref());
        let Some(change) = from.and_then(|from| VendorChange::between(from, to)) else { return Ok(None) };
        match HvParams::decode(&state.hvparams_of(self.instance, &self.instance.hvparams)).migration_cross_vendor {
            CrossVendor::Allow => Ok(None),
            CrossVendor::Warn => Ok(Some(Loss::CpuVendor(change))),
            CrossVendor::Refuse => Err(Obstacle::CpuVendor(change)),
        }
    }

    /// Returns whether the instance can boot from something other than a CD.
    fn boots_without_cdrom(&self, state: &State) -> bool {
        let hvparams = || HvParams::decode(&state.hvparams_of(self.instance, &self.instance.hvparams));
        let boots = |hv: HvParams| hv.kernel_path.is_some() || hv.boot_order == BootOrder::Network;
        !self.instance.disks.is_empty() || boots(hvparams())
    }
}

/// A node that is considered for instances.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub node: NodeId,
    /// Its inventory, if reported.
    pub inventory: Option<&'a Inventory>,
    /// Memory for further guests, MiB, if it has reported any.
    pub free_mib: Option<u64>,
}

impl<'a> Target<'a> {
    /// Creates a target. Memory committed to the instance `except`, the one being placed, counts as free.
    pub fn new(state: &State, node: NodeId, host: Option<&'a Host>, except: Option<&str>) -> Self {
        Self {
            node,
            inventory: host.and_then(|host| host.inventory.as_ref()),
            free_mib: host.map(|host| host.memory.free_mib(state, node, except)),
        }
    }
}

/// Why an instance can't run on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The node's replica of the disk with this index can't be used.
    Replica(usize, Stale),
    /// The node lacks something; carries the node's explanation.
    Unmet(Need, String),
    /// The network of this name is not connected to the node's group.
    Network(String),
    /// `cpu_type=host` needs KVM.
    NoKvm,
    /// One side of a migration uses KVM and the other emulates. True if the target has KVM.
    Accelerator(bool),
    /// CPU features that the guest uses or enforces, and the node lacks.
    CpuFeatures(Vec<String>),
    /// A migration would change the CPU's vendor, which `migration_cross_vendor` refuses.
    CpuVendor(VendorChange),
    /// The guest uses this USB device of its node, so it can't migrate.
    Usb(UsbId),
    /// Too little memory.
    Memory {
        /// MiB.
        needed_mib: u64,
        /// MiB.
        free_mib: u64,
    },
}

/// Why a replica may lack acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stale {
    /// After forced recovery, the newest replica is unknown.
    Unverified,
    /// This other node may have written alone.
    Behind(NodeId),
    /// It is not in the in-sync set.
    Outdated,
}

/// Something that an instance would lack on a node where it can still run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The CD image with this path.
    Cdrom(String),
    /// These features of its CPU model.
    CpuFeatures(Vec<String>),
    /// The CPU vendor that it booted with. Its owner has neither allowed nor refused that.
    CpuVendor(VendorChange),
    /// This USB device.
    Usb(UsbId),
    /// Its VNC server at this address.
    VncPort(std::net::SocketAddr),
}

/// Checks that the instance can run on the node, and returns what it would lack there. Memory is checked last.
pub fn check(state: &State, demand: &Demand<'_>, target: &Target<'_>) -> Result<Vec<Loss>, Obstacle> {
    if demand.in_sync {
        check_replicas(state, demand.instance, target.node).map_err(|(index, why)| Obstacle::Replica(index, why))?;
    }
    if let Some(network) = unconnected_network(state, demand.instance, target.node) {
        return Err(Obstacle::Network(network.name.clone()));
    }
    let mut losses = Vec::new();
    for need in &demand.needs {
        let Some(inventory) = target.inventory else { break };
        match (need, inventory.lacks(need), &inventory.qemu) {
            (Need::Cdrom { path, .. }, Some(_), _)
                if matches!(demand.purpose, Purpose::Takeover) && demand.boots_without_cdrom(state) =>
            {
                losses.push(Loss::Cdrom(path.clone()));
            }
            (Need::VncPort { address, .. }, Some(_), _) if matches!(demand.purpose, Purpose::Takeover) => {
                losses.push(Loss::VncPort(*address));
            }
            (Need::Usb(device), ..) if matches!(demand.purpose, Purpose::Migration(_)) => {
                return Err(Obstacle::Usb(*device));
            }
            (Need::Usb(device), Some(_), _) => losses.push(Loss::Usb(*device)),
            (_, Some(why), _) => return Err(Obstacle::Unmet(need.clone(), why.to_owned())),
            (Need::CpuType(cpu_type), None, Some(qemu)) => {
                losses.extend(demand.check_vendor(state, qemu)?);
                losses.extend(cpu::check(cpu_type, demand.purpose, qemu)?);
            }
            _ => {}
        }
    }
    match target.free_mib {
        Some(free_mib) if demand.memory_mib > free_mib => {
            Err(Obstacle::Memory { needed_mib: demand.memory_mib, free_mib })
        }
        _ => Ok(losses),
    }
}

/// Returns a network that an instance would lose by entering a node's group. The NIC would get the cluster's default
/// link there, which belongs to another LAN.
fn unconnected_network<'a>(state: &'a State, instance: &Instance, node: NodeId) -> Option<&'a Network> {
    let group = state.group_of(node).filter(|group| Some(*group) != state.group_of(instance.primary))?;
    let mut networks = instance.nics.iter().filter_map(|nic| state.networks.get(&nic.network?));
    networks.find(|network| !network.groups.contains_key(&group))
}

/// Checks that a node's replicas hold every acknowledged write. This part of [`check`] needs no report from the node.
/// The error has the index of the first disk whose replica may be stale.
pub fn check_replicas(state: &State, instance: &Instance, node: NodeId) -> Result<(), (usize, Stale)> {
    for (index, disk) in instance.disks.iter().enumerate() {
        let Some(mirror) = &disk.mirror else { continue };
        if mirror.unverified {
            return Err((index, Stale::Unverified));
        }
        if let Some(ahead) = state.may_be_ahead(mirror).filter(|ahead| *ahead != node) {
            return Err((index, Stale::Behind(ahead)));
        }
        if !mirror.is_member_on(node) {
            return Err((index, Stale::Outdated));
        }
    }
    Ok(())
}

/// Formats a clause to follow the node's name and a colon.
impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(index, _) => write!(f, "its replica of disk/{index} is not known to be in sync"),
            Self::Unmet(_, why) => f.write_str(why),
            Self::Network(name) => write!(f, "the network '{name}' is not connected to its node group"),
            Self::NoKvm => f.write_str("cpu_type=host needs KVM, and the node has none"),
            Self::Accelerator(true) => f.write_str("it uses KVM, and the guest is emulated now"),
            Self::Accelerator(false) => f.write_str("it has no KVM, and the guest uses KVM now"),
            Self::CpuFeatures(features) => write!(f, "its CPU lacks {}", features.join(", ")),
            Self::CpuVendor(change) => write!(f, "{change}; migration_cross_vendor=allow accepts that risk"),
            Self::Usb(device) => write!(f, "the guest uses the USB device {device} of its current node"),
            Self::Memory { needed_mib, free_mib } => {
                write!(f, "{needed_mib} MiB of memory are needed, and {free_mib} MiB are free")
            }
        }
    }
}

/// Formats a phrase to follow "without".
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CpuVendor(change) => write!(f, "its {} CPU", change.from),
            Self::Usb(device) => write!(f, "the USB device {device}"),
            Self::VncPort(address) => write!(f, "its VNC port {address}"),
            Self::Cdrom(path) => write!(f, "the CD image '{path}'"),
            Self::CpuFeatures(features) => write!(f, "the CPU features {}", features.join(", ")),
        }
    }
}

/// A parameter's text; `None` if it is empty or not set.
fn text<'a>(params: &'a Params, name: &str) -> Option<&'a str> {
    params.get(name)?.as_text().filter(|text| !text.is_empty())
}
