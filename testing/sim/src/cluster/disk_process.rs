//! The simulated disk process (protocol, 5.8). It knows only what the daemon and the guard have sent it.

use std::collections::{BTreeMap, BTreeSet};

use ha_rules::Now;
use mirror::engine::{Event, ProposalId};
use model::{Generation, SnapshotId};

use crate::cluster::ft::{Cut, Receiver, Sender};
use crate::cluster::node::{Input, Local, Role};
use crate::cluster::plan::Flaw;
use crate::cluster::world::{Ev, World};

/// In microseconds.
const HEARTBEAT_INTERVAL: u64 = 500_000;

/// The disk process's volatile state, apart from its replicas.
#[derive(Default)]
pub struct DiskProcess {
    /// When a daemon's first update opened the replicas.
    pub opened: Option<u64>,
    /// The node's last live generation.
    pub generation: Option<Generation>,
    /// The replicas' proposals that await an outcome.
    pub proposals: BTreeSet<(usize, ProposalId)>,
    /// Whether the daemon has nothing to send.
    is_updated: bool,
    /// The log index of the newest state.
    applied: usize,
    /// The lease's holder and expiry.
    lease: (Option<Generation>, Now),
    /// The lease state last sent to the replicas.
    pub holds: bool,
    /// The sender of the node's last session as primary.
    pub sender: Option<Sender>,
    /// The receiver of its last session as backup node.
    pub receiver: Option<Receiver>,
    pub cuts: BTreeMap<SnapshotId, Cut>,
}

impl World {
    pub fn disk_process(&mut self, node: usize) -> Option<&mut DiskProcess> {
        self.machines[node].disk_process.as_mut().map(|process| &mut process.inner)
    }

    pub fn disks_start(&self, node: usize) -> u64 {
        self.machines[node].disk_process.as_ref().map_or(0, |process| process.start)
    }

    pub fn disk_process_input(&mut self, node: usize, input: Input) {
        let (start, now) = (self.disks_start(node), self.clock(node));
        let ignores_clock = self.plan.has(Flaw::DisksIgnoreTheClock);
        let Some(process) = self.disk_process(node) else { return };
        match input {
            Input::Tick => {
                self.send_local(node, Role::Guard, Local::Disks(start));
                self.after(HEARTBEAT_INTERVAL, Ev::At(node, Role::Disks, Some(start), Input::Tick));
            }
            Input::Local(Local::DisksLease(holder, until)) => {
                process.lease = (holder, if ignores_clock && now < until { Now::MAX } else { until });
                self.apply_lease(node);
                self.poll_sender(node);
            }
            Input::Ft(session, input) => self.ft_input(node, session, *input),
            Input::Disk(disk, Event::Proposed(id, _)) if !process.proposals.remove(&(disk, id)) => {}
            Input::Disk(disk, event) => self.disk_input(node, disk, event),
            _ => {}
        }
    }

    /// Sends lease changes to the replicas, which answer only while the lease holds (R2, K3).
    pub fn apply_lease(&mut self, node: usize) {
        let (now, any_holder) = (self.clock(node), self.plan.has(Flaw::DisksIgnoreTheGeneration));
        let Some(process) = self.disk_process(node).filter(|process| process.opened.is_some()) else { return };
        let holds = (any_holder || process.lease.0 == process.generation) && now < process.lease.1;
        if std::mem::replace(&mut process.holds, holds) != holds {
            self.for_each_replica(node, |_| Event::Lease(holds));
        }
    }

    /// Called by the daemon when it has news for the disk process.
    pub fn update_disks(&mut self, node: usize) {
        self.disk_process(node).into_iter().for_each(|process| process.is_updated = false);
        self.reach_disks(node);
    }

    /// Gives the disk process what the daemon knows (K4). Returns false if either does not run.
    pub fn reach_disks(&mut self, node: usize) -> bool {
        let (now, applied, is_awake) = (self.now, self.raft.members[node].applied, self.is_awake(node));
        let machine = &mut self.machines[node];
        let Some(process) = machine.disk_process.as_mut().filter(|it| is_awake && !it.paused) else { return false };
        let (start, process) = (process.start, &mut process.inner);
        if std::mem::replace(&mut process.is_updated, true) {
            return true;
        }
        process.applied = process.applied.max(applied);
        let (is_newest, strict, exempt) = (process.applied == applied, machine.strict, machine.mark.exempt);
        if process.opened.is_none() {
            process.opened = Some(now);
            self.group.iter().for_each(|group| group.forget_barrier(node));
            if let Some(daemon) = self.daemon(node) {
                daemon.barrier = None;
                daemon.agent.repeat_disk_calls();
            }
            self.open_disks(node, start);
        }
        self.for_each_replica(node, |_| Event::Exempt(exempt));
        self.for_each_replica(node, |_| Event::Strict(strict));
        if is_newest || self.plan.has(Flaw::DisksFollowOlderState) {
            if let Some(own) = self.live_generation(node) {
                self.disk_process(node).into_iter().for_each(|process| process.generation = Some(own.generation));
                self.for_each_replica(node, |_| Event::Generation(own.generation));
            }
            self.send_views(node);
            self.update_sender(node);
        }
        self.apply_lease(node);
        true
    }
}
