//! The hypervisor-independent specification of a virtual machine.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use crate::error::{Error, Result};

/// Maximum number of disks per machine, as in Ganeti.
pub const MAX_DISKS: usize = 16;
/// Maximum number of NICs per machine, as in Ganeti.
pub const MAX_NICS: usize = 8;

/// A machine to be started.
#[derive(Debug, Clone)]
pub struct MachineSpec {
    /// The instance's name.
    pub instance: String,
    /// The run ID, unique across all runs of all instances. It consists of letters, digits, `-`, `_` and `.`.
    pub run: String,
    /// The UUID that the firmware shows to the guest.
    pub uuid: Option<String>,
    /// Memory in MiB.
    pub memory_mib: u64,
    /// Virtual CPUs.
    pub vcpus: u32,
    /// How the guest boots.
    pub boot: Boot,
    /// Disks, in the order of their slots.
    pub disks: Vec<DiskSpec>,
    /// Network interfaces.
    pub nics: Vec<NicSpec>,
    /// The CPU model; `None` is the best that the accelerator offers.
    pub cpu_type: Option<String>,
    /// The versioned machine type; `None` is the newest `pc` of the installed QEMU. See [`Running`](crate::Running).
    pub machine: Option<String>,
    /// ACPI tables and power button. Without them the guest cannot be asked to shut down.
    pub acpi: bool,
    /// Whether it has a serial console.
    pub serial: bool,
    /// Whether to use the driver's log directory. QEMU only.
    pub keeps_logs: bool,
    /// What a reboot of the guest does.
    pub reboot: RebootBehavior,
    /// CD-ROM images, readable by QEMU's user, with the IDs `cdrom0` and so on. `None` is an empty drive.
    pub cdroms: Vec<Option<PathBuf>>,
    /// Those of [`Self::cdroms`] that only root can read. QEMU gets them as descriptors.
    pub private_cdroms: Vec<PathBuf>,
    /// The cloud-init seed.
    pub seed: Option<Seed>,
    /// Opened USB devices of the node. QEMU only; it inherits duplicates.
    pub usb_devices: Vec<Arc<OwnedFd>>,
    /// The VNC console.
    pub vnc: Option<Vnc>,
    /// Whether the guest's clock uses the node's local time instead of UTC.
    pub localtime: bool,
    /// QEMU-specific options.
    pub qemu: QemuOptions,
    /// Extra arguments passed verbatim to QEMU (Ganeti's `kvm_extra`).
    pub extra_args: Vec<String>,
    /// Xen-specific options.
    pub xen: XenOptions,
}

/// The image of a read-only medium for cloud-init. It may contain passwords, so it stays in memory and is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Seed(pub Arc<[u8]>);

impl std::fmt::Debug for Seed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Seed({} bytes)", self.0.len())
    }
}

/// The settings of a guest's VNC server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vnc {
    /// The listening address; the port is 5900 or above.
    pub address: std::net::SocketAddr,
    /// The password for viewers. QEMU only.
    pub password: Option<String>,
    /// The encryption. QEMU only.
    pub tls: Option<VncTls>,
}

impl Vnc {
    /// Returns the address as `host:display`.
    pub(crate) fn display(&self) -> String {
        std::net::SocketAddr::new(self.address.ip(), self.address.port().saturating_sub(5900)).to_string()
    }
}

/// How VNC is encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VncTls {
    /// Without certificates: protects against eavesdropping, but not against a man in the middle.
    Anonymous,
    /// With certificates.
    X509 {
        /// The certificate directory, readable by QEMU's user.
        dir: PathBuf,
        /// Whether viewers must present a client certificate.
        verify: bool,
    },
}

/// QEMU-specific options. Values are those of its command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QemuOptions {
    /// Sockets, cores per socket and threads per core; 0 lets QEMU choose.
    pub topology: [u64; 3],
    /// The chipset, which [`MachineSpec::machine`] must match.
    pub chipset: Chipset,
    /// Whether virtio disks are served by a thread of their own instead of QEMU's main loop, from QEMU 9.0.
    pub io_thread: bool,
    /// Whether the guest has a virtio random number generator.
    pub rng: bool,
    /// Whether the guest has a device by which it reports a kernel panic.
    pub pvpanic: bool,
    /// Whether the guest has a watchdog.
    pub watchdog: bool,
    /// The VM generation ID, a UUID.
    pub generation_id: Option<String>,
    /// Whether virtio NICs withhold UDP segmentation offload, which QEMU otherwise offers if the node's kernel has it.
    pub no_uso: bool,
    /// Whether the kernel serves virtio NICs, on a node that has KVM and vhost-net. The guest sees no difference.
    pub vhost_net: bool,
    /// Whether a session of fault tolerance may divert the guest's frames. vhost-net is then not used.
    pub fault_tolerant: bool,
    /// Whether the guest is offered the Hyper-V enlightenments, on a node that has KVM.
    pub hyperv: bool,
    /// Whether the guest lacks the High Precision Event Timer.
    pub no_hpet: bool,
    /// Whether the real-time clock delivers missed interrupts later.
    pub rtc_driftfix: bool,
    /// The limits on the guest's disk I/O.
    pub disk_limits: DiskLimits,
    /// The disk controller that the guest sees.
    pub disk_bus: DiskBus,
    /// A directory with a qcow2 file for each disk, named by its ID. It takes the writes; the NBD source is only read.
    pub overlays: Option<PathBuf>,
    /// Firmware to use instead of the default BIOS.
    pub firmware: Option<PathBuf>,
    /// UEFI with persistent variables, and the TPM.
    pub firmware_state: crate::FirmwareState,
    /// The graphics adapter, e.g. `std`.
    pub vga: Option<String>,
    /// The USB pointing device: `tablet` or `mouse`.
    pub pointer: Option<String>,
    /// The viewer's keyboard layout, e.g. `de`.
    pub keymap: Option<String>,
    /// Maximum number of vCPUs after hot-plugging; 0 disables CPU hot-plug.
    pub max_vcpus: u64,
    /// The vCPUs hot-plugged on the source of a migration, in addition to [`MachineSpec::vcpus`].
    pub added_vcpus: u32,
    /// The host CPUs that it may use; empty means all.
    pub cpus: Vec<usize>,
    /// Whether it has the channel to a guest agent.
    pub guest_agent: bool,
    /// Whether QEMU outlives the guest's power-off until a daemon has seen it, so that it is not taken for a crash.
    pub awaits_daemon_at_power_off: bool,
    /// The user that QEMU runs as. The group is always the driver's.
    pub user: QemuUser,
}

/// The user that QEMU runs as (Ganeti's `security_model`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum QemuUser {
    /// The driver's configured user, shared with other guests.
    #[default]
    Shared,
    /// The user with this UID.
    Own(u32),
    /// The first UID in these inclusive ranges that no process uses.
    Pool(Vec<(u32, u32)>),
    /// A UID that no process uses, from the driver's own range.
    Auto,
}

/// The disk controller that a guest sees (Ganeti's `disk_type`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskBus {
    /// virtio-blk: `paravirtual`.
    #[default]
    Virtio,
    /// IDE, for guests without virtio drivers. It has four slots, including CD-ROM drives.
    Ide,
    /// One AHCI controller, with six ports.
    Sata,
    /// One SCSI controller for all disks.
    Scsi(ScsiController),
}

/// The model of a SCSI controller (Ganeti's `scsi_controller_type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScsiController {
    /// virtio-scsi.
    Virtio,
    /// LSI 53C895A, with seven targets.
    Lsi,
    /// LSI MegaRAID SAS 1078.
    Megasas,
    /// VMware's paravirtual controller.
    Pvscsi,
    /// LSI SAS 1068, which VMware calls LSI Logic SAS, with eight targets.
    Mptsas,
}

/// Limits on the reads and writes of all disks of a guest together; 0 means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskLimits {
    /// Bytes per second.
    pub bytes: u64,
    /// Operations per second.
    pub operations: u64,
}

/// The chipset of a QEMU guest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Chipset {
    /// i440FX and PIIX3.
    #[default]
    Pc,
    /// Q35 and ICH9.
    Q35,
}

/// Xen-specific options. Names are those of `xl.cfg`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct XenOptions {
    /// Whether a paravirtualised guest runs in PVH mode.
    pub pvh: bool,
    /// The bootloader and its arguments, for a paravirtualised guest whose kernel is not on the node.
    pub bootloader: (String, String),
    /// The prefix of disk names in the guest, e.g. `xvd`.
    pub disk_prefix: String,
    /// The host CPUs that it may use, e.g. `all` or `0-3,5`.
    pub cpus: String,
    /// Its scheduler weight under contention; the default is 256.
    pub cpu_weight: u32,
    /// Its CPU limit in percent of one CPU; 0 means unlimited.
    pub cpu_cap: u32,
    /// Hardware-assisted paging.
    pub hap: bool,
    /// How the guest reads the time stamp counter: `default`, `native`, `always_emulate`.
    pub tsc_mode: String,
    /// Whether an HVM guest has PAE.
    pub pae: bool,
    /// Whether an HVM guest gets the Hyper-V enlightenments, which speed up Windows.
    pub viridian: bool,
    /// The sector size of the disks that are NBD exports.
    pub nbd_sector_bytes: u64,
    /// CPUID overrides, e.g. `host,avx2=0`.
    pub cpuid: Option<String>,
    /// The script that connects its NICs.
    pub vif_script: String,
}

impl Default for XenOptions {
    fn default() -> Self {
        XenOptions {
            pvh: false,
            bootloader: ("pygrub".into(), String::new()),
            disk_prefix: "xvd".into(),
            cpus: "all".into(),
            cpu_weight: 256,
            cpu_cap: 0,
            hap: true,
            tsc_mode: "default".into(),
            pae: true,
            viridian: false,
            nbd_sector_bytes: 4096,
            cpuid: None,
            vif_script: "vif-bridge".into(),
        }
    }
}

/// How the guest boots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Boot {
    /// Direct boot of a kernel on the node's file system, readable by QEMU's user.
    Kernel {
        /// The kernel image.
        kernel: PathBuf,
        /// The initial RAM disk.
        initrd: Option<PathBuf>,
        /// The kernel's command line.
        args: String,
    },
    /// Boot through the firmware, from disks, CD-ROMs or NICs.
    Disk {
        /// Device ids, first choice first.
        order: Vec<String>,
    },
}

/// A disk in raw format.
#[derive(Debug, Clone)]
pub struct DiskSpec {
    /// Its ID in the machine and in events: a letter, then letters, digits, `-`, `_` and `.`.
    pub id: String,
    /// Its slot under QEMU, below [`MAX_DISKS`]. It is stable while other disks are added and removed.
    pub slot: u8,
    /// Its storage.
    pub source: DiskSource,
    /// The guest can't write to it.
    pub read_only: bool,
    /// What the guest knows it by. QEMU only.
    pub labels: DiskLabels,
}

/// The identifiers that a disk reports, as far as its bus has them. The texts have no commas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskLabels {
    /// Its serial number.
    pub serial: Option<String>,
    /// Its SCSI device ID.
    pub device_id: Option<String>,
    /// Its World Wide Name.
    pub wwn: Option<u64>,
}

/// The storage behind a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskSource {
    /// A file or block device. The daemon opens it, so QEMU needs no permission on it. Xen ignores `direct` and `aio`.
    File {
        path: PathBuf,
        /// Bypass the node's page cache (`O_DIRECT`). Off only where the file system does not support it.
        direct: bool,
        /// How requests are submitted.
        aio: Aio,
    },
    /// An NBD server on a Unix socket that QEMU's user may connect to.
    Nbd {
        /// The server's socket.
        socket: PathBuf,
        /// The export's name.
        export: String,
        /// Seconds to wait for a lost server before requests fail. Guest I/O blocks in the meantime.
        reconnect_delay_s: u32,
    },
    /// An image in Ceph, which only QEMU can open.
    Rbd(crate::RbdImage),
}

/// How requests to a file are submitted (Ganeti's `disk_aio`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Aio {
    /// A pool of threads.
    #[default]
    Threads,
    /// Linux AIO; needs `direct`.
    Native,
    IoUring,
}

/// A network interface.
#[derive(Debug, Clone)]
pub struct NicSpec {
    /// Its ID in the machine, with the same syntax as a disk's.
    pub id: String,
    /// Its slot, below [`MAX_NICS`]. It is stable while other NICs are added and removed.
    pub slot: u8,
    /// Its MAC address, e.g. `aa:00:00:fa:3a:3f`.
    pub mac: String,
    /// The host side.
    pub port: NicPort,
    /// The model that the guest sees.
    pub model: NicModel,
    /// The MTU that a virtio NIC tells the guest. QEMU only.
    pub mtu: Option<u16>,
}

/// The host side of a NIC.
#[derive(Debug, Clone)]
pub enum NicPort {
    /// For QEMU: a tap device's descriptors, one per queue. QEMU inherits duplicates. Drop all others after the start,
    /// so that a non-persistent tap disappears with QEMU.
    Tap(Arc<[OwnedFd]>),
    /// For Xen, which creates the host interface itself.
    Bridge {
        /// The bridge that it is added to.
        bridge: String,
        /// The host interface's name.
        interface: String,
    },
}

/// The NIC model that a guest sees (Ganeti's `nic_type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NicModel {
    /// virtio: `paravirtual`.
    #[default]
    Virtio,
    /// Intel 82540EM.
    E1000,
    /// Intel 82574L.
    E1000e,
    /// Realtek 8139.
    Rtl8139,
    /// VMware's paravirtual NIC.
    Vmxnet3,
}

/// A device to hot-plug.
#[derive(Debug, Clone, Copy)]
pub enum Plug<'a> {
    /// A network interface.
    Nic {
        nic: &'a NicSpec,
        /// Whether the firmware may boot from it.
        boots: bool,
        /// The options that the machine was started with.
        options: &'a QemuOptions,
    },
    /// A disk, with the options that the machine was started with.
    Disk(&'a DiskSpec, &'a QemuOptions),
    /// A disk that the guest can do without: its I/O errors reach the guest instead of pausing it. Its ID is also its
    /// serial number.
    AuxiliaryDisk(&'a DiskSpec, &'a QemuOptions),
    /// The vCPU with this index, unless it is present.
    Cpu(u32),
    /// A new medium, or none, for the CD-ROM drive with this index.
    Cdrom(usize, Option<&'a std::path::Path>),
    /// The same for an image that only root can read.
    PrivateCdrom(usize, &'a std::path::Path),
}

/// What a reboot of the guest does (Ganeti's `reboot_behavior`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RebootBehavior {
    /// The machine is reset and boots again.
    #[default]
    Reboot,
    /// The run ends.
    Exit,
}

/// Rejects a balloon target above the memory that the guest was started with.
pub(crate) fn check_balloon(instance: &str, mib: u64, max_mib: u64) -> Result<()> {
    if mib <= max_mib {
        return Ok(());
    }
    let problem = format!("it was started with {max_mib} MiB, and can have {mib} MiB only after its next start");
    Err(Error::BadSpec { instance: instance.to_owned(), problem })
}

impl MachineSpec {
    /// Returns a machine with ACPI and a serial console, but no disks or NICs.
    pub fn new(
        instance: impl Into<String>,
        run: impl Into<String>,
        memory_mib: u64,
        vcpus: u32,
        boot: Boot,
    ) -> MachineSpec {
        MachineSpec {
            instance: instance.into(),
            run: run.into(),
            uuid: None,
            memory_mib,
            vcpus,
            boot,
            disks: Vec::new(),
            nics: Vec::new(),
            cpu_type: None,
            machine: None,
            acpi: true,
            serial: true,
            keeps_logs: true,
            reboot: RebootBehavior::default(),
            cdroms: Vec::new(),
            private_cdroms: Vec::new(),
            seed: None,
            usb_devices: Vec::new(),
            vnc: None,
            localtime: false,
            qemu: QemuOptions::default(),
            extra_args: Vec::new(),
            xen: XenOptions::default(),
        }
    }

    /// Returns the IDs of [`Self::cdroms`].
    pub fn cdrom_ids(&self) -> Vec<String> {
        (0..self.cdroms.len()).map(|index| format!("cdrom{index}")).collect()
    }

    /// Rejects a specification that no hypervisor could run, or with values that are unsafe in a path or an option.
    pub(crate) fn check(&self) -> Result<()> {
        self.problem().map_or(Ok(()), |problem| Err(Error::BadSpec { instance: self.instance.clone(), problem }))
    }

    /// Like [`Self::check`], with the extra requirements on a migration's destination.
    pub(crate) fn check_incoming(&self) -> Result<()> {
        if self.machine.is_none() {
            let problem = "the destination of a migration needs the source's machine type".into();
            return Err(Error::BadSpec { instance: self.instance.clone(), problem });
        }
        self.check()
    }

    fn problem(&self) -> Option<String> {
        if !is_name(&self.instance) {
            return Some(format!("{:?} is not a name", self.instance));
        }
        if !is_name(&self.run) {
            return Some(format!("{:?} is not a run id", self.run));
        }
        if self.memory_mib == 0 {
            return Some("it has no memory".into());
        }
        if self.vcpus == 0 {
            return Some("it has no CPU".into());
        }
        if self.disks.len() > MAX_DISKS {
            return Some(format!("it has more than {MAX_DISKS} disks"));
        }
        if self.nics.len() > MAX_NICS {
            return Some(format!("it has more than {MAX_NICS} network interfaces"));
        }
        let disks = self.disks.iter().map(|disk| &disk.id);
        let nics = self.nics.iter().map(|nic| &nic.id);
        let cdroms = self.cdrom_ids();
        let mut ids = BTreeSet::new();
        for id in disks.chain(nics).chain(&cdroms) {
            if !is_name(id) || !id.starts_with(|c: char| c.is_ascii_alphabetic()) {
                return Some(format!("{id:?} is not a device id"));
            }
            if !ids.insert(id) {
                return Some(format!("two devices have the id {id}"));
            }
        }
        if let Some(nic) = self.nics.iter().find(|nic| !is_mac(&nic.mac)) {
            return Some(format!("{:?} is not a MAC address", nic.mac));
        }
        for word in [&self.uuid, &self.cpu_type, &self.machine].into_iter().flatten() {
            // Commas are allowed, because they separate a CPU model from its features.
            let known = |c: char| c.is_ascii_alphanumeric() || "-_.,+=".contains(c);
            if word.is_empty() || !word.chars().all(known) {
                return Some(format!("{word:?} is not a UUID, CPU or machine type"));
            }
        }
        if let Boot::Disk { order } = &self.boot
            && let Some(id) = order.iter().find(|id| !ids.contains(id))
        {
            return Some(format!("it is to boot from {id}, which it doesn't have"));
        }
        None
    }
}

/// Whether `name` is safe as a directory name and as an option value.
pub(crate) fn is_name(name: &str) -> bool {
    let known = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !name.is_empty() && name.len() <= 255 && !name.starts_with(['.', '-']) && name.chars().all(known)
}

fn is_mac(mac: &str) -> bool {
    let octets: Vec<&str> = mac.split(':').collect();
    octets.len() == 6 && octets.iter().all(|octet| octet.len() == 2 && octet.chars().all(|c| c.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_leave_their_directory_or_option_are_refused() {
        for bad in ["", ".", "..", "a/b", "../a", "a,b", "a b", "-x", "a\n"] {
            assert!(!is_name(bad), "{bad:?}");
        }
        for good in ["vm1", "vm1.example.com", "3f2a-9c_1"] {
            assert!(is_name(good), "{good:?}");
        }
    }

    #[test]
    fn a_machine_must_make_sense() {
        let good = MachineSpec::new("vm1", "r1", 128, 1, Boot::Disk { order: vec![] });
        assert!(good.check().is_ok());
        let boots_from_nothing = Boot::Disk { order: vec!["disk0".into()] };
        for (bad, says) in [
            (MachineSpec { memory_mib: 0, ..good.clone() }, "no memory"),
            (MachineSpec { vcpus: 0, ..good.clone() }, "no CPU"),
            (MachineSpec { run: "a/b".into(), ..good.clone() }, "not a run id"),
            (MachineSpec { boot: boots_from_nothing, ..good.clone() }, "to boot from disk0"),
            (MachineSpec { machine: Some("pc,x=\"".into()), ..good.clone() }, "machine type"),
        ] {
            let message = bad.check().unwrap_err().to_string();
            assert!(message.contains(says) && message.contains("vm1"), "{message}");
        }
    }
}
