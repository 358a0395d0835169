//! The daemon's part: it compares the state with its VMs and its disk process, and remembers nothing that matters.

use model::ft::{Change, Phase, Reason, Recovery, Report, Session, Standing};
use model::{Command, NodeGeneration, RunId, State};
use protocol::agent::RunState;

use super::vm::Origin;
use super::{INSTANCE, session_in};
use crate::cluster::daemon::Token;
use crate::cluster::members::{index, instance_id, owner_of};
use crate::cluster::plan::Flaw;
use crate::cluster::world::World;

/// In microseconds.
const REPORT_RETRY_DELAY: u64 = 300_000;

impl World {
    pub fn reconcile_ft(&mut self, node: usize) {
        if !self.plan.ft || !self.reach_disks(node) {
            return;
        }
        let Some(by) = self.live_generation(node) else { return };
        let (state, instance, now) = (self.raft.members[node].state.clone(), instance_id(INSTANCE), self.now);
        let change = match (session_in(&state), owner_of(&state.instances[&instance])) {
            (Some(session), _) if session.backup == by => self.reconcile_backup(node, session),
            (_, Some((owner, run))) if owner == by => self.reconcile_primary(by, run, &state),
            _ => None,
        };
        let is_lost = self.streams.loses_unprotect && matches!(change, Some(Change::Unprotect(..)));
        let (Some(change), Some(daemon)) = (change, self.daemon(node)) else { return };
        if !is_lost && daemon.ft_report.as_ref().is_none_or(|(last, retry_at)| *last != change || now >= *retry_at) {
            daemon.ft_report = Some((change.clone(), now + REPORT_RETRY_DELAY));
            self.forward_proposal(node, vec![Command::Ft(Report { by, instance, change })], None, Token::Ft);
        }
    }

    fn reconcile_backup(&mut self, node: usize, session: &Session) -> Option<Change> {
        if session.phase == Phase::Syncing && self.receiver_of(node, session.id).is_none() {
            self.start_receiver(node, session.clone());
        }
        let guest = self.machines[node].guests.get(&session.id).filter(|guest| guest.started)?;
        let has_booted = guest.vm.origin == Origin::Boot;
        let recovery = if has_booted { Recovery::Booted("it got no device state".into()) } else { Recovery::Resumed };
        Some(Change::Recovered(session.id, recovery))
    }

    fn reconcile_primary(&mut self, own: NodeGeneration, run: RunId, state: &State) -> Option<Change> {
        let node = index(own.node);
        let Some(guest) = self.machines[node].guests.get(&run) else {
            return self.report_dead_vm(node, session_in(state)?);
        };
        if let Some(session) = guest.vm.filters.clone() {
            return self.watch_sender(node, &session, state);
        }
        if guest.state != RunState::Running || guest.stopped || !self.has_lease(node) {
            return None;
        }
        let Some(session) = session_in(state) else {
            let backup = state.ft_backup(&state.instances[&instance_id(INSTANCE)]).ok()?;
            return Some(Change::Protect { run, backup });
        };
        let backup = index(session.backup.node);
        if self.are_linked(node, backup) && self.receiver_of(backup, session.id).is_some() {
            self.start_sender(node, session);
        }
        None
    }

    /// Removes the filters once the guest may continue alone (F8).
    fn watch_sender(&mut self, node: usize, session: &Session, state: &State) -> Option<Change> {
        let phase = session.phase_in(state);
        let (is_released, proposal) = match self.sender(node).filter(|sender| sender.session.id == session.id) {
            Some(sender) => (
                sender.primary.standing() == Standing::Alone && sender.primary.held_frames() == 0,
                sender.proposal.clone(),
            ),
            None => (
                session.standing(state) == Standing::Alone || phase.is_none() && self.plan.has(Flaw::RestartTrustsView),
                Some(Change::Unprotect(session.id, Reason::Failed("the disk process has restarted".into()))),
            ),
        };
        if is_released {
            self.note(|| format!("node {node}: session {}: the guest continues alone", session.id));
            let vm = &mut self.machines[node].guests.get_mut(&session.run)?.vm;
            (vm.filters, vm.is_in_checkpoint) = (None, false);
            return None;
        }
        proposal.filter(|change| phase == Some(Phase::Syncing) || matches!(change, Change::Unprotect(..)))
    }

    /// Closes the exports of a VM that is gone, and asks for its takeover unless it was stopped on purpose (F12).
    fn report_dead_vm(&mut self, node: usize, session: &Session) -> Option<Change> {
        if self.daemon(node)?.agent.has_stopped(session.run) {
            return Some(Change::Unprotect(session.id, Reason::Operation));
        }
        self.for_each_replica(node, |_| mirror::engine::Event::EndRun(session.run));
        (session.phase != Phase::Stopped).then_some(Change::Stopped(session.id))
    }
}
