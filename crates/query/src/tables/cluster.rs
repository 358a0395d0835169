//! The cluster table, which has one row.

use model::{Cluster, State};
use protocol::wire::FieldKind::{Bool, Number, Other, Text, Timestamp};
use protocol::wire::{Cell, timestamp};

use super::{list, optional};
use crate::fields::{self, FieldDef, def, no_value};

/// Returns the cluster with its name.
pub fn all(state: &State) -> Vec<(String, &Cluster)> {
    state.cluster.iter().map(|cluster| (cluster.name.clone(), cluster)).collect()
}

type Getter = fn(&State, &Cluster) -> Cell;

fn setting(state: &State, name: &str) -> Cell {
    Cell::value(crate::settings::of_cluster(state)[name].take())
}

/// The fields of the cluster, ordered by name.
pub const FIELDS: &[FieldDef<Getter>] = &[
    def("architecture", "ArchInfo", Other, "Word size and processor of the master", |state, _| {
        setting(state, "architecture")
    }),
    def("cluster_name", "Name", Text, "Its name", |_, cluster| Cell::value(cluster.name.as_str())),
    no_value("config_version", "ConfigVersion", Number),
    def("ctime", "CTime", Timestamp, "When it was made", |_, cluster| Cell::value(timestamp(cluster.ctime))),
    def("drain_flag", "QueueDrained", Bool, "Whether no new jobs are taken", |_, cluster| Cell::value(cluster.drained)),
    no_value("export_version", "ExportVersion", Number),
    def("master_node", "Master", Text, "The master", |state, _| {
        optional(state.master_term.map(|master_term| state.node_name(master_term.node)))
    }),
    def("mtime", "MTime", Timestamp, "When its configuration was last changed", |_, cluster| {
        Cell::value(timestamp(cluster.mtime))
    }),
    def("name", "Name", Text, "Its name", |_, cluster| Cell::value(cluster.name.as_str())),
    def(
        "os_api_version",
        "OsApiVersion",
        Number,
        "Version of the interface to the scripts of operating systems",
        |state, _| setting(state, "os_api_version"),
    ),
    no_value("protocol_version", "ProtocolVersion", Number),
    def("software_version", "SoftwareVersion", Text, "Version of the master's program", |state, _| {
        setting(state, "software_version")
    }),
    def("tags", "Tags", Other, "Its tags", |_, cluster| list(cluster.tags.iter().map(String::as_str))),
    def("uuid", "UUID", Text, "Its identity", |_, cluster| Cell::value(cluster.uuid.to_string())),
    no_value("vcs_version", "VCSVersion", Text),
    def("volume_group_name", "VgName", Text, "Volume group for disks", |_, cluster| {
        optional(Some(cluster.volume_group.as_str()).filter(|name| !name.is_empty()))
    }),
    def("watcher_pause", "WatcherPause", Timestamp, "Until when instances that end are left alone", |state, _| {
        optional(state.watcher_pause.map(timestamp))
    }),
];

/// Returns one field of the cluster.
pub fn cell(state: &State, cluster: &Cluster, field: &str) -> Cell {
    fields::cell(FIELDS, field, |get| get(state, cluster))
}
