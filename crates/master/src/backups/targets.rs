//! The checks of a new backup target.

use std::path::{Component, Path};

use agent::Readers;
use futures::future::try_join_all;
use model::backup::{BackupChange, Bucket, Location, Repository};
use model::limits::{BACKUP_TARGET_SIZE, BACKUP_TARGETS, NAME_LENGTH, json_size};
use model::{ErrorReason, NodeId, State, Uuid};
use protocol::agent::calls;
use protocol::backups::AddedTarget;
use protocol::{ErrorCode, Failure, FailureExt};

use super::{ask, wrong_input};
use crate::term::MasterTerm;

const SHARING_RULE: &str = "A directory must be one shared file system, such as NFS, that is mounted at the same path on \
    every server";

/// Has every server open the repository, which the first one creates if necessary. Returns the change that adds it.
pub(super) async fn check(
    term: &MasterTerm,
    state: &State,
    name: &str,
    mut repository: Box<Repository>,
    user: &str,
) -> Result<(BackupChange, AddedTarget), Failure> {
    model::user::check_name("target", name).because(ErrorReason::InvalidName).at("name")?;
    check_form(&repository)?;
    let old = state.backup_target(name).ok();
    let count = state.backups.targets.len() + usize::from(old.is_none());
    BACKUP_TARGETS.check(count).map_err(|limit| wrong_input(format!("One more target {limit}")))?;
    let nodes = state.backup_nodes();
    let Some((first, others)) = nodes.split_first() else { return Err(wrong_input("No server is up")) };
    let trusted = user == "root" || state.allowed_paths.is_unrestricted();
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

    let absent = state.nodes.iter().filter(|(id, node)| node.vm_capable && !nodes.contains(id));
    let added = AddedTarget {
        created: opened.created,
        checked: nodes.iter().map(|node| state.node_name(*node)).collect(),
        unchecked: absent.map(|(_, node)| node.name.clone()).collect(),
    };
    let (name, id, repository_id) = (name.to_owned(), Uuid::new_v4(), opened.id);
    Ok((BackupChange::AddTarget { name, id, repository, repository_id, trusted }, added))
}

/// Validates what needs no node. An error does not quote the input, which may have credentials in the wrong place.
fn check_form(repository: &Repository) -> Result<(), Failure> {
    BACKUP_TARGET_SIZE.check(json_size(repository)).map_err(|limit| wrong_input(format!("The target {limit}")))?;
    let location = repository.location.to_string();
    NAME_LENGTH.check(location.len()).map_err(|limit| wrong_input(format!("The location {limit}")))?;
    let key = &repository.key.0;
    if key.is_empty() || key.trim() != key {
        return Err(wrong_input("The key must not be empty, nor begin or end with white space").at("repository/key"));
    }
    match &repository.location {
        Location::Directory(path) => {
            let has_parent = Path::new(path).components().any(|part| part == Component::ParentDir);
            match path.starts_with('/') && !has_parent && !path.contains(char::is_control) {
                true => Ok(()),
                false => Err(wrong_input("The directory has to be an absolute path without '..'")
                    .at("repository/location/directory")),
            }
        }
        Location::S3(bucket) => check_bucket(bucket),
    }
}

fn check_bucket(bucket: &Bucket) -> Result<(), Failure> {
    let consists_of = |text: &str, others: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
    };
    let is_name = |text: &str| consists_of(text, "._-") && !text.starts_with('.');
    let host = bucket.endpoint.strip_prefix("https://").or(bucket.endpoint.strip_prefix("http://"));
    let name_rule =
        "The region, the bucket and each part of the path in it consist of letters, digits, '.', '_' and '-'";
    let key_rule = "The S3 access key ID or the secret access key is missing or malformed";
    for (setting, is_valid, rule) in [
        (
            "endpoint",
            host.is_some_and(|host| consists_of(host, ".-:[]")),
            "Write the S3 endpoint as https://HOST[:PORT], without a user or a path",
        ),
        ("bucket", is_name(&bucket.bucket), name_rule),
        ("region", is_name(&bucket.region), name_rule),
        ("prefix", bucket.prefix.is_empty() || bucket.prefix.split('/').all(is_name), name_rule),
        ("access_key", consists_of(&bucket.access_key.0, "._-:@+=/"), key_rule),
        ("secret_key", !bucket.secret_key.0.is_empty(), key_rule),
    ] {
        if !is_valid {
            return Err(wrong_input(rule).at(format!("repository/location/s3/{setting}")));
        }
    }
    Ok(())
}

/// Keeps a remote user from writing anywhere on a node, and from reaching servers that root has not named.
async fn check_allowed(term: &MasterTerm, state: &State, node: NodeId, location: &Location) -> Result<(), Failure> {
    let allowed = &state.allowed_paths;
    let is_allowed = match location {
        Location::S3(bucket) => allowed.contains_url(&bucket.endpoint),
        Location::Directory(path) if !allowed.contains(path) => false,
        Location::Directory(path) => {
            let paths = [path.as_str()].into_iter().chain(allowed.directories()).map(str::to_owned).collect();
            let resolved = ask(term, node, calls::ResolvePaths { paths }).await?;
            resolved.split_first().is_some_and(|(path, directories)| {
                directories.iter().any(|directory| !directory.is_empty() && Path::new(path).starts_with(directory))
            })
        }
    };
    let parameter = match location {
        Location::S3(_) => "repository/location/s3/endpoint",
        Location::Directory(_) => "repository/location/directory",
    };
    match is_allowed {
        true => Ok(()),
        false => Err(wrong_input(format!(
            "The remote API may not name {location}; root on a node can allow its directory or server with 'cardume \
             allowed-path add'"
        ))
        .at(parameter)),
    }
}
