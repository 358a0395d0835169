//! Projects. Their quotas are enforced by the state machine, and only previewed here.
//!
//! | module | job |
//! |---|---|
//! | [`settings`] | adds and changes a project |
//! | [`joining`] | gives a new instance its project's network, pool and rule set |
//! | [`class`] | clones, resets and removes many instances, each in a job of its own |

pub mod class;
pub mod joining;
pub mod settings;

use model::names::Names;
use model::project::{Assignment, NONE, Project, ProjectChange};
use model::{AdminState, Command, Instance, InstanceChange, InstanceId, ParamValue, State};
use protocol::op::{InstanceClone, ProjectAssign, ProjectCreateInstance};
use protocol::{Failure, FailureExt};

use super::instance::find;
use super::snapshot::clone::clone_with;
use super::{preview_command, wrong_input};
use crate::context::{Context, Halt};

pub fn find_project<'a>(state: &'a State, name: &str) -> Result<&'a Project, Failure> {
    let names = || Names::new("Project", state.accounts.projects.all.keys().map(String::as_str));
    state.project(name).ok_or_else(|| names().unknown(name).into())
}

/// Fails if a quota refuses a command, before a node has begun the work that the command would record.
pub fn check_quota(ctx: &Context, state: &State, instance: &Instance, command: Command) -> Result<(), Failure> {
    if state.assignment(instance.id).is_some() {
        preview_command(ctx, state, command)?;
    }
    Ok(())
}

/// Returns the command that records a user's wish to start an instance.
pub fn want_up(state: &State, instance: InstanceId) -> Command {
    match state.assignment(instance) {
        Some(_) => Command::Project(ProjectChange::Start { instance }),
        None => Command::ModifyInstance { instance, change: Box::new(InstanceChange::want(AdminState::Up)) },
    }
}

/// Fails if an instance is a template, or its project allows no start. This also covers a start that is not recorded.
pub fn check_start(ctx: &Context, state: &State, instance: &Instance) -> Result<(), Failure> {
    if instance.is_template() || state.assignment(instance.id).is_some() {
        preview_command(ctx, state, want_up(state, instance.id))?;
    }
    Ok(())
}

pub async fn assign(ctx: &Context, op: ProjectAssign) -> Result<(), Halt> {
    let check = || async {
        let state = ctx.state();
        let instance = find(&state, &op.instance_name)?;
        if op.project_name == NONE {
            return match op.member {
                Some(_) => Err(wrong_input("An instance without a project has no member").at("member").into()),
                None => Ok((instance.id, None)),
            };
        }
        let project = find_project(&state, &op.project_name).at("project_name")?;
        if instance.nics.iter().any(|nic| nic.network.is_none_or(|id| !project.networks.contains(&id))) {
            ctx.warn(format!(
                "Instance '{}' keeps its NICs, which are not all in the project's networks",
                instance.name
            ))
            .await?;
        }
        let template = state.assignment(instance.id).and_then(|old| old.template);
        let to = Assignment { project: op.project_name.clone(), member: op.member.clone(), template, starts: false };
        Ok((instance.id, Some(to)))
    };
    let (instance, to) = ctx.step("check", check).await?;
    ctx.commit("assign", vec![Command::Project(ProjectChange::Assign { instance, to })]).await.map(drop)
}

/// Returns the clone that a member's creation is, but for its sizes, network and pool.
pub fn cloning(op: &ProjectCreateInstance) -> InstanceClone {
    InstanceClone {
        instance_name: op.instance_name.clone(),
        source_name: op.source_name.clone(),
        project: Some(op.project_name.clone()),
        member: op.member.clone(),
        start: op.start,
        freeze: true,
        spread: true,
        ..InstanceClone::default()
    }
}

pub async fn create_instance(ctx: &Context, op: ProjectCreateInstance) -> Result<String, Halt> {
    let nic = ctx.step("choices", || async { Ok(check_choices(&ctx.state(), &op)?) }).await?;
    let clone = InstanceClone { nics: nic.map(|nic| vec![nic]), ..cloning(&op) };
    let memory = op.memory.map(|mib| i64::try_from(mib).unwrap_or(i64::MAX));
    let sizes = [("vcpus", op.vcpus.map(i64::from)), ("minmem", memory), ("maxmem", memory)];
    clone_with(ctx, clone, |request| {
        let given = sizes.into_iter().filter_map(|(name, value)| Some((name.to_owned(), ParamValue::Int(value?))));
        request.beparams.extend(given);
        for disk in request.disks.iter_mut().filter(|_| op.pool.is_some()) {
            (disk.pool, disk.vg) = (op.pool.clone(), None);
        }
    })
    .await?;
    Ok(op.instance_name)
}

/// Checks that the project offers what a request has chosen, and returns the NIC for a chosen network. A refusal is the
/// same whether or not the object exists elsewhere.
pub fn check_choices(state: &State, op: &ProjectCreateInstance) -> Result<Option<protocol::op::NicRequest>, Failure> {
    let project = find_project(state, &op.project_name).at("project_name")?;
    let lacks =
        |kind: &str, name: &str| wrong_input(format!("Project '{}' offers no {kind} '{name}'", op.project_name));
    let own =
        state.instances_of_project(&op.project_name).filter(|(_, it)| it.member.is_some() && it.member == op.member);
    if !state.templates_of(project).chain(own.map(|(instance, _)| instance)).any(|it| it.name == op.source_name) {
        return Err(lacks("template", &op.source_name).at("source_name"));
    }
    if let Some(name) = op.pool.as_ref().filter(|name| !joining::pools(state, project).any(|it| it.name == **name)) {
        return Err(lacks("pool", name).at("pool"));
    }
    let Some(name) = &op.network else { return Ok(None) };
    let network = joining::networks(state, project).find(|network| network.name == *name);
    network.map(|network| Some(joining::nic_in(network))).ok_or_else(|| lacks("network", name).at("network"))
}
