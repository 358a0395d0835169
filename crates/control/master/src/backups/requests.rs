//! The master's answers to the requests for backup targets and their backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::backup::{BackupChange, Condition, Doubt, Protection, ProtectionChange};
use model::snapshot::SnapshotChange;
use model::{Command, State};
use protocol::agent::calls;
use protocol::backups::{
    AddBackupTarget, AddedTarget, BackupEntry, BackupHistory, ModifyBackupTarget, ProtectBackups, UnprotectBackups,
    incomplete_listing,
};
use protocol::{ErrorCode, Failure};

use super::{in_time, poll_history, protection, targets, upkeep, wrong_input};
use crate::confirmed_state;
use crate::term::MasterTerm;

pub(crate) async fn history(term: &Arc<MasterTerm>, request: BackupHistory) -> Result<Vec<BackupEntry>, Failure> {
    let BackupHistory { target, instance, poll } = request;
    // The repository may know an instance that the cluster does not, so the name can't be looked up.
    let instance = instance.map(|name| name.to_ascii_lowercase());
    let state = confirmed_state(&term.member).await?;
    let mut backups = match poll {
        Some(id) => in_time(&target, poll_history(term, &state, &target, None, id)).await?,
        None => in_time(&target, super::history(term, &state, &target, None)).await?,
    };
    // Only the entries say that a listing is incomplete, so an empty one has to be complete.
    if backups.is_empty() && state.level >= model::Level::COMPLETE_LISTINGS {
        let repository = Box::new(state.backup_target(&target)?.repository.clone());
        let call = calls::ListBackups { repository, damage_of: None, poll: None, must_be_complete: true };
        let _permit = super::LISTINGS.acquire().await;
        backups = in_time(&target, upkeep::ask_any(term, &state, call)).await?;
    }
    let unlisted = incomplete_listing(&backups);
    backups.retain(|backup| instance.as_ref().is_none_or(|name| backup.is_of(&state, name)));
    if let Some(text) = unlisted.filter(|_| backups.is_empty()) {
        return Err(Failure::refused(ErrorCode::EnvironmentError, text));
    }
    let protected = state.backup_protection(&target)?.protected;
    let conditions = &state.backup_target(&target)?.health.conditions;
    for backup in &mut backups {
        backup.protected = protected.contains(&backup.id);
        if conditions.get(&backup.id) == Some(&Condition::Damaged) {
            backup.doubt = Some(Doubt::Damaged);
        }
    }
    super::instance_lists::add_states(term, &state, &target, &mut backups).await;
    Ok(backups)
}

/// Completes the repository of a new target, and returns the change that protects it.
fn prepare_addition(
    state: &State,
    request: &mut AddBackupTarget,
    user: &str,
) -> Result<Option<ProtectionChange>, Failure> {
    let AddBackupTarget { name, repository, no_replace, access, min_age_s } = request;
    if *no_replace && state.backup_target(name).is_ok() {
        return Err(model::Rejection::Exists { kind: "Backup target".into(), name: name.clone() }.into());
    }
    protection::check_replacement(state, name, user)?;
    if !repository.access.is_full() {
        return Err(wrong_input("'access' belongs beside 'repository', not in it").at("repository/access"));
    }
    let settings = protection::settings(*access, *min_age_s)?;
    repository.access = access.unwrap_or_default();
    let old_limit = state.backup_target(name).ok().and_then(|old| old.repository.bandwidth_mbit);
    repository.bandwidth_mbit = repository.bandwidth_mbit.or(old_limit);
    Ok(settings)
}

/// Returns the commands that a plan's new target would commit.
pub(crate) fn rehearse_addition(
    state: &State,
    mut request: AddBackupTarget,
    user: &str,
) -> Result<Vec<Command>, Failure> {
    let settings = prepare_addition(state, &mut request, user)?;
    Ok(protection::add_target(targets::rehearse(state, &request.name, request.repository)?, settings, user))
}

pub(crate) async fn add_target(
    term: &Arc<MasterTerm>,
    mut request: AddBackupTarget,
    user: &str,
) -> Result<AddedTarget, Failure> {
    let state = confirmed_state(&term.member).await?;
    let settings = prepare_addition(&state, &mut request, user)?;
    let AddBackupTarget { name, repository, .. } = request;
    let (change, added) = in_time(&name, targets::check(term, &state, &name, repository, user)).await?;
    let mut adopted = None;
    // A new repository has nothing to wait for. If this fails, it is adopted later like any other.
    if let BackupChange::AddTarget { id, repository, .. } = &change
        && added.created
        && state.level >= model::Level::BACKUP_ACCOUNTING
    {
        adopted = upkeep::adopt(term, &state, *id, repository).await.ok();
    }
    let mut commands = protection::add_target(change, settings, user);
    commands.extend(adopted);
    term.submit_all_for_client(commands).await?;
    Ok(added)
}

pub(crate) async fn modify_target(
    term: &Arc<MasterTerm>,
    request: ModifyBackupTarget,
    user: &str,
) -> Result<Protection, Failure> {
    let (state, name) = (confirmed_state(&term.member).await?, request.name.clone());
    term.submit_all_for_client(modification(&state, request, user)?).await?;
    Ok(term.member.state().backup_protection(&name)?)
}

pub(crate) fn modification(state: &State, request: ModifyBackupTarget, user: &str) -> Result<Vec<Command>, Failure> {
    let ModifyBackupTarget { name, access, min_age_s, bandwidth_mbit } = request;
    let target = state.backup_target(&name)?;
    let settings = protection::settings(access, min_age_s)?;
    let mut commands = Vec::from_iter(settings.map(|change| protection::command(&target.repository_id, change, user)));
    commands
        .extend(bandwidth_mbit.map(|mbit| Command::Backups(BackupChange::LimitBandwidth { name: name.clone(), mbit })));
    if commands.is_empty() {
        return Err(wrong_input("Give the access, the minimum age or the bandwidth limit"));
    }
    Ok(commands)
}

pub(crate) fn removal(state: &State, name: &str, user: &str) -> Result<Command, Failure> {
    protection::check_replacement(state, name, user)?;
    targets::check_no_restore(state, name)?;
    Ok(Command::Backups(BackupChange::RemoveTarget { name: name.to_owned() }))
}

pub(crate) async fn remove_target(term: &Arc<MasterTerm>, name: String, user: &str) -> Result<(), Failure> {
    let state = confirmed_state(&term.member).await?;
    let removal = removal(&state, &name, user)?;
    let tracker = state.backup_target(&name)?.id.to_string();
    crate::edits::make(term, |_| Ok(removal)).await?;
    let untrack = Command::Snapshot(SnapshotChange::RemoveBaseline { name: tracker, instance: None });
    term.submit_for_client(untrack).await.map(drop)
}

pub(crate) async fn protect(
    term: &Arc<MasterTerm>,
    request: ProtectBackups,
    user: &str,
) -> Result<BTreeSet<String>, Failure> {
    let state = confirmed_state(&term.member).await?;
    protection::protect(term, &state, &request.target, &request.backup_ids, user).await
}

pub(crate) async fn unprotect(
    term: &Arc<MasterTerm>,
    request: UnprotectBackups,
    user: &str,
) -> Result<BTreeSet<String>, Failure> {
    let state = confirmed_state(&term.member).await?;
    protection::unprotect(term, &state, &request.target, &request.backup_ids, user).await
}
