//! Commands on IP networks, and address allocation for NICs.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::{exists, touch, unknown};
use crate::command::{Applied, Rejection};
use crate::firewall::Peer;
use crate::ids::{GroupId, NetworkId, Timestamp};
use crate::instance::{Instance, Nic};
use crate::network::{Network, NetworkChange, NetworkSettings, POOL};
use crate::params;
use crate::state::State;
use crate::tags;

impl State {
    pub(super) fn add_network(&mut self, id: NetworkId, new: &Network, at: Timestamp) -> Result<Applied, Rejection> {
        if new.name.is_empty() {
            reject!(Invalid, "A network needs a name");
        }
        if self.network_by_name(&new.name).is_some() {
            return Err(exists("Network", &new.name));
        }
        if self.networks.contains_key(&id) {
            return Err(exists("Network", id));
        }
        check_settings(new, &new.settings)?;
        self.check_network(id, new)?;
        let mut network = Network { ctime: at, mtime: at, serial_no: 1, groups: Default::default(), ..new.clone() };
        network.tags = BTreeSet::new();
        tags::change(&mut network.tags, &new.tags, &BTreeSet::new()).map_err(Rejection::Invalid)?;
        self.networks.insert(id, network);
        Ok(Applied::Done)
    }

    pub(super) fn modify_network(
        &mut self,
        id: NetworkId,
        change: &NetworkChange,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let network = self.networks.get(&id).ok_or_else(|| unknown("Network", id))?;
        let mut next = network.clone();
        if let Some(name) = &change.name {
            if self.network_by_name(name).is_some_and(|(other, _)| other != id) {
                return Err(exists("Network", name));
            }
            next.name.clone_from(name);
        }
        if let Some(settings) = &change.settings {
            check_settings(network, settings)?;
            next.settings.clone_from(settings);
            for instance in self.instances.values() {
                let mut used =
                    instance.nics.iter().filter(|nic| nic.network == Some(id)).filter_map(|nic| nic.ip.as_ref());
                if let Some(address) = used.find(|ip| next.unusable_reason(ip).is_some()) {
                    reject!(
                        State,
                        "Address {address} of network '{}' is in use by instance '{}'",
                        next.name,
                        instance.name
                    );
                }
            }
        }
        self.check_network(id, &next)?;
        for (group, netparams) in &change.connect {
            if !self.groups.contains_key(group) {
                return Err(unknown("Group", group));
            }
            if next.groups.contains_key(group) {
                reject!(State, "Network '{}' is already mapped to group '{}'", next.name, self.groups[group].name);
            }
            let netparams =
                params::check(params::NIC, netparams).map_err(|error| Rejection::Invalid(error.to_string()))?;
            next.groups.insert(*group, next.settings.private.map_or(netparams, |it| it.nicparams()));
        }
        for group in &change.disconnect {
            let name = self.groups.get(group).map_or_else(|| group.to_string(), |group| group.name.clone());
            if next.groups.remove(group).is_none() {
                reject!(State, "Network '{}' is not mapped to group '{name}'", next.name);
            }
            let in_it = |instance: &&Instance| {
                self.group_of(instance.primary) == Some(*group)
                    && instance.nics.iter().any(|nic| nic.network == Some(id))
            };
            if let Some(instance) = self.instances.values().find(in_it) {
                reject!(
                    State,
                    "Network '{}' can't be disconnected from group '{name}': instance '{}' uses it there",
                    next.name,
                    instance.name
                );
            }
        }
        tags::change(&mut next.tags, &change.add_tags, &change.remove_tags).map_err(Rejection::Invalid)?;
        touch(&mut next.serial_no, &mut next.mtime, at);
        if network.name != next.name {
            self.rename_peer(&Peer::Network(network.name.clone()), &Peer::Network(next.name.clone()))?;
        }
        self.networks.insert(id, next);
        Ok(Applied::Done)
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<Applied, Rejection> {
        let network = self.networks.get(&id).ok_or_else(|| unknown("Network", id))?;
        let connected = |group: &GroupId| self.groups.get(group).map(|group| group.name.as_str());
        let groups: Vec<&str> = network.groups.keys().filter_map(connected).collect();
        if network.is_private() {
            if let Some((_, service)) = self.service_addresses().find(|(address, _)| network.contains_address(*address))
            {
                reject!(State, "Cannot remove network '{}': service '{service}' has its address in it", network.name);
            }
        } else if !groups.is_empty() {
            return Err(Rejection::State(format!(
                "Cannot remove network '{}': it is connected to the following groups: {}; run 'cardume network disconnect' \
                 first",
                network.name,
                groups.join(", ")
            )));
        }
        let users = self.instances.values().filter(|it| it.nics.iter().any(|nic| nic.network == Some(id)));
        if let Some(instance) = users.into_iter().next() {
            reject!(State, "Cannot remove network '{}': instance '{}' uses it", network.name, instance.name);
        }
        self.networks.remove(&id);
        Ok(Applied::Done)
    }

    /// Returns the addresses in use in a network, ignoring the instance `without`.
    pub fn used_addresses(&self, network: NetworkId, without: Option<&Instance>) -> BTreeSet<Ipv4Addr> {
        let others = self.instances.values().filter(|instance| without.is_none_or(|it| it.id != instance.id));
        let nics = others.flat_map(|instance| &instance.nics).filter_map(|nic| address_in(network, nic));
        nics.chain(self.service_addresses().map(|(address, _)| address)).collect()
    }

    /// Returns the addresses that a pool could give to an instance, in the order in which it does.
    pub fn free_addresses(&self, id: NetworkId, instance: &Instance) -> impl Iterator<Item = Ipv4Addr> + use<'_> {
        let mut used = self.used_addresses(id, Some(instance));
        used.extend(instance.nics.iter().filter_map(|nic| address_in(id, nic)));
        // A NIC without a network could be on any network, so its address counts as used everywhere.
        let all = self.instances.values().flat_map(|instance| &instance.nics).chain(&instance.nics);
        used.extend(all.filter(|nic| nic.network.is_none()).filter_map(Nic::ipv4));
        let usable = self.networks.get(&id).into_iter().flat_map(|network| {
            network.addresses().filter(move |address| network.unusable_reason_v4(*address).is_none())
        });
        usable.filter(move |address| !used.contains(address))
    }

    /// Allocates the lowest free address to each of an instance's NICs that asks for one from a pool.
    pub(super) fn allocate_addresses(&self, instance: &mut Instance) -> Result<(), Rejection> {
        for index in 0..instance.nics.len() {
            let skipped = std::mem::take(&mut instance.nics[index].skipped);
            let found = instance.nics[index].network.and_then(|id| Some((id, self.networks.get(&id)?)));
            // In a private network, a NIC without an address could send nothing.
            let default = found.is_some_and(|(_, network)| network.is_private()).then_some(POOL);
            if instance.nics[index].ip.as_deref().or(default) != Some(POOL) {
                continue;
            }
            let Some((id, network)) = found else {
                reject!(Invalid, "An address from a pool needs a network; name it as in --net 0:ip=pool,network=NAME");
            };
            if network.subnet.is_none() {
                let nic = &mut instance.nics[index];
                let narrow =
                    || Rejection::Invalid(format!("Network '{}' is smaller than a /64; name an address", network.name));
                nic.ip = Some(network.eui64(&nic.mac).ok_or_else(narrow)?.to_string());
                continue;
            }
            let free = self.free_addresses(id, instance).find(|address| !skipped.contains(address));
            let Some(free) = free else {
                reject!(State, "Network '{}' has no free address left", network.name);
            };
            instance.nics[index].ip = Some(free.to_string());
        }
        Ok(())
    }

    /// Rejects duplicate MAC and IP addresses, and NICs that their network does not allow. NICs that are unchanged from
    /// `before` skip the network check.
    pub(super) fn check_nics(&self, instance: &Instance, before: &[Nic]) -> Result<(), Rejection> {
        for (index, nic) in instance.nics.iter().enumerate() {
            let own = instance.nics[..index].iter();
            let others = self.instances.values().filter(|other| other.id != instance.id).flat_map(|other| &other.nics);
            for other in own.chain(others) {
                if other.mac == nic.mac {
                    return Err(exists(Rejection::MAC_ADDRESS, &nic.mac));
                }
                // Different networks may have the same addresses.
                let is_separate = other.network.is_some() && nic.network.is_some() && other.network != nic.network;
                if nic.ip.is_some() && other.ip == nic.ip && !is_separate {
                    return Err(exists(Rejection::IP_ADDRESS, nic.ip.as_deref().unwrap_or_default()));
                }
            }
            if before.iter().any(|old| old.network == nic.network && old.ip == nic.ip) {
                continue;
            }
            if let Some(address) = nic.ipv4() {
                self.check_unclaimed(address, nic.network)?;
            }
            let Some(id) = nic.network else { continue };
            let network = self.networks.get(&id).ok_or_else(|| unknown("Network", id))?;
            let group = self.group_of(instance.primary);
            if !group.is_some_and(|group| network.groups.contains_key(&group)) {
                let group = group.and_then(|group| self.groups.get(&group)).map_or("", |group| group.name.as_str());
                reject!(
                    State,
                    "Network '{}' is not connected to group '{group}'; connect it with 'cardume network connect {} {group}'",
                    network.name,
                    network.name
                );
            }
            if let Some(why) = nic.ip.as_deref().and_then(|ip| network.unusable_reason(ip)) {
                return Err(Rejection::Invalid(why));
            }
        }
        Ok(())
    }
}

/// Returns a NIC's IPv4 address, if the NIC is in `network`.
fn address_in(network: NetworkId, nic: &Nic) -> Option<Ipv4Addr> {
    nic.ipv4().filter(|_| nic.network == Some(network))
}

/// Rejects a gateway or reserved address outside the network.
fn check_settings(network: &Network, settings: &NetworkSettings) -> Result<(), Rejection> {
    if network.subnet.is_none() && settings.network6.is_none() {
        reject!(Invalid, "A network needs addresses: --network=10.1.0.0/24, --network6=2001:db8::/64, or both");
    }
    let foreign =
        settings.gateway.iter().chain(&settings.reserved).find(|address| !network.contains_address(**address));
    foreign.and_then(|address| network.unusable_reason_v4(*address)).map_or(Ok(()), |why| Err(Rejection::Invalid(why)))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{INSTANCE, mirrored, run};
    use super::*;
    use crate::{Command, InstanceChange, ParamValue, Params};

    const LAN: NetworkId = NetworkId(crate::Uuid::from_u128(0x1a));

    fn lan() -> Box<Network> {
        let gateway = Some(Ipv4Addr::new(10, 1, 1, 1));
        let reserved = [Ipv4Addr::new(10, 1, 1, 2)].into();
        Box::new(Network {
            name: "lan".into(),
            subnet: "10.1.1.0/29".parse().ok(),
            settings: NetworkSettings { gateway, reserved, ..NetworkSettings::default() },
            groups: Default::default(),
            ctime: Timestamp(0),
            mtime: Timestamp(0),
            serial_no: 0,
            tags: BTreeSet::new(),
        })
    }

    fn nic(number: u8, ip: &str) -> Nic {
        Nic {
            uuid: crate::Uuid::from_u128(u128::from(number)),
            name: None,
            mac: format!("aa:00:00:00:00:{number:02x}"),
            ip: Some(ip.into()),
            skipped: BTreeSet::new(),
            network: Some(LAN),
            params: Params::new(),
        }
    }

    /// Sets the instance's NICs and returns the addresses they received.
    fn nics(state: &mut State, nics: Vec<Nic>) -> Result<Vec<String>, Rejection> {
        let change = Box::new(InstanceChange { nics: Some(nics), ..InstanceChange::default() });
        run(state, vec![Command::ModifyInstance { instance: INSTANCE, change }])?;
        Ok(state.instances[&INSTANCE].nics.iter().filter_map(|nic| nic.ip.clone()).collect())
    }

    fn modify(state: &mut State, change: NetworkChange) -> Result<(), Rejection> {
        run(state, vec![Command::ModifyNetwork { network: LAN, change: Box::new(change) }]).map(drop)
    }

    fn connected() -> State {
        let mut state = mirrored("cc", 2);
        run(&mut state, vec![Command::AddNetwork { id: LAN, network: lan() }]).unwrap();
        let (group, link) = (state.group_by_name("default").unwrap().0, ParamValue::Text("br1".into()));
        assert!(nics(&mut state, vec![nic(1, POOL)]).unwrap_err().to_string().contains("not connected to group"));
        let connect = [(group, Params::from([("link".to_owned(), link)]))].into();
        modify(&mut state, NetworkChange { connect, ..NetworkChange::default() }).unwrap();
        state
    }

    #[test]
    fn a_pool_gives_out_the_lowest_free_addresses() {
        let mut state = connected();
        // .0 and .7 are the network and broadcast addresses, .1 is the gateway, .2 is reserved
        let given = nics(&mut state, vec![nic(1, POOL), nic(2, "10.1.1.4"), nic(3, POOL)]).unwrap();
        assert_eq!(given, ["10.1.1.3", "10.1.1.4", "10.1.1.5"]);
        let instance = &state.instances[&INSTANCE];
        assert_eq!(state.nicparams_of(instance, &instance.nics[0])["link"], ParamValue::Text("br1".into()));
        let full = nics(&mut state, (1..=5).map(|number| nic(number, POOL)).collect()).unwrap_err();
        assert!(full.to_string().contains("no free address"), "{full}");
    }

    #[test]
    fn a_pool_skips_addresses_only_for_the_change_that_names_them() {
        let mut state = connected();
        let skipping = Nic { skipped: [Ipv4Addr::new(10, 1, 1, 3)].into(), ..nic(1, POOL) };
        assert_eq!(nics(&mut state, vec![skipping, nic(2, POOL)]).unwrap(), ["10.1.1.4", "10.1.1.3"]);
        assert_eq!(state.instances[&INSTANCE].nics[0], nic(1, "10.1.1.4"));
    }

    #[test]
    fn an_unusable_address_is_refused() {
        let mut state = connected();
        for (ip, why) in [
            ("10.1.1.0", "first or the last"),
            ("10.1.1.1", "gateway"),
            ("10.1.1.2", "reserved"),
            ("10.1.2.3", "not in network"),
        ] {
            let refused = nics(&mut state, vec![nic(1, ip)]).unwrap_err().to_string();
            assert!(refused.contains(why), "{ip}: {refused}");
        }
        assert!(nics(&mut state, vec![nic(1, "10.1.1.3"), nic(2, "10.1.1.3")]).is_err());
    }

    #[test]
    fn a_network_in_use_stays_as_its_users_need_it() {
        let mut state = connected();
        nics(&mut state, vec![nic(1, "10.1.1.3")]).unwrap();
        let group = state.group_by_name("default").unwrap().0;
        let settings = NetworkSettings { reserved: [Ipv4Addr::new(10, 1, 1, 3)].into(), ..NetworkSettings::default() };
        let reserve = NetworkChange { settings: Some(settings), ..NetworkChange::default() };
        assert!(modify(&mut state, reserve).unwrap_err().to_string().contains("in use by instance 'vm1'"));
        let disconnect = NetworkChange { disconnect: [group].into(), ..NetworkChange::default() };
        assert!(modify(&mut state, disconnect.clone()).unwrap_err().to_string().contains("'vm1' uses it there"));
        assert!(run(&mut state, vec![Command::RemoveNetwork { network: LAN }]).is_err());
        nics(&mut state, Vec::new()).unwrap();
        modify(&mut state, disconnect).unwrap();
        run(&mut state, vec![Command::RemoveNetwork { network: LAN }]).unwrap();
    }
}
