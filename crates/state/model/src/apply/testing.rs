//! Small clusters for tests, of this crate and, with the feature `testing`, of others.
#![allow(clippy::unwrap_used, clippy::panic, reason = "only tests call this")]

use std::net::Ipv4Addr;

use crate::ceph;
use crate::cluster::Cluster;
use crate::command::{Applied, Command, Proposal, Rejection};
use crate::disk::{Mirror, MirrorMode};
use crate::ft::{Change, Report, Session};
use crate::ids::{DiskId, Generation, InstanceId, NodeId, ReplicaId, RunId, Timestamp, Uuid};
use crate::instance::{AdminState, Disk, DiskAccess, DiskTemplate, Instance, Provision};
use crate::node::{NewNode, NodeChange};
use crate::pool::{Pool, PoolChange, PoolStorage};
use crate::state::State;

/// The instance that [`mirrored`] creates.
pub const INSTANCE: InstanceId = InstanceId(Uuid::from_u128(1));

pub const DISK: DiskId = DiskId(Uuid::from_u128(2));

/// The disk's replica on the node of that number.
pub fn rid(number: u64) -> ReplicaId {
    ReplicaId(Uuid::from_u128(0x70 + u128::from(number)))
}

/// Returns the node `node01`, `node02` and so on.
pub fn new_node(number: u8) -> NewNode {
    NewNode {
        name: format!("node{number:02}"),
        uuid: Uuid::from_u128(u128::from(number)),
        primary_ip: Ipv4Addr::new(10, 0, 0, 4 + number),
        secondary_ip: Ipv4Addr::new(10, 1, 0, 4 + number),
        group: None,
        master_capable: true,
        vm_capable: true,
    }
}

/// Returns a cluster configuration.
pub fn new_cluster() -> Cluster {
    Cluster {
        name: "cluster01".into(),
        uuid: Uuid::from_u128(0xc1),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        address: Ipv4Addr::new(10, 0, 0, 20),
        netmask: 32,
        netdev: "br0".into(),
        mac_prefix: "aa:00:00".into(),
        uid_pool: Default::default(),
        hypervisors: vec!["kvm".into()],
        hvparams: Default::default(),
        beparams: Default::default(),
        nicparams: Default::default(),
        diskparams: Default::default(),
        ndparams: Default::default(),
        ipolicy: Default::default(),
        disk_templates: vec![DiskTemplate::File, DiskTemplate::Diskless],
        file_storage_dir: "/srv/ganeti/file-storage".into(),
        shared_file_storage_dir: String::new(),
        volume_group: String::new(),
        candidate_pool_size: 10,
        max_running_jobs: 20,
        tags: Default::default(),
        os: Default::default(),
        drained: false,
        ha: true,
        lease_ms: crate::LEASE_MS,
        ca_certificate: String::new(),
        user_shutdown: false,
        settings: Default::default(),
        ca_key: String::new(),
    }
}

/// Returns a writable disk.
pub fn new_disk(id: DiskId, size_mib: u64, mirror: Option<Mirror>) -> Disk {
    Disk {
        id,
        name: None,
        size_mib,
        access: DiskAccess::Rw,
        ctime: Timestamp(0),
        mirror,
        volume_group: None,
        pool: crate::PoolId::DEFAULT,
        role: None,
        identity: Default::default(),
    }
}

/// Returns an unowned KVM instance that should run, and has neither disks nor NICs.
pub fn new_instance(id: InstanceId, name: &str, primary: NodeId) -> Instance {
    Instance {
        id,
        name: name.into(),
        provision: Provision::Ready,
        primary,
        secondaries: Vec::new(),
        want: AdminState::Up,
        owner: None,
        run: None,
        migration: None,
        standby: None,
        network_port: None,
        notes: String::new(),
        hypervisor: "kvm".into(),
        os: "busybox".into(),
        hvparams: Default::default(),
        beparams: Default::default(),
        osparams: Default::default(),
        disk_template: DiskTemplate::Diskless,
        disks: Vec::new(),
        nics: Vec::new(),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        tags: Default::default(),
    }
}

/// Returns the command that creates `cluster` with `node` as its first node.
pub fn init(cluster: Cluster, node: NewNode) -> Command {
    Command::Init { cluster: Box::new(cluster), incarnation: Uuid::from_u128(0x11), group: Uuid::from_u128(0x9), node }
}

/// Returns the commands that add `node` to a cluster.
pub fn add_node(node: NewNode) -> Vec<Command> {
    let token = Uuid::from_u128(0x1000);
    let add = Command::AddToken { id: token, secret_sha256: String::new(), node, expires: Timestamp(u64::MAX) };
    vec![add, Command::AddNode { token }, Command::DropToken { id: token }]
}

/// Returns a proposal in the state's current incarnation and master term.
pub fn proposal(state: &State, commands: Vec<Command>) -> Proposal {
    let master_term = Some(state.master_term.map_or(0, |master_term| master_term.term));
    Proposal { incarnation: state.incarnation, master_term, at: Timestamp(state.last_job + 1), commands }
}

/// Applies commands as one [`proposal`].
pub fn run(state: &mut State, commands: Vec<Command>) -> Result<Vec<Applied>, Rejection> {
    let proposal = proposal(state, commands);
    state.apply(&proposal)
}

/// A new cluster, and so at the highest level, of nodes given as letters: `c` candidate, `w` witness, `r` regular. The
/// first is the master in term 1.
pub fn cluster_of(nodes: &str) -> State {
    let mut state = State::default();
    run(&mut state, vec![init(new_cluster(), new_node(1))]).unwrap();
    run(&mut state, vec![Command::SetLevel { level: crate::Level::MAX, stamped: [NodeId(1)].into() }]).unwrap();
    run(&mut state, vec![Command::BeginMasterTerm { node: NodeId(1), term: 1 }]).unwrap();
    for (index, kind) in nodes.chars().enumerate().skip(1) {
        let mut node = new_node(index as u8 + 1);
        node.master_capable = kind != 'w';
        node.vm_capable = kind != 'w';
        run(&mut state, add_node(node)).unwrap();
    }
    for (index, _) in nodes.chars().enumerate().filter(|(_, kind)| *kind == 'r') {
        let node = NodeId(index as u64 + 1);
        let change = NodeChange { master_candidate: Some(false), ..NodeChange::default() };
        run(&mut state, vec![Command::ModifyNode { node, change }]).unwrap();
    }
    state
}

/// Joins a node and returns its generation.
pub fn join(state: &mut State, node: u64, boot: &str, runs: Vec<RunId>) -> Generation {
    let previous = state.nodes[&NodeId(node)].generation;
    match run(state, vec![Command::JoinNode { node: NodeId(node), boot: boot.into(), previous, runs }]).unwrap()[..] {
        [Applied::Generation(generation)] => generation,
        ref other => panic!("{other:?}"),
    }
}

/// Like [`cluster_of`], with all nodes joined (`boot1`, …) and armed, and one unowned instance whose disk is mirrored
/// on the first `replicas` nodes.
pub fn mirrored(nodes: &str, replicas: u64) -> State {
    let mut state = cluster_of(nodes);
    for node in 1..=nodes.len() as u64 {
        let generation = join(&mut state, node, &format!("boot{node}"), Vec::new());
        run(&mut state, vec![Command::Arm { node: NodeId(node), generation }]).unwrap();
    }
    let on = (1..=replicas).map(|node| (rid(node), NodeId(node), format!("boot{node}")));
    let instance = Instance {
        secondaries: (2..=replicas).map(NodeId).collect(),
        disk_template: DiskTemplate::Drbd,
        disks: vec![new_disk(DISK, 128, Some(Mirror::new(MirrorMode::Strict, on)))],
        ..new_instance(INSTANCE, "vm1", NodeId(1))
    };
    run(&mut state, vec![Command::AddInstance(Box::new(instance))]).unwrap();
    state
}

/// Proposes a change to the session of [`INSTANCE`] in the name of a node's last generation.
pub fn report_ft(state: &mut State, node: u64, change: Change) -> Result<Vec<Applied>, Rejection> {
    let by = crate::NodeGeneration { node: NodeId(node), generation: state.nodes[&NodeId(node)].generation };
    let commands = vec![Command::Ft(Report { by, instance: INSTANCE, change })];
    state.apply(&Proposal { master_term: None, ..proposal(state, commands) })
}

/// Returns three servers with a replica each. The instance has 1000 MiB, runs on node01 and is protected by node02;
/// node03 is the master.
pub fn protected() -> (State, Session) {
    let mut state = mirrored("ccc", 3);
    let instance = state.instances.get_mut(&INSTANCE).unwrap();
    instance.hvparams.insert("ft".into(), crate::ParamValue::Bool(true));
    instance.beparams.insert("maxmem".into(), crate::ParamValue::Int(1000));
    run(&mut state, vec![Command::BeginMasterTerm { node: NodeId(3), term: 2 }]).unwrap();
    run(&mut state, vec![Command::Own { instance: INSTANCE, node: NodeId(1) }]).unwrap();
    report_ft(&mut state, 1, Change::Protect { run: RunId(1), backup: NodeId(2) }).unwrap();
    report_ft(&mut state, 1, Change::Protected(RunId(2))).unwrap();
    let session = state.ft.sessions[&INSTANCE].clone();
    (state, session)
}

/// Has node `by` report about the access of `node` to Ceph.
pub fn report_ceph(state: &mut State, by: u64, node: u64, step: ceph::Step) -> Result<Vec<Applied>, Rejection> {
    let by = crate::NodeGeneration { node: NodeId(by), generation: state.nodes[&NodeId(by)].generation };
    run(state, vec![Command::Ceph(ceph::Report { by, node: NodeId(node), step })])
}

/// Returns a cluster of armed servers with access to Ceph, and an unowned [`INSTANCE`] with [`DISK`] there.
pub fn on_ceph(nodes: &str) -> State {
    let mut state = cluster_of(nodes);
    let user = ceph::User { name: "cardume".into(), key: Default::default() };
    let connection = ceph::Connection { manager: user.clone(), guest: user, ..Default::default() };
    let id = crate::PoolId(Uuid::from_u128(3));
    let pool = Pool {
        id,
        name: "ceph".into(),
        storage: PoolStorage::Rbd("rbd".into()),
        excluded: [].into(),
        drives: [].into(),
    };
    let disks = vec![Disk { pool: id, ..new_disk(DISK, 64, None) }];
    let instance = Instance { disk_template: DiskTemplate::Rbd, disks, ..new_instance(INSTANCE, "vm1", NodeId(1)) };
    let pools = [PoolChange::ConnectCeph(Box::new(connection)), PoolChange::Add(pool)].map(Command::Pool);
    run(&mut state, [&pools[..], &[Command::AddInstance(Box::new(instance))]].concat()).unwrap();
    for node in 1..=nodes.len() as u64 {
        let generation = join(&mut state, node, "first", Vec::new());
        run(&mut state, vec![Command::Arm { node: NodeId(node), generation }]).unwrap();
        let (addresses, serial) = ([state.nodes[&NodeId(node)].primary_ip].into(), state.ceph.serial + 1);
        for step in
            [ceph::Step::Register(addresses), ceph::Step::Begin { serial }, ceph::Step::End { serial, confirmed: true }]
        {
            report_ceph(&mut state, node, node, step).unwrap();
        }
    }
    state
}
