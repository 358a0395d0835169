//! libvirt: `virsh(1)`, on a read-only connection.

use protocol::import_hosts::MachineState;

use super::{Listed, SEPARATOR, Volume, quote};

/// Without a URI, a user other than root would get an empty session of their own.
const VIRSH: &str = "virsh --readonly --connect \"${LIBVIRT_DEFAULT_URI:-qemu:///system}\"";
/// Printed for a device that can't be examined.
const UNKNOWN: &str = "unknown";

pub(super) fn list() -> String {
    format!("all=$({VIRSH} list --all --uuid)\nfor id in $all; do {VIRSH} dominfo $id || true; echo {SEPARATOR}; done")
}

/// Returns a value in the output of `dominfo`.
fn value<'a>(info: &'a str, key: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':')).map(str::trim)
}

pub(super) fn machines(output: &str) -> Vec<Listed> {
    let machine = |info: &str| Listed::new(value(info, "UUID")?, value(info, "Name")?, state(info));
    output.split(&format!("\n{SEPARATOR}\n")).filter_map(machine).collect()
}

pub(super) fn ask_state(id: &str) -> String {
    format!("{VIRSH} dominfo {id}")
}

pub(super) fn state(info: &str) -> MachineState {
    match value(info, "State") {
        Some("shut off") if value(info, "Managed save") == Some("yes") => MachineState::Suspended,
        Some("shut off") => MachineState::Stopped,
        Some("running" | "idle" | "in shutdown") => MachineState::Running,
        Some("paused" | "pmsuspended") => MachineState::Suspended,
        _ => MachineState::Unknown,
    }
}

pub(super) fn print_descriptor(id: &str) -> String {
    format!("{VIRSH} dumpxml --inactive {id}")
}

/// The importer refuses a descriptor that can't be parsed, and gives the reason.
pub(super) fn volumes(descriptor: &str) -> Vec<Volume> {
    let Ok(document) = roxmltree::Document::parse(descriptor) else { return Vec::new() };
    let volume = |source: roxmltree::Node<'_, '_>| {
        let (pool, name) = (source.attribute("pool")?, source.attribute("volume")?);
        let print_path = format!("{VIRSH} vol-path --pool={} --vol={}", quote(pool), quote(name));
        Some(Volume { name: format!("{pool}/{name}"), print_path })
    };
    document.descendants().filter(|element| element.has_tag_name("source")).filter_map(volume).collect()
}

/// Returns the paths of the disks that are given as block devices.
pub(super) fn devices(descriptor: &str) -> Vec<String> {
    let Ok(document) = roxmltree::Document::parse(descriptor) else { return Vec::new() };
    let disks = document.descendants().filter(|it| it.has_tag_name("disk") && it.attribute("device") != Some("cdrom"));
    let sources = disks.flat_map(|disk| disk.descendants()).filter(|element| element.has_tag_name("source"));
    sources.filter_map(|source| source.attribute("dev").map(str::to_owned)).collect()
}

/// Lists a block device with all that lie beneath it, and prints nothing for a file.
pub(super) fn print_layers(path: &str) -> String {
    let path = quote(path);
    format!(
        "! test -b {path} || lsblk --inverse --noheadings --raw --output TRAN,TYPE,KNAME -- {path} || echo {UNKNOWN}"
    )
}

/// How the kernel's names of devices begin whose data is also on other hosts.
const NETWORK_DRIVERS: [&str; 4] = ["drbd", "rbd", "nbd", "etherd"];

/// Whether one of those layers leads to storage that several hosts can have at once.
pub(super) fn may_be_shared(layers: &str) -> bool {
    let is_remote = |word: &str| ["iscsi", "fc", "fcoe", "srp", "tcp", "rdma", "mpath", UNKNOWN].contains(&word);
    let is_replicated = |word: &str| NETWORK_DRIVERS.iter().any(|driver| word.starts_with(driver));
    layers.split_whitespace().any(|word| is_remote(word) || is_replicated(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_shared_if_any_layer_beneath_it_is() {
        let descriptor = "<domain><disk><source dev='/dev/san/a'/></disk><disk device='cdrom'><source dev='/dev/sr0'/>\
                          </disk><disk><source file='/b'/></disk><interface><source dev='eth0'/></interface></domain>";
        assert_eq!(devices(descriptor), ["/dev/san/a"]);
        for layers in [" lvm dm-3\n part sdb1\niscsi disk sdb\n", " mpath dm-0\n", " disk drbd1000\n", "unknown\n"] {
            assert!(may_be_shared(layers), "{layers}");
        }
        for layers in ["", " lvm dm-3\nnvme part nvme0n1p2\nnvme disk nvme0n1\n", " disk zd16\n"] {
            assert!(!may_be_shared(layers), "{layers}");
        }
    }

    #[test]
    fn a_domain_with_saved_memory_is_not_stopped() {
        let info =
            |saved| format!("Name:           State: running\nState:          shut off\nManaged save:   {saved}\n");
        assert_eq!(state(&info("no")), MachineState::Stopped);
        assert_eq!(state(&info("yes")), MachineState::Suspended);
        assert_eq!(state("State:          crashed\n"), MachineState::Unknown);
    }
}
