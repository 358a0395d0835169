//! Gives a restored instance of a lost site its place in its project.

use model::Command;
use model::project::{Assignment, ProjectChange};

use super::plan::Plan;
use crate::context::{Context, Halt};
use crate::ops::backup::manifest::Manifest;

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
