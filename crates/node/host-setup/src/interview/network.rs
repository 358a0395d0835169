//! The questions about this machine's network.

use std::net::Ipv4Addr;

use super::{Interview, NONE, Question, items};
use crate::machine::{Interface, Kind};
use crate::network::{self, Bridge, Layout, Link};
use crate::{Cidr, Error, Role, refuse, values};

/// The direct link gets the first of these /24 networks that the machine is not on.
const LINK_NETWORKS: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 1, 0, 0), Ipv4Addr::new(172, 31, 254, 0)];

impl<'a> Interview<'a> {
    pub(super) fn network(&mut self) -> Result<Layout, Error> {
        let options = self.options;
        let (holder, address) = self.address()?;
        let mut layout = Layout { address, interface: holder.name.clone(), bridge: None, link: None };
        if self.membership.map(|member| member.own.role).or(options.role) == Some(Role::Witness) {
            if [&options.bridge, &options.bond, &options.link, &options.link_address].into_iter().any(Option::is_some) {
                refuse!("a witness has no bridge, bond or direct link; leave those options out");
            }
            return Ok(layout);
        }
        layout.link = self.link(&layout)?;
        layout.bridge = Some(self.bridge(holder, layout.link.as_ref())?);
        Ok(layout)
    }

    fn address(&mut self) -> Result<(&'a Interface, Cidr), Error> {
        let machine = self.machine;
        let link = network::configured_link(machine);
        let candidates = Vec::from_iter(machine.addresses().filter(|(holder, _)| Some(holder.name.as_str()) != link));
        let Some(best) = candidates.iter().find(|(holder, _)| holder.gateway.is_some()).or(candidates.first()) else {
            refuse!("this machine has no IPv4 address; connect it to the network first");
        };
        let fixed = self.membership.map(|member| member.own.address);
        let named = self.environment.resolve(&machine.name).filter(|ip| machine.has_address(*ip));
        let all = Vec::from_iter(candidates.iter().map(|(_, own)| own.ip.to_string())).join(", ");
        let question = Question {
            text: &format!("Address of this node ({all})"),
            option: ("--address", &self.options.address),
            default: Some(fixed.or(named).unwrap_or(best.1.ip).to_string()),
            is_open: fixed.is_none() && candidates.len() > 1,
        };
        self.answer(question, |text| match (values::address(text)?, fixed) {
            (ip, Some(fixed)) if ip != fixed => Err(format!("the cluster knows this node as {fixed}")),
            (ip, _) => machine.holder_of(ip).ok_or_else(|| format!("this machine has {all}, and not {ip}")),
        })
    }

    fn link(&mut self, layout: &Layout) -> Result<Option<Link>, Error> {
        let (machine, options) = (self.machine, self.options);
        let given = options.link_address.as_deref().map(str::parse::<Cidr>).transpose();
        let given = given.map_err(|why| Error::Refused(format!("--link-address: {why}")))?.map(|address| address.ip);
        // For a member or a joining machine, the cluster has decided whether there is a link, and its address.
        let is_decided = self.membership.is_some() || options.join.is_some();
        let wanted = self.membership.map_or(given, |member| member.own.link_address);
        let present = wanted.and_then(|ip| machine.holder_of(ip));
        let spare = machine.spare_nics();
        let default = match (present, &spare[..]) {
            (Some((holder, _)), _) => Some(holder.name.as_str()),
            (None, [only]) if wanted.is_some() => Some(*only),
            _ if wanted.is_some() => None,
            _ if is_decided => Some(NONE),
            _ => network::configured_link(machine).or(Some(NONE)),
        };
        let configured = machine.addresses().map(|(holder, _)| holder.name.as_str());
        let mut candidates = Vec::from_iter(spare.iter().copied().chain(configured));
        candidates.retain(|name| *name != layout.interface);
        candidates.dedup();
        let listed = if candidates.is_empty() { "there is no free one".to_owned() } else { candidates.join(", ") };
        let question = Question {
            text: &format!("NIC with a direct link to the other server ({listed})"),
            option: ("--link", &options.link),
            default: default.map(str::to_owned),
            is_open: !candidates.is_empty() && present.is_none() && (wanted.is_some() || !is_decided),
        };
        let nic = self.answer(question, |name| match (name, wanted) {
            (NONE, None) => Ok(None),
            (NONE, Some(ip)) => Err(format!("this node is to have {ip} on a direct link")),
            (_, None) if is_decided => Err("the cluster expects no direct link on this node".into()),
            _ if candidates.contains(&name) => Ok(machine.interface(name)),
            _ => Err(format!("'{name}' is not a free NIC ({listed})")),
        })?;
        let Some(nic) = nic else { return Ok(None) };
        let address = self.link_address(nic, layout, present.map(|(_, address)| address))?;
        Ok(Some(Link { nic: nic.name.clone(), address }))
    }

    fn link_address(&mut self, nic: &Interface, layout: &Layout, present: Option<Cidr>) -> Result<Cidr, Error> {
        let machine = self.machine;
        let conflict = |new: Cidr| machine.addresses().find(|(_, own)| own.overlaps(new));
        let proposals = LINK_NETWORKS.map(|ip| Cidr { ip, prefix: 24 }.with_host_of(layout.address.ip));
        let proposal = proposals.into_iter().find(|new| conflict(*new).is_none());
        // An address without a length is only half of the answer.
        let (options, unanswered) = (self.options, None);
        let bare = options.link_address.as_deref().filter(|text| !text.contains('/'));
        let bare = bare.and_then(|text| text.parse::<Cidr>().ok());
        let default = match bare {
            Some(bare) => present.filter(|own| own.ip == bare.ip).or(Some(bare)),
            None => present.or(nic.addresses.first().copied()).or(proposal),
        };
        let question = Question {
            text: "Address on the direct link",
            option: ("--link-address", if bare.is_some() { &unanswered } else { &options.link_address }),
            default: default.map(|address| address.to_string()),
            is_open: nic.addresses.is_empty(),
        };
        self.answer(question, |text| {
            let address: Cidr = text.parse()?;
            if let Some(bare) = bare.filter(|bare| bare.ip != address.ip) {
                return Err(format!("this node is to have {} on the direct link", bare.ip));
            }
            match (nic.addresses.first(), conflict(address)) {
                _ if nic.addresses.contains(&address) => Ok(address),
                (Some(own), _) => Err(format!("{} has the address {own} already", nic.name)),
                (None, Some((holder, own))) => Err(format!("{address} overlaps {own} on {}", holder.name)),
                (None, None) => Ok(address),
            }
        })
    }

    fn bridge(&mut self, holder: &Interface, link: Option<&Link>) -> Result<Bridge, Error> {
        let (machine, options) = (self.machine, self.options);
        let of_cluster = self.membership.and_then(|member| member.bridge.clone());
        let own = matches!(holder.kind, Kind::Bridge { .. }).then(|| holder.name.clone());
        let name = options.bridge.clone().or(of_cluster).or(own).unwrap_or_else(|| "br0".into());
        let exists = machine.interface(&name).is_some();
        let netdev = options.master_netdev.as_ref().unwrap_or(&name);
        let future_holder = if exists { &holder.name } else { &name };
        if options.join.is_some() && netdev != future_holder {
            refuse!(
                "the servers hold the master IP on {netdev}, but this one would have its address on {future_holder}. \
                 Configure its network like the first server's, then repeat this line"
            );
        }
        let mut spare = machine.spare_nics();
        spare.retain(|nic| link.is_none_or(|link| link.nic != *nic));
        let master = |port: &str| machine.interface(port)?.master.as_deref();
        let question = Question {
            text: &format!("NICs to bond with {} ({})", holder.name, spare.join(", ")),
            option: ("--bond", &options.bond),
            default: Some(NONE.into()),
            is_open: !exists && !spare.is_empty(),
        };
        let mut bond: Vec<String> = self.answer(question, |answer| {
            let check = |nic: &str| match exists {
                true if master(nic).and_then(master) != Some(&name) => {
                    Err(format!("{name} exists without a bond on {nic}, and an existing bridge is not changed"))
                }
                false if !spare.contains(&nic) => Err(format!("'{nic}' is not a free NIC")),
                _ => Ok(nic.to_owned()),
            };
            items(answer).filter(|nic| *nic != holder.name).map(check).collect()
        })?;
        bond.sort();
        bond.dedup();
        Ok(Bridge { name, bond, bond_mode: options.bond_mode, vlans: options.vlans.clone() })
    }
}
