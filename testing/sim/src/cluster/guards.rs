//! The simulated guard process, which executes the decisions of `ha_rules::guard`.

use ha_rules::guard::{Effect, Event, Guard, Identity, Protection};
use ha_rules::message::{Answer, Renew};
use model::RunId;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::daemon::Message;
use crate::cluster::members::index;
use crate::cluster::node::{Input, Local, Role, Signal};
use crate::cluster::world::{Ev, World};

pub struct GuardProcess {
    pub guard: Guard,
    /// Runs that an earlier guard, or the daemon in the absence of a guard, may have paused.
    maybe_paused: BTreeSet<RunId>,
    /// The start number of the daemon that it last heard from.
    daemon: u64,
    /// The same for the disk process.
    disks: u64,
    tick_at: u64,
}

/// What a guard persists for its successor until the next boot.
#[derive(Clone, Default)]
pub struct GuardRecord {
    pub runs: BTreeMap<RunId, Protection>,
    /// The identity under which the guard renews the lease, as set by the daemon.
    pub identity: Option<Identity>,
}

impl World {
    pub fn new_guard(&self, node: usize) -> GuardProcess {
        let guard = Guard::new(self.times, self.clock(node));
        #[cfg(feature = "mutants")]
        let guard = guard.with(self.plan.mutant);
        GuardProcess { guard, maybe_paused: BTreeSet::new(), daemon: 0, disks: 0, tick_at: 0 }
    }

    /// Restores the runs and identity that the previous guard recorded.
    pub fn restore_guard(&mut self, node: usize) {
        let GuardRecord { runs, identity } = self.machines[node].guard_record.clone();
        for (run, protection) in runs {
            self.guard_step(node, Event::Register { run, protection });
        }
        self.guard_step(node, Event::Daemon(identity));
        self.guard_step(node, Event::NeedsDisks(!self.machines[node].stores.is_empty()));
    }

    pub fn guard_input(&mut self, node: usize, input: Input) {
        let event = match input {
            Input::Tick => Event::Tick,
            Input::Local(Local::Daemon(identity)) => {
                self.send_local(node, Role::Daemon, Local::Guard);
                let start = self.daemon_start(node);
                let guard = self.machines[node].guard.as_mut();
                if guard.is_some_and(|guard| std::mem::replace(&mut guard.inner.daemon, start) != start) {
                    self.guard_step(node, Event::DaemonBegins);
                }
                // A daemon that has just started does not know the node's identity yet.
                Event::Daemon(identity.or(self.machines[node].guard_record.identity))
            }
            #[cfg(test)]
            Input::Local(Local::DaemonLoading) => Event::DaemonLoading,
            Input::Local(Local::Register(run)) => {
                // Read the protection on arrival: unlike the real socket, the simulated one reorders messages.
                let protection = self.protection(node);
                self.send_local(node, Role::Daemon, Local::Registered(run, protection));
                Event::Register { run, protection }
            }
            Input::Local(Local::Disks(start)) => {
                let guard = self.machines[node].guard.as_mut();
                if guard.is_some_and(|guard| std::mem::replace(&mut guard.inner.disks, start) != start) {
                    self.guard_step(node, Event::DisksBegin);
                    self.send_lease_to_disks(node);
                }
                Event::Disks
            }
            Input::Local(Local::Ended(run)) => Event::Ended(run),
            Input::Local(Local::AddMasterIp(term)) => return self.add_master_ip(node, term),
            Input::Message(_, Message::Answer { q, answer, .. }) => Event::Answer { q, answer },
            _ => return,
        };
        self.guard_step(node, event);
    }

    fn guard_step(&mut self, node: usize, event: Event) {
        let now = self.clock(node);
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.guard else { return };
        match &event {
            Event::Register { run, protection } => {
                machine.guard_record.runs.insert(*run, *protection);
                process.inner.maybe_paused.insert(*run);
            }
            Event::Ended(run) => {
                machine.guard_record.runs.remove(run);
            }
            Event::Daemon(identity) => machine.guard_record.identity = *identity,
            _ => {}
        }
        let granted = match &event {
            Event::Answer { answer: Answer::Granted(grant), .. } => grant.runs.clone(),
            _ => BTreeSet::new(),
        };
        let mut out = Vec::new();
        process.inner.guard.step(now, event, &mut out);
        let start = process.start;
        let has_lease = process.inner.guard.holds(now);
        let maybe_paused: Vec<RunId> =
            process.inner.maybe_paused.intersection(&granted).filter(|_| has_lease).copied().collect();
        let due = self.now + machine.clock.until(process.inner.guard.next(), self.now);
        if due < process.inner.tick_at || process.inner.tick_at <= self.now {
            process.inner.tick_at = due;
            self.after(due - self.now, Ev::At(node, Role::Guard, Some(start), Input::Tick));
        }
        for effect in out {
            self.execute_guard_effect(node, start, effect);
        }
        self.guard_signals(node, maybe_paused, Signal::Continue);
    }

    fn guard_signals(&mut self, node: usize, runs: impl IntoIterator<Item = RunId>, signal: Signal) {
        let runs: Vec<RunId> = runs.into_iter().collect();
        if let Some(process) = &mut self.machines[node].guard {
            // From here on, the run's state is that of the last signal.
            process.inner.maybe_paused.retain(|run| !runs.contains(run));
        }
        self.signal(node, runs, signal);
    }

    fn execute_guard_effect(&mut self, node: usize, start: u64, effect: Effect) {
        if !matches!(effect, Effect::Renew { .. } | Effect::Lease(_)) {
            self.note(|| format!("node {node}: guard: {effect:?}"));
        }
        match effect {
            Effect::Renew { q, identity, without_address, master } => {
                let Identity { inc, node: id, generation } = identity;
                let renew = Renew { inc, node: id, generation, q, without_address, watchdog_s: None };
                let to = match master {
                    Some(master) => vec![index(master)],
                    None => (0..self.machines.len()).collect(),
                };
                for to in to {
                    self.send(node, to, Role::Daemon, Message::Renew(renew.clone(), start));
                }
            }
            Effect::Lease(until) => {
                let identity = self.machines[node].guard_record.identity;
                if let Some(identity) = identity {
                    let furthest = self.leases.entry((node, identity.generation)).or_default();
                    *furthest = until.max(*furthest);
                }
                self.send_local(node, Role::Daemon, Local::Lease(until));
                self.send_lease_to_disks(node);
            }
            Effect::Pause(runs) => self.guard_signals(node, runs, Signal::Stop),
            Effect::Resume(runs) => self.guard_signals(node, runs, Signal::Continue),
            Effect::Kill(runs) => self.guard_signals(node, runs, Signal::Kill),
            Effect::DropAddress => self.machines[node].has_master_ip = false,
            Effect::ReplaceDaemon => self.replace(node, Role::Daemon),
            Effect::ReplaceDisks => self.replace(node, Role::Disks),
        }
    }

    fn replace(&mut self, node: usize, role: Role) {
        self.kill(node, role);
        let delay = self.rng.range(10_000, 200_000);
        self.after(delay, Ev::Start(node, role));
    }

    fn send_lease_to_disks(&mut self, node: usize) {
        let machine = &self.machines[node];
        if let (Some(process), Some(_)) = (&machine.guard, &machine.disk_process) {
            let holder = machine.guard_record.identity.map(|identity| identity.generation);
            self.send_local(node, Role::Disks, Local::DisksLease(holder, process.inner.guard.until()));
        }
    }

    /// Configures the master IP, if the guard permits it.
    fn add_master_ip(&mut self, node: usize, term: u64) {
        let now = self.clock(node);
        let machine = &mut self.machines[node];
        if machine.guard.as_ref().is_some_and(|process| process.inner.guard.may_have_address(term, now)) {
            machine.has_master_ip = true;
        }
    }
}
