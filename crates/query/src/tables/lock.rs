//! Locks of jobs, rules for the queue, and exported instances.

use model::{JobFilter, State, Uuid};
use protocol::locks::{LockRow, Mode};
use protocol::wire::{Cell, CellState};
use serde_json::{Value, json};

use super::{Live, list, optional};

/// All locks that somebody holds or waits for, by name.
pub fn all(live: &Live) -> Vec<(String, &(String, LockRow))> {
    live.locks.iter().map(|lock| (lock.0.clone(), lock)).collect()
}

fn word(mode: Mode) -> &'static str {
    match mode {
        Mode::Shared => "shared",
        Mode::Exclusive => "exclusive",
    }
}

/// One cell of a lock.
pub fn cell((name, row): &&(String, LockRow), field: &str) -> Cell {
    match field {
        "name" => Cell::value(name.as_str()),
        "mode" => optional(row.mode.map(word)),
        "owner" => list(row.owners.iter().map(|job| job.0)),
        "pending" => list(row.pending.iter().map(|(mode, job)| json!([word(*mode), job]))),
        _ => Cell::empty(CellState::Unknown),
    }
}

/// All rules, by identity.
pub fn filters(state: &State) -> Vec<(String, (Uuid, &JobFilter))> {
    state.filters.iter().map(|(id, filter)| (id.to_string(), (*id, filter))).collect()
}

/// One cell of a rule.
pub fn filter_cell((id, filter): &(Uuid, &JobFilter), field: &str) -> Cell {
    match field {
        "uuid" => Cell::value(id.to_string()),
        "watermark" => Cell::value(filter.watermark.0),
        "priority" => Cell::value(filter.priority),
        "predicates" => Cell::value(filter.predicates.clone()),
        "action" => Cell::value(Value::from(filter.action)),
        "reason_trail" => Cell::value(filter.reason_trail.clone()),
        _ => Cell::empty(CellState::Unknown),
    }
}

/// All exports, by name.
pub fn exports(state: &State, live: &Live) -> Vec<(String, (String, String))> {
    let of_node = |(node, names): (&model::NodeId, &Vec<String>)| {
        let node = state.node_name(*node);
        names.iter().map(|name| (name.clone(), (node.clone(), name.clone()))).collect::<Vec<_>>()
    };
    live.exports.iter().flat_map(of_node).collect()
}

/// One cell of an export.
pub fn export_cell((node, name): &(String, String), field: &str) -> Cell {
    match field {
        "node" => Cell::value(node.as_str()),
        "export" => Cell::value(name.as_str()),
        _ => Cell::empty(CellState::Unknown),
    }
}
