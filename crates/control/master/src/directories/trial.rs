//! `directory test` and `directory import`: what an admin asks of a directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use directory::Identity;
use directory::ldap::Connection;
use model::directory::{DirectoryKind, Person};
use model::user::UserRole;
use model::user_group::Lapse;
use model::{State, Timestamp};
use protocol::directories::{DirectoryTrial, ImportDirectoryUsers, TestDirectory, UserTrial};
use protocol::{ErrorCode, Failure};

use super::{confirmation, failure, known_id, revealed, settings, sign_in};
use crate::MasterTerm;
use crate::requests::confirmed_state;
use crate::user_groups::describe_grant;

pub(crate) async fn test(term: &Arc<MasterTerm>, request: TestDirectory) -> Result<DirectoryTrial, Failure> {
    let (name, state) = (request.name.as_str(), confirmed_state(&term.member).await?);
    let directory = revealed(term, &state, name)?;
    let kind = directory.kind;
    let Some(typed) = request.user.as_deref().map(|user| user.strip_suffix(&format!("@{name}")).unwrap_or(user)) else {
        let url =
            term.directories.ask(name, settings::check(directory)).await.map_err(|error| failure(name, &error))?;
        return Ok(DirectoryTrial { url, user: None });
    };
    let id = known_id(&state, name, typed);
    let (url, found) = if kind.is_searchable() {
        let user = typed.to_owned();
        let question = async move {
            let mut connection = Connection::open(&directory, agent::now()).await?;
            let found = connection.by_name(&user, id.as_deref()).await?;
            Ok((connection.url.to_owned(), found.map(|identity| (agent::now(), identity))))
        };
        term.directories.ask(name, question).await.map_err(|error| failure(name, &error))?
    } else {
        let url =
            term.directories.ask(name, settings::check(directory)).await.map_err(|error| failure(name, &error))?;
        (url, last_heard(term, name, typed, id.as_deref()))
    };
    let (at, identity) = found.ok_or_else(|| {
        let text = match kind.is_searchable() {
            true => format!("The directory '{name}' answers, but has no user '{typed}' within its base and filter"),
            false => format!(
                "The provider '{name}' answers, but tells of a user only after a sign-in. Have '{typed}' try to sign \
                 in, then repeat this test"
            ),
        };
        Failure::refused(ErrorCode::UnknownEntity, text).at("user")
    })?;
    Ok(DirectoryTrial { url, user: Some(forecast(term, &state, (name, kind), at, &identity)?) })
}

fn last_heard(term: &MasterTerm, name: &str, user: &str, id: Option<&str>) -> Option<(Timestamp, Identity)> {
    let is_meant = |identity: &Identity| identity.name.eq_ignore_ascii_case(user) || id == Some(&identity.id);
    let heard = term.directories.heard.lock();
    let (_, at, identity) = heard.iter().find(|(directory, _, identity)| directory == name && is_meant(identity))?;
    Some((*at, identity.clone()))
}

/// Applies the sign-in to a copy of the state, so that the answer can't differ from a real one.
fn forecast(
    term: &MasterTerm,
    state: &State,
    (name, kind): (&str, DirectoryKind),
    at: Timestamp,
    identity: &Identity,
) -> Result<UserTrial, Failure> {
    let person = identity.person(kind, &state.accounts.mapped_groups(name));
    let (user, mut after) = (state.accounts.name_of(name, &person), state.clone());
    after.apply(&term.proposal(vec![confirmation(name, vec![person], true)]))?;
    let accounts = &after.accounts;
    let lapse = accounts.users.get(&user).map_or(Some(Lapse::Unmapped), |found| accounts.lapse(found, agent::now()));
    let refusal = match lapse {
        Some(_) if identity.is_disabled => Some("the account is disabled or has expired in the directory".to_owned()),
        lapse => lapse.map(|lapse| sign_in::explain(&user, lapse)),
    };
    let own = accounts.grants.get(&user).into_iter().flatten().filter(|grant| grant.token.is_none());
    let grants = own.chain(accounts.groups_of(&user).flat_map(|(_, group)| &group.grants));
    let grants = grants.filter(|_| lapse.is_none()).map(|grant| describe_grant(&after, grant)).collect();
    Ok(UserTrial {
        name: user.clone(),
        id: identity.id.clone(),
        at,
        directory_groups: identity.groups.iter().map(|group| format!("{name}:{group}")).collect(),
        groups: accounts.groups_of(&user).map(|(group, _)| group.to_owned()).collect(),
        role: accounts.role(&user).filter(|_| lapse.is_none()).unwrap_or(UserRole::None),
        grants,
        refusal,
    })
}

/// Makes the members of mapped groups users before they have signed in, and returns their names.
pub(crate) async fn import(term: &Arc<MasterTerm>, request: ImportDirectoryUsers) -> Result<Vec<String>, Failure> {
    let (name, state) = (request.name.as_str(), confirmed_state(&term.member).await?);
    let directory = revealed(term, &state, name)?;
    let (kind, mapped) = (directory.kind, state.accounts.mapped_groups(name));
    let refuse = |why: String| Err(Failure::refused(ErrorCode::WrongState, format!("{why}. Nothing was changed")));
    if !kind.is_searchable() {
        return refuse("An OpenID Connect provider lists no users; each is known after signing in".into());
    }
    let wanted: BTreeSet<String> = match &request.group {
        Some(group) => {
            let group =
                state.accounts.groups.get(group).ok_or_else(|| Failure::unknown("User group", group).at("group"))?;
            group.directory_groups.iter().filter(|it| it.directory == name).map(|it| it.group.clone()).collect()
        }
        None => mapped.clone(),
    };
    if wanted.is_empty() {
        return refuse(format!("No group of '{name}' is mapped there; see 'cardume user-group list'"));
    }
    let question = async move {
        let mut connection = Connection::open(&directory, agent::now()).await?;
        connection.members(&wanted).await
    };
    let members = term.directories.ask(name, question).await.map_err(|error| failure(name, &error))?;
    let people: Vec<Person> = members.iter().map(|identity| identity.person(kind, &mapped)).collect();
    // Every node applies an entry in one go.
    for some in people.chunks(super::recheck::BATCH) {
        term.submit_for_client(confirmation(name, some.to_vec(), true)).await?;
    }
    let ids = BTreeSet::from_iter(people.iter().filter(|person| !person.groups.is_empty()).map(|person| &person.id));
    let state = confirmed_state(&term.member).await?;
    let imported = state.accounts.users_of(name).filter(|(_, _, external)| ids.contains(&external.id));
    Ok(imported.map(|(user, ..)| user.clone()).collect())
}
