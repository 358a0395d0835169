//! What a program may read of an error. The error's text is for people, and may change in any release.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Why a request was refused, in more detail than Ganeti's code gives. `docs/reference/rapi.md` lists the names.
///
/// A new reason that a job records needs a new feature level, because an older node would store it as `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorReason {
    /// Another object has this name.
    NameInUse,
    /// The name is not allowed for a new object.
    InvalidName,
    /// Another instance has this IP or MAC address.
    AddressInUse,
    /// The instance would violate its group's policy.
    PolicyViolation,
    /// A node lacks the memory.
    NotEnoughMemory,
    /// A node lacks the disk space.
    NotEnoughDiskSpace,
    /// Automatic placement has found no node with enough memory, disk space and vCPUs.
    NoCapacity,
    /// Neither the user's cluster role nor a grant allows the request.
    NotGranted,
    /// The user name or the password is wrong.
    WrongPassword,
    /// The user must also give a one-time code.
    CodeRequired,
    /// The one-time code is wrong.
    WrongCode,
    /// The client's address is locked out after wrong logins.
    TooManyLogins,
    /// The user is locked out after wrong one-time codes.
    TooManyCodes,
    /// The answer is still being prepared. A repeated request continues that.
    InProgress,
    /// The master role was moving to another node, or was not confirmed in time. The step that needed it was not begun.
    MasterChanging,
    /// A test has shown neither success nor failure.
    Unproven,
    /// A reason of a newer release.
    #[serde(other)]
    Other,
}

/// The reason for an error and the parameter at fault, as far as they are known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ErrorReason>,
    /// The parameter's place in the request, as keys and list indexes between slashes: `disks/0/size`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameter: Option<String>,
}

impl Cause {
    /// Returns whether there is neither a reason nor a parameter.
    pub fn is_unknown(&self) -> bool {
        self.reason.is_none() && self.parameter.is_none()
    }
}
