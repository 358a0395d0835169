//! The resources that an instance needs on a node. Instances share most of them, so a node has few to check.

use std::net::SocketAddr;

use model::capabilities::StorageKind;
use model::image::CDROMS;
use model::params::{Firmware, HvParams, UsbId, Vlans, parse_cpus};
use model::{Disk, Instance, Level, Params, Provision, State, capabilities, hv_key};
use serde::{Deserialize, Serialize};

use crate::text;

/// A requirement that only the node can check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Need {
    /// The hypervisor of this name.
    Hypervisor(String),
    KernelDrbd,
    Bridge {
        name: String,
        /// It has to filter VLANs.
        vlans: bool,
    },
    /// A kernel, initial RAM disk or firmware.
    File {
        /// The parameter that names it.
        parameter: String,
        path: String,
        /// An unprivileged user opens it.
        unprivileged: bool,
    },
    /// A CD image.
    Cdrom {
        /// The parameter that names it.
        parameter: String,
        path: String,
        /// An unprivileged user opens it.
        unprivileged: bool,
    },
    /// A file with the VNC password in its first line.
    VncPassword(String),
    /// An address at which a VNC server can listen.
    VncPort {
        address: SocketAddr,
        /// The instance whose VM may have it already.
        instance: String,
    },
    /// A directory: of certificates, or of disks on shared storage.
    Directory(String),
    /// OVMF, the UEFI firmware.
    Ovmf {
        /// Its build for Secure Boot.
        secure_boot: bool,
    },
    /// swtpm, the TPM emulator.
    Swtpm,
    /// The user of this name.
    User(String),
    /// The node's CPU with this number.
    HostCpu(usize),
    /// QEMU's machine type of this name.
    Machine(String),
    /// The model of this value of `cpu_type`, which may be empty.
    CpuType(String),
    /// The kernel's traffic control, for limits on a NIC's bandwidth.
    TrafficControl,
    /// Access to this pool, which is in Ceph.
    CephPool(model::PoolId),
    /// A USB device.
    Usb(UsbId),
    /// nftables, with what the guests' firewall uses of it.
    Firewall,
    /// virt-v2v, which the primary node of an import runs once.
    Converter {
        /// It needs the drivers for Windows too.
        is_windows: bool,
    },
}

/// Returns the needs of a VM, given its effective hypervisor and NIC parameters and its disks.
pub fn needs<'a>(
    hypervisor: &str,
    hv: &Params,
    nics: impl IntoIterator<Item = &'a Params>,
    disks: impl IntoIterator<Item = &'a Disk>,
) -> Vec<Need> {
    let can = capabilities::hypervisor(hypervisor);
    let hv = HvParams::decode(hv);
    let machine = hv.machine_type();
    let mut needs = vec![Need::Hypervisor(hypervisor.to_owned())];
    needs.extend(disks.into_iter().any(Disk::uses_kernel_drbd).then_some(Need::KernelDrbd));
    for nic in nics.into_iter().filter(|nic| text(nic, "mode") != Some("routed")) {
        let vlans = text(nic, "vlan").and_then(Vlans::parse);
        let vlans = vlans.is_some_and(|it| it.untagged.is_some() || !it.tagged.is_empty());
        needs.push(Need::Bridge { name: text(nic, "link").unwrap_or_default().to_owned(), vlans });
    }
    let file = |name: &str, path: Option<String>| {
        Some(Need::File { parameter: name.into(), path: path?, unprivileged: can.host_process })
    };
    if hv.kernel_path.is_some() && !hv.use_bootloader {
        needs.extend(file(hv_key!(kernel_path), hv.kernel_path));
        needs.extend(file(hv_key!(initrd_path), hv.initrd_path));
    }
    needs.extend(file(hv_key!(uefi_firmware_path), hv.uefi_firmware_path));
    for (name, path) in CDROMS.into_iter().zip([hv.cdrom_image_path, hv.cdrom2_image_path]) {
        needs.extend(path.map(|path| Need::Cdrom { parameter: name.into(), path, unprivileged: can.host_process }));
    }
    if hv.vnc_bind_address.is_some() {
        needs.extend(hv.vnc_password_file.map(Need::VncPassword));
        needs.extend(hv.vnc_x509_path.map(Need::Directory));
    }
    if can.cpu_models {
        needs.extend((hv.firmware == Firmware::Uefi).then_some(Need::Ovmf { secure_boot: hv.secure_boot }));
        needs.extend(hv.tpm.then_some(Need::Swtpm));
        needs.extend(hv.usb_devices.into_iter().map(Need::Usb));
        needs.extend((hv.net_bandwidth_in > 0 || hv.net_bandwidth_out > 0).then_some(Need::TrafficControl));
        needs.extend(hv.security_domain.map(Need::User));
        // The kernel accepts a mask of which any CPU exists.
        needs.extend(hv.cpu_mask.and_then(|mask| parse_cpus(&mask)?.into_iter().min()).map(Need::HostCpu));
        needs.extend(machine.map(Need::Machine));
        needs.push(Need::CpuType(hv.cpu_type.unwrap_or_default()));
    }
    needs
}

/// Returns where a VM's VNC server listens, if it has one.
pub fn vnc_address(hv: &Params, port: Option<u16>) -> Option<SocketAddr> {
    Some(SocketAddr::new(text(hv, hv_key!(vnc_bind_address))?.parse().ok()?, port?))
}

/// Returns the port of an instance's VNC server, if that is configured to listen on all addresses.
pub fn open_vnc_port(state: &State, instance: &Instance) -> Option<u16> {
    let port = instance.network_port?;
    vnc_address(&state.hvparams_of(instance, &instance.hvparams), Some(port))?.ip().is_unspecified().then_some(port)
}

/// The needs of an instance as it is configured.
pub fn needs_of(state: &State, instance: &Instance) -> Vec<Need> {
    let nics: Vec<Params> = instance.nics.iter().map(|nic| state.nicparams_of(instance, nic)).collect();
    let hv = state.hvparams_of(instance, &instance.hvparams);
    let mut needs = needs(&instance.hypervisor, &hv, &nics, &instance.disks);
    if let Some(address) = vnc_address(&hv, instance.network_port).filter(|_| state.level >= Level::START_TRIALS) {
        needs.push(Need::VncPort { address, instance: instance.name.clone() });
    }
    if let Some(cluster) = &state.cluster
        && instance.disk_template.is_stored_in(StorageKind::SharedFiles)
        && instance.provision == Provision::Ready
    {
        needs.push(Need::Directory(format!("{}/{}", cluster.shared_file_storage_dir, instance.name)));
    }
    if !instance.nics.is_empty() && state.firewall.covers(instance) {
        needs.push(Need::Firewall);
    }
    if instance.disk_template.is_in_ceph() {
        needs.extend(instance.disks.iter().map(|disk| Need::CephPool(disk.pool)));
        needs.dedup();
    }
    needs
}
