//! The cluster itself, as a table of one row.

use model::{Cluster, State};
use protocol::wire::{Cell, CellState, timestamp};

use super::{list, optional};

/// The cluster, by name.
pub fn all(state: &State) -> Vec<(String, &Cluster)> {
    state.cluster.iter().map(|cluster| (cluster.name.clone(), cluster)).collect()
}

/// One cell.
pub fn cell(state: &State, cluster: &Cluster, field: &str) -> Cell {
    match field {
        "architecture" | "os_api_version" | "software_version" => {
            Cell::value(crate::settings::of_cluster(state)[field].take())
        }
        "volume_group_name" => optional(Some(cluster.volume_group.as_str()).filter(|name| !name.is_empty())),
        "name" | "cluster_name" => Cell::value(cluster.name.as_str()),
        "uuid" => Cell::value(cluster.uuid.to_string()),
        "master_node" => optional(state.office.map(|office| state.node_name(office.node))),
        "drain_flag" => Cell::value(cluster.drained),
        "watcher_pause" => optional(state.watcher_pause.map(timestamp)),
        "tags" => list(cluster.tags.iter().map(String::as_str)),
        "ctime" => Cell::value(timestamp(cluster.ctime)),
        "mtime" => Cell::value(timestamp(cluster.mtime)),
        _ => Cell::empty(CellState::Unknown),
    }
}
