//! The certificate from ACME: the master's requests and orders, and each server's loop that presents the result.
//!
//! `query::health::certificate` decides when an order is due, and the job `OP_CERTIFICATE_RENEW` records its outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use agent::{Member, Readers, now, to_failure};
use futures::FutureExt as _;
use model::certificate::{AcmeChange, AcmeSettings, Certificate, Challenge};
use model::{Applied, Command, JobId, NewJob, Secret, State, SystemUser, Uuid};
use protocol::agent::calls::AnswerChallenges;
use protocol::op::{Nothing, system_job};
use protocol::{ErrorCode, Failure, Opcode};
use rpc::CertResolver;

use crate::term::MasterTerm;
use crate::users::require_root_rights;
use crate::{confirmed_state, edits};

/// Timeout for a server to open port 80.
const RESPONDER_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a server tries again to decrypt the certificate's key. The cluster key may still be on its way.
const KEY_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Stores the settings, and queues the first order with them.
pub(crate) async fn set(term: &Arc<MasterTerm>, mut settings: AcmeSettings, user: &str) -> Result<JobId, Failure> {
    require_root_rights(user)?;
    let member = &term.member;
    let old = confirmed_state(member).await?.acme.clone();
    if let Some(old) = &old {
        keep_secrets(member, &old.settings, &mut settings)?;
    }
    check(&settings).await?;
    // Also what looks encrypted already, so that nobody can have another secret decrypted and used.
    for secret in settings.secrets_mut() {
        *secret = member.encrypt(secret)?;
    }
    let job =
        NewJob { user: user.to_owned(), ..system_job(SystemUser::Schedule, &Opcode::CertificateRenew(Nothing {})) };
    let set = AcmeChange::Set { settings: Box::new(settings), revision: Uuid::new_v4() };
    // In one entry, or the master would find an order due in between, and place a second.
    let commands = vec![Command::Acme(set), Command::SubmitJob(job)];
    let is_unchanged = |now: &State| now.acme.as_ref().map(|it| it.revision) == old.map(|it| it.revision);
    match edits::commit(term, "certificate", commands, is_unchanged).await?.as_slice() {
        [_, Applied::Job(id)] => Ok(*id),
        _ => Err(Failure::failed("the job was queued, but got no number; see 'cardume job list'")),
    }
}

/// Returns the command for a plan's settings, whose secrets are not known yet.
pub(crate) async fn rehearse(mut settings: Box<AcmeSettings>) -> Result<Command, Failure> {
    for secret in settings.secrets_mut() {
        // A key is in Base64.
        "AAAA".clone_into(secret);
    }
    check(&settings).await?;
    Ok(Command::Acme(AcmeChange::Set { settings, revision: Uuid::new_v4() }))
}

async fn check(settings: &AcmeSettings) -> Result<(), Failure> {
    client(settings).await.map(drop).map_err(|why| {
        let text = format!("The settings are refused: {}. Nothing was changed", why.text);
        Failure { cause: why.cause, ..Failure::refused(ErrorCode::WrongInput, text) }
    })
}

pub(crate) async fn remove(term: &Arc<MasterTerm>, user: &str) -> Result<(), Failure> {
    require_root_rights(user)?;
    edits::make(term, |_| Ok(Command::Acme(AcmeChange::Remove))).await
}

/// Fills in each empty secret that the old settings have under the same name, and for the same server.
fn keep_secrets(member: &Member, old: &AcmeSettings, new: &mut AcmeSettings) -> Result<(), Failure> {
    if let (Challenge::DnsUpdate(old), Challenge::DnsUpdate(new)) = (&old.challenge, &mut new.challenge)
        && new.secret_key.0.is_empty()
        && (&old.server, &old.key_name) == (&new.server, &new.key_name)
    {
        new.secret_key.0 = member.decrypt(&old.secret_key.0)?;
    }
    if old.directory == new.directory
        && let (Some(old), Some(new)) = (&old.external_account, &mut new.external_account)
        && new.secret_key.0.is_empty()
        && old.key_id == new.key_id
    {
        new.secret_key.0 = member.decrypt(&old.secret_key.0)?;
    }
    Ok(())
}

/// Checks decrypted settings on this node.
async fn client(settings: &AcmeSettings) -> Result<acme::Client, Failure> {
    if let Challenge::DnsProgram { program, .. } = settings.challenge.clone() {
        let checked = tokio::task::spawn_blocking(move || agent::check_program(Path::new(&program))).await;
        checked.map_err(to_failure)?.map_err(|failure| failure.at("challenge/dns_program/program"))?;
    }
    acme::Client::new(settings).await.map_err(|error| match error.setting {
        Some(setting) => to_failure(error).at(setting),
        None => to_failure(error),
    })
}

/// See [`jobs::World::order_certificate`].
pub(crate) async fn order(term: &MasterTerm, revision: Uuid, names: &BTreeSet<String>) -> Result<Certificate, Failure> {
    let member = &term.member;
    let stored = member.state().acme.clone().filter(|stored| stored.revision == revision);
    let stored = stored.ok_or_else(|| Failure::failed("the settings were changed meanwhile"))?;
    let mut settings = stored.settings.clone();
    for secret in settings.secrets_mut() {
        *secret = member.decrypt(secret)?;
    }
    let account = sign_in(term, &client(&settings).await?, &stored).await?;
    let (names, issued) = place_order(term, &stored, &account, names.clone()).await?;
    CertResolver::from_pem(&format!("{}\n{}", issued.chain, issued.key)).map_err(to_failure)?;
    Ok(Certificate {
        names,
        key: Secret(member.encrypt_for(Readers::Servers, &issued.key)?),
        chain: issued.chain,
        not_before: issued.not_before,
        not_after: issued.not_after,
        obtained: now(),
    })
}

/// Returns a certificate with its names, which may be fewer than were wanted.
async fn place_order(
    term: &MasterTerm,
    stored: &model::certificate::Acme,
    account: &acme::Account,
    mut names: BTreeSet<String>,
) -> Result<(BTreeSet<String>, acme::Issued), Failure> {
    let mut silent = BTreeMap::new();
    if stored.settings.challenge == Challenge::Http {
        // A trial, because the ACME server limits the number of failed validations.
        silent = answer_challenges(term, [("trial".to_owned(), String::new())].into()).await;
    }
    let reasons = Vec::from_iter(silent.iter().map(|(server, why)| format!("{server} answers no challenge: {why}")));
    if !silent.is_empty() && stored.settings.names.is_empty() {
        // One server must not let the certificate of the others expire. The next order then fails here, and says why.
        if stored.certificate.as_ref().is_none_or(|present| now() < present.renewal()) {
            return Err(Failure::failed(reasons.join("; ")));
        }
        names.retain(|name| silent.keys().all(|server| stored.settings.qualified(server) != *name));
    }
    match account.order(&names, |answers| answer_challenges(term, answers).map(drop)).await {
        Ok(issued) => Ok((names, issued)),
        Err(error) => Err(Failure::failed([vec![error.to_string()], reasons].concat().join("; "))),
    }
}

async fn sign_in(
    term: &MasterTerm,
    client: &acme::Client,
    stored: &model::certificate::Acme,
) -> Result<acme::Account, Failure> {
    if let Some(credentials) = &stored.account
        && let Some(account) = client.sign_in(&term.member.decrypt(&credentials.0)?).await.map_err(to_failure)?
    {
        return Ok(account);
    }
    let credentials = client.register().await.map_err(to_failure)?;
    // It is stored before the order, which may fail: many servers accept an external account's key only once.
    let registered = AcmeChange::Registered { revision: stored.revision, account: Secret(credentials.clone()) };
    term.submit(vec![Command::Acme(registered)]).await?;
    let account = client.sign_in(&credentials).await.map_err(to_failure)?;
    account.ok_or_else(|| Failure::failed("the ACME server does not know the account that it has just created"))
}

/// Sends the answers to all servers, since any of them may have a name. Returns those that have failed, and why.
async fn answer_challenges(term: &MasterTerm, answers: acme::Answers) -> BTreeMap<String, String> {
    let state = term.member.state();
    let servers = state.nodes.iter().filter(|(_, node)| !node.is_witness() && !node.offline && !node.dead);
    let calls = Vec::from_iter(servers.map(|(id, node)| {
        let call = AnswerChallenges { answers: answers.clone() };
        async move {
            let why = match term.ask(*id, call, RESPONDER_TIMEOUT).await.err()? {
                jobs::CallError::Failed(failure) => failure.text,
                jobs::CallError::Unreachable(why) => why,
                jobs::CallError::Deposed => "it follows another master".into(),
            };
            Some((node.name.clone(), why))
        }
    }));
    futures::future::join_all(calls).await.into_iter().flatten().collect()
}

/// Keeps port 5080 of this node in line with the state, until the Raft log is closed.
pub async fn present(member: Arc<Member>) {
    let mut views = member.log.watch_configuration();
    let mut presented = None;
    loop {
        let wanted = {
            let state = Arc::clone(&views.borrow_and_update().state);
            let is_server = state.nodes.get(&member.id).is_some_and(|node| !node.is_witness());
            state.acme.as_ref().filter(|_| is_server).and_then(|acme| acme.certificate.clone())
        };
        if wanted != presented {
            match wanted.as_ref().map(|certificate| load(&member, certificate)).transpose() {
                Ok(resolver) => member.certificates.ordered.replace_with(&resolver.unwrap_or_default()),
                Err(failure) => {
                    tracing::info!(failure = failure.text, "the certificate from ACME can't be presented yet");
                    tokio::time::sleep(KEY_RETRY_DELAY).await;
                    continue;
                }
            }
            presented = wanted;
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

fn load(member: &Member, certificate: &Certificate) -> Result<CertResolver, Failure> {
    let key = member.state_dir.keyring.keys().decrypt_for(Readers::Servers, &certificate.key.0)?;
    CertResolver::from_pem(&format!("{}\n{key}", certificate.chain)).map_err(to_failure)
}
