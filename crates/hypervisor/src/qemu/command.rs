//! Builds QEMU's command line.
//!
//! Devices have fixed PCI addresses, so that a guest's disks and NICs keep their names when another is added or
//! removed, and so that both ends of a migration agree.

use std::fmt::Display;
use std::os::fd::RawFd;
use std::path::Path;

use serde_json::{Value, json};

use crate::accel::AcceleratorKind;
use crate::machine::{
    Aio, Boot, DiskBus, DiskSource, DiskSpec, MachineSpec, NicModel, NicSpec, RebootBehavior, VncTls,
};

/// The first of the [`MAX_NICS`](crate::MAX_NICS) PCI slots for NICs.
const FIRST_NIC: usize = 0x03;
/// The PCI slot of the balloon.
const BALLOON: usize = 0x0b;
/// The first of the [`MAX_DISKS`](crate::MAX_DISKS) PCI slots for disks.
const FIRST_DISK: usize = 0x0c;
/// The PCI slot of the SCSI controller.
const SCSI: usize = FIRST_DISK + crate::MAX_DISKS;
/// The IDE position of the first CD-ROM drive, unless a disk occupies it.
const FIRST_CDROM: usize = 2;
/// The fdset of the console's log. A disk's fdset is its PCI slot.
const CONSOLE_SET: usize = 1;

/// What the command line needs besides the machine specification. Descriptors keep their numbers from the daemon.
#[derive(Debug, Clone)]
pub(super) struct LaunchContext {
    pub accelerator: AcceleratorKind,
    /// The versioned machine type.
    pub machine: String,
    /// Listening sockets for QMP.
    pub qmp: RawFd,
    pub qmp2: RawFd,
    /// The console's listening socket and log, if the machine has a console.
    pub serial: Option<(RawFd, RawFd)>,
    /// The storage of each disk, in the order of the machine's disks.
    pub disks: Vec<Backing>,
    /// The tap queues of each NIC, in the order of the machine's NICs.
    pub taps: Vec<Vec<RawFd>>,
    /// A file with the VNC password.
    pub password: Option<RawFd>,
}

/// How the guest starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartMode {
    /// From its firmware or kernel.
    Boot,
    /// From an incoming migration.
    Incoming,
}

/// The storage behind a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backing {
    /// An opened file.
    File(RawFd),
    /// An opened block device.
    Device(RawFd),
    /// An NBD server, which QEMU connects to itself.
    Server,
}

/// Returns the arguments that create the machine, paused.
pub(super) fn arguments(spec: &MachineSpec, start_mode: StartMode, context: &LaunchContext) -> Vec<String> {
    let mut line = Line(Vec::new());
    line.flag("-S");
    if start_mode == StartMode::Incoming {
        line.option("-incoming", "defer");
    }
    line.flag("-nodefaults");
    line.flag("-no-user-config");
    line.option("-display", "none");
    line.option("-msg", "timestamp=on");
    line.option("-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny");
    line.option("-name", format!("guest={},debug-threads=on", spec.instance));
    if let Some(uuid) = &spec.uuid {
        line.option("-uuid", uuid);
    }
    add_cpus_and_memory(&mut line, spec, context);
    line.option("-rtc", if spec.localtime { "base=localtime" } else { "base=utc" });
    line.option("-boot", "menu=off,strict=on");
    if spec.reboot == RebootBehavior::Exit {
        line.option("-action", "reboot=shutdown");
    }
    monitors(&mut line, context);
    add_display(&mut line, spec, context);
    if let Some(firmware) = &spec.qemu.firmware {
        line.option("-bios", firmware.to_string_lossy());
    }
    boot(&mut line, &spec.boot);
    if spec.qemu.disk_bus == DiskBus::Scsi {
        line.option("-device", format!("virtio-scsi-pci,id=scsi,addr={SCSI:#04x}"));
    }
    for (disk, backing) in spec.disks.iter().zip(&context.disks) {
        add_disk(&mut line, disk, *backing, spec.qemu.disk_bus, boot_index(&spec.boot, &disk.id));
    }
    add_cdroms(&mut line, spec);
    for (nic, tap) in spec.nics.iter().zip(&context.taps) {
        add_nic(&mut line, nic, tap, boot_index(&spec.boot, &nic.id));
    }
    line.0.extend(spec.extra_args.iter().cloned());
    line.0
}

struct Line(Vec<String>);

impl Line {
    fn flag(&mut self, name: &str) {
        self.0.push(name.to_owned());
    }

    fn option(&mut self, name: &str, value: impl Into<String>) {
        self.0.push(name.to_owned());
        self.0.push(value.into());
    }
}

fn add_cpus_and_memory(line: &mut Line, spec: &MachineSpec, context: &LaunchContext) {
    // A crash of QEMU must not write the guest's memory to the node's disk.
    let acpi = if spec.acpi { "" } else { ",acpi=off" };
    let usb = if spec.qemu.pointer.is_some() { "on" } else { "off" };
    line.option("-machine", format!("{},usb={usb},dump-guest-core=off{acpi}", context.machine));
    let (accel, best_cpu) = match context.accelerator {
        AcceleratorKind::Kvm => ("kvm", "host"),
        AcceleratorKind::Tcg | AcceleratorKind::Xen => ("tcg,thread=multi", "max"),
    };
    line.option("-accel", accel);
    let cpu = spec.cpu_type.as_deref().unwrap_or(best_cpu);
    line.option("-cpu", cpu);
    let (max_vcpus, [sockets, mut cores, mut threads]) = (spec.qemu.max_vcpus, spec.qemu.topology);
    if max_vcpus > 0 {
        // Spell out the topology, because each hot-plugged vCPU needs its exact position.
        if cores == 0 {
            cores = max_vcpus.checked_div(sockets * threads.max(1)).unwrap_or(1).max(1);
        }
        if threads == 0 {
            threads = max_vcpus.checked_div(sockets * cores).unwrap_or(1).max(1);
        }
        let model = cpu.split(',').next().unwrap_or(cpu);
        for index in (spec.vcpus..spec.vcpus + spec.qemu.added_vcpus).map(u64::from) {
            let (socket, core, thread) = (index / threads / cores, index / threads % cores, index % threads);
            line.option(
                "-device",
                format!("{model}-x86_64-cpu,id=cpu{index},socket-id={socket},core-id={core},thread-id={thread}"),
            );
        }
    }
    let counts = [("maxcpus", max_vcpus), ("sockets", sockets), ("cores", cores), ("threads", threads)];
    let given = counts.into_iter().filter(|(_, count)| *count > 0);
    line.option(
        "-smp",
        given.fold(format!("cpus={}", spec.vcpus), |smp, (name, count)| format!("{smp},{name}={count}")),
    );
    line.option("-m", format!("size={}M", spec.memory_mib));
    line.option("-device", format!("virtio-balloon-pci,id=balloon,addr={BALLOON:#04x}"));
}

fn monitors(line: &mut Line, context: &LaunchContext) {
    for (id, fd) in [("qmp", context.qmp), ("qmp2", context.qmp2)] {
        line.option("-chardev", format!("socket,id={id},fd={fd},server=on,wait=off"));
        line.option("-mon", format!("chardev={id},mode=control"));
    }
    if let Some((socket, log)) = context.serial {
        line.option("-add-fd", format!("set={CONSOLE_SET},fd={log},opaque=console-log"));
        line.option(
            "-chardev",
            format!("socket,id=serial,fd={socket},server=on,wait=off,logfile=/dev/fdset/{CONSOLE_SET},logappend=on"),
        );
        line.option("-serial", "chardev:serial");
    }
}

fn add_display(line: &mut Line, spec: &MachineSpec, context: &LaunchContext) {
    if let Some(vga) = &spec.qemu.vga {
        line.option("-vga", vga);
    }
    if let Some(pointer) = &spec.qemu.pointer {
        line.option("-device", format!("usb-{pointer}"));
    }
    let Some(vnc) = &spec.vnc else { return };
    let mut server = vnc.display();
    if let Some(fd) = context.password {
        line.option("-object", format!("secret,id=vnc-password,file=/proc/self/fd/{fd}"));
        server.push_str(",password-secret=vnc-password");
    }
    if let Some(tls) = &vnc.tls {
        let mut object = match tls {
            VncTls::Anonymous => json!({"qom-type": "tls-creds-anon"}),
            VncTls::X509 { dir, verify } => {
                json!({"qom-type": "tls-creds-x509", "dir": dir.to_string_lossy(), "verify-peer": verify})
            }
        };
        object["id"] = "vnc-tls".into();
        object["endpoint"] = "server".into();
        line.option("-object", object.to_string());
        server.push_str(",tls-creds=vnc-tls");
    }
    line.option("-vnc", server);
    if let Some(keymap) = &spec.qemu.keymap {
        line.option("-k", keymap);
    }
}

fn boot(line: &mut Line, boot: &Boot) {
    let Boot::Kernel { kernel, initrd, args } = boot else {
        return;
    };
    line.option("-kernel", kernel.to_string_lossy());
    if let Some(initrd) = initrd {
        line.option("-initrd", initrd.to_string_lossy());
    }
    line.option("-append", args);
}

/// Returns `,bootindex=N` if the device is in the boot order.
fn boot_index(boot: &Boot, id: &str) -> String {
    let Boot::Disk { order } = boot else {
        return String::new();
    };
    let place = order.iter().position(|device| device == id);
    place.map_or_else(String::new, |place| format!(",bootindex={}", place + 1))
}

/// Returns the block node for a connection to an NBD server.
pub(super) fn nbd(socket: &Path, export: &str, reconnect_delay_s: u32) -> Value {
    let server = json!({"type": "unix", "path": socket.to_string_lossy()});
    json!({"driver": "nbd", "server": server, "export": export, "reconnect-delay": reconnect_delay_s})
}

/// Adds the options that all block nodes of a disk share.
pub(super) fn node(disk: &DiskSpec, direct: bool, mut node: Value) -> Value {
    node["read-only"] = disk.read_only.into();
    node["cache"] = json!({"direct": direct, "no-flush": false});
    node["discard"] = "unmap".into();
    node
}

/// Returns the block nodes of a disk whose file or block device is in the fdset `set`.
pub(super) fn blockdev(disk: &DiskSpec, set: impl Display, is_device: bool) -> Value {
    let (source, direct) = match &disk.source {
        DiskSource::File { direct, aio, .. } => {
            let driver = if is_device { "host_device" } else { "file" };
            let aio = match aio {
                Aio::Threads => "threads",
                Aio::Native => "native",
                Aio::IoUring => "io_uring",
            };
            (json!({"driver": driver, "filename": format!("/dev/fdset/{set}"), "aio": aio}), *direct)
        }
        // Use direct I/O: a client-side cache would only add a copy.
        DiskSource::Nbd { socket, export, reconnect_delay_s } => (nbd(socket, export, *reconnect_delay_s), true),
    };
    let mut raw = node(disk, direct, json!({"driver": "raw", "node-name": disk.id}));
    raw["file"] = node(disk, direct, source);
    raw
}

/// Returns the `-device` value for a disk.
pub(super) fn disk_device(disk: &DiskSpec, bus: DiskBus) -> String {
    let slot = usize::from(disk.slot);
    let (device, place) = match bus {
        DiskBus::Virtio => ("virtio-blk-pci", format!("addr={:#04x}", FIRST_DISK + slot)),
        DiskBus::Ide => ("ide-hd", on_ide(slot)),
        DiskBus::Scsi => ("scsi-hd", format!("bus=scsi.0,scsi-id={slot}")),
    };
    // An I/O error pauses the guest instead of reaching it, so the guest can continue once the disk is back.
    format!("{device},id={0}-dev,drive={0},{place},werror=stop,rerror=stop", disk.id)
}

fn add_disk(line: &mut Line, disk: &DiskSpec, backing: Backing, bus: DiskBus, boot_index: String) {
    let set = FIRST_DISK + usize::from(disk.slot);
    if let Backing::File(fd) | Backing::Device(fd) = backing {
        line.option("-add-fd", format!("set={set},fd={fd},opaque={}", disk.id));
    }
    line.option("-blockdev", blockdev(disk, set, matches!(backing, Backing::Device(_))).to_string());
    line.option("-device", disk_device(disk, bus) + &boot_index);
}

fn on_ide(place: usize) -> String {
    format!("bus=ide.{},unit={}", place / 2, place % 2)
}

fn add_cdroms(line: &mut Line, spec: &MachineSpec) {
    let taken = if spec.qemu.disk_bus == DiskBus::Ide { spec.disks.len() } else { 0 };
    for ((id, image), place) in spec.cdrom_ids().iter().zip(&spec.cdroms).zip(FIRST_CDROM.max(taken)..) {
        let mut drive = String::new();
        if let Some(image) = image {
            let path = image.to_string_lossy();
            let file = json!({"driver": "file", "node-name": id, "filename": path, "read-only": true});
            line.option("-blockdev", file.to_string());
            drive = format!(",drive={id}");
        }
        line.option("-device", format!("ide-cd,id={id}-dev{drive},{}{}", on_ide(place), boot_index(&spec.boot, id)));
    }
}

/// Returns the `-device` value for a NIC.
pub(super) fn nic_device(nic: &NicSpec, queues: usize, boots: bool) -> String {
    let model = match nic.model {
        NicModel::Virtio => "virtio-net-pci",
        NicModel::E1000 => "e1000",
        NicModel::Rtl8139 => "rtl8139",
    };
    let address = FIRST_NIC + usize::from(nic.slot);
    // One interrupt vector per direction of each queue, one for control and one for configuration changes.
    let queues = if queues > 1 { format!(",mq=on,vectors={}", 2 * queues + 2) } else { String::new() };
    // The option ROM for network boot is a separate package, so require it only for NICs that boot.
    let rom = if boots { "" } else { ",romfile=" };
    format!("{model},id={0}-dev,netdev={0},mac={1},addr={address:#04x}{queues}{rom}", nic.id, nic.mac)
}

/// Returns the name and value of the option that passes a tap's descriptors.
pub(super) fn tap_option(queues: &[impl ToString]) -> (&'static str, String) {
    (if queues.len() > 1 { "fds" } else { "fd" }, queues.iter().map(ToString::to_string).collect::<Vec<_>>().join(":"))
}

fn add_nic(line: &mut Line, nic: &NicSpec, tap: &[RawFd], boot_index: String) {
    let (option, descriptors) = tap_option(tap);
    line.option("-netdev", format!("tap,id={},{option}={descriptors}", nic.id));
    line.option("-device", nic_device(nic, tap.len(), !boot_index.is_empty()) + &boot_index);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::NicPort;
    use std::fs::File;
    use std::path::PathBuf;
    use std::sync::Arc;

    fn test_context() -> LaunchContext {
        LaunchContext {
            accelerator: AcceleratorKind::Tcg,
            machine: "pc-i440fx-10.0".into(),
            qmp: 10,
            qmp2: 11,
            serial: Some((12, 13)),
            disks: vec![],
            taps: vec![],
            password: None,
        }
    }

    fn lines(spec: &MachineSpec, context: &LaunchContext) -> String {
        let text = arguments(spec, StartMode::Boot, context).join(" ");
        text.replace(" -", "\n-")
    }

    fn nic(slot: u8) -> NicSpec {
        NicSpec {
            id: format!("nic{slot}"),
            slot,
            mac: "aa:00:00:fa:3a:3f".into(),
            port: NicPort::Tap(Arc::new([File::open("/dev/null").unwrap().into()])),
            model: NicModel::Virtio,
        }
    }

    #[test]
    fn a_guest_with_kernel_disks_and_network() {
        let boot = Boot::Kernel {
            kernel: "/boot/vmlinuz".into(),
            initrd: Some("/boot/initrd".into()),
            args: "root=/dev/vda console=ttyS0".into(),
        };
        let file = DiskSource::File { path: "/srv/vm1.disk0".into(), direct: true, aio: Aio::Threads };
        let nbd = DiskSource::Nbd {
            socket: PathBuf::from("/run/a,b.sock"),
            export: "run-7".into(),
            reconnect_delay_s: 86400,
        };
        let spec = MachineSpec {
            disks: vec![
                DiskSpec { id: "disk0".into(), slot: 0, source: file, read_only: false },
                DiskSpec { id: "disk1".into(), slot: 1, source: nbd, read_only: true },
            ],
            nics: vec![nic(0)],
            ..MachineSpec::new("vm1", "r1", 256, 2, boot)
        };
        let context =
            LaunchContext { disks: vec![Backing::File(14), Backing::Server], taps: vec![vec![15]], ..test_context() };
        let want = r#"
-S
-nodefaults
-no-user-config
-display none
-msg timestamp=on
-sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny
-name guest=vm1,debug-threads=on
-machine pc-i440fx-10.0,usb=off,dump-guest-core=off
-accel tcg,thread=multi
-cpu max
-smp cpus=2
-m size=256M
-device virtio-balloon-pci,id=balloon,addr=0x0b
-rtc base=utc
-boot menu=off,strict=on
-chardev socket,id=qmp,fd=10,server=on,wait=off
-mon chardev=qmp,mode=control
-chardev socket,id=qmp2,fd=11,server=on,wait=off
-mon chardev=qmp2,mode=control
-add-fd set=1,fd=13,opaque=console-log
-chardev socket,id=serial,fd=12,server=on,wait=off,logfile=/dev/fdset/1,logappend=on
-serial chardev:serial
-kernel /boot/vmlinuz
-initrd /boot/initrd
-append root=/dev/vda console=ttyS0
-add-fd set=12,fd=14,opaque=disk0
-blockdev {"cache":{"direct":true,"no-flush":false},"discard":"unmap","driver":"raw","file":{"aio":"threads","cache":{"direct":true,"no-flush":false},"discard":"unmap","driver":"file","filename":"/dev/fdset/12","read-only":false},"node-name":"disk0","read-only":false}
-device virtio-blk-pci,id=disk0-dev,drive=disk0,addr=0x0c,werror=stop,rerror=stop
-blockdev {"cache":{"direct":true,"no-flush":false},"discard":"unmap","driver":"raw","file":{"cache":{"direct":true,"no-flush":false},"discard":"unmap","driver":"nbd","export":"run-7","read-only":true,"reconnect-delay":86400,"server":{"path":"/run/a,b.sock","type":"unix"}},"node-name":"disk1","read-only":true}
-device virtio-blk-pci,id=disk1-dev,drive=disk1,addr=0x0d,werror=stop,rerror=stop
-netdev tap,id=nic0,fd=15
-device virtio-net-pci,id=nic0-dev,netdev=nic0,mac=aa:00:00:fa:3a:3f,addr=0x03,romfile="#;
        assert_eq!(lines(&spec, &context), want.trim_start());
    }

    #[test]
    fn optional_settings_appear_on_the_command_line() {
        let device = DiskSource::File { path: "/dev/vg/a".into(), direct: false, aio: Aio::Native };
        let spec = MachineSpec {
            acpi: false,
            cpu_type: Some("EPYC,-svm".into()),
            uuid: Some("3b1f".into()),
            reboot: RebootBehavior::Exit,
            disks: vec![DiskSpec { id: "disk0".into(), slot: 0, source: device, read_only: false }],
            nics: vec![nic(0), nic(1)],
            extra_args: vec!["-device".into(), "virtio-rng-pci".into()],
            ..MachineSpec::new("vm1", "r1", 64, 1, Boot::Disk { order: vec!["nic1".into(), "disk0".into()] })
        };
        let context = LaunchContext {
            accelerator: AcceleratorKind::Kvm,
            serial: None,
            disks: vec![Backing::Device(14)],
            taps: vec![vec![15], vec![16]],
            ..test_context()
        };
        let text = lines(&spec, &context);
        for part in [
            "-machine pc-i440fx-10.0,usb=off,dump-guest-core=off,acpi=off\n",
            "-accel kvm\n-cpu EPYC,-svm\n",
            "-uuid 3b1f\n",
            "-action reboot=shutdown\n",
            r#""aio":"native""#,
            r#""driver":"host_device""#,
            "addr=0x0c,werror=stop,rerror=stop,bootindex=2\n",
            "addr=0x03,romfile=\n",
            "addr=0x04,bootindex=1\n",
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        assert!(text.ends_with("-device virtio-rng-pci"));
        assert!(!text.contains("serial") && !text.contains("-kernel"));
        // A migration's destination differs only in `-incoming`.
        let incoming = arguments(&spec, StartMode::Incoming, &context).join(" ").replace(" -", "\n-");
        assert_eq!(incoming, text.replace("-S\n", "-S\n-incoming defer\n"));
    }
}
