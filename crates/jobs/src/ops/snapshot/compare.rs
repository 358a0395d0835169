//! Compares the copies that several nodes hold of a snapshot (C12, C13).
//!
//! Comparing the replicas does not cover them: once the guest has overwritten a damaged block, only that node's
//! snapshots still have it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use model::snapshot::{Purpose, SnapshotChange};
use model::{Command, Disk, DiskId, InstanceId, NodeId, ReplicaId, SnapshotId, State};
use protocol::agent::calls;

use crate::context::{Context, Halt};
use crate::ops::common::progress::ProgressLog;
use crate::ops::instance::find_id;

/// Bytes that are compared at a time. Their map has at most 8,192 ranges.
const PART_BYTES: u64 = 256 << 20;
/// Timeouts for a node to map a part, and to read it.
const MAP_TIMEOUT: Duration = Duration::from_secs(15);
const DIGEST_TIMEOUT: Duration = Duration::from_secs(300);

/// What to compare.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scope {
    /// What a rollback would write, whichever holder finishes it.
    Changes,
    Whole,
}

pub(super) enum Outcome {
    Equal,
    Different,
    /// They could not be compared, for this reason.
    Unknown(String),
}

/// The copies of one disk of a snapshot.
pub(super) struct Copies {
    snapshot: SnapshotId,
    disk: DiskId,
    /// In bytes.
    size: u64,
    holders: BTreeMap<ReplicaId, NodeId>,
}

impl Copies {
    /// `None` if the disk is not in the snapshot.
    pub fn of(disk: &Disk, snapshot: SnapshotId) -> Option<Self> {
        let mirror = disk.mirror.as_ref()?;
        let cut = mirror.cuts.get(&snapshot)?;
        let holders = cut.holders.iter().filter_map(|rid| Some((*rid, mirror.replicas.get(rid)?.node))).collect();
        Some(Self { snapshot, disk: disk.id, size: cut.size_mib << 20, holders })
    }

    pub fn only_on(mut self, node: NodeId) -> Self {
        self.holders.retain(|_, holder| *holder == node);
        self
    }

    /// Returns the command that keeps only these copies.
    pub fn judge(&self, trusted: bool) -> Command {
        let holders = self.holders.keys().copied().collect();
        Command::Snapshot(SnapshotChange::Judge { id: self.snapshot, disk: self.disk, holders, trusted })
    }

    fn available(&self, state: &State) -> Vec<NodeId> {
        let is_up = |node: &NodeId| state.nodes.get(node).is_some_and(|node| !node.dead && !node.offline);
        self.holders.values().copied().filter(is_up).collect()
    }

    /// Compares the copies on the nodes that are up.
    pub async fn compare(&self, ctx: &Context, scope: Scope) -> Result<Outcome, Halt> {
        let nodes = self.available(&ctx.state());
        let [first, _, ..] = nodes[..] else { return Ok(Outcome::Unknown("no second copy is available".into())) };
        let mut progress = ProgressLog::new(ctx, first);
        for offset in (0..self.size).step_by(PART_BYTES as usize) {
            let range = (offset, PART_BYTES.min(self.size - offset));
            match ctx.unless_killed(self.is_equal(ctx, &nodes, range, scope)).await? {
                Ok(true) => progress.report("comparing the snapshot", offset + range.1, Some(self.size)).await?,
                Ok(false) => return Ok(Outcome::Different),
                Err(Halt::Failed(why)) if !ctx.was_killed() => return Ok(Outcome::Unknown(why.text)),
                Err(halt) => return Err(halt),
            }
        }
        Ok(Outcome::Equal)
    }

    async fn is_equal(&self, ctx: &Context, nodes: &[NodeId], range: (u64, u64), scope: Scope) -> Result<bool, Halt> {
        let (snapshot, disk, changed) = (self.snapshot, self.disk, scope == Scope::Changes);
        let map = |node: &NodeId| {
            ctx.call(*node, calls::MapSnapshot { snapshot, disk, range, changed })
                .timeout(MAP_TIMEOUT)
                .retry_briefly()
                .into_future()
        };
        let ranges = union(try_join_all(nodes.iter().map(map)).await?.concat());
        if ranges.is_empty() {
            return Ok(true);
        }
        let digest = |node: &NodeId| {
            ctx.call(*node, calls::DigestSnapshot { snapshot, disk, ranges: ranges.clone() })
                .timeout(DIGEST_TIMEOUT)
                .into_future()
        };
        let digests = try_join_all(nodes.iter().map(digest)).await?;
        Ok(digests.windows(2).all(|pair| pair[0] == pair[1]))
    }
}

/// Sorts ranges, given as offset and length, and joins those that touch.
fn union(mut ranges: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    ranges.sort_unstable();
    let mut joined: Vec<(u64, u64)> = Vec::new();
    for (offset, len) in ranges {
        match joined.last_mut() {
            Some((start, total)) if offset <= *start + *total => *total = (offset + len - *start).max(*total),
            _ => joined.push((offset, len)),
        }
    }
    joined
}

/// Compares the snapshots in doubt of disks whose replicas are equal again. Equal originals end the doubt.
pub async fn review(ctx: &Context, instance: InstanceId) -> Result<(), Halt> {
    let state = ctx.state();
    for snapshot in state.snapshots_of(instance).into_iter().filter(|snapshot| snapshot.purpose == Purpose::User) {
        for (index, disk) in find_id(&state, instance)?.disks.iter().enumerate() {
            let mirror = disk.mirror.as_ref().filter(|mirror| !mirror.differs());
            let doubt = mirror.and_then(|mirror| mirror.doubt(snapshot.id)).filter(|doubt| doubt.originals.len() > 1);
            let copies = doubt.and(Copies::of(disk, snapshot.id));
            let Some(copies) = copies.filter(|copies| copies.available(&state).len() == copies.holders.len()) else {
                continue;
            };
            let subject = format!("disk/{index} of snapshot '{}'", snapshot.name);
            match copies.compare(ctx, Scope::Whole).await? {
                Outcome::Equal => {
                    ctx.propose(vec![copies.judge(true)]).await?;
                    ctx.log(format!("* {subject}: equal, and no longer in doubt")).await?;
                }
                Outcome::Different => {
                    ctx.propose(vec![copies.judge(false)]).await?;
                    ctx.warn(format!("The copies of {subject} differ, so it stays in doubt")).await?;
                }
                Outcome::Unknown(why) => ctx.warn(format!("The copies of {subject} were not compared: {why}")).await?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_maps_of_several_holders_are_joined() {
        assert_eq!(super::union(vec![(20, 5), (0, 10), (2, 3), (10, 2), (20, 5), (22, 8)]), [(0, 12), (20, 10)]);
    }
}
