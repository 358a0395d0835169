//! Which locations a backup target may have.

use std::path::{Component, Path};

use model::backup::{Bucket, Location, NodeDirectory, Repository, SftpServer};
use model::limits::{BACKUP_TARGET_SIZE, NAME_LENGTH, json_size};
use model::{NodeId, State};
use protocol::Failure;
use protocol::agent::calls;

use super::{ask, wrong_input};
use crate::ssh_servers::{self, consists_of};
use crate::term::MasterTerm;

/// Validates what needs no node. An error does not quote the input, which may have credentials in the wrong place.
pub(super) fn check_form(repository: &Repository) -> Result<(), Failure> {
    BACKUP_TARGET_SIZE.check(json_size(repository)).map_err(|limit| wrong_input(format!("The target {limit}")))?;
    let location = repository.location.to_string();
    NAME_LENGTH.check(location.len()).map_err(|limit| wrong_input(format!("The location {limit}")))?;
    let key = &repository.key.0;
    if key.is_empty() || key.trim() != key {
        return Err(wrong_input("The key must not be empty, nor begin or end with white space").at("repository/key"));
    }
    match &repository.location {
        Location::Directory(path) => check_directory("directory", path),
        Location::Node(directory) => check_directory("node/path", &directory.path),
        Location::S3(bucket) => check_bucket(bucket),
        Location::Sftp(server) => check_sftp(server),
    }
}

fn is_plain_path(path: &str) -> bool {
    !path.is_empty()
        && !path.contains(char::is_control)
        && Path::new(path).components().all(|part| part != Component::ParentDir)
}

/// Fails for the first setting that is not valid, with its rule.
fn check_settings(kind: &str, settings: &[(&str, bool, &str)]) -> Result<(), Failure> {
    match settings.iter().find(|(_, is_valid, _)| !is_valid) {
        Some((setting, _, rule)) => Err(wrong_input(rule).at(format!("repository/location/{kind}/{setting}"))),
        None => Ok(()),
    }
}

fn check_directory(setting: &str, path: &str) -> Result<(), Failure> {
    if path.starts_with('/') && is_plain_path(path) {
        return Ok(());
    }
    Err(wrong_input("The directory has to be an absolute path without '..'")
        .at(format!("repository/location/{setting}")))
}

fn check_sftp(server: &SftpServer) -> Result<(), Failure> {
    check_settings("sftp", &ssh_servers::rules(server))?;
    check_settings("sftp", &[("path", is_plain_path(&server.path), "The directory has to be a path without '..'")])
}

fn check_bucket(bucket: &Bucket) -> Result<(), Failure> {
    let is_name = |text: &str| consists_of(text, "._-") && !text.starts_with('.');
    let host = bucket.endpoint.strip_prefix("https://").or(bucket.endpoint.strip_prefix("http://"));
    let name_rule =
        "The region, the bucket and each part of the path in it consist of letters, digits, '.', '_' and '-'";
    let key_rule = "The S3 access key ID or the secret access key is missing or malformed";
    let is_address = host.is_some_and(|host| host.starts_with('[') || !host.contains(char::is_alphabetic));
    let is_token = |token: &model::Secret| !token.0.is_empty() && token.0.bytes().all(|byte| byte.is_ascii_graphic());
    check_settings(
        "s3",
        &[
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
            ("session_token", bucket.session_token.as_ref().is_none_or(is_token), "The S3 session token is malformed"),
            ("virtual_host", !(bucket.virtual_host && is_address), "Virtual-host addressing needs a host name"),
        ],
    )
}

/// Keeps a remote user from writing anywhere on a node, and from reaching servers that root has not named.
pub(super) async fn check_allowed(
    term: &MasterTerm,
    state: &State,
    node: NodeId,
    location: &Location,
) -> Result<(), Failure> {
    let allowed = &state.allowed_paths;
    let server = |url: String| (allowed.contains_url(&url), url);
    let ((is_allowed, entry), parameter) = match location {
        Location::S3(bucket) if bucket.virtual_host => {
            (server(bucket.endpoint.replacen("://", &format!("://{}.", bucket.bucket), 1)), "s3/endpoint")
        }
        Location::S3(bucket) => (server(bucket.endpoint.clone()), "s3/endpoint"),
        Location::Sftp(sftp) => (server(ssh_servers::allowed_path(state, sftp)), "sftp/host"),
        Location::Node(NodeDirectory { disk: Some(disk), .. }) => {
            ((allowed.contains_disk(*disk), format!("UUID={disk}")), "node/disk")
        }
        Location::Node(NodeDirectory { disk: None, path, .. }) => {
            ((is_allowed_on(term, state, node, path).await?, path.clone()), "node/path")
        }
        Location::Directory(path) => ((is_allowed_on(term, state, node, path).await?, path.clone()), "directory"),
    };
    if is_allowed {
        return Ok(());
    }
    let advice = format!("root on a node or an owner can allow {entry} with 'cardume allowed-path add'");
    Err(wrong_input(format!("The remote API may not name {location}; {advice}"))
        .at(format!("repository/location/{parameter}")))
}

async fn is_allowed_on(term: &MasterTerm, state: &State, node: NodeId, path: &str) -> Result<bool, Failure> {
    if !state.allowed_paths.contains(path) {
        return Ok(false);
    }
    let paths = [path].into_iter().chain(state.allowed_paths.directories()).map(str::to_owned).collect();
    let resolved = ask(term, node, calls::ResolvePaths { paths }).await?;
    Ok(resolved.split_first().is_some_and(|(path, directories)| {
        directories.iter().any(|directory| !directory.is_empty() && Path::new(path).starts_with(directory))
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_setting_of_an_sftp_server_can_become_an_option_or_another_host_key() {
        let check = |setting: &str, value| {
            let mut server = json!({"host": "::1", "user": "u", "host_key": "ssh-rsa AA==", "path": "a b"});
            server["login"] = json!({"password": "p w"});
            server[setting] = value;
            check_sftp(&serde_json::from_value(server).unwrap())
        };
        check("port", json!(2222)).unwrap();
        for (setting, value) in [
            ("host", json!("-v")),
            ("host", json!("a@b")),
            ("host", json!("a:22")),
            ("port", json!(0)),
            ("user", json!("-v")),
            ("host_key", json!("ssh-rsa AA==\n* ssh-rsa BB==")),
            ("host_key", json!("SHA256:AA")),
            ("path", json!("")),
            ("path", json!("a/../b")),
            ("login", json!({"password": "a\nb"})),
            ("login", json!({"private_key": "ssh-rsa AA=="})),
        ] {
            assert!(check(setting, value.clone()).is_err(), "{setting}: {value}");
        }
    }
}
