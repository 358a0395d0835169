//! The master's handling of `cardume alert`.

use std::sync::Arc;
use std::time::Duration;

use agent::{Member, Readers};
use model::alert::{AlertChange, Channel, Mail, Scope, TargetId};
use model::caller::has_root_rights;
use model::limits::SILENCE_DURATION;
use model::{Command, ErrorReason, State};
use protocol::alerts::{AddAlertTarget, CRASH, ModifyAlertTarget, REPAIR, SetSilence, TAKEOVER, TestAlertTarget};
use protocol::health::Code;
use protocol::{ErrorCode, Failure, FailureExt};
use rpc::Lane;

use crate::term::MasterTerm;
use crate::{confirmed_state, edits};

/// Path on the node port. The request carries a [`Channel`] of the state, for [`send_test`].
pub const TEST_PATH: &str = "/test-alert";

/// Timeout for another server to send a test message.
const TEST_TIMEOUT: Duration = alerts::DELIVERY_TIMEOUT.saturating_add(Duration::from_secs(3));

/// Valid as a password, and as the URL for every format. Nothing is sent there.
const STAND_IN_SECRET: &str = "https://secret.invalid/sendMessage?chat_id=0";

fn wrong_input(text: impl std::fmt::Display) -> Failure {
    Failure::refused(ErrorCode::WrongInput, format!("{text}. Nothing was changed"))
}

pub(crate) async fn commit(term: &Arc<MasterTerm>, change: AlertChange) -> Result<(), Failure> {
    term.submit_for_client(Command::Alerts(change)).await.map(drop)
}

pub(crate) async fn add(term: &Arc<MasterTerm>, request: AddAlertTarget, user: &str) -> Result<(), Failure> {
    let AddAlertTarget { name, mut channel } = request;
    let state = confirmed_state(&term.member).await?;
    model::user::check_name("target", &name).because(ErrorReason::InvalidName).at("name")?;
    check_permission(&state, &channel, user)?;
    let destination = prepare(&term.member, &mut channel, &format!("add alert target '{name}'")).await?;
    commit(term, AlertChange::Add { name, channel, destination }).await
}

pub(crate) fn channel(state: &State, name: &str, user: &str) -> Result<Channel, Failure> {
    channel_of(state, name, user).map(|(_, channel)| without_secret(channel))
}

pub(crate) async fn modify(term: &Arc<MasterTerm>, request: ModifyAlertTarget, user: &str) -> Result<(), Failure> {
    let ModifyAlertTarget { name, mut channel, previous } = request;
    let state = confirmed_state(&term.member).await?;
    let (target, stored) = channel_of(&state, &name, user)?;
    if previous.is_some_and(|previous| *previous != without_secret(stored.clone())) {
        return Err(edits::outdated(&name));
    }
    let mut old = stored.clone();
    check_kind(&name, &old, &channel)?;
    if let (Channel::Mail(from), Channel::Mail(to)) = (&mut old, &*channel)
        && from.server != to.server
    {
        // A password is not sent to another server unless it is given again.
        from.password = None;
    }
    if let Some(secret) = channel.secret_mut().filter(|secret| secret.is_empty()) {
        let kept = old.secret_mut().ok_or_else(|| wrong_input("Give the password").at("channel/mail/password"))?;
        *secret = term.member.state_dir.keyring.keys().decrypt_for(Readers::Servers, kept)?;
    }
    let destination = prepare(&term.member, &mut channel, &format!("change alert target '{name}'")).await?;
    let commands = vec![Command::Alerts(AlertChange::Modify { target, channel, destination })];
    let is_unchanged = |now: &State| now.alerts.targets.get(&target).is_some_and(|it| it.channel == stored);
    edits::commit(term, &name, commands, is_unchanged).await.map(drop)
}

/// Returns the command for a plan's new or changed target, whose secret is not known yet.
pub(crate) async fn rehearse(
    state: &State,
    name: String,
    mut channel: Box<Channel>,
    user: &str,
) -> Result<Command, Failure> {
    let has_url = matches!(*channel, Channel::Webhook { .. } | Channel::Heartbeat { .. });
    if let Some(secret) = channel.secret_mut() {
        STAND_IN_SECRET.clone_into(secret);
    }
    if state.alerts.target_by_name(&name).is_some() {
        let (target, old) = channel_of(state, &name, user)?;
        check_kind(&name, &old, &channel)?;
        let destination = destination(&channel, &format!("change alert target '{name}'")).await?;
        return Ok(Command::Alerts(AlertChange::Modify { target, channel, destination }));
    }
    if !has_url {
        check_permission(state, &channel, user)?;
    }
    let destination = destination(&channel, &format!("add alert target '{name}'")).await?;
    Ok(Command::Alerts(AlertChange::Add { name, channel, destination }))
}

fn check_kind(name: &str, old: &Channel, new: &Channel) -> Result<(), Failure> {
    if old.kind() != new.kind() {
        return Err(wrong_input(format!("'{name}' is a {} target; add another target instead", old.kind())));
    }
    Ok(())
}

pub(crate) async fn silence(term: &Arc<MasterTerm>, request: SetSilence, user: &str) -> Result<(), Failure> {
    let SetSilence { scope, duration_s } = request;
    check_silence(&*confirmed_state(&term.member).await?, &scope, duration_s)?;
    commit(term, AlertChange::Silence { scope, duration_s, by: user.to_owned() }).await
}

fn without_secret(mut channel: Channel) -> Channel {
    channel.secret_mut().into_iter().for_each(String::clear);
    channel
}

/// Checks a channel without contacting its server, and returns its destination.
async fn destination(channel: &Channel, purpose: &str) -> Result<String, Failure> {
    let invalid = |why: Failure| Failure { cause: why.cause, ..wrong_input(format!("Cannot {purpose}: {}", why.text)) };
    Ok(super::open(channel).await.map_err(invalid)?.destination())
}

/// Checks a channel, encrypts its secret, and returns its destination.
async fn prepare(member: &Member, channel: &mut Channel, purpose: &str) -> Result<String, Failure> {
    let destination = destination(channel, purpose).await?;
    // Also what looks encrypted already, so that no user can have another secret decrypted and sent.
    if let Some(secret) = channel.secret_mut() {
        *secret = member.encrypt_for(Readers::Servers, secret)?;
    }
    Ok(destination)
}

/// It needs root's rights, because a changed channel may keep the target's secret.
fn channel_of(state: &State, name: &str, user: &str) -> Result<(TargetId, Channel), Failure> {
    crate::users::require_root_rights(user)?;
    let (id, target) = state.alerts.target_by_name(name).ok_or_else(|| Failure::unknown("Alert target", name))?;
    Ok((id, target.channel.clone()))
}

/// Keeps a remote user from running programs on the nodes, and from reaching servers that root has not named.
fn check_permission(state: &State, channel: &Channel, user: &str) -> Result<(), Failure> {
    let is_in_use = |new: &Mail| {
        let mut channels = state.alerts.targets.values().map(|target| &target.channel);
        channels.any(|it| matches!(it, Channel::Mail(old) if old.server == new.server && old.tls == new.tls))
    };
    let refused_url =
        "The server of the URL is not allowed; root on a node or an owner can allow it with 'cardume allowed-path add'";
    match channel {
        _ if has_root_rights(user) || state.allowed_paths.is_unrestricted() => Ok(()),
        Channel::Webhook { url, .. } | Channel::Heartbeat { url, .. } if state.allowed_paths.contains_url(&url.0) => {
            Ok(())
        }
        Channel::Mail(mail) if is_in_use(mail) => Ok(()),
        Channel::Webhook { .. } => Err(wrong_input(refused_url).at("channel/webhook/url")),
        Channel::Heartbeat { .. } => Err(wrong_input(refused_url).at("channel/heartbeat/url")),
        Channel::Mail(_) => {
            Err(wrong_input("Only root on a node or an owner may name an SMTP server that no other target uses")
                .at("channel/mail/server"))
        }
        Channel::Command { .. } => {
            Err(wrong_input("Only root on a node or an owner may add a program as an alert target"))
        }
    }
}

/// Refuses a silence that would cover nothing.
fn check_silence(state: &State, scope: &Scope, duration_s: u64) -> Result<(), Failure> {
    if duration_s == 0 {
        return Err(wrong_input("A silence lasts at least one second").at("duration_s"));
    }
    let days = usize::try_from(duration_s.div_ceil(86_400)).unwrap_or(usize::MAX);
    SILENCE_DURATION.check(days).map_err(|limit| wrong_input(format!("The silence {limit}")).at("duration_s"))?;
    let codes: Vec<&str> = Code::ALL.iter().map(|code| code.as_str()).chain([TAKEOVER, CRASH, REPAIR]).collect();
    if let Some(code) = scope.code.as_deref().filter(|code| !codes.contains(code)) {
        return Err(
            wrong_input(format!("There is no code '{code}'; the codes are {}", codes.join(", "))).at("scope/code")
        );
    }
    let target = scope.target.as_ref().and_then(|name| state.alerts.target_by_name(name));
    if target.is_some_and(|(_, target)| matches!(target.channel, Channel::Heartbeat { .. })) {
        return Err(wrong_input("A heartbeat can't be silenced; pause its check at the service that receives it"));
    }
    match &scope.object {
        Some(name) if state.node_by_name(name).is_none() && state.instance_by_name(name).is_none() => {
            Err(state.host_names().unknown(name)).at("scope/object")
        }
        _ => Ok(()),
    }
}

/// Sends a test message from this node.
pub async fn send_test(member: &Member, channel: &Channel) -> Result<(), String> {
    super::send(member, channel, Vec::new()).await.map_err(|failure| failure.text)
}

/// Has a server send a test message, and returns its name.
pub(crate) async fn test(term: &Arc<MasterTerm>, request: TestAlertTarget) -> Result<String, Failure> {
    let (member, name) = (&term.member, request.name.as_str());
    let state = confirmed_state(member).await?;
    let (id, target) = state.alerts.target_by_name(name).ok_or_else(|| Failure::unknown("Alert target", name))?;
    let mut sender = request.node.unwrap_or_else(|| member.name());
    state.node_names().resolve(&mut sender)?;
    let (from, node) = state.find_node(&sender)?;
    if node.is_witness() {
        return Err(Failure::refused(ErrorCode::WrongInput, "A witness sends no alerts; name a server"));
    }
    let outcome = if from == member.id {
        send_test(member, &target.channel).await
    } else {
        let request = term.envelope(&target.channel, None);
        member.call::<_, Result<(), String>>(from, Lane::Control, TEST_PATH, &request, TEST_TIMEOUT).await.flatten()
    };
    // The master makes the deliveries, so only its test says whether they would arrive.
    let failure = outcome.clone().err();
    if from == member.id && target.failure != failure {
        commit(term, AlertChange::SetFailure { target: id, failure }).await?;
    }
    outcome.map_err(|why| {
        Failure::failed(format!(
            "{sender} could not deliver a test message to '{name}' ({}): {why}. Repair the receiver, or change the \
             target with 'cardume alert modify'",
            target.destination
        ))
    })?;
    Ok(sender)
}
