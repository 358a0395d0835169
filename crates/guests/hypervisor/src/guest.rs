//! What a guest's agent has reported. The guest controls all of it: it is for display, and no decision rests on it.

use std::net::IpAddr;

/// The last known state of a guest's agent, and its answers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuestReport {
    pub agent: GuestAgentState,
    /// The guest's addresses, except loopback and link-local ones.
    pub addresses: Vec<IpAddr>,
    /// The name of its OS, without control characters.
    pub os_name: Option<String>,
}

/// A writable file system of a guest. Its texts have no control characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestFileSystem {
    /// No other file system of the guest has the same.
    pub mount_point: String,
    pub kind: String,
    /// At most the total.
    pub used_bytes: u64,
    /// Without the space that is reserved for root.
    pub total_bytes: u64,
}

/// The state of a guest's agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GuestAgentState {
    /// No program in the guest has opened the channel, or the first poll has not finished.
    #[default]
    NotRunning,
    /// The channel is open, but the last request got no valid answer.
    Unresponsive,
    /// It answers.
    Running,
    /// It answers, and has frozen the guest's file systems.
    Frozen,
}

impl GuestAgentState {
    /// Returns the state's name in listings.
    pub fn as_str(self) -> &'static str {
        match self {
            GuestAgentState::NotRunning => "not-running",
            GuestAgentState::Unresponsive => "unresponsive",
            GuestAgentState::Running => "running",
            GuestAgentState::Frozen => "frozen",
        }
    }
}
