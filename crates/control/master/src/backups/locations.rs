//! Which locations a backup target may have.

use std::path::{Component, Path};

use model::backup::{Bucket, Location, NodeDirectory, Repository, SftpServer, Share, ShareProtocol};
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
        Location::Share(share) => check_share(share),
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

/// No setting can then become an option of the mount, or another share.
fn check_share(share: &Share) -> Result<(), Failure> {
    let lacks = |text: &str, characters: &str| is_plain_path(text) && !text.contains(|c: char| characters.contains(c));
    let is_nfs = share.protocol == ShareProtocol::Nfs;
    let name = match is_nfs {
        true => (
            "name",
            share.name.starts_with('/') && lacks(&share.name, ",") && !share.name.contains("//"),
            "The export has to be an absolute path, without '..' or a comma",
        ),
        false => ("name", lacks(&share.name, ",/\\"), "The name of the share must not have a comma or a slash"),
    };
    let is_user = |user: &str| user.splitn(2, '\\').all(|part| lacks(part, ",/\\=%:\""));
    // The kernel would take a comma at the beginning for the end of the option.
    let is_password =
        |text: &str| (1..=255).contains(&text.len()) && !text.contains(char::is_control) && !text.starts_with(',');
    check_settings(
        "share",
        &[
            ("host", ssh_servers::is_host(&share.host), "The server has to be a host name or an address"),
            name,
            (
                "path",
                lacks(&share.path, "\\") && !share.path.starts_with('/'),
                "The directory has to be a relative path without '..'",
            ),
            ("user", !is_nfs || share.user.is_none(), "NFS has no accounts: the export admits the servers' addresses"),
            ("user", share.user.as_deref().is_none_or(is_user), "Write the user as USER or DOMAIN\\USER"),
            ("password", share.user.is_some() == share.password.is_some(), "Give a user and a password, or neither"),
            (
                "password",
                share.password.as_ref().is_none_or(|password| is_password(&password.0)),
                "The password has to be one line of 1 to 255 bytes that does not begin with a comma",
            ),
        ],
    )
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
        // The kernel trusts the server of a mount.
        Location::Share(_) => {
            let text = "Only root on a node or an owner can add an NFS or SMB share";
            return Err(wrong_input(text).at("repository/location/share/host"));
        }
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
    fn no_setting_of_a_share_can_become_an_option_or_leave_the_share() {
        let smb = json!({"protocol": "smb", "host": "::1", "name": "my backups$", "path": "a/b", "user": "AD\\ana", "password": "a,b"});
        let nfs = json!({"protocol": "nfs", "host": "nas", "name": "/volume1/b", "path": "."});
        let check = |share: &serde_json::Value, setting: &str, value: &str| {
            let mut share = share.clone();
            share[setting] = value.into();
            check_share(&serde_json::from_value(share).unwrap())
        };
        check(&smb, "user", "ana@example.com").and(check(&smb, "host", "nas")).and(check(&nfs, "name", "/")).unwrap();
        for (share, setting, value) in [
            (&smb, "host", "-o"),
            (&smb, "name", "b,uid=1"),
            (&smb, "name", "b/c"),
            (&smb, "path", "../b"),
            (&smb, "user", "ana,sec=none"),
            (&smb, "user", "AD\\"),
            (&smb, "password", ",sec=none"),
            (&smb, "password", ""),
            (&nfs, "name", "b"),
            (&nfs, "user", "ana"),
            (&nfs, "password", "secret"),
        ] {
            assert!(check(share, setting, value).is_err(), "{setting}: {value}");
        }
    }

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
