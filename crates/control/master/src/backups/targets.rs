//! The checks of a new backup target.

use agent::Readers;
use futures::future::try_join_all;
use model::backup::{BackupChange, Location, Repository, Target};
use model::caller::has_root_rights;
use model::limits::BACKUP_TARGETS;
use model::{ErrorReason, NodeId, State, Uuid};
use protocol::agent::calls;
use protocol::backups::AddedTarget;
use protocol::op::OpId;
use protocol::{ErrorCode, Failure, FailureExt};

use super::locations::{check_allowed, check_form};
use super::{ask, wrong_input};
use crate::term::MasterTerm;

const SHARING_RULE: &str = "A directory must be one shared file system, such as NFS, that is mounted at the same path on \
    every server; a directory on one server needs --node";

/// Makes the checks that need no server. Returns the servers that have to open the repository, and the names of those
/// that can't be asked.
fn check_request(
    state: &State,
    name: &str,
    repository: &mut Repository,
) -> Result<(Vec<NodeId>, Vec<String>), Failure> {
    model::user::check_name("target", name).because(ErrorReason::InvalidName).at("name")?;
    check_form(repository)?;
    if let Location::Share(_) = repository.location {
        state.require(model::Level::DRIVES, "A share as a backup target")?;
    }
    let old = state.backup_target(name).ok();
    let count = state.backups.targets.len() + usize::from(old.is_none());
    BACKUP_TARGETS.check(count).map_err(|limit| wrong_input(format!("One more target {limit}")))?;
    let mut nodes = state.backup_nodes();
    let down = state.nodes.iter().filter(|(id, node)| node.vm_capable && !nodes.contains(id));
    let mut unchecked: Vec<_> = down.map(|(_, node)| node.name.clone()).collect();
    // The other servers will go through that one, so they can't see another repository.
    if let Location::Node(directory) = &mut repository.location {
        state.node_names().resolve(&mut directory.node)?;
        nodes.retain(|node| state.node_name(*node) == directory.node);
        if nodes.is_empty() {
            return Err(wrong_input(format!("'{}' is no server that is up", directory.node))
                .at("repository/location/node/node"));
        }
        unchecked.clear();
    }
    Ok((nodes, unchecked))
}

/// Like [`check`] for a plan, in which the secrets and the repository's ID are not known yet.
pub(super) fn rehearse(state: &State, name: &str, mut repository: Box<Repository>) -> Result<BackupChange, Failure> {
    for secret in repository.secrets_mut() {
        "secret".clone_into(secret);
    }
    if let Location::Sftp(server) = &mut repository.location {
        // It is valid as a key and as a password.
        "PRIVATE KEY-----".clone_into(&mut server.login.secret_mut().0);
    }
    check_request(state, name, &mut repository)?;
    let id = Uuid::new_v4();
    let (old, place) = (state.backup_target(name).ok(), repository.location.to_string());
    let is_there = |target: &&Target| target.repository.location.to_string() == place;
    // Another disk may be in the place of an absent one.
    let twin = state.backups.targets.values().filter(is_there).find(|target| !target.health.is_absent);
    let known = old.filter(is_there).or(twin).or(old);
    let repository_id = known.map_or_else(|| id.to_string(), |target| target.repository_id.clone());
    Ok(BackupChange::AddTarget { name: name.to_owned(), id, repository, repository_id, trusted: true })
}

/// Has every server open the repository, which the first one creates if necessary. Returns the change that adds it.
pub(super) async fn check(
    term: &MasterTerm,
    state: &State,
    name: &str,
    mut repository: Box<Repository>,
    user: &str,
) -> Result<(BackupChange, AddedTarget), Failure> {
    let (nodes, unchecked) = check_request(state, name, &mut repository)?;
    let old = state.backup_target(name).ok();
    let Some((first, others)) = nodes.split_first() else { return Err(wrong_input("No server is up")) };
    let trusted = has_root_rights(user) || state.allowed_paths.is_unrestricted();
    if !trusted {
        try_join_all(nodes.iter().map(|node| check_allowed(term, state, *node, &repository.location))).await?;
    }
    // Also what looks encrypted already, so that no user can have another secret decrypted and sent.
    for secret in repository.secrets_mut() {
        *secret = term.member.encrypt_for(Readers::Servers, secret)?;
    }

    let refused = |why: String| Failure::refused(ErrorCode::EnvironmentError, format!("{why}. No target was added"));
    let open = |node: NodeId, create| ask(term, node, calls::OpenRepository { repository: repository.clone(), create });
    let may_create = old.is_none() && repository.access != model::backup::Access::ReadOnly;
    let opened = open(*first, may_create).await.map_err(|failure| match old {
        Some(_) => refused(format!(
            "{}. Backup target '{name}' exists, and can only be given its own repository",
            failure.text
        )),
        None => refused(failure.text),
    })?;
    let is_directory = matches!(repository.location, Location::Directory(_));
    let (first_name, id) = (&state.node_name(*first), &opened.id);
    let compare = |node: NodeId| async move {
        let why = match open(node, false).await {
            Ok(theirs) if theirs.id == *id => return Ok(()),
            Ok(_) => format!("Nodes '{first_name}' and '{}' see different repositories", state.node_name(node)),
            Err(failure) => failure.text,
        };
        let rule = if is_directory { format!(". {SHARING_RULE}") } else { String::new() };
        let left = if opened.created {
            format!(". Node '{first_name}' has created an empty repository")
        } else {
            String::new()
        };
        Err(refused(format!("{why}{left}{rule}")))
    };
    try_join_all(others.iter().copied().map(compare)).await?;

    let added = AddedTarget {
        created: opened.created,
        write_error: opened.write_error,
        keeps_versions: opened.keeps_versions,
        checked: nodes.iter().map(|node| state.node_name(*node)).collect(),
        unchecked,
    };
    let (name, id, repository_id) = (name.to_owned(), Uuid::new_v4(), opened.id);
    Ok((BackupChange::AddTarget { name, id, repository, repository_id, trusted }, added))
}

/// Refuses to remove a target under a restore, which may have run for hours with its instance shut down.
/// That concerns only a target on one node, which serves it no longer then. A restore goes on reading any other.
pub(super) fn check_no_restore(state: &State, target: &str) -> Result<(), Failure> {
    if !matches!(state.backup_target(target)?.repository.location, Location::Node(_)) {
        return Ok(());
    }
    let restores = |op: &model::Op| OpId::BackupRestore.matches(&op.input) && op.input["target"] == target;
    match state.jobs.values().find(|job| !job.status.is_final() && job.ops.iter().any(restores)) {
        Some(model::Job { id, .. }) => Err(Failure::refused(
            ErrorCode::WrongState,
            format!(
                "Job {id} restores from '{target}', which was not removed. Wait for the job, or end it with \
                     'cardume job cancel --kill {id}'"
            ),
        )),
        None => Ok(()),
    }
}
