//! Commands on node generations: declaring a node dead, fencing, takeover and arming (protocol, 7.3 and 9).

use super::unknown;
use crate::capabilities::{Reach, StorageKind};
use crate::ceph::Phase;
use crate::command::{Applied, Rejection};
use crate::disk::{Mirror, MirrorMode};
use crate::ft::Recovery;
use crate::history::{Evidence, HistoryEvent, Record};
use crate::ids::{Generation, InstanceId, NodeId, RunId, Timestamp};
use crate::instance::{AdminState, Instance, NodeGeneration, Provision, Standby};
use crate::level::Level;
use crate::node::Fence;
use crate::params::ParamValue;
use crate::state::State;

impl State {
    /// Returns whether a generation has ended: it was superseded or declared dead, or its node was removed.
    pub fn has_ended(&self, owner: NodeGeneration) -> bool {
        self.nodes.get(&owner.node).is_none_or(|node| node.dead || node.generation != owner.generation)
    }

    /// Returns a node's current generation, if it has joined and has not been declared dead.
    pub fn live(&self, node: NodeId) -> Option<NodeGeneration> {
        let it = self.nodes.get(&node).filter(|it| !it.dead && it.generation != Generation(0))?;
        Some(NodeGeneration { node, generation: it.generation })
    }

    /// Returns whether an ended generation is certain to run no guests, whatever happened to its guard. A node kills
    /// its old guests before it joins in a new generation.
    pub fn is_fenced(&self, owner: NodeGeneration) -> bool {
        self.nodes.get(&owner.node).is_none_or(|node| node.generation != owner.generation || node.dead && node.off)
    }

    /// Returns why an instance's class (protocol, 8.5) or disk mode rules out automatic takeover, regardless of the
    /// state of its replicas. The text is one sentence without a full stop.
    pub fn why_unprotected(&self, instance: &Instance) -> Option<String> {
        match instance.disk_template.capabilities().reach {
            Reach::Replicas => {}
            Reach::Primary => {
                let disks = if instance.disk_template.is_stored_in(StorageKind::Volumes) { "volumes" } else { "files" };
                return Some(format!("its disks are local {disks} on its node"));
            }
            Reach::AnyNode if instance.disk_template.is_in_ceph() => {
                let owner = instance.owner.filter(|owner| !self.is_fenced(*owner));
                return self.pending_fence(instance).or_else(|| self.why_exempt(owner?.node));
            }
            Reach::AnyNode => return self.why_unfenced(instance),
        }
        if let Some(why) = instance.owner.and_then(|owner| self.why_exempt(owner.node)) {
            return Some(format!("{why}, so it may have writes that no other node has"));
        }
        let mirrors = instance.disks.iter().map(|disk| disk.mirror.as_ref()).enumerate();
        for (index, mirror) in mirrors {
            let Some(mirror) = mirror else {
                return Some(format!("disk/{index} is not mirrored"));
            };
            if mirror.unverified {
                return Some(format!("disk/{index} is unverified since the forced recovery of the cluster"));
            }
            if mirror.mode == MirrorMode::Manual {
                return Some(match self.unarmed_node(mirror).filter(|_| self.wants_ha()) {
                    Some(node) => format!(
                        "disk/{index} is in manual mode: {}, which has a replica of it, is not armed",
                        self.node_name(node)
                    ),
                    None => format!("disk/{index} is in manual mode: automatic failover is switched off"),
                });
            }
        }
        None
    }

    /// Like [`Self::why_unprotected`], for an instance that only its node's lease and guard prevent from running twice
    /// (class C).
    fn why_unfenced(&self, instance: &Instance) -> Option<String> {
        let owner = instance.owner.filter(|owner| !self.is_fenced(*owner))?;
        if let Some(why) = self.why_exempt(owner.node) {
            return Some(why);
        }
        let unfenced = self.beparam(&instance.beparams, "ha_unfenced").as_ref().and_then(ParamValue::as_bool);
        if unfenced == Some(true) {
            return None;
        }
        let node = self.nodes.get(&owner.node)?;
        let template = instance.disk_template;
        let name = &node.name;
        Some(match (node.usable_fence(), node.watchdog_reset_s()) {
            (Some(fence), _) => {
                format!(
                    "it is {template}, and {name} has to be powered off first; {} has not confirmed that",
                    fence.agent
                )
            }
            (None, Some(seconds)) => {
                format!(
                    "it is {template}, and the watchdog of {name} is certain to have reset it only after {seconds} s"
                )
            }
            (None, None) if node.fence.is_some() => {
                format!("it is {template}, and the fence agent of {name} has unsafe options")
            }
            (None, None) => format!(
                "it is {template}, and nothing can confirm that {name} is off: it has neither a fence agent nor a \
                 watchdog"
            ),
        })
    }

    /// Returns the state as it would be after `node` was declared dead and, if it has a fence agent or watchdog,
    /// fenced. Used for planning.
    pub fn after_death(&self, node: NodeId) -> State {
        let mut next = self.clone();
        next.mark_dead(node);
        next.settle_ft();
        for client in next.ceph.clients.values_mut().filter(|client| client.phase == Phase::Fencing) {
            client.phase = Phase::Fenced;
        }
        if let Some(node) = next.nodes.get_mut(&node).filter(|_| !self.exemptions.contains(node)) {
            node.off = node.usable_fence().is_some() || node.watchdog_s.is_some();
        }
        next
    }

    fn wants_ha(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.ha)
    }

    fn unarmed_node(&self, mirror: &Mirror) -> Option<NodeId> {
        let armed = |node| self.nodes.get(&node).is_some_and(|node| node.armed);
        mirror.replicas.values().map(|replica| replica.node).find(|node| !armed(*node))
    }

    /// Returns the mode that a disk should be in (protocol, 7.3).
    pub(super) fn mode_of(&self, mirror: &Mirror) -> MirrorMode {
        if self.wants_ha() && self.unarmed_node(mirror).is_none() { MirrorMode::Strict } else { MirrorMode::Manual }
    }

    /// Brings every disk into the mode it should be in. A mode change increments the disk's version too.
    pub(super) fn update_mirror_modes(&mut self) {
        let mirrors = || self.instances.values().flat_map(Instance::mirrors);
        if mirrors().all(|mirror| mirror.mode == self.mode_of(mirror)) {
            return;
        }
        let modes: Vec<MirrorMode> = mirrors().map(|mirror| self.mode_of(mirror)).collect();
        let n = self.incarnation.n;
        for (mirror, mode) in self.mirrors_mut().zip(modes) {
            if mirror.mode != mode {
                mirror.mode = mode;
                mirror.bump_version(n);
            }
        }
    }

    /// Every mirrored disk, in the order of the instances.
    pub(super) fn mirrors_mut(&mut self) -> impl Iterator<Item = &mut Mirror> {
        self.instances.values_mut().flat_map(Instance::mirrors_mut)
    }

    pub(super) fn record(&mut self, at: Timestamp, what: HistoryEvent) {
        let term = self.master_term.map_or(0, |it| it.term);
        let master = self.master_term.map(|it| it.node);
        self.account_history(&what, at);
        let record = Record { at, term, master, what };
        self.add_event(at, crate::event::EventKind::History(record.clone()));
        self.history.add(record, self.level);
    }

    pub(super) fn node_dead(
        &mut self,
        id: NodeId,
        generation: Generation,
        evidence: &Evidence,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let node = self.nodes.get(&id).ok_or_else(|| unknown("Node", id))?;
        let refuse = |why: String| Err(Rejection::State(format!("node '{}' {why}", node.name)));
        if node.generation != generation || generation == Generation(0) {
            return refuse(format!("is in generation {}, not {generation}", node.generation));
        }
        if node.dead {
            return refuse(format!("has already been declared dead in generation {generation}"));
        }
        if self.is_master(id) {
            return refuse("is the master, which can't declare itself dead".into());
        }
        if self.exemptions.contains(id) && *evidence != Evidence::AssertedOff {
            return refuse("is exempt from its lease: only an operator can declare it dead".into());
        }
        match evidence {
            Evidence::LeaseEnded { .. } if !node.armed => {
                return refuse("is not armed, so its guests are not stopped when its lease expires".into());
            }
            Evidence::NewBoot { boot } if *boot == node.boot => {
                return refuse(format!("has not rebooted: its boot id is still {boot}"));
            }
            _ => {}
        }
        // An empty node that is in maintenance or halted may be powered off at any time, so this is not a failure.
        let owner = Some(NodeGeneration { node: id, generation });
        if (node.maintenance.is_some() || node.halted) && self.instances.values().all(|it| it.owner != owner) {
            self.end_as_planned(id, at);
        } else {
            self.mark_dead(id);
            self.record(at, HistoryEvent::NodeDead { node: id, generation, evidence: evidence.clone() });
        }
        if let Some(node) = self.nodes.get_mut(&id) {
            node.off = !matches!(evidence, Evidence::LeaseEnded { .. });
        }
        Ok(Applied::Done)
    }

    pub(super) fn node_off(
        &mut self,
        id: NodeId,
        generation: Generation,
        evidence: &Evidence,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let owner = NodeGeneration { node: id, generation };
        let owned = self.instances.values().filter(|it| it.owner == Some(owner) && it.disk_template.runs_on_any_node());
        let oldest = owned.filter(|instance| !instance.disk_template.fences_writers()).filter_map(|it| it.run).min();
        let node = self.nodes.get_mut(&id).ok_or_else(|| unknown("Node", id))?;
        let fits = match evidence {
            Evidence::LeaseEnded { .. } => false,
            // The timeout may have changed since the wait began. Also, a node that was cut off before it learned that
            // the cluster relies on its watchdog may keep an older run alive while feeding the watchdog.
            Evidence::Watchdog { seconds } => {
                node.watchdog_s == Some(*seconds) && oldest.is_none_or(|run| run > node.watchdog_after)
            }
            _ => true,
        };
        if node.generation != generation || !node.dead || !fits {
            reject!(State, "node '{}' is not known to be fenced in generation {generation}", node.name);
        }
        if !std::mem::replace(&mut node.off, true) {
            self.record(at, HistoryEvent::NodeOff { node: id, evidence: evidence.clone() });
        }
        Ok(Applied::Done)
    }

    pub(super) fn set_watchdog(&mut self, id: NodeId, seconds: Option<u32>) -> Result<Applied, Rejection> {
        let node = self.nodes.get_mut(&id).ok_or_else(|| unknown("Node", id))?;
        if node.dead {
            // The watchdog setting at the time of death must stay in effect.
            reject!(State, "node '{}' was declared dead", node.name);
        }
        if node.watchdog_s.is_none() {
            node.watchdog_after = RunId(self.last_run);
        }
        node.watchdog_s = seconds;
        Ok(Applied::Done)
    }

    pub(super) fn set_fence(&mut self, id: NodeId, fence: Option<&Fence>) -> Result<Applied, Rejection> {
        let node = self.nodes.get_mut(&id).ok_or_else(|| unknown("Node", id))?;
        node.fence = fence.cloned();
        Ok(Applied::Done)
    }

    /// Ends a node's generation and its migrations. Its replicas leave the in-sync sets that can do without them.
    pub(super) fn mark_dead(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.dead = true;
        if self.ceph.is_open(id) {
            self.begin_ceph_fence(id);
        }
        for instance in self.instances.values_mut() {
            let moves_there = instance.migration.is_some_and(|migration| migration.to.node == id);
            if moves_there || instance.owner.is_some_and(|owner| owner.node == id) {
                instance.migration = None;
            }
            instance.standby.take_if(|standby| standby.to.node == id);
        }
        let is_exempt = self.exemptions.contains(id);
        // An exempt primary may be the only member that has every write.
        let may_be_ahead = |mirror: &Mirror| is_exempt && mirror.primary.is_some_and(|primary| primary.node == id);
        // Nothing is written to an idle disk, and its other member may have failed unnoticed (P4).
        let keeps_idle = self.level >= Level::IDLE_MEMBERS;
        let is_kept = |mirror: &Mirror| may_be_ahead(mirror) || keeps_idle && mirror.primary.is_none();
        self.outdate_ended_node(id, |mirror| !is_kept(mirror));
    }

    pub(super) fn takeover(&mut self, id: InstanceId, to: NodeId, reason: &str, at: Timestamp) -> Applied {
        let (owner, from, name, why_booted) = match self.check_takeover(id, to) {
            Ok((owner, instance)) => {
                let from = instance.owner.map_or(instance.primary, |owner| owner.node);
                (owner, from, instance.name.clone(), self.why_booted(instance, owner))
            }
            Err(why) => return Applied::Refused(why),
        };
        let ready = self.instances.get(&id).and_then(|instance| instance.standby).filter(|it| it.to == owner);
        let reserved = self.begin_resume(id, owner).or(ready.map(|standby| standby.run));
        let run = reserved.unwrap_or_else(|| self.next_run());
        self.own_mirrors(id, owner, run);
        self.record(at, HistoryEvent::TakenOver { instance: id, name, from, to, run, reason: reason.to_owned() });
        if let Some(why) = why_booted {
            self.record_recovery(id, run, &Recovery::Booted(why), at);
        }
        Applied::Run(run)
    }

    /// Allocates a run id.
    pub(super) fn next_run(&mut self) -> RunId {
        self.last_run += 1;
        RunId(self.last_run)
    }

    pub(super) fn stand_by(&mut self, id: InstanceId, to: NodeId) -> Applied {
        let to = match self.check_destination(id, to) {
            // X3: a client that has connected before a fence may not know of it.
            Ok((instance, _)) if instance.disk_template.is_in_ceph() => {
                return Applied::Refused("its disks are in Ceph".into());
            }
            Ok((_, to)) => to,
            Err(why) => return Applied::Refused(why.to_string()),
        };
        let run = self.next_run();
        if let Some(instance) = self.instances.get_mut(&id) {
            instance.standby = Some(Standby { to, run });
        }
        Applied::Run(run)
    }

    pub(super) fn stand_down(&mut self, id: InstanceId) -> Result<Applied, Rejection> {
        let instance = self.instances.get_mut(&id).ok_or_else(|| unknown("Instance", id))?;
        instance.standby = None;
        if self.stopped_session(id).is_some() {
            self.ft.sessions.remove(&id);
        }
        Ok(Applied::Done)
    }

    /// Returns the new owner and the instance, or the reason why the takeover is refused.
    fn check_takeover(&self, id: InstanceId, to: NodeId) -> Result<(NodeGeneration, &Instance), String> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id).to_string())?;
        let refuse = |why: String| Err(format!("Instance '{}' can't be taken over: {why}", instance.name));
        if let Some(owner) = instance.owner.filter(|owner| !self.has_ended(*owner)) {
            return refuse(format!("its owner, node '{}', is alive", self.node_name(owner.node)));
        }
        if instance.provision != Provision::Ready {
            return refuse("a job is creating, converting or removing it".into());
        }
        if instance.want != AdminState::Up {
            return refuse("its admin state is not 'up'".into());
        }
        let Some(owner) = self.live(to) else {
            return refuse(format!("node '{}' is dead or has not joined", self.node_name(to)));
        };
        if let Err(why) = self.check_vm_capable(to).and_then(|()| self.check_not_shutting_down(to)) {
            return refuse(why.to_string());
        }
        if let Some(why) = self.why_unprotected(instance).or_else(|| self.why_no_ceph_access(instance, to)) {
            return refuse(why);
        }
        match self.check_own_mirrors(instance, to) {
            Ok(()) => Ok((owner, instance)),
            Err(why) => Err(why.to_string()),
        }
    }

    pub(super) fn arm(&mut self, id: NodeId, generation: Generation, at: Timestamp) -> Result<Applied, Rejection> {
        let node = self.nodes.get(&id).ok_or_else(|| unknown("Node", id))?;
        if self.has_ended(NodeGeneration { node: id, generation }) || generation == Generation(0) {
            reject!(State, "node '{}' can't be armed: its generation {generation} has ended", node.name);
        }
        if !self.wants_ha() {
            reject!(State, "automatic failover is switched off, so no node is armed");
        }
        self.set_armed(id, true, at);
        Ok(Applied::Done)
    }

    pub(super) fn disarm(&mut self, id: NodeId, at: Timestamp) -> Result<Applied, Rejection> {
        self.check_node_exists(id)?;
        self.set_armed(id, false, at);
        Ok(Applied::Done)
    }

    fn set_armed(&mut self, id: NodeId, armed: bool, at: Timestamp) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.armed != armed) else { return };
        node.armed = armed;
        node.disarmings += u64::from(!armed);
        self.exemptions.remove(id);
        self.update_mirror_modes();
        self.record(at, HistoryEvent::Armed { node: id, armed });
    }

    pub(super) fn note(&mut self, what: &HistoryEvent, at: Timestamp) -> Applied {
        self.record(at, what.clone());
        Applied::Done
    }
}
