//! Asks each directory again about its users, so that one who is disabled or has left a group loses access.
//!
//! Each directory has a task of its own, which begins again when its settings or the groups that it searches change. If a
//! directory does not answer, nothing is written, and its users lapse when their last confirmation is too old.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use directory::Error;
use directory::ldap::Connection;
use model::Timestamp;
use model::directory::{Directory, External, Person};
use model::user::Accounts;
use protocol::Failure;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{POOL, confirmation, failure, refresh, revealed, settings};
use crate::MasterTerm;

/// The users that are looked up on one connection, and stored in one entry of the Raft log.
pub(super) const BATCH: usize = 100;
/// The time after which a batch ends early, so that a distant server stays within the limit of one question.
const BATCH_DURATION: Duration = Duration::from_secs(5);
/// The time between checks of the users who have no login. They matter only as members of their groups.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);

pub(crate) async fn run(term: &Arc<MasterTerm>) {
    let mut tasks: BTreeMap<String, (Directory, BTreeSet<String>, JoinSet<()>)> = BTreeMap::new();
    loop {
        let accounts = term.accounts();
        // A provider's task is not interrupted for a mapping: that could lose refresh tokens that are on their way.
        tasks.retain(|name, (directory, mapped, _)| {
            accounts.directories.get(name) == Some(directory)
                && (!directory.kind.is_searchable() || accounts.mapped_groups(name) == *mapped)
        });
        for (name, directory) in &accounts.directories {
            tasks.entry(name.clone()).or_insert_with(|| {
                let mut task = JoinSet::new();
                POOL.spawn_in(&mut task, watch(Arc::clone(term), name.clone(), directory.clone()));
                (directory.clone(), accounts.mapped_groups(name), task)
            });
        }
        term.wait_for_other_accounts(&accounts).await;
    }
}

/// The two loops are separate, so that thousands of idle users delay no revocation.
async fn watch(term: Arc<MasterTerm>, name: String, directory: Directory) {
    let (interval, is_searchable) = (Duration::from_secs(directory.recheck_s), directory.kind.is_searchable());
    let those_with_logins = async {
        loop {
            let (mut active, _) = partition(&term.member.state().accounts, &name, agent::now());
            active.retain(|user| is_searchable || user.refresh_token.is_some());
            if is_searchable && !active.is_empty() {
                log(&name, confirm(&term, &name, &active, true).await);
            } else if !active.is_empty() {
                log(&name, refresh::confirm(&term, &name, &active).await);
            } else if term.directories.is_failing(&name) {
                log(&name, probe(&term, &name).await);
            }
            tokio::time::sleep(interval).await;
        }
    };
    let the_others = async {
        loop {
            let (_, idle) = partition(&term.member.state().accounts, &name, agent::now());
            if !is_searchable {
                log(&name, refresh::drop_unused(&term, &name, directory.lifetime_s, &idle).await);
            }
            let outcome = match is_searchable && !idle.is_empty() {
                true => confirm(&term, &name, &idle, false).await,
                false => probe(&term, &name).await,
            };
            let wait = if outcome.is_ok() { SWEEP_INTERVAL } else { interval };
            log(&name, outcome);
            tokio::time::sleep(wait).await;
        }
    };
    tokio::join!(those_with_logins, the_others);
}

fn log(directory: &str, outcome: Result<(), Failure>) {
    if let Err(failure) = outcome {
        tracing::debug!(directory, failure = failure.text, "the users of a directory were not checked");
    }
}

/// Returns a directory's users who have a session or a token, and the others.
fn partition(accounts: &Accounts, name: &str, now: Timestamp) -> (Vec<External>, Vec<External>) {
    let sessions = accounts.sessions.values().filter(|session| !session.is_expired(now)).map(|session| &session.user);
    let tokens = accounts.tokens.values().filter(|token| !token.is_expired(now)).map(|token| &token.user);
    let with_logins = BTreeSet::from_iter(sessions.chain(tokens));
    let (mut active, mut idle) = (Vec::new(), Vec::new());
    for (user, _, external) in accounts.users_of(name) {
        let list = if with_logins.contains(user) { &mut active } else { &mut idle };
        list.push(external.clone());
    }
    (active, idle)
}

async fn probe(term: &MasterTerm, name: &str) -> Result<(), Failure> {
    let directory = revealed(term, &term.member.state(), name)?;
    term.directories.ask(name, settings::check(directory)).await.map(drop).map_err(|error| failure(name, &error))
}

/// Confirms a user who has just got a token, which would otherwise not work until the next check.
pub(crate) async fn confirm_now(term: &Arc<MasterTerm>, user: &str) {
    let accounts = Arc::clone(&term.member.state().accounts);
    if let Some(external) = accounts.users.get(user).and_then(|user| user.external.as_ref())
        && accounts.directories.get(&external.directory).is_some_and(|directory| directory.kind.is_searchable())
    {
        log(&external.directory, confirm(term, &external.directory, std::slice::from_ref(external), true).await);
    }
}

/// Returns whether it is time to store that a user with access is unchanged.
pub(super) fn is_due(directory: &Directory, known: &External, now: Timestamp) -> bool {
    !known.groups.is_empty() && known.confirmed.has_elapsed(directory.lifetime_s / 4, now)
}

/// Looks users up, and stores the changes. For users who have logins it also stores that nothing has changed, but only a few times
/// in a lifetime.
async fn confirm(term: &Arc<MasterTerm>, name: &str, mut users: &[External], has_logins: bool) -> Result<(), Failure> {
    while !users.is_empty() {
        let state = term.member.state();
        let (directory, mapped) = (revealed(term, &state, name)?, state.accounts.mapped_groups(name));
        let batch = users[..users.len().min(BATCH)].to_vec();
        let question = async move {
            let now = agent::now();
            let mut connection = Connection::open(&directory, now).await?;
            let (began, mut people, mut asked) = (Instant::now(), Vec::new(), 0_usize);
            for known in batch {
                if began.elapsed() > BATCH_DURATION {
                    break;
                }
                asked += 1;
                let person = match connection.by_id(&known.id).await {
                    Ok(Some(identity)) => identity.person(directory.kind, &mapped),
                    Ok(None) => Person {
                        id: known.id.clone(),
                        name: String::new(),
                        groups: BTreeSet::new(),
                        is_disabled: false,
                    },
                    // This one user can't be confirmed, and lapses.
                    Err(Error::Refused(_) | Error::WrongPassword) => continue,
                    Err(unavailable) => return Err(unavailable),
                };
                if person.groups != known.groups
                    || (has_logins && (is_due(&directory, &known, now) || person.is_disabled))
                {
                    people.push(person);
                }
            }
            Ok((people, asked))
        };
        let (people, asked) = term.directories.ask(name, question).await.map_err(|error| failure(name, &error))?;
        if !people.is_empty() {
            term.submit_for_client(confirmation(name, people, false)).await?;
        }
        users = &users[asked..];
    }
    Ok(())
}
