//! Login sessions and TOTP, as the web interface uses them. A session is a bearer token in the replicated state.

use std::net::IpAddr;
use std::time::SystemTime;

use axum::http::StatusCode;
use axum::http::request::Parts;
use data_encoding::HEXLOWER;
use model::user::{SESSION_TTL, Totp, UserChange};
use model::{ErrorReason, Secret};
use protocol::directories::SignInStep;
use protocol::users::{Claim, Credential, PasswordChange, SESSION_PREFIX, UserReport};
use protocol::wire::{NodeStatus, Request, requests};
use protocol::{ErrorCode, Failure};
use ring::rand::{SecureRandom, SystemRandom};
use rpc::PeerAddr;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::accounts::{self, AccountAction};
use super::login::{session_token, sha256};
use super::problem::Problem;
use super::requester::Requester;
use super::{Rapi, Role, providers, totp};
use crate::audit::Source;

/// What an endpoint does with the caller's session.
#[derive(Clone, Copy, Debug)]
pub enum SessionAction {
    /// Tells anyone whether a session can be opened.
    Readiness,
    /// Checks a password and a code, and returns a new session's token.
    Open,
    /// Returns the URL at which a user signs in at an OpenID Connect provider.
    LeaveForProvider,
    /// Redeems that provider's code, and returns a new session's token.
    ReturnFromProvider,
    /// Returns who the caller is, and the status of this node.
    Show,
    /// Ends the caller's session.
    End,
    /// Turns the caller's TOTP on or off.
    SetTotp,
    /// Changes the caller's password.
    SetPassword,
    /// Lists the users that the caller may see.
    Users,
    /// Changes another user.
    Account(AccountAction),
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SignIn {
    user: String,
    password: String,
    code: Option<String>,
    /// Asks for the owner's rights. They come with a new token, so that a stolen older one does not gain them.
    #[serde(default)]
    owner: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TotpChange {
    password: String,
    /// The new key in Base32; `None` turns TOTP off.
    secret: Option<String>,
    /// A code of the new key, or of the current one when that is removed.
    code: String,
}

pub(super) async fn serve(
    rapi: &Rapi,
    action: SessionAction,
    requester: &Requester,
    parts: &Parts,
    object: String,
    body: Value,
) -> Result<Value, Problem> {
    let from = parts.extensions.get::<PeerAddr>().map(|PeerAddr(address)| address.ip());
    let user = model::caller::remote_user(&requester.name);
    let named = || user.ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "Authentication required"));
    match action {
        SessionAction::Readiness => {
            let report: UserReport = requester.ask(requests::Users).await.map_err(|problem| {
                Problem::new(problem.status, "No master is responding, or the cluster is not ready for sessions")
            })?;
            let mut reply = json!({ "has_users": report.users.iter().any(|user| user.password) });
            if !report.directories.is_empty() {
                reply["directories"] = json!(report.directories);
            }
            Ok(reply)
        }
        SessionAction::LeaveForProvider => providers::leave(rapi, object, parse(body, "'redirect_uri'")?, from).await,
        SessionAction::ReturnFromProvider => {
            providers::arrive(rapi, object, parse(body, "'redirect_uri', 'code_verifier' and 'code'")?, from).await
        }
        SessionAction::Open => open(rapi, parse(body, "'user', 'password' and, with TOTP, 'code'")?, from).await,
        SessionAction::Show => {
            let mut status: NodeStatus = requester.ask(requests::Status).await?;
            if requester.role == Role::None {
                status.voters.clear();
            }
            let mut reply =
                json!({ "user": named()?, "role": requester.role.min(Role::Admin).as_str(), "status": status });
            let session = match session_token(&parts.headers) {
                Some(token) => rapi.handle.local_session(sha256(token)).await,
                None => None,
            };
            // The role is the master's answer about a session that has not reached this node yet.
            let (is_owner, acts_as_owner) = match session {
                Some(session) => (session.is_owner, session.acts_as_owner),
                None => (requester.role == Role::Owner, requester.role == Role::Owner),
            };
            (reply["owner"], reply["acts_as_owner"]) = (is_owner.into(), acts_as_owner.into());
            reply["instances"] = json!(requester.granted_instances().await?);
            Ok(reply)
        }
        SessionAction::End => {
            let token =
                session_token(&parts.headers).ok_or_else(|| Problem::bad_request("This login is no session"))?;
            change(rapi, named()?, from, UserChange::EndSessions { only: Some(sha256(token)) }).await
        }
        SessionAction::Users => {
            let (caller, mut report) = (named()?, requester.ask(requests::Users).await?);
            if requester.role < Role::Admin {
                report.users.retain(|user| user.name == caller);
                report.tokens.retain(|token| token.user == caller);
                // A token must not learn of the instances that only its user sees.
                let token = requester.grantee.as_ref().and_then(|grantee| grantee.token.as_ref());
                report.grants.retain(|grant| grant.user == caller && grant.token.is_none() && token.is_none());
                if let (Role::None, Some(name)) = (requester.role, token) {
                    report.users.clear();
                    report.tokens.retain(|token| token.name == *name);
                }
            }
            Ok(json!({ "users": report.users, "tokens": report.tokens, "grants": report.grants }))
        }
        SessionAction::Account(action) => accounts::serve(rapi, action, requester, object, body).await,
        SessionAction::SetPassword => {
            let asked = parse(body, "'password' and 'new_password'")?;
            set_password(rapi, named()?, session_token(&parts.headers), asked, from).await
        }
        SessionAction::SetTotp => {
            let asked = parse(body, "'password', 'secret' and 'code'")?;
            set_totp(rapi, named()?, session_token(&parts.headers), asked, from).await
        }
    }
}

/// The parser's own error could quote a password.
pub(super) fn parse<T: serde::de::DeserializeOwned>(body: Value, keys: &str) -> Result<T, Problem> {
    serde_json::from_value(body).map_err(|_| Problem::bad_request(format!("The body must have {keys}")))
}

async fn change(rapi: &Rapi, user: &str, from: Option<IpAddr>, change: UserChange) -> Result<Value, Problem> {
    let requester = Requester::new(&rapi.handle, format!("rapi:{user}"), Role::Read);
    let requester = Requester { source: Source::of_client(from), ..requester };
    requester.call(Request::ChangeUser { user: user.to_owned(), change }).await
}

async fn record_session(
    rapi: &Rapi,
    user: &str,
    from: Option<IpAddr>,
    sha256: String,
    totp_step: Option<u64>,
    as_owner: bool,
) -> Result<Value, Problem> {
    let opened = change(rapi, user, from, UserChange::OpenSession { sha256, totp_step, as_owner }).await;
    if totp_step.is_some() { opened.map_err(used_code) } else { opened }
}

/// The state refuses a session of an existing user only for a code that was already used.
fn used_code(problem: Problem) -> Problem {
    if problem.status == StatusCode::CONFLICT { problem.because(ErrorReason::WrongCode) } else { problem }
}

/// Makes a step of a larger change, which the audit trail would show as a sign-in or a sign-out.
async fn change_unrecorded(rapi: &Rapi, user: &str, change: UserChange) -> Result<(), Problem> {
    rapi.handle.call(Request::ChangeUser { user: user.to_owned(), change }, &format!("rapi:{user}")).await?;
    Ok(())
}

async fn open(
    rapi: &Rapi,
    SignIn { user, password, code, owner }: SignIn,
    from: Option<IpAddr>,
) -> Result<Value, Problem> {
    let credential = verify_password(rapi, &user, password, from).await?;
    // A directory accepts other spellings of the name.
    let user = credential.user;
    if owner && !credential.is_owner {
        let text = format!("User '{user}' is not an owner. Root can change that with 'cardume user modify --owner'");
        return Err(Problem { status: StatusCode::FORBIDDEN, ..rapi.authenticator.refuse(Some(&user), from, &text) });
    }
    let totp_step = match credential.totp_secret {
        Some(secret) => {
            let code = code.filter(|code| !code.is_empty());
            let code = code.ok_or_else(|| {
                Problem::new(StatusCode::UNAUTHORIZED, "A one-time code is required").because(ErrorReason::CodeRequired)
            })?;
            Some(rapi.authenticator.check_code(&user, from, || totp::verify(&secret.0, &code, SystemTime::now()))?)
        }
        None => None,
    };
    let (opened, current) = new_session(rapi, &user, from, totp_step, owner).await?;
    // A reset since the verification has not ended this session. It is harmless while nobody learns its token.
    if current.and_then(|current| current.password_hash) != credential.password_hash {
        let text = "The password has just been changed";
        return Err(Problem::new(StatusCode::UNAUTHORIZED, text).because(ErrorReason::WrongPassword));
    }
    Ok(opened)
}

/// Opens a session for a user who is authenticated, and returns the reply with its token, and the user's credential
/// as it is afterwards.
pub(super) async fn new_session(
    rapi: &Rapi,
    user: &str,
    from: Option<IpAddr>,
    totp_step: Option<u64>,
    owner: bool,
) -> Result<(Value, Option<Credential>), Problem> {
    let token = new_token()?;
    record_session(rapi, user, from, sha256(&token), totp_step, owner).await?;
    tracing::info!(target: "audit", user = format!("rapi:{user}"), address = ?from, owner, "signed in");
    let credential = rapi.handle.credential(Claim::User(user.to_owned())).await?;
    let expires_in = credential.as_ref().and_then(|it| it.session_s).unwrap_or(SESSION_TTL.as_secs());
    Ok((json!({ "token": token, "expires_in": expires_in }), credential))
}

fn new_token() -> Result<String, Problem> {
    Ok(format!("{SESSION_PREFIX}{}", random_text()?))
}

/// Returns 256 random bits in hexadecimal.
pub(super) fn random_text() -> Result<String, Problem> {
    let mut random = [0; 32];
    let filled = SystemRandom::new().fill(&mut random);
    filled.map_err(|_| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "The system supplies no random numbers"))?;
    Ok(HEXLOWER.encode(&random))
}

/// For a wrong password or code in a request whose login is valid, which status 401 would deny.
fn forbidden(mut problem: Problem) -> Problem {
    if problem.cause.reason == Some(ErrorReason::WrongPassword) {
        problem.explain = "The current password is wrong. Nothing was changed".into();
    }
    match problem.status {
        StatusCode::UNAUTHORIZED => Problem { status: StatusCode::FORBIDDEN, ..problem },
        _ => problem,
    }
}

/// `session` is the caller's token, if the login is a session.
async fn set_password(
    rapi: &Rapi,
    user: &str,
    session: Option<&str>,
    asked: PasswordChange,
    from: Option<IpAddr>,
) -> Result<Value, Problem> {
    model::user::check_password(user, &asked.new_password)
        .map_err(|text| Failure::refused(ErrorCode::WrongInput, text).at("new_password"))?;
    let credential = verify_password(rapi, user, asked.password, from).await.map_err(forbidden)?;
    if session.is_none() && (credential.is_owner || credential.totp_secret.is_some()) {
        let text = "An owner, or a user with TOTP, changes the password only in a session. Nothing was changed";
        return Err(Problem::new(StatusCode::FORBIDDEN, text));
    }
    let password_hash = rapi.authenticator.hash(asked.new_password).await?;
    change(rapi, user, from, UserChange::ChangePassword { password_hash, session: session.map(sha256) }).await
}

/// `session` is the caller's token, if the login is a session.
async fn set_totp(
    rapi: &Rapi,
    user: &str,
    session: Option<&str>,
    asked: TotpChange,
    from: Option<IpAddr>,
) -> Result<Value, Problem> {
    let credential = verify_password(rapi, user, asked.password, from).await.map_err(forbidden)?;
    if credential.user != user {
        return Err(Problem::new(StatusCode::FORBIDDEN, "The directory has given your name to another user"));
    }
    let current = credential.totp_secret;
    let key = match (&current, &asked.secret) {
        (Some(Secret(key)), None) | (None, Some(key)) => key,
        (Some(_), Some(_)) => return Err(Problem::new(StatusCode::CONFLICT, "TOTP is already on; turn it off first")),
        (None, None) => return Err(Problem::new(StatusCode::CONFLICT, "TOTP is already off")),
    };
    let verify = || totp::verify(key, &asked.code, SystemTime::now());
    let last_step = rapi.authenticator.check_code(user, from, verify).map_err(forbidden)?;
    if current.is_some() {
        // The state refuses a used code only when it opens a session.
        let unused = sha256(&new_token()?);
        let open = UserChange::OpenSession { sha256: unused.clone(), totp_step: Some(last_step), as_owner: false };
        change_unrecorded(rapi, user, open).await.map_err(used_code)?;
        change_unrecorded(rapi, user, UserChange::EndSessions { only: Some(unused) }).await?;
    } else {
        // The other sessions rest on the password alone.
        change(rapi, user, from, UserChange::EndSessions { only: None }).await?;
        if let Some(token) = session {
            let reopen = UserChange::OpenSession { sha256: sha256(token), totp_step: None, as_owner: false };
            change_unrecorded(rapi, user, reopen).await?;
        }
    }
    change(rapi, user, from, UserChange::SetTotp(asked.secret.map(|key| Totp { secret: Secret::new(key), last_step })))
        .await
}

/// Checks the password of a cluster user, or has the user's directory check it.
async fn verify_password(
    rapi: &Rapi,
    user: &str,
    password: String,
    from: Option<IpAddr>,
) -> Result<Credential, Problem> {
    // It is read first, so that an old password never gets what came with a new one.
    let credential = rapi.handle.credential(Claim::User(user.to_owned())).await;
    if let Ok(Some(Credential { is_external: true, user: known, .. })) = &credential {
        let step = SignInStep::Verify { user: user.to_owned(), password: Secret::new(password) };
        let known = Some(known.as_str()).filter(|known| !known.is_empty());
        let name = rapi.authenticator.ask_directory(step, user, known, from).await?;
        let credential = rapi.handle.credential(Claim::User(name.clone())).await?.filter(|found| found.user == name);
        return credential.ok_or_else(|| Problem::new(StatusCode::FORBIDDEN, "The user has just been removed"));
    }
    rapi.authenticator.by_password(user.to_owned(), password, from).await?;
    let text = "A user of a node's users file cannot sign in. Add the user to the cluster with 'cardume user add'";
    credential?.ok_or_else(|| Problem::new(StatusCode::FORBIDDEN, text))
}
