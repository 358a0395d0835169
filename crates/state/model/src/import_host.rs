//! The paths under which a node shows another hypervisor's host, while a user is connected to it for an import.
//!
//! | path below [`DIRECTORY`] | is |
//! |---|---|
//! | `CONNECTION` | the host, as a source with several machines |
//! | `CONNECTION/machines/N` | the descriptor of a machine, as it was fetched |
//! | `CONNECTION/files/N/PATH` | the host's file `/PATH`, as a file of that machine |

pub const DIRECTORY: &str = "/run/cardume/import-hosts";
pub const MACHINES: &str = "machines";
pub const FILES: &str = "files";

/// A path below [`DIRECTORY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPath<'a> {
    pub connection: &'a str,
    pub place: Place,
}

/// What a [`HostPath`] names, with the number of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Host,
    Descriptor(usize),
    File(usize),
}

impl<'a> HostPath<'a> {
    /// Accepts only a normalised path, since the allowed paths do not apply to what this accepts.
    pub fn parse(path: &'a str) -> Option<Self> {
        let parts = Vec::from_iter(path.strip_prefix(DIRECTORY)?.strip_prefix('/')?.split('/'));
        if parts.iter().any(|part| ["", ".", ".."].contains(part)) {
            return None;
        }
        let place = match parts[..] {
            [_] => Place::Host,
            [_, MACHINES, machine] => Place::Descriptor(machine.parse().ok()?),
            [_, FILES, machine, _, ..] => Place::File(machine.parse().ok()?),
            _ => return None,
        };
        Some(Self { connection: parts[0], place })
    }
}

/// Returns the path that a host has for one of its files, given the path on the node.
pub fn path_on_host(path: &str) -> Option<String> {
    let HostPath { place: Place::File(_), .. } = HostPath::parse(path)? else { return None };
    // After the connection, `files` and the machine's number.
    path.strip_prefix(DIRECTORY)?.splitn(5, '/').nth(4).map(|rest| format!("/{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_of_a_host_leads_to_a_file_of_the_node() {
        let place = |rest: &str| HostPath::parse(&format!("{DIRECTORY}{rest}")).map(|path| path.place);
        assert_eq!(place("/old"), Some(Place::Host));
        assert_eq!(place("/old/machines/2"), Some(Place::Descriptor(2)));
        assert_eq!(place("/old/files/2/dev/pve/vm-100-disk-0"), Some(Place::File(2)));
        assert_eq!(path_on_host(&format!("{DIRECTORY}/old/files/2/dev/sdb")).as_deref(), Some("/dev/sdb"));
        for rest in ["", "/", "/..", "2/old", "/old/files/2", "/old/files/x/a", "/old/files/2/../../../a", "/old/a/2"] {
            assert_eq!(place(rest), None, "{rest}");
        }
    }
}
