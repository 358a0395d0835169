//! Brings back the projects of a lost site: each with the configuration, and each instance's place with that instance.

use model::project::{Assignment, Project, ProjectChange};
use model::{Command, State};

use super::plan::Plan;
use crate::context::{Context, Halt};
use crate::ops::backup::manifest::Manifest;

/// Returns the command that adds a project as `then` has it. Its templates keep their UUIDs when they are restored.
pub(super) fn record(state: &State, then: &State, name: &str) -> Option<Vec<Command>> {
    let mut project = Project { has_ended: false, ..then.project(name)?.clone() };
    for id in &mut project.networks {
        let namesake = then.networks.get(id).and_then(|network| state.network_by_name(&network.name));
        *id = namesake.map_or(*id, |(id, _)| id);
    }
    Some(vec![Command::Project(ProjectChange::Set { name: name.into(), project: Box::new(project), replaces: None })])
}

/// Leaves out the users and groups that have not been restored before it.
pub(super) fn prepare(state: &State, project: &mut Project) {
    project.members.retain(|user| state.accounts.users.contains_key(user));
    project.groups.retain(|group| state.accounts.groups.contains_key(group));
}

/// Puts an instance of another cluster into the project that it had there, if this cluster has one of that name.
///
/// Within one cluster, a project or a user of the same name may be a later one, who must inherit nothing.
pub(super) async fn rejoin(ctx: &Context, target: &str, plan: &Plan) -> Result<(), Halt> {
    let (state, instance) = (ctx.state(), plan.instance.id);
    let is_trusted = state.backup_target(target).is_ok_and(|target| target.trusted);
    let is_from_lost_site = plan.brings_back() && super::changes_sites(&state, &plan.backup);
    if !is_trusted || !is_from_lost_site || state.accounts.projects.all.is_empty() {
        return Ok(());
    }
    let assign = async {
        let saved = Manifest::read(ctx, target, &plan.backup.id).await?.cluster.accounts.projects;
        let Some(old) = saved.instances.get(&instance) else { return Ok(()) };
        let Some(project) = state.project(&old.project) else { return Ok(()) };
        let member = old.member.clone().filter(|user| state.accounts.is_in_project(project, user));
        let to = Some(Assignment { member, ..old.clone() });
        ctx.commit("project", vec![Command::Project(ProjectChange::Assign { instance, to })]).await.map(drop)
    };
    let outcome: Result<(), Halt> = assign.await;
    let warning = |why| format!("The instance is in no project until 'cardume project assign' succeeds: {why}");
    ctx.or_warn(outcome, warning).await.map(drop)
}
