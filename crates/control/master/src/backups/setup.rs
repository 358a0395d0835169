//! The requests that help root or an owner to add a backup target, to move it, and to check the copy of its key.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use agent::Readers;
use futures::future::join_all;
use model::backup::{BackupChange, HealthChange, Location, Repository, Target};
use model::{Command, State};
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::{AddedTarget, CheckTargetKey, HostKey, HostKeys, SetTargetLocation, UnmountedDisk};

use super::{in_time, targets, wrong_input};
use crate::edits;
use crate::ssh_servers;
use crate::term::MasterTerm;
use crate::users::require_root_rights;

const DISKS_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) async fn disks(
    term: &Arc<MasterTerm>,
    user: &str,
) -> Result<BTreeMap<String, Option<Vec<UnmountedDisk>>>, Failure> {
    let state = &*state_for_root(term, user).await?;
    let ask =
        |node| async move { (state.node_name(node), term.ask(node, calls::UnmountedDisks, DISKS_TIMEOUT).await.ok()) };
    Ok(BTreeMap::from_iter(join_all(state.backup_nodes().into_iter().map(ask)).await))
}

pub(crate) async fn scan(HostKeys { host, port }: HostKeys, user: &str) -> Result<Vec<HostKey>, Failure> {
    require_root_rights(user)?;
    in_time(&host, ssh_servers::scan(&host, port)).await
}

pub(crate) async fn location(term: &Arc<MasterTerm>, name: &str, user: &str) -> Result<Location, Failure> {
    Ok(public_location(state_for_root(term, user).await?.backup_target(name)?))
}

pub(crate) async fn set_location(
    term: &Arc<MasterTerm>,
    request: SetTargetLocation,
    user: &str,
) -> Result<AddedTarget, Failure> {
    let SetTargetLocation { name, location, previous } = request;
    let state = &*state_for_root(term, user).await?;
    let target = state.backup_target(&name)?;
    if previous.is_some_and(|previous| *previous != public_location(target)) {
        return Err(edits::outdated(&name));
    }
    let repository = Box::new(moved(decrypted(term, target)?, location));
    let (mut change, added) = in_time(&name, targets::check(term, state, &name, repository, user)).await?;
    // Whoever added the target still knows its key.
    if let BackupChange::AddTarget { trusted, .. } = &mut change {
        *trusted = target.trusted;
    }
    let mut commands = vec![Command::Backups(change)];
    commands.extend(target.health.is_key_checked.then(|| key_checked(target)));
    let is_unchanged = |now: &State| now.backup_target(&name).is_ok_and(|it| it.repository == target.repository);
    edits::commit(term, &name, commands, is_unchanged).await?;
    Ok(added)
}

/// Returns the command that a plan's move of a target would commit.
pub(crate) fn rehearse_location(state: &State, request: SetTargetLocation, user: &str) -> Result<Command, Failure> {
    require_root_rights(user)?;
    let repository = moved(state.backup_target(&request.name)?.repository.clone(), request.location);
    targets::rehearse(state, &request.name, Box::new(repository)).map(Command::Backups)
}

pub(crate) async fn check_key(term: &Arc<MasterTerm>, request: CheckTargetKey, user: &str) -> Result<(), Failure> {
    let CheckTargetKey { name, key } = request;
    let state = state_for_root(term, user).await?;
    let target = state.backup_target(&name)?;
    if key.0.trim() != decrypted(term, target)?.key.0 {
        let text = format!(
            "This is not the key of '{name}'. If no other copy is, add a target with a new key: without the \
             cluster, nobody could restore these backups"
        );
        return Err(wrong_input(text).at("key"));
    }
    term.submit_for_client(key_checked(target)).await.map(drop)
}

async fn state_for_root(term: &Arc<MasterTerm>, user: &str) -> Result<Arc<State>, Failure> {
    require_root_rights(user)?;
    crate::confirmed_state(&term.member).await
}

fn public_location(target: &Target) -> Location {
    let mut repository = target.repository.clone();
    repository.secrets_mut().into_iter().for_each(String::clear);
    repository.location
}

fn key_checked(target: &Target) -> Command {
    Command::Backups(BackupChange::Health { target: target.id, change: HealthChange::KeyChecked })
}

fn decrypted(term: &MasterTerm, target: &Target) -> Result<Repository, Failure> {
    let (mut repository, keys) = (target.repository.clone(), term.member.state_dir.keyring.keys());
    for secret in repository.secrets_mut() {
        *secret = keys.decrypt_for(Readers::Servers, secret)?;
    }
    Ok(repository)
}

/// Returns the repository at a new location. Empty secrets are taken from the old one, if they go to the same server.
fn moved(mut old: Repository, location: Location) -> Repository {
    let has_same_secrets = match (&old.location, &location) {
        // A private key must not be sent as a password.
        (Location::Sftp(from), Location::Sftp(to)) => {
            from.host_key == to.host_key && discriminant(&from.login) == discriminant(&to.login)
        }
        (Location::Share(from), Location::Share(to)) => from.host == to.host && from.user == to.user,
        (Location::S3(from), Location::S3(to)) => from.endpoint == to.endpoint,
        _ => false,
    };
    let mut new = Repository { location, ..old.clone() };
    for (secret, kept) in new.secrets_mut().into_iter().zip(old.secrets_mut()) {
        if has_same_secrets && secret.is_empty() {
            secret.clone_from(kept);
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_secret_is_kept_only_for_the_same_server_and_the_same_use() {
        let sftp = |host_key, kind: &str, secret| json!({"sftp": {"host": "nas", "user": "u", "path": "p", "host_key": host_key, "login": {kind: secret}}});
        let old: Repository = from_value(json!({"key": "key", "location": sftp("a", "private_key", "old")})).unwrap();
        for (new, expected) in [
            (sftp("a", "private_key", ""), "old"),
            (sftp("a", "private_key", "new"), "new"),
            (sftp("b", "private_key", ""), ""),
            (sftp("a", "password", ""), ""),
        ] {
            assert_eq!(moved(old.clone(), from_value(new).unwrap()).secrets_mut(), ["key", expected]);
        }
    }
}
