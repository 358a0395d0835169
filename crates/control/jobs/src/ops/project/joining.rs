//! What a new instance gets from its project.

use model::firewall::RuleSets;
use model::network::{Network, POOL};
use model::pool::Pool;
use model::project::{Assignment, Project, ProjectChange, own_name};
use model::{Command, Instance, InstanceId, State};
use protocol::op::{InstanceCreate, NicRequest};
use protocol::{Failure, FailureExt};

use super::find_project;
use crate::context::Context;
use crate::ops::network::firewall::inherit;
use crate::ops::{after_commands, wrong_input};

/// Returns those of a project's networks that still exist.
pub fn networks<'a>(state: &'a State, project: &'a Project) -> impl Iterator<Item = &'a Network> {
    project.networks.iter().filter_map(|id| state.networks.get(id))
}

/// Likewise its pools.
pub fn pools<'a>(state: &'a State, project: &'a Project) -> impl Iterator<Item = Pool> + 'a {
    project.pools.iter().filter_map(|id| state.pool(*id))
}

pub fn nic_in(network: &Network) -> NicRequest {
    let ip = network.subnet.map(|_| POOL.to_owned());
    NicRequest { network: Some(network.name.clone()), ip, ..NicRequest::default() }
}

/// Gives the project's defaults to the NICs and disks of a request that have no place yet.
pub fn complete(state: &State, request: &mut InstanceCreate) -> Result<(), Failure> {
    let Some(name) = &request.project else { return Ok(()) };
    let project = find_project(state, name).at("project")?;
    let is_open = |nic: &&mut NicRequest| [&nic.network, &nic.link, &nic.mode].iter().all(|it| it.is_none());
    for nic in request.nics.iter_mut().filter(is_open) {
        let text = format!("Project '{name}' has no network. Give it one, name the NIC's network, or use --no-nics");
        let default = nic_in(networks(state, project).next().ok_or_else(|| wrong_input(text))?);
        (nic.network, nic.ip) = (default.network, nic.ip.take().or(default.ip));
    }
    for disk in request.disks.iter_mut().filter(|disk| disk.pool.is_none() && disk.vg.is_none() && disk.adopt.is_none())
    {
        disk.pool = pools(state, project).next().map(|pool| pool.name);
    }
    Ok(())
}

/// Returns the NICs of a clone: those of its source that are in the project's networks, or else one in the default.
pub fn nics_of_clone(state: &State, project: &Project, source: &Instance) -> Vec<NicRequest> {
    let kept = source.nics.iter().filter_map(|nic| nic.network.filter(|id| project.networks.contains(id)));
    let kept = Vec::from_iter(kept.filter_map(|id| state.networks.get(&id)).map(nic_in));
    if !kept.is_empty() || source.nics.is_empty() {
        return kept;
    }
    Vec::from_iter(networks(state, project).next().map(nic_in))
}

/// Puts the disks of a clone into pools that the project offers.
pub fn confine_disks(state: &State, project: &Project, request: &mut InstanceCreate) {
    let offered = Vec::from_iter(pools(state, project).map(|pool| pool.name));
    let Some(default) = offered.first() else { return };
    for disk in request.disks.iter_mut().filter(|disk| disk.pool.as_ref().is_none_or(|pool| !offered.contains(pool))) {
        (disk.pool, disk.vg) = (Some(default.clone()), None);
    }
}

/// Returns the commands that belong in one entry with the addition of an instance.
pub fn commands(
    state: &State,
    request: &InstanceCreate,
    instance: InstanceId,
    template: Option<InstanceId>,
) -> Vec<Command> {
    let Some(project) = request.project.clone() else { return Vec::new() };
    let name = own_name(&project);
    let set = state.firewall.sets.get(&name).filter(|_| !request.nics.is_empty());
    let to = Some(Assignment { project, member: request.member.clone(), template, starts: request.start });
    let rule_set = inherit(instance, RuleSets::from_iter(set.map(|set| (name, set.clone()))));
    std::iter::once(Command::Project(ProjectChange::Assign { instance, to })).chain(rule_set).collect()
}

/// Fails if a planned instance would be refused when its disks exist.
pub fn check(ctx: &Context, state: &State, request: &InstanceCreate, instance: &Instance) -> Result<(), Failure> {
    if request.start && instance.is_template() {
        return Err(wrong_input("A template is never started; add --no-start").at("start"));
    }
    if request.project.is_none() {
        return match request.member {
            Some(_) => Err(wrong_input("Only an instance of a project has a member").at("member")),
            None => Ok(()),
        };
    }
    let add = Command::AddInstance(Box::new(instance.clone()));
    let all = std::iter::once(add).chain(commands(state, request, instance.id, None));
    after_commands(state, ctx.now(), all.collect())?;
    Ok(())
}
