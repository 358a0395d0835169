//! A snapshot of a cluster for a drawing: its own reports, and the links and processes observed on the host.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use protocol::disks::{DiskReport, NodeReplica, ReplicaReport};
use protocol::wire::{Cell, Query, Request, Resource, Table};
use serde::Serialize;
use serde_json::Value;

use crate::cluster::Status;
use crate::parts::{command_lines, guest, namespace};
use crate::process::is_stopped;
use crate::{Api, Lab, LinkFault, Node, layout};

/// How long a node may take to report. It waits several seconds itself for unreachable nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A snapshot of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Stage {
    pub cluster: String,
    /// The master IP.
    pub address: Option<Ipv4Addr>,
    /// The nodes that have the master IP configured. More than one is a defect.
    pub holders: Vec<String>,
    pub nodes: Vec<Machine>,
    pub instances: Vec<Instance>,
    /// The node that reported this state, or `None` if an earlier report is reused.
    #[serde(rename = "said_by")]
    pub reported_by: Option<String>,
}

/// A node, or the witness.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Machine {
    pub name: String,
    pub address: Ipv4Addr,
    pub role: Role,
    pub condition: Condition,
    /// Whether the node may run instances. The witness may not.
    pub vm_capable: bool,
    /// The fault on the public link.
    pub public: Option<LinkFault>,
    /// The fault on the replication link.
    pub replication: Option<LinkFault>,
}

/// A node's role in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    Master,
    Candidate,
    Regular,
    /// Only votes.
    Witness,
    Drained,
    /// Marked offline by an administrator.
    Offline,
    /// Not in a cluster, or unknown.
    None,
}

/// A node's actual condition, regardless of what the cluster believes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Condition {
    Alive,
    /// Powered off.
    Dead,
    /// Running, but with both links unplugged.
    Isolated,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Instance {
    pub name: String,
    /// The primary node, according to the cluster.
    pub primary: String,
    /// The status, as in `gnt-instance list`.
    pub status: String,
    /// The VM processes observed on the host.
    pub guests: Vec<Guest>,
    /// The replicas, one per node. Empty if the disks are not mirrored.
    pub replicas: Vec<Replica>,
}

/// A QEMU process of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Guest {
    pub node: String,
    /// Whether it is paused (SIGSTOP) because its node's lease has expired.
    pub stopped: bool,
}

/// A node's replica of an instance's disks.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Replica {
    pub node: String,
    /// The worst state among the disks, such as `UpToDate`. `None` if the node does not report.
    pub state: Option<String>,
    pub primary: bool,
    #[serde(rename = "standing")]
    pub sync_state: SyncState,
}

/// The synchronisation state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SyncState {
    /// Holds every acknowledged write.
    InSync,
    /// Being resynchronised, with the percentage done.
    Syncing(f64),
    /// May lack acknowledged writes.
    Outdated,
}

impl Stage {
    /// Takes a snapshot from the report of `seen_by` and from the host. If the node can't report, for lack of a master,
    /// reuses the report of an earlier stage with the same nodes.
    pub fn gather(lab: &Lab, seen_by: &str, before: Option<&Stage>) -> anyhow::Result<Stage> {
        let members = members(lab)?;
        let mut stage =
            match (query_with_timeout(lab.node(seen_by)?), before.filter(|stage| stage.has_members(&members))) {
                (Some(reported), _) => Stage { reported_by: Some(seen_by.to_owned()), ..reported.stage(&members)? },
                (None, Some(before)) => Stage { reported_by: None, ..before.clone() },
                (None, None) => Stage::of_machines(&members),
            };
        stage.observe_host(lab, &members)?;
        Ok(stage)
    }

    /// Returns this stage with fresh host observations, for a fault that the nodes can't have noticed yet. A query
    /// would block and describe a moment several seconds later.
    pub fn after_fault(&self, lab: &Lab) -> anyhow::Result<Stage> {
        let members = members(lab)?;
        ensure!(self.has_members(&members), "the previous stage belongs to another lab");
        let mut stage = Stage { reported_by: None, ..self.clone() };
        stage.observe_host(lab, &members)?;
        Ok(stage)
    }

    fn has_members(&self, members: &[Status]) -> bool {
        self.nodes.iter().map(|node| &node.name).eq(members.iter().map(|member| &member.name))
    }

    fn observe_host(&mut self, lab: &Lab, members: &[Status]) -> anyhow::Result<()> {
        for (node, member) in self.nodes.iter_mut().zip(members) {
            node.observe_host(member);
        }
        self.holders = holders(lab, members, self.address)?;
        let guests = guests(members)?;
        for instance in &mut self.instances {
            instance.guests = guests.get(&instance.name).cloned().unwrap_or_default();
        }
        Ok(())
    }

    /// Returns a stage with only the members' names and addresses.
    fn of_machines(members: &[Status]) -> Stage {
        let node = |member: &Status| Machine {
            name: member.name.clone(),
            address: member.address,
            role: Role::None,
            condition: Condition::Alive,
            vm_capable: true,
            public: None,
            replication: None,
        };
        Stage { nodes: members.iter().map(node).collect(), ..Stage::default() }
    }
}

impl Machine {
    fn observe_host(&mut self, member: &Status) {
        self.public = member.public;
        self.replication = member.replication;
        self.condition = match (member.pid, member.public, member.replication) {
            (None, _, _) => Condition::Dead,
            (Some(_), Some(LinkFault::Both), Some(LinkFault::Both)) => Condition::Isolated,
            _ => Condition::Alive,
        };
    }
}

/// Returns the nodes and the witness.
fn members(lab: &Lab) -> anyhow::Result<Vec<Status>> {
    Ok(lab.status()?.into_iter().filter(|member| member.name != layout::CLIENT).collect())
}

/// The cluster's report about itself.
struct ClusterReport {
    cluster: String,
    nodes: Vec<Vec<Cell>>,
    instances: Vec<Vec<Cell>>,
    disks: Vec<DiskReport>,
}

/// Queries a node. Returns `None` on an error or timeout.
fn query_with_timeout(node: Node) -> Option<ClusterReport> {
    let (to, reported) = mpsc::channel();
    // A query that waits for a dead node can outlast the receiver.
    thread::spawn(move || {
        if let Ok(reported) = ClusterReport::query(&node) {
            let _ = to.send(reported);
        }
    });
    reported.recv_timeout(QUERY_TIMEOUT).ok()
}

const NODE_FIELDS: [&str; 3] = ["name", "role", "vm_capable"];
const INSTANCE_FIELDS: [&str; 3] = ["name", "pnode", "status"];

impl ClusterReport {
    fn query(node: &Node) -> anyhow::Result<ClusterReport> {
        let api = Api::of(node)?;
        let table = |what, fields: [&str; 3]| {
            let fields = fields.map(str::to_owned).into();
            anyhow::Ok(api.call::<Table>(&Request::Query(Query { what, fields, names: None }))?.data)
        };
        let status = api.status()?;
        Ok(ClusterReport {
            cluster: status.cluster.context("the node is in no cluster")?,
            nodes: table(Resource::Node, NODE_FIELDS)?,
            instances: table(Resource::Instance, INSTANCE_FIELDS)?,
            disks: api.disks(&[])?,
        })
    }

    fn stage(&self, members: &[Status]) -> anyhow::Result<Stage> {
        let mut stage = Stage::of_machines(members);
        stage.cluster.clone_from(&self.cluster);
        stage.address = layout::other_host(&self.cluster);
        for node in &mut stage.nodes {
            let row = self.nodes.iter().find(|row| row.first().is_some_and(|cell| cell.1 == *node.name));
            if let Some([_, role, vm_capable]) = row.map(Vec::as_slice) {
                node.vm_capable = vm_capable.1 != false;
                node.role = role_of(role, node.vm_capable);
            }
        }
        let text = |cell: &Cell| cell.1.as_str().map(str::to_owned).context("a list's cell has no text");
        for row in &self.instances {
            let [name, primary, status] = row.as_slice() else { continue };
            let name = text(name)?;
            let disks: Vec<&DiskReport> = self.disks.iter().filter(|disk| disk.instance == name).collect();
            stage.instances.push(Instance {
                primary: text(primary)?,
                status: text(status)?,
                guests: Vec::new(),
                replicas: replicas(&disks),
                name,
            });
        }
        Ok(stage)
    }
}

fn role_of(cell: &Cell, vm_capable: bool) -> Role {
    match &cell.1 {
        Value::String(letter) => match letter.as_str() {
            "M" => Role::Master,
            "O" => Role::Offline,
            "D" => Role::Drained,
            _ if !vm_capable => Role::Witness,
            "C" => Role::Candidate,
            _ => Role::Regular,
        },
        _ => Role::None,
    }
}

/// Returns an instance's replicas by node, each with the worst state among its disks.
fn replicas(disks: &[&DiskReport]) -> Vec<Replica> {
    let mut replicas: Vec<Replica> = Vec::new();
    for disk in disks {
        for replica in &disk.replicas {
            let one = replica_of(disk, replica);
            match replicas.iter_mut().find(|other| other.node == one.node) {
                Some(other) if severity(one.sync_state) > severity(other.sync_state) => *other = one,
                Some(_) => {}
                None => replicas.push(one),
            }
        }
    }
    replicas
}

fn severity(sync_state: SyncState) -> f64 {
    match sync_state {
        SyncState::InSync => 0.0,
        SyncState::Syncing(done) => 200.0 - done,
        SyncState::Outdated => 300.0,
    }
}

fn replica_of(disk: &DiskReport, replica: &NodeReplica) -> Replica {
    let is_member = disk.in_sync.contains(&replica.node);
    let reports = || disk.replicas.iter().filter_map(|other| other.report.as_ref());
    let resync = reports().flat_map(|report| &report.peers).filter(|peer| peer.node == replica.node);
    let resync = resync.filter_map(|peer| peer.resync).next();
    let sync_state = match (is_member, resync) {
        (true, _) => SyncState::InSync,
        (false, Some(resync)) => SyncState::Syncing(100.0 * resync.done as f64 / resync.total.max(1) as f64),
        (false, None) => SyncState::Outdated,
    };
    let state = replica.report.as_ref().map(|report: &ReplicaReport| report.state.clone());
    Replica { node: replica.node.clone(), state, primary: disk.primary.as_ref() == Some(&replica.node), sync_state }
}

/// Returns the nodes that have this address configured.
fn holders(lab: &Lab, members: &[Status], address: Option<Ipv4Addr>) -> anyhow::Result<Vec<String>> {
    let Some(address) = address else { return Ok(Vec::new()) };
    let mut holders = Vec::new();
    for member in members.iter().filter(|member| member.pid.is_some()) {
        let shown = lab.node(&member.name)?.exec(["ip", "-o", "-4", "address", "show"])?.stdout;
        if shown.contains(&format!(" {address}/")) {
            holders.push(member.name.clone());
        }
    }
    Ok(holders)
}

/// Returns the VM processes by instance name.
fn guests(members: &[Status]) -> anyhow::Result<BTreeMap<String, Vec<Guest>>> {
    let mut nodes_by_namespace = BTreeMap::new();
    for member in members {
        if let Some(inside) = member.pid.and_then(|pid| namespace(pid).ok()) {
            nodes_by_namespace.insert(inside, &member.name);
        }
    }
    let mut guests: BTreeMap<String, Vec<Guest>> = BTreeMap::new();
    for (pid, line) in command_lines().context("can't list the guest processes")? {
        let Some(instance) = guest(&line) else { continue };
        let Some(node) = namespace(pid).ok().and_then(|inside| nodes_by_namespace.get(&inside)) else { continue };
        let of_instance = guests.entry(instance.to_owned()).or_default();
        // A child of QEMU has QEMU's command line between fork and exec.
        if of_instance.iter().all(|guest| guest.node != **node) {
            of_instance.push(Guest { node: (*node).clone(), stopped: is_stopped(pid) });
        }
    }
    Ok(guests)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn disk(index: usize, in_sync: &[&str], second: Value) -> DiskReport {
        let report = |state: &str, peers: Value| {
            json!({
                "disk": "00000000-0000-0000-0000-000000000001", "replica": "00000000-0000-0000-0000-000000000002", "role": "Primary", "state": state, "peers": peers,
                "serving": null, "counters": {"sent": 0, "received": 0, "written": 0, "read": 0}, "pending": 0,
                "waiting": 0, "holding": false, "suspended": false, "failed": null,
            })
        };
        let peer = json!([{
            "node": "node02", "connection": "SyncSource", "role": "Secondary", "state": "Inconsistent",
            "out_of_sync": 1, "resync": second, "refused": null,
        }]);
        serde_json::from_value(json!({
            "instance": "vm1", "index": index, "disk": "00000000-0000-0000-0000-000000000001", "size_mib": 128,
            "mode": "strict", "epoch": "0.1", "version": "0.1", "in_sync": in_sync, "primary": "node01",
            "replicas": [
                {"node": "node01", "report": report("UpToDate", peer), "why": null},
                {"node": "node02", "report": null, "why": "no answer"},
            ],
        }))
        .unwrap()
    }

    #[test]
    fn the_worst_of_several_disks_is_shown() {
        let good = disk(0, &["node01", "node02"], Value::Null);
        let synced = replicas(&[&good]);
        assert_eq!(synced[1].sync_state, SyncState::InSync);
        assert_eq!((synced[0].primary, synced[1].primary), (true, false));
        assert_eq!((synced[0].state.as_deref(), synced[1].state.as_deref()), (Some("UpToDate"), None));
        let behind = disk(1, &["node01"], json!({"total": 200, "done": 50, "rate": 1, "eta_s": null}));
        assert_eq!(replicas(&[&good, &behind])[1].sync_state, SyncState::Syncing(25.0));
        let gone = disk(2, &["node01"], Value::Null);
        assert_eq!(replicas(&[&gone, &good, &behind])[1].sync_state, SyncState::Outdated);
        assert_eq!(replicas(&[]), Vec::new());
    }

    #[test]
    fn roles_are_the_lists_letters() {
        let role = |letter: &str, vm_capable| role_of(&Cell::value(letter), vm_capable);
        assert_eq!(role("M", true), Role::Master);
        assert_eq!(role("C", true), Role::Candidate);
        assert_eq!(role("R", false), Role::Witness);
        assert_eq!(role("O", false), Role::Offline);
    }
}
