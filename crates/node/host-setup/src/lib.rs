//! The part of `cardume setup` that needs no cluster.
//!
//! [`Machine::inspect`] reads the host. From that, and without I/O, [`interview`] completes the [`Options`], and
//! [`network`] and [`hosts`] plan edits of files. [`change`] applies a network plan so that it reverts unless it is
//! confirmed.

pub mod change;
mod file;
pub mod hosts;
pub mod interview;
pub mod machine;
pub mod network;
mod options;
mod program;
#[cfg(test)]
mod testing;
pub mod values;

use std::io;
use std::path::{Path, PathBuf};

pub use file::Edit;
pub use machine::Machine;
pub use options::{Options, Role};
pub use values::{Cidr, Peer};

/// Why the setup cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An answer is missing or wrong, or the machine's state does not allow it.
    #[error("{0}")]
    Refused(String),
    /// The network configuration has something whose meaning an edit might change.
    #[error(
        "the network configuration is left alone, because {0}. Configure the bridge and the direct link yourself \
         ('Networking' in the manual), then run 'cardume setup' again"
    )]
    NotUnderstood(String),
    /// A file cannot be read or written.
    #[error("can't {0} {path}: {2}", path = .1.display())]
    File(&'static str, PathBuf, io::Error),
    /// A command failed, with this output.
    #[error("'{0}' failed: {1}")]
    Program(String, String),
}

impl Error {
    fn file(action: &'static str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::File(action, path.as_ref().to_owned(), error)
    }
}

/// Returns from a function with [`Error::Refused`].
macro_rules! refuse {
    ($($text:tt)*) => { return Err($crate::Error::Refused(format!($($text)*))) };
}

/// Returns from a function with [`Error::NotUnderstood`].
macro_rules! leave_alone {
    ($($text:tt)*) => { return Err($crate::Error::NotUnderstood(format!($($text)*))) };
}

pub(crate) use {leave_alone, refuse};
