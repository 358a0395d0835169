//! Chooses the UID of a run. Processes of one UID can signal and trace each other, and open each other's disks.
//!
//! All runs keep the driver's group, so that a file can be given to every guest without being readable by all users.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use program::{Limit, Program};

use super::QemuConfig;
use crate::error::{Error, Result};
use crate::machine::{MachineSpec, QemuUser};

/// More UIDs than Linux can have processes (2^22). They are above those of subordinate IDs and of systemd's containers,
/// and below 2^31, which some programs take for negative.
const OWN_RANGE: (u32, u32) = (1_900_000_000, 1_909_999_999);
/// For a node in a container that has only 65,536 UIDs: between systemd's users of containers and its dynamic ones.
const SMALL_RANGE: (u32, u32) = (60_706, 61_183);
/// Timeout for trying an access, which never ends on a mount that hangs.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Held from choosing a free UID until a process uses it.
static RESERVATION: Mutex<()> = Mutex::new(());

/// The driver's own user, which all runs had before they got UIDs of their own.
#[derive(Clone, Copy)]
pub(super) struct SharedUser {
    pub uid: u32,
    pub gid: u32,
}

impl SharedUser {
    pub fn of(config: &QemuConfig) -> Self {
        Self { uid: config.uid, gid: config.gid }
    }

    /// Returns whether this user has the access that an option of `test` names, and a run with its own UID has not.
    pub fn is_needed(self, access: &str, path: &Path) -> bool {
        self.try_access(local_range().0, access, path) == Some(false) && self.passes(self.uid, access, path)
    }

    /// Returns whether a user is known to have the access.
    pub fn passes(self, uid: u32, access: &str, path: &Path) -> bool {
        self.try_access(uid, access, path) == Some(true)
    }

    /// The access is tried, because ACLs and file servers decide too. `None` after a timeout, which is no reason to give a
    /// run the shared UID.
    fn try_access(self, uid: u32, access: &str, path: &Path) -> Option<bool> {
        let test = Program::new("test", Limit::Total(ACCESS_TIMEOUT)).args([access]).args([path]);
        match test.with_user(uid, self.gid).run_blocking() {
            Err(program::Error::TimedOut(_)) => None,
            outcome => Some(outcome.is_ok()),
        }
    }
}

/// Returns the UID, and the guard to hold until QEMU has been spawned.
pub(super) fn choose(config: &QemuConfig, spec: &MachineSpec) -> Result<(u32, Option<MutexGuard<'static, ()>>)> {
    let ranges = match &spec.qemu.user {
        QemuUser::Shared => return Ok((config.uid, None)),
        QemuUser::Own(uid) => return Ok((*uid, None)),
        QemuUser::Pool(ranges) => ranges.clone(),
        QemuUser::Auto => vec![local_range()],
    };
    let reservation = RESERVATION.lock();
    let taken = users_of_processes().map_err(Error::io("list the users of running processes"))?;
    let mut all = ranges.iter().flat_map(|(first, last)| *first..=*last);
    let uid = all.find(|uid| *uid != config.uid && !taken.contains(uid)).ok_or_else(|| Error::BadSpec {
        instance: spec.instance.clone(),
        problem: "all user ids of the pool are in use here; 'cardume cluster modify --add-uids' gives security_model=pool more"
            .into(),
    })?;
    Ok((uid, Some(reservation)))
}

/// Returns whether a process has its UID from [`QemuUser::Auto`].
pub(super) fn has_automatic_uid(pid: i32) -> bool {
    let (first, last) = local_range();
    std::fs::metadata(format!("/proc/{pid}")).is_ok_and(|process| (first..=last).contains(&process.uid()))
}

fn local_range() -> (u32, u32) {
    // Without user namespaces there is no map, and every UID exists.
    std::fs::read_to_string("/proc/self/uid_map").map_or(OWN_RANGE, |map| own_range(&map))
}

/// Returns the range that exists in a user namespace with this `uid_map`.
fn own_range(uid_map: &str) -> (u32, u32) {
    let covers = |line: &str| match Vec::from_iter(line.split_whitespace().map(str::parse::<u64>))[..] {
        [Ok(first), _, Ok(count)] => first <= OWN_RANGE.0.into() && first + count > OWN_RANGE.1.into(),
        _ => false,
    };
    if uid_map.lines().any(covers) { OWN_RANGE } else { SMALL_RANGE }
}

/// Returns the real, effective and saved UIDs of all processes. Allocations are not recorded anywhere, so this
/// stays correct after a crash.
fn users_of_processes() -> std::io::Result<BTreeSet<u32>> {
    let mut users = BTreeSet::new();
    for entry in std::fs::read_dir("/proc")? {
        // Skip entries that are not processes or have just exited. A process name need not be UTF-8.
        let Ok(status) = std::fs::read(entry?.path().join("status")) else { continue };
        let status = String::from_utf8_lossy(&status);
        let ids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
        users.extend(ids.split_whitespace().filter_map(|id| id.parse::<u32>().ok()));
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_gets_uids_that_it_has() {
        assert_eq!(own_range("         0          0 4294967295\n"), OWN_RANGE);
        assert_eq!(own_range("0 100000 65536\n"), SMALL_RANGE);
    }
}
