//! A small cluster for tests.
//!
//! node01 is the master, node02 a candidate, node03 a witness, and node04 is marked offline. vm1 runs on node01 and vm3
//! on node02. vm2 (stopped, in the network "lan") and vm10 (being created) are on node01. vm5 (stopped) is mirrored
//! from node01 to node02.
#![allow(clippy::unwrap_used, clippy::expect_used)] // Only tests use it.

use std::net::Ipv4Addr;

use model::ft::{Phase, Session};
use model::testing;
use model::{
    AdminState, Applied, Cluster, Command, Disk, DiskAccess, DiskId, DiskTemplate, Generation, Instance, InstanceId,
    JobId, Mirror, MirrorMode, NewJob, NewNode, Nic, NodeChange, NodeId, ParamValue, Params, Proposal, Provision,
    ReplicaId, State, Timestamp, Uuid,
};
use protocol::Opcode;
use protocol::agent::{Facts, FtStatistics, LiveInstance, OsInfo};
use protocol::disks::ReplicaReport;
use protocol::op::TestDelay;

use super::{Asked, Live};

/// The creation time of every object: 2023-11-14 22:13:20 UTC.
pub const CREATED_AT: Timestamp = Timestamp(1_700_000_000_000_000);

fn run(state: &mut State, command: Command) -> Applied {
    let master_term = Some(state.master_term.map_or(0, |it| it.term));
    let proposal = Proposal { incarnation: state.incarnation, master_term, at: CREATED_AT, commands: vec![command] };
    state.apply(&proposal).unwrap().remove(0)
}

fn new_node(number: u8, candidate: bool) -> NewNode {
    NewNode { master_capable: candidate, vm_capable: candidate, ..testing::new_node(number) }
}

fn memory(mib: i64) -> Params {
    ["maxmem", "minmem"].map(|name| (name.to_owned(), ParamValue::Int(mib))).into()
}

fn instance(number: u64, primary: u64, mib: i64, disk_mib: u64) -> Instance {
    let unique = |what: u128| Uuid::from_u128(what << 64 | u128::from(number));
    let (id, access, ctime) = (DiskId(unique(2)), DiskAccess::Rw, CREATED_AT);
    let disk = Disk {
        id,
        name: None,
        size_mib: disk_mib,
        access,
        ctime,
        mirror: None,
        volume_group: None,
        pool: model::PoolId::DEFAULT,
        role: None,
        identity: Default::default(),
    };
    let mac = format!("aa:00:00:00:00:{number:02x}");
    Instance {
        id: InstanceId(unique(1)),
        name: format!("vm{number}"),
        provision: Provision::Ready,
        primary: NodeId(primary),
        secondaries: Vec::new(),
        want: AdminState::Down,
        owner: None,
        run: None,
        migration: None,
        standby: None,
        network_port: None,
        notes: String::new(),
        hypervisor: "kvm".into(),
        os: "busybox+default".into(),
        hvparams: Params::from([("kernel_path".into(), ParamValue::Text("/boot/vmlinuz-guest".into()))]),
        beparams: memory(mib),
        osparams: Params::new(),
        disk_template: if disk_mib == 0 { DiskTemplate::Diskless } else { DiskTemplate::File },
        disks: if disk_mib == 0 { Vec::new() } else { vec![disk] },
        nics: vec![Nic {
            uuid: unique(3),
            name: None,
            mac,
            ip: None,
            skipped: [].into(),
            network: None,
            params: Params::new(),
        }],
        ctime: CREATED_AT,
        mtime: CREATED_AT,
        serial_no: 1,
        tags: Default::default(),
    }
}

/// Returns the ID of vm5's replica on a node.
pub fn replica(node: u8) -> ReplicaId {
    ReplicaId(Uuid::from_u128(0x5000 + u128::from(node)))
}

/// Returns the report of an idle secondary replica in the disk state `state`.
pub fn secondary(disk: DiskId, replica: ReplicaId, state: &str) -> ReplicaReport {
    ReplicaReport {
        disk,
        replica,
        role: "Secondary".into(),
        state: state.into(),
        peers: Vec::new(),
        serving: None,
        counters: Default::default(),
        pending: 0,
        waiting: 0,
        holding: false,
        suspended: false,
        verify: None,
        failed: None,
        held: None,
        generations: None,
        slowdown: None,
    }
}

/// Builds the cluster's state.
pub fn cluster() -> State {
    let mut state = State::default();
    let cluster = Cluster {
        ctime: CREATED_AT,
        mtime: CREATED_AT,
        serial_no: 1,
        ca_certificate: "the certificate".into(),
        user_shutdown: false,
        settings: Default::default(),
        ca_key: "the key".into(),
        ..testing::new_cluster()
    };
    run(&mut state, testing::init(cluster, new_node(1, true)));
    state.level = model::Level::MIN;
    run(&mut state, Command::BeginMasterTerm { node: NodeId(1), term: 7 });
    run(&mut state, Command::SetAddressOwner(Some(NodeId(1))));
    for number in 2..=4 {
        for command in testing::add_node(new_node(number, number != 3)) {
            run(&mut state, command);
        }
    }
    for number in 1..=3 {
        let boot = format!("boot{number}");
        let node = NodeId(number);
        run(&mut state, Command::JoinNode { node, boot, previous: Generation(0), runs: Vec::new() });
        let generation = state.nodes[&node].generation;
        run(&mut state, Command::Arm { node, generation });
    }
    for (number, primary, mib, disk_mib) in [(1, 1, 256, 10240), (2, 1, 128, 4096), (3, 2, 64, 0), (10, 1, 64, 2048)] {
        run(&mut state, Command::AddInstance(Box::new(instance(number, primary, mib, disk_mib))));
    }
    for (name, node) in [("vm1", 1), ("vm3", 2)] {
        let instance = state.instance_by_name(name).unwrap().id;
        run(&mut state, Command::Own { instance, node: NodeId(node) });
        let change = Box::new(model::InstanceChange::want(AdminState::Up));
        run(&mut state, Command::ModifyInstance { instance, change });
    }
    let change = NodeChange { offline: Some(true), ..NodeChange::default() };
    run(&mut state, Command::ModifyNode { node: NodeId(4), change });
    for number in 1..=12u32 {
        let durations = if number == 12 { vec![0.0, 1.0] } else { vec![0.0] };
        let ops = durations.into_iter().map(|duration| {
            let op = Opcode::TestDelay(TestDelay { duration, ..TestDelay::default() });
            (serde_json::to_value(&op).unwrap(), op.summary())
        });
        let job = NewJob { ops: ops.collect(), priority: 0, depends: Vec::new(), user: "root".into() };
        run(&mut state, Command::SubmitJob(job));
    }
    let mut mirrored = instance(5, 1, 64, 4096);
    mirrored.disk_template = DiskTemplate::Drbd;
    mirrored.secondaries = vec![NodeId(2)];
    let replicas = [1, 2].map(|node| (replica(node), NodeId(u64::from(node)), format!("boot{node}")));
    mirrored.disks[0].mirror = Some(Mirror::new(MirrorMode::Strict, replicas));
    run(&mut state, Command::AddInstance(Box::new(mirrored)));
    let lan = model::NetworkId(Uuid::from_u128(0x1a));
    let network = model::network::Network {
        name: "lan".into(),
        subnet: "10.9.0.0/29".parse().ok(),
        settings: model::network::NetworkSettings {
            gateway: Some(Ipv4Addr::new(10, 9, 0, 1)),
            reserved: [Ipv4Addr::new(10, 9, 0, 2)].into(),
            ..Default::default()
        },
        groups: Default::default(),
        ctime: CREATED_AT,
        mtime: CREATED_AT,
        serial_no: 1,
        tags: Default::default(),
    };
    run(&mut state, Command::AddNetwork { id: lan, network: Box::new(network) });
    let connect = state.groups.keys().map(|group| (*group, Params::new())).collect();
    let change = model::network::NetworkChange { connect, ..Default::default() };
    run(&mut state, Command::ModifyNetwork { network: lan, change: Box::new(change) });
    let vm2 = state.instance_by_name("vm2").unwrap();
    let nics = vm2.nics.iter().map(|nic| Nic { network: Some(lan), ip: Some("pool".into()), ..nic.clone() }).collect();
    let change = Box::new(model::InstanceChange { nics: Some(nics), ..Default::default() });
    let instance = vm2.id;
    run(&mut state, Command::ModifyInstance { instance, change });
    let filter = model::JobFilter {
        priority: 1,
        predicates: Vec::new(),
        action: model::FilterAction::Continue,
        watermark: JobId(0),
        reason_trail: Vec::new(),
    };
    run(&mut state, Command::SetFilter { id: Uuid::from_u128(0xf), filter: Box::new(filter) });
    let format = model::image::ImageFormat::Iso;
    let image =
        model::image::Image { sha256: "5e".repeat(32), file_size: 1 << 20, size: 1 << 20, format, ctime: CREATED_AT };
    run(&mut state, Command::AddImage { name: "installer".into(), image });
    let id = state.instance_by_name("vm10").unwrap().id;
    state.instances.get_mut(&id).unwrap().provision = Provision::Creating(JobId(12));
    state
}

/// Gives the mirrored instance the snapshot `one`.
pub fn with_snapshot(mut state: State) -> State {
    use model::snapshot::{Purpose, SnapshotChange};
    let instance = state.instances.values().find(|it| it.disk_template == DiskTemplate::Drbd).unwrap();
    let holders = instance.disks.iter().filter_map(|disk| Some((disk.id, disk.mirror.as_ref()?.in_sync()))).collect();
    let (id, instance) = (model::SnapshotId(Uuid::from_u128(0x5a)), instance.id);
    let begin = SnapshotChange::Begin { id, instance, name: "one".into(), purpose: Purpose::User, job: None };
    for change in [begin, SnapshotChange::Taken { id, holders, frozen: true, running: true, source: None }] {
        run(&mut state, Command::Snapshot(change));
    }
    state
}

/// Gives a running instance on node01 `ft=on`, and a session with node02 in `phase`, or none.
pub fn set_ft(state: &mut State, id: InstanceId, phase: Option<Phase>) {
    state.level = model::Level::MAX;
    let [primary, backup] = [1, 2].map(|node| state.live(NodeId(node)).unwrap());
    let instance = state.instances.get_mut(&id).unwrap();
    (instance.hypervisor, instance.want) = ("kvm".into(), AdminState::Up);
    instance.hvparams.insert("ft".into(), ParamValue::Bool(true));
    let run = instance.run.unwrap();
    let disks = instance.disks.iter().map(|disk| (disk.id, disk.size_mib)).collect();
    state.ft.sessions.remove(&id);
    if let Some(phase) = phase {
        state.last_run += 1;
        let session = Session { id: model::RunId(state.last_run), instance: id, run, primary, backup, disks, phase };
        state.ft.sessions.insert(id, session);
    }
}

/// Returns the statistics of an instance's session, which has paused the guest for 2.5 s of 50.
pub fn ft_statistics(state: &State, instance: InstanceId) -> FtStatistics {
    FtStatistics {
        instance,
        run: state.instances[&instance].run.unwrap(),
        checkpoints: 250,
        bytes: 100 << 20,
        paused_us: 2_500_000,
        elapsed_us: 50_000_000,
        held_frames: 3,
        age_ms: Some(20),
    }
}

/// Returns another cluster: two servers and a witness, with only vm1, which node02 protects.
pub fn protected() -> State {
    let mut state = testing::mirrored("ccw", 2);
    run(&mut state, Command::Own { instance: testing::INSTANCE, node: NodeId(1) });
    set_ft(&mut state, testing::INSTANCE, Some(Phase::Protected));
    state
}

/// Returns the live data of a healthy cluster.
pub fn live(state: &State) -> Live {
    let facts = |node: u64| {
        let runs = state.instances.values().filter(|instance| instance.primary == NodeId(node));
        let instances = runs.filter_map(|instance| {
            Some(LiveInstance {
                qemu_outdated: None,
                checkpoint_age_ms: None,
                guest: None,
                balloon_mib: 0,
                instance: instance.name.clone(),
                run: instance.run?,
                memory_mib: state.memory_mib(instance),
                vcpus: 1,
                state: "running".into(),
            })
        });
        Asked::Answer(Facts {
            cpus_of_node: 4,
            cpu_nodes: 1,
            cpu_sockets: 1,
            loads: Default::default(),
            memory_total_mib: 8000,
            memory_free_mib: 7000,
            memory_node_mib: 500,
            disk_total_mib: 100_000,
            disk_free_mib: 90_000,
            cpus: 4,
            boot: format!("boot{node}"),
            time: CREATED_AT.0,
            version: "0.1.0".into(),
            accelerator: "tcg".into(),
            instances: instances.collect(),
            ..Facts::default()
        })
    };
    let busybox = OsInfo {
        name: "busybox".into(),
        path: "/usr/share/cardume/os/busybox".into(),
        valid: true,
        diagnosis: String::new(),
        variants: vec!["default".into(), "minimal".into()],
        api_versions: vec![20],
        parameters: Vec::new(),
    };
    Live {
        firewall_counts: Default::default(),
        facts: [1, 2].map(|node| (NodeId(node), facts(node))).into(),
        exports: [(NodeId(1), vec!["vm7".to_owned()])].into(),
        images: [(NodeId(1), vec!["installer".to_owned()])].into(),
        snapshots: Default::default(),
        failed_replicas: Default::default(),
        gateway: Default::default(),
        hardware: Default::default(),
        loads: Default::default(),
        file_systems: Default::default(),
        allocations: Default::default(),
        usb_devices: Default::default(),
        locks: vec![("cluster/BGL".into(), protocol::locks::LockRow::default())],
        oses: [1, 2].map(|node| (NodeId(node), Asked::Answer(vec![busybox.clone()]))).into(),
    }
}
