//! Keeps the [availability records](crate::availability), and adds the events of instances.
//!
//! A decision of the cluster can begin an outage. Only the report of the node that runs the guest makes it count as
//! running again: ownership is committed before the start, and is also granted for work on the disks.

use std::collections::{BTreeMap, BTreeSet};

use crate::availability::{Availability, Cause, Observation, Observations, Outage, RunChange, Takeover};
use crate::event::{EventKind, InstanceEvent};
use crate::{
    AdminState, Applied, Evidence, HistoryEvent, InstanceId, NodeId, Provision, Rejection, RunId, State, Timestamp,
};

/// A new master that declares a node dead this much later than it could has waited for a majority or through a grace
/// period (L11). Its voters may have restarted, and so have forgotten when the node was last heard.
const LATE_DECISION_MS: u64 = 10_000;

fn ms_before(at: Timestamp, ms: u64) -> Timestamp {
    Timestamp(at.0.saturating_sub(ms.saturating_mul(1000)))
}

impl State {
    /// Begins the records of the instances that exist when the cluster reaches level 6.
    pub(crate) fn begin_availability(&mut self, at: Timestamp) {
        for instance in self.instances.values().filter(|it| it.provision == Provision::Ready) {
            let node = self.nodes.get(&instance.primary);
            let cause = match instance.owner {
                _ if instance.want != AdminState::Up => Some(Cause::Stop),
                Some(owner) if !self.has_ended(owner) => None,
                _ if node.is_some_and(|it| it.left || it.halted || it.maintenance.is_some()) => {
                    Some(Cause::NodeShutdown)
                }
                Some(_) => Some(Cause::NodeFailure),
                None => Some(Cause::Stop),
            };
            let mut record = Availability::new(at);
            match cause {
                Some(cause) => record.begin(cause, instance.primary, at, false),
                None => record.started = instance.run,
            }
            self.availability.insert(instance.id, record);
        }
    }

    pub(super) fn add_instance_event(&mut self, id: InstanceId, change: InstanceEvent, at: Timestamp) {
        let Some(instance) = self.instances.get(&id).filter(|_| !self.is_canary(id)) else { return };
        let (name, node) = (instance.name.clone(), instance.primary);
        self.add_event(at, EventKind::Instance { instance: id, name, node, change });
    }

    pub(super) fn down(&self, id: InstanceId) -> Option<Cause> {
        self.availability.get(&id)?.down()
    }

    /// Adapts the record of one instance, or of all, to the clock. This precedes each change of a record.
    fn follow_clock(&mut self, only: Option<InstanceId>, now: Timestamp) {
        if self.level < crate::Level::SHIFTED_OUTAGES {
            return;
        }
        let is_outdated = |record: &Availability| record.lead_at(now) != record.lead_us;
        let outdated = || self.availability.iter().filter(|(_, record)| is_outdated(record)).map(|(id, _)| *id);
        let ids = match only {
            Some(id) => Vec::from_iter(self.availability.get(&id).is_some_and(is_outdated).then_some(id)),
            None => outdated().collect(),
        };
        for id in ids {
            if let Some(record) = self.availability.get_mut(&id) {
                record.lead_us = record.lead_at(now);
            }
        }
    }

    fn begin_outage(&mut self, id: InstanceId, cause: Cause, at: Timestamp, start_unknown: bool) {
        if let (Some(instance), Some(record)) = (self.instances.get(&id), self.availability.get_mut(&id)) {
            record.begin(cause, instance.primary, at, start_unknown);
        }
    }

    /// An outage counts as planned from the time that the instance is no longer meant to run.
    pub(super) fn account_admin_state(&mut self, id: InstanceId, at: Timestamp) {
        self.follow_clock(Some(id), at);
        if self.down(id).is_some() && self.instances.get(&id).is_some_and(|it| it.want != AdminState::Up) {
            self.begin_outage(id, Cause::Stop, at, false);
        }
    }

    pub(super) fn account_disown(&mut self, id: InstanceId, run: RunId, at: Timestamp) {
        self.account_admin_state(id, at);
        match self.down(id) {
            None | Some(Cause::Paused | Cause::IoError | Cause::LeaseLost | Cause::CheckFailed) => {
                self.begin_outage(id, Cause::Stop, at, false)
            }
            // The guest was lost in the switchover.
            Some(Cause::Migration) => self.begin_outage(id, Cause::Crash, at, false),
            Some(_) => {}
        }
        if self.availability.get(&id).is_some_and(|it| it.started == Some(run) && it.down() == Some(Cause::Stop)) {
            self.add_instance_event(id, InstanceEvent::Stopped, at);
        }
    }

    /// Accounts for a migration from `source`. The source node reports afterwards when it paused the guest, so that the
    /// switchover has no further Raft entry to wait for.
    pub(super) fn account_handover(&mut self, id: InstanceId, from: NodeId, source: Option<RunId>, at: Timestamp) {
        self.follow_clock(Some(id), at);
        let (Some(instance), Some(record)) = (self.instances.get(&id), self.availability.get_mut(&id)) else { return };
        if record.down().is_none() {
            record.begin(Cause::Migration, from, at, true);
            record.source = source;
        }
        if record.started == source {
            record.started = instance.run;
        }
    }

    /// Accounts for a crash whose time the node has not reported. Its report may only have been overtaken by the
    /// watcher's record.
    fn account_unreported_exit(&mut self, id: InstanceId, run: RunId, at: Timestamp) {
        self.begin_outage(id, Cause::Crash, at, true);
        if let Some(record) = self.availability.get_mut(&id).filter(|_| self.level >= crate::replay::LATE_EXIT_REPORTS)
        {
            record.source = Some(run);
        }
    }

    /// Accounts for a history record, after the change that it describes.
    pub(super) fn account_history(&mut self, what: &HistoryEvent, at: Timestamp) {
        if self.level < crate::replay::MONITORING {
            return;
        }
        self.follow_clock(None, at);
        match *what {
            HistoryEvent::NodeDead {
                node,
                evidence: Evidence::LeaseEnded { silent_ms, wait_ms, of_older_master, .. },
                ..
            } => {
                let is_late = of_older_master && silent_ms.saturating_sub(wait_ms) > LATE_DECISION_MS;
                self.account_generation_end(node, Cause::NodeFailure, ms_before(at, silent_ms), is_late);
            }
            HistoryEvent::NodeDead { node, .. } | HistoryEvent::NodeJoined { node, .. } => {
                self.account_generation_end(node, Cause::NodeFailure, at, true);
            }
            HistoryEvent::ForcedRecovery { ref off, .. } => {
                off.iter().for_each(|node| self.account_generation_end(*node, Cause::NodeFailure, at, true));
            }
            HistoryEvent::NodeLeft { node } => self.account_generation_end(node, Cause::NodeShutdown, at, false),
            // The watcher also writes this record when it restarts an instance whose node is back.
            HistoryEvent::Crashed { instance, run, .. } => match self.down(instance) {
                Some(Cause::NodeFailure | Cause::NodeShutdown) => {}
                Some(_) => self.begin_outage(instance, Cause::Crash, at, false),
                None => self.account_unreported_exit(instance, run, at),
            },
            HistoryEvent::ShutDown { instance, .. } => {
                let open = self.availability.get_mut(&instance).and_then(Availability::open_mut);
                if let Some(open) = open.filter(|open| open.cause == Cause::Stop) {
                    open.cause = Cause::NodeShutdown;
                }
            }
            HistoryEvent::TakenOver { instance, to, .. }
            | HistoryEvent::Moved { instance, to, .. }
            | HistoryEvent::Forced { instance, to, .. } => self.account_assignment(instance, to, what, at),
            _ => {}
        }
    }

    fn account_assignment(&mut self, id: InstanceId, to: NodeId, how: &HistoryEvent, at: Timestamp) {
        let Some(record) = self.availability.get_mut(&id) else { return };
        if let (HistoryEvent::Forced { from: Some(from), .. }, None) = (how, record.down()) {
            record.begin(Cause::NodeFailure, *from, at, true);
        }
        let at = record.dated(at);
        let Some(open) = record.open_mut() else { return };
        open.to = Some(to);
        match *how {
            HistoryEvent::TakenOver { run, .. } => open.takeover = Some(Takeover { run, ran: None, answered: None }),
            // A failover disowns and owns in one entry.
            _ if open.cause == Cause::Stop && open.start >= at => open.cause = Cause::Failover,
            _ => {}
        }
    }

    /// Begins the outages of the instances that an ended generation of `node` owns.
    fn account_generation_end(&mut self, node: NodeId, cause: Cause, mut at: Timestamp, start_unknown: bool) {
        if start_unknown {
            let name = self.node_name(node);
            let missed = self.problems.values().find(|problem| problem.code == "node_down" && problem.name == name);
            at = missed.map_or(at, |problem| problem.since.min(at));
        }
        let lost =
            self.instances.values().filter(|it| it.owner.is_some_and(|it| it.node == node && self.has_ended(it)));
        for (id, want) in lost.map(|it| (it.id, it.want)).collect::<Vec<_>>() {
            if !matches!(self.down(id), Some(Cause::NodeFailure | Cause::NodeShutdown)) {
                self.begin_outage(id, if want == AdminState::Up { cause } else { Cause::Stop }, at, start_unknown);
            }
        }
    }

    /// Applies a node's report. What it says of runs that are not its own, or no longer current, is ignored.
    pub(super) fn observe(&mut self, report: &Observations, now: Timestamp) -> Result<Applied, Rejection> {
        let by = report.by;
        if self.has_ended(by) {
            reject!(State, "generation {} of node '{}' has ended", by.generation, self.node_name(by.node));
        }
        self.follow_clock(None, now);
        if let Some(at) = report.failed_by {
            self.backdate_failure(by.node, at);
        }
        let runs: BTreeSet<RunId> = report.seen.iter().map(|it| it.run).collect();
        let reported = |run: Option<RunId>, id: InstanceId| Some((run.filter(|run| runs.contains(run))?, id));
        let owned = self.instances.values().filter(|it| it.owner == Some(by));
        let owned: BTreeMap<_, _> = owned.filter_map(|it| reported(it.run, it.id)).collect();
        let awaited = self.availability.iter().filter(|(_, it)| it.outages.back().is_some_and(|it| it.node == by.node));
        let awaited: BTreeMap<_, _> = awaited.filter_map(|(id, it)| reported(it.source, *id)).collect();
        for seen in &report.seen {
            let at = Timestamp(now.0.saturating_sub(report.clock_us.saturating_sub(seen.clock_us)));
            if let Some(id) = owned.get(&seen.run) {
                self.observe_run(*id, seen, at, now);
            }
            if let Some(record) = awaited.get(&seen.run).and_then(|id| self.availability.get_mut(id)) {
                let last = record.outages.len() - 1;
                match (record.outages[last].cause == Cause::Crash, seen.what) {
                    (false, RunChange::Sent { paused_ms }) => {
                        record.backdate(last, ms_before(at, paused_ms.unwrap_or(0)), paused_ms.is_none());
                    }
                    (false, RunChange::Paused) | (true, RunChange::Exited | RunChange::PoweredOff) => {
                        record.backdate(last, at, false);
                    }
                    _ => continue,
                }
                record.source = None;
            }
        }
        Ok(Applied::Done)
    }

    /// Moves back the outages that a failure of `node` began at an unknown time, now known to be no later than `at`.
    fn backdate_failure(&mut self, node: NodeId, at: Timestamp) {
        let is_it =
            |it: &Outage| it.cause == Cause::NodeFailure && it.node == node && it.start_unknown && it.start >= at;
        let found = self.availability.iter().filter_map(|(id, it)| Some((*id, it.outages.iter().position(is_it)?)));
        for (id, index) in found.collect::<Vec<_>>() {
            if let Some(record) = self.availability.get_mut(&id) {
                record.backdate(index, at, true);
            }
        }
    }

    /// Applies what happened `at` some time to an instance's current run.
    fn observe_run(&mut self, id: InstanceId, seen: &Observation, at: Timestamp, now: Timestamp) {
        let Observation { run, clock_us, what } = *seen;
        if what == RunChange::Running && !self.availability.contains_key(&id) && !self.is_canary(id) {
            self.availability.insert(id, Availability::new(at));
        }
        let Some(instance) = self.instances.get(&id) else { return };
        let stays_off = what == RunChange::PoweredOff && self.allows_user_shutdown(instance);
        let Some(record) = self.availability.get_mut(&id).filter(|it| it.observed < Some((run, clock_us))) else {
            return;
        };
        record.observed = Some((run, clock_us));
        let node = instance.primary;
        let event = match what {
            RunChange::Running => running(record, run, at),
            RunChange::Answered => answered(record, run, at),
            RunChange::PoweredOff | RunChange::Exited => {
                record.begin(if stays_off { Cause::Stop } else { Cause::Crash }, node, at, false);
                None
            }
            _ if record.down().is_some() => None,
            RunChange::Sent { paused_ms } => {
                record.begin(Cause::Migration, node, ms_before(at, paused_ms.unwrap_or(0)), paused_ms.is_none());
                None
            }
            RunChange::Paused if instance.migration.is_some() => {
                record.begin(Cause::Migration, node, at, false);
                None
            }
            RunChange::Paused => paused(record, Cause::Paused, node, at),
            RunChange::IoError => paused(record, Cause::IoError, node, at),
            RunChange::LeaseLost => paused(record, Cause::LeaseLost, node, at),
            // The problem `check_failing` has the events of its beginning and end.
            RunChange::CheckFailed => {
                record.begin(Cause::CheckFailed, node, at, false);
                None
            }
        };
        if let Some(event) = event {
            self.add_instance_event(id, event, now);
        }
    }
}

fn paused(record: &mut Availability, cause: Cause, node: NodeId, at: Timestamp) -> Option<InstanceEvent> {
    record.begin(cause, node, at, false);
    Some(InstanceEvent::Paused(cause))
}

fn running(record: &mut Availability, run: RunId, at: Timestamp) -> Option<InstanceEvent> {
    let (down, start, dated) = (record.down(), record.latest(), record.dated(at));
    if let Some(takeover) = record.open_mut().and_then(|open| open.takeover.as_mut()).filter(|it| it.run == run) {
        takeover.ran = Some(dated.max(start));
    }
    record.end(at);
    if record.started.replace(run) != Some(run) {
        return Some(InstanceEvent::Started);
    }
    down.filter(|cause| !cause.is_planned() && *cause != Cause::CheckFailed)
        .map(|_| InstanceEvent::Resumed { after_ms: dated.0.saturating_sub(start.0) / 1000 })
}

fn answered(record: &mut Availability, run: RunId, at: Timestamp) -> Option<InstanceEvent> {
    let at = record.dated(at);
    let mut takeovers = record.outages.iter_mut().filter_map(|outage| outage.takeover.as_mut());
    let takeover = takeovers.find(|it| it.run == run && it.answered.is_none())?;
    let ran = takeover.ran?;
    takeover.answered = Some(at.max(ran));
    Some(InstanceEvent::Answered { after_ms: at.0.saturating_sub(ran.0) / 1000 })
}
