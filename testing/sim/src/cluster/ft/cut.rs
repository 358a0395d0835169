//! Cuts for snapshots (C1). The reply is output, because a job may commit `Taken` at any later time (F11).

use std::collections::BTreeMap;
use std::time::Duration;

use mirror::engine::Event;
use model::snapshot::Keeps;
use model::{RunId, SnapshotId};
use protocol::agent::{CutResult, Freezing};

use super::{DISKS, INSTANCE, session_in};
use crate::cluster::agent::{Attempt, DISK_TIMEOUT, require, wait};
use crate::cluster::invariants;
use crate::cluster::members::disk_id;
use crate::cluster::plan::Flaw;
use crate::cluster::world::World;

/// A cut that a disk process has begun.
#[derive(Default)]
pub struct Cut {
    /// The checkpoint that it waits for, in each session that it has met.
    checkpoints: BTreeMap<RunId, u64>,
}

impl World {
    pub fn cut(&mut self, node: usize, snapshot: SnapshotId, run: RunId) -> Attempt<CutResult> {
        self.wait_for_disk_process(node)?;
        if self.disk_process(node).is_some_and(|process| !process.cuts.contains_key(&snapshot)) {
            self.wait_for_disks(node, INSTANCE, run)?;
            let is_resuming = session_in(&self.raft.members[node].state).is_some_and(|session| session.id == run);
            wait(!is_resuming || self.plan.has(Flaw::CutsWhileResuming), "it is being resumed", DISK_TIMEOUT)?;
            require(self.history.cuts.insert(snapshot, Vec::new()).is_none(), "a replica cuts only once")?;
            if let Some(process) = self.disk_process(node) {
                process.cuts.insert(snapshot, Cut::default());
            }
            self.for_each_replica(node, |_| Event::Hold(snapshot, run));
            self.for_each_replica(node, |_| Event::Cut(snapshot, Keeps::Data));
        }
        let mut holders = BTreeMap::new();
        for disk in 0..DISKS {
            let ended = self.progress(node, disk)?.cut.clone().filter(|(id, _)| *id == snapshot);
            wait(ended.is_some(), "its cut does not end", DISK_TIMEOUT)?;
            let replicas = ended.map(|(_, replicas)| replicas).unwrap_or_default();
            require(!replicas.is_empty(), "no replica has stored its cut")?;
            holders.insert(disk_id(disk), replicas.into_iter().collect());
        }
        self.wait_until_final(node, snapshot, run)?;
        self.history.final_cuts.append(self.history.cuts.entry(snapshot).or_default());
        invariants::output(self);
        Ok(CutResult { holders, freezing: Freezing::Skipped })
    }

    fn wait_until_final(&mut self, node: usize, snapshot: SnapshotId, run: RunId) -> Attempt {
        let now = Duration::from_micros(self.now);
        let Some(session) = session_in(&self.raft.members[node].state).filter(|session| session.run == run) else {
            let continues = self.assigned_runs(node).contains(&run);
            return require(continues || self.plan.has(Flaw::TakenAfterTakeover), "its run has ended");
        };
        let (id, is_hasty) = (session.id, self.plan.has(Flaw::TakenBeforeStored));
        let is_final = self.disk_process(node).is_some_and(|process| {
            let Some(sender) = process.sender.as_mut().filter(|sender| sender.session.id == id) else { return false };
            let checkpoint = process.cuts.entry(snapshot).or_default().checkpoints.entry(id);
            let checkpoint = *checkpoint.or_insert_with(|| sender.primary.request_checkpoint(now));
            is_hasty || sender.primary.is_final(checkpoint)
        });
        self.poll_sender(node);
        self.tally.final_cuts += u64::from(is_final);
        wait(is_final, "no checkpoint follows its cut", DISK_TIMEOUT)
    }
}
