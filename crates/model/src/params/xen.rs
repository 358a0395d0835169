//! Parameters of the hypervisors for Xen. Their names are Ganeti's, but for those that Ganeti doesn't have: `domain_type`,
//! `ft*`, `hap`, `serial_console` and `tsc_mode`.

use super::ParamKind::{Bool, Choice, Int, Text};
use super::{ParamDef, def};

const REBOOT: ParamDef =
    def("reboot_behavior", Choice(&["reboot", "exit"]), "reboot", "what happens when the guest reboots itself");
const CPU_CAP: ParamDef =
    def("cpu_cap", Int, "0", "most CPU time that it gets, in percent of one CPU (200 is two); 0: no limit");
const CPU_MASK: ParamDef = def("cpu_mask", Text, "all", "CPUs of the node that it may use, such as 0-3,5");
const CPU_WEIGHT: ParamDef =
    def("cpu_weight", Int, "256", "its share of CPU time when there is not enough, 1 to 65535");
const CPUID: ParamDef = def("cpuid", Text, "", "what it is told of the CPU, as in xl.cfg: host,avx2=0");
const VIF_SCRIPT: ParamDef = def("vif_script", Text, "", "script that connects an interface; empty: vif-bridge");
const FT: ParamDef =
    def("ft", Bool, "false", "fault tolerance (Remus): when its node dies it goes on from its last checkpoint");
const FT_INTERVAL: ParamDef =
    def("ft_interval", Int, "200", "milliseconds that it runs between two checkpoints, up to 10000");
const FT_WRITTEN: ParamDef = def(
    "ft_written",
    Choice(&["boot", "resume"]),
    "boot",
    "what a takeover does if it wrote to a disk after its last checkpoint; 'resume' can damage its file systems",
);
const HAP: ParamDef =
    def("hap", Bool, "true", "the hardware translates the guest's page tables; means nothing to a 'pv' domain");
const TSC_MODE: ParamDef = def(
    "tsc_mode",
    Choice(&["default", "always_emulate", "native"]),
    "default",
    "how it reads the CPU's time stamp counter; only 'default' is right when nodes have different CPUs",
);

/// Parameters of the hypervisor `xen-pvm`: guests that know that they run on Xen.
///
/// It must have no `serial_console`: debootstrap's definition would put the login on `ttyS0` instead of `hvc0`.
pub const XEN_PVM: &[ParamDef] = &[
    def("blockdev_prefix", Choice(&["xvd", "sd", "hd"]), "xvd", "beginning of the disks' names in the guest"),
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
        "'pvh' has the hardware's help and needs a kernel of Linux 4.11 or later; else it is the same to the guest",
    ),
    FT,
    FT_INTERVAL,
    FT_WRITTEN,
    HAP,
    def("initrd_path", Text, "", "initial RAM disk for kernel_path"),
    def("kernel_args", Text, "ro", "arguments for kernel_path"),
    def("kernel_path", Text, "", "kernel to boot, a file on the node; empty: the bootloader finds one"),
    REBOOT,
    def("root_path", Text, "/dev/xvda1", "root device given to kernel_path"),
    TSC_MODE,
    def("use_bootloader", Bool, "false", "the bootloader finds the kernel, whatever kernel_path is"),
    VIF_SCRIPT,
];

/// Parameters of the hypervisor `xen-hvm`: guests with a whole PC around them.
pub const XEN_HVM: &[ParamDef] = &[
    def(
        "acpi",
        Bool,
        "true",
        "the guest has ACPI; without it and without drivers for Xen it can't be asked to shut down",
    ),
    def("blockdev_prefix", Choice(&["hd", "sd", "xvd"]), "hd", "beginning of the disks' names in the guest"),
    def(
        "boot_order",
        Choice(&["cd", "dc", "c", "d", "n", "cn", "nc"]),
        "cd",
        "where it boots from: c is the disk, n the network, d the CD",
    ),
    super::CDROM,
    CPU_CAP,
    CPU_MASK,
    CPU_WEIGHT,
    CPUID,
    FT,
    FT_INTERVAL,
    FT_WRITTEN,
    HAP,
    def(
        "nic_type",
        Choice(&["rtl8139", "e1000", "paravirtual"]),
        "rtl8139",
        "network card that it sees until it has a driver for Xen",
    ),
    def("pae", Bool, "true", "a 32-bit guest can have more than 4 GiB"),
    REBOOT,
    def("serial_console", Bool, "true", "the guest has a serial console; gnt-instance console needs it"),
    TSC_MODE,
    super::LOCALTIME,
    VIF_SCRIPT,
    def("viridian", Bool, "false", "it sees what makes Windows faster"),
    super::VNC_ADDRESS,
];
