//! libvirt: `virsh(1)`, on a read-only connection.

use protocol::import_hosts::MachineState;

use super::{Listed, SEPARATOR, Volume, quote};

/// Without a URI, a user other than root would get an empty session of their own.
const VIRSH: &str = "virsh --readonly --connect \"${LIBVIRT_DEFAULT_URI:-qemu:///system}\"";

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_with_saved_memory_is_not_stopped() {
        let info =
            |saved| format!("Name:           State: running\nState:          shut off\nManaged save:   {saved}\n");
        assert_eq!(state(&info("no")), MachineState::Stopped);
        assert_eq!(state(&info("yes")), MachineState::Suspended);
        assert_eq!(state("State:          crashed\n"), MachineState::Unknown);
    }
}
