//! What keeps the backups in a repository from being removed.
//!
//! It is recorded under the repository's own ID and outlives the target, so that adding the repository again, under any
//! name or at any location, lifts nothing.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Target;
use crate::{Rejection, State};

/// What the cluster may do to a repository. A greater value is stricter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// Everything.
    #[default]
    Full,
    /// Everything but removing backups and their data.
    AppendOnly,
    /// Nothing is written.
    ReadOnly,
}

/// The protection of one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "BackupProtection")]
pub struct Protection {
    /// What the cluster may do to it.
    pub access: Access,
    /// Seconds for which no backup is removed.
    pub min_age_s: u64,
    /// The IDs of the backups that are not removed at any age.
    pub protected: BTreeSet<String>,
}

/// A change of a [`Protection`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProtectionChange {
    /// Sets what is given.
    Settings {
        /// See [`Protection::access`].
        access: Option<Access>,
        /// See [`Protection::min_age_s`].
        min_age_s: Option<u64>,
    },
    /// Adds to [`Protection::protected`].
    Protect(BTreeSet<String>),
    /// Removes from it.
    Unprotect(BTreeSet<String>),
}

impl Access {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Full, Self::AppendOnly, Self::ReadOnly];

    /// Returns its name in commands and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::AppendOnly => "append-only",
            Self::ReadOnly => "read-only",
        }
    }

    /// Returns whether backups and their data may be removed.
    pub fn is_full(&self) -> bool {
        *self == Self::Full
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Protection {
    /// Returns whether it protects nothing.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

impl Target {
    /// Returns whether the cluster must write nothing to it.
    pub fn is_read_only(&self) -> bool {
        self.repository.access == Access::ReadOnly
    }

    /// Returns whether the cluster may remove backups and data from it.
    pub fn allows_deletion(&self) -> bool {
        self.repository.access.is_full()
    }
}

impl State {
    /// Returns the protection of a target's repository.
    pub fn backup_protection(&self, target: &str) -> Result<Protection, Rejection> {
        Ok(self.backups.protections.get(&self.backup_target(target)?.repository_id).cloned().unwrap_or_default())
    }
}
