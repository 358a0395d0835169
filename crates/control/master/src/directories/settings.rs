//! Listing, adding, changing and removing directories.

use std::sync::Arc;

use directory::ldap::Connection;
use directory::oidc::Provider;
use directory::{Error, Invalid};
use model::directory::{DEFAULT_LIFETIME_S, DEFAULT_RECHECK_S, Directory, DirectoryChange};
use model::{Command, ErrorReason, Rejection, Secret, State};
use protocol::directories::{DirectoryInfo, SetDirectory};
use protocol::{ErrorCode, Failure, FailureExt as _};

use crate::MasterTerm;
use crate::requests::confirmed_state;
use crate::users::require_root_rights;

pub(crate) fn report(term: &MasterTerm, state: &State) -> Vec<DirectoryInfo> {
    let failures = term.directories.failures();
    let describe = |(name, directory): (&String, &Directory)| {
        let directory = directory.clone();
        DirectoryInfo {
            name: name.clone(),
            kind: directory.kind,
            urls: directory.urls,
            account: directory.account,
            ca: directory.ca_certificate,
            fingerprints: directory.fingerprints,
            base: directory.base,
            filter: directory.filter,
            name_attribute: directory.name_attribute,
            groups_claim: directory.groups_claim,
            recheck_s: directory.recheck_s,
            lifetime_s: directory.lifetime_s,
            users: state.accounts.users_of(name).count(),
            failure: failures.get(name).cloned(),
        }
    };
    state.accounts.directories.iter().map(describe).collect()
}

pub(crate) async fn set(term: &Arc<MasterTerm>, request: SetDirectory, by: &str) -> Result<(), Failure> {
    require_root_rights(by)?;
    let (name, no_check) = (request.name.clone(), request.no_check);
    model::directory::check_name(&name).because(ErrorReason::InvalidName)?;
    let state = confirmed_state(&term.member).await?;
    let stored = state.accounts.directories.get(&name);
    let old = match request.no_replace {
        true if stored.is_some() => return Err(Rejection::Exists { kind: "Directory".into(), name }.into()),
        true => None,
        false => Some(super::revealed(term, &state, &name)?),
    };
    let new = merged(old, request)?;
    if !no_check {
        super::ask(check(new.clone())).await.map_err(|error| super::failure(&name, &error))?;
    }
    let new = Box::new(new);
    let change = if stored.is_some() { DirectoryChange::Modify(new) } else { DirectoryChange::Add(new) };
    commit(term, &name, change, by, |now| now.accounts.directories.get(&name) == stored).await
}

/// Returns the command for a plan's new or changed directory. A reference is as valid a password as its secret.
pub(crate) fn rehearse(state: &State, request: SetDirectory, by: &str) -> Result<Command, Failure> {
    let name = request.name.clone();
    let stored = state.accounts.directories.get(&name);
    let old = stored.map(|old| Directory { secret: Secret::new("kept".into()), ..old.clone() });
    let new = Box::new(merged(old, request)?);
    Ok(command(&name, if stored.is_some() { DirectoryChange::Modify(new) } else { DirectoryChange::Add(new) }, by))
}

pub(crate) fn command(name: &str, change: DirectoryChange, by: &str) -> Command {
    Command::ChangeDirectory { directory: name.to_owned(), change, by: by.to_owned() }
}

pub(crate) async fn remove(term: &Arc<MasterTerm>, name: String, by: &str) -> Result<(), Failure> {
    require_root_rights(by)?;
    commit(term, &name, DirectoryChange::Remove, by, |_| true).await
}

async fn commit(
    term: &Arc<MasterTerm>,
    name: &str,
    change: DirectoryChange,
    by: &str,
    is_unchanged: impl FnOnce(&State) -> bool,
) -> Result<(), Failure> {
    crate::edits::commit(term, name, vec![command(name, change, by)], is_unchanged).await?;
    term.directories.forget(name);
    Ok(())
}

/// Tries all that needs no user, and returns the URL that has answered.
pub(super) async fn check(directory: Directory) -> Result<String, Error> {
    if directory.kind.is_searchable() {
        let connection = Connection::open(&directory, agent::now()).await?;
        return Ok(connection.url.to_owned());
    }
    Provider::discover(&directory).await?.check().await?;
    Ok(directory.urls.concat())
}

/// Lays the given settings over the old ones or the defaults, and checks the result.
fn merged(old: Option<Directory>, request: SetDirectory) -> Result<Directory, Failure> {
    let invalid = |parameter: &str, text: &str| {
        Failure::refused(ErrorCode::WrongInput, format!("{text}. Nothing was changed")).at(parameter)
    };
    let mut new = match (old, request.kind) {
        (Some(old), kind) if kind.is_none_or(|kind| kind == old.kind) => old,
        (Some(_), _) => return Err(invalid("kind", "The kind of a directory can't change")),
        (None, None) => return Err(invalid("kind", "Give the kind of the directory: ad, ldap or oidc")),
        (None, Some(kind)) => Directory {
            kind,
            urls: Vec::new(),
            account: String::new(),
            secret: Secret::default(),
            base: None,
            filter: None,
            name_attribute: None,
            groups_claim: None,
            ca_certificate: None,
            fingerprints: Vec::new(),
            recheck_s: DEFAULT_RECHECK_S,
            lifetime_s: DEFAULT_LIFETIME_S,
        },
    };
    let words =
        |list: &[String]| Vec::from_iter(list.iter().map(|word| word.trim().to_owned()).filter(|it| !it.is_empty()));
    // A CA and fingerprints replace each other.
    if request.ca.as_ref().is_some_and(|ca| !ca.trim().is_empty()) {
        new.fingerprints.clear();
    }
    if let Some(fingerprints) = &request.fingerprints {
        new.fingerprints = words(fingerprints);
        new.ca_certificate.take_if(|_| !new.fingerprints.is_empty());
    }
    for (setting, given) in [
        (&mut new.base, request.base),
        (&mut new.filter, request.filter),
        (&mut new.name_attribute, request.name_attribute),
        (&mut new.groups_claim, request.groups_claim),
        (&mut new.ca_certificate, request.ca),
    ] {
        if let Some(text) = given {
            *setting = model::directory::stored_text(&text);
        }
    }
    if !request.urls.is_empty() {
        new.urls = words(&request.urls);
    }
    new.account = request.account.map_or(new.account, |account| account.trim().to_owned());
    new.secret = request.password.unwrap_or(new.secret);
    new.recheck_s = request.recheck_s.unwrap_or(new.recheck_s);
    new.lifetime_s = request.lifetime_s.unwrap_or(new.lifetime_s);
    // It would be stored as it is, and later decrypted: to another secret of the cluster, for the server of this request.
    if model::secret::Ciphertext::parse(&new.secret.0).is_some() {
        return Err(invalid("password", "A password must not look like one that the cluster has encrypted"));
    }
    directory::normalise(&mut new).map_err(|Invalid { parameter, text }| invalid(parameter, &text))?;
    Ok(new)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn request(mut settings: Value) -> SetDirectory {
        settings["name"] = "school".into();
        serde_json::from_value(settings).unwrap()
    }

    #[test]
    fn what_is_not_given_stays_and_an_empty_text_restores_the_default() {
        let given = json!({
            "kind": "ad", "urls": ["ldaps://dc1"], "account": "reader", "password": "hush", "base": "OU=Staff",
            "filter": "(a=b)", "fingerprints": ["ab".repeat(32)],
        });
        let added = merged(None, request(given)).unwrap();
        assert_eq!((added.recheck_s, added.lifetime_s), (DEFAULT_RECHECK_S, DEFAULT_LIFETIME_S));
        let changed = merged(Some(added.clone()), request(json!({"filter": "", "fingerprints": [""]}))).unwrap();
        assert_eq!(changed, Directory { filter: None, fingerprints: Vec::new(), ..added.clone() });
        for (old, settings) in [(Some(added), json!({"kind": "ldap"})), (None, json!({}))] {
            assert_eq!(merged(old, request(settings)).unwrap_err().cause.parameter.as_deref(), Some("kind"));
        }
    }
}
