//! Standby copies that are old or failing, and instances that another site has promoted.

use model::health::Severity;
use model::{Instance, ParamValue};
use protocol::format::date_time_utc;
use protocol::health::{BridgeState, Code};
use protocol::op::duration_text;

use super::Findings;
use crate::standby::{copies, failure_of, is_stale};

pub(super) fn check(found: &mut Findings<'_>) {
    let (state, now) = (found.state, found.now);
    for instance in found.instances() {
        let Some(rival) = state.sites.rival(instance.id) else { continue };
        let (name, site, time) = (&instance.name, &rival.site.name, date_time_utc(rival.at));
        let text = format!("{name} may run twice: cluster '{site}' has promoted or restored it, at {time}.");
        let advice = format!(
            "To continue with that cluster's data, shut {name} down and run 'cardume standby add {name}'. To continue \
             with this cluster's, run 'cardume standby promote {name}'. Until then it is not started here."
        );
        found.add(Code::PromotedElsewhere, name, Severity::Critical, text, advice);
    }
    for subscription in &state.sites.subscriptions {
        let Some((failed, source)) = subscription.failure.as_ref().zip(subscription.settings.source.as_ref()) else {
            continue;
        };
        let (name, target) = (&source.name, &subscription.settings.target);
        let text = format!("Instances of cluster '{name}' have no standby copy (job {}): {}.", failed.job, failed.text);
        let advice = format!(
            "Remove the cause; the master tries again every 5 minutes. 'cardume standby unfollow --target {target}' ends that."
        );
        found.add(Code::StandbyIncomplete, name, Severity::Warning, text, advice);
    }
    for (instance, copy) in copies(state) {
        let (name, target) = (&instance.name, &copy.settings.target);
        missing_bridge(found, instance);
        if let Some((text, command)) = failure_of(state, instance, copy) {
            let advice = format!("Remove the cause, then run 'cardume standby {command} {name}'.");
            found.add(Code::StandbyFailing, name, Severity::Warning, text, advice);
        }
        if let Some(held) = copy.content.as_ref().filter(|_| is_stale(state, instance, copy, now)) {
            let (time, limit) = (date_time_utc(held.time), duration_text(copy.settings.max_age_s));
            let fault =
                if held.time.is_future(now) { "in the future".into() } else { format!("more than {limit} ago") };
            let text = format!("The standby copy {name} has the data of {time}, which is {fault}.");
            let advice = format!(
                "Check that its source makes backups to '{target}', and the clocks of both clusters. 'cardume standby \
                 update {name}' says whether the target has a newer backup."
            );
            found.add(Code::StandbyStale, name, Severity::Warning, text, advice);
        }
    }
}

/// A test cannot show this, because it replaces the copy's networks with one of its own.
fn missing_bridge(found: &mut Findings<'_>, copy: &Instance) {
    let (state, name) = (found.state, &copy.name);
    let Some(bridges) = found.survey.facts(copy.primary).and_then(|facts| facts.probes.bridges.as_ref()) else {
        return found.keep(Code::StandbyBridgeMissing, name);
    };
    let link_of = |nic| Some(state.nicparams_of(copy, nic).get("link").and_then(ParamValue::as_text)?.to_owned());
    let mut links = copy.nics.iter().filter_map(link_of);
    if let Some(bridge) = links.find(|link| bridges.get(link) == Some(&BridgeState::Missing)) {
        let node = state.node_name(copy.primary);
        let text = format!("The standby copy {name} would not start: {node} has no bridge {bridge}.");
        let advice = format!("Create that bridge, or name another with 'cardume standby add --map THERE=HERE {name}'.");
        found.add(Code::StandbyBridgeMissing, name, Severity::Warning, text, advice);
    }
}
