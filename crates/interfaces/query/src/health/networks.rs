//! Nodes that cannot set up their networks, and services that lack backends.

use model::health::Severity;
use model::service::{Backend, Check, Selector, Service};
use protocol::health::{Code, ServiceHealth};

use super::Findings;

/// Adds the problems, and returns a row for each service.
pub(super) fn check(found: &mut Findings<'_>) -> Vec<ServiceHealth> {
    let (state, survey, cluster) = (found.state, found.survey, found.cluster_name());
    for (id, node) in &state.nodes {
        match survey.facts(*id).map(|facts| &facts.network.error) {
            None => found.keep(Code::NetworkFailing, &node.name),
            Some(None) => {}
            Some(Some(why)) => {
                let text = format!("{} cannot set up the networking of guests: {why}.", node.name);
                let advice = "Remove the cause on that node. It tries again by itself.";
                found.add(Code::NetworkFailing, &node.name, Severity::Critical, text, advice);
            }
        }
    }

    let gateway = state.gateway_node();
    let facts = gateway.and_then(|node| survey.facts(node));
    let (mut texts, mut severity) = (Vec::new(), Severity::Warning);
    let row = |(name, service): (&String, &Service)| {
        let (backends, up) = (state.backends(service), facts.and_then(|facts| facts.network.up.get(name)));
        if matches!(service.backends, Selector::Instance(id) if !state.instances.contains_key(&id)) {
            texts.push(format!(
                "The instance of service {name} does not exist; restore it, or modify or remove the service."
            ));
        } else if backends.is_empty() {
            texts.push(format!("Service {name} selects no instance with a suitable IPv4 address."));
        }
        let started = Vec::from_iter(backends.iter().filter(|it| it.instance.want == model::AdminState::Up));
        if !started.is_empty() && started.iter().all(|it| it.weight == 0) {
            texts.push(format!("Service {name} refuses new connections: all its running backends have weight 0."));
        }
        if let Some(up) = up {
            // A backend that an operator has stopped or drained is no problem of its own.
            let wanted = started.iter().copied().filter(|it| it.weight > 0);
            let (good, bad): (Vec<&Backend<'_>>, _) = wanted.partition(|it| up.contains(&it.instance.id));
            let bad = Vec::from_iter(bad.iter().map(|it| it.instance.name.as_str())).join(", ");
            if !bad.is_empty() && good.is_empty() {
                severity = Severity::Critical;
                texts.insert(0, format!("Service {name} has no backend that is up."));
            } else if !bad.is_empty() {
                texts.push(format!("Service {name} has backends that are down: {bad}."));
            }
        }
        // Without a check, the gateway node lists every backend that runs.
        let unchecked = up.filter(|_| service.check == Check::None).map_or(0, |up| up.len());
        ServiceHealth {
            name: name.clone(),
            address: service.address,
            protocol: service.protocol().into(),
            node: gateway.map(|node| state.node_name(node)),
            backends: backends.len(),
            up: up.filter(|_| unchecked == 0).map(|up| up.len()),
            unchecked,
        }
    };
    let rows: Vec<ServiceHealth> = state.services.iter().map(row).collect();
    if !texts.is_empty() {
        let advice =
            "'cardume service list' shows the backends. Check their weights, and the servers in those that are down.";
        found.add(Code::BackendDown, cluster, severity, texts.join(" "), advice);
    } else if rows.iter().any(|row| row.up.is_none() && row.unchecked == 0) {
        found.keep(Code::BackendDown, cluster);
    }
    rows
}
