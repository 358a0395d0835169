//! Commands and SFTP on another host, for backup targets and imports. OpenSSH's client does the cryptography and the
//! login. It gets a pinned host key and one credential, and nothing of this node's own configuration.

mod client;
pub mod link;
pub mod sftp;

pub use client::run;

/// Why a connection or a command has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// The cause, as a clause for the operator. It contains no secret.
    pub message: String,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The client can't be run.
    Client,
    /// The server does not answer, or the connection broke.
    Unreachable,
    /// The server has another host key than the pinned one.
    HostKey,
    /// The server refuses the credential.
    Login,
    /// The command has run on the server, and failed.
    Command,
}

impl ErrorKind {
    pub fn because(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: message.into() }
    }

    /// Whether further attempts would fail too, and could get this node banned.
    pub fn is_refusal(self) -> bool {
        matches!(self, Self::HostKey | Self::Login)
    }
}

/// Makes a server's text fit for a message or a listing.
pub fn printable(text: &str) -> String {
    text.chars().filter(|character| !base::text::is_unprintable(*character)).take(200).collect()
}
