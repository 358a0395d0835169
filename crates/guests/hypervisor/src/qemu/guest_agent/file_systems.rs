//! Reads a guest's file systems.
//!
//! The agent executes one command at a time, and `guest-get-fsinfo` visits every mount. So that is the last command of
//! a poll, is sent seldom, and still more seldom to a guest that it keeps busy. Its failure does not count against the
//! agent, on whose answers a health check may rest.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::json;

use super::channel::Channel;
use super::replies::printable;
use super::{GuestAgent, REPLY_TIMEOUT, unless_refused};
use crate::guest::{GuestAgentState, GuestFileSystem};

/// Each failure in a row doubles it.
const READ_INTERVAL: Duration = Duration::from_secs(30);
const MAX_DOUBLINGS: u32 = 6;
/// Maximum number of file systems that are kept of a guest. Each is a series of two metrics.
pub(super) const MAX_FILE_SYSTEMS: usize = 32;
/// Maximum length of a type, in characters.
const MAX_KIND: usize = 32;
/// No real file system is larger, and the encoder of metrics fails from 2^63.
const MAX_BYTES: u64 = 1 << 60;
/// The types that are always full, or are on no disk. The agent does not say how a file system is mounted.
const IGNORED_KINDS: [&str; 12] = [
    "cd9660", "cdfs", "cramfs", "devfs", "devtmpfs", "erofs", "iso9660", "overlay", "romfs", "squashfs", "tmpfs", "udf",
];

/// An element of the result of `guest-get-fsinfo`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Mount {
    /// Its device, or under Windows its volume.
    name: String,
    mountpoint: String,
    r#type: String,
    used_bytes: Option<u64>,
    total_bytes: Option<u64>,
}

/// The last answer, and when the next is due.
#[derive(Debug, Default)]
pub(super) struct Reading {
    found: Option<Vec<GuestFileSystem>>,
    pub due: Option<Instant>,
    failures: u32,
}

impl GuestAgent {
    /// Returns the last answer, unless the agent has stopped answering.
    pub(super) fn file_systems(&self) -> Option<Vec<GuestFileSystem>> {
        let answers = matches!(self.state(), GuestAgentState::Running | GuestAgentState::Frozen);
        self.mounts.lock().found.clone().filter(|_| answers)
    }

    /// Asks the agent if that is due. The guest must not be frozen, and the channel must be synchronized afterwards.
    pub(super) async fn read_file_systems(&self, channel: &mut Channel) {
        if self.mounts.lock().due.is_some_and(|due| Instant::now() < due) {
            return;
        }
        let mounts = unless_refused(channel.call("guest-get-fsinfo", json!({}), REPLY_TIMEOUT).await);
        let found = mounts
            .inspect_err(|error| tracing::debug!(dir = ?self.dir.path(), "cannot read the file systems: {error}"))
            .ok()
            .map(|mounts| writable(mounts.unwrap_or_default()));
        let mut reading = self.mounts.lock();
        let failures = if found.is_some() { 0 } else { (reading.failures + 1).min(MAX_DOUBLINGS) };
        *reading = Reading { found, due: Some(Instant::now() + READ_INTERVAL * (1 << failures)), failures };
    }
}

/// Returns each file system that can fill up once, ordered by mount point. Of too many, it keeps the fullest.
pub(super) fn writable(mut mounts: Vec<Mount>) -> Vec<GuestFileSystem> {
    // Bind mounts and the subvolumes of btrfs repeat a device, and its shortest path names it best.
    mounts.sort_by_key(|mount| mount.mountpoint.len());
    let (mut devices, mut mount_points) = (BTreeSet::new(), BTreeSet::new());
    let keep = |mount: Mount| {
        let total_bytes = mount.total_bytes.filter(|bytes| (1..=MAX_BYTES).contains(bytes))?;
        let (used_bytes, mount_point) = (mount.used_bytes?.min(total_bytes), printable(&mount.mountpoint));
        let kind: String = printable(&mount.r#type).chars().take(MAX_KIND).collect();
        let is_kept = !IGNORED_KINDS.iter().any(|ignored| kind.eq_ignore_ascii_case(ignored))
            && !mount_point.is_empty()
            && (mount.name.is_empty() || devices.insert(mount.name))
            && mount_points.insert(mount_point.clone());
        is_kept.then_some(GuestFileSystem { mount_point, kind, used_bytes, total_bytes })
    };
    let mut kept = Vec::from_iter(mounts.into_iter().filter_map(keep));
    kept.sort_by_key(|it| Reverse(u128::from(it.used_bytes) * 1000 / u128::from(it.total_bytes)));
    kept.truncate(MAX_FILE_SYSTEMS);
    kept.sort_by(|one, other| one.mount_point.cmp(&other.mount_point));
    kept
}

#[cfg(test)]
mod tests {
    use super::super::replies::MAX_TEXT;
    use super::super::tests::{Answer, Guest, mount, refusal, reply};
    use super::*;

    fn kept(mounts: impl IntoIterator<Item = serde_json::Value>) -> Vec<(String, u64)> {
        let found = writable(serde_json::from_value(mounts.into_iter().collect()).unwrap());
        found.into_iter().map(|it| (it.mount_point, it.used_bytes)).collect()
    }

    async fn read_again(agent: &GuestAgent) -> Option<usize> {
        agent.mounts.lock().due = None;
        agent.poll().await;
        agent.file_systems().map(|all| all.len())
    }

    #[test]
    fn only_what_can_fill_up_is_kept_and_only_once() {
        let mounts = [
            mount("vda1", "/var/lib/bound", "ext4", 10),
            mount("vda1", "/", "ext4", 10),
            mount("loop0", "/snap/core", "squashfs", 100),
            mount("sr0", "/media/cd", "iso9660", 100),
            mount("Volume{1}", "D:\\", "CDFS", 100),
            mount("Volume{2}", "C:\\", "NTFS", 700),
            json!({"name": "Volume{3}", "mountpoint": "System Reserved", "type": "NTFS", "disk": []}),
            json!({"name": "vdb", "mountpoint": "/none", "type": "xfs", "used-bytes": 0, "total-bytes": 0}),
            json!({"name": "vdc", "mountpoint": "/huge", "type": "xfs", "used-bytes": 0, "total-bytes": u64::MAX}),
            mount("vdd", "/\u{1b}\n", "xfs", 20),
        ];
        assert_eq!(kept(mounts), [("/".into(), 10), ("C:\\".into(), 100)]);
    }

    #[test]
    fn a_long_list_loses_its_emptiest_entries_and_long_texts_their_ends() {
        let many = kept((0..100).map(|n| mount(&format!("dm-{n}"), &format!("/{n:02}"), "xfs", n)));
        assert_eq!((many.len(), many.last().unwrap().1), (MAX_FILE_SYSTEMS, 99));
        assert_eq!(kept([mount("vda", &"x".repeat(5000), "xfs", 1)]), [("x".repeat(MAX_TEXT), 1)]);
    }

    #[tokio::test]
    async fn a_frozen_guest_is_not_asked_and_keeps_its_file_systems() {
        let guest = Guest::start();
        let agent = guest.client();
        assert_eq!(agent.file_systems(), None);
        assert_eq!(read_again(&agent).await, Some(1));
        agent.freeze(Duration::from_secs(3600)).await.unwrap();
        guest.answer_once("guest-get-fsinfo", reply(json!({"return": []})));
        assert_eq!(read_again(&agent).await, Some(1));
        assert_eq!(agent.thaw().await, Ok(true));
        assert_eq!(read_again(&agent).await, Some(0));
    }

    #[tokio::test]
    async fn a_late_or_bad_answer_costs_only_the_file_systems_and_postpones_the_next_request() {
        let guest = Guest::start();
        let agent = guest.client();
        for (answer, failures) in [(Answer::Late, 1), (reply(json!({"return": [{"name": 7}]})), 2)] {
            guest.answer_once("guest-get-fsinfo", answer);
            assert_eq!((read_again(&agent).await, agent.state()), (None, GuestAgentState::Running));
            agent.poll().await;
            assert_eq!((agent.file_systems(), agent.state()), (None, GuestAgentState::Running));
            assert_eq!(agent.mounts.lock().failures, failures);
        }
        guest.answer_once("guest-get-fsinfo", refusal("disabled"));
        assert_eq!(read_again(&agent).await, Some(0));
        guest.answer_once("guest-get-osinfo", reply(json!({})));
        assert_eq!(read_again(&agent).await, None);
    }
}
