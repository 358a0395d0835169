//! Parameters of the hypervisor `kvm`. Their names are Ganeti's, which has none for UEFI and no `cpu_max`.

use super::ParamKind::{Bool, Choice, Cpus, Int, Text};
use super::{CDROM, LOCALTIME, ParamDef, VNC_ADDRESS, def};
use crate::level::Level;

/// Parameters of the hypervisor `kvm`: QEMU, with KVM where it really runs guests, else its translator (TCG).
pub const KVM: &[ParamDef] = &[
    def("acpi", Bool, "true", "the guest has ACPI; without it it can't be asked to shut down"),
    def("boot_order", Choice(&["disk", "cdrom", "network"]), "disk", "what is tried first without a kernel_path"),
    def("cdrom2_image_path", Text, "", "image of a second CD, such as one with drivers"),
    CDROM,
    def("cpu_cores", Int, "0", "cores in a socket; 0: what vcpus leaves"),
    def("cpu_mask", Cpus, "all", "CPUs of the node that it may use, such as 0-3,5"),
    def("cpu_max", Int, "0", "virtual CPUs up to which more can be plugged in; 0: none can"),
    def("cpu_sockets", Int, "0", "sockets; 0: what vcpus leaves"),
    def("cpu_threads", Int, "0", "threads in a core; 0: what vcpus leaves"),
    def("cpu_type", Text, "", "CPU model of the guest, chosen at creation; empty: all that the node has"),
    def("disk_aio", Choice(&["threads", "native", "io_uring"]), "threads", "how files and volumes are asked"),
    def(
        "disk_cache",
        Choice(&["default", "none", "writeback"]),
        "default",
        "writeback: disks that only one node has go through its page cache",
    ),
    def("disk_type", Choice(&["paravirtual", "ide", "scsi-hd"]), "paravirtual", "disks that the guest sees"),
    def("initrd_path", Text, "", "initial RAM disk for kernel_path"),
    def("kernel_args", Text, "ro", "arguments for kernel_path"),
    def("kernel_path", Text, "", "kernel to boot, a file on the node; empty: boot from the disk"),
    def("keymap", Text, "", "layout of the keyboard behind VNC: de, pt, en-us"),
    def("kvm_extra", Text, "", "further arguments for QEMU, with blanks between them"),
    def(
        "machine_version",
        Text,
        "",
        "QEMU machine type, chosen at creation; empty: the newest versioned 'pc' of the node's QEMU",
    ),
    def("migration_bandwidth", Int, "0", "MiB a second that a migration may take; 0: no limit"),
    def(
        "migration_caps",
        Choice(&["", "auto-converge"]),
        "",
        "auto-converge: throttle the guest whatever migration_throttle says",
    ),
    def("migration_downtime", Int, "20", "milliseconds that a migration may stop it, at first"),
    ParamDef {
        since: Level::THIRD,
        ..def("migration_max_downtime", Int, "2000", "milliseconds to which migration_downtime may grow")
    },
    ParamDef {
        since: Level::THIRD,
        ..def("migration_throttle", Bool, "true", "slow the guest's CPUs down if a migration does not converge")
    },
    def("nic_type", Choice(&["paravirtual", "e1000", "rtl8139"]), "paravirtual", "network cards that the guest sees"),
    def("reboot_behavior", Choice(&["reboot", "exit"]), "reboot", "what happens when the guest reboots itself"),
    def("root_path", Text, "/dev/vda1", "root device given to kernel_path"),
    def("security_domain", Text, "", "name of the user for security_model=user"),
    def(
        "security_model",
        Choice(&["none", "user", "pool"]),
        "none",
        "whom QEMU runs as, in its sandbox and never as root; none: the one user for all guests; pool: a free one of --uid-pool",
    ),
    def("serial_console", Bool, "true", "the guest has a serial console; gnt-instance console needs it"),
    def("uefi_firmware_path", Text, "", "firmware in the place of a BIOS: /usr/share/ovmf/OVMF.fd"),
    def("usb_mouse", Choice(&["", "mouse", "tablet"]), "", "pointing device on USB; empty: a tablet with VNC"),
    LOCALTIME,
    def("vga", Choice(&["", "none", "std", "cirrus", "vmware"]), "", "graphics card; empty: std with VNC"),
    def("virtio_net_queues", Int, "1", "pairs of queues of each paravirtual network card, 32 at the most"),
    VNC_ADDRESS,
    def("vnc_password_file", Text, "", "file on the node with the password for VNC; eight characters count"),
    def("vnc_tls", Bool, "false", "VNC is encrypted"),
    def("vnc_x509_path", Text, "", "folder on the node with ca-cert.pem, server-cert.pem and server-key.pem"),
    def("vnc_x509_verify", Bool, "false", "viewers need a certificate of that authority"),
];
