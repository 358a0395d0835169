//! What this node does through the agents of its guests.

use std::time::Duration;

use hypervisor::{GUEST_AGENT_PORT, GuestReport};
use model::RunId;
use model::params::HvParams;
use protocol::Failure;
use protocol::agent::GuestInfo;
use protocol::usage::GuestFileSystem;

use super::{Hypervisors, run_name};
use crate::to_failure;

/// Whether a machine gets the channel. One that has its own in `kvm_extra` keeps that: QEMU refuses a second.
pub(crate) fn has_channel(hv: &HvParams) -> bool {
    hv.use_guest_agent && !hv.kvm_extra.as_ref().is_some_and(|extra| extra.contains(GUEST_AGENT_PORT))
}

impl Hypervisors {
    /// Returns what a run's guest agent has last reported; `None` if it has no channel.
    pub(crate) fn guest_report(&self, run: RunId) -> Option<GuestReport> {
        let run = run_name(run);
        self.all().find_map(|driver| driver.guest_report(&run))
    }

    /// Returns the [report](Self::guest_report) as the master gets it.
    pub(crate) fn guest_info(&self, run: RunId) -> Option<GuestInfo> {
        let report = self.guest_report(run)?;
        Some(GuestInfo { agent: report.agent.as_str().into(), ips: report.addresses, os_name: report.os_name })
    }

    /// Returns the file systems that a run's guest agent has last reported; `None` if they are unknown.
    pub(crate) fn guest_file_systems(&self, run: RunId) -> Option<Vec<GuestFileSystem>> {
        let run = run_name(run);
        let found = self.all().find_map(|driver| driver.guest_file_systems(&run))?;
        let convert = |hypervisor::GuestFileSystem { mount_point, kind, used_bytes, total_bytes }| GuestFileSystem {
            mount_point,
            kind,
            used_bytes,
            total_bytes,
        };
        Some(found.into_iter().map(convert).collect())
    }

    pub(crate) async fn freeze(&self, run: RunId, seconds: u32) -> Result<(), Failure> {
        self.driver_of(run).await?.freeze(&run_name(run), Duration::from_secs(seconds.into())).await.map_err(to_failure)
    }

    pub(crate) async fn thaw(&self, run: RunId) -> Result<bool, Failure> {
        self.driver_of(run).await?.thaw(&run_name(run)).await.map_err(to_failure)
    }
}

#[cfg(test)]
mod tests {
    use model::{ParamValue, Params};

    use super::*;

    #[test]
    fn only_a_machine_with_the_parameter_and_without_a_channel_of_its_own_gets_one() {
        let mut params = Params::new();
        assert!(!has_channel(&HvParams::decode(&params)), "a run that an older build has started");
        params.insert("use_guest_agent".into(), ParamValue::Bool(true));
        assert!(has_channel(&HvParams::decode(&params)));
        let own = "-device virtserialport,chardev=own,name=org.qemu.guest_agent.0";
        params.insert("kvm_extra".into(), ParamValue::Text(own.into()));
        assert!(!has_channel(&HvParams::decode(&params)));
    }
}
