//! Changes of projects, and the enforcement of their quotas.

use std::sync::Arc;

use super::{exists, unknown};
use crate::limits::{PROJECT_ENTRIES, PROJECTS};
use crate::network::is_dns_label;
use crate::project::{Assignment, MAX_LABEL, NONE, Project, ProjectChange, Projects};
use crate::snapshot::{Purpose, SnapshotChange};
use crate::{AdminState, Applied, Command, Instance, InstanceChange, InstanceId, Rejection, State, Timestamp};

impl State {
    fn projects_mut(&mut self) -> &mut Projects {
        &mut Arc::make_mut(&mut self.accounts).projects
    }

    pub(super) fn change_projects(&mut self, change: &ProjectChange, at: Timestamp) -> Result<Applied, Rejection> {
        match change {
            ProjectChange::Set { name, project, replaces } => {
                // No lock keeps a project, its users or its templates from being removed while a job changes it.
                match (self.project(name), replaces) {
                    (Some(_), None) => return Err(exists("Project", name)),
                    (None, Some(_)) => return Err(unknown("Project", name)),
                    (Some(old), Some(revision)) if old.revision() != *revision => reject!(
                        State,
                        "Project '{name}' was changed after this job had read it. The job has changed nothing; see \
                         'cardume project info {name}', and repeat it"
                    ),
                    _ => {}
                }
                self.check_project(name, project)?;
                // The job has read the project before the master may have ended it.
                let has_ended = self.project(name).is_some_and(|old| old.has_ended && old.ends == project.ends);
                self.projects_mut()
                    .all
                    .insert(name.clone(), Arc::new(Project { has_ended, ..Project::clone(project) }));
            }
            ProjectChange::Remove { name } => {
                self.project(name).ok_or_else(|| unknown("Project", name))?;
                if let Some((instance, _)) = self.instances_of_project(name).next() {
                    reject!(
                        State,
                        "Project '{name}' still has the instance '{}'. Remove its instances with it ('cardume project \
                         remove --instances {name}'), or take them out ('cardume project assign INSTANCE none')",
                        instance.name
                    );
                }
                self.projects_mut().all.remove(name);
            }
            ProjectChange::Assign { instance, to } => {
                self.instances.get(instance).ok_or_else(|| unknown("Instance", instance))?;
                match to {
                    Some(to) => {
                        self.check_assignment(to)?;
                        self.projects_mut().instances.insert(*instance, to.clone());
                    }
                    None => self.projects_mut().instances.remove(instance),
                }
            }
            ProjectChange::Start { instance } => {
                self.modify_instance(*instance, &InstanceChange::want(AdminState::Up), at)?;
            }
            ProjectChange::End { name, ends } => {
                let project = self.project(name).ok_or_else(|| unknown("Project", name))?;
                if project.ends != Some(*ends) {
                    reject!(State, "Project '{name}' has got another end date");
                }
                let ended = Arc::new(Project { has_ended: *ends <= at, ..project.clone() });
                self.projects_mut().all.insert(name.clone(), ended);
            }
        }
        Ok(Applied::Done)
    }

    fn check_project(&self, name: &str, project: &Project) -> Result<(), Rejection> {
        if !is_dns_label(name) || name.len() > MAX_LABEL || name != name.to_ascii_lowercase() || name == NONE {
            reject!(
                Invalid,
                "A project's name has 1 to {MAX_LABEL} lower-case letters, digits and hyphens, and is not '{NONE}'"
            );
        }
        let Project { members, groups, templates, networks, pools, .. } = project;
        let count = self.accounts.projects.all.len() + usize::from(self.project(name).is_none());
        let entries = members.len() + groups.len() + templates.len() + networks.len() + pools.len();
        if let Err(limit) = PROJECTS.check(count).and(PROJECT_ENTRIES.check(entries)) {
            reject!(Invalid, "The project {limit}");
        }
        if let Some(user) = members.iter().find(|user| !self.accounts.users.contains_key(*user)) {
            return Err(unknown("User", user));
        }
        if let Some(group) = groups.iter().find(|group| !self.accounts.groups.contains_key(*group)) {
            return Err(unknown("User group", group));
        }
        // The templates need not exist: after the loss of a site, they are restored later.
        Ok(())
    }

    fn check_assignment(&self, to: &Assignment) -> Result<(), Rejection> {
        let project = self.project(&to.project).ok_or_else(|| unknown("Project", &to.project))?;
        match &to.member {
            Some(user) if !self.accounts.is_in_project(project, user) => {
                reject!(State, "User '{user}' is no member of project '{}'", to.project)
            }
            _ => Ok(()),
        }
    }

    /// Drops what the projects know of a removed instance, whose UUID a restore could bring back.
    pub(super) fn leave_projects(&mut self, id: InstanceId) {
        let projects = &self.accounts.projects;
        if projects.instances.contains_key(&id) || projects.all.values().any(|it| it.templates.contains(&id)) {
            let projects = self.projects_mut();
            projects.instances.remove(&id);
            for project in projects.all.values_mut().filter(|project| project.templates.contains(&id)) {
                Arc::make_mut(project).templates.remove(&id);
            }
        }
    }

    /// Returns the project and the member whose usage a command can raise. No command of a restart or a takeover is
    /// among these.
    pub(super) fn charged_for(&self, command: &Command) -> Option<Assignment> {
        if self.accounts.projects.is_empty() {
            return None;
        }
        let instance = match command {
            Command::Project(ProjectChange::Assign { to, .. }) => return to.clone(),
            Command::ModifyInstance { instance, change } if change.storage.is_some() || !change.beparams.is_empty() => {
                *instance
            }
            Command::Project(ProjectChange::Start { instance })
            | Command::Snapshot(SnapshotChange::Begin { instance, purpose: Purpose::User, .. }) => *instance,
            Command::Grow { disk, .. } => {
                self.instances.values().find(|instance| instance.disks.iter().any(|it| it.id == *disk))?.id
            }
            _ => return None,
        };
        self.assignment(instance).cloned()
    }

    /// Refuses the step from this state to `next` if it raises a usage beyond its limit. Whatever is beyond a limit
    /// that was lowered can still shrink.
    pub(super) fn check_quotas(&self, next: &State, charged: &Assignment) -> Result<(), Rejection> {
        let name = &charged.project;
        let Some(project) = self.project(name) else { return Ok(()) };
        let of_member = charged.member.as_deref().map(|member| (Some(member), &project.member_quota));
        for (member, quota) in of_member.into_iter().chain([(None, &project.quota)]) {
            let (before, after) = (self.project_usage(name, member), next.project_usage(name, member));
            if project.has_ended && (after.instances > before.instances || after.running > before.running) {
                reject!(
                    State,
                    "Project '{name}' has ended, so no instance can be added to it or started. An admin can move the \
                     date with 'cardume project modify --ends'"
                );
            }
            let exceeded =
                quota.iter().find(|(resource, limit)| after.of(**resource) > before.of(**resource).max(**limit));
            if let Some((resource, limit)) = exceeded {
                let (whom, option) = if member.is_some() { (" to each member", "member") } else { ("", "max") };
                reject!(
                    State,
                    "The quota of project '{name}' allows {limit} {}{whom}, and this would make {}. Free some, or have \
                     an admin raise it with 'cardume project modify --{option}-{}'",
                    resource.unit(),
                    after.of(*resource),
                    resource.as_str()
                );
            }
        }
        Ok(())
    }
}

/// Refuses a template that should run. Every restart and takeover depends on that wish.
pub(super) fn check_template(instance: &Instance) -> Result<(), Rejection> {
    if instance.is_template() && instance.want == AdminState::Up {
        reject!(
            State,
            "Instance '{0}' can't both run and be a template. A template starts only after 'cardume instance modify -B \
             template=no {0}', and a running instance has to be shut down before it becomes one",
            instance.name
        );
    }
    Ok(())
}
