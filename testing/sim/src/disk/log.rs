//! The Raft oracle: the production state machine. The world adds the network's delays and unknown outcomes.

use std::collections::BTreeMap;

use mirror::engine::{DiskCommand, Outcome, View};
use model::{
    Applied, Command, DiskId, Epoch, Generation, Instance, InstanceId, Mirror, MirrorMode, NodeGeneration, NodeId,
    Rejection, ReplicaId, RunId, State, Uuid, Version,
};

pub use crate::cluster::members::{boot_name, index, node_id};
use crate::records;

pub const DISK: DiskId = DiskId(Uuid::from_u128(0xd15c));
pub const INSTANCE: InstanceId = InstanceId(Uuid::from_u128(0x1457));

pub struct Log {
    pub state: State,
    /// The migrations that were handed over. `cancelled` holds those that were cancelled (I9).
    pub handed_over: Vec<Uuid>,
    pub cancelled: Vec<Uuid>,
    /// A mutant: skips the compare-and-swap on the version.
    pub no_cas: bool,
}

pub fn rid(node: usize) -> ReplicaId {
    ReplicaId(Uuid::from_u128(0x4e70 + node as u128))
}

impl Log {
    /// Returns a cluster of `nodes` nodes and one instance, whose disk has a replica on each.
    pub fn new(nodes: usize, size: u64, mode: MirrorMode) -> Result<Self, Rejection> {
        let mut log = Self { state: State::default(), handed_over: Vec::new(), cancelled: Vec::new(), no_cas: false };
        log.apply(model::testing::init(records::cluster(), records::new_node(0, true)))?;
        log.state.level = model::Level::MIN;
        log.apply(Command::BeginMasterTerm { node: node_id(0), term: 1 })?;
        for node in 1..nodes {
            for command in model::testing::add_node(records::new_node(node, true)) {
                log.apply(command)?;
            }
        }
        for node in 0..nodes {
            let generation = log.join(node, boot_name(node, 0), Vec::new());
            if mode == MirrorMode::Strict {
                log.apply(Command::Arm { node: node_id(node), generation })?;
            }
        }
        let replicas = (0..nodes).map(|node| (rid(node), node_id(node), boot_name(node, 0)));
        let replica_nodes: Vec<NodeId> = (0..nodes).map(node_id).collect();
        let instance = records::instance(INSTANCE, "vm1", &replica_nodes, DISK, size, Mirror::new(mode, replicas));
        log.apply(Command::AddInstance(Box::new(instance)))?;
        Ok(log)
    }

    pub fn apply(&mut self, command: Command) -> Result<Applied, Rejection> {
        let proposal = crate::cluster::members::proposal(&self.state, vec![command.clone()]);
        let applied = self.state.apply(&proposal)?;
        match command {
            Command::Handover { migration } => self.handed_over.push(migration),
            Command::Cancel { migration } => self.cancelled.push(migration),
            _ => {}
        }
        Ok(applied[0].clone())
    }

    /// Joins a node and returns its new generation.
    pub fn join(&mut self, node: usize, boot: String, runs: Vec<RunId>) -> Generation {
        let previous = self.generation(node);
        match self.apply(Command::JoinNode { node: node_id(node), boot, previous, runs }) {
            Ok(Applied::Generation(generation)) => generation,
            // The join was rejected, so the run will fail its liveness check.
            _ => previous,
        }
    }

    pub fn generation(&self, node: usize) -> Generation {
        self.state.nodes[&node_id(node)].generation
    }

    pub fn boot(&self, node: usize) -> &str {
        &self.state.nodes[&node_id(node)].boot
    }

    pub fn instance(&self) -> &Instance {
        &self.state.instances[&INSTANCE]
    }

    pub fn mirror(&self) -> &Mirror {
        let Some(mirror) = &self.instance().disks[0].mirror else { unreachable!("the disk is made with a mirror") };
        mirror
    }

    pub fn is_live(&self, owner: NodeGeneration) -> bool {
        self.state.nodes[&owner.node].generation == owner.generation
    }

    pub fn view(&self) -> View {
        View {
            level: self.state.level,
            inc: self.state.incarnation,
            mirror: self.mirror().clone().into(),
            generations: self.state.nodes.iter().map(|(id, node)| (*id, node.generation)).collect::<BTreeMap<_, _>>(),
            migration: self.instance().migration.map(|migration| (migration.id, migration.run)),
            accused: View::accused_in(&self.state, DISK),
            endangered: View::endangered_in(&self.state, DISK, self.mirror()),
        }
    }

    /// Applies a primary's command.
    pub fn propose(&mut self, by: NodeGeneration, epoch: Epoch, mut ver: Version, command: &DiskCommand) -> Outcome {
        if self.no_cas {
            ver = self.mirror().ver;
        }
        match self.apply(records::disk_command(DISK, by, epoch, ver, command.clone())) {
            Ok(_) => Outcome::Accepted,
            Err(Rejection::Disk(rejection)) => Outcome::Rejected(rejection),
            Err(_) => Outcome::Refused,
        }
    }
}
