//! NICs and their taps.

use super::{LaunchContext, Line, boot_index, slots};
use crate::machine::{MachineSpec, NicModel, NicSpec, QemuOptions};

pub(super) fn add(line: &mut Line, spec: &MachineSpec, context: &LaunchContext) {
    for (nic, tap) in spec.nics.iter().zip(&context.taps) {
        let (option, descriptors) = tap_option(tap);
        line.option("-netdev", format!("tap,id={},{option}={descriptors}", nic.id));
        let boot_index = boot_index(&spec.boot, &nic.id);
        line.option("-device", nic_device(nic, &spec.qemu, tap.len(), !boot_index.is_empty()) + &boot_index);
    }
}

/// Returns the `-device` value for a NIC.
pub fn nic_device(nic: &NicSpec, options: &QemuOptions, queues: usize, boots: bool) -> String {
    let model = match nic.model {
        NicModel::Virtio => "virtio-net-pci",
        NicModel::E1000 => "e1000",
        NicModel::E1000e => "e1000e",
        NicModel::Rtl8139 => "rtl8139",
        NicModel::Vmxnet3 => "vmxnet3",
    };
    let address = slots::address(options.chipset, slots::FIRST_NIC + usize::from(nic.slot));
    // One interrupt vector per direction of each queue, one for control and one for configuration changes.
    let queues = if queues > 1 { format!(",mq=on,vectors={}", 2 * queues + 2) } else { String::new() };
    // The option ROM for network boot is a separate package, so require it only for NICs that boot.
    let rom = if boots { "" } else { ",romfile=" };
    format!("{model},id={0}-dev,netdev={0},mac={1},{address}{queues}{rom}", nic.id, nic.mac)
}

/// Returns the name and value of the option that passes a tap's descriptors.
pub fn tap_option(queues: &[impl ToString]) -> (&'static str, String) {
    (if queues.len() > 1 { "fds" } else { "fd" }, queues.iter().map(ToString::to_string).collect::<Vec<_>>().join(":"))
}
