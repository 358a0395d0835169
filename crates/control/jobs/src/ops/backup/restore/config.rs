//! `OP_BACKUP_RESTORE_CONFIG`: compares the configuration in a backup with the cluster's, as `config diff` does. It adds
//! what the cluster lacks, and names the other differences.
//!
//! Nothing is changed or removed, so the job can be repeated. The commands have secrets, so only their descriptions are
//! recorded, and a new master compares again.

use std::collections::BTreeMap;

use configuration::restore::{self, Restoration, Source, Work, describe};
use configuration::text;
use model::{Command, State};
use protocol::config::Change;
use protocol::op::replies::{DifferentSetting, RestoredConfig};
use protocol::op::{BackupRestoreConfig, OpId};

use super::saved_config;
use crate::context::{Context, Halt, HaltExt};
use crate::locks::Lock;
use crate::ops::backup::manifest::{ClusterConfig, Manifest};
use crate::ops::backup::repository::{self, Selection};
use crate::ops::network::{firewall, preflight};

/// Name of the step that records the descriptions of what was missing.
const MISSING: &str = "missing";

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
    let (Restoration { additions, refusals, different }, then) = compare(ctx, &saved, &op.target);
    // A dry run ends at the first addition, so all else is said before that.
    let (mut restored, mut skipped) = (Vec::new(), Vec::new());
    for (what, why) in refusals {
        ctx.warn(format!("Not restored: {what}: {why}")).await?;
        skipped.push(what);
    }
    if ctx.is_dry_run() {
        for (what, _) in &additions {
            ctx.log(format!("Would restore: {what}")).await?;
        }
        report(ctx, &different).await?;
    }
    let missing = Vec::from_iter(additions.iter().map(|(what, _)| what.clone()));
    let mut additions = BTreeMap::from_iter(additions);
    for what in ctx.step(MISSING, || async { Ok(missing) }).await? {
        // Otherwise an earlier master has added it.
        if let Some(change) = additions.remove(&what)
            && let Err(failure) = add(ctx, &then, &what, &change).await.caught()?
        {
            ctx.warn(format!("Not restored: {what}: {}", failure.text)).await?;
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
    let (Restoration { additions: still_missing, mut different, .. }, _) = compare(ctx, &saved, &op.target);
    different.extend(still_missing.iter().flat_map(|(_, change)| restore::differences(change)));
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

/// Returns what to do, and the state with the backup's records.
fn compare(ctx: &Context, saved: &ClusterConfig, target: &str) -> (Restoration, Box<State>) {
    let state = ctx.state();
    let then = Box::new(saved_config::records(&state, saved, target));
    let is_trusted = state.backup_target(target).is_ok_and(|target| target.trusted);
    let mut found = restore::compare(&state, &ctx.user(), is_trusted, saved_config::document(&then, saved, target));
    for network in saved.networks.values().filter(|network| state.network_by_name(&network.name).is_none()) {
        let groups = network.groups.keys().filter_map(|id| saved.groups.get(id));
        for group in groups.filter(|group| state.group_by_name(group).is_none()) {
            let what = format!("connection of {} to group {group:?}", describe("networks", &network.name));
            found.refusals.push((what, "there is no such group"));
        }
    }
    (found, then)
}

async fn report(ctx: &Context, different: &[DifferentSetting]) -> Result<(), Halt> {
    for DifferentSetting { key, saved, present, command } in different {
        let (present, saved) = (text::value(present), text::value(saved));
        ctx.warn(format!("Left different: {key} is {present}, and was {saved}. To set it: {command}")).await?;
    }
    Ok(())
}

async fn add(ctx: &Context, then: &State, what: &str, change: &Change) -> Result<(), Halt> {
    let prepare = || restore::prepare(Source { state: &ctx.state(), then, now: ctx.now(), by: &ctx.user() }, change);
    match prepare()? {
        Work::Opcodes(opcodes) => {
            for opcode in opcodes {
                crate::ops::dry_run::execute(ctx.within(&format!("{what}/{}", opcode.id())), opcode).await?;
            }
            Ok(())
        }
        Work::Entry(mut commands) => {
            if let [Command::Firewall(set)] = &commands[..] {
                let _lock = ctx.hold_briefly(Lock::RuleSet(change.name.clone())).await?;
                let part = ctx.within(&format!("{what}/{}", OpId::FirewallAdd.as_str()));
                return firewall::restore(&part, &change.name, set.clone()).await;
            }
            // The cluster that was backed up may still have a service's address, and these servers another MTU.
            for command in &mut commands {
                match command {
                    Command::AddNetwork { network, .. } => preflight::prepare_network(ctx, network).await?,
                    Command::SetService { service: Some(service), .. } => {
                        preflight::check_service(ctx, service).await?
                    }
                    _ => {}
                }
            }
            // The servers take a while to answer, and someone may have added the object meanwhile. The state rejects a
            // second one of the other kinds, but a service would replace its namesake.
            let _lock = match &commands[..] {
                [Command::SetService { name, .. }] => ctx.hold_briefly(Lock::Service(name.clone())).await?,
                _ => None,
            };
            prepare()?;
            ctx.propose(commands).await.map(drop)
        }
    }
}
