//! `OP_BACKUP_RESTORE_CONFIG`: compares the configuration in a backup with the cluster's, as `config diff` does. It adds
//! what the cluster lacks, and names the other differences.
//!
//! Nothing is changed or removed, so the job can be repeated. The commands have secrets, so only their descriptions are
//! recorded, and a new master compares again.

use std::collections::BTreeMap;

use configuration::{Operation, text};
use model::alert::AlertChange;
use model::backup::{BackupChange, Schedule};
use model::caller::{ROOT, has_root_rights};
use model::network::NetworkChange;
use model::project::ProjectChange;
use model::{Command, State, Timestamp};
use protocol::Failure;
use protocol::config::{Action, Change};
use protocol::op::BackupRestoreConfig;
use protocol::op::replies::{DifferentSetting, RestoredConfig};
use serde_json::{Value, json};

use super::saved_config::{self, RECORDED};
use super::{accounts, projects};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::backup::manifest::{ClusterConfig, Manifest};
use crate::ops::backup::repository::{self, Selection};
use crate::ops::network::preflight;

/// Name of the step that records the descriptions of what was missing.
const MISSING: &str = "missing";

const DEFAULTS: &str = "the cluster's default parameters and tags";

/// The keys whose unset values are filled in, with their section and their description.
const FILLED: [(&str, &str, &str); 3] = [
    ("cluster", "hvparams beparams nicparams osparams os_hvp hidden_os blacklisted_os tags", DEFAULTS),
    ("ha", "drill_interval_s", "the schedule of drills"),
    ("ha", "balance_interval_s", "automatic balancing"),
];

enum Addition {
    /// The operations of `config apply`.
    Change(Box<Change>),
    /// The change as one Raft entry, from the backup's [`record`].
    Record(Box<Change>, Vec<Command>),
    Refused(&'static str),
}

pub async fn restore(ctx: &Context, op: BackupRestoreConfig) -> Result<RestoredConfig, Halt> {
    let selection = Selection {
        instance_name: None,
        at: op.at,
        backup_id: op.backup_id.as_deref(),
        cluster: op.cluster.as_deref(),
    };
    let backup = ctx.step("check", || repository::find(ctx, &op.target, &selection)).await?;
    let saved = Manifest::read(ctx, &op.target, &backup.id).await?.with_pools_of(&ctx.state()).cluster;
    ctx.log(format!("* reading the configuration of '{}' in {}", backup.cluster, repository::describe(&backup)))
        .await?;
    let (additions, different) = compare(ctx, &saved, &op.target);
    if ctx.is_dry_run() {
        // A dry run ends at the first addition.
        for (what, _) in additions.iter().filter(|(_, addition)| !matches!(addition, Addition::Refused(_))) {
            ctx.log(format!("Would restore: {what}")).await?;
        }
        report(ctx, &different).await?;
    }
    let (mut restored, mut skipped) = (Vec::new(), Vec::new());
    let missing = Vec::from_iter(additions.iter().map(|(what, _)| what.clone()));
    let mut additions = BTreeMap::from_iter(additions);
    for what in ctx.step(MISSING, || async { Ok(missing) }).await? {
        let outcome = match additions.remove(&what) {
            // An earlier master has added it.
            None => Ok(()),
            Some(Addition::Refused(why)) => Err(why.to_owned()),
            Some(Addition::Record(_, commands)) => add(ctx, commands).await.caught()?.map_err(|failure| failure.text),
            Some(Addition::Change(change)) => {
                apply(ctx, &what, &change).await.caught()?.map_err(|failure| failure.text)
            }
        };
        if let Err(why) = outcome {
            ctx.warn(format!("Not restored: {what}: {why}")).await?;
            skipped.push(what);
        } else {
            ctx.log(format!("Restored: {what}")).await?;
            restored.push(what);
        }
    }
    for (name, user) in &saved.accounts.users {
        if user.owner && restored.contains(&describe("users", name)) {
            ctx.warn(format!(
                "User '{name}' was an owner, and is restored as an admin without a password or TOTP key. Run \
                 'cardume user modify --owner {name}' as root, and set up one-time codes again"
            ))
            .await?;
        }
    }
    // The comparison also judges the additions, so one that has lost a part is named.
    let (still_missing, mut different) = compare(ctx, &saved, &op.target);
    for (_, addition) in &still_missing {
        if let Addition::Change(change) | Addition::Record(change, _) = addition {
            different.extend(differences(change));
        }
    }
    if restored.is_empty() && skipped.is_empty() {
        ctx.log(if different.is_empty() {
            "The cluster lacks nothing of it"
        } else {
            "The cluster lacks nothing that can be added"
        })
        .await?;
    }
    if !ctx.is_dry_run() {
        report(ctx, &different).await?;
    }
    Ok(RestoredConfig { restored, skipped, different })
}

/// Returns what can be added, each with its description, and what stays different.
fn compare(ctx: &Context, saved: &ClusterConfig, target: &str) -> (Vec<(String, Addition)>, Vec<DifferentSetting>) {
    let (state, user) = (ctx.state(), ctx.user());
    let then = saved_config::records(&state, saved, target);
    let mut document = saved_config::document(&then, saved, target);
    // Users, programs and paths are root's to choose, and so is the author of a repository that supplies them.
    let is_trusted = has_root_rights(&user) && state.backup_target(target).is_ok_and(|target| target.trusted);
    if !is_trusted {
        document.retain(|section, _| {
            !["users", "directories", "user_groups", "projects", "alerts"].contains(&section.as_str())
        });
    }
    let plan = configuration::compare(&state, ROOT, &document);
    let (mut additions, mut different) = (Vec::new(), Vec::new());
    for mut change in plan.changes {
        if !has_root_rights(&user) {
            for path in configuration::withhold(&mut change) {
                let why = "it differs, and only root on a node or an owner may see how";
                additions.push((text::key(&path), Addition::Refused(why)));
            }
        }
        if change.action == Action::Add && RECORDED.contains(&change.kind.as_str()) {
            let (what, lost) = (describe(&change.kind, &change.name), lost_connections(&state, saved, &change));
            let addition = match record(&state, &then, &change, ctx.now(), &user) {
                Some(commands) => Addition::Record(Box::new(change), commands),
                None => Addition::Change(Box::new(change)),
            };
            additions.push((what, addition));
            additions.extend(lost);
        } else if change.action != Action::Remove {
            for (section, keys, what) in FILLED {
                if section == change.kind && (is_trusted || what != DEFAULTS) {
                    additions.extend(
                        fill(&mut change, keys).map(|part| (what.to_owned(), Addition::Change(Box::new(part)))),
                    );
                }
            }
            different.extend(differences(&change));
        }
    }
    for fault in plan.faults {
        let what = format!("{} ({})", text::key(&fault.path), fault.text);
        additions.push((what, Addition::Refused("this cluster can't compare it")));
    }
    if !is_trusted {
        let why = "only root on a node or an owner can restore them, from a target that one of them has added";
        additions.push(("users, alert targets and defaults".into(), Addition::Refused(why)));
    }
    (additions, different)
}

fn describe(section: &str, name: &str) -> String {
    format!("{} {name:?}", text::noun(section))
}

/// Returns the part of a change that sets only what is unset in these keys, and counts that part as made.
fn fill(change: &mut Change, keys: &str) -> Option<Change> {
    fn filled(own: &Value, saved: &Value) -> Value {
        match (own, saved) {
            (Value::Object(table), Value::Object(saved)) => {
                let mut table = table.clone();
                table.extend(saved.iter().map(|(key, value)| (key.clone(), filled(&own[key], value))));
                Value::Object(table)
            }
            (Value::Array(own), Value::Array(saved)) => {
                own.iter().chain(saved.iter().filter(|item| !own.contains(item))).cloned().collect()
            }
            (Value::Null, _) => saved.clone(),
            _ => own.clone(),
        }
    }
    let mut part = Change { before: Default::default(), after: Default::default(), ..change.clone() };
    for key in keys.split(' ') {
        let Some(saved) = change.after.get(key) else { continue };
        let own = change.before.get(key).cloned().unwrap_or_default();
        // An interval of 0 is no schedule.
        let new = if own == 0 { saved.clone() } else { filled(&own, saved) };
        // That the cluster has further tags or schedules is nothing to restore.
        if new.is_array() || *saved == 0 {
            change.after.insert(key.into(), new.clone());
        }
        if new != own {
            part.before.extend(change.before.insert(key.into(), new.clone()).map(|own| (key.to_owned(), own)));
            part.after.insert(key.into(), new);
        }
    }
    (!part.after.is_empty()).then_some(part)
}

fn differences(change: &Change) -> Vec<DifferentSetting> {
    let object = text::path(&change.kind, &change.name);
    let setting = |path: &[String], present: Value, saved: Value| {
        let key = text::key(&[&object[..], path].concat());
        let line = format!("{key} = {}", text::value(&saved));
        // The shell's `echo` may expand backslashes.
        let print = if line.contains('\\') { "printf %s" } else { "echo" };
        let command = format!("{print} '{}' | cardume config apply -", line.replace('\'', r"'\''"));
        DifferentSetting { key, saved, present, command }
    };
    if change.action != Action::Modify {
        return vec![setting(&[], Value::Null, json!(change.after))];
    }
    // Values that depend on each other, such as the bounds of the memory, must be set by one command. So must a
    // section of which the cluster has nothing.
    let depth = usize::from(change.name.is_empty() && !change.before.is_empty());
    let found = Vec::from_iter(text::settings(change).into_iter().filter(|found| !found.after.is_null()));
    let of_group = |group: &[text::Setting]| {
        if let [only] = group {
            return setting(&only.path, only.before.clone(), only.after.clone());
        }
        let (mut present, mut saved) = (Value::Null, Value::Null);
        for found in group {
            let values = [(&mut present, &found.before), (&mut saved, &found.after)];
            for (table, value) in values.into_iter().filter(|(_, value)| !value.is_null()) {
                found.path[depth..].iter().fold(table, |table, key| &mut table[key]).clone_from(value);
            }
        }
        setting(&group[0].path[..depth], present, saved)
    };
    found.chunk_by(|one, next| one.path[..depth] == next.path[..depth]).map(of_group).collect()
}

async fn report(ctx: &Context, different: &[DifferentSetting]) -> Result<(), Halt> {
    for DifferentSetting { key, saved, present, command } in different {
        let (present, saved) = (text::value(present), text::value(saved));
        ctx.warn(format!("Left different: {key} is {present}, and was {saved}. To set it: {command}")).await?;
    }
    Ok(())
}

async fn apply(ctx: &Context, what: &str, change: &Change) -> Result<(), Halt> {
    for operation in configuration::operations(&ctx.state(), ctx.now(), change)? {
        let Operation::Job(opcode) = operation else {
            return Err(Failure::failed("no job can make this change").into());
        };
        crate::ops::dry_run::execute(ctx.within(&format!("{what}/{}", opcode.id())), *opcode).await?;
    }
    Ok(())
}

/// Proposes a record after the checks of its own job: the cluster that was backed up may still have a service's address.
async fn add(ctx: &Context, mut commands: Vec<Command>) -> Result<(), Halt> {
    for command in &mut commands {
        match command {
            Command::AddNetwork { network, .. } => preflight::prepare_network(ctx, network).await?,
            Command::SetService { service: Some(service), .. } => preflight::check_service(ctx, service).await?,
            Command::Project(ProjectChange::Set { project, .. }) => projects::prepare(&ctx.state(), project),
            _ => {}
        }
    }
    ctx.propose(commands).await.map(drop)
}

/// Returns the connections of a missing network to groups that the cluster lacks.
fn lost_connections(state: &State, saved: &ClusterConfig, change: &Change) -> Vec<(String, Addition)> {
    let network = saved.networks.values().find(|network| change.kind == "networks" && network.name == change.name);
    let groups = network.into_iter().flat_map(|network| network.groups.keys()).filter_map(|id| saved.groups.get(id));
    let lost = |group: &String| {
        let what = format!("connection of {} to group {group:?}", describe(&change.kind, &change.name));
        (what, Addition::Refused("there is no such group"))
    };
    groups.filter(|group| state.group_by_name(group).is_none()).map(lost).collect()
}

/// Returns the commands that add an object as `then` has it, if its operations would lose a part of it:
///
/// - a network's UUID, by which the backups of instances find it, also after a rename;
/// - the instances of a service, a schedule, a project or a grant, which are restored only afterwards;
/// - the credentials of a user or an alert target. A user must not exist without the TOTP key, even for a moment.
fn record(state: &State, then: &State, change: &Change, now: Timestamp, by: &str) -> Option<Vec<Command>> {
    let name = change.name.clone();
    Some(match change.kind.as_str() {
        "networks" => {
            let (id, network) = then.network_by_name(&name)?;
            let change = Box::new(NetworkChange { connect: network.groups.clone(), ..NetworkChange::default() });
            vec![
                Command::AddNetwork { id, network: Box::new(network.clone()) },
                Command::ModifyNetwork { network: id, change },
            ]
        }
        "services" => vec![Command::SetService { service: Some(Box::new(then.services.get(&name)?.clone())), name }],
        "backup_schedules" => {
            let old = then.backups.schedules.get(&name)?;
            let schedule = Box::new(Schedule { start: backup_schedule::start_from(old, now), ..old.clone() });
            vec![Command::Backups(BackupChange::SetSchedule { name, schedule })]
        }
        "alerts" => {
            let (_, target) = then.alerts.target_by_name(&name)?;
            let (channel, destination) = (Box::new(target.channel.clone()), target.destination.clone());
            vec![Command::Alerts(AlertChange::Add { name, channel, destination })]
        }
        "users" => accounts::user(&then.accounts, &name, now, by)?,
        "directories" => accounts::directory(&then.accounts, &name, by)?,
        "user_groups" => accounts::group(&state.accounts, &then.accounts, &name, by)?,
        "projects" => projects::record(state, then, &name)?,
        _ => return None,
    })
}
