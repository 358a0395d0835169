//! Gives a guest its UEFI firmware and TPM, with their state disks.

use hypervisor::{DiskSource, FirmwareState, Ovmf};
use model::params::{Firmware, HvParams};
use model::{DiskRole, RunId};
use protocol::Failure;
use protocol::agent::{DiskRef, InstanceSpec};

use super::Machines;
use crate::disks::Exporting;

impl Machines {
    /// Exports the state disks that the guest uses.
    pub(super) async fn firmware_state(
        &self,
        spec: &InstanceSpec,
        run: RunId,
        how: Exporting,
    ) -> Result<FirmwareState, Failure> {
        let mut state = FirmwareState::default();
        for (role, disk) in state_disks(spec).map_err(|why| self.invalid(&why))? {
            add_state_disk(&mut state, role, self.disks.source(disk, run, how).await?);
        }
        Ok(state)
    }
}

pub(super) fn add_state_disk(state: &mut FirmwareState, role: DiskRole, source: DiskSource) {
    match role {
        DiskRole::EfiVars => state.uefi = Some((Ovmf { secure_boot: false }, source)),
        DiskRole::SecureBootVars => state.uefi = Some((Ovmf { secure_boot: true }, source)),
        DiskRole::TpmState => state.tpm = Some(source),
        // Only the disk process uses it.
        DiskRole::FillMap => {}
    }
}

/// Returns the state disks that the guest uses, or why its parameters make no machine.
pub(super) fn state_disks(spec: &InstanceSpec) -> Result<Vec<(DiskRole, &DiskRef)>, String> {
    let hv = HvParams::decode(&spec.hvparams);
    let is_uefi = hv.firmware == Firmware::Uefi;
    if hv.secure_boot && !(is_uefi && hv.is_q35()) {
        return Err("secure_boot=true needs firmware=uefi and the chipset q35".into());
    }
    if is_uefi && hv.uefi_firmware_path.is_some() {
        return Err("firmware=uefi needs an empty uefi_firmware_path".into());
    }
    if hv.tpm && !hv.acpi {
        return Err("tpm=true needs acpi=true".into());
    }
    let find = |role: DiskRole| match spec.disks.iter().find(|disk| disk.disk.role == Some(role)) {
        Some(disk) => Ok((role, disk)),
        None => Err(format!(
            "the instance has no state disk for {}; set firmware, secure_boot and tpm with 'cardume instance modify', \
             not for one start",
            role.content()
        )),
    };
    hv.state_disks().map(find).collect()
}

/// Returns the specification with only the disks that the guest sees.
pub(super) fn without_state_disks(spec: &InstanceSpec) -> InstanceSpec {
    let mut spec = spec.clone();
    spec.disks.retain(|disk| disk.disk.role.is_none());
    spec
}
