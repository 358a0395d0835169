//! Asks an OpenID Connect provider again about its users, by their refresh tokens.
//!
//! A provider may replace a token at each use, and takes a second use for a theft. So only one task of the master
//! redeems them, and it stores a new token whatever else fails. If the master dies in between, the user signs in again.

use std::sync::Arc;

use directory::Error;
use directory::oidc::{Keys, Provider};
use futures::future::join_all;
use model::directory::{Directory, DirectoryChange, External};
use protocol::Failure;

use super::recheck::{BATCH, is_due};
use super::{command, failure, revealed};
use crate::MasterTerm;

/// The users about whom a provider is asked at the same time, and who share an entry of the Raft log.
const AT_ONCE: usize = 16;

/// One pass over a provider's users.
struct Round<'a> {
    term: &'a MasterTerm,
    name: &'a str,
    directory: &'a Directory,
    provider: Provider<'a>,
    keys: Keys,
}

/// Each request has its own time limit. One for all of them would drop tokens that have arrived.
pub(super) async fn confirm(term: &Arc<MasterTerm>, name: &str, users: &[External]) -> Result<(), Failure> {
    let directory = revealed(term, &term.member.state(), name)?;
    let unavailable = |error: Error| {
        term.directories.note(name, Some(&error));
        failure(name, &error)
    };
    let provider = Provider::discover(&directory).await.map_err(unavailable)?;
    let keys = provider.keys().await.map_err(unavailable)?;
    let round = Round { term, name, directory: &directory, provider, keys };
    let (mut first_error, mut has_judged) = (None, false);
    for some in users.chunks(AT_ONCE) {
        let answers = join_all(Vec::from_iter(some.iter().map(|known| round.ask(known)))).await;
        let (state, mut commands) = (term.member.state(), Vec::new());
        for (known, (changes, error)) in some.iter().zip(answers) {
            // A sign-in since then has brought a newer answer.
            let is_current = |now: &External| now.id == known.id && now.confirmed == known.confirmed;
            if state.accounts.users_of(name).any(|(_, _, now)| is_current(now)) {
                commands.extend(changes.into_iter().map(|change| command(name, change)));
            }
            match &error {
                Some(why) => tracing::warn!(directory = name, user = known.id, %why, "a user can't be confirmed"),
                None => has_judged = true,
            }
            first_error = first_error.or(error);
        }
        if !commands.is_empty() {
            term.submit_all_for_client(commands).await?;
        }
        // A failing directory takes one sign-in at a time, which the others must not suffer for one user.
        term.directories.note(name, first_error.as_ref().filter(|_| !has_judged));
    }
    Ok(())
}

impl Round<'_> {
    /// Returns what is to be stored, and why the user could not be judged.
    async fn ask(&self, known: &External) -> (Vec<DirectoryChange>, Option<Error>) {
        let mut changes = Vec::new();
        let error = self.renew(known, &mut changes).await.err();
        (changes, error)
    }

    async fn renew(&self, known: &External, changes: &mut Vec<DirectoryChange>) -> Result<(), Error> {
        let (id, Some(stored)) = (&known.id, &known.refresh_token) else { return Ok(()) };
        let token = self.term.member.decrypt(&stored.0).map_err(|failure| Error::Unavailable(failure.text))?;
        let token = model::Secret::new(token);
        let tokens = match self.provider.refresh(id, &token).await {
            Err(Error::Refused(_)) => {
                self.term.directories.hear(self.name, id, None);
                changes.push(DirectoryChange::Withdraw { id: id.clone() });
                return Ok(());
            }
            outcome => outcome?,
        };
        let replacement = tokens.refresh_token().filter(|new| *new != token);
        changes.extend(replacement.map(|refresh_token| DirectoryChange::KeepToken { id: id.clone(), refresh_token }));
        // No stranger has caused an answer that can't be used, so it is a fault to report. The user lapses.
        let identity = self.provider.refreshed(id, &tokens, &self.keys).await;
        let identity = identity.map_err(|error| Error::Unavailable(error.to_string()))?;
        self.term.directories.hear(self.name, id, Some(&identity));
        let person = identity.person(self.directory.kind, &self.term.member.state().accounts.mapped_groups(self.name));
        if person.groups != known.groups || is_due(self.directory, known, agent::now()) {
            changes.push(DirectoryChange::Confirm { people: vec![person], may_add: false });
        }
        Ok(())
    }
}

/// Drops the refresh tokens of users who have no login, and whose confirmation has run out.
pub(super) async fn drop_unused(
    term: &Arc<MasterTerm>,
    name: &str,
    lifetime_s: u64,
    idle: &[External],
) -> Result<(), Failure> {
    let now = agent::now();
    let is_unused = |user: &&External| user.refresh_token.is_some() && user.confirmed.has_elapsed(lifetime_s, now);
    let withdrawal = |user: &External| command(name, DirectoryChange::Withdraw { id: user.id.clone() });
    let commands = Vec::from_iter(idle.iter().filter(is_unused).map(withdrawal));
    for some in commands.chunks(BATCH) {
        term.submit_all_for_client(some.to_vec()).await?;
    }
    Ok(())
}
