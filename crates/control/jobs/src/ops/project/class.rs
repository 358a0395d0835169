//! Work on many instances: `OP_INSTANCE_CLONE_MANY`, `OP_PROJECT_RESET` and `OP_PROJECT_REMOVE`.
//!
//! Each instance has a job of its own, so one that fails leaves the others done, and these opcodes hold no lock.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use model::firewall::FirewallChange;
use model::limits::CLONES_AT_ONCE;
use model::project::{Assignment, Project, ProjectChange, Usage, can_stand_for, own_name};
use model::{AdminState, Command, Instance, InstanceId, State, Timestamp};
use protocol::op::{InstanceClone, InstanceCloneMany, InstanceRemove, ProjectRemove, ProjectReset};
use protocol::{Failure, FailureExt, Opcode};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::find_project;
use crate::context::{Context, Halt};
use crate::ops::backup::site::children::{self, Child, MAX_COPIES, Outcome};
use crate::ops::instance::create::check_name;
use crate::ops::instance::{deletion_protection, find};
use crate::ops::{dry_run, preview_command, wrong_input, wrong_state};

/// The work on one instance. The plan of 250 has to fit into one step's record, so the opcodes are derived from it.
#[derive(Serialize, Deserialize)]
struct Task {
    name: String,
    /// The instance that is removed first.
    old: Option<InstanceId>,
    /// The source of the instance that is created.
    source: Option<String>,
    member: Option<String>,
    start: bool,
    tags: BTreeSet<String>,
}

impl Task {
    fn removal(instance: &Instance) -> Self {
        let (source, member, start, tags) = Default::default();
        Self { name: instance.name.clone(), old: Some(instance.id), source, member, start, tags }
    }

    /// `shared` has the parameters that all clones have.
    fn opcodes(&self, shared: &InstanceClone) -> Vec<Opcode> {
        let instance_name = || self.name.clone();
        // Its data is given up, so its guest needs no time to save any.
        let removal = self.old.map(|_| InstanceRemove {
            instance_name: instance_name(),
            shutdown_timeout: 0,
            ignore_failures: false,
        });
        let clone = self.source.clone().map(|source_name| InstanceClone {
            instance_name: instance_name(),
            source_name,
            member: self.member.clone(),
            start: self.start,
            tags: &self.tags | &shared.tags,
            freeze: true,
            spread: true,
            ..shared.clone()
        });
        removal.map(Opcode::InstanceRemove).into_iter().chain(clone.map(Opcode::InstanceClone)).collect()
    }
}

/// Runs all tasks, and fails if any has. `words` are those of [`Child`].
async fn run_all(ctx: &Context, tasks: &[Task], shared: &InstanceClone, words: (&str, &str)) -> Result<(), Halt> {
    dry_run::check_jobs(ctx, &Vec::from_iter(tasks.first().map(|task| task.opcodes(shared)))).await?;
    let turns = Semaphore::new(MAX_COPIES);
    let job = |index: usize| {
        let task = &tasks[index];
        let child = Child { step: format!("job-{index}"), instance: &task.name, words, ops: task.opcodes(shared) };
        run(ctx, child, task.old, &turns)
    };
    // What keeps one replacement from being made usually concerns all, so the first is a trial.
    let trials = usize::from(tasks.first().is_some_and(|task| task.old.is_some() && task.source.is_some()));
    let work = async {
        let mut ends = try_join_all(Vec::from_iter((0..trials).map(job))).await?;
        if let Some(Err(why)) = ends.first() {
            let (name, done) = (&tasks[0].name, words.1);
            return Err(
                Failure::failed(format!("Instance '{name}' is not {done}: {why}. The others are unchanged")).into()
            );
        }
        ends.extend(try_join_all(Vec::from_iter((trials..tasks.len()).map(job))).await?);
        Ok::<_, Halt>(ends)
    };
    let ends = tasks.iter().zip(children::supervise(ctx, work).await?);
    let failures = Vec::from_iter(ends.filter_map(|(task, end)| Some((task.name.clone(), end.err()?))));
    if failures.is_empty() {
        return Ok(());
    }
    let (failed, all, why) = (failures.len(), tasks.len(), children::describe(&failures));
    Err(Failure::failed(format!("{failed} of {all} instances are not {}: {why}", words.1)).into())
}

async fn run(ctx: &Context, child: Child<'_>, old: Option<InstanceId>, turns: &Semaphore) -> Result<Outcome, Halt> {
    let _turn = turns.acquire().await;
    // Its turn may come long after the confirmation.
    let named = ctx.state().instance_by_name(child.instance).map(|instance| instance.id);
    if old.is_some() && named != old && !ctx.is_done(&child.step) {
        let is_gone = old.is_some_and(|id| !ctx.state().instances.contains_key(&id));
        return Ok(if is_gone { Ok(()) } else { Err("it was renamed meanwhile".into()) });
    }
    child.run(ctx).await
}

pub async fn clone_many(ctx: &Context, op: InstanceCloneMany) -> Result<Vec<String>, Halt> {
    let tasks = ctx.step("check", || async { Ok(plan_clones(&ctx.state(), &op)?) }).await?;
    if tasks.is_empty() {
        ctx.log("Each member has that clone already").await?;
    }
    // A provider refuses a token that is only old in the same words, so leaving these out would fail a class after a break.
    let state = ctx.state();
    let is_refused = |user: &&str| {
        let external = state.accounts.users.get(*user).and_then(|user| user.external.as_ref());
        external.is_some_and(|external| external.confirmed == Timestamp(0))
    };
    let refused = Vec::from_iter(tasks.iter().filter_map(|task| task.member.as_deref()).filter(is_refused));
    if !refused.is_empty() {
        ctx.warn(format!(
            "These members get a clone, but their provider no longer confirms them: {}. They have left, or only have \
             to sign in again; 'cardume user remove' removes those who have left",
            refused.join(", ")
        ))
        .await?;
    }
    let InstanceCloneMany { project, snapshot_name, tags, .. } = op;
    let shared = InstanceClone { project, snapshot_name, tags, ..InstanceClone::default() };
    run_all(ctx, &tasks, &shared, ("creating", "created")).await?;
    Ok(tasks.into_iter().map(|task| task.name).collect())
}

fn plan_clones(state: &State, op: &InstanceCloneMany) -> Result<Vec<Task>, Failure> {
    let (source, prefix) = (find(state, &op.source_name)?, op.prefix.to_ascii_lowercase());
    let project = op.project.as_deref().map(|name| find_project(state, name)).transpose().at("project")?;
    op.tags.iter().try_for_each(|tag| model::tags::check(tag)).map_err(wrong_input).at("tags")?;
    let within_limit = |count| CLONES_AT_ONCE.check(count).map_err(|limit| wrong_input(format!("The request {limit}")));
    let names: Vec<(String, Option<String>)> = match (op.count, project) {
        (Some(count @ 1..), _) if !op.each_member => {
            within_limit(count as usize).at("count")?;
            let free =
                (1..).map(|number| format!("{prefix}-{number:02}")).filter(|it| state.instance_by_name(it).is_none());
            free.take(count as usize).map(|name| (name, None)).collect()
        }
        (None, Some(project)) if op.each_member => {
            let accounts = &state.accounts;
            let all =
                accounts.project_members(project).map(|user| (format!("{prefix}-{}", accounts.label_of(user)), user));
            let all = Vec::from_iter(all);
            if all.is_empty() {
                return Err(wrong_state(format!(
                    "The project has no members yet; {}",
                    how_to_get_members(state, project)
                ))
                .at("project"));
            }
            // So the same request later serves those who have joined since, or whose clone has failed.
            // A member's label changes if a namesake appears, so the name is compared only up to that.
            let held = state.instances_of_project(op.project.as_deref().unwrap_or_default());
            let is_clone = |instance: &Instance, assigned: &Assignment| {
                let label = instance.name.strip_prefix(&prefix).and_then(|rest| rest.strip_prefix('-'));
                label.zip(assigned.member.as_deref()).is_some_and(|(label, user)| can_stand_for(label, user))
            };
            let served = held.filter(|(instance, assigned)| is_clone(instance, assigned));
            let served = BTreeSet::from_iter(served.filter_map(|(_, assigned)| assigned.member.as_deref()));
            all.into_iter()
                .filter(|(_, user)| !served.contains(user))
                .map(|(name, user)| (name, Some(user.into())))
                .collect()
        }
        _ => return Err(wrong_input("Give either a --count above 0, or --each-member with --project").at("count")),
    };
    within_limit(names.len())?;
    for (name, _) in &names {
        check_name(name).at("prefix")?;
        if state.instance_by_name(name).is_some() {
            return Err(Failure::name_in_use(format!("Instance '{name}' is already in the cluster")).at("prefix"));
        }
    }
    if let Some(name) = &op.project {
        check_room(state, name, source, names.len() as u64, op.start)?;
    }
    let task = |(name, member)| Task {
        name,
        old: None,
        source: Some(source.name.clone()),
        member,
        start: op.start,
        tags: BTreeSet::new(),
    };
    Ok(names.into_iter().map(task).collect())
}

fn how_to_get_members(state: &State, project: &Project) -> String {
    let mut groups = project.groups.iter();
    let first = groups.find_map(|name| Some((name, state.accounts.groups.get(name)?.directory_groups.first()?)));
    let Some((group, mapped)) = first else {
        let command = if project.groups.is_empty() { "project" } else { "user-group" };
        return format!("see 'cardume {command} modify'");
    };
    let name = &mapped.directory;
    if state.accounts.directories.get(name).is_some_and(|directory| directory.kind.is_searchable()) {
        format!("'cardume directory import --group {group} {name}' adds those who have not signed in yet")
    } else {
        format!("the users of '{name}' become members when they first sign in")
    }
}

fn usage_of_clone(state: &State, source: &Instance, start: bool) -> Usage {
    let (size, running) = (state.size_of(source), u64::from(start));
    let (vcpus, memory, disk) = (size.cpus * running, size.memory_mib * running, size.disks_mib.iter().sum());
    Usage { instances: 1, running, vcpus, memory, disk, snapshots: 0 }
}

/// Warns of each template of which not even one running clone fits into a member's quota.
pub(super) async fn warn_of_large_templates(ctx: &Context, project: &Project) -> Result<(), Halt> {
    let (state, mut warnings) = (ctx.state(), Vec::new());
    for template in state.templates_of(project) {
        let each = usage_of_clone(&state, template, true);
        // A limit of 0 is meant to allow nothing.
        for (resource, limit) in project.member_quota.iter().filter(|(it, limit)| (1..each.of(**it)).contains(*limit)) {
            warnings.push(format!(
                "A running clone of template '{}' needs {} {}, but a member may have {limit}; raise that with 'cardume \
                 project modify --member-{}'",
                template.name,
                each.of(*resource),
                resource.unit(),
                resource.as_str()
            ));
        }
    }
    for warning in warnings {
        ctx.warn(warning).await?;
    }
    Ok(())
}

/// Refuses a class of which the project's quota would allow only a part.
fn check_room(state: &State, name: &str, source: &Instance, count: u64, start: bool) -> Result<(), Failure> {
    let (each, used) = (usage_of_clone(state, source, start), state.project_usage(name, None));
    for (resource, limit) in &find_project(state, name)?.quota {
        let total = each.of(*resource).saturating_mul(count).saturating_add(used.of(*resource));
        if total > used.of(*resource).max(*limit) {
            return Err(wrong_state(format!(
                "The quota of project '{name}' allows {limit} {}, and {count} clones would make {total}. Nothing was \
                 changed; raise it with 'cardume project modify --max-{}'",
                resource.unit(),
                resource.as_str()
            )));
        }
    }
    Ok(())
}

/// Fails if a project or one of its members uses more than a quota that has been lowered.
pub(super) fn check_within_quotas(state: &State, name: &str) -> Result<(), Failure> {
    let project = find_project(state, name)?;
    let members = BTreeSet::from_iter(state.instances_of_project(name).filter_map(|(_, it)| it.member.as_deref()));
    let of_members = members.into_iter().map(|member| (Some(member), &project.member_quota));
    for (member, quota) in of_members.chain([(None, &project.quota)]).filter(|(_, quota)| !quota.is_empty()) {
        let used = state.project_usage(name, member);
        if let Some((resource, limit)) = quota.iter().find(|(resource, limit)| used.of(**resource) > **limit) {
            let who = member.map_or_else(|| format!("Project '{name}'"), |member| format!("Member '{member}'"));
            return Err(wrong_state(format!(
                "{who} has {} {}, with a quota of {limit}",
                used.of(*resource),
                resource.unit()
            )));
        }
    }
    Ok(())
}

/// Returns the instances that a reset replaces, each with its template.
pub fn clones_to_reset<'a>(
    state: &'a State,
    op: &'a ProjectReset,
) -> Result<Vec<(&'a Instance, &'a Assignment, &'a Instance)>, Failure> {
    find_project(state, &op.project_name)?;
    let all = state.instances_of_project(&op.project_name).filter(|(instance, _)| !instance.is_template());
    let mut clones =
        Vec::from_iter(all.filter_map(|(instance, it)| Some((instance, it, state.instances.get(&it.template?)?))));
    clones.retain(|(instance, assigned, template)| {
        // A new one could not be given to a member who has left, or is only disabled for now.
        template.is_template()
            && assigned.member.as_ref().is_none_or(|user| state.accounts.owns(user, instance.id))
            && (op.member.is_none() || op.member == assigned.member)
            && op.source_name.as_ref().is_none_or(|name| *name == template.name)
    });
    clones.sort_by_key(|&(instance, ..)| &instance.name);
    Ok(clones)
}

pub async fn reset(ctx: &Context, op: ProjectReset) -> Result<(), Halt> {
    let tasks = ctx.step("check", || async { Ok(plan_reset(&ctx.state(), &op)?) }).await?;
    let shared = InstanceClone { project: Some(op.project_name), ..InstanceClone::default() };
    run_all(ctx, &tasks, &shared, ("resetting", "reset")).await
}

/// Whatever would refuse a new clone has to be found here, before the old one is removed.
fn plan_reset(state: &State, op: &ProjectReset) -> Result<Vec<Task>, Failure> {
    let (name, clones) = (&op.project_name, clones_to_reset(state, op)?);
    if clones.is_empty() {
        return Err(wrong_state(format!("Project '{name}' has no such clone of an instance that is still a template")));
    }
    if find_project(state, name)?.has_ended {
        return Err(wrong_state(format!(
            "Project '{name}' has ended; move the date with 'cardume project modify --ends'"
        )));
    }
    let mut after = state.clone();
    for (instance, _, template) in &clones {
        state.snapshots_of(instance.id).iter().for_each(|snapshot| after.snapshots.remove(&snapshot.id));
        let (disks, beparams) = (template.disks.clone(), template.beparams.clone());
        after.instances.insert(instance.id, Instance { disks, beparams, ..Instance::clone(instance) });
    }
    check_within_quotas(&after, name).map_err(|excess| {
        wrong_state(format!("{} after the reset. Nothing was changed; raise the quota first", excess.text))
    })?;
    let task = |(instance, assigned, template): (&Instance, &Assignment, &Instance)| -> Result<Task, Failure> {
        deletion_protection::refuse(state, &instance.name, "be reset")?;
        find(state, &template.name)?;
        let member = assigned.member.clone();
        let (source, start) = (Some(template.name.clone()), instance.want == AdminState::Up);
        Ok(Task { source, member, start, tags: instance.tags.clone(), ..Task::removal(instance) })
    };
    clones.into_iter().map(task).collect()
}

pub async fn remove(ctx: &Context, op: ProjectRemove) -> Result<(), Halt> {
    let name = &op.project_name;
    let check = || async {
        let state = ctx.state();
        find_project(&state, name)?;
        let mut tasks = Vec::new();
        for (instance, _) in state.instances_of_project(name).filter(|_| op.with_instances) {
            deletion_protection::refuse(&state, &instance.name, "be removed")?;
            let mut others = state.accounts.projects.all.iter().filter(|(other, _)| *other != name);
            if let Some((other, _)) = others.find(|(_, project)| project.templates.contains(&instance.id)) {
                return Err(wrong_state(format!(
                    "Instance '{0}' is a template of project '{other}'. Nothing was changed; run 'cardume project assign \
                     {0} none' first",
                    instance.name
                ))
                .into());
            }
            tasks.push(Task::removal(instance));
        }
        Ok(tasks)
    };
    let tasks = ctx.step("check", check).await?;
    run_all(ctx, &tasks, &InstanceClone::default(), ("removing", "removed")).await?;
    let mut commands = vec![Command::Project(ProjectChange::Remove { name: name.clone() })];
    if !op.keep_network {
        commands.extend(leftovers(ctx, &ctx.state(), name));
    }
    ctx.commit("remove", commands).await.map(drop)
}

/// Returns the commands that remove a project's own rule set and network, unless anything else uses these.
fn leftovers(ctx: &Context, state: &State, name: &str) -> Vec<Command> {
    let (own, firewall) = (own_name(name), &state.firewall);
    let is_used = state.instances.values().any(|instance| firewall.applies(&own, instance));
    let is_unused = !is_used && firewall.sets.get(&own).is_some_and(|set| set.tags.is_empty());
    let network = state.network_by_name(&own).map(|(id, _)| id).filter(|id| {
        state.accounts.projects.all.iter().all(|(other, project)| project.networks.contains(id) == (other == name))
    });
    let network = network.map(|network| Command::RemoveNetwork { network });
    let network = network.filter(|removal| preview_command(ctx, state, removal.clone()).is_ok());
    is_unused.then_some(Command::Firewall(FirewallChange::Remove(own))).into_iter().chain(network).collect()
}
