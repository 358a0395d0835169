//! The master's dealings with directories: their settings, sign-ins, and the periodic checks of their users.
//!
//! Only the master asks a directory about users. It does so on threads of their own and within a time limit, and holds nothing
//! meanwhile that another request needs: the directory may be a guest of this cluster that has just failed.

pub(crate) mod recheck;
mod refresh;
pub(crate) mod settings;
pub(crate) mod sign_in;
pub(crate) mod trial;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use directory::{Error, Identity};
use model::directory::{AUTHOR, Directory, DirectoryChange, Person};
use model::{Command, State, Timestamp};
use parking_lot::Mutex;
use protocol::{ErrorCode, Failure};
use rpc::pool::Pool;
use tokio::sync::Semaphore;

use crate::MasterTerm;

/// The time for everything that is asked on one connection. A node that forwards a request waits a little longer.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(25);

/// A runtime of its own, so that a name server that does not answer uses up none of the daemon's blocking threads.
static POOL: Pool = Pool::standalone("directories", 1, || {});

/// What the master remembers during its term.
#[derive(Default)]
pub(crate) struct Directories {
    /// Why the last question to a directory has failed.
    failures: Mutex<BTreeMap<String, String>>,
    /// Bounds the sign-ins that wait for each directory.
    waiting: Mutex<BTreeMap<String, Arc<Semaphore>>>,
    /// What providers said at the latest sign-ins, also at refused ones, for `directory test`. The newest is first.
    heard: Mutex<VecDeque<(String, Timestamp, Identity)>>,
}

impl Directories {
    pub fn failures(&self) -> BTreeMap<String, String> {
        self.failures.lock().clone()
    }

    fn is_failing(&self, name: &str) -> bool {
        self.failures.lock().contains_key(name)
    }

    /// Drops what was learnt under settings that have gone.
    fn forget(&self, name: &str) {
        self.failures.lock().remove(name);
        self.heard.lock().retain(|(directory, ..)| directory != name);
    }

    /// Replaces what a provider said at a user's sign-in by its answer to a refresh, or drops it after a refusal.
    fn hear(&self, name: &str, id: &str, answer: Option<&Identity>) {
        self.heard.lock().retain_mut(|(directory, at, identity)| {
            if directory != name || identity.id != id {
                return true;
            }
            if let Some(answer) = answer {
                (*at, *identity) = (agent::now(), answer.clone());
            }
            answer.is_some()
        });
    }

    /// Like [`ask`], and notes whether the directory of this name works.
    async fn ask<T: Send + 'static>(
        &self,
        name: &str,
        question: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let outcome = ask(question).await;
        self.note(name, outcome.as_ref().err());
        outcome
    }

    fn note(&self, name: &str, error: Option<&Error>) {
        let mut failures = self.failures.lock();
        match error {
            Some(Error::Unavailable(why)) => {
                if failures.insert(name.to_owned(), why.clone()).is_none() {
                    tracing::warn!(directory = name, why, "a directory can't be asked");
                }
            }
            None | Some(Error::Refused(_) | Error::WrongPassword) => drop(failures.remove(name)),
        }
    }
}

async fn ask<T: Send + 'static>(question: impl Future<Output = Result<T, Error>> + Send + 'static) -> Result<T, Error> {
    match POOL.spawn(async move { tokio::time::timeout(QUESTION_TIMEOUT, question).await }).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(Error::Unavailable(format!("it has not answered within {} s", QUESTION_TIMEOUT.as_secs()))),
        // The LDAP library panics at an entry that breaks the protocol.
        Err(_) => Err(Error::Unavailable("its answer is malformed".into())),
    }
}

/// Finds out whether this node could ask a directory if it were the master.
pub(crate) async fn probe(member: &agent::Member, directory: &Directory) -> Result<(), Failure> {
    let mut directory = directory.clone();
    directory.secret.0 = member.decrypt(&directory.secret.0)?;
    match ask(settings::check(directory)).await {
        Err(Error::Unavailable(why)) => Err(Failure::failed(why)),
        Ok(_) | Err(Error::Refused(_) | Error::WrongPassword) => Ok(()),
    }
}

/// Returns a directory's settings, with the secret decrypted.
fn revealed(term: &MasterTerm, state: &State, name: &str) -> Result<Directory, Failure> {
    let mut directory =
        state.accounts.directories.get(name).ok_or_else(|| Failure::unknown("Directory", name))?.clone();
    directory.secret.0 = term.member.decrypt(&directory.secret.0)?;
    Ok(directory)
}

/// Returns the ID of the cluster's user `user@name`.
fn known_id(state: &State, name: &str, user: &str) -> Option<String> {
    let found = state.accounts.users.get(&format!("{}@{name}", user.to_lowercase()))?;
    Some(found.external.as_ref()?.id.clone())
}

/// Returns the error for an admin, who may learn the cause.
fn failure(name: &str, error: &Error) -> Failure {
    let text = match error {
        Error::Unavailable(why) => format!("The directory '{name}' can't be used: {why}. Nothing was changed"),
        Error::Refused(_) | Error::WrongPassword => format!("Directory '{name}': {error}. Nothing was changed"),
    };
    Failure::refused(ErrorCode::EnvironmentError, text)
}

fn confirmation(name: &str, people: Vec<Person>, may_add: bool) -> Command {
    command(name, DirectoryChange::Confirm { people, may_add })
}

fn command(name: &str, change: DirectoryChange) -> Command {
    Command::ChangeDirectory { directory: name.to_owned(), change, by: AUTHOR.into() }
}
