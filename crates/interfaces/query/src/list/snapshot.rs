//! The table of the users' snapshots. A row's key is `INSTANCE/NAME`.

use model::snapshot::{Purpose, Snapshot};
use model::{Instance, State};
use protocol::wire::FieldKind::{Bool, Other, Text, Timestamp, Unit};
use protocol::wire::{Cell, CellState, timestamp};

use super::{Live, list, optional};
use crate::fields::{FieldDef, Source, def, live, source};

type Row<'a> = (&'a Instance, &'a Snapshot);

/// Returns all snapshots with their keys.
pub fn all(state: &State) -> Vec<(String, Row<'_>)> {
    let listed = state.snapshots.values().filter(|it| it.purpose == Purpose::User && it.taken);
    let rows = listed.filter_map(|snapshot| Some((state.instances.get(&snapshot.instance)?, snapshot)));
    rows.map(|(instance, snapshot)| (format!("{}/{}", instance.name, snapshot.name), (instance, snapshot))).collect()
}

type Getter = fn(&State, &Instance, &Snapshot) -> Cell;
type LiveGetter = fn(&State, &Live, &Snapshot) -> Cell;

/// The fields of a snapshot, ordered by name.
pub const FIELDS: &[FieldDef<Getter, LiveGetter>] = &[
    def("ctime", "CTime", Timestamp, "When it was taken", |_, _, it| Cell::value(timestamp(it.time))),
    def("disk.sizes", "DiskSizes", Other, "Sizes of its disks", |_, _, it| {
        list(it.config.disks.iter().map(|disk| disk.size_mib))
    }),
    def("frozen", "Frozen", Bool, "Whether the guest's file systems were frozen", |_, _, it| Cell::value(it.frozen)),
    def("instance", "Instance", Text, "Its instance", |_, instance, _| Cell::value(instance.name.clone())),
    def("name", "Name", Text, "Name", |_, _, it| Cell::value(it.name.clone())),
    live("nodes", "Nodes", Other, "Nodes that hold it", |state, live, it| {
        // The state keeps a failed replica as a holder, because its copy may return with it.
        let has_failed = |node| it.config.disks.iter().any(|disk| live.failed_replicas.contains(&(node, disk.id)));
        let holders = state.snapshot_holders(it.id).into_iter().filter(|node| !has_failed(*node));
        list(holders.map(|node| state.node_name(node)))
    }),
    def("reason", "Reason", Text, "Why it was given up", |_, _, it| optional(it.given_up.clone())),
    def("running", "Running", Bool, "Whether the guest was running", |_, _, it| Cell::value(it.running)),
    def("status", "Status", Text, "ok, in_doubt, rolling_back or given_up", |state, instance, it| {
        Cell::value(match it.given_up {
            Some(_) => "given_up",
            None if state.rollback(instance) == Some(it.id) => "rolling_back",
            None if instance.is_in_doubt(it.id) => "in_doubt",
            None => "ok",
        })
    }),
    live(
        "used",
        "Used",
        Unit,
        "Data changed since; it needs at most this space, partly shared with others",
        |_, live, it| match live.snapshots.values().filter_map(|usage| usage.get(&it.id)).max() {
            _ if it.given_up.is_some() => Cell::empty(CellState::Unavailable),
            Some(bytes) => Cell::value(bytes.div_ceil(1 << 20)),
            None => Cell::empty(CellState::NoData),
        },
    ),
    def("uuid", "UUID", Text, "UUID", |_, _, it| Cell::value(it.id.to_string())),
];

/// Returns one field of a snapshot.
pub fn cell(state: &State, live: &Live, (instance, snapshot): &Row<'_>, field: &str) -> Cell {
    match source(FIELDS, field) {
        Some(Source::State(get)) => get(state, instance, snapshot),
        Some(Source::Live(get)) => get(state, live, snapshot),
        Some(Source::NoValue) | None => Cell::empty(CellState::Unknown),
    }
}
