//! A client of the daemon's own API, on its unix socket.
//!
//! ```no_run
//! # async fn example() -> Result<(), cli::client::CallError> {
//! use protocol::wire::{NodeStatus, Request};
//! let status: NodeStatus = cli::client::Client::local().call(&Request::Status).await?;
//! println!("{:?}", status.master);
//! # Ok(()) }
//! ```

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use model::{Job, JobId, JobStatus};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::wire::{
    ApiRequest, BackupFiles, CALL_PATH, CONSOLE_PATH, CONSOLE_PROTOCOL, FATAL_ERROR_FILE, FILES_PATH, FILES_PROTOCOL,
    Request, SOCKET, Submit, requests,
};
use protocol::{Failure, FailureKind};
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

/// Environment variable that overrides the socket path.
pub const SOCKET_VARIABLE: &str = "CARDUME_SOCKET";

/// Stream of a console: bytes to and from the guest's serial port.
pub type Console = TokioIo<hyper::upgrade::Upgraded>;

/// Why a call has no reply.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No daemon is listening on the socket.
    #[error("The Cardume daemon does not answer on {} {}", socket.display(), no_daemon(source, why.as_deref()))]
    NoDaemon {
        socket: PathBuf,
        /// The connection error.
        source: io::Error,
        /// The fatal error of the last daemon, if it recorded one.
        why: Option<String>,
    },
    /// The user has no permission to connect to the socket.
    #[error("No permission to talk to the Cardume daemon on {}; run this as root", socket.display())]
    Permission {
        socket: PathBuf,
        /// The connection error.
        source: io::Error,
    },
    /// The connection broke, so the outcome of the request is unknown.
    #[error(
        "The connection to the Cardume daemon broke before it replied. The request may have been executed; check with \
         'cardume job list'{}",
        why.as_ref().map(|why| format!(". The daemon stopped with a fatal error ({why})")).unwrap_or_default()
    )]
    Lost {
        /// The connection error.
        source: hyper::Error,
        /// The daemon's fatal error, if it recorded one.
        why: Option<String>,
    },
    /// The daemon returned an error.
    #[error(transparent)]
    Refused(Failure),
    /// The reply is not what was expected.
    #[error("The Cardume daemon's reply is not understood ({0}); this command and the daemon differ in version")]
    Reply(String),
}

impl CallError {
    /// Returns whether a retry may succeed: the daemon is restarting, or the cluster temporarily has no master.
    pub fn is_transient(&self) -> bool {
        match self {
            CallError::NoDaemon { .. } | CallError::Lost { .. } => true,
            CallError::Refused(failure) => matches!(failure.kind, FailureKind::NoMaster | FailureKind::InDoubt),
            CallError::Permission { .. } | CallError::Reply(_) => false,
        }
    }
}

/// An API client. Each call opens its own connection, so the daemon may restart between calls.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
}

impl Client {
    /// A client of the daemon on this socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into() }
    }

    /// Creates a client of the local daemon, on the socket in [`SOCKET_VARIABLE`] or the default one.
    pub fn local() -> Self {
        Self::new(std::env::var_os(SOCKET_VARIABLE).filter(|path| !path.is_empty()).unwrap_or_else(|| SOCKET.into()))
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Like [`Self::call`], with the reply type that the table of requests declares.
    pub async fn ask<R: ApiRequest>(&self, request: R) -> Result<R::Reply, CallError> {
        R::parse_reply(&self.exchange(&request.into()).await?).map_err(|error| CallError::Reply(error.to_string()))
    }

    /// Sends a request. `T` is the reply type documented at the request; `()` for null.
    pub async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, CallError> {
        serde_json::from_slice(&self.exchange(request).await?).map_err(|error| CallError::Reply(error.to_string()))
    }

    /// Sends a request, and returns the JSON of its reply.
    async fn exchange(&self, request: &Request) -> Result<Bytes, CallError> {
        if request.may_have_credentials() {
            // This fails only without /proc or on a hardened kernel, which is no reason to refuse the command.
            let _ = crate::secrets::erase_arguments();
        }
        let body = request.to_json().map_err(|error| CallError::Reply(error.to_string()))?;
        let request = hyper::Request::builder()
            .method(Method::POST)
            .uri(CALL_PATH)
            .header(HOST, "cardume")
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| CallError::Reply(error.to_string()))?;
        let response = self.send(request).await?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(|error| self.lost(error))?.to_bytes();
        if status.is_success() { Ok(body) } else { Err(refusal(status, &body)) }
    }

    /// Queues a job.
    pub async fn submit(&self, submit: Submit) -> Result<JobId, CallError> {
        self.ask(requests::Submit(submit)).await
    }

    /// A job, with its log lines after `after`. Waits up to `wait` seconds for such a line or a change of `status`.
    pub async fn job(&self, id: JobId, after: u64, status: Option<JobStatus>, wait: u32) -> Result<Job, CallError> {
        self.ask(requests::Job { id, after, status, wait }).await
    }

    /// Opens an instance's console.
    pub async fn console(&self, instance: &str) -> Result<Console, CallError> {
        self.upgrade(&format!("{CONSOLE_PATH}/{}", escape(instance)), CONSOLE_PROTOCOL, Bytes::new()).await
    }

    /// Opens a stream of [`guest_files::Event`]s.
    pub async fn backup_files(
        &self,
        request: &BackupFiles,
    ) -> Result<impl tokio::io::AsyncRead + Unpin + use<>, CallError> {
        let body = serde_json::to_vec(request).map_err(|error| CallError::Reply(error.to_string()))?;
        self.upgrade(FILES_PATH, FILES_PROTOCOL, body.into()).await
    }

    async fn upgrade(&self, path: &str, protocol: &str, body: Bytes) -> Result<Console, CallError> {
        let request = hyper::Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(HOST, "cardume")
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, protocol)
            .body(Full::new(body))
            .map_err(|error| CallError::Reply(error.to_string()))?;
        let response = self.send(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(TokioIo::new(hyper::upgrade::on(response).await.map_err(|error| self.lost(error))?));
        }
        let status = response.status();
        let body = response.into_body().collect().await.map_err(|error| self.lost(error))?.to_bytes();
        Err(if status.is_success() { CallError::Reply("no stream was opened".into()) } else { refusal(status, &body) })
    }

    async fn send(
        &self,
        request: hyper::Request<Full<Bytes>>,
    ) -> Result<hyper::Response<hyper::body::Incoming>, CallError> {
        let stream = UnixStream::connect(&self.socket).await.map_err(|source| {
            let socket = self.socket.clone();
            match source.kind() {
                io::ErrorKind::PermissionDenied => CallError::Permission { socket, source },
                _ => CallError::NoDaemon { socket, source, why: self.fatal_error() },
            }
        })?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| self.lost(error))?;
        // Ends with the response's body or the upgraded stream; an error on it is seen there.
        tokio::spawn(connection.with_upgrades());
        sender.send_request(request).await.map_err(|error| self.lost(error))
    }

    fn lost(&self, source: hyper::Error) -> CallError {
        CallError::Lost { source, why: self.fatal_error() }
    }

    /// Returns the fatal error that a daemon records before it closes its connections.
    fn fatal_error(&self) -> Option<String> {
        let text = std::fs::read_to_string(self.socket.with_file_name(FATAL_ERROR_FILE)).ok()?;
        Some(text.trim().to_owned())
    }
}

fn no_daemon(source: &io::Error, why: Option<&str>) -> String {
    match why {
        None => format!("({source}); start it with 'systemctl start cardume'"),
        Some(why) => format!("because it stopped with a fatal error ({why}). The guard restarts it every few seconds"),
    }
}

fn refusal(status: StatusCode, body: &[u8]) -> CallError {
    match serde_json::from_slice::<Failure>(body) {
        Ok(failure) => CallError::Refused(failure),
        Err(_) => CallError::Reply(format!("status {status}")),
    }
}

/// Percent-encodes a path segment.
fn escape(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_that_a_failing_daemon_drops_reports_the_fatal_error() {
        let dir = tempfile::tempdir().unwrap();
        let client = Client::new(dir.path().join("api.sock"));
        let listener = tokio::net::UnixListener::bind(client.socket()).unwrap();
        let daemon = async {
            let _connection = listener.accept().await.unwrap();
            std::fs::write(dir.path().join(FATAL_ERROR_FILE), "No space left on device\n").unwrap();
        };
        let (outcome, ()) = tokio::join!(client.call::<()>(&Request::Status), daemon);
        let text = outcome.unwrap_err().to_string();
        assert!(text.contains("may have been executed") && text.ends_with("(No space left on device)"), "{text}");
    }

    #[test]
    fn names_are_escaped_in_paths() {
        assert_eq!(escape("vm1.example.com"), "vm1.example.com");
        assert_eq!(escape("a/b ?ü"), "a%2Fb%20%3F%C3%BC");
    }

    #[test]
    fn a_refusal_says_why_and_whether_it_may_pass() {
        let body = serde_json::to_vec(&Failure::no_master("no quorum")).unwrap();
        let error = refusal(StatusCode::SERVICE_UNAVAILABLE, &body);
        assert!(error.is_transient() && error.to_string() == "no quorum");
        assert!(!refusal(StatusCode::NOT_FOUND, b"<html>").is_transient());
    }
}
