//! Bridges and firewalls that cut guests off, on their nodes or on those that would take them over.

use model::health::Severity::{Critical, Warning};
use model::{NodeId, ParamValue};
use protocol::health::{BridgeState, Code};

use super::Findings;

pub(super) fn check(found: &mut Findings<'_>) {
    let nodes = found.probed(Code::BridgeFailing, |probes| probes.bridges.as_ref());
    for &(id, name, bridges) in &nodes {
        let (mut texts, mut severity) = (Vec::new(), Warning);
        for (bridge, state) in bridges {
            let connected = nodes.iter().find(|(.., other)| other.get(bridge) == Some(&BridgeState::Connected));
            let fault = match (state, connected) {
                (BridgeState::Connected, _) | (BridgeState::Isolated, None) => continue,
                (BridgeState::Isolated, Some((_, other, _))) => format!("has no uplink, unlike that on {other}"),
                (BridgeState::Down, _) => "is down".to_owned(),
                (BridgeState::NoCarrier(ports), _) => format!("has no carrier on {}", ports.join(", ")),
            };
            texts.push(format!("The bridge {bridge} on {name} {fault}."));
            if has_guests(found, id, bridge) {
                severity = Critical;
            }
        }
        if !texts.is_empty() {
            let advice =
                "Guests on that bridge have no network there. Check its ports and their cables; see 'bridge link'.";
            found.add(Code::BridgeFailing, name, severity, texts.join(" "), advice);
        }
    }
    // Only a warning, because the rules are not evaluated.
    for (_, name, dropped) in found.probed(Code::FirewallDropping, |probes| probes.firewall.as_ref()) {
        if let Some((interface, table)) = dropped.first_key_value() {
            let text = format!(
                "The firewall of {name} drops forwarded packets in the table '{table}', which has no rule for {interface}."
            );
            let advice = format!(
                "Guests and services are probably unreachable there. Accept packets from and to {interface} in its forward chain."
            );
            found.add(Code::FirewallDropping, name, Warning, text, advice);
        }
    }
}

fn has_guests(found: &Findings<'_>, node: NodeId, bridge: &str) -> bool {
    let running = found.instances().filter(|instance| instance.owner.is_some_and(|owner| owner.node == node));
    let mut nics = running.flat_map(|instance| instance.nics.iter().map(|nic| found.state.nicparams_of(instance, nic)));
    nics.any(|nic| nic.get("link").and_then(ParamValue::as_text) == Some(bridge))
}
