//! The IPv4 addresses that the configuration knows to be in use, and which guests the servers watch by ARP.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use crate::{Instance, Level, ParamValue, Params, State, hv_key};

impl State {
    /// Returns the addresses of the nodes, the master and the services, each with its holder as a message names it.
    pub fn cluster_addresses(&self) -> BTreeMap<Ipv4Addr, String> {
        let services = self.service_addresses().map(|(address, name)| (address, format!("service '{name}'")));
        let master = self.cluster.iter().map(|cluster| (cluster.address, "the master".to_owned()));
        let nodes = self.nodes.values().flat_map(|node| {
            [node.primary_ip, node.secondary_ip].map(|address| (address, format!("node '{}'", node.name)))
        });
        services.chain(master).chain(nodes).collect()
    }

    /// Returns whether a rule set lists an address as one that the instance shares with others.
    pub fn is_floating(&self, instance: &Instance, address: Ipv4Addr) -> bool {
        let mut listed = self.firewall.sets_of(instance).flat_map(|(_, set)| &set.extra_addresses);
        listed.any(|prefix| prefix.contains(address.into()))
    }

    /// Returns an instance's `network_watch`. Every round of probes asks this of every instance, for which
    /// [`Self::hvparams_of`] is too slow.
    pub fn watches_network(&self, instance: &Instance) -> bool {
        let of_cluster = self.cluster.as_ref().and_then(|cluster| cluster.hvparams.get(&instance.hypervisor));
        let of_os = self.os_settings(&instance.os).filter_map(|settings| settings.hvparams.get(&instance.hypervisor));
        let layers = of_cluster.into_iter().chain(of_os).chain([&instance.hvparams]);
        let values = layers.filter_map(|layer: &Params| layer.get(hv_key!(network_watch)));
        self.level >= Level::NETWORK_PROBES && values.last() != Some(&ParamValue::Bool(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::testing::{INSTANCE, mirrored};

    #[test]
    fn an_instance_overrides_the_network_watch_of_the_cluster() {
        let mut state = State { level: Level::MAX, ..mirrored("cc", 2) };
        let mut instance = state.instances[&INSTANCE].clone();
        let set_to = |on| Params::from([(hv_key!(network_watch).to_owned(), ParamValue::Bool(on))]);
        assert!(state.watches_network(&instance));
        state.cluster.as_mut().unwrap().hvparams.insert(instance.hypervisor.clone(), set_to(false));
        assert!(!state.watches_network(&instance));
        instance.hvparams = set_to(true);
        assert!(state.watches_network(&instance));
        assert!(!State { level: Level(9), ..state }.watches_network(&instance));
    }
}
