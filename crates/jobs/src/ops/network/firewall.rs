//! Adding, changing and removing the rule sets of the guests' firewall.

use std::collections::{BTreeMap, BTreeSet};

use model::firewall::{AntiSpoofing, FirewallChange, RuleSet, RuleSets, check_machine};
use model::{Command, ErrorReason, Instance, InstanceId, NodeId, State};
use placement::Need;
use protocol::agent::calls;
use protocol::op::{FirewallAdd, FirewallRemove, FirewallSetParams};
use protocol::{Failure, FailureExt};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::fit;
use crate::ops::{wrong_input, wrong_state};

#[derive(Serialize, Deserialize)]
struct Plan {
    change: FirewallChange,
    /// The instances to which the set applies before or after the change.
    affected: Vec<InstanceId>,
}

pub async fn add(ctx: &Context, FirewallAdd { set_name, settings }: FirewallAdd) -> Result<Value, Halt> {
    let op = FirewallSetParams { set_name, settings, ..FirewallSetParams::default() };
    execute(ctx, &op.set_name, |state| {
        if state.firewall.sets.contains_key(&op.set_name) {
            let text = format!("Rule set '{}' exists already; see 'cardume firewall modify'", op.set_name);
            return Err(wrong_state(text).because(ErrorReason::NameInUse).at("set_name"));
        }
        changed(state, RuleSet::default(), &op)
    })
    .await
}

pub async fn set_params(ctx: &Context, op: FirewallSetParams) -> Result<Value, Halt> {
    let name = &op.set_name;
    execute(ctx, name, |state| {
        let old = state.firewall.sets.get(name).ok_or_else(|| Failure::from(state.rule_set_names().unknown(name)))?;
        if op == (FirewallSetParams { set_name: name.clone(), ..FirewallSetParams::default() }) {
            return Err(wrong_input("Please pass at least one modification"));
        }
        changed(state, old.clone(), &op)
    })
    .await
}

pub async fn remove(ctx: &Context, op: FirewallRemove) -> Result<Value, Halt> {
    let name = &op.set_name;
    execute(ctx, name, |state| match state.instances.values().find(|instance| state.firewall.applies(name, instance)) {
        Some(instance) if !op.force => Err(wrong_state(format!(
            "Rule set '{name}' applies to instance '{}'. Nothing was changed; detach it from its instances and tags, or \
             use --force",
            instance.name
        ))),
        Some(_) | None => Ok(FirewallChange::Remove(name.clone())),
    })
    .await
}

/// Returns the command that gives a clone, an import or a restored instance the rule sets of its original.
pub fn inherit(instance: InstanceId, sets: RuleSets) -> Option<Command> {
    (!sets.is_empty()).then_some(Command::Firewall(FirewallChange::Inherit { instance, sets, exclusive: false }))
}

/// Returns the command that gives a standby copy the rule sets of its source and no others.
pub async fn follow(ctx: &Context, instance: InstanceId, sets: RuleSets) -> Result<Option<Command>, Halt> {
    let mut dropped = ctx.state().firewall.attached.get(&instance).cloned().unwrap_or_default();
    dropped.retain(|name| !sets.contains_key(name));
    if dropped.is_empty() {
        return Ok(inherit(instance, sets));
    }
    for name in dropped {
        ctx.warn(format!("The backup lacks the rule set '{name}', so the update detaches it from the copy")).await?;
    }
    Ok(Some(Command::Firewall(FirewallChange::Inherit { instance, sets, exclusive: true })))
}

fn changed(state: &State, old: RuleSet, op: &FirewallSetParams) -> Result<FirewallChange, Failure> {
    let (name, settings) = (op.set_name.clone(), op.settings.clone());
    let mut set = RuleSet {
        rules: settings.rules.unwrap_or(old.rules),
        incoming: settings.incoming.unwrap_or(old.incoming),
        outgoing: settings.outgoing.unwrap_or(old.outgoing),
        anti_spoofing: settings.anti_spoofing.unwrap_or(old.anti_spoofing),
        extra_addresses: settings.extra_addresses.map_or(old.extra_addresses, BTreeSet::from_iter),
        tags: settings.tags.map_or(old.tags, BTreeSet::from_iter),
    };
    for count in [set.rules.len(), op.add_rules.len()] {
        model::limits::FIREWALL_SET_ENTRIES
            .check(count)
            .map_err(|limit| wrong_input(format!("The list of rules {limit}")))?;
    }
    for rule in &op.remove_rules {
        if !set.rules.iter().any(|other| other.is_same_as(rule)) {
            let text = format!("Rule set '{name}' has no rule '{rule}'; see 'cardume firewall info {name}'");
            return Err(wrong_input(text).at("remove_rules"));
        }
        set.rules.retain(|other| !other.is_same_as(rule));
    }
    for rule in &op.add_rules {
        set.rules.retain(|other| !other.is_same_as(rule));
        set.rules.push(rule.clone());
    }

    let ids = |names: &[String], parameter: &'static str| -> Result<BTreeSet<InstanceId>, Failure> {
        names.iter().map(|name| Ok(state.find_instance(name).at(parameter)?.id)).collect()
    };
    let (mut attach, mut detach) = (ids(&op.attach, "attach")?, ids(&op.detach, "detach")?);
    if let Some(id) = detach.iter().find(|id| !state.firewall.is_attached(&name, **id)) {
        let instance = &state.instances[id].name;
        let text = format!(
            "Rule set '{name}' is not attached to instance '{instance}'. If it applies through a tag, remove that"
        );
        return Err(wrong_input(text).at("detach"));
    }
    if let Some(names) = &settings.instances {
        attach.extend(ids(names, "instances")?);
        detach.extend(state.firewall.attached.keys().filter(|id| state.firewall.is_attached(&name, **id)));
    }
    Ok(FirewallChange::Set { name, set: Box::new(set), attach, detach })
}

async fn execute(
    ctx: &Context,
    name: &str,
    change: impl FnOnce(&State) -> Result<FirewallChange, Failure>,
) -> Result<Value, Halt> {
    let check = || async move {
        let state = ctx.state();
        let change = change(&state)?;
        let after = state.firewall_after(&change).map_err(Failure::from)?;
        let covered = Vec::from_iter(state.instances.values().filter(|instance| after.applies(name, instance)));
        check_enforceable(ctx, &covered).await?;
        let is_affected =
            |instance: &&Instance| after.applies(name, instance) || state.firewall.applies(name, instance);
        let affected = state.instances.values().filter(is_affected).map(|instance| instance.id).collect();
        Ok(Plan { change, affected })
    };
    let Plan { change, affected } = ctx.step("check", check).await?;
    ctx.commit("change", vec![Command::Firewall(change)]).await?;
    if affected.is_empty() && ctx.state().firewall.sets.contains_key(name) {
        ctx.log("The rule set applies to no instance yet").await?;
    }
    enforce(ctx, &affected).await?;
    Ok(Value::Null)
}

fn running_on(state: &State, instance: &Instance) -> Option<NodeId> {
    instance.owner.filter(|owner| state.live(owner.node) == Some(*owner)).map(|owner| owner.node)
}

/// Refuses rules for guests whose nodes would have to disconnect them, and warns of their other nodes.
pub async fn check_enforceable(ctx: &Context, instances: &[&Instance]) -> Result<(), Halt> {
    let (state, mut nodes, mut others) = (ctx.state(), BTreeMap::new(), BTreeSet::new());
    for instance in instances {
        if !instance.nics.is_empty() {
            check_machine(&instance.hypervisor, &state.hvparams_of(instance, &instance.hvparams)).map_err(|why| {
                wrong_state(format!("Instance '{}' can't have a rule set: {why}. Nothing was changed", instance.name))
            })?;
            nodes.extend(running_on(&state, instance).map(|node| (node, &instance.name)));
            others.extend(instance.secondaries.iter().copied().chain([instance.primary]));
        }
    }
    others.retain(|node| !nodes.contains_key(node) && state.live(*node).is_some());
    for node in others {
        // A node that does not answer is checked when it gets a guest.
        if let Ok(Some(why)) = why_unable(ctx, node).await.caught()? {
            ctx.warn(format!(
                "Node '{}' can't start or take over an instance that has a rule set: {why}",
                state.node_name(node)
            ))
            .await?;
        }
    }
    for (node, instance) in nodes {
        if let Some(why) = why_unable(ctx, node).await? {
            let node = state.node_name(node);
            return Err(wrong_state(format!(
                "Instance '{instance}' runs on node '{node}', and {why}. Nothing was changed"
            ))
            .into());
        }
    }
    Ok(())
}

async fn why_unable(ctx: &Context, node: NodeId) -> Result<Option<String>, Halt> {
    let inventory = fit::survey(ctx, &ctx.state(), node, &[Need::Firewall]).await?.inventory.unwrap_or_default();
    Ok(inventory.lacks(&Need::Firewall).map(str::to_owned))
}

/// Waits until the committed rules of these instances are in force.
pub async fn enforce(ctx: &Context, ids: &[InstanceId]) -> Result<(), Halt> {
    let (state, index) = (ctx.state(), ctx.world().applied_index());
    let instances = Vec::from_iter(ids.iter().filter_map(|id| state.instances.get(id)));
    let muted = Vec::from_iter(
        instances.iter().filter(|instance| lacks_address(&state, instance)).map(|instance| instance.name.as_str()),
    );
    if !muted.is_empty() {
        ctx.warn(format!(
            "A NIC without a configured IP address can send no IPv4 under anti-spoofing=ip. Give it its address with \
             'cardume instance modify --net', or use anti-spoofing=mac. This concerns {}",
            muted.join(", ")
        ))
        .await?;
    }
    let nodes = BTreeSet::from_iter(instances.iter().filter_map(|instance| running_on(&state, instance)));
    for node in nodes {
        let applied = async {
            ctx.call(node, calls::CaughtUp { index }).await?;
            ctx.call(node, calls::ApplyFirewall).await
        };
        applied.await.reword(|why| {
            let node = state.node_name(node);
            format!("The change is stored, but node '{node}' has not confirmed it: {why}. The node keeps trying")
        })?;
    }
    Ok(())
}

fn lacks_address(state: &State, instance: &Instance) -> bool {
    let sets = Vec::from_iter(state.firewall.sets_of(instance).map(|(_, set)| set));
    sets.iter().any(|set| set.anti_spoofing == AntiSpoofing::Ip)
        && sets.iter().all(|set| set.extra_addresses.is_empty())
        && instance.nics.iter().any(|nic| nic.ip.is_none())
}
