//! The commands that add an object with the parts that no document has, and that its operations would therefore lose.

use model::Command;
use model::alert::AlertChange;
use model::backup::{BackupChange, Schedule};
use model::firewall::FirewallChange;
use model::network::NetworkChange;
use model::project::{Project, ProjectChange};

use super::Source;

/// It keeps its UUID, by which the backups of instances find it, also after a rename.
pub(crate) fn network(Source { then, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let (id, network) = then.network_by_name(name)?;
    let change = Box::new(NetworkChange { connect: network.groups.clone(), ..NetworkChange::default() });
    Some(vec![
        Command::AddNetwork { id, network: Box::new(network.clone()) },
        Command::ModifyNetwork { network: id, change },
    ])
}

/// Its rules may name instances, which are restored only afterwards.
pub(crate) fn rule_set(Source { then, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let set = Box::new(then.firewall.sets.get(name)?.clone());
    let (attach, detach) = Default::default();
    Some(vec![Command::Firewall(FirewallChange::Set { name: name.into(), set, attach, detach })])
}

/// It keeps the UUIDs of its instances, which are restored only afterwards.
pub(crate) fn service(Source { then, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let name = name.to_owned();
    Some(vec![Command::SetService { service: Some(Box::new(then.services.get(&name)?.clone())), name }])
}

/// It keeps its instances, which are restored only afterwards.
pub(crate) fn schedule(Source { then, now, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let name = name.to_owned();
    let old = then.backups.schedules.get(&name)?;
    let schedule = Box::new(Schedule { start: backup_schedule::start_from(old, now), ..old.clone() });
    Some(vec![Command::Backups(BackupChange::AddSchedule { name, schedule })])
}

/// It keeps its secret.
pub(crate) fn alert_target(Source { then, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let (_, target) = then.alerts.target_by_name(name)?;
    let (channel, destination) = (Box::new(target.channel.clone()), target.destination.clone());
    Some(vec![Command::Alerts(AlertChange::Add { name: name.into(), channel, destination })])
}

/// It keeps the UUIDs of its templates, and loses the users and groups that have not been restored before it.
pub(crate) fn project(Source { state, then, .. }: Source<'_>, name: &str) -> Option<Vec<Command>> {
    let mut project = Project { has_ended: false, ..then.project(name)?.clone() };
    for id in &mut project.networks {
        let namesake = then.networks.get(id).and_then(|network| state.network_by_name(&network.name));
        *id = namesake.map_or(*id, |(id, _)| id);
    }
    project.members.retain(|user| state.accounts.users.contains_key(user));
    project.groups.retain(|group| state.accounts.groups.contains_key(group));
    Some(vec![Command::Project(ProjectChange::Set { name: name.into(), project: Box::new(project), replaces: None })])
}
