//! The guard's socket for the daemon.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::Listener;
use super::process::Input;
use super::wire::{ToDaemon, ToGuard, line};

/// Accepts connections from daemons, and forwards their messages to the event loop.
pub(super) async fn accept(mut listener: Listener, inbox: mpsc::UnboundedSender<Input>) {
    let own = nix::unistd::geteuid().as_raw();
    let mut number = 0;
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::error!(%error, "the daemon can't connect");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                continue;
            }
        };
        // The socket's mode enforces this too, unless it was changed.
        match stream.peer_cred() {
            Ok(peer) if peer.uid() == own || peer.uid() == 0 => {}
            _ => continue,
        }
        number += 1;
        tokio::spawn(serve(stream, number, inbox.clone()));
    }
}

async fn serve(stream: UnixStream, number: u64, inbox: mpsc::UnboundedSender<Input>) {
    let (reader, mut writer) = stream.into_split();
    let (out, mut messages) = mpsc::unbounded_channel::<ToDaemon>();
    // If the guard has exited, this task ends too.
    let _ = inbox.send(Input::Connected(number, out));
    let mut lines = BufReader::new(reader).lines();
    loop {
        tokio::select! {
            received = lines.next_line() => {
                let Ok(Some(text)) = received else { break };
                match serde_json::from_str::<ToGuard>(&text) {
                    Ok(received) => drop(inbox.send(Input::Message(number, received))),
                    Err(error) => tracing::error!(%error, "cannot parse a message from the daemon"),
                }
            }
            message = messages.recv() => {
                // `None`: a newer connection has replaced this one.
                let Some(message) = message else { break };
                if writer.write_all(&line(&message)).await.is_err() {
                    break;
                }
            }
        }
    }
    let _ = inbox.send(Input::Disconnected(number));
}
