//! The part of the replicated state that the disk process gets: the cluster's settings, its groups, nodes, pools and
//! exemptions, this node's replicas with their instances, counters, known damage and backups' snapshots, and its
//! sessions of fault tolerance. Only what has changed is sent.
//!
//! The excerpt is a [`State`], in which an omitted field would read as empty. So a new field does not compile until
//! [`common_part`] sends or omits it, and a test refuses a read of an omitted one in the code of the disk process.

use std::collections::BTreeSet;
use std::sync::Arc;

use mirror::manager::views;
use model::damage::Finding;
use model::links::NodeNetwork;
use model::snapshot::Purpose;
use model::{DiskId, Instance, InstanceId, NodeId, State};

use crate::wire::Changes;

/// What the daemon has sent on one connection.
#[derive(Default)]
pub(crate) struct Sent {
    state: Arc<State>,
    common: State,
    instances: BTreeSet<InstanceId>,
}

impl Sent {
    /// Returns the changes that lead to `state`, and counts them as sent.
    pub fn advance(&mut self, node: NodeId, index: u64, state: &Arc<State>) -> Changes {
        let mut changes = Changes { index, ..Changes::default() };
        if Arc::ptr_eq(&self.state, state) {
            return changes;
        }
        // `last_run` only has to cover the sessions that were sent (F8), so a run elsewhere is no change.
        let mut common = State { last_run: self.common.last_run, ..common_part(state, node) };
        if common != self.common {
            common.last_run = state.last_run;
            changes.common = Some(Box::new(common.clone()));
        }
        let mut instances = BTreeSet::new();
        for instance in state.instances.values().filter(|instance| has_replica_on(instance, node)) {
            instances.insert(instance.id);
            if !is_shared_with(&self.state, instance) {
                changes.instances.push(instance.clone());
            }
        }
        changes.removed = self.instances.difference(&instances).copied().collect();
        *self = Self { state: Arc::clone(state), common, instances };
        changes
    }

    pub fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().map(|id| &self.state.instances[id])
    }
}

/// States share their unchanged instances.
fn is_shared_with(state: &State, instance: &Instance) -> bool {
    state.instances.get(&instance.id).is_some_and(|other| std::ptr::eq(other, instance))
}

fn has_replica_on(instance: &Instance, node: NodeId) -> bool {
    instance.mirrors().any(|mirror| mirror.replica_on(node).is_some())
}

/// Returns the excerpt for `node`, without its instances.
fn common_part(state: &State, node: NodeId) -> State {
    let State {
        incarnation,
        level,
        cluster,
        groups,
        nodes,
        exemptions,
        replica_starts,
        problems,
        ft,
        pools,
        snapshots,
        damage,
        ceph: _,
        lineage: _,
        master_term: _,
        old_lease: _,
        address_owner: _,
        rewound: _,
        tokens: _,
        joined: _,
        networks: _,
        services: _,
        firewall: _,
        preferred_gateway: _,
        instances: _,
        private_osparams: _,
        cloud_init: _,
        allowed_paths: _,
        images: _,
        jobs: _,
        last_node: _,
        last_job: _,
        last_generation: _,
        last_run: _,
        accounts: _,
        filters: _,
        watcher_pause: _,
        watcher_paused_at: _,
        history: _,
        events: _,
        availability: _,
        timelines: _,
        alerts: _,
        drills: _,
        acme: _,
        placement: _,
        backups: _,
        sites: _,
        ha_settings: _,
        keys: _,
        witness_commands: _,
        signed: _,
    } = state;
    let mut common = State {
        incarnation: *incarnation,
        level: *level,
        cluster: cluster.clone(),
        groups: groups.clone(),
        nodes: nodes.clone(),
        exemptions: exemptions.clone(),
        pools: pools.clone(),
        ..State::default()
    };
    if let Some(starts) = replica_starts.get(&node) {
        common.replica_starts.insert(node, starts.clone());
    }
    for session in ft.sessions.values().filter(|session| session.primary.node == node || session.backup.node == node) {
        common.ft.sessions.insert(session.instance, session.clone());
    }
    // Only these accept releases (C14).
    for snapshot in snapshots.values().filter(|snapshot| snapshot.purpose == Purpose::Backup) {
        if state.instances.get(&snapshot.instance).is_some_and(|instance| has_replica_on(instance, node)) {
            common.snapshots.insert(snapshot.id, snapshot.clone());
        }
    }
    // R5, J9 and J10 need to know who is accused. The samples are large, and only for backups.
    for (disk, finding) in &damage.findings {
        if views::find(state, *disk).is_some_and(|(_, mirror)| mirror.replica_on(node).is_some()) {
            Arc::make_mut(&mut common.damage).findings.insert(*disk, Finding { samples: None, ..finding.clone() });
        }
    }
    for id in NodeNetwork::ALL.map(NodeNetwork::problem) {
        if let Some(problem) = problems.get(&id) {
            common.problems.insert(id, problem.clone());
        }
    }
    common
}

/// What the disk process has received.
#[derive(Default)]
pub(crate) struct Received {
    /// The excerpt of the current daemon's state.
    state: Arc<State>,
    /// The incarnation and index of the newest state of any daemon.
    newest: (u64, u64),
}

impl Received {
    /// Begins a new connection.
    pub fn restart(&mut self) {
        self.state = Arc::default();
    }

    /// Applies changes. Returns the excerpt, unless it is older than an earlier one (K2). It is the same allocation as
    /// before if nothing has changed.
    pub fn apply(&mut self, changes: Changes) -> Option<Arc<State>> {
        if let Some(common) = changes.common {
            self.state = Arc::new(State { instances: self.state.instances.clone(), ..*common });
        }
        for instance in changes.instances {
            Arc::make_mut(&mut self.state).instances.insert(instance.id, instance);
        }
        for id in &changes.removed {
            Arc::make_mut(&mut self.state).instances.remove(id);
        }
        let position = (self.state.incarnation.n, changes.index);
        self.newest = self.newest.max(position);
        (position == self.newest).then(|| Arc::clone(&self.state))
    }
}

/// Returns the disks whose replicas on `node` a step between two excerpts can concern, or `None` for all.
pub(crate) fn concerned_disks(old: &State, new: &State, node: NodeId) -> Option<BTreeSet<DiskId>> {
    // Each start of a replica changes the counters, and nothing waits for them.
    let common = |state: &State| {
        let (instances, replica_starts, last_run) = Default::default();
        // During a fallback, the resyncs of all instances share one rate.
        (State { instances, replica_starts, last_run, ..state.clone() }, views::current_rates(state, node))
    };
    let changed = [(old, new), (new, old)]
        .into_iter()
        .flat_map(|(one, other)| one.instances.values().filter(|instance| !is_shared_with(other, instance)));
    (common(old) == common(new)).then(|| changed.flat_map(|instance| &instance.disks).map(|disk| disk.id).collect())
}

#[cfg(test)]
mod readers;

#[cfg(test)]
mod tests {
    use model::RunId;
    use model::ft::{Phase, Session, Standing};

    use super::*;
    use crate::frozen::sample_state;

    #[test]
    fn a_node_gets_only_its_own_instances_and_only_when_they_change() {
        let (mut state, node, id) = sample_state();
        assert_eq!(Sent::default().advance(NodeId(999), 1, &state).instances, []);
        let (mut sent, mut received) = (Sent::default(), Received::default());
        let first = received.apply(sent.advance(node, 1, &state)).unwrap();
        assert_eq!((&first.nodes, &first.instances[&id]), (&state.nodes, &state.instances[&id]));

        Arc::make_mut(&mut state).last_job += 1;
        Arc::make_mut(&mut state).last_run += 1;
        assert!(Arc::ptr_eq(&received.apply(sent.advance(node, 2, &state)).unwrap(), &first));

        Arc::make_mut(&mut state).instances.get_mut(&id).unwrap().name = "renamed".into();
        let changes = sent.advance(node, 3, &state);
        assert!(changes.common.is_none());
        assert_eq!(received.apply(changes).unwrap().instances[&id].name, "renamed");

        Arc::make_mut(&mut state).instances.get_mut(&id).unwrap().disks.clear();
        assert!(received.apply(sent.advance(node, 4, &state)).unwrap().instances.is_empty());
    }

    #[test]
    fn a_primary_learns_of_the_end_of_its_session_also_from_a_restarted_daemon() {
        let (mut state, node, instance) = sample_state();
        let (mut sent, mut received) = (Sent::default(), Received::default());
        received.apply(sent.advance(node, 1, &state));

        let changed = Arc::make_mut(&mut state);
        let own = changed.nodes.get_mut(&node).unwrap();
        (own.generation, own.dead) = (model::Generation(4), false);
        let (primary, run, id) = (changed.live(node).unwrap(), RunId(100), RunId(101));
        let backup = model::NodeGeneration { node: NodeId(998), ..primary };
        let session = Session { id, instance, run, primary, backup, disks: [].into(), phase: Phase::Syncing };
        let guest = changed.instances.get_mut(&instance).unwrap();
        (guest.owner, guest.run) = (Some(primary), Some(run));
        changed.last_run = id.0;
        changed.ft.sessions.insert(instance, session.clone());
        assert!(common_part(&state, NodeId(999)).ft.sessions.is_empty());
        assert_eq!(common_part(&state, backup.node).ft, state.ft);
        assert_eq!(session.standing(&received.apply(sent.advance(node, 2, &state)).unwrap()), Standing::Open);

        Arc::make_mut(&mut state).ft.sessions.clear();
        assert_eq!(session.standing(&received.apply(sent.advance(node, 3, &state)).unwrap()), Standing::Alone);
        received.restart();
        let excerpt = received.apply(Sent::default().advance(node, 3, &state)).unwrap();
        assert_eq!(session.standing(&excerpt), Standing::Alone);
    }

    #[test]
    fn a_node_learns_which_replicas_of_its_disks_are_accused() {
        let (mut state, node, id) = sample_state();
        let disk = state.instances[&id].disks[0].clone();
        let replica = disk.mirror.unwrap().replica_on(node).unwrap().0;
        let finding = Finding {
            at: model::Timestamp(1),
            replicas: [replica].into(),
            damaged: [(replica, 4096)].into(),
            is_copied: false,
            is_undecided: false,
            samples: None,
            is_settled: false,
            kept: Vec::new(),
        };
        Arc::make_mut(&mut Arc::make_mut(&mut state).damage).findings.insert(disk.id, finding);
        assert_eq!(mirror::engine::View::accused_in(&common_part(&state, node), disk.id), [replica]);
        assert!(common_part(&state, NodeId(999)).damage.is_unused());
    }

    #[test]
    fn a_restarted_daemon_is_ignored_until_it_has_caught_up() {
        let ((state, node, id), mut received) = (sample_state(), Received::default());
        let first = received.apply(Sent::default().advance(node, 9, &state));
        let mut older = Arc::clone(&state);
        Arc::make_mut(&mut older).instances.remove(&id);

        received.restart();
        let mut sent = Sent::default();
        assert_eq!(received.apply(sent.advance(node, 8, &older)), None);
        assert_eq!(received.apply(sent.advance(node, 9, &state)), first);
    }
}
