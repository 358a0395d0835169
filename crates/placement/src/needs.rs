//! What a node must have for an instance. Instances share most of it, so a node is asked about few things.

use model::params::{Vlans, parse_cpus};
use model::{Disk, DiskTemplate, Instance, ParamValue, Params, Provision, State};
use serde::{Deserialize, Serialize};

use crate::text;

/// The parameters that name a CD image, in the order of the drives.
pub const CDROMS: [&str; 2] = ["cdrom_image_path", "cdrom2_image_path"];

/// Something that only the node can look for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Need {
    /// The hypervisor of this name.
    Hypervisor(String),
    /// The kernel's DRBD.
    KernelDrbd,
    /// A bridge.
    Bridge {
        /// Its name.
        name: String,
        /// It has to filter VLANs.
        vlans: bool,
    },
    /// A kernel, initial RAM disk or firmware.
    File {
        /// The parameter that names it.
        parameter: String,
        /// Its path.
        path: String,
        /// An unprivileged user opens it.
        unprivileged: bool,
    },
    /// A CD image.
    Cdrom {
        /// The parameter that names it.
        parameter: String,
        /// Its path.
        path: String,
        /// An unprivileged user opens it.
        unprivileged: bool,
    },
    /// A file with the VNC password in its first line.
    VncPassword(String),
    /// A directory: of certificates, or of disks on shared storage.
    Directory(String),
    /// The user of this name.
    User(String),
    /// The node's CPU with this number.
    HostCpu(usize),
    /// QEMU's machine type of this name.
    Machine(String),
    /// The model of this value of `cpu_type`, which may be empty.
    CpuType(String),
}

/// The needs of a machine, by its filled hypervisor parameters and those of each interface.
pub fn needs<'a>(
    hypervisor: &str,
    hv: &Params,
    nics: impl IntoIterator<Item = &'a Params>,
    disks: impl IntoIterator<Item = &'a Disk>,
) -> Vec<Need> {
    let is_qemu = hypervisor == "kvm";
    let flag = |name: &str| hv.get(name).and_then(ParamValue::as_bool) == Some(true);
    let value = |name: &str| text(hv, name).map(str::to_owned);
    let mut needs = vec![Need::Hypervisor(hypervisor.to_owned())];
    needs.extend(disks.into_iter().any(Disk::is_in_kernel).then_some(Need::KernelDrbd));
    for nic in nics.into_iter().filter(|nic| text(nic, "mode") != Some("routed")) {
        let vlans = text(nic, "vlan").and_then(Vlans::parse);
        let vlans = vlans.is_some_and(|it| it.untagged.is_some() || !it.tagged.is_empty());
        needs.push(Need::Bridge { name: text(nic, "link").unwrap_or_default().to_owned(), vlans });
    }
    let file = |name: &str| Some(Need::File { parameter: name.into(), path: value(name)?, unprivileged: is_qemu });
    if text(hv, "kernel_path").is_some() && !flag("use_bootloader") {
        needs.extend(["kernel_path", "initrd_path"].into_iter().filter_map(file));
    }
    needs.extend(file("uefi_firmware_path"));
    let cdrom = |name: &str| Some(Need::Cdrom { parameter: name.into(), path: value(name)?, unprivileged: is_qemu });
    needs.extend(CDROMS.into_iter().filter_map(cdrom));
    if text(hv, "vnc_bind_address").is_some() {
        needs.extend(value("vnc_password_file").map(Need::VncPassword));
        needs.extend(value("vnc_x509_path").map(Need::Directory));
    }
    if is_qemu {
        needs.extend(value("security_domain").map(Need::User));
        // The kernel accepts a mask of which any CPU exists.
        needs.extend(text(hv, "cpu_mask").and_then(|mask| parse_cpus(mask)?.into_iter().min()).map(Need::HostCpu));
        needs.extend(value("machine_version").map(Need::Machine));
        needs.push(Need::CpuType(value("cpu_type").unwrap_or_default()));
    }
    needs
}

/// The needs of an instance as it is configured.
pub fn needs_of(state: &State, instance: &Instance) -> Vec<Need> {
    let nics: Vec<Params> = instance.nics.iter().map(|nic| state.nicparams_of(instance, nic)).collect();
    let mut needs =
        needs(&instance.hypervisor, &state.hvparams_of(instance, &instance.hvparams), &nics, &instance.disks);
    if let Some(cluster) = &state.cluster
        && instance.disk_template == DiskTemplate::SharedFile
        && instance.provision == Provision::Ready
    {
        needs.push(Need::Directory(format!("{}/{}", cluster.shared_file_storage_dir, instance.name)));
    }
    needs
}
