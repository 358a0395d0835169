//! What a job would destroy or leave unprotected, for a client to show before it asks.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The job parameter that returns [`Preview::objects`] to the cluster.
pub const CONFIRMED: &str = "confirmed";

/// The reply to [`Request::Preview`](crate::wire::Request::Preview).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// What was chosen and what will be lost, in sentences. Empty if there is nothing to confirm.
    pub lines: Vec<String>,
    /// The IDs of the instances, disks, snapshots and backups that the lines are about.
    pub objects: BTreeSet<String>,
    /// What the user may not intend, such as the end of some protection against the loss of a server, in sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Preview {
    /// Adds a line. A name in it can't begin another one.
    pub fn say(&mut self, line: impl Into<String>) {
        self.lines.push(base::text::escaped(&line.into(), &[]).into_owned());
    }

    /// Adds a line about an object that the job must find again.
    pub fn about(&mut self, id: impl ToString, line: impl Into<String>) {
        self.objects.insert(id.to_string());
        self.say(line);
    }

    /// Appends the preview of another opcode.
    pub fn append(&mut self, other: Self) {
        self.lines.extend(other.lines);
        self.objects.extend(other.objects);
        self.warnings.extend(other.warnings);
    }
}
