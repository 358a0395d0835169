//! Starts, changes and stops the guests on this node.
//!
//! It owns what keeps late and repeated RPCs harmless: a lock for each run, and the runs that must not start any more. It
//! also owns the standby VMs, and the start trials.

mod backup_disks;
pub(crate) mod blocklist;
mod exits;
mod hotplug;
mod runs;
mod shutdown;
mod taps;
mod trial;
pub(crate) mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;

use model::RunId;
use parking_lot::Mutex;

use self::runs::StoppedRuns;
pub use self::shutdown::{kill_protected, without_daemon};
use self::taps::TapClaims;
use self::trial::Trials;
use crate::config::Config;
use crate::disks::Disks;
use crate::hypervisors::Hypervisors;
use crate::lease::Lease;
use crate::machines::Machines;
use crate::records::Records;
use crate::run_locks::RunLocks;

/// The guests of this node.
pub struct Guests {
    config: Arc<Config>,
    hypervisors: Arc<Hypervisors>,
    disks: Arc<Disks>,
    lease: Arc<Lease>,
    machines: Arc<Machines>,
    /// Runs that must not be started any more.
    stopped_runs: StoppedRuns,
    /// Standby runs that have not been resumed here, each with its instance's name.
    standbys: Mutex<BTreeMap<RunId, String>>,
    /// Serializes the creation of each run's VM, and the changes of its devices.
    start_locks: RunLocks,
    tap_claims: TapClaims,
    trials: Trials,
}

impl Guests {
    pub(crate) fn new(
        config: &Arc<Config>,
        hypervisors: &Arc<Hypervisors>,
        disks: &Arc<Disks>,
        lease: &Arc<Lease>,
        machines: &Arc<Machines>,
        standbys: BTreeMap<RunId, String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config: Arc::clone(config),
            hypervisors: Arc::clone(hypervisors),
            disks: Arc::clone(disks),
            lease: Arc::clone(lease),
            machines: Arc::clone(machines),
            stopped_runs: Default::default(),
            standbys: Mutex::new(standbys),
            start_locks: Default::default(),
            tap_claims: Default::default(),
            trials: Default::default(),
        })
    }

    /// Returns the store of records about outgoing migrations. A record is removed with its run.
    pub(crate) fn migration_records(&self) -> Records {
        Records(self.config.run_dir.join("migrations"))
    }

    /// Whether a run is the latest of its instance that was told to stop.
    pub(crate) fn was_told_to_stop(&self, run: RunId) -> bool {
        self.stopped_runs.contains(run)
    }
}
