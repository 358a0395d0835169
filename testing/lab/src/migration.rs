//! Measures what a guest's clients observe during a live migration.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context as _;
use model::{Job, JobId};
use protocol::wire::Request;
use serde_json::Value;

use crate::probe::{PingLoss, Pings};
use crate::{Api, Error, Lab, Node};

/// The ping interval, and the number of replies to wait for before and after the migration.
const FAST_PINGS: (Duration, usize) = (Duration::from_millis(10), 30);
const SLOW_PINGS: (Duration, usize) = (Duration::from_millis(100), 3);
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// Pings a guest from the client during a migration.
#[derive(Debug)]
pub(crate) struct MigrationProbe {
    fast: Pings,
    slow: Pings,
}

/// The ping loss during a migration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MigrationLoss {
    /// With one ping every 10 ms.
    pub fast: PingLoss,
    /// With one ping every 100 ms.
    pub slow: PingLoss,
}

impl MigrationProbe {
    /// Starts pinging and waits until the guest replies.
    pub fn start(lab: &Lab, guest: Ipv4Addr) -> Result<MigrationProbe, Error> {
        let client = lab.client()?;
        let mut fast = Pings::start(&client, guest, FAST_PINGS.0)?;
        let mut slow = Pings::start(&client, guest, SLOW_PINGS.0)?;
        fast.wait(FAST_PINGS.1, PING_TIMEOUT)?;
        slow.wait(SLOW_PINGS.1, PING_TIMEOUT)?;
        Ok(MigrationProbe { fast, slow })
    }

    /// Waits until the guest replies again, and returns the loss.
    pub fn finish(mut self) -> Result<MigrationLoss, Error> {
        self.fast.wait(FAST_PINGS.1, PING_TIMEOUT)?;
        self.slow.wait(SLOW_PINGS.1, PING_TIMEOUT)?;
        Ok(MigrationLoss { fast: self.fast.finish(), slow: self.slow.finish() })
    }
}

/// Returns the downtime in milliseconds that QEMU reported for the latest job, a migration. `None` if it is unknown
/// because the daemon was restarted.
pub(crate) fn qemu_downtime(node: &Node) -> anyhow::Result<Option<f64>> {
    let jobs = node.exec(["gnt-job", "list", "--no-headers", "-o", "id"])?.stdout;
    let newest = jobs.lines().filter_map(|id| id.trim().parse().ok()).max().context("there is no job")?;
    let job: Job = Api::of(node)?.call(&Request::Job { id: JobId(newest), after: 0, status: None, wait: 0 })?;
    let steps = job.ops.iter().flat_map(|op| op.steps.values()).filter_map(|step| step.done.as_ref());
    Ok(steps.filter_map(|done| find(&done.output, "downtime_ms")).filter_map(Value::as_f64).next())
}

/// Finds a field at any depth.
fn find<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    match value {
        Value::Object(fields) => fields.get(name).or_else(|| fields.values().find_map(|value| find(value, name))),
        Value::Array(values) => values.iter().find_map(|value| find(value, name)),
        _ => None,
    }
}
