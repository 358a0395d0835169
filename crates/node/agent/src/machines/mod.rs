//! Turns an instance into a machine that a hypervisor can start here: checks what it needs, runs its OS scripts, and
//! provides its disks, NICs, CDs, firmware and cloud-init seed.
//!
//! It owns the taps of guests, and each run's [`Hardware`] record, from which a migration's target is built.

mod boot_test;
pub(crate) mod bridges;
mod cdroms;
pub(crate) mod cloud_init;
pub(crate) mod firewall;
mod firmware;
pub(crate) mod inventory;
pub(crate) mod limits;
pub(crate) mod nics;
mod os;
pub(crate) mod spec;
pub(crate) mod usb;

use std::sync::Arc;

use model::RunId;
use protocol::agent::Hardware;
use protocol::{ErrorCode, Failure};

use crate::config::Config;
use crate::disks::Disks;
use crate::hypervisors::Hypervisors;
use crate::image::Library;
use crate::records::Records;

/// The builder of this node's machines.
pub(crate) struct Machines {
    config: Arc<Config>,
    hypervisors: Arc<Hypervisors>,
    disks: Arc<Disks>,
    library: Arc<Library>,
    pub(crate) firewall: Arc<firewall::Firewall>,
    /// The removable disks of the cluster's backup targets, which no guest gets.
    backup_disks: parking_lot::Mutex<Vec<model::Uuid>>,
}

impl Machines {
    pub(crate) fn new(
        config: &Arc<Config>,
        hypervisors: &Arc<Hypervisors>,
        disks: &Arc<Disks>,
        library: &Arc<Library>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config: Arc::clone(config),
            hypervisors: Arc::clone(hypervisors),
            disks: Arc::clone(disks),
            library: Arc::clone(library),
            firewall: Arc::new(firewall::Firewall::new(config)),
            backup_disks: Default::default(),
        })
    }

    /// See [`hardware`].
    pub(crate) fn hardware(&self) -> Records {
        hardware(&self.config)
    }

    /// See [`protocol::agent::Call::QueryHardware`].
    pub(crate) async fn hardware_of(&self, runs: Vec<RunId>) -> Vec<(RunId, Hardware)> {
        let records = self.hardware();
        crate::blocking(move || runs.into_iter().filter_map(|run| Some((run, records.get(run)?))).collect()).await
    }

    pub(crate) fn save_hardware(&self, run: RunId, hardware: &Hardware) -> Result<(), Failure> {
        self.hardware()
            .write(run, hardware)
            .map_err(|error| Failure::failed(format!("cannot record the hardware of run {run}: {error}")))
    }

    /// Removes the records of a run that has ended.
    pub(crate) fn forget(&self, run: RunId) {
        self.hardware().forget(run);
        self.usb_attachments().forget(run);
    }

    pub(crate) fn invalid(&self, why: &str) -> Failure {
        let text = format!("Hypervisor parameter validation failed on node {}: {why}", self.config.host_name);
        Failure::refused(ErrorCode::EnvironmentError, text)
    }
}

/// Returns the store of each run's [`Hardware`].
pub(crate) fn hardware(config: &Config) -> Records {
    Records(config.run_dir.join("hardware"))
}
