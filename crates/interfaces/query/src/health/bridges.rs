//! Bridges and firewalls that cut guests off, on their nodes or on those that would take them over.

use model::capabilities::NicBackend;
use model::health::Severity::{Critical, Warning};
use model::params::Vlans;
use model::{NodeId, ParamValue, Params, capabilities};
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
                (BridgeState::Missing, _) if cuts_guests_off(found, id, bridge, state) => "does not exist".to_owned(),
                // On a takeover target, that is the problem `no_takeover_target`.
                (BridgeState::Missing, _) => continue,
                (BridgeState::Down, _) => "is down".to_owned(),
                (BridgeState::NoCarrier(ports), _) => format!("has no carrier on {}", ports.join(", ")),
                (BridgeState::LacksVlans(vlans), _) => {
                    format!("has no uplink for VLAN {}", Vec::from_iter(vlans.iter().map(u16::to_string)).join(", "))
                }
            };
            texts.push(format!("The bridge {bridge} on {name} {fault}."));
            if cuts_guests_off(found, id, bridge, state) {
                severity = Critical;
            }
        }
        if !texts.is_empty() {
            let advice =
                "Guests on that bridge have no network there. Check its ports with 'bridge link' and 'bridge vlan'.";
            found.add(Code::BridgeFailing, name, severity, texts.join(" "), advice);
        }
    }
    // Only a warning, because the rules are not evaluated.
    let survey = found.survey;
    for (id, name, dropped) in found.probed(Code::FirewallDropping, |probes| probes.firewall.as_ref()) {
        if let Some((interface, table)) = dropped.first_key_value() {
            let text = format!(
                "The firewall of {name} drops forwarded packets in the table '{table}', which has no rule for {interface}."
            );
            let advice = format!(
                "Guests and services are probably unreachable there. Accept packets from and to {interface} in its forward chain."
            );
            found.add(Code::FirewallDropping, name, Warning, text, advice);
        } else if let Some((bridge, table)) =
            survey.facts(id).and_then(|facts| facts.probes.dropped_dns.first_key_value())
        {
            let text = format!(
                "The firewall of {name} drops DNS queries in the table '{table}', which has no rule for port 53 from {bridge}."
            );
            let advice = "Guests in private networks can't resolve names while it is their gateway. Accept UDP and TCP port \
                          53 from 'cdbr*' in its input chain.";
            found.add(Code::FirewallDropping, name, Warning, text, advice);
        }
    }
}

fn cuts_guests_off(found: &Findings<'_>, node: NodeId, bridge: &str, state: &BridgeState) -> bool {
    let is_affected = |nic: &Params| {
        let BridgeState::LacksVlans(lacking) = state else { return true };
        let vlans = nic.get("vlan").and_then(ParamValue::as_text).and_then(Vlans::parse).unwrap_or_default();
        vlans.untagged.iter().chain(&vlans.tagged).any(|vlan| lacking.contains(vlan))
    };
    let running = found.instances().filter(|instance| instance.owner.is_some_and(|owner| owner.node == node));
    // A tap that the agent manages has the problem `network_failing` when its bridge is gone.
    let running = running.filter(|instance| {
        *state != BridgeState::Missing || capabilities::hypervisor(&instance.hypervisor).nics == Some(NicBackend::Vif)
    });
    let mut nics = running.flat_map(|instance| instance.nics.iter().map(|nic| found.state.nicparams_of(instance, nic)));
    nics.any(|nic| nic.get("link").and_then(ParamValue::as_text) == Some(bridge) && is_affected(&nic))
}
