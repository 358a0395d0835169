//! Adding, changing and removing the rule sets of the guests' firewall.

use std::collections::{BTreeMap, BTreeSet};

use model::firewall::{AntiSpoofing, FirewallChange, Following, Peer, Rule, RuleSet, RuleSets, Verdict, check_machine};
use model::{Command, Instance, InstanceId, Level, NodeId, State};
use placement::Need;
use protocol::agent::calls;
use protocol::op::{FirewallAdd, FirewallRemove, FirewallSetParams};
use protocol::{Failure, FailureExt};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::fit;
use crate::ops::{after_commands, wrong_input, wrong_state};

/// Name of the step that commits a [`Plan`].
const CHANGE: &str = "change";

#[derive(Serialize, Deserialize)]
struct Plan {
    change: FirewallChange,
    /// The instances to which the set applies before or after the change.
    affected: Vec<InstanceId>,
}

pub async fn add(ctx: &Context, FirewallAdd { set_name, settings }: FirewallAdd) -> Result<(), Halt> {
    let op = FirewallSetParams { set_name, settings, ..FirewallSetParams::default() };
    create(ctx, &op.set_name, |state| changed(state, RuleSet::default(), &op)).await
}

/// Adds a set as a backup has it, whether or not the instances and networks in its rules exist.
pub async fn restore(ctx: &Context, name: &str, change: FirewallChange) -> Result<(), Halt> {
    create(ctx, name, |_| Ok(change)).await
}

async fn create(
    ctx: &Context,
    name: &str,
    change: impl FnOnce(&State) -> Result<FirewallChange, Failure>,
) -> Result<(), Halt> {
    let check_unused = |state: &State| {
        if state.firewall.sets.contains_key(name) {
            let text = format!("Rule set '{name}' exists already; see 'cardume firewall modify'");
            return Err(Failure::name_in_use(text).at("set_name"));
        }
        Ok(())
    };
    let plan = plan(ctx, name, |state| check_unused(state).and_then(|()| change(state))).await?;
    // While the servers were asked, an instance may have brought the set along, which takes no lock.
    if !ctx.is_done(CHANGE) {
        check_unused(&ctx.state())?;
    }
    // It may also do so while this proposal is on its way, which only the state machine can see.
    let unused = Command::Firewall(FirewallChange::RequireUnused(name.to_owned()));
    commit(ctx, (ctx.state().level >= Level::UNUSED_RULE_SET_NAMES).then_some(unused), plan).await
}

pub async fn set_params(ctx: &Context, op: FirewallSetParams) -> Result<(), Halt> {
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

pub async fn remove(ctx: &Context, op: FirewallRemove) -> Result<(), Halt> {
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

/// Returns the command that gives those sets the rules of the source. It belongs after the one that records the backup.
pub fn follow_rules(state: &State, instance: InstanceId, sets: &RuleSets) -> Option<Command> {
    (state.level >= Level::FOLLOWED_RULE_SETS && !sets.is_empty())
        .then(|| Command::Firewall(FirewallChange::Follow { instance, sets: sets.clone() }))
}

/// Warns of the sets that protect a standby copy differently than its source.
pub async fn warn_of_differences(ctx: &Context, instance: InstanceId, sets: &RuleSets) -> Result<(), Halt> {
    let state = ctx.state();
    if state.level < Level::FOLLOWED_RULE_SETS {
        return Ok(());
    }
    for (name, set) in sets {
        if state.firewall.sets.get(name).is_none_or(|own| own.filters_like(set)) {
            continue;
        }
        let why = match state.following(name, instance) {
            Following::Yes | Following::Newer => continue,
            Following::Edited => "it was edited here, or differed from the start".to_owned(),
            Following::Shared(other) => format!("it also applies to '{other}', which is no copy from that site"),
        };
        ctx.warn(format!(
            "The rule set '{name}' differs from the source's, and stays as it is because {why}. Compare 'cardume firewall \
             info {name}' at both sites: a set that you make equal follows from then on"
        ))
        .await?;
    }
    Ok(())
}

/// Returns the rules with the stored names of instances and networks. Only a rule of the `old` set may name a removed one.
fn resolved(state: &State, old: &RuleSet, rules: &[Rule], parameter: &'static str) -> Result<Vec<Rule>, Failure> {
    let rules = with_full_names(state, rules, parameter, |peer| old.names(peer))?;
    for rule in rules.iter().filter(|rule| !old.rules.iter().any(|other| other.is_same_as(rule))) {
        check_recognisable(state, rule).map_err(|why| wrong_state(why).at(parameter))?;
    }
    Ok(rules)
}

fn with_full_names(
    state: &State,
    rules: &[Rule],
    parameter: &'static str,
    is_exempt: impl Fn(&Peer) -> bool,
) -> Result<Vec<Rule>, Failure> {
    let (instances, networks, mut rules) = (state.instance_names(), state.network_names(), rules.to_vec());
    for rule in &mut rules {
        for peer in rule.peers_mut() {
            let (stays, known, name) = match (is_exempt(&*peer), peer) {
                (stays, Peer::Instance(name)) => (stays, &instances, name),
                (stays, Peer::Network(name)) => (stays, &networks, name),
                (_, Peer::Addresses(_) | Peer::Tag(_)) => continue,
            };
            if !stays {
                *name = known.find(name).at(parameter)?.to_owned();
            }
        }
        rule.check_readable().map_err(|why| wrong_input(format!("With its full names, {why}")).at(parameter))?;
    }
    Ok(rules)
}

/// Refuses a rule that is to keep an instance away, and would let it pass because its address is not known.
fn check_recognisable(state: &State, rule: &Rule) -> Result<(), String> {
    let shut_out = if rule.verdict == Verdict::Deny { std::slice::from_ref(&rule.class) } else { &rule.exceptions[..] };
    let is_named = |instance: &Instance| {
        shut_out.iter().flat_map(|class| &class.peers).any(|peer| match peer {
            Peer::Instance(name) => instance.name == *name,
            Peer::Tag(tag) => instance.tags.contains(tag),
            Peer::Addresses(_) | Peer::Network(_) => false,
        })
    };
    match state
        .instances
        .values()
        .find(|instance| instance.nics.iter().any(|nic| nic.ip.is_none()) && is_named(instance))
    {
        Some(instance) => Err(format!(
            "The rule '{rule}' can't recognise instance '{}', which has a NIC without a configured IP address. Nothing was \
             changed; set the address with 'cardume instance modify --net', or name the network",
            instance.name
        )),
        None => Ok(()),
    }
}

fn changed(state: &State, old: RuleSet, op: &FirewallSetParams) -> Result<FirewallChange, Failure> {
    let (name, settings) = (op.set_name.clone(), op.settings.clone());
    for rules in settings.rules.iter().chain([&op.add_rules]) {
        model::limits::FIREWALL_SET_ENTRIES
            .check(rules.len())
            .map_err(|limit| wrong_input(format!("The list of rules {limit}")))?;
    }
    let rules = resolved(state, &old, settings.rules.as_ref().unwrap_or(&old.rules), "rules")?;
    let added = resolved(state, &old, &op.add_rules, "add_rules")?;
    let removed = resolved(state, &old, &op.remove_rules, "remove_rules")?;
    let mut set = RuleSet {
        rules,
        incoming: settings.incoming.unwrap_or(old.incoming),
        outgoing: settings.outgoing.unwrap_or(old.outgoing),
        anti_spoofing: settings.anti_spoofing.unwrap_or(old.anti_spoofing),
        extra_addresses: settings.extra_addresses.map_or(old.extra_addresses, BTreeSet::from_iter),
        tags: settings.tags.map_or(old.tags, BTreeSet::from_iter),
    };
    for rule in &removed {
        if !set.rules.iter().any(|other| other.is_same_as(rule)) {
            let text = format!("Rule set '{name}' has no rule '{rule}'; see 'cardume firewall info {name}'");
            return Err(wrong_input(text).at("remove_rules"));
        }
        set.rules.retain(|other| !other.is_same_as(rule));
    }
    for rule in &added {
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
) -> Result<(), Halt> {
    commit(ctx, None, plan(ctx, name, change).await?).await
}

async fn plan(
    ctx: &Context,
    name: &str,
    change: impl FnOnce(&State) -> Result<FirewallChange, Failure>,
) -> Result<Plan, Halt> {
    let check = || async move {
        let state = ctx.state();
        let change = change(&state)?;
        let next = after_commands(&state, ctx.now(), vec![Command::Firewall(change.clone())]).map_err(Failure::from)?;
        let after = &next.firewall;
        let covered = Vec::from_iter(state.instances.values().filter(|instance| after.applies(name, instance)));
        check_enforceable(ctx, &covered).await?;
        let is_affected =
            |instance: &&Instance| after.applies(name, instance) || state.firewall.applies(name, instance);
        let affected = Vec::from_iter(state.instances.values().filter(is_affected).map(|instance| instance.id));
        // Before the change, at which a dry run ends.
        if affected.is_empty() && after.sets.contains_key(name) {
            ctx.log("The rule set applies to no instance yet").await?;
        }
        for warning in warnings(&state, &next, name, &affected) {
            ctx.warn(warning).await?;
        }
        if ctx.is_dry_run() {
            warn_of_muted(ctx, &next, &affected).await?;
        }
        Ok(Plan { change, affected })
    };
    ctx.step("check", check).await
}

async fn commit(ctx: &Context, condition: Option<Command>, Plan { change, affected }: Plan) -> Result<(), Halt> {
    ctx.commit(CHANGE, condition.into_iter().chain([Command::Firewall(change)]).collect()).await?;
    enforce(ctx, &affected).await?;
    Ok(())
}

/// Returns what is wrong with the rules of a changed set, and what the change has made wrong in its instances' other sets.
fn warnings(before: &State, after: &State, name: &str, affected: &[InstanceId]) -> Vec<String> {
    let instances = affected.iter().filter_map(|id| after.instances.get(id));
    let others =
        BTreeSet::from_iter(instances.flat_map(|instance| after.firewall.sets_of(instance)).map(|(other, _)| other));
    let mut warnings = after.rule_warnings(name);
    for other in others.into_iter().filter(|other| *other != name) {
        let known = before.rule_warnings(other);
        let new = after.rule_warnings(other).into_iter().filter(|warning| !known.contains(warning));
        warnings.extend(new.map(|warning| format!("Rule set '{other}': {warning}")));
    }
    warnings
}

/// Warns of what is wrong with the sets that name one of these tags as a peer, and returns their instances.
pub async fn follow_tags(ctx: &Context, tags: &BTreeSet<String>) -> Result<Vec<InstanceId>, Halt> {
    let (state, peers) = (ctx.state(), Vec::from_iter(tags.iter().cloned().map(Peer::Tag)));
    let sets = Vec::from_iter(state.firewall.sets.iter().filter(|(_, set)| peers.iter().any(|peer| set.names(peer))));
    for (name, _) in &sets {
        for warning in state.rule_warnings(name) {
            ctx.warn(format!("Rule set '{name}': {warning}")).await?;
        }
    }
    let has_one = |instance: &&Instance| sets.iter().any(|(name, _)| state.firewall.applies(name, instance));
    Ok(state.instances.values().filter(has_one).map(|instance| instance.id).collect())
}

fn running_on(state: &State, instance: &Instance) -> Option<NodeId> {
    instance.owner.filter(|owner| state.live(owner.node) == Some(*owner)).map(|owner| owner.node)
}

/// Refuses rules for guests whose nodes can't load them, and warns of their other nodes.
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

async fn warn_of_muted(ctx: &Context, state: &State, ids: &[InstanceId]) -> Result<(), Halt> {
    let instances = Vec::from_iter(BTreeSet::from_iter(ids).into_iter().filter_map(|id| state.instances.get(id)));
    let muted = Vec::from_iter(
        instances.iter().filter(|instance| lacks_address(state, instance)).map(|instance| instance.name.as_str()),
    );
    if !muted.is_empty() {
        ctx.warn(format!(
            "A NIC without a configured IP address can send no IPv4 under anti-spoofing=ip. Give it its address with \
             'cardume instance modify --net', or use anti-spoofing=mac. This concerns {}",
            muted.join(", ")
        ))
        .await?;
    }
    Ok(())
}

/// Waits until the committed rules of these instances are in force.
pub async fn enforce(ctx: &Context, ids: &[InstanceId]) -> Result<(), Halt> {
    let (state, index) = (ctx.state(), ctx.world().applied_index());
    warn_of_muted(ctx, &state, ids).await?;
    let nodes = BTreeSet::from_iter(ids.iter().filter_map(|id| running_on(&state, state.instances.get(id)?)));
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
