//! The machine of a run: what an instance's parameters mean to its hypervisor, with disks and interfaces of this node.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use hypervisor::{
    Aio, Boot, DiskBus, DiskSource, DiskSpec, MachineSpec, QemuOptions, QemuUser, RebootBehavior, Vnc, VncTls,
    XenOptions,
};
use model::{DiskAccess, DiskTemplate, ParamValue, Params, RunId};
use nix::fcntl::OFlag;
use placement::CDROMS;
use protocol::agent::{DiskRef, Hardware, InstanceSpec};
use protocol::{ErrorCode, Failure};

use super::disks::Exporting;
use super::{Agent, nics, run_name};
use crate::migration::Records;

/// Disks and CDs that a PC's IDE bus takes.
const IDE_PLACES: usize = 4;
/// How much of a `vnc_password_file` is read.
const VNC_PASSWORD_BYTES: u64 = 4096;

/// The [`Hardware`] of each run.
pub(super) fn hardware(config: &crate::config::Config) -> Records {
    Records(config.run_dir.join("hardware"))
}

impl Agent {
    /// See [`hardware`].
    pub(super) fn hardware(&self) -> Records {
        hardware(&self.config)
    }

    pub(super) fn note_hardware(&self, run: RunId, hardware: &Hardware) -> Result<(), Failure> {
        self.hardware()
            .write(run, hardware)
            .map_err(|error| Failure::failed(format!("the machine of run {run} can't be noted: {error}")))
    }

    /// Refuses parameters of which no machine can be made here.
    pub(super) fn check_machine(&self, spec: &InstanceSpec) -> Result<(), Failure> {
        check(spec).map_err(|why| self.invalid(&why))
    }

    fn invalid(&self, why: &str) -> Failure {
        let text = format!("Hypervisor parameter validation failed on node {}: {why}", self.config.host_name);
        Failure::refused(ErrorCode::EnvironmentError, text)
    }

    /// The machine of a run, with everything that it needs on this node: disks are exported, interfaces made.
    pub(super) async fn machine(
        &self,
        spec: &InstanceSpec,
        run: RunId,
        how: Exporting,
    ) -> Result<MachineSpec, Failure> {
        let memory = number(&spec.beparams, "maxmem");
        let vcpus = u32::try_from(number(&spec.beparams, "vcpus")).unwrap_or(1).saturating_sub(spec.added_vcpus);
        let hv = &spec.hvparams;
        let mut machine = MachineSpec::new(&spec.name, run_name(run), memory, vcpus, Boot::Disk { order: Vec::new() });
        machine.uuid = Some(spec.id.to_string());
        machine.cpu_type = text(hv, "cpu_type");
        machine.machine = text(hv, "machine_version");
        machine.acpi = flag(hv, "acpi", true);
        machine.serial = flag(hv, "serial_console", true);
        machine.localtime = flag(hv, "use_localtime", false);
        machine.reboot = match text(hv, "reboot_behavior").as_deref() {
            Some("exit") => RebootBehavior::Exit,
            _ => RebootBehavior::Reboot,
        };
        machine.cdroms = cdroms(spec);
        machine.vnc = vnc(hv, spec.network_port).map_err(|why| self.invalid(&why))?;
        machine.extra_args = text(hv, "kvm_extra").unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        let user = user(spec).map_err(|why| self.invalid(&why))?;
        machine.qemu = QemuOptions { added_vcpus: spec.added_vcpus, user, ..qemu_options(hv) };
        machine.xen = xen_options(hv);
        let sources = spec.disks.iter().map(|disk| self.source(disk, run, how));
        let sources = futures::future::try_join_all(sources).await?;
        for (disk, source) in spec.disks.iter().zip(sources) {
            machine.disks.push(in_machine(disk, tuned(hv, disk.template, source)));
        }
        if spec.hypervisor != "fake" {
            for nic in &spec.nics {
                machine.nics.push(nics::make(spec, hv, nic).await?);
            }
        }
        machine.boot = boot(spec, machine.cdrom_ids(), machine.nics.iter().map(|nic| nic.id.clone()).collect());
        let (disks, nics) = (spec.disks.iter().map(Into::into).collect(), spec.nics.clone());
        self.note_hardware(
            run,
            &Hardware {
                hvparams: hv.clone(),
                nics,
                disks,
                added_vcpus: spec.added_vcpus,
                unsure: None,
                ejected: spec.ejected.clone(),
            },
        )?;
        Ok(machine)
    }
}

pub(super) fn is_xen(hypervisor: &str) -> bool {
    hypervisor.starts_with("xen-")
}

fn check(spec: &InstanceSpec) -> Result<(), String> {
    let hv = &spec.hvparams;
    spec.needs()
        .iter()
        .filter(|need| **need != placement::Need::KernelDrbd)
        .try_for_each(super::inventory::check_file)?;
    let QemuOptions { topology, disk_bus, max_vcpus, cpus, .. } = qemu_options(hv);
    if (1..number(&spec.beparams, "vcpus")).contains(&max_vcpus) || max_vcpus > 255 {
        return Err(format!("cpu_max={max_vcpus} has to be between its vcpus and 255"));
    }
    if number(hv, "virtio_net_queues") > 32 {
        return Err("virtio_net_queues can be 32 at the most".into());
    }
    let (vcpus, given) = (
        number(&spec.beparams, "vcpus").max(max_vcpus),
        topology.iter().fold(1u64, |all, it| all.saturating_mul(*it.max(&1))),
    );
    if !vcpus.is_multiple_of(given) || !topology.contains(&0) && vcpus != given {
        return Err(format!("cpu_sockets, cpu_cores and cpu_threads don't multiply to its {vcpus} vcpus"));
    }
    if disk_bus == DiskBus::Ide && spec.disks.len() + cdroms(spec).len() > IDE_PLACES {
        return Err(format!("disk_type=ide has room for {IDE_PLACES} disks and CDs"));
    }
    if disk_bus == DiskBus::Ide && spec.disks.iter().any(|disk| disk.disk.access == DiskAccess::Ro) {
        return Err("disk_type=ide has no disks that are only read".into());
    }
    if text(hv, "boot_order").as_deref() == Some("cdrom")
        && (cdroms(spec).is_empty() || text(hv, "kernel_path").is_some())
    {
        return Err("boot_order=cdrom needs a cdrom_image_path, and an empty kernel_path".into());
    }
    if spec.hypervisor == "kvm"
        && let Some(cpu) = cpus.iter().find(|cpu| !Path::new(&format!("/sys/devices/system/cpu/cpu{cpu}")).exists())
    {
        return Err(format!("cpu_mask names CPU {cpu}, which is not there"));
    }
    user(spec)?;
    vnc(hv, None).map(drop)
}

/// Whom QEMU is to run as.
fn user(spec: &InstanceSpec) -> Result<QemuUser, String> {
    let (hv, pool) = (&spec.hvparams, spec.uid_pool.ranges());
    let name = match (text(hv, "security_model").as_deref(), text(hv, "security_domain")) {
        (Some("user"), Some(name)) => name,
        (Some("user"), None) | (_, Some(_)) => return Err("security_model=user and security_domain go together".into()),
        (Some("pool"), None) if pool.is_empty() => {
            return Err("security_model=pool needs user ids: 'gnt-cluster modify --uid-pool=4000-4019'".into());
        }
        (Some("pool"), None) => return Ok(QemuUser::Pool(pool.to_vec())),
        _ => return Ok(QemuUser::Shared),
    };
    match nix::unistd::User::from_name(&name) {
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

/// What was meant to protect a screen is never passed over.
fn vnc(hv: &Params, port: Option<u16>) -> Result<Option<Vnc>, String> {
    let Some(address) = text(hv, "vnc_bind_address") else { return Ok(None) };
    let address: std::net::IpAddr = address.parse().map_err(|_| format!("'{address}' is no vnc_bind_address"))?;
    let password = text(hv, "vnc_password_file").map(|path| vnc_password(&path));
    let tls = match (flag(hv, "vnc_tls", false), text(hv, "vnc_x509_path"), flag(hv, "vnc_x509_verify", false)) {
        (false, None, false) => None,
        (true, None, false) => Some(VncTls::Anonymous),
        (true, Some(folder), verify) if Path::new(&folder).is_dir() => {
            Some(VncTls::X509 { folder: folder.into(), verify })
        }
        _ => return Err("certificates for VNC need vnc_tls=true, and a folder as vnc_x509_path".into()),
    };
    let password = password.transpose()?;
    Ok(port.map(|port| Vnc { address: (address, port).into(), password, tls }))
}

pub(super) fn qemu_options(hv: &Params) -> QemuOptions {
    let with_screen = |usual: &str| text(hv, "vnc_bind_address").map(|_| usual.to_owned());
    QemuOptions {
        topology: ["cpu_sockets", "cpu_cores", "cpu_threads"].map(|name| number(hv, name)),
        max_vcpus: number(hv, "cpu_max"),
        added_vcpus: 0,
        cpus: text(hv, "cpu_mask").and_then(|mask| model::params::parse_cpus(&mask)).unwrap_or_default(),
        user: QemuUser::Shared,
        disk_bus: match text(hv, "disk_type").as_deref() {
            Some("ide") => DiskBus::Ide,
            Some("scsi-hd") => DiskBus::Scsi,
            _ => DiskBus::Virtio,
        },
        firmware: text(hv, "uefi_firmware_path").map(PathBuf::from),
        vga: text(hv, "vga").or_else(|| with_screen("std")),
        pointer: text(hv, "usb_mouse").or_else(|| with_screen("tablet")),
        keymap: text(hv, "keymap"),
    }
}

/// With `disk_cache` and `disk_aio`. A disk that another node may write to is never cached: the cache would not know.
pub(super) fn tuned(hv: &Params, template: DiskTemplate, mut source: DiskSource) -> DiskSource {
    if let DiskSource::File { direct, aio, .. } = &mut source {
        let is_local = matches!(template, DiskTemplate::File | DiskTemplate::Plain);
        *direct &= !(is_local && text(hv, "disk_cache").as_deref() == Some("writeback"));
        *aio = match text(hv, "disk_aio").as_deref() {
            Some("native") if *direct => Aio::Native,
            Some("io_uring") => Aio::IoUring,
            _ => Aio::Threads,
        };
    }
    source
}

pub(super) fn disk_id(slot: u8) -> String {
    format!("disk{slot}")
}

/// A disk as a machine has it.
pub(super) fn in_machine(disk: &DiskRef, source: DiskSource) -> DiskSpec {
    DiskSpec { id: disk_id(disk.slot), slot: disk.slot, source, read_only: disk.disk.access == DiskAccess::Ro }
}

/// Where the guest's system comes from. Xen's paravirtualised guests have another name for the console, and look for their
/// kernel on the disk with a bootloader.
fn boot(spec: &InstanceSpec, cdroms: Vec<String>, nics: Vec<String>) -> Boot {
    let hv = &spec.hvparams;
    match text(hv, "kernel_path").filter(|_| !flag(hv, "use_bootloader", false)) {
        Some(kernel) => {
            let mut args = vec![format!("root={}", text(hv, "root_path").unwrap_or_default())];
            if flag(hv, "serial_console", true) {
                let console = if is_xen(&spec.hypervisor) { "hvc0" } else { "ttyS0" };
                args.push(format!("console={console}"));
            }
            args.extend(text(hv, "kernel_args"));
            Boot::Kernel {
                kernel: PathBuf::from(kernel),
                initrd: text(hv, "initrd_path").map(PathBuf::from),
                args: args.join(" "),
            }
        }
        None => {
            let disks: Vec<String> = spec.disks.iter().map(|disk| disk_id(disk.slot)).collect();
            let order = match text(hv, "boot_order").as_deref() {
                Some("network" | "nc") => [nics, disks].concat(),
                Some("cdrom") => [cdroms, disks, nics].concat(),
                // Xen's letters say also from what it is never booted.
                Some("c") => disks,
                Some("d") => cdroms,
                Some("cd") => [disks, cdroms].concat(),
                Some("dc") => [cdroms, disks].concat(),
                Some("cn") => [disks, nics].concat(),
                Some("n") => nics,
                _ => [disks, cdroms, nics].concat(),
            };
            Boot::Disk { order }
        }
    }
}

fn xen_options(hv: &Params) -> XenOptions {
    let usual = XenOptions::default();
    let percent = |name, usual: u32| hv.get(name).map_or(usual, |_| u32::try_from(number(hv, name)).unwrap_or(usual));
    XenOptions {
        pvh: text(hv, "domain_type").as_deref() == Some("pvh"),
        bootloader: (
            text(hv, "bootloader_path").unwrap_or(usual.bootloader.0),
            text(hv, "bootloader_args").unwrap_or_default(),
        ),
        disk_prefix: text(hv, "blockdev_prefix").unwrap_or(usual.disk_prefix),
        cpus: text(hv, "cpu_mask").unwrap_or(usual.cpus),
        cpu_weight: percent("cpu_weight", usual.cpu_weight),
        cpu_cap: percent("cpu_cap", usual.cpu_cap),
        hap: flag(hv, "hap", usual.hap),
        tsc_mode: text(hv, "tsc_mode").unwrap_or(usual.tsc_mode),
        pae: flag(hv, "pae", usual.pae),
        viridian: flag(hv, "viridian", usual.viridian),
        cpuid: text(hv, "cpuid"),
        vif_script: text(hv, "vif_script").unwrap_or(usual.vif_script),
    }
}

/// A parameter's text; `None` if it is empty or not set.
pub(super) fn text(params: &Params, name: &str) -> Option<String> {
    params.get(name).and_then(ParamValue::as_text).filter(|text| !text.is_empty()).map(str::to_owned)
}

fn flag(params: &Params, name: &str, default: bool) -> bool {
    params.get(name).and_then(ParamValue::as_bool).unwrap_or(default)
}

pub(super) fn number(params: &Params, name: &str) -> u64 {
    params.get(name).and_then(ParamValue::as_int).and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use model::params;

    use super::*;
    use crate::agent::guests::tests::vm1;

    /// A guest of QEMU with four CPUs, and parameters as they are typed.
    fn kvm(typed: &str) -> InstanceSpec {
        let given = typed.split(',').filter_map(|pair| pair.split_once('='));
        let given = given.map(|(name, value)| (name.to_owned(), ParamValue::Text(value.into()))).collect();
        let hvparams = params::fill(params::KVM, &[&params::check(params::KVM, &given).unwrap()]);
        InstanceSpec {
            hypervisor: "kvm".into(),
            hvparams,
            beparams: [("vcpus".into(), ParamValue::Int(4))].into(),
            ..vm1()
        }
    }

    #[test]
    fn a_guest_boots_from_what_it_has() {
        let tried = |typed| boot(&kvm(typed), vec!["cdrom0".into()], vec!["nic1".into()]);
        assert_eq!(tried(""), Boot::Disk { order: vec!["cdrom0".into(), "nic1".into()] });
        assert_eq!(tried("boot_order=network"), Boot::Disk { order: vec!["nic1".into()] });
    }

    #[test]
    fn parameters_that_make_no_machine_are_refused() {
        assert_eq!(check(&kvm("cpu_sockets=2,vnc_bind_address=::1,vnc_tls=true")), Ok(()));
        for (typed, why) in [
            ("cpu_mask=1023", "CPU 1023"),
            ("security_model=user", "go together"),
            ("security_model=user,security_domain=root", "never run as root"),
            ("security_model=pool", "--uid-pool"),
            ("cpu_cores=3", "4 vcpus"),
            ("cpu_max=3", "between its vcpus"),
            ("cpu_sockets=1,cpu_cores=2,cpu_threads=1", "4 vcpus"),
            ("cdrom2_image_path=/", "not a file"),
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
    fn only_disks_of_one_node_are_cached() {
        let file = |direct, aio| DiskSource::File { path: "/disk".into(), direct, aio };
        let hv = kvm("disk_cache=writeback,disk_aio=native").hvparams;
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
        let Boot::Kernel { args, .. } = boot(&given(&[("kernel_path", "/boot/vmlinuz")]), vec![], vec![]) else {
            panic!()
        };
        assert_eq!(args, "root=/dev/xvda1 console=hvc0 ro");
        let by_loader = given(&[("kernel_path", "/boot/vmlinuz"), ("use_bootloader", "true"), ("domain_type", "pvh")]);
        assert!(matches!(boot(&by_loader, vec![], vec![]), Boot::Disk { .. }));
        let options = xen_options(&by_loader.hvparams);
        assert_eq!(options, XenOptions { pvh: true, ..XenOptions::default() });
    }
}
