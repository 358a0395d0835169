//! Builds a run's VM specification from the instance's parameters and this node's disks and NICs.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use hypervisor::{
    Aio, Boot, Chipset, DiskBus, DiskLabels, DiskSource, DiskSpec, MachineSpec, QemuOptions, QemuUser, RebootBehavior,
    ScsiController, Vnc, VncTls, XenOptions,
};
use model::params::{
    BootOrder, DiskAio, DiskCache, DiskType, DomainType, HvParams, OnReboot, ScsiControllerType, SecurityModel,
};
use model::{DiskAccess, DiskTemplate, ParamValue, Params, RunId, capabilities};
use nix::fcntl::OFlag;
use placement::CDROMS;
use protocol::Failure;
use protocol::agent::{DiskRef, Hardware, InstanceSpec};

use super::{Machines, nics};
use crate::disks::Exporting;
use crate::hypervisors::{has_channel, run_name};

/// Number of disks and CDs that fit on a PC's IDE bus.
pub(super) const IDE_SLOTS: usize = 4;
/// Number of disks that fit on the SATA controller.
const SATA_PORTS: usize = 6;
/// Number of disks that fit on the SCSI controller `lsi`.
const LSI_TARGETS: usize = 7;
/// Number of disks that fit on the SCSI controller `mptsas1068`.
const MPTSAS_TARGETS: usize = 8;
/// How much of a `vnc_password_file` is read.
const VNC_PASSWORD_BYTES: u64 = 4096;

impl Machines {
    /// Checks that a VM can be built from these parameters on this node.
    pub(crate) async fn check_machine(&self, spec: &InstanceSpec) -> Result<(), Failure> {
        for need in spec.needs() {
            if !matches!(need, placement::Need::KernelDrbd | placement::Need::Usb(_)) {
                super::inventory::probe_file(&need).await.map_err(|why| self.invalid(&why))?;
            }
        }
        let kvm_cpus = self.hypervisors.has_kvm.then(|| std::thread::available_parallelism().map_or(1, usize::from));
        check_vcpus(spec, kvm_cpus).map_err(|why| self.invalid(&why).at("beparams/vcpus"))?;
        check(spec).map_err(|why| self.invalid(&why))
    }

    /// Returns a machine with its CPUs, memory and read-only media.
    pub(super) fn bare_machine(&self, spec: &InstanceSpec, hv: &HvParams, run: String) -> Result<MachineSpec, Failure> {
        let memory = number(&spec.beparams, "maxmem");
        let vcpus = u32::try_from(number(&spec.beparams, "vcpus")).unwrap_or(1).saturating_sub(spec.added_vcpus);
        let mut machine = MachineSpec::new(&spec.name, run, memory, vcpus, Boot::Disk { order: Vec::new() });
        machine.uuid = Some(hv.smbios_uuid.clone().unwrap_or_else(|| spec.id.to_string()));
        machine.cpu_type = hv.cpu_type.clone();
        machine.machine = hv.machine_type();
        machine.acpi = hv.acpi;
        machine.serial = hv.serial_console;
        machine.localtime = hv.use_localtime;
        machine.cdroms = cdroms(spec);
        self.resolve_cdroms(&mut machine).map_err(|why| self.invalid(&why))?;
        machine.seed = super::cloud_init::seed(spec)?;
        Ok(machine)
    }

    /// Builds a run's VM specification, exporting its disks and creating its NICs.
    pub(crate) async fn build(&self, spec: &InstanceSpec, run: RunId, how: Exporting) -> Result<MachineSpec, Failure> {
        let firmware_state = self.firmware_state(spec, run, how).await?;
        let spec = &super::firmware::without_state_disks(spec);
        let hv = &HvParams::decode(&spec.hvparams);
        let mut machine = self.bare_machine(spec, hv, run_name(run))?;
        // The driver goes on without a log that it can't open, but would wait for one that hangs.
        let logs = self.config.log_dir.join("instances");
        machine.keeps_logs = crate::mounts::probe(&logs, Path::is_dir).await.is_ok();
        machine.reboot = match hv.reboot_behavior {
            OnReboot::Exit => RebootBehavior::Exit,
            OnReboot::Reboot => RebootBehavior::Reboot,
        };
        machine.vnc = vnc(hv, spec.network_port).map_err(|why| self.invalid(&why))?;
        machine.extra_args = hv.kvm_extra.clone().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        let user = user(spec, hv).map_err(|why| self.invalid(&why))?;
        machine.qemu = QemuOptions { added_vcpus: spec.added_vcpus, user, ..qemu_options(hv) };
        machine.qemu.firmware_state = firmware_state;
        machine.xen = xen_options(hv);
        let sources = spec.disks.iter().map(|disk| self.disks.source(disk, run, how));
        let sources = futures::future::try_join_all(sources).await?;
        for (disk, source) in spec.disks.iter().zip(sources) {
            machine.disks.push(disk_spec(disk, tuned(hv, disk.template, source)));
        }
        if capabilities::hypervisor(&spec.hypervisor).nics.is_some() {
            self.firewall.admit(spec, spec.nics.clone()).await?;
            for nic in &spec.nics {
                machine.nics.push(nics::create_nic(spec, hv, nic).await?);
            }
        }
        machine.boot = boot(spec, hv, machine.cdrom_ids(), machine.nics.iter().map(|nic| nic.id.clone()).collect());
        let (disks, nics) = (spec.disks.iter().map(Into::into).collect(), spec.nics.clone());
        let (mut hvparams, added_vcpus, ejected) = (spec.hvparams.clone(), spec.added_vcpus, spec.ejected.clone());
        if !hv.usb_devices.is_empty() {
            let claimed = self.claim_usb_devices(spec, hv).await;
            super::usb::record(&self.usb_attachments(), run, &claimed)
                .map_err(|error| Failure::failed(format!("cannot record the USB devices of run {run}: {error}")))?;
            let ids = Vec::from_iter(claimed.iter().map(|(id, _)| id.to_string()));
            hvparams.insert(model::hv_key!(usb_devices).into(), ParamValue::Text(ids.join(" ")));
            machine.usb_devices = claimed.into_iter().map(|(_, device)| std::sync::Arc::new(device.into())).collect();
        }
        self.save_hardware(
            run,
            &Hardware {
                hvparams,
                nics,
                disks,
                added_vcpus,
                unsure: None,
                has_seed: spec.seed.is_some(),
                seed_revision: super::cloud_init::booted_revision(spec),
                ejected,
                backup_slots: Vec::new(),
                backup: None,
            },
        )?;
        Ok(machine)
    }
}

/// `kvm_cpus` is the number of the node's CPUs, if it has KVM.
///
/// More than 255 vCPUs need q35 and x2APIC. An emulating QEMU aborts then, and the limits of KVM and of q35 depend on
/// their versions, so that many are accepted only where the node really has them.
fn check_vcpus(spec: &InstanceSpec, kvm_cpus: Option<usize>) -> Result<(), String> {
    let vcpus = number(&spec.beparams, "vcpus");
    if vcpus <= 255 || !capabilities::hypervisor(&spec.hypervisor).host_process {
        return Ok(());
    }
    match kvm_cpus {
        _ if !HvParams::decode(&spec.hvparams).is_q35() => Err("the chipset pc supports at most 255 vcpus".into()),
        None => Err("without KVM, QEMU supports at most 255 vcpus".into()),
        Some(cpus) if (cpus as u64) < vcpus => Err(format!("more than 255 vcpus need as many CPUs, and it has {cpus}")),
        Some(_) => Ok(()),
    }
}

fn check(spec: &InstanceSpec) -> Result<(), String> {
    super::firmware::state_disks(spec)?;
    if capabilities::hypervisor(&spec.hypervisor).bare_metal && spec.disks.iter().any(|disk| disk.template.is_in_ceph())
    {
        return Err("only the hypervisor kvm can open disks in Ceph".into());
    }
    let spec = &super::firmware::without_state_disks(spec);
    let hv = &HvParams::decode(&spec.hvparams);
    let QemuOptions { topology, disk_bus, max_vcpus, cpus, .. } = qemu_options(hv);
    if (1..number(&spec.beparams, "vcpus")).contains(&max_vcpus) || max_vcpus > 255 {
        return Err(format!("cpu_max={max_vcpus} has to be between its vcpus and 255"));
    }
    if hv.virtio_net_queues > 32 {
        return Err("virtio_net_queues can be at most 32".into());
    }
    let vcpus = number(&spec.beparams, "vcpus").max(max_vcpus);
    let given = topology.iter().fold(1u64, |all, it| all.saturating_mul(*it.max(&1)));
    if !vcpus.is_multiple_of(given) || !topology.contains(&0) && vcpus != given {
        return Err(format!("cpu_sockets, cpu_cores and cpu_threads don't multiply to its {vcpus} vcpus"));
    }
    if disk_bus == DiskBus::Ide && spec.disks.len() + cdroms(spec).len() > IDE_SLOTS {
        return Err(format!("disk_type=ide supports at most {IDE_SLOTS} disks and CDs"));
    }
    if disk_bus == DiskBus::Ide && spec.disks.iter().any(|disk| disk.disk.access == DiskAccess::Ro) {
        return Err("disk_type=ide does not support read-only disks".into());
    }
    if disk_bus == DiskBus::Sata && spec.disks.iter().any(|disk| disk.disk.access == DiskAccess::Ro) {
        return Err("disk_type=sata does not support read-only disks".into());
    }
    let (controller, ports) = match disk_bus {
        DiskBus::Sata => ("disk_type=sata", SATA_PORTS),
        DiskBus::Scsi(ScsiController::Lsi) => ("scsi_controller_type=lsi", LSI_TARGETS),
        DiskBus::Scsi(ScsiController::Mptsas) => ("scsi_controller_type=mptsas1068", MPTSAS_TARGETS),
        _ => ("", usize::MAX),
    };
    if spec.disks.iter().filter(|disk| disk.disk.role.is_none()).count() > ports {
        return Err(format!("{controller} supports at most {ports} disks"));
    }
    if hv.is_q35() && disk_bus == DiskBus::Ide {
        return Err("the chipset q35 has no IDE controller; use disk_type=sata, or chipset=pc".into());
    }
    if let Some(machine) = hv.machine_type().filter(|machine| hv.is_q35() && !machine.contains("q35")) {
        return Err(format!("machine_version={machine} is not a version of the chipset q35"));
    }
    super::limits::check(&spec.hvparams)?;
    if hv.boot_order == BootOrder::Cdrom && (cdroms(spec).is_empty() || hv.kernel_path.is_some()) {
        return Err("boot_order=cdrom needs a cdrom_image_path, and an empty kernel_path".into());
    }
    if capabilities::hypervisor(&spec.hypervisor).host_process
        && let Some(cpu) = cpus.iter().find(|cpu| !Path::new(&format!("/sys/devices/system/cpu/cpu{cpu}")).exists())
    {
        return Err(format!("cpu_mask names CPU {cpu}, which is not there"));
    }
    user(spec, hv)?;
    vnc(hv, None).map(drop)
}

/// Returns the user that QEMU runs as.
fn user(spec: &InstanceSpec, hv: &HvParams) -> Result<QemuUser, String> {
    let pool = spec.uid_pool.ranges();
    let name = match (hv.security_model, &hv.security_domain) {
        (SecurityModel::User, Some(name)) => name,
        (SecurityModel::User, None) | (_, Some(_)) => {
            return Err("security_model=user and security_domain go together".into());
        }
        (SecurityModel::Pool, None) if pool.is_empty() => {
            return Err("security_model=pool needs user ids: 'cardume cluster modify --uid-pool=4000-4019'".into());
        }
        (SecurityModel::Pool, None) => return Ok(QemuUser::Pool(pool.to_vec())),
        (SecurityModel::Auto, None) => return Ok(QemuUser::Auto),
        (SecurityModel::None, None) => return Ok(QemuUser::Shared),
    };
    match nix::unistd::User::from_name(name) {
        Ok(Some(user)) if user.uid.is_root() => Err("QEMU is never run as root".into()),
        Ok(Some(user)) => Ok(QemuUser::Own(user.uid.as_raw())),
        _ => Err(format!("security_domain: there is no user '{name}'")),
    }
}

/// The images in its CD drives.
fn cdroms(spec: &InstanceSpec) -> Vec<Option<PathBuf>> {
    let drive = |name: &str| match text(&spec.hvparams, name) {
        Some(path) => Some(Some(path.into())),
        None => spec.ejected.iter().any(|it| it == name).then_some(None),
    };
    CDROMS.into_iter().filter_map(drive).collect()
}

pub(super) fn vnc_password(path: &str) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("vnc_password_file '{path}': {error}");
    // Opening a device can have effects, and opening a FIFO would wait for a writer.
    if !std::fs::metadata(path).map_err(failed)?.is_file() {
        return Err(format!("vnc_password_file '{path}' is not a regular file"));
    }
    let file = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path).map_err(failed)?;
    let mut bytes = Vec::new();
    file.take(VNC_PASSWORD_BYTES).read_to_end(&mut bytes).map_err(failed)?;
    let all = String::from_utf8_lossy(&bytes);
    let first = all.lines().next().filter(|line| !line.is_empty());
    first.map(str::to_owned).ok_or(format!("vnc_password_file '{path}' is empty"))
}

/// Builds the VNC settings. A password or TLS setting that can't be applied is an error, never ignored.
fn vnc(hv: &HvParams, port: Option<u16>) -> Result<Option<Vnc>, String> {
    let Some(address) = &hv.vnc_bind_address else { return Ok(None) };
    let address: std::net::IpAddr =
        address.parse().map_err(|_| format!("'{address}' is not a valid vnc_bind_address"))?;
    let password = hv.vnc_password_file.as_deref().map(vnc_password);
    let tls = match (hv.vnc_tls, hv.vnc_x509_path.clone(), hv.vnc_x509_verify) {
        (false, None, false) => None,
        (true, None, false) => Some(VncTls::Anonymous),
        (true, Some(dir), verify) if Path::new(&dir).is_dir() => Some(VncTls::X509 { dir: dir.into(), verify }),
        _ => return Err("certificates for VNC need vnc_tls=true, and a directory as vnc_x509_path".into()),
    };
    let password = password.transpose()?;
    Ok(port.map(|port| Vnc { address: (address, port).into(), password, tls }))
}

pub(crate) fn qemu_options(hv: &HvParams) -> QemuOptions {
    let with_vnc = |defaults: &str| hv.vnc_bind_address.as_ref().map(|_| defaults.to_owned());
    let is_extra = |device: &str| hv.kvm_extra.as_ref().is_some_and(|extra| extra.contains(device));
    QemuOptions {
        topology: [hv.cpu_sockets, hv.cpu_cores, hv.cpu_threads],
        max_vcpus: hv.cpu_max,
        added_vcpus: 0,
        cpus: hv.cpu_mask.as_deref().and_then(model::params::parse_cpus).unwrap_or_default(),
        guest_agent: has_channel(hv),
        awaits_daemon_at_power_off: hv.user_shutdown,
        user: QemuUser::Shared,
        chipset: if hv.is_q35() { Chipset::Q35 } else { Chipset::Pc },
        io_thread: hv.disk_iothread,
        rng: hv.virtio_rng,
        // One in `kvm_extra` has the same I/O port.
        pvpanic: hv.pvpanic && !is_extra("pvpanic"),
        // A guest finds it through ACPI, and QEMU allows only one.
        generation_id: hv.generation_id.clone().filter(|_| hv.acpi && !is_extra("vmgenid")),
        no_uso: !hv.virtio_net_uso,
        watchdog: hv.watchdog,
        vhost_net: hv.vhost_net,
        fault_tolerant: hv.ft,
        hyperv: hv.hyperv,
        no_hpet: !hv.hpet,
        rtc_driftfix: hv.rtc_driftfix,
        disk_limits: super::limits::of_disks(hv),
        disk_bus: match hv.disk_type {
            DiskType::Ide => DiskBus::Ide,
            DiskType::Sata => DiskBus::Sata,
            DiskType::ScsiHd => DiskBus::Scsi(match hv.scsi_controller_type {
                ScsiControllerType::Virtio => ScsiController::Virtio,
                ScsiControllerType::Lsi => ScsiController::Lsi,
                ScsiControllerType::Megasas => ScsiController::Megasas,
                ScsiControllerType::Pvscsi => ScsiController::Pvscsi,
                ScsiControllerType::Mptsas => ScsiController::Mptsas,
            }),
            DiskType::Paravirtual => DiskBus::Virtio,
        },
        firmware: hv.uefi_firmware_path.as_ref().map(PathBuf::from),
        firmware_state: Default::default(),
        overlays: None,
        vga: hv.vga.clone().or_else(|| with_vnc("std")).or_else(|| hv.graphical_console.then(|| "std".to_owned())),
        pointer: hv.usb_mouse.clone().or_else(|| with_vnc("tablet")),
        keymap: hv.keymap.clone(),
    }
}

/// Applies `disk_cache` and `disk_aio`. A disk that another node may write is never cached: the cache would go stale.
pub(crate) fn tuned(hv: &HvParams, template: DiskTemplate, mut source: DiskSource) -> DiskSource {
    if let DiskSource::File { direct, aio, .. } = &mut source {
        *direct &= !(template.is_local() && hv.disk_cache == DiskCache::Writeback);
        *aio = match hv.disk_aio {
            DiskAio::Native if *direct => Aio::Native,
            DiskAio::IoUring => Aio::IoUring,
            DiskAio::Native | DiskAio::Threads => Aio::Threads,
        };
    }
    source
}

pub(crate) fn disk_id(slot: u8) -> String {
    format!("disk{slot}")
}

/// Returns a disk's entry in the VM specification.
pub(crate) fn disk_spec(disk: &DiskRef, source: DiskSource) -> DiskSpec {
    let identity = &disk.disk.identity;
    let labels = DiskLabels {
        serial: identity.serial.clone(),
        device_id: identity.device_id.clone(),
        wwn: identity.wwn_number(),
    };
    DiskSpec { id: disk_id(disk.slot), slot: disk.slot, source, read_only: disk.disk.access == DiskAccess::Ro, labels }
}

/// Returns the guest's boot method. Paravirtualized Xen guests use another console name, and may load their kernel from
/// disk with a bootloader.
pub(super) fn boot(spec: &InstanceSpec, hv: &HvParams, cdroms: Vec<String>, nics: Vec<String>) -> Boot {
    match hv.kernel_path.clone().filter(|_| !hv.use_bootloader) {
        Some(kernel) => {
            let mut args = vec![format!("root={}", hv.root_path.clone().unwrap_or_default())];
            if hv.serial_console {
                let console = capabilities::hypervisor(&spec.hypervisor).console_device;
                args.push(format!("console={console}"));
            }
            args.extend(hv.kernel_args.clone());
            Boot::Kernel {
                kernel: kernel.into(),
                initrd: hv.initrd_path.as_ref().map(PathBuf::from),
                args: args.join(" "),
            }
        }
        None => {
            let disks: Vec<String> = spec.disks.iter().map(|disk| disk_id(disk.slot)).collect();
            let order = match hv.boot_order {
                BootOrder::Network | BootOrder::NetworkDisk => [nics, disks].concat(),
                BootOrder::Cdrom => [cdroms, disks, nics].concat(),
                // Xen's letters also exclude the devices that they do not name.
                BootOrder::DiskOnly => disks,
                BootOrder::CdromOnly => cdroms,
                BootOrder::DiskCdrom => [disks, cdroms].concat(),
                BootOrder::CdromDisk => [cdroms, disks].concat(),
                BootOrder::DiskNetwork => [disks, nics].concat(),
                BootOrder::NetworkOnly => nics,
                BootOrder::Disk => [disks, cdroms, nics].concat(),
            };
            Boot::Disk { order }
        }
    }
}

fn xen_options(hv: &HvParams) -> XenOptions {
    let defaults = XenOptions::default();
    XenOptions {
        pvh: hv.domain_type == DomainType::Pvh,
        bootloader: (
            hv.bootloader_path.clone().unwrap_or(defaults.bootloader.0),
            hv.bootloader_args.clone().unwrap_or_default(),
        ),
        disk_prefix: hv.blockdev_prefix.clone().unwrap_or(defaults.disk_prefix),
        cpus: hv.cpu_mask.clone().unwrap_or(defaults.cpus),
        cpu_weight: hv.cpu_weight.try_into().unwrap_or(defaults.cpu_weight),
        cpu_cap: hv.cpu_cap.try_into().unwrap_or(defaults.cpu_cap),
        hap: hv.hap,
        tsc_mode: hv.tsc_mode.clone().unwrap_or(defaults.tsc_mode),
        pae: hv.pae,
        viridian: hv.viridian,
        nbd_sector_bytes: (hv.mirror_sector_size.as_deref().and_then(|size| size.parse().ok()))
            .unwrap_or(defaults.nbd_sector_bytes),
        cpuid: hv.cpuid.clone(),
        vif_script: hv.vif_script.clone().unwrap_or(defaults.vif_script),
    }
}

/// A parameter's text; `None` if it is empty or not set.
pub(crate) fn text(params: &Params, name: &str) -> Option<String> {
    params.get(name).and_then(ParamValue::as_text).filter(|text| !text.is_empty()).map(str::to_owned)
}

pub(crate) fn number(params: &Params, name: &str) -> u64 {
    params.get(name).and_then(ParamValue::as_int).and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}

#[cfg(test)]
pub(crate) mod tests {
    use model::{InstanceId, params};

    use super::*;

    pub(crate) fn vm1() -> InstanceSpec {
        InstanceSpec {
            id: InstanceId(uuid::Uuid::nil()),
            name: "vm1".into(),
            primary: "node01".into(),
            secondaries: Vec::new(),
            hypervisor: "fake".into(),
            os: "none".into(),
            hvparams: Params::new(),
            beparams: Params::new(),
            osparams: Params::new(),
            disks: Vec::new(),
            nics: Vec::new(),
            network_port: None,
            seed_revision: None,
            uid_pool: Default::default(),
            added_vcpus: 0,
            ejected: Vec::new(),
            seed: None,
        }
    }

    /// Returns a QEMU guest with four vCPUs and the given command-line parameters.
    fn kvm(typed: &str) -> InstanceSpec {
        let given = typed.split(',').filter_map(|pair| pair.split_once('='));
        let given = given.map(|(name, value)| (name.to_owned(), ParamValue::Text(value.into()))).collect();
        let hvparams = params::fill(params::KVM, &[&params::check(params::KVM, &given).unwrap()]);
        let beparams = [("vcpus".into(), ParamValue::Int(4))].into();
        InstanceSpec { hypervisor: "kvm".into(), hvparams, beparams, ..vm1() }
    }

    fn boot_of(spec: &InstanceSpec, cdroms: Vec<String>, nics: Vec<String>) -> Boot {
        boot(spec, &HvParams::decode(&spec.hvparams), cdroms, nics)
    }

    #[test]
    fn a_guest_boots_from_what_it_has() {
        let tried = |typed| boot_of(&kvm(typed), vec!["cdrom0".into()], vec!["nic1".into()]);
        assert_eq!(tried(""), Boot::Disk { order: vec!["cdrom0".into(), "nic1".into()] });
        assert_eq!(tried("boot_order=network"), Boot::Disk { order: vec!["nic1".into()] });
    }

    #[test]
    fn parameters_that_make_no_machine_are_refused() {
        assert_eq!(check(&kvm("cpu_sockets=2,vnc_bind_address=::1,vnc_tls=true")), Ok(()));
        for (typed, vcpus, kvm_cpus, fits) in [
            ("", 255, None, true),
            ("", 256, Some(512), false),
            ("chipset=q35", 256, None, false),
            ("chipset=q35", 256, Some(64), false),
            ("chipset=q35", 256, Some(512), true),
        ] {
            let spec = InstanceSpec { beparams: [("vcpus".into(), ParamValue::Int(vcpus))].into(), ..kvm(typed) };
            assert_eq!(check_vcpus(&spec, kvm_cpus).is_ok(), fits, "{typed}, {vcpus}, {kvm_cpus:?}");
        }
        for (typed, why) in [
            ("cpu_mask=1023", "CPU 1023"),
            ("security_model=user", "go together"),
            ("security_model=user,security_domain=root", "never run as root"),
            ("security_model=pool", "--uid-pool"),
            ("cpu_cores=3", "4 vcpus"),
            ("chipset=q35,disk_type=ide", "no IDE controller"),
            ("chipset=q35,machine_version=microvm", "not a version of the chipset"),
            ("disk_iops=10000001", "disk_iops can be at most"),
            ("cpu_max=3", "between its vcpus"),
            ("cpu_sockets=1,cpu_cores=2,cpu_threads=1", "4 vcpus"),
            ("boot_order=cdrom", "needs a cdrom_image_path"),
            ("vnc_bind_address=0.0.0.0,vnc_password_file=/dev/zero", "not a regular file"),
            ("vnc_bind_address=0.0.0.0,vnc_x509_path=/", "need vnc_tls"),
            ("vnc_bind_address=0.0.0.0,vnc_tls=true,vnc_x509_verify=true", "vnc_x509_path"),
        ] {
            assert!(check(&kvm(typed)).is_err_and(|said| said.contains(why)), "{typed}");
        }
    }

    #[test]
    fn only_the_beginning_of_a_regular_file_is_read_for_a_vnc_password() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name).to_str().unwrap().to_owned();
        nix::unistd::mkfifo(path("fifo").as_str(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(vnc_password(&path("fifo")).unwrap_err().contains("not a regular file"));
        let file = File::create(path("file")).unwrap();
        assert!(vnc_password(&path("file")).unwrap_err().contains("is empty"));
        file.set_len(1 << 20).unwrap();
        assert_eq!(vnc_password(&path("file")).unwrap().len(), 4096);
        std::fs::write(path("file"), "secret\nmore\n").unwrap();
        assert_eq!(vnc_password(&path("file")).unwrap(), "secret");
    }

    #[test]
    fn a_run_from_before_level_5_has_none_of_the_new_devices() {
        let mut spec = kvm("");
        let new = qemu_options(&HvParams::decode(&spec.hvparams));
        assert!(new.rng && new.io_thread && new.vhost_net);
        let mut hvparams = spec.hvparams.clone();
        let first = frozen::json(&frozen::path(1, "parameters.json"));
        hvparams.retain(|name, _| first["hypervisor"]["kvm"].get(name).is_some());
        spec = spec.with(Some(Hardware { hvparams, ..Hardware::default() }));
        assert_eq!(qemu_options(&HvParams::decode(&spec.hvparams)), QemuOptions::default());
    }

    #[test]
    fn only_disks_of_one_node_are_cached() {
        let file = |direct, aio| DiskSource::File { path: "/disk".into(), direct, aio };
        let hv = HvParams::decode(&kvm("disk_cache=writeback,disk_aio=native").hvparams);
        assert_eq!(tuned(&hv, DiskTemplate::Plain, file(true, Aio::Threads)), file(false, Aio::Threads));
        for shared in [DiskTemplate::Drbd, DiskTemplate::SharedFile] {
            assert_eq!(tuned(&hv, shared, file(true, Aio::Threads)), file(true, Aio::Native));
        }
    }

    #[test]
    fn a_guest_of_xen_has_xens_console_and_its_kernel_from_a_bootloader_if_that_is_wanted() {
        let given = |pairs: &[(&str, &str)]| {
            let given = pairs.iter().map(|(name, value)| ((*name).to_owned(), ParamValue::Text((*value).into())));
            let given = params::check(params::XEN_PVM, &given.collect()).unwrap();
            InstanceSpec { hypervisor: "xen-pvm".into(), hvparams: params::fill(params::XEN_PVM, &[&given]), ..vm1() }
        };
        let Boot::Kernel { args, .. } = boot_of(&given(&[("kernel_path", "/boot/vmlinuz")]), vec![], vec![]) else {
            panic!()
        };
        assert_eq!(args, "root=/dev/xvda1 console=hvc0 ro");
        let by_loader = given(&[("kernel_path", "/boot/vmlinuz"), ("use_bootloader", "true"), ("domain_type", "pvh")]);
        assert!(matches!(boot_of(&by_loader, vec![], vec![]), Boot::Disk { .. }));
        let options = xen_options(&HvParams::decode(&by_loader.hvparams));
        assert_eq!(options, XenOptions { pvh: true, ..XenOptions::default() });
    }
}
