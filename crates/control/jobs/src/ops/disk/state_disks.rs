//! The disks that hold an instance's UEFI variables and its TPM's state. They are added when its parameters need them,
//! and removed only on request.

use model::params::HvParams;
use model::{Disk, DiskRole, Instance, State};
use protocol::Failure;
use protocol::op::DiskRequest;

use crate::context::Context;
use crate::ops::common::mirrors::nodes_of;
use crate::ops::instance::create::new_disk;
use crate::ops::wrong_input;

/// Returns the roles of the state disks that the instance's parameters need and it does not have.
pub fn missing(state: &State, instance: &Instance) -> Result<Vec<DiskRole>, Failure> {
    let needed = HvParams::decode(&state.hvparams_of(instance, &instance.hvparams)).state_disks();
    let missing: Vec<_> = needed.filter(|role| instance.disks.iter().all(|disk| disk.role != Some(*role))).collect();
    match missing.first() {
        Some(role) if !instance.disk_template.has_disks() => Err(wrong_input(format!(
            "A diskless instance has no storage for {}. Choose another disk template; for UEFI without saved \
             variables, use uefi_firmware_path",
            role.content()
        ))),
        _ => Ok(missing),
    }
}

/// Returns the request for a state disk, which is stored where the instance's first disk is.
pub fn request(state: &State, instance: &Instance, size_mib: u64) -> DiskRequest {
    let first = instance.disks.first();
    let pool = first.and_then(|disk| state.pools.get(&disk.pool)).map(|pool| pool.name.clone());
    let vg = first.filter(|_| pool.is_none()).and_then(|disk| disk.volume_group.clone());
    DiskRequest { size: size_mib, vg, pool, ..DiskRequest::default() }
}

/// Appends the [`missing`] disks to the instance's. Call it inside a step.
pub fn add_missing(ctx: &Context, state: &State, instance: &mut Instance) -> Result<(), Failure> {
    let request = request(state, instance, DiskRole::SIZE_MIB);
    for role in missing(state, instance)? {
        let disk = new_disk(ctx, state, instance.disk_template, &nodes_of(instance), &request)?;
        instance.disks.push(Disk { role: Some(role), ..disk });
    }
    Ok(())
}

/// Refuses to change the size, name or mode of a state disk.
pub fn check_modifiable(instance: &Instance, index: usize) -> Result<(), Failure> {
    match instance.disks.get(index).and_then(|disk| disk.role) {
        None => Ok(()),
        Some(role) => Err(wrong_input(format!(
            "Disk {index} of instance '{}' holds {}; its size, name and mode are fixed",
            instance.name,
            role.content()
        ))),
    }
}
