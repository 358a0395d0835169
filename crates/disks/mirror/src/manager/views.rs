//! Queries on the replicated state about a node's disks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use model::links::NodeNetwork;
use model::{
    DiskId, DiskTemplate, Generation, Instance, InstanceId, Mirror, NodeGeneration, NodeId, ReplicaId, RunId,
    SnapshotId, State, Uuid,
};

use crate::engine::{Config, Recorded, View};

/// Finds a mirrored disk and its instance.
pub fn find(state: &State, disk: DiskId) -> Option<(&Instance, &Mirror)> {
    thread_local! {
        /// Only a hint. Each replica asks several times for each new state, so searches would cost the square.
        static OWNERS: RefCell<BTreeMap<DiskId, InstanceId>> = const { RefCell::new(BTreeMap::new()) };
    }
    let look_up = |owners: &BTreeMap<DiskId, InstanceId>| {
        let instance = state.instances.get(owners.get(&disk)?)?;
        Some((instance, instance.disks.iter().find(|it| it.id == disk)?))
    };
    let (instance, found) = OWNERS.with_borrow_mut(|owners| {
        look_up(owners).or_else(|| {
            let all =
                state.instances.values().flat_map(|instance| instance.disks.iter().map(|it| (it.id, instance.id)));
            *owners = all.collect();
            look_up(owners)
        })
    })?;
    Some((instance, found.mirror.as_ref()?))
}

/// Returns a node's replicas, except deferred ones and those of kernel DRBD.
pub(crate) fn replicas_on(state: &State, node: NodeId) -> BTreeMap<DiskId, ReplicaId> {
    let disks = state.instances.values().flat_map(|instance| &instance.disks).filter(|disk| !disk.is_deferred_on(node));
    let mirrors = disks.filter_map(|disk| Some((disk.id, disk.mirror.as_ref().filter(|it| it.kernel.is_none())?)));
    mirrors.filter_map(|(disk, mirror)| Some((disk, mirror.replica_on(node)?.0))).collect()
}

/// Builds the engine's view of a disk.
pub(crate) fn view(state: &State, disk: DiskId) -> Option<View> {
    let (instance, mirror) = find(state, disk)?;
    let nodes = mirror.replicas.values().map(|replica| replica.node);
    Some(View {
        inc: state.incarnation,
        level: state.level,
        mirror: mirror.clone().into(),
        generations: nodes.filter_map(|node| Some((node, state.nodes.get(&node)?.generation))).collect(),
        migration: instance.migration.map(|migration| (migration.id, migration.run)),
        accused: View::accused_in(state, disk),
        endangered: View::endangered_in(state, disk, mirror),
    })
}

/// Returns the ID of the cut that a replica may take before a resync, and that the state lacks until it is reported (J10).
pub(crate) fn reserved_cut(state: &State, disk: DiskId, replica: ReplicaId) -> Option<SnapshotId> {
    state.damage.findings.get(&disk).map(|finding| finding.reserved_cut(replica))
}

/// Returns what the state knows of the past of a node's replica.
pub fn recorded(state: &State, node: NodeId, disk: DiskId, replica: ReplicaId) -> Recorded {
    let rewound = find(state, disk).and_then(|(_, mirror)| mirror.rewound.get(&replica)).copied();
    Recorded { start: state.recorded_start(node, replica), rewound }
}

/// Returns the resync rate limits of the source `node` in bytes per second: with an active guest, and an idle one.
pub fn rates(state: &State, node: NodeId) -> (u64, u64) {
    let params = state.filled_diskparams(DiskTemplate::Drbd, state.group_of(node));
    let rate = |name| {
        let kib = params.get(name).and_then(model::ParamValue::as_int).unwrap_or_default();
        u64::try_from(kib).unwrap_or_default().saturating_mul(1024)
    };
    (rate("c-min-rate"), rate("c-max-rate"))
}

/// Like [`rates`], but on the primary network all resyncs from `node` together stay within the lower limit, because
/// guests and heartbeats need that network too.
pub fn current_rates(state: &State, node: NodeId) -> (u64, u64) {
    let (busy, idle) = rates(state, node);
    if state.replication_network(node) == NodeNetwork::Secondary {
        return (busy, idle);
    }
    let total = [busy, idle].into_iter().filter(|rate| *rate > 0).min().unwrap_or(Config::default().min_rate);
    let served = state
        .instances
        .values()
        .flat_map(Instance::mirrors)
        .filter(|mirror| mirror.primary.is_some_and(|primary| primary.node == node));
    let resyncs = served.filter(|mirror| mirror.in_sync().len() < mirror.replicas.len()).count();
    let share = total.div_ceil(resyncs.max(1) as u64);
    (share, share)
}

/// Returns for how long a node's replicas may poll.
pub(crate) fn poll_max(state: &State, node: NodeId) -> Duration {
    let params = state.filled_diskparams(DiskTemplate::Drbd, state.group_of(node));
    Duration::from_micros(params.get("poll-max").and_then(model::ParamValue::as_int).map_or(0, i64::unsigned_abs))
}

/// Returns a node's generation, if it joined in this boot and has not been declared dead.
pub fn current_generation(state: &State, node: NodeId, boot: &str) -> Option<Generation> {
    let found = state.nodes.get(&node)?;
    (found.boot == boot && found.generation != Generation(0) && !found.dead).then_some(found.generation)
}

/// Returns the run that `me` may serve as the disk's primary.
pub fn run_of(mirror: &Mirror, me: NodeGeneration) -> Option<RunId> {
    mirror.run.filter(|_| mirror.primary == Some(me))
}

/// Whether this migration of the disk's instance is still undecided.
pub(crate) fn is_pending(state: &State, disk: DiskId, migration: Uuid) -> bool {
    let found = find(state, disk).and_then(|(instance, _)| instance.migration);
    found.is_some_and(|pending| pending.id == migration)
}

/// Returns the run that a migration or standby prepares on `me`.
pub fn prepared_for(instance: &Instance, me: NodeGeneration) -> Option<RunId> {
    let incoming = instance.migration.filter(|migration| migration.to == me).map(|migration| migration.run);
    incoming.or(instance.standby.filter(|standby| standby.to == me).map(|standby| standby.run))
}

/// Returns the run that a session of fault tolerance reserves on `me`, until its takeover.
pub(crate) fn reserved_for(state: &State, instance: &Instance, me: NodeGeneration) -> Option<RunId> {
    state.ft.standby(instance.id).filter(|session| session.backup == me).map(|session| session.id)
}

/// Returns the factor by which the cluster's timeouts are scaled ([`model::timeout_scale`]).
pub fn stretch(state: &State) -> f64 {
    state.cluster.as_ref().map_or(1.0, |cluster| model::timeout_scale(cluster.lease_ms))
}
