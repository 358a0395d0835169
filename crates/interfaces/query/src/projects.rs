//! The report on projects, and what is due at their end.

use model::project::{Project, ProjectChange};
use model::{AdminState, Command, Instance, Provision, State, Timestamp};
use protocol::projects::{ProjectInfo, ProjectInstance};

/// Lists all projects, or what one member may know of the own ones.
pub fn report(state: &State, member: Option<&str>, now: Timestamp) -> Vec<ProjectInfo> {
    let all = state.accounts.projects.all.iter();
    let shown = all.filter(|(_, project)| member.is_none_or(|user| state.accounts.is_in_project(project, user)));
    shown.map(|(name, project)| describe(state, name, project, member, now)).collect()
}

fn describe(state: &State, name: &str, project: &Project, member: Option<&str>, now: Timestamp) -> ProjectInfo {
    let is_admin = member.is_none();
    let mut templates = Vec::from_iter(state.templates_of(project).map(|template| template.name.clone()));
    templates.sort();
    let own = state.instances_of_project(name).filter(|(_, assigned)| is_admin || assigned.member.as_deref() == member);
    let mut instances = Vec::from_iter(own.map(|(instance, assigned)| {
        let template = assigned.template.and_then(|id| state.instances.get(&id)).map(|template| template.name.clone());
        let template = template.filter(|name| is_admin || templates.contains(name));
        ProjectInstance { name: instance.name.clone(), member: assigned.member.clone(), template }
    }));
    instances.sort_by(|one, other| one.name.cmp(&other.name));
    ProjectInfo {
        name: name.to_owned(),
        members: project.members.iter().filter(|_| is_admin).cloned().collect(),
        groups: project.groups.iter().filter(|_| is_admin).cloned().collect(),
        templates,
        networks: project.networks.iter().filter_map(|id| Some(state.networks.get(id)?.name.clone())).collect(),
        pools: project.pools.iter().filter_map(|id| Some(state.pool(*id)?.name)).collect(),
        quota: project.quota.clone(),
        member_quota: project.member_quota.clone(),
        usage: state.project_usage(name, member),
        ends: project.ends,
        ends_soon: project.ends_soon(now),
        has_ended: project.has_ended,
        instances,
    }
}

/// Returns the commands that end the projects whose date has passed, and reopen those that a wrong clock has ended.
pub fn endings(state: &State, now: Timestamp) -> Vec<Command> {
    let due = state.accounts.projects.all.iter().filter_map(|(name, project)| {
        let ends = project.ends.filter(|ends| project.has_ended != (*ends <= now))?;
        Some(Command::Project(ProjectChange::End { name: name.clone(), ends }))
    });
    due.collect()
}

/// Returns the instances that should still run although their project has ended.
pub fn overstaying(state: &State) -> impl Iterator<Item = &Instance> {
    let ended = state.accounts.projects.all.iter().filter(|(_, project)| project.has_ended);
    let instances = ended.flat_map(|(name, _)| state.instances_of_project(name)).map(|(instance, _)| instance);
    instances.filter(|instance| instance.want == AdminState::Up && instance.provision == Provision::Ready)
}
