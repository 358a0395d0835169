//! Proxmox VE: `qm(1)` and `pvesm(1)`. They see the machines of one node of a cluster.

use protocol::import_hosts::MachineState;

use super::{Listed, Volume, quote};

pub(super) const LIST: &str = "qm list";
/// The keys that can name a volume, without their numbers.
const DRIVES: [&str; 5] = ["ide", "sata", "scsi", "virtio", "efidisk"];

/// Reads the columns `VMID NAME STATUS MEM(MB) BOOTDISK(GB) PID`. A machine without a name is listed as `VM 100`.
pub(super) fn machines(output: &str) -> Vec<Listed> {
    let machine = |line: &str| match &Vec::from_iter(line.split_whitespace())[..] {
        [id, name @ .., status, _memory, _disk, _pid] => Listed::new(id, &name.join(" "), status_of(status)),
        _ => None,
    };
    output.lines().filter_map(machine).collect()
}

fn status_of(word: &str) -> MachineState {
    match word {
        "stopped" => MachineState::Stopped,
        "running" => MachineState::Running,
        "paused" | "suspended" => MachineState::Suspended,
        _ => MachineState::Unknown,
    }
}

pub(super) fn ask_state(id: &str) -> String {
    format!("qm status {id}")
}

/// A hibernated machine has the status `stopped`, and a lock.
pub(super) fn state(output: &str, descriptor: &str) -> MachineState {
    if settings(descriptor).any(|setting| setting == ("lock", "suspended")) {
        return MachineState::Suspended;
    }
    output.trim().strip_prefix("status: ").map_or(MachineState::Unknown, status_of)
}

/// This directory has only the machines of its own node, so the command fails for one that has moved.
pub(super) fn print_descriptor(id: &str) -> String {
    format!("cat /etc/pve/qemu-server/{id}.conf")
}

/// Returns the current settings, which precede those of the snapshots.
fn settings(descriptor: &str) -> impl Iterator<Item = (&str, &str)> {
    let current = descriptor.lines().take_while(|line| !line.starts_with('['));
    current.filter_map(|line| line.split_once(':')).map(|(key, value)| (key, value.trim()))
}

pub(super) fn volumes(descriptor: &str) -> Vec<Volume> {
    let is_drive = |key: &str| DRIVES.contains(&key.trim_end_matches(|character: char| character.is_ascii_digit()));
    let disks = settings(descriptor).filter(|(key, value)| is_drive(key) && !value.contains("media=cdrom"));
    let names = disks.filter_map(|(_, value)| {
        value.split(',').find_map(|part| match part.split_once('=') {
            None => Some(part),
            Some(("file" | "volume", name)) => Some(name),
            Some(_) => None,
        })
    });
    // A path needs no lookup, and a name must not pass for an option.
    let names = names.filter(|name| name.starts_with(|first: char| first.is_ascii_alphanumeric()));
    names.map(|name| Volume { name: name.into(), print_path: format!("pvesm path {}", quote(name)) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_are_listed_with_or_without_a_name() {
        let output = "      VMID NAME                 STATUS     MEM(MB)    BOOTDISK(GB) PID
       100 web                  running    2048              32.00 1234
       101 VM 101               stopped    512                0.00 0
";
        let found = machines(output).into_iter().map(|listed| listed.machine);
        let found = Vec::from_iter(found.map(|machine| format!("{}|{}|{}", machine.id, machine.name, machine.state)));
        assert_eq!(found, ["100|web|running", "101|VM 101|stopped"]);
    }

    #[test]
    fn only_a_machine_that_was_shut_down_is_stopped() {
        assert_eq!(state("status: stopped\n", "name: a\n[old]\nlock: suspended\n"), MachineState::Stopped);
        assert_eq!(state("status: stopped\n", "lock: suspended\n"), MachineState::Suspended);
        assert_eq!(state("", ""), MachineState::Unknown);
    }

    #[test]
    fn the_current_disks_are_looked_up() {
        let descriptor = "scsihw: lsi\nide2: local:iso/a.iso,media=cdrom\nscsi0: tank:vm-1-disk-0,size=4G\n\
                          sata1: size=1G,file=a:b c\nvirtio0: /dev/sdb\nunused0: tank:x\n[old]\nscsi1: tank:y\n";
        let commands = Vec::from_iter(volumes(descriptor).into_iter().map(|volume| volume.print_path));
        assert_eq!(commands, ["pvesm path tank:vm-1-disk-0", "pvesm path 'a:b c'"]);
    }
}
