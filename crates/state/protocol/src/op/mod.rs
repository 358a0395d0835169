//! Opcodes: the operations that make up a job, with Ganeti's names and parameters.
//!
//! An opcode is defined by one entry in `table`, one struct, and the type of its [reply](replies). Its JSON form and
//! validation (`read`), its OpenAPI schemas and reference page (`definition`), its route and its command are derived
//! from these. Parameters marked `#[arg(skip)]` have their own syntax, which the `cli` crate parses.

mod backup;
mod blank;
mod cloud_init;
mod cluster;
mod columns;
#[cfg(test)]
mod completeness;
mod convert;
mod debug;
mod definition;
mod devices;
mod disks;
mod drill;
mod drives;
mod firewall;
mod freeze;
mod grantable;
mod group;
mod image;
mod import;
mod instance;
mod moves;
pub mod names;
mod network;
mod node;
mod paths;
mod pool;
mod project;
mod queue;
mod read;
pub mod replies;
mod repository;
mod retrieval;
mod rules;
mod service;
mod settings;
mod shutdown;
mod site;
mod snapshot;
mod standby;
mod table;
mod tags;
mod upgrade;

use model::{Level, NewJob, Rejection, State, SystemUser};

pub use backup::*;
pub use cloud_init::*;
pub use cluster::*;
pub use columns::{Access, JobClass, OnFailure, Paths, Secrets};
pub use debug::*;
pub use definition::{Definition, Generated};
pub use disks::*;
pub use drill::*;
pub use drives::*;
pub use firewall::*;
pub use freeze::*;
pub use group::*;
pub use image::*;
pub use import::*;
pub use instance::*;
pub use moves::*;
pub use network::*;
pub use node::*;
pub use paths::*;
pub use pool::*;
pub use project::*;
pub use queue::*;
pub use repository::*;
pub use retrieval::*;
pub use rules::*;
pub use service::*;
pub use settings::SettingOptions;
pub use shutdown::*;
pub use site::*;
pub use snapshot::*;
pub use standby::*;
pub use table::{ABSENT, DEFINITIONS, OpId, Opcode, reply_of};
pub use tags::*;
pub use upgrade::*;

/// Parses yes or no.
pub fn yes_no(text: &str) -> Result<bool, String> {
    model::params::input::boolean(text).ok_or_else(|| "expected yes or no".into())
}

/// Parses `90`, `90s`, `30m`, `12h`, `2d` or `1w`, in any case, into seconds.
pub fn duration(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let mut units = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400), ("w", 604_800), ("", 1)].into_iter();
    units.find_map(|(unit, seconds)| text.strip_suffix(unit)?.trim_end().parse::<u64>().ok()?.checked_mul(seconds))
}

/// Writes seconds as [`duration`] reads them, in the largest unit that is exact.
pub fn duration_text(seconds: u64) -> String {
    let mut units = [(604_800, 'w'), (86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter();
    let (length, unit) = units.find(|(length, _)| seconds.is_multiple_of(*length)).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / length)
}

fn yes() -> bool {
    true
}

fn shutdown_timeout() -> u32 {
    DEFAULT_SHUTDOWN_TIMEOUT
}

/// Default number of seconds that a guest has to shut down cleanly (Ganeti's value).
pub const DEFAULT_SHUTDOWN_TIMEOUT: u32 = 120;

/// Returns a job that the cluster submits by itself.
pub fn system_job(user: SystemUser, op: &Opcode) -> NewJob {
    let ops = vec![(serde_json::json!(op), op.summary())];
    NewJob { ops, priority: user.priority(), depends: Vec::new(), user: user.name().into() }
}

impl Opcode {
    /// Parses a stored opcode. Returns `None` if this version does not know it; its job will be refused.
    pub fn of(record: &model::Op) -> Option<Self> {
        serde::Deserialize::deserialize(&record.input).ok()
    }

    /// Returns the opcode's name, such as `OP_INSTANCE_CREATE`.
    pub fn id(&self) -> &'static str {
        self.definition().id
    }

    /// Returns the feature level that introduced it. An older master could not resume a job that has it.
    pub fn since(&self) -> Level {
        self.definition().since
    }

    /// Refuses an opcode that an older master could not read, or a parameter that it would ignore.
    pub fn check_level(&self, state: &State) -> Result<(), Rejection> {
        state.require(self.since(), self.id())?;
        for rule in self.firewall_rules() {
            state.require(rule.since(), "A rule with a name or an exception")?;
        }
        match self.parameter_above_level(state.level) {
            Some((name, level)) => state.require(level, format_args!("Parameter '{name}'")),
            None => Ok(()),
        }
    }

    /// Returns the object type and the name of the hook directories, as in Ganeti, or `None` if the opcode has no
    /// hooks.
    pub fn hooks(&self) -> Option<(&'static str, &'static str)> {
        let name = self.definition().hooks?;
        let object = match name.split('-').next() {
            Some("cluster") => "CLUSTER",
            Some("node") => "NODE",
            Some("group") => "GROUP",
            Some("network") => "NETWORK",
            _ => "INSTANCE",
        };
        Some((object, name))
    }

    /// Returns the one-line summary for job lists, such as `INSTANCE_CREATE(vm1)`.
    pub fn summary(&self) -> String {
        let name = self.id().trim_start_matches("OP_");
        match self.object() {
            Some(object) => format!("{name}({object})"),
            None => name.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_opcode_is_written_as_ganeti_writes_it() {
        let op = Opcode::InstanceShutdown(InstanceShutdown::new("vm1", 60));
        let json = serde_json::to_value(&op).unwrap();
        assert_eq!(json["OP_ID"], op.id());
        assert_eq!(json["instance_name"], "vm1");
        assert_eq!(op.summary(), "INSTANCE_SHUTDOWN(vm1)");
    }

    #[test]
    fn what_is_left_out_has_its_default() {
        let json = serde_json::json!({"OP_ID": "OP_INSTANCE_SHUTDOWN", "instance_name": "vm1"});
        let Opcode::InstanceShutdown(op) = serde_json::from_value(json).unwrap() else { panic!("another opcode") };
        assert_eq!(op.timeout, DEFAULT_SHUTDOWN_TIMEOUT);
    }
}
