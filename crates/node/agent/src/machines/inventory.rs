//! Checks which needs of instances this node meets. [`placement::check`] draws the conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use hypervisor::Offer;
use model::params::HvParams;
use model::{capabilities, hv_key, image};
use network::attachment::Attachment;
use placement::{Inventory, Need, cpu_model};
use protocol::Failure;
use protocol::agent::{Hardware, InstanceSpec, Survey};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::Machines;
use super::spec::vnc_password;
use crate::hypervisors::run_number;
use crate::networks::netlink;

/// Timeout for probing QEMU or a file system.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// The probe timeout for callers that need a quick answer.
const QUICK_PROBE_TIMEOUT: Duration = Duration::from_millis(400);

/// Limits the threads that one query can leave in a hung file system.
const MAX_FILE_THREADS: usize = 8;

impl Machines {
    /// Reports the needs that this node does not meet.
    pub(crate) async fn inventory(&self, survey: &Survey, soon: bool) -> Inventory {
        let (needs, limit) = (&survey.needs, if soon { QUICK_PROBE_TIMEOUT } else { PROBE_TIMEOUT });
        let offer = async {
            let is_wanted = needs.iter().any(|need| matches!(need, Need::CpuType(_)));
            let driver = self.hypervisors.capable(|can| can.cpu_models).pop()?;
            if is_wanted { timeout(limit, driver.offer()).await.ok() } else { None }
        };
        let (offer, files) = tokio::join!(offer, probe_files(needs, limit));
        // After the probes, so that a VM which took its port during them is listed.
        let has_ports = needs.iter().any(|need| matches!(need, Need::VncPort { .. }));
        let listening = if has_ports { self.with_vnc_port().await } else { BTreeSet::new() };
        let mut inventory = Inventory::default();
        for (index, need) in needs.iter().enumerate() {
            let found = match (need, &offer) {
                (Need::Hypervisor(name), Some(Err(error @ hypervisor::Error::MissingBinary { .. })))
                    if capabilities::hypervisor(name).cpu_models =>
                {
                    Some(Err(crate::chain(error)))
                }
                (Need::Hypervisor(name), _) => {
                    Some(self.hypervisors.get(name).map(drop).map_err(|failure| failure.text))
                }
                (Need::Cdrom { path, .. }, _) if path.starts_with(image::PREFIX) => {
                    image::referenced(path).map(|name| self.library_cdrom(name).map(drop))
                }
                (Need::CephPool(pool), _) => self
                    .disks
                    .ceph()
                    .pool_state(*pool)
                    .map(|state| state.map_err(|why| format!("it can't use the Ceph pool: {why}"))),
                (Need::VncPort { instance, .. }, _) if listening.contains(instance) => Some(Ok(())),
                (Need::Bridge { name, vlans }, _) => check_bridge(name, *vlans).await,
                (Need::Machine(_) | Need::CpuType(_), Some(Ok(offer))) => Some(check_offer(need, offer)),
                (Need::Machine(_) | Need::CpuType(_), _) => None,
                _ => files.get(&index).cloned(),
            };
            match found {
                Some(Ok(())) => {}
                Some(Err(why)) => inventory.unmet.push((need.clone(), why)),
                None => inventory.unknown.push(need.clone()),
            }
        }
        inventory.qemu = offer.and_then(Result::ok).map(|offer| summary(&offer, needs));
        if survey.running {
            for running in self.hypervisors.vms(|can| can.cpu_models).await {
                let Some(run) = run_number(&running.run) else { continue };
                let Some(hardware) = self.hardware().get::<Hardware>(run) else { continue };
                inventory.running.insert(run, hardware.needs(&running.machine));
            }
        }
        inventory
    }

    /// Returns the instances whose VMs here may hold their VNC ports. One that was started without its port does not, so
    /// the inspections report that for as long as the port is taken.
    async fn with_vnc_port(&self) -> BTreeSet<String> {
        let mut guests = self.hypervisors.vms(|_| true).await;
        guests.retain(|guest| {
            let hardware = run_number(&guest.run).and_then(|run| self.hardware().get::<Hardware>(run));
            hardware.is_none_or(|hardware| HvParams::decode(&hardware.hvparams).vnc_bind_address.is_some())
        });
        guests.into_iter().map(|guest| guest.instance).collect()
    }

    /// Refuses a machine with a need that the node does not meet.
    pub(crate) async fn check_needs(&self, spec: &InstanceSpec) -> Result<(), Failure> {
        let inventory = self.inventory(&Survey { needs: spec.needs(), running: false }, false).await;
        // A guest starts without a USB device that is missing.
        let Some((need, why)) = inventory.unmet.iter().find(|(need, _)| !matches!(need, Need::Usb(_))) else {
            return Ok(());
        };
        Err(protocol::agent::unmet(&self.config.host_name, need, why))
    }
}

/// Returns the specification without the CDs whose images can't be opened here. Jobs refuse such a start in advance,
/// but for a takeover or a restart after a crash, running without the CD is better than not running.
pub(super) async fn without_missing_cdroms(spec: &InstanceSpec) -> InstanceSpec {
    let mut spec = spec.clone();
    let cdroms: Vec<Need> = spec.needs().into_iter().filter(|need| matches!(need, Need::Cdrom { .. })).collect();
    if cdroms.is_empty() {
        return spec;
    }
    let found = join_all(cdroms.iter().map(probe_file)).await;
    for (need, found) in cdroms.into_iter().zip(found) {
        if let (Need::Cdrom { parameter, .. }, Err(why)) = (need, found) {
            tracing::warn!(instance = spec.name, why, "starting the guest without this CD");
            spec.hvparams.insert(parameter, model::ParamValue::Text(String::new()));
        }
    }
    spec
}

/// Binds as QEMU does. It does not listen, so a QEMU that starts meanwhile still gets the port.
fn check_vnc_port(address: SocketAddr) -> Result<(), String> {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    };
    bind().map_err(|error| format!("its VNC server can't listen on {address} there: {error}"))
}

/// Returns the specification without its VNC port, if that can't be opened here. The reason is that of
/// [`without_missing_cdroms`], and the web interface still shows the screen.
pub(crate) fn without_unusable_vnc_port(mut spec: InstanceSpec) -> InstanceSpec {
    if let Some(Err(why)) = placement::vnc_address(&spec.hvparams, spec.network_port).map(check_vnc_port) {
        tracing::warn!(instance = spec.name, why, "starting the guest without its VNC port");
        spec.hvparams.insert(hv_key!(vnc_bind_address).into(), model::ParamValue::Text(String::new()));
    }
    spec
}

/// Returns by index the results of [`probe_file`] that come within `limit`.
async fn probe_files(needs: &[Need], limit: Duration) -> BTreeMap<usize, Result<(), String>> {
    let probes =
        futures::stream::iter(0..needs.len()).map(|index| async move { (index, probe_file(&needs[index]).await) });
    probes.buffer_unordered(MAX_FILE_THREADS).take_until(tokio::time::sleep(limit)).collect().await
}

/// Runs [`check_file`] on another thread. A file on a hung file system counts as missing.
pub(super) async fn probe_file(need: &Need) -> Result<(), String> {
    let path = match need {
        Need::File { path, .. } | Need::Cdrom { path, .. } | Need::VncPassword(path) | Need::Directory(path) => {
            path.as_str()
        }
        // The user database may be on the network too.
        Need::User(_) => "/etc/passwd",
        Need::Ovmf { .. }
        | Need::Swtpm
        | Need::TrafficControl
        | Need::Firewall
        | Need::KernelDrbd
        | Need::Converter { .. } => "/usr",
        _ => return check_file(need),
    };
    let owned = need.clone();
    crate::mounts::probe(path.as_ref(), move |_| check_file(&owned)).await.map_err(|why| format!("'{path}': {why}"))?
}

/// Checks a need against the file system; other needs pass. Blocks.
fn check_file(need: &Need) -> Result<(), String> {
    match need {
        // Finding its file takes the catalogue.
        Need::Cdrom { path, .. } if path.starts_with(image::PREFIX) => Ok(()),
        Need::File { parameter, path, unprivileged } | Need::Cdrom { parameter, path, unprivileged } => {
            if !Path::new(path).is_file() {
                Err(format!("{parameter} '{path}' is not a file there"))
            } else if *unprivileged && is_for_root_only(Path::new(path)) {
                Err(format!("{parameter} '{path}' can be read only by root there, and QEMU does not run as root"))
            } else {
                Ok(())
            }
        }
        Need::VncPassword(path) => vnc_password(path).map(drop),
        Need::VncPort { address, .. } => check_vnc_port(*address),
        Need::Directory(path) if !Path::new(path).is_dir() => Err(format!("'{path}' is not a directory there")),
        Need::User(name) if matches!(nix::unistd::User::from_name(name), Ok(None)) => {
            Err(format!("security_domain: there is no user '{name}'"))
        }
        Need::HostCpu(cpu) if !Path::new(&format!("/sys/devices/system/cpu/cpu{cpu}")).exists() => {
            Err(format!("cpu_mask names CPU {cpu}, which is not there"))
        }
        Need::Ovmf { secure_boot } => hypervisor::Ovmf { secure_boot: *secure_boot }.check(),
        Need::Swtpm => hypervisor::check_swtpm(),
        Need::Converter { is_windows } => guest_files::reader::check_converter(*is_windows).map(drop),
        Need::Usb(device) if super::usb::find(*device).is_empty() => Err(format!("it has no USB device {device}")),
        Need::TrafficControl => super::limits::check_traffic_control(),
        Need::Firewall => super::firewall::check_node(),
        Need::KernelDrbd => drbd::check().map_err(|error| error.to_string()),
        _ => Ok(()),
    }
}

/// Returns whether the file, or a directory above it, is certainly inaccessible to all users but root. An ACL shows in
/// the group bits.
fn is_for_root_only(path: &Path) -> bool {
    let is_closed = |path: &Path| {
        path.metadata().is_ok_and(|it| it.uid() == 0 && it.mode() & if it.is_dir() { 0o011 } else { 0o044 } == 0)
    };
    path.canonicalize().is_ok_and(|path| path.ancestors().any(is_closed))
}

/// Checks a bridge. Returns `None` if the kernel can't be queried.
async fn check_bridge(name: &str, vlans: bool) -> Option<Result<(), String>> {
    let port = Attachment::Bridged { bridge: name.to_owned(), untagged: vlans.then_some(1), tagged: Vec::new() };
    Some(port.check(&netlink().ok()?).await.map_err(|error| match error {
        network::Error::NoSuchInterface(link) => format!("Missing bridges {link}"),
        error => crate::chain(&error),
    }))
}

fn check_offer(need: &Need, offer: &Offer) -> Result<(), String> {
    match need {
        // Options may follow the name.
        Need::Machine(machine) if !offer.machines.contains(machine.split(',').next().unwrap_or_default()) => {
            Err(format!("its QEMU has no machine type '{machine}'"))
        }
        Need::CpuType(cpu_type) => match cpu_model(cpu_type).filter(|model| !offer.missing.contains_key(*model)) {
            Some(model) => Err(format!("its QEMU has no CPU model '{model}'")),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Returns the part of QEMU's capabilities that is relevant to `needs`.
fn summary(offer: &Offer, needs: &[Need]) -> placement::Qemu {
    let asked = needs.iter().filter_map(|need| match need {
        Need::CpuType(cpu_type) => offer.missing.get_key_value(cpu_model(cpu_type)?),
        _ => None,
    });
    placement::Qemu {
        kvm: offer.kvm,
        features: offer.features.clone(),
        models: offer.models.clone(),
        missing: asked.map(|(model, missing)| (model.clone(), missing.clone())).collect(),
        machines: offer.pc_versions(),
        vendor: offer.vendor.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn a_directory_is_no_cd_image() {
        let need = Need::Cdrom { parameter: "cd".into(), path: "/".into(), unprivileged: false };
        assert!(probe_file(&need).await.is_err_and(|why| why.contains("not a file")));
    }

    #[test]
    fn a_file_that_only_root_can_read_is_of_no_use_to_qemu() {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        let file = directory.path().join("cd.iso");
        fs::write(&file, "").unwrap();
        let need =
            |unprivileged| Need::Cdrom { parameter: "cd".into(), path: file.display().to_string(), unprivileged };
        for (of_directory, of_file, is_readable) in [(0o755, 0o644, true), (0o755, 0o600, false), (0o700, 0o644, false)]
        {
            fs::set_permissions(&directory, Permissions::from_mode(of_directory)).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(of_file)).unwrap();
            assert_eq!(check_file(&need(true)).is_ok(), is_readable, "{of_directory:o}, {of_file:o}");
            assert_eq!(check_file(&need(false)), Ok(()));
        }
    }
}
