//! A [`World`] with a copy of the state, and no way to reach the cluster. What it can't answer stays pending for ever.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use model::ceph::{Client, Phase};
use model::{
    AdminState, Applied, Command, Instance, JobId, NodeId, Proposal, Rejection, Secret, State, Timestamp, Uuid,
};
use parking_lot::Mutex;
use protocol::Failure;
use protocol::agent::{Call, CallError, CephCheck, Facts, FtSupport, LiveInstance, Reply};
use protocol::health::PoolSpace;

use crate::world::{Authority, ProposeError, Quorum, World};

/// That of a private network on Ethernet. The real one is measured when the network is added.
const MTU: u16 = 1450;
/// The free memory and space of each server, in MiB.
const AMPLE_MIB: u64 = 1 << 32;
const AMPLE_CPUS: u32 = 1 << 20;

/// Stands in for a key of Ceph, and for the identity of a Ceph cluster that is not yet known.
pub(super) const UNKNOWN_TO_PLAN: &str = "unknown";

/// The job that holds the step records. No real job has this number.
pub(super) const JOB: JobId = JobId(u64::MAX);
/// Name of the step in which an operation makes its checks.
const CHECK: &str = "check";

pub(super) struct Scratch {
    state: Mutex<Arc<State>>,
    now: Timestamp,
    quorum: Quorum,
    last_uuid: Mutex<u128>,
    /// Set when an operation has needed a key, for which it can't be left waiting.
    gave_up: AtomicBool,
    /// Whether the checks of the present operation ask a server only whether it has room and agrees.
    asks_for_room: AtomicBool,
}

impl Scratch {
    pub fn new(state: &State, world: &dyn World) -> Self {
        Self {
            state: Mutex::new(Arc::new(state.clone())),
            now: world.now(),
            quorum: world.quorum(),
            last_uuid: Mutex::new(world.new_uuid().as_u128()),
            gave_up: AtomicBool::new(false),
            asks_for_room: AtomicBool::new(false),
        }
    }

    pub fn edit<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        change(Arc::make_mut(&mut *state))
    }

    pub fn apply(&self, commands: Vec<Command>) -> Result<Vec<Applied>, Rejection> {
        self.edit(|state| {
            let (incarnation, master_term) = (state.incarnation, state.master_term.map(|master| master.term));
            state.apply(&Proposal { incarnation, master_term, at: self.now, commands })
        })
    }

    /// Returns whether an operation has needed a key since the last call. Its outcome then means nothing.
    pub fn take_gave_up(&self) -> bool {
        self.gave_up.swap(false, Ordering::Relaxed)
    }

    pub fn set_asks_for_room(&self, asks_for_room: bool) {
        self.asks_for_room.store(asks_for_room, Ordering::Relaxed);
    }

    /// Returns whether such an operation is still in its checks. Its later steps need the truth about guests and secrets.
    pub fn is_checking_room(&self) -> bool {
        let is_checked = |op: &model::Op| op.steps.iter().any(|(name, step)| name == CHECK && step.done.is_some());
        self.asks_for_room.load(Ordering::Relaxed)
            && self.state().jobs.get(&JOB).is_some_and(|job| !job.ops.iter().any(is_checked))
    }

    /// Gives access to Ceph to the servers that newly need it, as they would get it by themselves.
    pub fn open_ceph(&self) {
        let open = || Client { addresses: [].into(), phase: Phase::Open, serial: 0, senders: [].into() };
        self.edit(|state| {
            for node in Vec::from_iter(state.nodes.keys().copied().filter(|node| state.needs_ceph(*node))) {
                state.ceph.clients.entry(node).or_insert_with(open);
            }
        });
    }

    /// Returns the report of a server that meets every need, and runs the guests that it should.
    fn ample_facts(&self, node: NodeId) -> Facts {
        let (state, space) = (self.state(), PoolSpace { total_mib: AMPLE_MIB, free_mib: AMPLE_MIB });
        let pools = state.all_pools().into_iter().map(|pool| {
            (
                pool.id,
                if pool.excluded.contains(&node) { Err("it is excluded from the pool".into()) } else { Ok(space) },
            )
        });
        let running = |it: &Instance| {
            Some(LiveInstance {
                run: it.run.filter(|_| it.primary == node && it.want == AdminState::Up)?,
                instance: it.name.clone(),
                memory_mib: state.memory_mib(it),
                balloon_mib: 0,
                vcpus: 1,
                state: "running".into(),
                checkpoint_age_ms: None,
                guest: None,
                qemu_outdated: None,
            })
        };
        Facts {
            instances: state.instances.values().filter_map(running).collect(),
            memory_free_mib: AMPLE_MIB,
            disk_free_mib: AMPLE_MIB,
            mirror_free_mib: AMPLE_MIB,
            volumes_total_mib: AMPLE_MIB,
            volumes_free_mib: AMPLE_MIB,
            pools: pools.collect(),
            cpus: AMPLE_CPUS,
            ..Facts::default()
        }
    }

    fn give_up(&self) -> Failure {
        self.gave_up.store(true, Ordering::Relaxed);
        Failure::failed("a plan has no keys")
    }
}

#[async_trait]
impl World for Scratch {
    fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.lock())
    }

    async fn changed(&self, _seen: &Arc<State>) -> Arc<State> {
        pending().await
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError> {
        self.apply(commands).map_err(ProposeError::Rejected)
    }

    /// A real node would judge by a configuration without the plan's earlier changes, so none is asked. Where a node
    /// could only object, it is taken to agree, and the operation reaches its later checks.
    async fn call(&self, node: NodeId, call: Call, _: Option<JobId>, _: Duration) -> Result<Reply, CallError> {
        match call {
            Call::CheckInstance { .. } | Call::CheckPool(_) | Call::PreparePool(_) | Call::ReleasePool(_) => {
                Ok(Reply::Done)
            }
            Call::Ping if self.is_checking_room() => Ok(Reply::Done),
            Call::Facts { .. } if self.is_checking_room() => Ok(Reply::Facts(Box::new(self.ample_facts(node)))),
            Call::CheckFt { .. } => Ok(Reply::FtSupport(FtSupport::default())),
            Call::Replicas { .. } if self.is_checking_room() => Ok(Reply::Replicas(Vec::new())),
            Call::CheckCeph { connection, .. } => {
                let fsid = if connection.fsid.is_empty() { UNKNOWN_TO_PLAN.into() } else { connection.fsid };
                Ok(Reply::Ceph(CephCheck { fsid, addresses: [].into() }))
            }
            Call::MeasureDisk(stored) => Ok(Reply::Mib(stored.disk.size_mib)),
            Call::CheckNetwork { .. } => Ok(Reply::Mtu(MTU)),
            Call::ProbeAddresses { .. } => Ok(Reply::Holders(BTreeMap::new())),
            _ => pending().await,
        }
    }

    async fn enrol(&self, _node: NodeId) -> Result<(), String> {
        pending().await
    }

    async fn expel(&self, _node: NodeId, _address: Ipv4Addr) -> Result<Option<String>, String> {
        pending().await
    }

    async fn resolve(&self, _name: &str) -> Result<Ipv4Addr, String> {
        pending().await
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn quorum(&self) -> Quorum {
        self.quorum.clone()
    }

    fn check_certificates(&self) -> Vec<String> {
        Vec::new()
    }

    fn certify(&self, _node: NodeId, _request: &str) -> Result<String, String> {
        Err(self.give_up().text)
    }

    fn encrypt(&self, _text: &str) -> Result<Secret, Failure> {
        Err(self.give_up())
    }

    /// The checks only pass a value on to a server, so the reference will do.
    fn reveal(&self, secret: &Secret) -> Result<String, Failure> {
        if self.is_checking_room() || secret.0 == UNKNOWN_TO_PLAN { Ok(secret.0.clone()) } else { Err(self.give_up()) }
    }

    async fn new_key(&self) -> Result<Uuid, Failure> {
        pending().await
    }

    fn new_authority(&self) -> Result<Authority, Failure> {
        Err(self.give_up())
    }

    async fn reencrypt(&self) -> Result<(), Failure> {
        pending().await
    }

    async fn answers(&self, _address: Ipv4Addr, _port: u16) -> bool {
        false
    }

    fn new_token(&self) -> Result<(String, String), String> {
        Err(self.give_up().text)
    }

    fn now(&self) -> Timestamp {
        self.now
    }

    async fn sleep(&self, _duration: Duration) {
        pending::<()>().await;
    }

    /// All bits vary, because MAC addresses and the IDs of private networks are parts of a UUID.
    fn new_uuid(&self) -> Uuid {
        let mut last = self.last_uuid.lock();
        // The multiplier of PCG64.
        *last = last.wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645).wrapping_add(1);
        Uuid::from_u128(*last ^ (*last >> 64))
    }
}
