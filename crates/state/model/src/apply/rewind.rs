//! Commands on replicas and Raft stores that went back in time (protocol, section 18).

use super::unknown;
use crate::command::{Applied, Rejection};
use crate::disk::DiskRejection;
use crate::ids::{DiskId, NodeId, ReplicaId, Timestamp};
use crate::instance::Instance;
use crate::rewind::{ReplicaEvent, ReplicasReport, RewindChange, Starts};
use crate::snapshot::Keeps;
use crate::state::State;

impl State {
    pub(super) fn report_replicas(&mut self, report: &ReplicasReport, at: Timestamp) -> Result<Applied, Rejection> {
        let node = report.by.node;
        if self.has_ended(report.by) {
            return Err(Rejection::Disk(DiskRejection::GenerationEnded(report.by)));
        }
        match report.what {
            ReplicaEvent::Starts(ref starts) => self.record_starts(node, starts),
            ReplicaEvent::Filling { disk, epoch, progress } => self.report_fill(report.by, disk, epoch, progress)?,
            ReplicaEvent::Rewound(disk, replica) => {
                if self.mirror(disk)?.replica_on(node).is_none_or(|(own, _)| own != replica) {
                    return Err(unknown("Replica", replica));
                }
                self.mark_rewound(disk, replica, at)?;
            }
        }
        Ok(Applied::Done)
    }

    /// A delayed report lowers no counter. Those of removed replicas are dropped.
    fn record_starts(&mut self, node: NodeId, reported: &Starts) {
        let replicas = self.instances.values().flat_map(Instance::mirrors).filter_map(|mirror| mirror.replica_on(node));
        let highest = |rid| self.recorded_start(node, rid).max(reported.get(&rid).copied().unwrap_or_default());
        let starts = replicas.map(|(rid, _)| (rid, highest(rid))).collect();
        self.replica_starts.insert(node, starts);
    }

    /// Takes a replica out of the in-sync set, even if it is the last member (B2).
    fn mark_rewound(&mut self, disk: DiskId, rid: ReplicaId, at: Timestamp) -> Result<(), Rejection> {
        self.follow_rewind(disk, rid, at)?;
        let (n, instance) = (self.incarnation.n, self.instance_of(disk)?.id);
        let mirror = self.mirror_mut(disk)?;
        mirror.remove_members(&[rid]);
        mirror.bump_version(n);
        mirror.rewound.insert(rid, mirror.ver);
        // An image need not have a cut's file and the data from one instant, so the cut is fetched again. The only
        // copy of a user's snapshot stays, and so does one in doubt, which may be the only right one (C12).
        for cut in mirror.cuts.values_mut() {
            if cut.keeps != Keeps::Data || cut.holders.len() > 1 && cut.doubt.is_none() {
                cut.holders.remove(&rid);
            } else if let Some(doubt) = &mut cut.doubt {
                doubt.originals.remove(&rid);
            }
        }
        self.settle_snapshots(instance);
        Ok(())
    }

    pub(super) fn change_rewound(&mut self, change: RewindChange, at: Timestamp) -> Result<Applied, Rejection> {
        let (RewindChange::Exclude(node) | RewindChange::Reserve(node) | RewindChange::Renumber(node)) = change;
        self.check_node_exists(node)?;
        let name = self.node_name(node);
        if self.is_master(node) {
            reject!(State, "node '{name}' is the master");
        }
        match (change, self.rewound.get(&node).copied()) {
            (RewindChange::Exclude(_), None) => self.exclude(node, at)?,
            (RewindChange::Reserve(_), Some(None)) => {
                self.last_node += 1;
                self.rewound.insert(node, Some(NodeId(self.last_node)));
            }
            (RewindChange::Renumber(_), Some(Some(new))) => self.renumber(node, new, at)?,
            (RewindChange::Exclude(_), Some(_)) | (RewindChange::Reserve(_), Some(Some(_))) => {}
            (RewindChange::Reserve(_), None) => reject!(State, "node '{name}' did not go back in time"),
            (RewindChange::Renumber(_), None | Some(None)) => reject!(State, "node '{name}' has no new ID"),
        }
        Ok(Applied::Done)
    }

    /// The node checks its replicas only when it has been added again, and until then they must not become the last
    /// members. Those that may be the only ones with every write are left to that check.
    fn exclude(&mut self, node: NodeId, at: Timestamp) -> Result<(), Rejection> {
        let dispensable = |disk: &crate::Disk| {
            let mirror = disk.mirror.as_ref().filter(|mirror| mirror.kernel.is_none())?;
            let (rid, _) = mirror.replica_on(node)?;
            let is_primary = mirror.primary.is_some_and(|primary| primary.node == node);
            let has_other_member = mirror.in_sync().iter().any(|member| *member != rid);
            (has_other_member && !is_primary).then_some((disk.id, rid))
        };
        let disks = self.instances.values().flat_map(|instance| &instance.disks);
        for (disk, rid) in disks.filter_map(dispensable).collect::<Vec<_>>() {
            self.mark_rewound(disk, rid, at)?;
        }
        self.rewound.insert(node, None);
        Ok(())
    }

    fn renumber(&mut self, old: NodeId, new: NodeId, at: Timestamp) -> Result<(), Rejection> {
        // The node has forgotten that it was armed or exempt.
        self.disarm(old, at)?;
        if let Some(mut node) = self.nodes.remove(&old) {
            // It has killed its guests, so its next `JoinNode` must end the generation, as after a reboot.
            node.boot.clear();
            self.nodes.insert(new, node);
        }
        if let Some(starts) = self.replica_starts.get(&old).cloned() {
            self.replica_starts.remove(&old);
            self.replica_starts.insert(new, starts);
        }
        if let Some(mut client) = self.ceph.clients.remove(&old) {
            client.senders.remove(&old);
            self.ceph.clients.insert(new, client);
        }
        self.address_owner.take_if(|owner| *owner == old);
        for pool in self.pools.values_mut() {
            if pool.excluded.remove(&old) {
                pool.excluded.insert(new);
            }
        }
        let n = self.incarnation.n;
        let replace = |node: &mut NodeId| {
            if *node == old {
                *node = new;
            }
        };
        for instance in self.instances.values_mut() {
            instance.migration.take_if(|migration| migration.to.node == old || instance.primary == old);
            instance.standby.take_if(|standby| standby.to.node == old);
            replace(&mut instance.primary);
            instance.secondaries.iter_mut().for_each(replace);
            instance.owner.iter_mut().for_each(|owner| replace(&mut owner.node));
            for mirror in instance.mirrors_mut().filter(|mirror| mirror.replica_on(old).is_some()) {
                mirror.replicas.values_mut().for_each(|replica| replace(&mut replica.node));
                mirror.primary.iter_mut().for_each(|primary| replace(&mut primary.node));
                mirror.bump_version(n);
            }
        }
        Ok(())
    }
}
