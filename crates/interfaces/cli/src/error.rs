//! Command errors and their exit codes.

use std::io;

use protocol::{ErrorCode, Failure, FailureKind};

use crate::client::CallError;

/// Exit code when a machine could not join the cluster.
const EXIT_NODE_SETUP: u8 = 12;
/// Exit code when a confirmation was declined.
pub(crate) const EXIT_DECLINED: u8 = 13;
/// Exit code of a list with an unknown column.
pub(crate) const EXIT_UNKNOWN_FIELD: u8 = 14;

/// Returns the error for input that is refused before anything is sent.
pub(crate) fn refused(text: impl std::fmt::Display) -> Error {
    Error::message(format!("{text}. Nothing was changed"))
}

/// The reason for a command's failure.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The daemon is unreachable or returned an error.
    #[error(transparent)]
    Call(#[from] CallError),
    /// This machine could not join the cluster.
    #[error(transparent)]
    NodeSetup(CallError),
    /// Local validation or a job failed.
    #[error(transparent)]
    Failure(#[from] Failure),
    /// An invalid parameter.
    #[error("Parameter Error: {0}")]
    Parameter(#[from] model::params::ParamError),
    /// Any other reason, in one sentence.
    #[error("{0}")]
    Message(String),
    /// A usage error or a help request, with its text and exit code.
    #[error("{text}")]
    Usage {
        /// What to show.
        text: String,
        /// Whether to print on standard output: for requested help, or where Ganeti does so.
        stdout: bool,
        /// The exit code.
        code: u8,
    },
    /// The command does not exist.
    #[error("Error: Unknown command '{word}'. {}", advice(.meant.as_deref(), .parent))]
    UnknownCommand {
        word: String,
        /// The command that was probably meant.
        meant: Option<String>,
        /// The words before it, as they were typed.
        parent: String,
    },
    /// A command has too few or too many arguments.
    #[error("{text}")]
    Arguments {
        text: String,
        /// The arguments that it has.
        given: Vec<String>,
    },
    /// A confirmation was declined. This has already been reported.
    #[error("not confirmed")]
    Declined,
    /// A signal ended the command.
    #[error("ended by signal {0}")]
    Signal(i32),
    /// The output can't be written.
    #[error("can't write the output")]
    Output(#[source] io::Error),
    /// The console broke.
    #[error("the connection to the console broke: {0}")]
    Console(#[source] io::Error),
    /// The terminal could not be put into raw mode.
    #[error("can't set the terminal for a console: {0}")]
    Terminal(#[source] io::Error),
    /// The async runtime or the signal handlers could not be set up.
    #[error("can't start the command: {0}")]
    Runtime(#[source] io::Error),
}

fn advice(meant: Option<&str>, parent: &str) -> String {
    meant.map_or_else(|| format!("'{parent} --help' lists the commands."), |meant| format!("Did you mean '{meant}'?"))
}

/// Returns the failure for an invalid argument or option.
pub(crate) fn invalid_input(text: impl Into<String>) -> Failure {
    Failure::refused(ErrorCode::WrongInput, text)
}

impl Error {
    /// A reason in one sentence; exit code 1.
    pub(crate) fn message(text: impl Into<String>) -> Self {
        Error::Message(text.into())
    }

    /// Ganeti's exit code for it.
    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Call(CallError::Refused(failure)) | Error::Failure(failure) => failure.exit_code(),
            Error::Usage { code, .. } => *code,
            Error::NodeSetup(_) => EXIT_NODE_SETUP,
            Error::Declined => EXIT_DECLINED,
            Error::Signal(number) => 128u8.saturating_add(u8::try_from(*number).unwrap_or(0)),
            // The shell's status for SIGPIPE: the reader has gone, and nothing else is wrong.
            Error::Output(cause) if cause.kind() == io::ErrorKind::BrokenPipe => 141,
            _ => 1,
        }
    }

    /// Returns whether the error needs no message.
    pub(crate) fn is_silent(&self) -> bool {
        match self {
            Error::Declined | Error::Signal(_) => true,
            Error::Output(cause) => cause.kind() == io::ErrorKind::BrokenPipe,
            _ => false,
        }
    }

    /// Returns whether the same command could still succeed for another object.
    pub(crate) fn concerns_one_object(&self) -> bool {
        self.failure().is_some_and(|failure| {
            matches!(failure.kind, FailureKind::Prerequisite | FailureKind::Execution | FailureKind::Hooks)
        })
    }

    /// Returns whether the daemon does not know an object that was named.
    pub(crate) fn is_unknown_object(&self) -> bool {
        self.failure().is_some_and(|failure| failure.code == Some(ErrorCode::UnknownEntity))
    }

    /// The failure that the daemon gave, if it is one.
    pub(crate) fn failure(&self) -> Option<&Failure> {
        match self {
            Error::Call(CallError::Refused(failure)) | Error::Failure(failure) => Some(failure),
            _ => None,
        }
    }
}
