//! Errors of the hypervisor drivers.

use std::path::PathBuf;
use std::time::Duration;

use crate::migration::MigrationPhase;
use crate::state::{LiveState, Running};

/// The result of an operation on a hypervisor.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation on a hypervisor failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The machine specification is invalid.
    #[error("can't run instance {instance}: {problem}")]
    BadSpec {
        /// The instance's name.
        instance: String,
        /// What is wrong with the specification.
        problem: String,
    },
    /// The instance has another run on this node.
    #[error("instance {instance} already runs on this node (run {run})")]
    AlreadyRunning {
        /// The instance's name.
        instance: String,
        /// Its current run.
        run: String,
    },
    /// No such run: it has ended, or was never here.
    #[error("there is no run {run} on this node: it has ended or was never started here")]
    NoSuchRun {
        /// The run that was asked for.
        run: String,
    },
    /// The hypervisor's executable is missing.
    #[error("{binary} is not installed: install the package {package}")]
    MissingBinary {
        /// The missing executable.
        binary: PathBuf,
        /// The distribution package that provides it.
        package: &'static str,
    },
    /// The hypervisor failed to start.
    #[error("{hypervisor} for instance {instance} did not start: {reason}{}", quoted(.log))]
    Start {
        /// The program that failed: `QEMU` or `xl`.
        hypervisor: &'static str,
        /// The instance's name.
        instance: String,
        /// How it failed.
        reason: String,
        /// The last lines that the hypervisor logged during this start, if any.
        log: String,
    },
    /// The hypervisor refused a command or did not answer it.
    #[error(transparent)]
    Qmp(#[from] QmpError),
    /// Xen's `xl` tool failed.
    #[error("'xl {command}' failed{}", quoted(.said))]
    Xl {
        /// Its arguments.
        command: String,
        /// Its error output, or why it could not be run.
        said: String,
    },
    /// QEMU's capabilities could not be queried.
    #[error("can't query {binary} for its version and machine types{}", quoted(.said))]
    Capabilities {
        /// The executable that was queried.
        binary: PathBuf,
        /// Its error output, if any.
        said: String,
        /// What went wrong.
        #[source]
        source: Box<QmpError>,
    },
    /// A migration failed.
    ///
    /// On the source the guest continues as before, unless its run has ended. On the destination the run has exited, or
    /// is still waiting and must be destroyed; [`list`](crate::Hypervisor::list) shows which.
    #[error("migration of instance {instance} failed (run {run}, phase {phase}): {reason}")]
    Migration {
        /// The instance's name.
        instance: String,
        /// The run on this node.
        run: String,
        /// The phase that it had reached.
        phase: MigrationPhase,
        /// The hypervisor's error message, or what timed out.
        reason: String,
    },
    /// A migration was cancelled by [`migrate_cancel`](crate::Hypervisor::migrate_cancel); the guest keeps running.
    #[error("migration of instance {instance} was cancelled (run {run}, phase {phase})")]
    Cancelled {
        /// The instance's name.
        instance: String,
        /// The run on this node.
        run: String,
        /// The phase that it had reached.
        phase: MigrationPhase,
    },
    /// The first copy of a session does not converge.
    #[error("instance {instance} changes its memory faster than it is copied")]
    TooSlow {
        /// The instance's name.
        instance: String,
    },
    /// The run's state does not allow the operation.
    #[error("can't {what} instance {instance}: its run {run} is in state {state}")]
    WrongState {
        what: &'static str,
        /// The instance's name.
        instance: String,
        run: String,
        state: LiveState,
    },
    /// The instance has no serial console.
    #[error("instance {instance} has no serial console (hypervisor parameter serial_console)")]
    NoConsole {
        /// The instance's name.
        instance: String,
    },
    /// The socket of the serial console could not be reached when the run was adopted.
    #[error(
        "the console's socket of instance {instance} is gone; 'cardume instance reboot {instance}' creates it again"
    )]
    LostConsole {
        /// The instance's name.
        instance: String,
    },
    /// A request to the guest's agent failed.
    #[error("can't {what} instance {instance}")]
    GuestAgent {
        what: &'static str,
        /// The instance's name.
        instance: String,
        /// What went wrong.
        #[source]
        source: GuestAgentError,
    },
    /// A killed process or domain did not exit.
    #[error(
        "{what} of instance {instance} was killed {seconds} s ago and is still there: it is stuck in the kernel; check \
         its disks"
    )]
    NotGone {
        /// The instance's name.
        instance: String,
        /// The process or domain, e.g. `process 12` or `domain 5`.
        what: String,
        /// How long the driver waited.
        seconds: u64,
    },
    /// A system call failed.
    #[error("can't {what}")]
    Io {
        /// What was attempted, on which object.
        what: String,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// The driver was dropped, or one of its tasks died, during the operation.
    #[error("the operation on instance {instance} was interrupted")]
    Interrupted {
        /// The instance's name.
        instance: String,
    },
}

/// Why a QMP command failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum QmpError {
    /// QEMU answered with an error.
    #[error("QEMU of instance {instance} refused {command}: {desc} ({class})")]
    Refused {
        /// The instance's name.
        instance: String,
        command: String,
        /// QEMU's class of error, such as `GenericError` or `CommandNotFound`.
        class: String,
        /// QEMU's error message.
        desc: String,
    },
    /// The connection ended before the reply arrived. The command may or may not have been executed.
    #[error("lost the connection to QEMU of instance {instance} during {command}: {reason}")]
    Lost {
        /// The instance's name.
        instance: String,
        command: String,
        /// Why the connection ended.
        reason: String,
    },
    /// The reply timed out. The command may have been executed, or may still be.
    #[error("QEMU of instance {instance} did not answer {command} within {after:?}")]
    TimedOut {
        /// The instance's name.
        instance: String,
        command: String,
        after: Duration,
    },
}

/// Why a request to a guest's agent failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GuestAgentError {
    /// The machine has no channel for an agent.
    #[error(
        "it was started without a guest agent channel; set the hypervisor parameter use_guest_agent and restart it"
    )]
    NoChannel,
    /// No program in the guest has the channel open.
    #[error("its guest agent is not running; install and start qemu-guest-agent in the guest")]
    NotRunning,
    /// The agent answered with this error message.
    #[error("its guest agent refused: {0}")]
    Refused(String),
    /// The reply timed out. The command may have been executed, or may still be.
    #[error("its guest agent did not answer within {0:?}; check qemu-guest-agent in the guest")]
    TimedOut(Duration),
    /// The reply is too long, or not of the expected type.
    #[error("its guest agent sent an invalid reply; check qemu-guest-agent in the guest")]
    InvalidReply,
    /// QEMU's end of the channel is closed.
    #[error("QEMU has closed the channel to its guest agent")]
    Closed,
    /// A freeze may be a full backup to the guest's applications, for this reason.
    #[error(
        "that could break the guest's own backups, because {0}; follow 'Windows and VSS' in the manual, \
         or from feature level 10 set guest_freeze=always if it makes none"
    )]
    MayBreakBackups(&'static str),
    /// The deadline of a freeze could not be stored.
    #[error("{0}")]
    Record(String),
}

impl Error {
    /// Returns a closure for `map_err` that adds what was attempted to an I/O error.
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Error {
        let what = what.into();
        move |source| Error::Io { what, source }
    }
}

impl Running {
    /// Returns the error for an operation that the run's state does not allow.
    pub(crate) fn wrong_state(&self, what: &'static str) -> Error {
        Error::WrongState { what, instance: self.instance.clone(), run: self.run.clone(), state: self.state }
    }
}

/// Formats a program's output as the suffix of an error message.
fn quoted(output: &str) -> String {
    if output.is_empty() { String::new() } else { format!("; its last output:\n{output}") }
}

/// Formats an error and its causes on one line.
pub(crate) fn with_causes(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    text
}
