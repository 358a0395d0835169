//! The cluster's open problems.
//!
//! `query::health` finds problems. The master records those that last, so that the time at which one began survives a
//! change of master, and its beginning and its end are each one [event](crate::event).

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::event::EventKind;
use crate::{Applied, Rejection, State, Timestamp};

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Guests run, but something needs attention.
    Warning,
    /// A server or a guest is down, or the next failure loses data.
    Critical,
}

impl Severity {
    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// The kind of object that has a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    /// The cluster as a whole.
    Cluster,
    Node,
    Instance,
}

impl ObjectKind {
    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Node => "node",
            Self::Instance => "instance",
        }
    }
}

/// Something that is wrong with one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HealthProblem")]
pub struct Problem {
    /// The stable code, such as `node_down`. It is text, so that a new code needs no new feature level.
    pub code: String,
    /// How urgent it is.
    pub severity: Severity,
    pub kind: ObjectKind,
    /// The name of the object.
    pub name: String,
    /// When it was first seen.
    pub since: Timestamp,
    /// What is wrong, in whole sentences that name the object.
    pub text: String,
    /// What to do about it.
    pub advice: String,
}

/// Identifies a problem while it is open: `CODE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ProblemId(String);

impl ProblemId {
    /// Identifies the problem `code` of the object `name`.
    pub fn new(code: &str, name: &str) -> Self {
        Self(format!("{code}/{name}"))
    }
}

impl fmt::Display for ProblemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Problem {
    /// Returns its identity.
    pub fn id(&self) -> ProblemId {
        ProblemId::new(&self.code, &self.name)
    }
}

/// A change of the open problems.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProblemChanges {
    /// Problems that are new, or whose severity has changed.
    pub begun: Vec<Problem>,
    /// Problems that are over.
    pub ended: Vec<ProblemId>,
}

impl State {
    pub(crate) fn record_problems(&mut self, changes: &ProblemChanges, at: Timestamp) -> Result<Applied, Rejection> {
        if let Some(id) = changes.ended.iter().find(|id| !self.problems.contains_key(id)) {
            return Err(Rejection::State(format!("Problem '{id}' is not open")));
        }
        for problem in &changes.begun {
            let id = problem.id();
            // The master repeats a proposal whose outcome it has not learnt.
            if self.problems.get(&id).is_none_or(|open| open.severity != problem.severity) {
                self.problems.insert(id, problem.clone());
                self.add_event(at, EventKind::ProblemBegan(problem.clone()));
            }
        }
        for id in &changes.ended {
            if let Some(problem) = self.problems.get(id).cloned() {
                self.problems.remove(id);
                self.add_event(at, EventKind::ProblemEnded(problem));
            }
        }
        Ok(Applied::Done)
    }
}
