//! Queries, and the tables and trees that answer them.

use model::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// What is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Resource {
    Instance,
    Node,
    Job,
    /// Operating systems.
    Os,
    /// Node groups.
    Group,
    /// IP networks.
    Network,
    /// Virtual services.
    Service,
    /// Rule sets of the guests' firewall.
    Firewall,
    /// Locks that jobs hold or wait for.
    Lock,
    /// Job filters.
    Filter,
    /// Exported instances.
    Export,
    /// The cluster itself: one row.
    Cluster,
    /// Images of the library.
    Image,
    /// Snapshots, named `INSTANCE/NAME`.
    Snapshot,
    /// Storage pools: a row for each pool and server.
    Pool,
}

impl Resource {
    /// Every kind.
    pub const ALL: [Resource; 15] = [
        Resource::Instance,
        Resource::Node,
        Resource::Job,
        Resource::Os,
        Resource::Group,
        Resource::Network,
        Resource::Service,
        Resource::Firewall,
        Resource::Lock,
        Resource::Filter,
        Resource::Export,
        Resource::Cluster,
        Resource::Image,
        Resource::Snapshot,
        Resource::Pool,
    ];
}

/// Parameters of [`Request::Query`](super::Request::Query).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Query {
    /// What is listed.
    pub what: Resource,
    /// Names of the columns.
    pub fields: Vec<String>,
    /// Only these objects, in this order; `None`: all, in natural order.
    pub names: Option<Vec<String>>,
}

/// Kind of a column (Ganeti's words).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FieldKind {
    Text,
    /// `Y` or `N`.
    Bool,
    Number,
    /// A size in MiB.
    Unit,
    /// Seconds since 1970.
    Timestamp,
    /// Anything else: lists, dictionaries.
    Other,
    /// No such field.
    Unknown,
}

/// A column of a [`Table`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Field {
    /// Its name in requests.
    pub name: String,
    /// Its heading.
    pub title: String,
    pub kind: FieldKind,
    /// What it holds.
    pub doc: String,
}

/// Whether a cell has a value (Ganeti's numbers).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellState {
    /// The cell has a value.
    Normal,
    /// No such field.
    Unknown,
    /// The node did not answer.
    NoData,
    /// The field does not apply to this object.
    Unavailable,
    /// The node is marked offline.
    Offline,
}

impl CellState {
    /// The number on the wire.
    pub fn number(self) -> u8 {
        match self {
            CellState::Normal => 0,
            CellState::Unknown => 1,
            CellState::NoData => 2,
            CellState::Unavailable => 3,
            CellState::Offline => 4,
        }
    }

    /// From the number on the wire; one that is not known counts as no data.
    pub fn from_number(number: u8) -> Self {
        match number {
            0 => CellState::Normal,
            1 => CellState::Unknown,
            3 => CellState::Unavailable,
            4 => CellState::Offline,
            _ => CellState::NoData,
        }
    }
}

/// A cell of a table: state and value, `[0, "vm1"]` on the wire.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Cell(pub u8, pub Value);

impl Cell {
    /// A cell with a value.
    pub fn value(value: impl Into<Value>) -> Self {
        Cell(CellState::Normal.number(), value.into())
    }

    /// A cell without a value.
    pub fn empty(state: CellState) -> Self {
        Cell(state.number(), Value::Null)
    }

    pub fn state(&self) -> CellState {
        CellState::from_number(self.0)
    }
}

/// Reply to [`Request::Query`](super::Request::Query).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Table {
    /// The columns.
    pub fields: Vec<Field>,
    /// The rows.
    pub data: Vec<Vec<Cell>>,
}

/// Nested information with an order, as `info` commands show it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tree {
    /// A value.
    Text(String),
    /// Names and values, in this order.
    Map(Vec<(String, Tree)>),
    /// Values.
    List(Vec<Tree>),
}

impl Tree {
    pub fn text(value: impl std::fmt::Display) -> Self {
        Tree::Text(value.to_string())
    }

    /// Names and values, in the order given.
    pub fn map<K: Into<String>>(entries: impl IntoIterator<Item = (K, Tree)>) -> Self {
        Tree::Map(entries.into_iter().map(|(key, value)| (key.into(), value)).collect())
    }
}

/// Encodes a time as a number, so that the client can format it in its own time zone.
pub fn timestamp(at: Timestamp) -> Value {
    serde_json::json!(at.0 as f64 / 1e6)
}
