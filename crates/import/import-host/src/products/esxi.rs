//! ESXi: `vim-cmd`, which works with the free licence too. Its output has no specification.

use protocol::import_hosts::MachineState;

use super::Listed;

pub(super) const LIST: &str = "vim-cmd vmsvc/getallvms";

/// Reads the columns `Vmid Name File …`, where a file is `[DATASTORE] PATH.vmx`. Names and paths may have single spaces.
/// The last column is an annotation, which may have several lines. The states are still unknown.
pub(super) fn machines(output: &str) -> Vec<Listed> {
    let machine = |line: &str| {
        let (id, rest) = line.split_once(' ').filter(|(id, _)| id.bytes().all(|byte| byte.is_ascii_digit()))?;
        let (name, file) = rest.trim_start().split_once("  [")?;
        let (datastore, path) = file.split_once(".vmx  ")?.0.split_once("] ")?;
        let path = format!("/vmfs/volumes/{datastore}/{path}.vmx");
        Some(Listed { path, ..Listed::new(id, name, MachineState::Unknown)? })
    };
    output.lines().filter_map(machine).collect()
}

pub(super) fn ask_state(id: &str) -> String {
    format!("vim-cmd vmsvc/power.getstate {id}")
}

pub(super) fn state(output: &str) -> MachineState {
    match output.trim().lines().last() {
        Some("Powered off") => MachineState::Stopped,
        Some("Powered on") => MachineState::Running,
        Some("Suspended") => MachineState::Suspended,
        _ => MachineState::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_paths_may_have_spaces_and_brackets() {
        let output = "Skipping invalid VM '9'
Vmid      Name                    File                     Guest OS       Version   Annotation
1      db [old]   [datastore1 (2)] db [old]/db [old].vmx   debian10_64Guest   vmx-19    Since
2019 in use
12     web        [nas] web/web.vmx                        otherGuest         vmx-14
";
        let found = machines(output).into_iter();
        let found = Vec::from_iter(found.map(|it| format!("{}|{}|{}", it.machine.id, it.machine.name, it.path)));
        let db = "1|db [old]|/vmfs/volumes/datastore1 (2)/db [old]/db [old].vmx";
        assert_eq!(found, [db, "12|web|/vmfs/volumes/nas/web/web.vmx"]);
    }
}
