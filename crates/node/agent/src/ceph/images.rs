//! The commands on one RBD image.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use hypervisor::RbdImage;
use model::SnapshotId;
use nix::errno::Errno;
use protocol::Failure;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::Instant;

use super::CHECK_INTERVAL;
use super::programs::{COMMAND_TIMEOUT, Programs, unless};

/// Ends the mark of the programs that open images.
pub(super) const MARK: &str = "/image";
/// Ceph's defaults, which the owner may have changed. X6 needs the lock, and the object map lets commands skip holes.
const FEATURES: &str = "layering,exclusive-lock,object-map,fast-diff,deep-flatten";
/// Other snapshots of an image are its owner's, and are removed only with it.
const SNAPSHOT_PREFIX: &str = "cardume-";
/// A week. With this option, the other commands of Ceph 16 fail to break the lock of a dead client.
const EVICTION_EXPIRY: &str = "--rbd_blocklist_expire_seconds=604800";
/// Timeout for a command that visits every object.
const LONG_TIMEOUT: Duration = Duration::from_secs(3600);
/// Bytes of the largest image whose changes are located within its objects. That takes 16,384 requests.
const MAX_EXACT_DIFF: u64 = 64 << 30;
/// Timeout for a diff, of which there may be two. A backup that waits for them would count as stalled after ten minutes.
const DIFF_TIMEOUT: Duration = Duration::from_secs(240);
/// Timeout for other clients to close an image. Ceph notices a killed one after 30 s.
const WATCH_TIMEOUT: Duration = Duration::from_secs(45);

/// An RBD image, which need not exist.
#[derive(Clone)]
pub(crate) struct Image {
    pub(super) programs: Programs,
    pool: String,
    name: String,
}

/// A client that holds an image's lock.
#[derive(Deserialize)]
pub(super) struct Holder {
    id: String,
    locker: String,
    /// `ADDRESS:0/NONCE`.
    pub address: String,
}

pub(super) fn snapshot_name(id: SnapshotId) -> String {
    format!("{SNAPSHOT_PREFIX}{id}")
}

impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pool, self.name)
    }
}

impl Image {
    pub(super) fn new(mut programs: Programs, pool: &str, name: String) -> Self {
        programs.mark += MARK;
        Self { programs, pool: pool.to_owned(), name }
    }

    /// Describes it for QEMU.
    pub fn source(&self) -> RbdImage {
        let (user, config) = (self.programs.connection.guest.name.clone(), self.programs.guest_config());
        RbdImage { pool: self.pool.clone(), image: self.name.clone(), user, config }
    }

    fn at(&self, snapshot: SnapshotId) -> String {
        format!("{self}@{}", snapshot_name(snapshot))
    }

    /// Creates it, unless it exists.
    pub async fn create(&self, size_mib: u64) -> Result<(), Failure> {
        let arguments = ["create", &self.to_string(), "--size", &format!("{size_mib}M"), "--image-feature", FEATURES];
        unless(Errno::EEXIST, self.programs.run("rbd", &arguments, COMMAND_TIMEOUT).await)?;
        Ok(())
    }

    /// Returns its size in bytes, or `None` if it does not exist.
    pub async fn size(&self) -> Result<Option<u64>, Failure> {
        #[derive(Deserialize)]
        struct Info {
            size: u64,
        }
        let info = self.programs.query::<Info>("rbd", &["info", &self.to_string()], COMMAND_TIMEOUT).await;
        Ok(unless(Errno::ENOENT, info)?.map(|info| info.size))
    }

    /// Returns the bytes of the objects that it and its snapshots have, by their object maps.
    pub async fn used_bytes(&self) -> Result<u64, Failure> {
        #[derive(Deserialize)]
        struct Usage {
            /// Each snapshot and the image itself, with what was written since the one before.
            images: Vec<Layer>,
        }
        #[derive(Deserialize)]
        struct Layer {
            used_size: u64,
        }
        let usage: Usage = self.programs.query("rbd", &["du", &self.to_string()], COMMAND_TIMEOUT).await?;
        Ok(usage.images.iter().map(|layer| layer.used_size).fold(0, u64::saturating_add))
    }

    /// Grows it, unless it has that size or more.
    pub async fn grow(&self, size_mib: u64) -> Result<(), Failure> {
        if self.size().await? < Some(size_mib << 20) {
            let arguments = ["resize", "--no-progress", "--size", &format!("{size_mib}M"), &self.to_string()];
            self.programs.run("rbd", &arguments, COMMAND_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Removes it with its snapshots, if it exists.
    pub async fn remove(&self) -> Result<(), Failure> {
        self.evict(&self.lock_holders().await?).await?;
        // Before the snapshots go, so that a refusal leaves everything. Another node may still export one.
        let deadline = Instant::now() + WATCH_TIMEOUT;
        while self.is_watched().await? {
            if Instant::now() > deadline {
                return Err(Failure::failed(format!("a client still has the image open; see 'rbd status {self}'")));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let name = self.to_string();
        for command in [&["snap", "purge"][..], &["rm"]] {
            unless(
                Errno::ENOENT,
                self.programs.run("rbd", &[command, &["--no-progress", &name]].concat(), LONG_TIMEOUT).await,
            )?;
        }
        Ok(())
    }

    pub(super) async fn lock_holders(&self) -> Result<Vec<Holder>, Failure> {
        let holders = self.programs.query("rbd", &["lock", "ls", &self.to_string()], COMMAND_TIMEOUT).await;
        Ok(unless(Errno::ENOENT, holders)?.unwrap_or_default())
    }

    /// Blocklists these clients and breaks their lock, unless they have released it meanwhile.
    pub(super) async fn evict(&self, holders: &[Holder]) -> Result<(), Failure> {
        for Holder { id, locker, address } in holders {
            tracing::info!(image = %self, address, "blocklisting the former writer of an image");
            let arguments = ["lock", "rm", EVICTION_EXPIRY, "--", &self.to_string(), id, locker];
            unless(Errno::ENOENT, self.programs.run("rbd", &arguments, COMMAND_TIMEOUT).await)?;
        }
        Ok(())
    }

    /// Whether any client has it open. One that is blocklisted does not count.
    pub async fn is_watched(&self) -> Result<bool, Failure> {
        #[derive(Deserialize)]
        struct Status {
            watchers: Vec<IgnoredAny>,
        }
        let status = self.programs.query::<Status>("rbd", &["status", &self.to_string()], COMMAND_TIMEOUT).await;
        Ok(unless(Errno::ENOENT, status)?.is_some_and(|status| !status.watchers.is_empty()))
    }

    /// Fails if the snapshot exists, because that may be of another instant.
    pub async fn create_snapshot(&self, id: SnapshotId, timeout: Duration) -> Result<(), Failure> {
        let created = self.programs.run("rbd", &["snap", "create", "--no-progress", &self.at(id)], timeout).await;
        unless(Errno::EEXIST, created)?
            .map(drop)
            .ok_or_else(|| Failure::failed("The snapshot was interrupted, and is not kept; try again"))
    }

    pub(super) async fn snapshots(&self) -> Result<Vec<SnapshotId>, Failure> {
        #[derive(Deserialize)]
        struct Snapshot {
            name: String,
        }
        let all: Vec<Snapshot> =
            self.programs.query("rbd", &["snap", "ls", &self.to_string()], COMMAND_TIMEOUT).await?;
        Ok(all
            .iter()
            .filter_map(|snapshot| snapshot.name.strip_prefix(SNAPSHOT_PREFIX)?.parse().ok())
            .map(SnapshotId)
            .collect())
    }

    pub(super) async fn remove_snapshot(&self, id: SnapshotId) -> Result<(), Failure> {
        unless(
            Errno::ENOENT,
            self.programs.run("rbd", &["snap", "rm", "--no-progress", &self.at(id)], COMMAND_TIMEOUT).await,
        )?;
        Ok(())
    }

    /// Gives it the content and the size of a snapshot, and reports the progress in percent.
    pub(super) async fn roll_back(&self, id: SnapshotId, progress: impl Fn(u64)) -> Result<(), Failure> {
        Ok(self.programs.follow(&["snap", "rollback", &self.at(id)], progress).await?)
    }

    /// Returns where it or a snapshot may differ from an earlier snapshot, or from zeroes. That includes discarded ranges.
    pub(super) async fn diff(
        &self,
        since: Option<SnapshotId>,
        id: Option<SnapshotId>,
    ) -> Result<Vec<Range<u64>>, Failure> {
        #[derive(Deserialize)]
        struct Extent {
            offset: u64,
            length: u64,
        }
        let (name, since) = (
            id.map_or_else(|| self.to_string(), |id| self.at(id)),
            since.map(|since| format!("--from-snap={}", snapshot_name(since))),
        );
        let mut arguments = Vec::from_iter(["diff", &name].into_iter().chain(since.as_deref()));
        let mut exact = None;
        if self.size().await? <= Some(MAX_EXACT_DIFF) {
            exact = self.programs.query("rbd", &arguments, DIFF_TIMEOUT).await.ok();
        }
        // Only this form uses the object map, and so asks no OSD about each object of 4 MiB.
        arguments.push("--whole-object");
        let extents: Vec<Extent> = match exact {
            Some(extents) => extents,
            None => self.programs.query("rbd", &arguments, DIFF_TIMEOUT).await?,
        };
        Ok(extents.into_iter().map(|Extent { offset, length }| offset..offset.saturating_add(length)).collect())
    }
}
