//! `OP_BACKUP_RESTORE_CONFIG`: adds what a backup has of the cluster's configuration, and the cluster lacks.
//!
//! Nothing is changed or removed, so the job can be repeated. The commands have secrets, so only their descriptions are
//! recorded, and a new master compares again.

use std::collections::BTreeMap;

use model::alert::AlertChange;
use model::backup::{BackupChange, Schedule};
use model::caller::has_root_rights;
use model::drill::DrillChange;
use model::firewall::FirewallChange;
use model::grant::GrantChange;
use model::network::NetworkChange;
use model::rules::PlacementChange;
use model::user::UserChange;
use model::{ClusterChange, Command, ParamValue, Params, State, Timestamp, params};
use protocol::op::BackupRestoreConfig;
use protocol::op::replies::RestoredConfig;

use crate::context::{Context, Halt, HaltExt};
use crate::ops::backup::manifest::{ClusterConfig, Manifest};
use crate::ops::backup::repository::{self, Selection};
use crate::ops::network::preflight;

/// Name of the step that records the descriptions of what was missing.
const MISSING: &str = "missing";

/// An object's description, and the commands that add it or why there are none.
type Addition = (String, Result<Vec<Command>, String>);

pub async fn restore(ctx: &Context, op: BackupRestoreConfig) -> Result<RestoredConfig, Halt> {
    let selection = Selection {
        instance_name: None,
        at: op.at,
        backup_id: op.backup_id.as_deref(),
        cluster: op.cluster.as_deref(),
    };
    let backup = ctx.step("check", || repository::find(ctx, &op.target, &selection)).await?;
    let saved = Manifest::read(ctx, &op.target, &backup.id).await?.cluster;
    let (state, now) = (ctx.state(), ctx.now());
    ctx.log(format!("* reading the configuration of '{}' in {}", backup.cluster, repository::describe(&backup)))
        .await?;
    let was_missing = ctx.recorded::<Vec<String>>(MISSING)?.unwrap_or_default();
    let mut additions = networks(&state, &saved, &was_missing);
    additions.extend(services(&state, &saved));
    additions.extend(rule_sets(&state, &saved));
    additions.extend(schedules(&state, &saved, &op.target, now));
    additions.extend(placement(&state, &saved));
    // Users, programs and paths are root's to choose, and so is the author of a repository that supplies them.
    if has_root_rights(&ctx.user()) && state.backup_target(&op.target).is_ok_and(|target| target.trusted) {
        additions.extend(users(&state, &saved, now, &ctx.user()));
        additions.extend(alert_targets(&state, &saved));
        additions.extend(defaults(&state, &saved));
    } else {
        let why = "only root on a node or an owner can restore them, from a target that one of them has added";
        additions.push(("users, alert targets and defaults".into(), Err(why.into())));
    }
    let (mut restored, mut skipped) = (Vec::new(), Vec::new());
    let missing = Vec::from_iter(additions.iter().map(|(what, _)| what.clone()));
    let mut additions = BTreeMap::from_iter(additions);
    for what in ctx.step(MISSING, || async { Ok(missing) }).await? {
        let refusal = match additions.remove(&what) {
            // An earlier master has added it.
            None => None,
            Some(Err(why)) => Some(why),
            Some(Ok(commands)) => add(ctx, commands).await.caught()?.err().map(|failure| failure.text),
        };
        if let Some(why) = refusal {
            ctx.warn(format!("Not restored: {what}: {why}")).await?;
            skipped.push(what);
        } else {
            ctx.log(format!("Restored: {what}")).await?;
            restored.push(what);
        }
    }
    for (name, user) in &saved.accounts.users {
        if user.owner && restored.contains(&describe_user(name)) {
            ctx.warn(format!(
                "User '{name}' was an owner, and is restored as an admin without a password or TOTP key. Run \
                 'cardume user modify --owner {name}' as root, and set up one-time codes again"
            ))
            .await?;
        }
    }
    if restored.is_empty() && skipped.is_empty() {
        ctx.log("The cluster lacks nothing of it").await?;
    }
    Ok(RestoredConfig { restored, skipped })
}

/// Proposes an addition after the checks of its own job: the cluster that was backed up may still have a service's address.
async fn add(ctx: &Context, mut commands: Vec<Command>) -> Result<(), Halt> {
    for command in &mut commands {
        match command {
            Command::AddNetwork { network, .. } => preflight::prepare_network(ctx, network).await?,
            Command::SetService { service: Some(service), .. } => preflight::check_service(ctx, service).await?,
            _ => {}
        }
    }
    ctx.propose(commands).await.map(drop)
}

/// A network of `was_missing` that exists by now may still lack its connections.
fn networks(state: &State, saved: &ClusterConfig, was_missing: &[String]) -> Vec<Addition> {
    let mut additions = Vec::new();
    for (id, network) in &saved.networks {
        let (what, now) = (format!("network {:?}", network.name), state.networks.get(id));
        if now.is_none() && state.network_by_name(&network.name).is_none() {
            let add = Command::AddNetwork { id: *id, network: Box::new(network.clone()) };
            additions.push((what.clone(), Ok(vec![add])));
        } else if !was_missing.contains(&what) {
            continue;
        }
        for (group, nicparams) in &network.groups {
            let name = saved.groups.get(group).map_or("", String::as_str);
            if now.zip(state.group_by_name(name)).is_some_and(|(now, (group, _))| now.groups.contains_key(&group)) {
                continue;
            }
            let connect = || {
                let (group, _) = state.group_by_name(name).ok_or("there is no such group")?;
                let nicparams = params::check(params::NIC, nicparams).map_err(|error| error.to_string())?;
                let change = NetworkChange { connect: [(group, nicparams)].into(), ..NetworkChange::default() };
                Ok(vec![Command::ModifyNetwork { network: *id, change: Box::new(change) }])
            };
            additions.push((format!("connection of {what} to group {name:?}"), connect()));
        }
    }
    additions
}

fn services(state: &State, saved: &ClusterConfig) -> Vec<Addition> {
    let missing = saved.services.iter().filter(|(name, _)| !state.services.contains_key(*name));
    let additions = missing.map(|(name, service)| {
        let command = Command::SetService { name: name.clone(), service: Some(Box::new(service.clone())) };
        (format!("service {name:?}"), Ok(vec![command]))
    });
    additions.collect()
}

/// An instance is attached to its sets when it is restored.
fn rule_sets(state: &State, saved: &ClusterConfig) -> Vec<Addition> {
    let missing = saved.rule_sets.iter().filter(|(name, _)| !state.firewall.sets.contains_key(*name));
    let additions = missing.map(|(name, set)| {
        let (attach, detach) = Default::default();
        let change = FirewallChange::Set { name: name.clone(), set: Box::new(set.clone()), attach, detach };
        (format!("rule set {name:?}"), Ok(vec![Command::Firewall(change)]))
    });
    additions.collect()
}

/// `target` is this cluster's name for the repository.
fn schedules(state: &State, saved: &ClusterConfig, target: &str, now: Timestamp) -> Vec<Addition> {
    let missing = saved.schedules.iter().filter(|(name, _)| !state.backups.schedules.contains_key(name));
    let add = |(name, old): (&String, &Schedule)| {
        let target = if old.uses(&saved.target) { target.to_owned() } else { old.target.clone() };
        // Of disks that were used in turn, only some may have survived.
        let alternates = old
            .targets()
            .filter(|other| ![&target, &saved.target].contains(other) && state.backup_target(other).is_ok())
            .cloned()
            .collect();
        let schedule = Box::new(Schedule {
            target,
            alternates,
            start: protocol::backups::times::start_from(old, now),
            ..old.clone()
        });
        let command = Command::Backups(BackupChange::SetSchedule { name: name.clone(), schedule });
        (format!("backup schedule {name:?}"), Ok(vec![command]))
    };
    let mut additions: Vec<Addition> = missing.map(add).collect();
    if saved.drill_interval_s.is_some() && state.drills.schedule.is_none() {
        let command = Command::Drill(DrillChange::Schedule(saved.drill_interval_s));
        additions.push(("the schedule of drills".into(), Ok(vec![command])));
    }
    additions
}

fn placement(state: &State, saved: &ClusterConfig) -> Vec<Addition> {
    let missing = saved.placement.rules.iter().filter(|(tag, _)| !state.placement.rules.contains_key(*tag));
    let rules =
        missing.map(|(tag, rule)| (format!("rule {tag:?}"), PlacementChange::SetRule(tag.clone(), rule.clone())));
    let interval = saved.placement.balance_interval_s.filter(|_| state.placement.balance_interval_s.is_none());
    let schedule = interval.map(|_| ("automatic balancing".to_owned(), PlacementChange::Schedule(interval)));
    rules.chain(schedule).map(|(what, change)| (what, Ok(vec![Command::Placement(change)]))).collect()
}

fn describe_user(name: &str) -> String {
    format!("user {name:?}")
}

/// Nobody becomes an owner, because whoever has the target's key can have written the backup.
fn users(state: &State, saved: &ClusterConfig, now: Timestamp, by: &str) -> Vec<Addition> {
    let mut additions = Vec::new();
    for (name, user) in saved.accounts.users.iter().filter(|(name, _)| !state.accounts.users.contains_key(*name)) {
        let tokens = saved.accounts.tokens.iter().filter(|(_, token)| token.user == *name && !token.is_expired(now));
        let tokens = tokens.map(|(sha256, token)| UserChange::CreateToken {
            name: token.name.clone(),
            sha256: sha256.clone(),
            max_role: token.max_role,
            lifetime_s: token.expires.map(|expires| expires.0.saturating_sub(now.0).div_ceil(1_000_000)),
        });
        let is_restored =
            |token: &String| saved.accounts.token(name, token).is_some_and(|token| !token.is_expired(now));
        let grants = saved.accounts.grants.get(name).into_iter().flatten();
        let grants = grants.filter(|grant| grant.token.as_ref().is_none_or(is_restored)).cloned().map(|grant| {
            let permissions = Some(grant.permissions);
            UserChange::SetGrant(GrantChange { token: grant.token, target: grant.target, permissions })
        });
        let (password_hash, totp) =
            if user.owner { (None, None) } else { (user.password_hash.clone(), user.totp.clone()) };
        let changes = [UserChange::Add { role: user.role, password_hash }].into_iter();
        let changes = changes.chain(totp.map(|totp| UserChange::SetTotp(Some(totp))));
        let command = |change| Command::ChangeUser { user: name.clone(), change, by: by.into() };
        additions.push((describe_user(name), Ok(changes.chain(tokens).chain(grants).map(command).collect())));
    }
    additions
}

fn alert_targets(state: &State, saved: &ClusterConfig) -> Vec<Addition> {
    let missing = saved.alert_targets.iter().filter(|(name, _)| state.alerts.target_by_name(name).is_none());
    let additions = missing.map(|(name, target)| {
        let (channel, destination) = (Box::new(target.channel.clone()), target.destination.clone());
        let command = Command::Alerts(AlertChange::Add { name: name.clone(), channel, destination });
        (format!("alert target {name:?}"), Ok(vec![command]))
    });
    additions.collect()
}

/// The parameters, OS settings and tags that the cluster does not set itself.
fn defaults(state: &State, saved: &ClusterConfig) -> Option<Addition> {
    let cluster = state.cluster.as_ref()?;
    let unset = |saved: &Params, own: Option<&Params>| -> BTreeMap<String, Option<ParamValue>> {
        let missing = saved.iter().filter(|(name, _)| own.is_none_or(|own| !own.contains_key(*name)));
        missing.map(|(name, value)| (name.clone(), Some(value.clone()))).collect()
    };
    let hvparams =
        saved.hvparams.iter().map(|(name, params)| (name.clone(), unset(params, cluster.hvparams.get(name))));
    let change = ClusterChange {
        hvparams: hvparams.filter(|(_, params)| !params.is_empty()).collect(),
        beparams: unset(&saved.beparams, Some(&cluster.beparams)),
        nicparams: unset(&saved.nicparams, Some(&cluster.nicparams)),
        os: saved.os.clone().into_iter().filter(|(name, _)| !cluster.os.contains_key(name)).collect(),
        add_tags: &saved.tags - &cluster.tags,
        ..ClusterChange::default()
    };
    let what = "the cluster's default parameters and tags".to_owned();
    (change != ClusterChange::default()).then(|| (what, Ok(vec![Command::ModifyCluster(change)])))
}
