//! The error of every operation.

use serde::{Deserialize, Serialize};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The class of the failure.
    pub kind: ErrorKind,
    /// The cause, as a clause for the operator. It contains no secret.
    pub message: String,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The request is invalid. Nothing was changed.
    Invalid,
    /// There is no repository at the location.
    NoRepository,
    /// The key does not open the repository.
    WrongKey,
    /// An SFTP server refuses the login, or has another host key. Further attempts could get this node banned.
    Login,
    /// The target does not answer, or reports an I/O error.
    Unreachable,
    /// The target refuses access.
    Forbidden,
    /// The target works, but does not hand out a file that it has: the file is archived, or has other permissions.
    Withheld,
    /// The target has no space left.
    Full,
    /// Stored data is missing or fails its check.
    Damaged,
    /// A backup is gone although nobody has forgotten it, so its data must stay.
    Vanished,
    /// The repository has no such backup, or the backup no such disk.
    NotFound,
    /// Another process has locked the repository, or the server limits the rate of requests.
    Busy,
    /// The disk that is backed up or restored failed.
    Disk,
    /// The disk no longer has data that this backup, or an earlier attempt, has released.
    Released,
    /// The worker process could not be started, or died.
    Worker,
}

impl ErrorKind {
    pub(crate) fn because(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: message.into() }
    }
}

impl Error {
    /// Whether the target fails as a whole, and may recover. A file system that is not mounted has no repository.
    pub fn is_outage(&self) -> bool {
        matches!(self.kind, ErrorKind::Unreachable | ErrorKind::Forbidden | ErrorKind::NoRepository | ErrorKind::Busy)
    }

    /// Whether a file of the repository is missing or bad, as opposed to the target failing as a whole.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self.kind, ErrorKind::Damaged | ErrorKind::NotFound)
    }
}

impl From<ssh::Error> for Error {
    fn from(ssh::Error { kind, message }: ssh::Error) -> Self {
        match kind {
            ssh::ErrorKind::Client => ErrorKind::Worker.because(message),
            ssh::ErrorKind::Unreachable | ssh::ErrorKind::Command => ErrorKind::Unreachable.because(message),
            ssh::ErrorKind::Login => ErrorKind::Login.because(message),
            ssh::ErrorKind::HostKey => {
                ErrorKind::Login.because(format!("{message}; if its key was changed on purpose, add the target again"))
            }
        }
    }
}

/// Returns `None` for a file that is missing or bad.
pub(crate) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        other => other.map(Some),
    }
}

/// Wraps the failure of something that depends only on the worker's own resources.
pub(crate) fn internal(error: impl std::fmt::Display) -> Error {
    ErrorKind::Worker.because(format!("the backup process failed: {error}"))
}
