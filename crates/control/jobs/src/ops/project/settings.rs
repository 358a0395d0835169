//! `OP_PROJECT_ADD` and `OP_PROJECT_SET_PARAMS`.

use std::collections::BTreeSet;

use model::firewall::{AntiSpoofing, FirewallChange, RuleSet, Verdict};
use model::network::Subnet;
use model::project::{DEFAULT_MEMBER_QUOTA, Project, ProjectChange, Resource, own_name};
use model::{Command, State, Timestamp};
use protocol::op::{NetworkAdd, ProjectSettings, QuotaLimit, parse_project_end};
use protocol::{Failure, FailureExt};

use super::find_project;
use crate::context::{Context, Halt};
use crate::ops::network::{self, find_network};
use crate::ops::{preview_command, wrong_input, wrong_state};

/// The private address ranges (RFC 1918). Through NAT, a guest would reach them with a server's address.
const SITE_RANGES: &str = "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16";

fn set(name: &str, project: Project, replaces: Option<u64>) -> Command {
    Command::Project(ProjectChange::Set { name: name.to_owned(), project: Box::new(project), replaces })
}

pub async fn add(ctx: &Context, op: ProjectSettings) -> Result<(), Halt> {
    let (name, own) = (&op.project_name, own_name(&op.project_name));
    let check = || async {
        let state = ctx.state();
        if state.project(name).is_some() {
            let text = format!("Project '{name}' exists already; see 'cardume project modify'");
            return Err(Failure::name_in_use(text).at("project_name").into());
        }
        let initial = Project { member_quota: DEFAULT_MEMBER_QUOTA.into(), ..Project::default() };
        let project = changed(ctx, &state, initial, &op)?;
        let subnet = match state.network_by_name(&own) {
            _ if op.networks.is_some() => None,
            // An earlier project of this name has left it.
            Some((_, network)) if network.is_private() => None,
            Some(_) => return Err(wrong_state(format!("Network '{own}' is not private; give --networks")).into()),
            None => Some(free_subnet(&state)?),
        };
        Ok((project, subnet))
    };
    let (mut project, subnet): (Project, Option<Subnet>) = ctx.step("check", check).await?;
    if let Some(subnet) = subnet {
        network::add(&ctx.within("network"), private_network(&own, subnet)).await?;
        ctx.log(format!(" - INFO: Added the private network {own}, {subnet}")).await?;
    }
    if op.networks.is_none() {
        project.networks = vec![find_network(&ctx.state(), &own)?];
    }
    let defaults = DEFAULT_MEMBER_QUOTA.iter().filter(|(resource, _)| op.limits(*resource)[1].is_none());
    let defaults = Vec::from_iter(defaults.map(|(resource, limit)| format!("{limit} {}", resource.unit())));
    if !defaults.is_empty() {
        ctx.log(format!(" - INFO: By default, each member may have {}", defaults.join(", "))).await?;
    }
    if project.quota.is_empty() && project.member_quota.is_empty() {
        ctx.warn("The project has no quota, so one member can fill the cluster; see 'cardume project modify'").await?;
    }
    super::class::warn_of_large_templates(ctx, &project).await?;
    let rules = rule_set(&ctx.state(), &project)?;
    let mut commands = vec![set(name, project, None)];
    if !ctx.state().firewall.sets.contains_key(&own) {
        let (set, attach, detach) = (Box::new(rules), BTreeSet::new(), BTreeSet::new());
        commands.push(Command::Firewall(FirewallChange::Set { name: own, set, attach, detach }));
    }
    ctx.commit("add", commands).await.map(drop)
}

pub async fn set_params(ctx: &Context, op: ProjectSettings) -> Result<(), Halt> {
    let name = &op.project_name;
    let check = || async {
        let state = ctx.state();
        let old = find_project(&state, name)?;
        if op == (ProjectSettings { project_name: name.clone(), ..ProjectSettings::default() }) {
            return Err(wrong_input("Please pass at least one modification").into());
        }
        Ok((changed(ctx, &state, old.clone(), &op)?, old.revision()))
    };
    let (project, revision) = ctx.step("check", check).await?;
    super::class::warn_of_large_templates(ctx, &project).await?;
    let rules = follow_networks(ctx, name, &project).await?;
    ctx.commit("set", rules.into_iter().chain([set(name, project, Some(revision))]).collect()).await?;
    if let Err(excess) = super::class::check_within_quotas(&ctx.state(), name) {
        ctx.warn(format!("{}. Nothing is stopped or removed for that, but it can't grow", excess.text)).await?;
    }
    Ok(())
}

/// Returns the change that keeps the site closed except for the project's new networks. An edited rule is the owner's.
async fn follow_networks(ctx: &Context, name: &str, project: &Project) -> Result<Option<Command>, Halt> {
    let (state, own) = (ctx.state(), own_name(name));
    let (old, new) = (rule_set(&state, find_project(&state, name)?)?.rules, rule_set(&state, project)?.rules);
    let Some(mut set) = state.firewall.sets.get(&own).filter(|_| old != new).cloned() else { return Ok(None) };
    let Some(index) = set.rules.iter().position(|rule| old.contains(rule)) else {
        ctx.warn(format!("Rule set '{own}' was edited, so adapt it to the networks with 'cardume firewall modify'"))
            .await?;
        return Ok(None);
    };
    set.rules.splice(index..=index, new);
    let (set, attach, detach) = (Box::new(set), BTreeSet::new(), BTreeSet::new());
    Ok(Some(Command::Firewall(FirewallChange::Set { name: own, set, attach, detach })))
}

/// Looks up each name of a list, if that is given. An empty name stands for an empty list on the command line.
fn resolved<T, List: FromIterator<T>>(
    names: Option<&Vec<String>>,
    old: List,
    find: impl Fn(&String) -> Result<T, Failure>,
) -> Result<List, Failure> {
    let mut seen = BTreeSet::new();
    let Some(names) = names else { return Ok(old) };
    names.iter().filter(|name| !name.is_empty() && seen.insert(*name)).map(find).collect()
}

fn changed(ctx: &Context, state: &State, old: Project, op: &ProjectSettings) -> Result<Project, Failure> {
    let accounts = &state.accounts;
    let known =
        |kind, name: &String, exists: bool| exists.then(|| name.clone()).ok_or_else(|| Failure::unknown(kind, name));
    let template = |name: &String| -> Result<_, Failure> {
        let instance = state.find_instance(name)?;
        if instance.is_template() || old.templates.contains(&instance.id) {
            return Ok(instance.id);
        }
        Err(wrong_state(format!(
            "Instance '{0}' is no template. Members can read all of a template's data; if that is fine, run 'cardume \
             instance modify -B template=yes {0}'",
            instance.name
        )))
    };
    let mut project = Project {
        templates: resolved(op.templates.as_ref(), old.templates.clone(), template).at("templates")?,
        members: resolved(op.members.as_ref(), old.members, |name| {
            known("User", name, accounts.users.contains_key(name))
        })
        .at("members")?,
        groups: resolved(op.groups.as_ref(), old.groups, |name| {
            known("User group", name, accounts.groups.contains_key(name))
        })
        .at("groups")?,
        networks: resolved(op.networks.as_ref(), old.networks, |name| find_network(state, name)).at("networks")?,
        pools: resolved(op.pools.as_ref(), old.pools, |name| Ok(state.find_pool(name)?.id)).at("pools")?,
        ends: end(ctx, state, op, old.ends).at("ends")?,
        quota: old.quota,
        member_quota: old.member_quota,
        has_ended: old.has_ended,
    };
    for resource in Resource::ALL {
        for (quota, limit) in [&mut project.quota, &mut project.member_quota].into_iter().zip(op.limits(resource)) {
            match limit {
                Some(QuotaLimit::AtMost(limit)) => quota.insert(resource, limit),
                Some(QuotaLimit::Lifted(_)) => quota.remove(&resource),
                None => None,
            };
        }
    }
    let replaces = state.project(&op.project_name).map(Project::revision);
    preview_command(ctx, state, set(&op.project_name, project.clone(), replaces))?;
    Ok(project)
}

fn end(
    ctx: &Context,
    state: &State,
    op: &ProjectSettings,
    old: Option<Timestamp>,
) -> Result<Option<Timestamp>, Failure> {
    let Some(text) = &op.ends else { return Ok(old) };
    let ends = parse_project_end(text).map_err(|why| wrong_input(format!("Invalid end date '{text}': {why}")))?;
    let has_instances = state.instances_of_project(&op.project_name).next().is_some();
    // A mistyped year would stop every guest at once.
    if ends != old && has_instances && ends.is_some_and(|ends| ends <= ctx.now()) {
        return Err(wrong_input(format!("The end date '{text}' has passed, so the members would get no warning")));
    }
    Ok(ends)
}

/// Returns a subnet with room for 1,021 guests, far from those that sites usually begin with.
fn free_subnet(state: &State) -> Result<Subnet, Failure> {
    let all = (224..240).flat_map(|second| (0..64).map(move |third| format!("10.{second}.{}.0/22", 4 * third)));
    let is_free = |subnet: &Subnet| {
        let addresses = state.nodes.values().flat_map(|node| [node.primary_ip, node.secondary_ip]);
        addresses.into_iter().all(|address| address.octets()[..2] != subnet.address(0).octets()[..2])
            && state.networks.values().filter_map(|network| network.subnet).all(|other| !other.overlaps(*subnet))
    };
    let free = all.filter_map(|text| text.parse::<Subnet>().ok()).find(is_free);
    free.ok_or_else(|| wrong_state("No subnet is free for the project's network; add one, and give it with --networks"))
}

fn private_network(name: &str, subnet: Subnet) -> NetworkAdd {
    NetworkAdd {
        network_name: name.to_owned(),
        network: Some(subnet),
        gateway: None,
        private: true,
        dhcp: None,
        nameservers: None,
        network6: None,
        gateway6: None,
        mac_prefix: None,
        add_reserved_ips: None,
        conflicts_check: true,
        tags: BTreeSet::new(),
    }
}

/// Closes the site, except for the project's networks. A private network checks IP addresses and answers DNS queries by
/// itself. In any other, guests may depend on the site's DHCP and DNS servers.
fn rule_set(state: &State, project: &Project) -> Result<RuleSet, Failure> {
    let networks = || super::joining::networks(state, project);
    let closed = networks().filter(|network| network.subnet.is_some_and(|subnet| subnet.address(0).is_private()));
    let mut rule = format!("out deny any to {SITE_RANGES}");
    rule.extend(closed.map(|network| format!(" except to network:{}", network.name)));
    if networks().any(|network| !network.is_private()) {
        rule += " except udp 53 except tcp 53";
    }
    let rules = vec![rule.parse().map_err(|why: String| Failure::failed(why))?];
    Ok(RuleSet { rules, incoming: Verdict::Allow, anti_spoofing: AntiSpoofing::Mac, ..RuleSet::default() })
}
