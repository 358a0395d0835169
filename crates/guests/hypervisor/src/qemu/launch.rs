//! The blocking part of a start: opens what QEMU needs and spawns it.
//!
//! QEMU inherits its sockets, logs, disks and taps as descriptors. Its user needs access only to the kernel, initrd,
//! firmware, CD images, VNC certificates and NBD sockets; see also [`lending`].

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::SystemTime;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use vm_handle::ProcessId;

use super::QemuConfig;
use super::capabilities::{Capabilities, spawn_error};
use super::command::{Backing, LaunchContext, StartMode, arguments};
use super::extra_files::ExtraFiles;
use super::firmware::Helper;
use super::lending;
use super::owner::lock_runs;
use super::rundir::{QMP, QMP2, Record, RunDir, SERIAL};
use super::spawn::{Identity, spawn};
use super::users::SharedUser;
use crate::accel::{Accelerator, AcceleratorKind};
use crate::error::{Error, Result};
use crate::logs::{self, StartLog};
use crate::machine::{DiskSource, DiskSpec, MachineSpec, NicPort, NicSpec, QemuUser};

/// A spawned QEMU, which may have exited already.
pub(super) struct Launched {
    pub pid: i32,
    /// `None` if it has exited.
    pub process: Option<ProcessId>,
    pub record: Record,
    pub log: StartLog,
}

/// Spawns QEMU for a newly created run directory.
pub(super) fn launch(
    config: &QemuConfig,
    mut spec: MachineSpec,
    start_mode: StartMode,
    dir: &RunDir,
    capabilities: &Capabilities,
    accelerator: &Accelerator,
) -> Result<Launched> {
    let mut held = Vec::new();
    let mut hold = |fd: OwnedFd| {
        let number = fd.as_raw_fd();
        held.push(fd);
        number
    };
    // A user that the owner has chosen gets only what it can open itself.
    let lender = matches!(spec.qemu.user, QemuUser::Auto).then(|| SharedUser::of(config));
    if let Some(shared) = lender
        && let Some(copies) = lending::copy_files(shared, &mut spec, dir.path())?
    {
        hold(copies);
    }
    let spec = &spec;
    let qmp = hold(dir.listen(QMP)?.into());
    let qmp2 = hold(dir.listen(QMP2)?.into());
    let serial = if spec.serial {
        let log = spec.keeps_logs.then(|| logs::open(&console_log(config, &spec.instance))).flatten();
        let discard = || OpenOptions::new().append(true).open("/dev/null").map_err(Error::io("open /dev/null"));
        let log = log.map_or_else(discard, Ok)?;
        Some((hold(dir.listen(SERIAL)?.into()), hold(log.into())))
    } else {
        None
    };
    let guest_agent =
        if spec.qemu.guest_agent { Some(hold(dir.listen(super::guest_agent::SOCKET)?.into())) } else { None };
    let mut disks = Vec::new();
    for disk in &spec.disks {
        if let Some(directory) = &spec.qemu.overlays {
            let (file, server) = super::boot_test::open_overlay(&spec.instance, directory, disk)?;
            disks.push(Backing::Overlay { file: hold(file), server: hold(server) });
            continue;
        }
        disks.push(match open_disk(&spec.instance, disk)? {
            None => open_ceph_config(disk)?.map(&mut hold).map_or(Backing::Server, Backing::Config),
            Some((file, true)) => Backing::Device(hold(file.into())),
            Some((file, false)) => Backing::File(hold(file.into())),
        });
    }
    let mut cdroms = Vec::new();
    for image in &spec.cdroms {
        let opened = match image {
            Some(image) if spec.private_cdroms.contains(image) => Some(open_cdrom(image)?),
            Some(image) => lender.map_or(Ok(None), |shared| lending::open_cdrom(shared, image))?,
            None => None,
        };
        cdroms.push(opened.map(&mut hold));
    }
    let password = spec.vnc.as_ref().and_then(|vnc| vnc.password.as_deref()).map(str::as_bytes).map(in_memory);
    let password = password.transpose().map_err(Error::io("pass the VNC password"))?.map(&mut hold);
    let seed = spec.seed.as_ref().map(|seed| in_memory(&seed.0));
    let seed = seed.transpose().map_err(Error::io("pass the cloud-init seed"))?.map(&mut hold);
    let taps = spec.nics.iter().map(|nic| Ok(tap(&spec.instance, nic)?.iter().map(AsRawFd::as_raw_fd).collect()));
    let taps = taps.collect::<Result<Vec<Vec<RawFd>>>>()?;
    let mut vhosts = Vec::new();
    for (nic, queues) in spec.nics.iter().zip(&taps).filter(|_| accelerator.kind == AcceleratorKind::Kvm) {
        vhosts.push(super::vhost::open(nic, &spec.qemu, queues.len()).into_iter().map(&mut hold).collect());
    }
    let helper = Helper::prepare(spec, start_mode, dir)?;
    let inherit = held.iter().map(AsRawFd::as_raw_fd).chain(taps.concat());
    let inherit = inherit.chain(spec.usb_devices.iter().map(AsRawFd::as_raw_fd));
    let mut inherit = Vec::from_iter(inherit.chain(helper.iter().flat_map(Helper::qemu_descriptors)));
    let context = LaunchContext {
        accelerator: accelerator.kind,
        machine: spec.machine.clone().unwrap_or_else(|| capabilities.newest_machine(spec.qemu.chipset)),
        qmp,
        qmp2,
        serial,
        disks,
        cdroms,
        taps,
        vhosts,
        password,
        guest_agent,
        seed,
    };
    let (output, log) = StartLog::open(spec.keeps_logs.then(|| qemu_log(config, &spec.instance)), dir)?;
    let extra_files = lender.map(|shared| ExtraFiles::find(shared, &spec.extra_args));
    let (uid, reservation) = super::users::choose(config, spec)?;
    let (uid, extra_files) = match extra_files.map(|found| found?.lend_to(uid)).transpose() {
        Ok(lent) => (uid, lent),
        // Root has chosen these arguments. Failing instead would keep the guest down after a takeover.
        Err(error) => {
            let instance = &spec.instance;
            tracing::warn!(instance, %error, "QEMU runs as the shared user: a file in kvm_extra can't be lent");
            (config.uid, None)
        }
    };
    let mut arguments = arguments(spec, start_mode, &context);
    // Before the user's own arguments, which come last.
    let end = arguments.len() - spec.extra_args.len();
    if let Some(lent) = &extra_files {
        arguments[end..].clone_from_slice(&lent.arguments);
        inherit.extend(lent.descriptors());
    }
    arguments.splice(end..end, helper.iter().flat_map(|helper| helper.arguments.clone()));
    let record = Record {
        instance: spec.instance.clone(),
        run: spec.run.clone(),
        memory_mib: spec.memory_mib,
        vcpus: spec.vcpus,
        machine: context.machine,
        serial: spec.serial,
        since: SystemTime::now(),
        arguments,
    };
    dir.write_record(&record)?;
    let identity = identity(config, spec, uid, accelerator.kind, start_mode)?;
    let launching = lock_runs(&config.run_dir, nix::fcntl::FlockArg::LockShared)
        .map_err(Error::io(format!("lock {}", config.run_dir.display())))?;
    if let Some(helper) = &helper {
        helper.spawn(dir, &output, &identity)?;
    }
    let pid = spawn(&config.binary, &record.arguments, output, inherit, identity)
        .map_err(|source| spawn_error(&config.binary, source))?;
    drop(reservation);
    let process = ProcessId::of(pid).ok();
    if let Some(Err(error)) = process.as_ref().map(|process| dir.write_process(process)) {
        // The caller does not learn of this child, which would keep the disks and taps from the next start.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL).and_then(|()| waitpid(Pid::from_raw(pid), None));
        return Err(error);
    }
    drop(launching);
    Ok(Launched { pid, process, record, log })
}

pub(super) fn qemu_log(config: &QemuConfig, instance: &str) -> PathBuf {
    config.log_dir.join(format!("{instance}.log"))
}

pub(super) fn console_log(config: &QemuConfig, instance: &str) -> PathBuf {
    config.log_dir.join(format!("{instance}.console"))
}

/// Stores a secret in an anonymous file, because any user can read a command line.
fn in_memory(secret: &[u8]) -> std::io::Result<OwnedFd> {
    let mut file = File::from(memfd_create("secret", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(secret)?;
    Ok(file.into())
}

/// Returns a file with the Ceph configuration of an RBD image.
pub(super) fn open_ceph_config(disk: &DiskSpec) -> Result<Option<OwnedFd>> {
    let DiskSource::Rbd(image) = &disk.source else { return Ok(None) };
    in_memory(image.config.as_bytes()).map(Some).map_err(Error::io("pass the key for Ceph"))
}

pub(super) fn tap<'a>(instance: &str, nic: &'a NicSpec) -> Result<&'a [OwnedFd]> {
    match &nic.port {
        NicPort::Tap(tap) => Ok(tap),
        NicPort::Bridge { .. } => {
            let problem = format!("QEMU needs a tap for {}", nic.id);
            Err(Error::BadSpec { instance: instance.into(), problem })
        }
    }
}

/// Opens a CD image that QEMU's user can't.
pub(super) fn open_cdrom(image: &std::path::Path) -> Result<OwnedFd> {
    Ok(File::open(image).map_err(Error::io(format!("open the CD image {}", image.display())))?.into())
}

/// Opens a disk's file, and returns it with whether it is a block device. `None` if a server has it.
pub(super) fn open_disk(instance: &str, disk: &DiskSpec) -> Result<Option<(File, bool)>> {
    let DiskSource::File { path, direct, .. } = &disk.source else {
        return Ok(None);
    };
    let way = if *direct { " with O_DIRECT" } else { "" };
    let what = || format!("open {} of instance {instance}, {}{way}", disk.id, path.display());
    let file = OpenOptions::new()
        .read(true)
        .write(!disk.read_only)
        .custom_flags(if *direct { libc::O_DIRECT } else { 0 })
        .open(path)
        .map_err(Error::io(what()))?;
    let kind = file.metadata().map_err(Error::io(what()))?.file_type();
    Ok(Some((file, kind.is_block_device())))
}

/// Chooses QEMU's groups. With KVM these include the group of `/dev/kvm`.
fn identity(
    config: &QemuConfig,
    spec: &MachineSpec,
    uid: u32,
    accelerator: AcceleratorKind,
    start_mode: StartMode,
) -> Result<Identity> {
    let groups = match accelerator {
        AcceleratorKind::Tcg | AcceleratorKind::Xen => Vec::new(),
        AcceleratorKind::Kvm => {
            let device = std::fs::metadata("/dev/kvm").map_err(Error::io("inspect /dev/kvm"))?;
            vec![device.gid()]
        }
    };
    Ok(Identity {
        uid,
        gid: config.gid,
        groups,
        cpus: spec.qemu.cpus.clone(),
        ends_with_thread: start_mode == StartMode::Trial,
    })
}
