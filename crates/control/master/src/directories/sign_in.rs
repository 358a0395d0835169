//! Asks a directory who is signing in. The caller is not authenticated yet, so no error describes the directory.

use std::sync::Arc;
use std::time::Duration;

use directory::ldap::Connection;
use directory::oidc::Provider;
use directory::{Error, Identity};
use model::directory::{Directory, DirectoryChange};
use model::limits::DIRECTORY_SIGN_INS;
use model::user_group::Lapse;
use model::{ErrorReason, Secret, State};
use protocol::directories::{Attempt, SignInStep};
use protocol::{ErrorCode, Failure};
use tokio::sync::Semaphore;

use crate::MasterTerm;
use crate::requests::confirmed_state;

/// How long a sign-in waits for its turn, as when a whole lecture hall begins.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many sign-ins `directory test` can look back on.
const REMEMBERED_SIGN_INS: usize = 100;

pub(crate) async fn answer(term: &Arc<MasterTerm>, step: SignInStep) -> Result<String, Failure> {
    let state = confirmed_state(&term.member).await?;
    match step {
        SignInStep::Verify { user, password } => {
            let user = user.to_lowercase();
            let (user, name) = state.accounts.directory_of(&user).ok_or_else(|| refusal("", Error::WrongPassword))?;
            let directory = super::revealed(term, &state, name)?;
            if !directory.kind.is_searchable() {
                return Err(refusal(name, Error::Refused("its users sign in at its own page, in a browser".into())));
            }
            let (user, known_id) = (user.to_owned(), super::known_id(&state, name, user));
            let question = async move {
                let connection = Connection::open(&directory, agent::now()).await?;
                connection.sign_in(&user, known_id.as_deref(), &password.0).await
            };
            admit(term, name, &ask(term, name, question).await?, None).await
        }
        SignInStep::Leave { attempt: Attempt { directory: name, redirect_uri, code_verifier }, state: nonce } => {
            let directory = provider(term, &state, &name)?;
            let question = async move {
                Provider::discover(&directory).await?.authorization_url(&redirect_uri, &nonce, &code_verifier.0)
            };
            ask(term, &name, question).await
        }
        SignInStep::Return {
            attempt: Attempt { directory: name, redirect_uri, code_verifier },
            authorization_code,
        } => {
            let directory = provider(term, &state, &name)?;
            let question = async move {
                let provider = Provider::discover(&directory).await?;
                provider.sign_in(&redirect_uri, &authorization_code.0, &code_verifier.0).await
            };
            let (identity, refresh_token) = ask(term, &name, question).await?;
            if refresh_token.is_none() {
                tracing::warn!(directory = name, "a provider gives no refresh token, so it can't be asked again");
            }
            {
                let mut heard = term.directories.heard.lock();
                heard.push_front((name.clone(), agent::now(), identity.clone()));
                heard.truncate(REMEMBERED_SIGN_INS);
            }
            admit(term, &name, &identity, refresh_token).await
        }
    }
}

fn provider(term: &MasterTerm, state: &State, name: &str) -> Result<Directory, Failure> {
    let directory = super::revealed(term, state, name)?;
    if directory.kind.is_searchable() {
        return Err(refusal(name, Error::Refused("its users sign in with a name and a password".into())));
    }
    Ok(directory)
}

/// Each waiting sign-in holds a connection of the remote API. So there are only a few, and only one at a time tries a
/// directory that is failing.
async fn ask<T: Send + 'static>(
    term: &MasterTerm,
    name: &str,
    question: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Failure> {
    let (all, new) = (DIRECTORY_SIGN_INS.value, || Arc::new(Semaphore::new(DIRECTORY_SIGN_INS.value)));
    let waiting = Arc::clone(term.directories.waiting.lock().entry(name.to_owned()).or_insert_with(new));
    let _place = if term.directories.is_failing(name) {
        waiting.try_acquire_many(all as u32).map_err(|_| refusal(name, Error::Unavailable(String::new())))?
    } else {
        let place = tokio::time::timeout(QUEUE_TIMEOUT, waiting.acquire()).await.ok().and_then(Result::ok);
        let text = format!("Too many sign-ins are waiting for the directory '{name}'. Try again in a moment");
        place.ok_or_else(|| Failure::refused(ErrorCode::TempInsufficientResources, text))?
    };
    term.directories.ask(name, question).await.map_err(|error| refusal(name, error))
}

fn refusal(name: &str, error: Error) -> Failure {
    match error {
        Error::Unavailable(_) => {
            let text = format!(
                "The directory '{name}' does not answer. Try again later; an admin sees the cause in 'cardume status'"
            );
            Failure::refused(ErrorCode::TempInsufficientResources, text)
        }
        Error::Refused(why) => {
            let text = format!("Cannot sign in through '{name}': {why}");
            Failure::refused(ErrorCode::WrongState, text).because(ErrorReason::NotGranted)
        }
        Error::WrongPassword => Failure::refused(ErrorCode::WrongInput, "The user name or password is wrong")
            .because(ErrorReason::WrongPassword),
    }
}

/// Stores what the directory has said, and returns the user's name if that gives access.
async fn admit(
    term: &Arc<MasterTerm>,
    name: &str,
    identity: &Identity,
    refresh_token: Option<Secret>,
) -> Result<String, Failure> {
    let accounts = Arc::clone(&term.member.state().accounts);
    let kind = accounts.directories.get(name).ok_or_else(|| Failure::unknown("Directory", name))?.kind;
    let person = identity.person(kind, &accounts.mapped_groups(name));
    // A stranger leaves nothing in the Raft log.
    if !person.groups.is_empty() || accounts.users.contains_key(&accounts.name_of(name, &person)) {
        let mut commands = vec![super::confirmation(name, vec![person.clone()], true)];
        let keep =
            refresh_token.map(|refresh_token| DirectoryChange::KeepToken { id: person.id.clone(), refresh_token });
        commands.extend(keep.map(|change| super::command(name, change)));
        term.submit_all_for_client(commands).await?;
    }
    let state = confirmed_state(&term.member).await?;
    let user = state.accounts.name_of(name, &person);
    let found = state.accounts.users.get(&user);
    match found.map_or(Some(Lapse::Unmapped), |found| state.accounts.lapse(found, agent::now())) {
        None => Ok(user),
        Some(lapse) => {
            Err(refusal(name, Error::Refused(format!("{}. Ask an admin of the cluster", explain(&user, lapse)))))
        }
    }
}

pub(super) fn explain(user: &str, lapse: Lapse) -> String {
    match lapse {
        Lapse::Expired => format!("the account '{user}' has expired"),
        Lapse::Unmapped => format!("'{user}' is in no group that has access to this cluster"),
        Lapse::Unconfirmed => format!("the directory has not confirmed '{user}' recently"),
    }
}
