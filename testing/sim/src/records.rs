//! The records of a simulated cluster that are the same in every run.

use std::net::Ipv4Addr;

use mirror::engine::DiskCommand;
use model::testing;
use model::{
    AdminState, Cluster, Command, Disk, DiskAccess, DiskId, DiskTemplate, Epoch, Instance, InstanceId, Mirror, NewNode,
    NodeGeneration, NodeId, Provision, Timestamp, Uuid, Version,
};

pub fn cluster() -> Cluster {
    Cluster {
        address: Ipv4Addr::new(10, 0, 0, 100),
        disk_templates: vec![DiskTemplate::Drbd],
        ..testing::new_cluster()
    }
}

/// Returns the record of a node, counted from zero. `able` makes it master-capable and VM-capable.
pub fn new_node(node: usize, able: bool) -> NewNode {
    let last = node as u8 + 1;
    NewNode {
        name: format!("node{last:02}"),
        uuid: Uuid::from_u128(0x40de + node as u128),
        primary_ip: Ipv4Addr::new(10, 0, 0, last),
        secondary_ip: Ipv4Addr::new(10, 1, 0, last),
        group: None,
        master_capable: able,
        vm_capable: able,
    }
}

/// Returns an instance that is configured to run, with one mirrored disk of `size` bytes.
pub fn instance(id: InstanceId, name: &str, nodes: &[NodeId], disk: DiskId, size: u64, mirror: Mirror) -> Instance {
    let disk = Disk {
        id: disk,
        name: None,
        size_mib: size.div_ceil(1 << 20),
        access: DiskAccess::Rw,
        ctime: Timestamp(0),
        mirror: Some(mirror),
        volume_group: None,
        pool: model::PoolId::DEFAULT,
        role: None,
        identity: Default::default(),
    };
    Instance {
        id,
        name: name.into(),
        provision: Provision::Ready,
        primary: nodes[0],
        secondaries: nodes[1..].to_vec(),
        want: AdminState::Up,
        owner: None,
        run: None,
        migration: None,
        standby: None,
        network_port: None,
        notes: String::new(),
        hypervisor: "kvm".into(),
        os: String::new(),
        hvparams: Default::default(),
        beparams: Default::default(),
        osparams: Default::default(),
        disk_template: DiskTemplate::Drbd,
        disks: vec![disk],
        nics: Vec::new(),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        tags: Default::default(),
    }
}

/// Returns the Raft log command for a primary's proposal.
pub fn disk_command(disk: DiskId, by: NodeGeneration, epoch: Epoch, ver: Version, command: DiskCommand) -> Command {
    match command {
        DiskCommand::Outdate(replicas) => Command::Outdate { disk, by, epoch, ver, replicas },
        DiskCommand::Solo(replicas) => Command::Solo { disk, by, epoch, ver, replicas },
        DiskCommand::InSync(replica, generation) => Command::InSync { disk, by, epoch, ver, replica, generation },
    }
}
