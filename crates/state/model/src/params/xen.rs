//! Parameters of the Xen hypervisors. The names are Ganeti's, except `domain_type`, `ft*`, `hap`, `serial_console` and
//! `tsc_mode`, which it lacks.

use super::ParamKind::{Bool, Choice, Int, Text};
use super::{ParamDef, def};
use crate::Level;
use crate::ft::REWIND;

const REBOOT: ParamDef =
    def("reboot_behavior", Choice(&["reboot", "exit"]), "reboot", "what happens when the guest reboots itself");
const CPU_CAP: ParamDef = def("cpu_cap", Int, "0", "CPU time limit, in percent of one CPU (200 is two); 0: no limit");
const CPU_MASK: ParamDef = def("cpu_mask", Text, "all", "CPUs of the node on which the guest may run, such as 0-3,5");
const CPU_WEIGHT: ParamDef = def("cpu_weight", Int, "256", "relative share of CPU time under contention, 1 to 65535");
const CPUID: ParamDef = def("cpuid", Text, "", "CPUID overrides, as in xl.cfg: host,avx2=0");
const VIF_SCRIPT: ParamDef = def("vif_script", Text, "", "script that connects an interface; empty: vif-bridge");
const MIRROR_SECTOR_SIZE: ParamDef = def(
    "mirror_sector_size",
    Choice(&["4096", "512"]),
    "4096",
    "sector size of disks on the built-in mirror; partitions and file systems made with one may not work with the other",
);
const HAP: ParamDef = def("hap", Bool, "true", "hardware-assisted paging; ignored for 'pv' domains");
const TSC_MODE: ParamDef = def(
    "tsc_mode",
    Choice(&["default", "always_emulate", "native"]),
    "default",
    "how the guest reads the time stamp counter; use 'default' if the nodes have different CPUs",
);

/// Parameters of the hypervisor `xen-pvm`: paravirtualized guests.
///
/// There must be no `serial_console` here: the debootstrap OS definition would then put the login on `ttyS0` instead of
/// `hvc0`.
pub const XEN_PVM: &[ParamDef] = &[
    def("blockdev_prefix", Choice(&["xvd", "sd", "hd"]), "xvd", "prefix of the disk names in the guest"),
    def("bootloader_args", Text, "", "arguments for bootloader_path"),
    def("bootloader_path", Text, "pygrub", "program that finds the kernel on the guest's disk"),
    CPU_CAP,
    CPU_MASK,
    CPU_WEIGHT,
    CPUID,
    def(
        "domain_type",
        Choice(&["pv", "pvh"]),
        "pv",
        "'pvh' uses hardware virtualization and needs Linux 4.11 or later; otherwise the guest sees no difference",
    ),
    def("ft", Bool, "false", "fault tolerance (experimental): if its node fails, the guest continues without a boot"),
    def("ft_interval", Int, "200", "milliseconds between checkpoints, up to 10000; a reply waits for the next one"),
    ParamDef {
        later_default: Some((REWIND, Level::XEN_REWINDS)),
        ..def(
            "ft_written",
            Choice(&["boot", "resume", REWIND]),
            "boot",
            "obsolete: a takeover always rewinds the disks to the checkpoint; 'boot' and 'resume' are refused",
        )
    },
    HAP,
    def("initrd_path", Text, "", "initial RAM disk for kernel_path"),
    def("kernel_args", Text, "ro", "arguments for kernel_path"),
    def("kernel_path", Text, "", "kernel to boot, a file on the node; empty: the bootloader finds one"),
    MIRROR_SECTOR_SIZE,
    super::NETWORK_WATCH,
    REBOOT,
    def("root_path", Text, "/dev/xvda1", "root device given to kernel_path"),
    TSC_MODE,
    def("use_bootloader", Bool, "false", "boot with the bootloader even if kernel_path is set"),
    VIF_SCRIPT,
];

/// Parameters of the hypervisor `xen-hvm`: fully virtualized guests.
pub const XEN_HVM: &[ParamDef] = &[
    def("acpi", Bool, "true", "enable ACPI; without it or Xen drivers the guest cannot be asked to shut down"),
    def("blockdev_prefix", Choice(&["hd", "sd", "xvd"]), "hd", "prefix of the disk names in the guest"),
    def(
        "boot_order",
        Choice(&["cd", "dc", "c", "d", "n", "cn", "nc"]),
        "cd",
        "boot order: c is the disk, n the network, d the CD",
    ),
    super::CDROM,
    CPU_CAP,
    CPU_MASK,
    CPU_WEIGHT,
    CPUID,
    // Stored states and Raft logs have these three.
    def("ft", Bool, "false", "obsolete: only kvm and xen-pvm guests have fault tolerance"),
    def("ft_interval", Int, "200", "obsolete, like ft"),
    def("ft_written", Choice(&["boot", "resume"]), "boot", "obsolete, like ft"),
    HAP,
    MIRROR_SECTOR_SIZE,
    super::NETWORK_WATCH,
    def(
        "nic_type",
        Choice(&["rtl8139", "e1000", "paravirtual"]),
        "rtl8139",
        "NIC model that is emulated until the guest loads a Xen driver",
    ),
    def("pae", Bool, "true", "enable PAE, so that a 32-bit guest can use more than 4 GiB"),
    REBOOT,
    def("serial_console", Bool, "true", "the guest has a serial console; cardume instance console needs it"),
    TSC_MODE,
    super::LOCALTIME,
    VIF_SCRIPT,
    def("viridian", Bool, "false", "enable Hyper-V enlightenments, which speed up Windows"),
    super::VNC_ADDRESS,
];
