//! The tables that `list` commands show, built from the replicated state and from live data of the nodes.
//!
//! This module performs no RPCs. [`nodes_to_ask`] names the nodes that a query needs, the caller queries them, and
//! [`table`] combines the results. A query for configuration alone therefore contacts no node, and a node that does not
//! answer affects only its own cells.

pub(crate) mod cluster;
pub(crate) mod firewall;
pub(crate) mod group;
pub(crate) mod image;
pub(crate) mod instance;
pub(crate) mod job;
pub(crate) mod lock;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod os;
pub(crate) mod pool;
mod select;
pub(crate) mod service;
pub(crate) mod snapshot;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::collections::{BTreeMap, BTreeSet};

use model::limits::{TABLE_SIZE, json_size};
use model::{DiskId, Instance, NodeId, RunId, State};
use protocol::agent::{Facts, Hardware, OsInfo};
use protocol::format::natural_cmp;
use protocol::locks::LockRow;
use protocol::usage::{GuestFileSystem, GuestLoad, nearest_mib};
use protocol::wire::{Cell, CellState, Field, Query, Resource, Table};
use protocol::{ErrorCode, Failure};

use crate::fields;

pub(crate) use instance::{ObservedState, Runs, all as instances};
pub use job::opcodes;
pub(crate) use node::{Instances, all as nodes};
pub(crate) use select::select;

/// The result of querying a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Asked<T> {
    /// The node's answer.
    Answer(T),
    /// The node did not answer, or returned an error.
    NoAnswer,
    /// The node is marked offline and was not queried.
    Offline,
}

/// Live data from the nodes. A node that is missing from a map was not queried.
#[derive(Clone, Debug, Default)]
pub struct Live {
    /// Each node's resources and running instances.
    pub facts: BTreeMap<NodeId, Asked<Facts>>,
    /// The virtual hardware of runs.
    pub hardware: BTreeMap<RunId, Hardware>,
    pub loads: BTreeMap<RunId, GuestLoad>,
    /// What the guest agents of runs have reported.
    pub file_systems: BTreeMap<RunId, Vec<GuestFileSystem>>,
    /// The bytes that disks take on each node.
    pub allocations: BTreeMap<NodeId, BTreeMap<DiskId, u64>>,
    /// Each node's USB devices.
    pub usb_devices: BTreeMap<NodeId, Vec<String>>,
    /// Each node's OS definitions.
    pub oses: BTreeMap<NodeId, Asked<Vec<OsInfo>>>,
    /// The names of the instances exported on each node.
    pub exports: BTreeMap<NodeId, Vec<String>>,
    /// The names of the images of which each node has a copy.
    pub images: BTreeMap<NodeId, Vec<String>>,
    /// What the gateway node knows of the services.
    pub gateway: protocol::health::NetworkFacts,
    /// The bytes that each snapshot takes on each node.
    pub snapshots: BTreeMap<NodeId, BTreeMap<model::SnapshotId, u64>>,
    /// The replicas that can't be used, by their node and disk.
    pub failed_replicas: BTreeSet<(NodeId, DiskId)>,
    /// The packets that the firewall's rules have matched on each node.
    pub firewall_counts: BTreeMap<NodeId, model::firewall::Counts>,
    /// The locks that jobs hold or wait for, by name. Only the master knows them.
    pub locks: Vec<(String, LockRow)>,
}

impl Live {
    /// Returns a node's facts. An offline or dead mark in the state overrides an earlier answer.
    pub(crate) fn facts(&self, state: &State, node: NodeId) -> Asked<&Facts> {
        match state.nodes.get(&node) {
            Some(node) if node.offline => return Asked::Offline,
            Some(node) if node.dead => return Asked::NoAnswer,
            _ => {}
        }
        match self.facts.get(&node) {
            Some(Asked::Answer(facts)) => Asked::Answer(facts),
            Some(Asked::Offline) => Asked::Offline,
            Some(Asked::NoAnswer) | None => Asked::NoAnswer,
        }
    }

    /// Returns the space that a disk takes on a node, if that has measured it.
    pub(crate) fn allocated_mib(&self, node: NodeId, disk: DiskId) -> Option<u64> {
        self.allocations.get(&node)?.get(&disk).copied().map(nearest_mib)
    }
}

/// The kinds of live data that a query needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// Resources and running instances.
    pub facts: bool,
    /// The virtual hardware of the [runs](runs_to_ask).
    pub hardware: bool,
    /// The load of guests.
    pub loads: bool,
    /// The file systems of the [runs](runs_to_ask).
    pub file_systems: bool,
    /// The space that the disks of the [instances](instances_to_ask) take.
    pub allocations: bool,
    pub usb_devices: bool,
    /// OS definitions.
    pub oses: bool,
    pub exports: bool,
    /// Copies of images.
    pub images: bool,
    /// The health of backends.
    pub backends: bool,
    /// The space that snapshots take.
    pub snapshots: bool,
    /// Which replicas have failed.
    pub failed_replicas: bool,
    /// The firewall's counters.
    pub firewall_counts: bool,
}

/// Returns the live data that a query needs; none if the state suffices.
pub fn needs(query: &Query) -> Needs {
    let names = &query.fields;
    let has_any = |fields: &[&str]| names.iter().any(|name| fields.contains(&name.as_str()));
    match query.what {
        Resource::Instance => Needs {
            facts: fields::any_live(instance::FIELDS, names),
            hardware: has_any(&instance::HARDWARE_FIELDS),
            loads: names.iter().any(|name| name.starts_with(instance::usage::LOAD_PREFIX)),
            file_systems: has_any(&instance::usage::FILE_SYSTEM_FIELDS),
            allocations: has_any(&instance::usage::ALLOCATION_FIELDS),
            ..Needs::default()
        },
        Resource::Node => Needs {
            facts: fields::any_live(node::FIELDS, names),
            usb_devices: names.iter().any(|name| name == "usb_devices"),
            ..Needs::default()
        },
        Resource::Job | Resource::Group | Resource::Network | Resource::Lock | Resource::Filter | Resource::Cluster => {
            Needs::default()
        }
        // Only the nodes know which OS definitions exist.
        Resource::Os => Needs { oses: true, ..Needs::default() },
        Resource::Image => Needs { images: fields::any_live(image::FIELDS, names), ..Needs::default() },
        Resource::Service => Needs { backends: fields::any_live(service::FIELDS, names), ..Needs::default() },
        Resource::Snapshot => {
            Needs { snapshots: has_any(&["used"]), failed_replicas: has_any(&["nodes"]), ..Needs::default() }
        }
        Resource::Firewall => Needs { firewall_counts: fields::any_live(firewall::FIELDS, names), ..Needs::default() },
        Resource::Pool => Needs { facts: fields::any_live(pool::FIELDS, names), ..Needs::default() },
        Resource::Export => Needs { exports: true, ..Needs::default() },
    }
}

/// Returns the nodes to query. Omits nodes that are offline, declared dead or not VM-capable.
pub fn nodes_to_ask(state: &State, query: &Query) -> BTreeSet<NodeId> {
    if needs(query) == Needs::default() {
        return BTreeSet::new();
    }
    let names = query.names.as_deref();
    let wanted: BTreeSet<NodeId> = match query.what {
        // An unknown name is rejected later, when the table is built.
        Resource::Instance => select("Instance", names, instance::all(state))
            .map(|chosen| chosen.into_iter().flat_map(instance::possible_hosts).collect())
            .unwrap_or_default(),
        Resource::Node => select("Node", names, node::all(state))
            .map(|chosen| chosen.into_iter().map(|(id, _)| id).collect())
            .unwrap_or_default(),
        Resource::Os | Resource::Export | Resource::Image | Resource::Snapshot | Resource::Pool => {
            state.nodes.keys().copied().collect()
        }
        Resource::Firewall => select("Rule set", names, firewall::all(state))
            .map(|chosen| chosen.into_iter().flat_map(|(name, _)| firewall::hosts(state, name)).collect())
            .unwrap_or_default(),
        Resource::Service => state.gateway_node().into_iter().collect(),
        // These need no live data and have returned above.
        _ => BTreeSet::new(),
    };
    let answers = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.vm_capable && !node.offline && !node.dead);
    wanted.into_iter().filter(answers).collect()
}

/// Returns the instances of a query.
pub fn instances_to_ask<'a>(state: &'a State, query: &Query) -> Vec<&'a Instance> {
    select("Instance", query.names.as_deref(), instance::all(state)).unwrap_or_default()
}

/// Returns the instance of a query's snapshots, if they all belong to one.
pub fn sole_snapshot_owner<'a>(state: &'a State, query: &Query) -> Option<&'a Instance> {
    let chosen = select("Snapshot", query.names.as_deref(), snapshot::all(state)).ok()?;
    let (first, _) = *chosen.first()?;
    chosen.iter().all(|(instance, _)| instance.id == first.id).then_some(first)
}

/// Returns the runs of those instances that are on `node`.
pub fn runs_to_ask(instances: &[&Instance], node: NodeId) -> Vec<RunId> {
    instances.iter().filter(|instance| instance.primary == node).filter_map(|instance| instance.run).collect()
}

/// Builds a table, unless it is too large. Rows are in the order of the requested names, or else in natural order.
pub fn table(state: &State, live: &Live, query: &Query) -> Result<Table, Failure> {
    let names = query.names.as_deref();
    let data = match query.what {
        Resource::Instance => {
            let runs = Runs::new(live);
            let chosen = select("Instance", names, instance::all(state))?;
            rows(query, chosen, |instance, field| instance::cell(state, live, &runs, instance, field))
        }
        Resource::Node => {
            let instances = node::Instances::new(state);
            let chosen = select("Node", names, node::all(state))?;
            rows(query, chosen, |(id, node), field| node::cell(state, live, &instances, *id, node, field))
        }
        Resource::Job => rows(query, select("Job", names, job::all(state))?, |job, field| job::cell(job, field)),
        Resource::Group => {
            let chosen = select("Group", names, group::all(state))?;
            rows(query, chosen, |(id, group), field| group::cell(state, *id, group, field))
        }
        Resource::Network => {
            let chosen = select("Network", names, network::all(state))?;
            rows(query, chosen, |(id, it), field| network::cell(state, *id, it, field))
        }
        Resource::Service => {
            let chosen = select("Service", names, service::all(state))?;
            rows(query, chosen, |it, field| service::cell(state, live, it, field))
        }
        Resource::Firewall => rows(query, select("Rule set", names, firewall::all(state))?, |set, field| {
            firewall::cell(state, live, set, field)
        }),
        Resource::Pool => {
            let chosen = select("Pool", names, pool::all(state))?;
            rows(query, pool::on_servers(state, &chosen), |row, field| pool::cell(state, live, row, field))
        }
        Resource::Lock => rows(query, select("Lock", names, lock::all(live))?, lock::cell),
        Resource::Filter => rows(query, select("Filter", names, lock::filters(state))?, lock::filter_cell),
        Resource::Export => rows(query, select("Export", names, lock::exports(state, live))?, lock::export_cell),
        Resource::Cluster => {
            rows(query, select("Cluster", names, cluster::all(state))?, |it, field| cluster::cell(state, it, field))
        }
        Resource::Image => {
            rows(query, select("Image", names, image::all(state))?, |it, field| image::cell(state, live, it, field))
        }
        Resource::Snapshot => {
            let mut chosen = select("Snapshot", names, snapshot::all(state))?;
            chosen.sort_by(|(a, one), (b, other)| natural_cmp(&a.name, &b.name).then(one.time.cmp(&other.time)));
            rows(query, chosen, |it, field| snapshot::cell(state, live, it, field))
        }
        Resource::Os => rows(query, select("OS", names, os::all(state, live, query))?, os::cell),
    }?;
    let fields = query.fields.iter().map(|name| fields::column(query.what, name)).collect();
    Ok(Table { fields, data })
}

fn rows<T>(query: &Query, chosen: Vec<T>, cell: impl Fn(&T, &str) -> Cell) -> Result<Vec<Vec<Cell>>, Failure> {
    let columns: Vec<_> = query.fields.iter().map(|name| fields::definition(query.what, name)).collect();
    let cell = |object, column: &Option<Field>| match column {
        None => Cell::empty(CellState::Unknown),
        Some(field) => cell(object, &field.name),
    };
    let mut size = 0;
    let row = |object| {
        let row: Vec<Cell> = columns.iter().map(|column| cell(object, column)).collect();
        size += json_size(&row);
        TABLE_SIZE.check(size).map(|()| row).map_err(|limit| {
            Failure::refused(ErrorCode::WrongInput, format!("The result {limit}; ask for fewer fields or objects"))
        })
    };
    chosen.iter().map(row).collect()
}

/// Returns a cell that is marked unavailable if the value does not apply to the object.
fn optional(value: Option<impl Into<serde_json::Value>>) -> Cell {
    value.map_or_else(|| Cell::empty(CellState::Unavailable), Cell::value)
}

/// Returns a cell with a map of parameters.
fn dictionary(params: &model::Params) -> Cell {
    Cell::value(
        params.iter().map(|(name, value)| (name.clone(), serde_json::json!(value))).collect::<serde_json::Map<_, _>>(),
    )
}

/// Returns a cell with one parameter, for a field such as `ndp/spindle_count`.
fn parameter(params: &model::Params, name: &str) -> Cell {
    optional(params.get(name).map(|value| serde_json::json!(value)))
}

/// Returns a cell with a list.
fn list<T: Into<serde_json::Value>>(items: impl IntoIterator<Item = T>) -> Cell {
    Cell::value(items.into_iter().map(Into::into).collect::<Vec<serde_json::Value>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::wire::FieldKind;

    fn query(what: Resource, fields: &[&str], names: Option<&[&str]>) -> Query {
        Query {
            what,
            fields: fields.iter().map(|field| (*field).to_owned()).collect(),
            names: names.map(|names| names.iter().map(|name| (*name).to_owned()).collect()),
        }
    }

    #[test]
    fn every_defined_column_has_a_value() {
        let state = testing::cluster();
        let mut state = testing::with_snapshot(state);
        let service = serde_json::json!({"address": "10.0.0.80:80", "udp": false, "backends": {"tag": "web"},
            "backend_port": 80, "weights": {}, "sticky": false, "check": "auto"});
        state.services.insert("www".into(), serde_json::from_value(service).unwrap());
        std::sync::Arc::make_mut(&mut state.firewall).sets.insert("www".into(), Default::default());
        let live = testing::live(&state);
        for what in Resource::ALL {
            let all = fields::all(what);
            let fields: Vec<&str> = all.iter().map(|field| field.name.as_str()).collect();
            let table = table(&state, &live, &query(what, &fields, None)).unwrap();
            assert!(!table.data.is_empty(), "{what:?}");
            for (column, field) in table.fields.iter().enumerate() {
                assert_ne!(field.kind, FieldKind::Unknown, "{}", field.name);
                for row in &table.data {
                    assert_ne!(row[column].state(), CellState::Unknown, "{}", field.name);
                }
            }
        }
    }

    #[test]
    fn a_failed_replica_is_no_holder_of_a_snapshot() {
        let state = testing::with_snapshot(testing::cluster());
        let (asked, snapshot) = (query(Resource::Snapshot, &["nodes"], None), state.snapshots.values().next().unwrap());
        assert!(needs(&asked).failed_replicas);
        let mut holders = state.snapshot_holders(snapshot.id);
        let failed = (holders.pop_last().unwrap(), snapshot.config.disks[0].id);
        let live = Live { failed_replicas: [failed].into(), ..Live::default() };
        let others = list(holders.into_iter().map(|node| state.node_name(node)));
        assert_eq!(table(&state, &live, &asked).unwrap().data, [[others]]);
    }

    #[test]
    fn an_unknown_column_is_marked_unknown() {
        let state = testing::cluster();
        let asked = query(Resource::Node, &["name", "nosuchfield"], Some(&["node01"]));
        let table = table(&state, &Live::default(), &asked).unwrap();
        assert_eq!(table.fields[1].kind, FieldKind::Unknown);
        assert_eq!(table.data, [[Cell::value("node01"), Cell::empty(CellState::Unknown)]]);
    }

    #[test]
    fn only_relevant_nodes_are_queried() {
        let state = testing::cluster();
        let ask = |asked: &Query| nodes_to_ask(&state, asked).into_iter().map(|id| id.0).collect::<Vec<_>>();
        // Configuration comes from the state.
        assert!(ask(&query(Resource::Instance, &["name", "os", "pnode"], None)).is_empty());
        assert!(ask(&query(Resource::Node, &["name", "role", "pinst_cnt"], None)).is_empty());
        assert!(ask(&query(Resource::Job, &["id", "status"], None)).is_empty());
        // All nodes of the selected instances: a guest may wrongly be running on the secondary.
        assert_eq!(ask(&query(Resource::Instance, &["status"], Some(&["vm1"]))), [1]);
        assert_eq!(ask(&query(Resource::Instance, &["status"], Some(&["vm5"]))), [1, 2]);
        assert_eq!(ask(&query(Resource::Instance, &["status"], Some(&["vm*"]))), [1, 2]);
        // Node 3 is a witness, and node 4 is marked offline.
        assert_eq!(ask(&query(Resource::Node, &["mfree"], None)), [1, 2]);
        // A dead node is not queried.
        let mut with_dead_node = state.clone();
        with_dead_node.nodes.get_mut(&model::NodeId(2)).unwrap().dead = true;
        let asked = nodes_to_ask(&with_dead_node, &query(Resource::Node, &["mfree"], None));
        assert_eq!(asked.into_iter().collect::<Vec<_>>(), [model::NodeId(1)]);
        assert_eq!(ask(&query(Resource::Node, &["mfree"], Some(&["node02"]))), [2]);
        assert_eq!(ask(&query(Resource::Os, &["name"], None)), [1, 2]);
        // An unknown name is left for `table` to reject.
        assert!(ask(&query(Resource::Instance, &["status"], Some(&["nosuch"]))).is_empty());
        assert_eq!(needs(&query(Resource::Os, &["name"], None)), Needs { oses: true, ..Needs::default() });
    }

    #[test]
    fn names_keep_their_order_and_unknown_ones_are_refused() {
        let state = testing::cluster();
        let names = |asked: Option<&[&str]>| -> Result<_, Failure> {
            let table = table(&state, &Live::default(), &query(Resource::Instance, &["name"], asked))?;
            Ok(table.data.iter().map(|row| row[0].1.as_str().unwrap().to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(names(None), Ok(vec!["vm1".into(), "vm2".into(), "vm3".into(), "vm5".into(), "vm10".into()]));
        assert_eq!(names(Some(&["vm10", "vm2"])), Ok(vec!["vm10".into(), "vm2".into()]));
        assert_eq!(names(Some(&["vm1?", "vm1", "vm10"])), Ok(vec!["vm10".into(), "vm1".into()]));
        assert_eq!(names(Some(&["nosuch*"])), Ok(vec![]));
        assert_eq!(names(Some(&[])), Ok(vec![]));
        assert_eq!(names(Some(&["vm1", "vm9"])).unwrap_err().text, "Instance 'vm9' not known. Did you mean 'vm1'?");
    }
}
