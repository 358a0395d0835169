//! A guest's serial console or screen as a WebSocket of binary messages.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use futures::{SinkExt, StreamExt};
use model::InstanceId;
use model::limits::READ_REQUEST_SIZE;
use protocol::Failure;
use protocol::handle::Console;
use protocol::users::InstanceRights;
use protocol::wire::requests;
use rpc::PeerAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::problem::Problem;
use super::requester::Requester;
use super::table::Endpoint;
use super::{Rapi, authorize, is_same_origin};
use crate::throttle::RequestPermit;

/// How often the login is checked again, and the client is pinged.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The most bytes that the reason of a close frame may have (RFC 6455).
const MAX_REASON_BYTES: usize = 123;

/// Which console of a guest.
#[derive(Clone, Copy, Debug)]
pub enum ConsoleKind {
    /// The bytes of its serial port.
    Serial,
    /// Its screen, in the protocol RFB without authentication.
    Graphical,
}

/// Accepts the WebSocket. If the console can't be opened, the close frame has the reason: a browser hides the status and
/// the body of a refused upgrade from its page.
pub(super) async fn open(
    rapi: &Arc<Rapi>,
    (endpoint, kind): (&'static Endpoint, ConsoleKind),
    mut parts: Parts,
    requester: Requester,
    instance: String,
    permit: RequestPermit,
) -> Result<Response, Problem> {
    // Browsers apply no same-origin policy to WebSockets.
    if !is_same_origin(&parts.headers) {
        return Err(Problem::new(StatusCode::FORBIDDEN, "Cross-site request refused: no console was opened"));
    }
    let granted = check_grant(&requester, &instance).await?;
    // A shortened name may mean another instance among all of them.
    let instance = granted.as_ref().map_or(instance, |rights| rights.name.clone());
    let granted = granted.map(|rights| rights.uuid);
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
    let upgrade = upgrade.map_err(|_| Problem::new(StatusCode::UPGRADE_REQUIRED, "A console requires a WebSocket"))?;
    // A login that is revoked later was not guessed, so it must not lock the address out.
    parts.extensions.remove::<PeerAddr>();
    let rapi = Arc::clone(rapi);
    let upgrade = upgrade.max_message_size(READ_REQUEST_SIZE.value).max_frame_size(READ_REQUEST_SIZE.value);
    Ok(upgrade.on_upgrade(move |mut socket| async move {
        let _counted = permit;
        tracing::info!(target: "audit", user = requester.name, instance, ?kind, "a console was asked for");
        let opened = match kind {
            ConsoleKind::Serial => rapi.handle.console(&instance, &requester.name).await,
            ConsoleKind::Graphical => rapi.handle.screen(&instance).await,
        };
        // The client decides when the upgrade completes, and the name may have passed to another instance by then.
        let opened = match recheck_grant(&requester, &instance, granted).await {
            Ok(()) => opened.map_err(|failure| failure.text),
            Err(problem) => Err(problem.explain),
        };
        let action = match kind {
            ConsoleKind::Serial => format!("console {instance}"),
            ConsoleKind::Graphical => format!("screen {instance}"),
        };
        let error = opened.as_ref().err().cloned();
        requester.note_access(&action, &instance, error.as_deref()).await;
        let mut reason = match opened {
            Ok(console) => tokio::select! {
                () = relay(&mut socket, console) => String::new(),
                problem = until_refused(&rapi, endpoint, &parts, &instance, granted) => problem.explain,
            },
            Err(text) => text,
        };
        reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
        let close = Message::Close(Some(CloseFrame { code: close_code::NORMAL, reason: reason.into() }));
        // The client may be gone.
        let _ = tokio::time::timeout(CHECK_INTERVAL, socket.send(close)).await;
    }))
}

/// Checks that a grant allows an instance's console. Returns `None` if the cluster role does.
async fn check_grant(requester: &Requester, name: &str) -> Result<Option<InstanceRights>, Problem> {
    let Some(grantee) = requester.restriction() else { return Ok(None) };
    let unrestricted = Requester::new(&requester.handle, requester.name.clone(), requester.role);
    let rights = unrestricted.ask(requests::RightsOn { grantee, name: name.to_owned() }).await?;
    if !rights.permissions.console {
        return Err(Failure::not_granted("this console").into());
    }
    Ok(Some(rights))
}

/// Checks that a console is still allowed. `granted` is the instance, if a grant has opened it.
async fn recheck_grant(requester: &Requester, name: &str, granted: Option<InstanceId>) -> Result<(), Problem> {
    match check_grant(requester, name).await? {
        Some(rights) if Some(rights.uuid) != granted => Err(Failure::not_granted("this console").into()),
        Some(_) | None => Ok(()),
    }
}

/// Resolves when the login has ended or lost its rights. A console outlasts a time without a master.
async fn until_refused(
    rapi: &Rapi,
    endpoint: &Endpoint,
    parts: &Parts,
    instance: &str,
    granted: Option<InstanceId>,
) -> Problem {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let check = async { recheck_grant(&authorize(rapi, endpoint, parts).await?, instance, granted).await };
        match check.await {
            Err(problem) if problem.status != StatusCode::SERVICE_UNAVAILABLE => return problem,
            _ => {}
        }
    }
}

/// Copies in both directions until either side closes.
async fn relay(socket: &mut WebSocket, console: Box<dyn Console>) {
    let (mut to_client, mut from_client) = socket.split();
    let (mut from_guest, mut to_guest) = tokio::io::split(console);
    let input = async {
        while let Some(Ok(message)) = from_client.next().await {
            if matches!(message, Message::Binary(_) | Message::Text(_)) {
                to_guest.write_all(&message.into_data()).await.ok()?;
                to_guest.flush().await.ok()?;
            }
        }
        Some(())
    };
    let output = async {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let message = match tokio::time::timeout(CHECK_INTERVAL, from_guest.read(&mut buffer)).await {
                Ok(Ok(0) | Err(_)) => return Some(()),
                Ok(Ok(length)) => Message::binary(buffer[..length].to_vec()),
                // Only a write finds out that a client has vanished.
                Err(_) => Message::Ping(Default::default()),
            };
            to_client.send(message).await.ok()?;
        }
    };
    tokio::select! {
        _ = input => {}
        _ = output => {}
    }
}
