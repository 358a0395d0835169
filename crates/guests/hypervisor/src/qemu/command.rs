//! Builds QEMU's command line.
//!
//! Both ends of a migration build it from the same parameters, and must get the same devices even if their builds
//! differ. So a parameter's effect on the guest's hardware never changes; a new device needs a new parameter.

mod cdroms;
mod disks;
mod display;
mod guest_agent;
mod nics;
mod platform;
mod seed;
pub(super) mod slots;
#[cfg(test)]
mod tests;
mod usb;

use std::os::fd::RawFd;

pub(super) use self::disks::{blockdev, disk_device, has_io_thread, nbd, node};
pub(super) use self::nics::{nic_device, tap_options};
use crate::accel::AcceleratorKind;
use crate::machine::{Boot, MachineSpec, RebootBehavior};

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
    /// The opened image of each CD drive, if QEMU can't open that itself.
    pub cdroms: Vec<Option<RawFd>>,
    /// The tap queues of each NIC, in the order of the machine's NICs.
    pub taps: Vec<Vec<RawFd>>,
    /// The vhost-net descriptors for those queues; missing or empty for a NIC without them.
    pub vhosts: Vec<Vec<RawFd>>,
    /// A file with the VNC password.
    pub password: Option<RawFd>,
    /// The listening socket of the guest agent's channel, if the machine has one.
    pub guest_agent: Option<RawFd>,
    /// A file with the cloud-init seed.
    pub seed: Option<RawFd>,
}

/// How the guest starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartMode {
    /// From its firmware or kernel.
    Boot,
    /// From an incoming migration.
    Incoming,
    /// In a start trial or a boot test, which is no run and ends with the daemon.
    Trial,
}

/// The storage behind a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backing {
    /// An opened file.
    File(RawFd),
    /// An opened block device.
    Device(RawFd),
    /// Ceph, with its configuration in this file.
    Config(RawFd),
    /// An NBD server, which QEMU connects to itself.
    Server,
    /// A qcow2 file, above a connection to an NBD server.
    Overlay { file: RawFd, server: RawFd },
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
    match start_mode {
        StartMode::Boot | StartMode::Incoming => {
            line.option("-name", format!("guest={},debug-threads=on", spec.instance));
        }
        // Tools find the guests among the processes by `guest=`.
        StartMode::Trial => line.option("-name", &spec.instance),
    }
    if let Some(uuid) = &spec.uuid {
        line.option("-uuid", uuid);
    }
    platform::add(&mut line, spec, context);
    line.option("-boot", "menu=off,strict=on");
    if spec.reboot == RebootBehavior::Exit {
        line.option("-action", "reboot=shutdown");
    } else if spec.qemu.awaits_daemon_at_power_off {
        // Not together with the above: a later daemon could not tell a reboot from a power-off.
        line.option("-action", "shutdown=pause");
    }
    monitors(&mut line, context);
    display::add(&mut line, spec, context);
    if let Some(firmware) = &spec.qemu.firmware {
        line.option("-bios", firmware.to_string_lossy());
    }
    boot(&mut line, &spec.boot);
    disks::add(&mut line, spec, context);
    cdroms::add(&mut line, spec, context);
    seed::add(&mut line, spec, context);
    nics::add(&mut line, spec, context);
    if let Some(socket) = context.guest_agent {
        guest_agent::add(&mut line, spec, socket);
    }
    if spec.qemu.rng {
        line.option("-device", format!("virtio-rng-pci,id=rng,{}", slots::address(spec.qemu.chipset, slots::RNG)));
    }
    if spec.qemu.pvpanic {
        // A guest that writes a crash dump sends the second of these two events, at which QEMU lets it run. The default
        // depends on QEMU's version.
        line.option("-device", "pvpanic,id=pvpanic,events=3");
    }
    if spec.qemu.watchdog {
        line.option("-device", format!("i6300esb,id=watchdog,{}", slots::watchdog(spec.qemu.chipset)));
        // Unlike a reset, a pause is also seen by a daemon that starts later.
        line.option("-action", "watchdog=pause");
    }
    if let Some(id) = &spec.qemu.generation_id {
        line.option("-device", format!("vmgenid,id=vmgenid,guid={id}"));
    }
    // After the pointing device, which takes the first USB bus that it finds.
    usb::add(&mut line, spec);
    line.0.extend(spec.extra_args.iter().cloned());
    line.0
}

/// A command line under construction.
pub(super) struct Line(Vec<String>);

impl Line {
    pub fn flag(&mut self, name: &str) {
        self.0.push(name.to_owned());
    }

    pub fn option(&mut self, name: &str, value: impl Into<String>) {
        self.0.push(name.to_owned());
        self.0.push(value.into());
    }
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
