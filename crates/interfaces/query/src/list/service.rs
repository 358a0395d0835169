//! The table of virtual services.

use std::collections::BTreeSet;

use model::service::{Check, Selector, Service};
use model::{InstanceId, State};
use protocol::wire::FieldKind::{Bool, Number, Other, Text};
use protocol::wire::{Cell, CellState};

use super::{Live, list, optional};
use crate::fields::{FieldDef, Source, def, live, source};

/// Returns all services with their names.
pub fn all(state: &State) -> Vec<(String, (&str, &Service))> {
    state.services.iter().map(|(name, service)| (name.clone(), (name.as_str(), service))).collect()
}

type Getter = fn(&State, &str, &Service) -> Cell;
type LiveGetter = fn(&State, &Service, &BTreeSet<InstanceId>) -> Cell;

/// The fields of a service, ordered by name.
pub const FIELDS: &[FieldDef<Getter, LiveGetter>] = &[
    def("address", "Address", Text, "Address and port for clients", |_, _, it| Cell::value(it.address.to_string())),
    def("backend_port", "BackendPort", Number, "Port of the backends", |_, _, it| Cell::value(it.backend_port)),
    def("backends", "Backends", Other, "Instances that serve it", |state, _, it| names(state, it, |_| true)),
    def("check", "Check", Text, "Health check", |_, _, it| Cell::value(it.check.to_string())),
    live("down", "Down", Other, "Backends that are stopped or fail the health check", |state, it, up| {
        names(state, it, |id| !up.contains(id))
    }),
    def("name", "Service", Text, "Name", |_, name, _| Cell::value(name)),
    def("node", "Node", Text, "The gateway node, which has its address", |state, _, _| {
        optional(state.gateway_node().map(|node| state.node_name(node)))
    }),
    def("protocol", "Protocol", Text, "Protocol: tcp or udp", |_, _, it| Cell::value(it.protocol())),
    def("sticky", "Sticky", Bool, "Whether the client's address selects the backend", |_, _, it| {
        Cell::value(it.sticky)
    }),
    def("tag", "Tag", Text, "Tag that selects the backends", |_, _, it| match &it.backends {
        Selector::Tag(tag) => Cell::value(tag.as_str()),
        Selector::Instance(_) => optional(None::<String>),
    }),
    live("unknown", "Unknown", Other, "Backends that get connections without a health check", |state, it, up| {
        names(state, it, |id| it.check == Check::None && up.contains(id))
    }),
    live("up", "Up", Other, "Backends that pass the health check", |state, it, up| {
        names(state, it, |id| it.check != Check::None && up.contains(id))
    }),
    def("weights", "Weights", Other, "Weight of each backend", |state, _, it| {
        list(state.backends(it).iter().map(|backend| backend.weight))
    }),
];

fn names(state: &State, service: &Service, chosen: impl Fn(&InstanceId) -> bool) -> Cell {
    list(state.backends(service).iter().filter(|it| chosen(&it.instance.id)).map(|it| it.instance.name.as_str()))
}

/// Returns one field of a service.
pub fn cell(state: &State, live: &Live, (name, service): &(&str, &Service), field: &str) -> Cell {
    match source(FIELDS, field) {
        Some(Source::State(get)) => get(state, name, service),
        Some(Source::Live(get)) => {
            live.gateway.up.get(*name).map_or(Cell::empty(CellState::NoData), |up| get(state, service, up))
        }
        Some(Source::NoValue) | None => Cell::empty(CellState::Unknown),
    }
}
