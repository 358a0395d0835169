//! Names the paths that the cluster relies on, and that no node can probe from the side that uses them.

use model::State;
use model::certificate::Challenge;

/// Holds for every cluster, so only a verification says it, and `cardume status` has no note.
pub(super) const BROWSERS: &str = "it is unknown whether browsers and API clients reach TCP port 5080 of the servers";

/// Returns a sentence for each of the others.
pub(super) fn paths(state: &State) -> Vec<String> {
    let mut paths = Vec::new();
    if let Some(acme) = &state.acme {
        let path = match &acme.settings.challenge {
            Challenge::Http => "it reaches TCP port 80 of the servers".to_owned(),
            Challenge::DnsUpdate(update) => format!("the name server {} accepts updates", update.server),
            Challenge::DnsProgram { program, .. } => format!("{program} can publish a record"),
        };
        paths.push(format!(
            "until the next order, it is unknown whether the certificate authority answers, and whether {path}; \
             'cardume certificate renew' tries that"
        ));
    }
    let running = state.instances.values().filter(|instance| instance.run.is_some());
    let mut consoles = Vec::from_iter(running.filter_map(|instance| placement::open_vnc_port(state, instance)));
    consoles.sort_unstable();
    if let Some((first, last)) = consoles.first().zip(consoles.last()) {
        let ports = if first == last { format!("port {first}") } else { format!("ports {first} to {last}") };
        paths.push(format!("it is unknown whether administrators reach VNC on TCP {ports} of the servers"));
    }
    let nics = state.instances.values().filter(|instance| instance.run.is_some()).flat_map(|instance| &instance.nics);
    if nics.filter_map(|nic| state.networks.get(&nic.network?)).any(model::network::Network::is_private) {
        let path = "guests in private networks reach the outside through NAT";
        paths.push(format!("it is unknown whether {path}; only the gateway's firewall rules are checked"));
    }
    paths
}
