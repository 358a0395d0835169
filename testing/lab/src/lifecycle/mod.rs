//! A model-based test of a cluster's life: are the bytes right when features are combined?
//!
//! ```text
//!   seed ── plan ──► operations ──► driver ──► commands on two real clusters
//!            │                        │
//!            └──────── model ─────────┘  which operations make sense; what they must leave behind
//! ```
//!
//! The run ends at the first difference between the clusters and the model. `shrink` then looks for a shorter sequence
//! with the same failure.
//!
//! A new operation needs a variant in `operation`, a row in `kinds`, its rule in `model` and its command in `driver`.

mod command;
mod driver;
mod kinds;
mod memory;
mod model;
mod operation;
mod plan;
mod shrink;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

pub use self::command::LifecycleArgs;
pub(crate) use self::command::run as command;
use self::driver::{Check, Driver};
pub use self::memory::Memory;
pub use self::operation::Operation;
pub use self::plan::{draw, draw_with_ceph, draw_with_ft, draw_with_kvm};
use crate::Config;
use crate::demo::save_logs;

/// The settings of a run.
#[derive(Debug)]
pub struct Lifecycle {
    /// The lab's directory and program, and a Ceph for [`draw_with_ceph`]. The test chooses the nodes.
    pub config: Config,
    /// Whether instances run in QEMU, which gives them identifiers. The operations must come from [`draw_with_kvm`].
    pub kvm: bool,
    /// Whether instances run in QEMU and are added with `ft=on`. The operations must come from [`draw_with_ft`].
    pub ft: bool,
    /// How many replays may be used to shorten a failing sequence.
    pub replays: usize,
    /// Where the daemon logs are saved after a failure.
    pub logs: PathBuf,
    /// Whether to leave the lab running after a failure, instead of shortening the sequence.
    pub keep: bool,
    /// Whether to end by applying the first cluster's exported configuration to an empty cluster.
    pub copy_config: bool,
}

/// The result of a run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// The number of operations that passed, by kind.
    pub passed: BTreeMap<String, usize>,
    /// How many operations began while their instance was protected by a session; for those without one, any instance.
    #[serde(default)]
    pub met_sessions: usize,
    /// How often a guest was resumed after its primary node was powered off.
    #[serde(default)]
    pub resumed_guests: usize,
    /// The bytes that were compared with the model.
    pub compared_bytes: usize,
    /// The duration in seconds, without replays.
    pub lasted_s: f64,
    /// The memory of each node's daemon after the last operation.
    #[serde(default)]
    pub memory: BTreeMap<String, Memory>,
    /// What ended the run early.
    pub failure: Option<Failure>,
}

/// A difference from the model, and how to get there.
#[derive(Debug, Serialize, Deserialize)]
pub struct Failure {
    check: Check,
    error: String,
    /// The last one failed.
    operations: Vec<Operation>,
    commands: Vec<String>,
}

impl Failure {
    /// IDs and offsets change between replays, so the messages can't be compared.
    fn resembles(&self, other: &Failure) -> bool {
        let kind = |failure: &Failure| failure.operations.last().map(Operation::kind);
        self.check == other.check && kind(self) == kind(other)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, commands) = (self.operations.len(), self.commands.join("\n    "));
        write!(f, "The commands of {count} operations:\n\n    {commands}\n\nFAILED: {}", self.error)
    }
}

impl Lifecycle {
    /// Runs the operations on a new lab, and reports the progress line by line. An error means that the lab failed.
    pub fn run(&self, operations: &[Operation], progress: &mut dyn FnMut(&str)) -> anyhow::Result<Report> {
        let mut driver = Driver::start(self)?;
        let mut report = execute(&mut driver, operations, progress);
        if self.copy_config && report.failure.is_none() {
            progress("Applying the exported configuration to an empty cluster");
            if let Err(error) = driver.copy_config(self) {
                let (error, commands) = (format!("{error:#}"), driver.commands().to_vec());
                report.failure =
                    Some(Failure { check: Check::Settings, error, operations: operations.to_vec(), commands });
                return Ok(report);
            }
        }
        let Some(failure) = &mut report.failure else { return Ok(report) };
        std::fs::create_dir_all(&self.logs).with_context(|| format!("can't create {}", self.logs.display()))?;
        let lab = driver.into_lab();
        save_logs(&lab, &self.logs, "");
        if self.keep {
            lab.keep()?;
        } else {
            lab.down()?;
            self.shorten(failure, progress);
        }
        Ok(report)
    }

    fn shorten(&self, failure: &mut Failure, progress: &mut dyn FnMut(&str)) {
        shrink::shrink(failure.operations.clone(), self.replays, |candidate| {
            let replayed = Driver::start(self).map(|mut driver| execute(&mut driver, candidate, &mut |_| {}));
            let (result, length) = match replayed.map(|report| report.failure) {
                Ok(Some(shorter)) if shorter.resembles(failure) => {
                    *failure = shorter;
                    ("the same failure".to_owned(), Some(failure.operations.len()))
                }
                Ok(Some(other)) => (format!("another failure: {}", other.error), None),
                Ok(None) => ("no failure".to_owned(), None),
                Err(error) => (format!("the lab did not start: {error:#}"), None),
            };
            progress(&format!("Replay of {} operations: {result}", candidate.len()));
            length
        });
    }
}

fn execute(driver: &mut Driver, operations: &[Operation], progress: &mut dyn FnMut(&str)) -> Report {
    let (began, mut passed, mut failure) = (Instant::now(), BTreeMap::new(), None);
    for (number, operation) in (1..).zip(operations) {
        let started = Instant::now();
        let result = driver.execute(operation);
        progress(&format!("{number:>5}  {:<32} {:>5.2} s", operation.to_string(), started.elapsed().as_secs_f64()));
        if let Err((check, error)) = result {
            let (error, operations) = (format!("{error:#}"), operations[..number].to_vec());
            progress(&error);
            failure = Some(Failure { check, error, operations, commands: driver.commands().to_vec() });
            break;
        }
        *passed.entry(operation.kind()).or_default() += 1;
    }
    let (met_sessions, compared_bytes) = (driver.met_sessions(), driver.compared_bytes());
    let resumed_guests = driver.resumed_guests();
    let (lasted_s, memory) = (began.elapsed().as_secs_f64(), memory::of_daemons(driver.lab()));
    Report { passed, met_sessions, resumed_guests, compared_bytes, lasted_s, memory, failure }
}
