//! Chooses the hypervisor parameters with which an imported guest finds the devices that it has drivers for.
//!
//! An instance has one kind of disk controller and one model of NIC. Those of the boot disk and the first NIC count.

use model::{ParamValue, Params};
use vm_import::{Chipset, Controller, Firmware, Machine, NicModel, Omission};

use crate::parameters::Changes;

/// The parameters from `-H`, which take precedence, and those chosen so far.
struct Choices {
    params: Changes,
    omissions: Vec<Omission>,
}

impl Choices {
    fn is_given(&self, name: &str) -> bool {
        self.params.contains_key(name)
    }

    /// Sets a parameter unless `-H` names it.
    fn set(&mut self, name: &str, value: ParamValue) {
        self.params.entry(name.to_owned()).or_insert(Some(value));
    }

    fn set_text(&mut self, name: &str, text: &str) {
        self.set(name, ParamValue::Text(text.to_owned()));
    }

    fn is(&self, name: &str, text: &str) -> bool {
        matches!(self.params.get(name), Some(Some(ParamValue::Text(value))) if value == text)
    }

    fn has_secure_boot(&self) -> bool {
        self.params.get("secure_boot") == Some(&Some(ParamValue::Bool(true)))
    }

    fn omit(&mut self, what: impl AsRef<str>, consequence: impl AsRef<str>) {
        self.omissions.push(Omission::new(what, consequence));
    }
}

/// Returns the parameters of the hypervisor `kvm`. Each substitution becomes one of the machine's first omissions.
pub(super) fn parameters(machine: &mut Machine, given: Changes) -> Params {
    let mut choices = Choices { params: given, omissions: Vec::new() };
    // The cluster's defaults may boot a kernel of the node.
    choices.set_text("kernel_path", "");
    choices.set_text("initrd_path", "");
    choices.set_text("boot_order", "disk");
    // The guest had a graphics card, and its boot loader may need one.
    choices.set_text("vga", "std");
    choices.set_text("guest_os", if machine.is_windows { "windows" } else { "linux" });
    choices.set_text("firmware", if machine.firmware == Firmware::Uefi { "uefi" } else { "bios" });
    choices.set("secure_boot", ParamValue::Bool(machine.secure_boot && choices.is("firmware", "uefi")));
    choices.set("tpm", ParamValue::Bool(machine.tpm));
    if let Some(localtime) = machine.localtime {
        choices.set("use_localtime", ParamValue::Bool(localtime));
    }
    let has_topology = ["cpu_sockets", "cpu_threads", "cpu_max"].iter().any(|name| choices.is_given(name));
    if let Some(cores) = machine.cores_per_socket.filter(|_| !has_topology) {
        choices.set("cpu_cores", ParamValue::Int(cores.into()));
    }
    // Windows gets VNC by default.
    if !choices.is("guest_os", "windows") && !choices.is_given("vnc_bind_address") {
        choices.omit("graphical console", "VNC is off by default; -H kvm:vnc_bind_address=127.0.0.1 enables it");
    }
    choose_controller(&mut choices, machine);
    choose_chipset(&mut choices, machine);
    choose_nic_model(&mut choices, machine);
    choose_rate_limits(&mut choices, machine);
    machine.omissions.splice(..0, choices.omissions);
    choices.params.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Returns `disk_type` and `scsi_controller_type` for a controller, or why the guest cannot boot from it.
fn emulation(choices: &Choices, controller: &Controller) -> Result<(&'static str, Option<&'static str>), String> {
    let bios_only = |model| match choices.is("firmware", "uefi") {
        true => Err(format!("OVMF cannot boot from {model}")),
        false => Ok(("scsi-hd", Some(model))),
    };
    match controller {
        Controller::Ide if choices.has_secure_boot() || choices.is("chipset", "q35") => {
            Err("the chipset q35 has no IDE".into())
        }
        Controller::Ide => Ok(("ide", None)),
        Controller::Sata => Ok(("sata", None)),
        Controller::VirtioBlock => Ok(("paravirtual", None)),
        Controller::VirtioScsi => Ok(("scsi-hd", Some("virtio-scsi-pci"))),
        Controller::Pvscsi => bios_only("pvscsi"),
        Controller::Lsi53c895a => bios_only("lsi"),
        Controller::Megasas => bios_only("megasas"),
        Controller::Other(name) => Err(format!("the model {name} is not emulated")),
    }
}

fn choose_controller(choices: &mut Choices, machine: &Machine) {
    let Some(first) = machine.disks.first().filter(|_| !choices.is_given("disk_type")) else { return };
    // On q35, what Proxmox VE calls IDE is the chipset's AHCI controller.
    let is_ahci = first.controller == Controller::Ide && machine.chipset == Some(Chipset::Q35);
    let controller = if is_ahci { &Controller::Sata } else { &first.controller };
    let (disk_type, scsi_model) = emulation(choices, controller).unwrap_or_else(|why| {
        choices.omit(
            "disk controller",
            format!("{why}, so the disks are on SATA; the guest needs its AHCI driver at boot"),
        );
        ("sata", None)
    });
    choices.set_text("disk_type", disk_type);
    if let Some(model) = scsi_model {
        choices.set_text("scsi_controller_type", model);
    }
    for disk in machine.disks.iter().filter(|disk| disk.controller != first.controller) {
        choices.omit(
            format!("controller of {}", disk.label),
            "all disks are on the boot disk's controller, so its device name in the guest may change",
        );
    }
}

fn choose_chipset(choices: &mut Choices, machine: &Machine) {
    match machine.chipset {
        _ if choices.is_given("chipset") => {}
        Some(Chipset::I440fx) if choices.has_secure_boot() => {
            choices.omit("chipset i440FX", "Secure Boot needs q35; -H kvm:secure_boot=false keeps the chipset");
        }
        _ if choices.is("disk_type", "ide") => choices.set_text("chipset", "pc"),
        Some(Chipset::I440fx) => choices.set_text("chipset", "pc"),
        Some(Chipset::Q35) => choices.set_text("chipset", "q35"),
        None => {}
    }
}

fn choose_nic_model(choices: &mut Choices, machine: &Machine) {
    let Some(first) = machine.nics.first() else { return };
    if !machine.is_windows {
        choices.omit(
            "PCI addresses of the NICs",
            "names such as ens192 or enp0s3 change; the guest's network configuration should match by MAC address",
        );
    }
    if choices.is_given("nic_type") {
        return;
    }
    let nic_type = match &first.model {
        NicModel::Virtio => "paravirtual",
        NicModel::E1000 => "e1000",
        NicModel::E1000e => "e1000e",
        NicModel::Vmxnet3 => "vmxnet3",
        NicModel::Rtl8139 => "rtl8139",
        NicModel::Other(name) => {
            choices
                .omit(format!("NIC model {name}"), "it is not emulated, so the guest needs its driver for the e1000");
            "e1000"
        }
    };
    choices.set_text("nic_type", nic_type);
    if machine.nics.iter().any(|nic| nic.model != first.model) {
        choices.omit("different models of NIC", format!("all NICs are of the first one's model, {nic_type}"));
    }
}

/// An instance has one limit for all disks together, and one that applies to each NIC.
fn choose_rate_limits(choices: &mut Choices, machine: &Machine) {
    let bandwidths: Vec<Option<u32>> = machine.disks.iter().map(|disk| disk.bandwidth).collect();
    let iops: Vec<Option<u32>> = machine.disks.iter().map(|disk| disk.iops).collect();
    for (name, limits) in [("disk_bandwidth", bandwidths), ("disk_iops", iops)] {
        if choices.is_given(name) || limits.iter().all(Option::is_none) {
            continue;
        }
        let sum: Option<i64> = limits.iter().map(|limit| limit.map(i64::from)).sum();
        if let Some(sum) = sum {
            choices.set(name, ParamValue::Int(sum));
        }
        if limits.len() > 1 {
            let outcome = if sum.is_some() { "is their sum" } else { "is not set" };
            choices.omit("rate limits of single disks", format!("{name}, which limits all disks together, {outcome}"));
        }
    }
    let first = machine.nics.first().and_then(|nic| nic.bandwidth);
    if machine.nics.iter().any(|nic| nic.bandwidth != first) {
        choices.omit("rate limits of single NICs", "net_bandwidth_in and net_bandwidth_out would limit each NIC alike");
    } else if let Some(bandwidth) = first {
        choices.set("net_bandwidth_in", ParamValue::Int(bandwidth.into()));
        choices.set("net_bandwidth_out", ParamValue::Int(bandwidth.into()));
    }
}
