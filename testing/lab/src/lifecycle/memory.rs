//! The memory that the daemons have after a run.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::operation::Site;
use crate::Lab;

/// The resident memory of a process, in MiB.
#[derive(Debug, Serialize, Deserialize)]
pub struct Memory {
    /// Heap and stacks.
    pub anonymous_mib: u64,
    /// Pages of the program and its libraries, which all processes of a machine share.
    pub files_mib: u64,
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { anonymous_mib, files_mib } = self;
        write!(f, "an RSS of {} MiB, of which {anonymous_mib} MiB are anonymous", anonymous_mib + files_mib)
    }
}

/// Returns the memory of each daemon that is running, by node.
pub(super) fn of_daemons(lab: &Lab) -> BTreeMap<String, Memory> {
    let nodes = [Site::First, Site::Second].into_iter().flat_map(Site::nodes);
    nodes.filter_map(|node| Some((node.to_string(), of_daemon(lab, node)?))).collect()
}

fn of_daemon(lab: &Lab, node: &str) -> Option<Memory> {
    let pid = lab.node(node).ok()?.daemon_pid().ok()??;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let mib = |name| {
        let kib = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next())?;
        Some(kib.parse::<u64>().ok()? >> 10)
    };
    Some(Memory { anonymous_mib: mib("RssAnon:")?, files_mib: mib("RssFile:")? })
}
