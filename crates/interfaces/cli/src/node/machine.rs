//! `gnt-node health`, `power`, `powercycle`, `*-storage`, `volumes` and `list-drbd`: node hardware and storage.

use clap::Args;
use protocol::Opcode;
use protocol::disks::DiskReport;
use protocol::op::replies::Submittable;
use protocol::op::{
    NodeModifyStorage, NodePowercycle, NodeQueryStorage, NodeQueryVols, NodeSetParams, OobAction, OobCommand,
    RepairNodeStorage,
};
use protocol::wire::{Cell, CellState, Field, FieldKind, Table, requests};
use serde_json::Value;

use crate::error::Error;
use crate::options::{JobOptions, ListOptions, TableArgs, yes_no};
use crate::session::Session;
use crate::{confirm, follow, listing, usage};

#[derive(Args)]
struct OobOptions {
    /// Timeout for an oob_program, in seconds
    #[arg(long, value_name = "SECONDS")]
    oob_timeout: Option<u16>,
    /// Comma-separated fields to show: node, status
    #[arg(short, long, value_name = "FIELDS")]
    output: Option<String>,
    #[command(flatten)]
    table: TableArgs,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct HealthArgs {
    /// Only these nodes
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    #[command(flatten)]
    oob: OobOptions,
}

#[derive(Args)]
pub(crate) struct PowerArgs {
    /// The action (on, off, cycle or status), followed by the nodes; only 'status' defaults to all nodes
    #[arg(value_name = "on|off|cycle|status NODE")]
    args: Vec<String>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Power a node off without marking it offline
    #[arg(long)]
    ignore_status: bool,
    /// Promote another node to master candidate in place of one that is marked offline
    #[arg(long)]
    auto_promote: bool,
    /// Seconds to wait between powering on two nodes
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0)]
    power_delay: f64,
    #[command(flatten)]
    oob: OobOptions,
}

#[derive(Args)]
pub(crate) struct PowercycleArgs {
    /// Name of the node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    op: NodePowercycle,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct StorageArgs {
    /// Only these nodes
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    /// Storage type: file, lvm-vg or lvm-pv (default: file)
    #[arg(short = 't', long, value_name = "TYPE")]
    storage_type: Option<String>,
    #[command(flatten)]
    options: ListOptions,
}

#[derive(Args)]
pub(crate) struct UnitArgs {
    /// Node, storage type and storage name, as shown by 'list-storage'
    #[arg(value_name = "NODE TYPE NAME", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ModifyUnitArgs {
    /// Whether new disks may be allocated on it
    #[arg(long, value_name = "YES/NO", value_parser = yes_no)]
    allocatable: Option<bool>,
    #[command(flatten)]
    unit: UnitArgs,
}

#[derive(Args)]
pub(crate) struct VolumesArgs {
    /// Only these nodes
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    #[command(flatten)]
    options: ListOptions,
}

#[derive(Args)]
pub(crate) struct DrbdArgs {
    /// Name of the node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    options: ListOptions,
}

/// Builds a column that is not a query field.
fn column((name, title, kind): &(&str, &str, FieldKind)) -> Field {
    Field { name: (*name).into(), title: (*title).into(), kind: *kind, doc: String::new() }
}

const POWER: [(&str, &str, FieldKind); 2] = [("node", "Node", FieldKind::Text), ("status", "Status", FieldKind::Text)];

/// Runs an out-of-band command after the opcodes `first`, and returns each node's name and result.
pub(crate) async fn out_of_band(
    session: &mut Session,
    first: Vec<Opcode>,
    op: OobCommand,
    job: &JobOptions,
) -> Result<Vec<[Cell; 2]>, Error> {
    let ops = first.into_iter().chain([Opcode::OobCommand(op)]).collect();
    Ok(follow::read(follow::together(session, ops, job).await?)?.unwrap_or_default())
}

/// Runs an out-of-band command and prints the results. Exits with 1 if a node has no result or is critical.
async fn run_and_print(
    session: &mut Session,
    first: Vec<Opcode>,
    op: OobCommand,
    options: &OobOptions,
) -> Result<u8, Error> {
    let OobOptions { table, job, output, .. } = options;
    // Validate the fields before any power operation.
    selected_columns(&POWER, output.as_deref())?;
    let rows = out_of_band(session, first, op, job).await?;
    if rows.is_empty() {
        return Ok(0);
    }
    let word = |cell: &Cell| match cell.1 {
        Value::Bool(true) => Cell::value("on"),
        Value::Bool(false) => Cell::value("off"),
        _ => cell.clone(),
    };
    let good = |[_, cell]: &[Cell; 2]| cell.state() == CellState::Normal && cell.1 != "CRITICAL";
    let code = u8::from(!rows.iter().all(good));
    let data = rows.iter().map(|row| row.iter().map(word).collect()).collect();
    let shown = project(&POWER, output.as_deref(), data)?;
    listing::show(session, &shown, &ListOptions { table: table.clone(), verbose: true, ..ListOptions::default() })?;
    Ok(code)
}

impl HealthArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let op = OobCommand {
            node_names: self.names,
            command: OobAction::Health,
            ignore_status: false,
            power_delay: 0.0,
            timeout: self.oob.oob_timeout,
        };
        run_and_print(session, Vec::new(), op, &self.oob).await
    }
}

impl PowerArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let mut words = usage::some("power", self.args)?.into_iter();
        let word = words.next().unwrap_or_default();
        let command = match word.as_str() {
            "on" => OobAction::PowerOn,
            "off" => OobAction::PowerOff,
            "cycle" => OobAction::PowerCycle,
            "status" => OobAction::PowerStatus,
            other => {
                return Err(Error::message(format!(
                    "Unknown power command '{other}'; expected on, off, cycle or status"
                )));
            }
        };
        let node_names: Vec<String> = words.collect();
        if command != OobAction::PowerStatus {
            if node_names.is_empty() {
                return Err(Error::message(format!("Please provide at least one node for power command {word}")));
            }
            let question = format!("Power {word} for {}. Continue?", node_names.join(", "));
            let is_harmless = command == OobAction::PowerOn || self.oob.job.dry_run;
            confirm::confirm(session, self.force || is_harmless, &question, "--force")?;
        }
        let mut marks = Vec::new();
        if command == OobAction::PowerOff && !self.ignore_status {
            marks = offline_marks(session, &node_names, self.auto_promote).await?;
        }
        let op = OobCommand {
            node_names,
            command,
            // In a dry run the marks have no effect.
            ignore_status: self.ignore_status || self.oob.job.dry_run,
            power_delay: self.power_delay,
            timeout: self.oob.oob_timeout,
        };
        run_and_print(session, marks, op, &self.oob).await
    }
}

/// Returns the opcodes that mark those of the nodes offline that can be switched off. Fails for the master, before any
/// other node is marked.
async fn offline_marks(session: &Session, names: &[String], auto_promote: bool) -> Result<Vec<Opcode>, Error> {
    let fields = ["name", "master", "offline", "powered"].map(str::to_owned).into();
    let table = listing::query(session, protocol::wire::Resource::Node, fields, Some(names.to_vec())).await?;
    let mut marks = Vec::new();
    for row in &table.data {
        let (Some(name), [_, master, offline, powered]) = (listing::text(row.first()), &row[..]) else { continue };
        if master.1 == true {
            let text =
                format!("Node '{name}' is the master; run 'cardume cluster master-failover' on another node first");
            return Err(protocol::Failure::refused(protocol::ErrorCode::WrongState, text).into());
        }
        if offline.1 == false && powered.state() == CellState::Normal {
            let mark = NodeSetParams { offline: Some(true), auto_promote, ..NodeSetParams::default() };
            marks.push(Opcode::NodeSetParams(NodeSetParams { node_name: name.to_owned(), ..mark }));
        }
    }
    Ok(marks)
}

impl PowercycleArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [node_name] = usage::exactly("powercycle", self.args)?;
        let question = format!("Are you sure you want to hard powercycle node {node_name}?");
        confirm::confirm(session, self.yes || self.job.dry_run, &question, "--yes")?;
        let op = NodePowercycle { node_name, ..self.op };
        if let Some(said) = follow::one(session, op, &self.job).await? {
            session.say(said)?;
        }
        Ok(0)
    }
}

const STORAGE: [(&str, &str, FieldKind); 7] = [
    ("node", "Node", FieldKind::Text),
    ("type", "Type", FieldKind::Text),
    ("name", "Name", FieldKind::Text),
    ("size", "Size", FieldKind::Unit),
    ("used", "Used", FieldKind::Unit),
    ("free", "Free", FieldKind::Unit),
    ("allocatable", "Allocatable", FieldKind::Bool),
];

const VOLUMES: [(&str, &str, FieldKind); 7] = [
    ("node", "Node", FieldKind::Text),
    ("phys", "PhysDev", FieldKind::Text),
    ("vg", "VG", FieldKind::Text),
    ("name", "Name", FieldKind::Text),
    ("size", "Size", FieldKind::Unit),
    ("instance", "Instance", FieldKind::Text),
    ALLOCATED,
];

/// Shown only on request, because scripts rely on the default columns, which are Ganeti's.
const ALLOCATED: (&str, &str, FieldKind) = ("allocated", "Allocated", FieldKind::Unit);

/// Resolves the `-o` option against the available columns.
fn selected_columns(all: &[(&str, &str, FieldKind)], output: Option<&str>) -> Result<Vec<Field>, Error> {
    let usual = || all.iter().filter(|it| **it != ALLOCATED).map(column);
    let named = |names: &str| {
        let one = |name: &str| {
            let found = all.iter().find(|(known, ..)| *known == name).map(column);
            found.ok_or_else(|| Error::message(format!("Unknown output field '{name}'")))
        };
        names.split(',').filter(|name| !name.is_empty()).map(one).collect::<Result<Vec<_>, _>>()
    };
    match output {
        None => Ok(usual().collect()),
        Some(more) if more.starts_with('+') => Ok(usual().chain(named(&more[1..])?).collect()),
        Some(names) => named(names),
    }
}

/// Projects complete rows onto the columns that `-o` selects.
fn project(all: &[(&str, &str, FieldKind)], output: Option<&str>, rows: Vec<Vec<Cell>>) -> Result<Table, Error> {
    let fields = selected_columns(all, output)?;
    let places: Vec<usize> =
        fields.iter().filter_map(|it| all.iter().position(|(name, ..)| *name == it.name)).collect();
    let data = rows.iter().map(|row| places.iter().map(|place| row[*place].clone()).collect()).collect();
    Ok(Table { fields, data })
}

/// Runs a query opcode and prints its rows.
async fn rows(
    session: &mut Session,
    fields: Vec<Field>,
    op: impl Submittable<Reply = Vec<Vec<Value>>>,
    options: &ListOptions,
) -> Result<u8, Error> {
    let result = follow::quietly(session, op, &JobOptions::default()).await?.unwrap_or_default();
    let cell = |value: Value| if value.is_null() { Cell::empty(CellState::NoData) } else { Cell::value(value) };
    let data = result.into_iter().map(|row| row.into_iter().map(cell).collect()).collect();
    listing::show(session, &Table { fields, data }, options)
}

impl StorageArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let fields = selected_columns(&STORAGE, self.options.output.as_deref())?;
        let op = NodeQueryStorage {
            output_fields: fields.iter().map(|field| field.name.clone()).collect(),
            storage_type: self.storage_type,
            nodes: self.names,
            name: None,
        };
        rows(session, fields, op, &self.options).await
    }
}

impl UnitArgs {
    pub(super) async fn repair(self, session: &mut Session) -> Result<u8, Error> {
        let [node_name, storage_type, name] = usage::exactly("repair-storage", self.args)?;
        let op = RepairNodeStorage { node_name, storage_type, name };
        follow::run(session, Opcode::RepairNodeStorage(op), &self.job).await
    }
}

impl ModifyUnitArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [node_name, storage_type, name] = usage::exactly("modify-storage", self.unit.args)?;
        let changes = self.allocatable.map(|it| ("allocatable".to_owned(), it)).into_iter().collect();
        let op = NodeModifyStorage { node_name, storage_type, name, changes };
        follow::run(session, Opcode::NodeModifyStorage(op), &self.unit.job).await
    }
}

impl VolumesArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let fields = selected_columns(&VOLUMES, self.options.output.as_deref())?;
        let output_fields = fields.iter().map(|field| field.name.clone()).collect();
        let op = NodeQueryVols { output_fields, nodes: self.names };
        rows(session, fields, op, &self.options).await
    }
}

const DRBD: [(&str, &str, FieldKind); 6] = [
    ("node", "Node", FieldKind::Text),
    ("minor", "Minor", FieldKind::Number),
    ("instance", "Instance", FieldKind::Text),
    ("disk", "Disk", FieldKind::Text),
    ("role", "Role", FieldKind::Text),
    ("peer", "PeerNode", FieldKind::Text),
];

impl DrbdArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [node] = usage::exactly("list-drbd", self.args)?;
        // An unknown node is an error rather than an empty list.
        let found = listing::existing(session, protocol::wire::Resource::Node, vec![node.clone()]).await?;
        let node = found.into_iter().next().unwrap_or(node);
        let disks: Vec<DiskReport> = session.client.ask(requests::Disks { names: Vec::new() }).await?;
        let here = disks.iter().filter(|disk| disk.replicas.iter().any(|replica| replica.node == node));
        let data = here.map(|disk| {
            let role = if disk.primary.as_deref() == Some(node.as_str()) { "primary" } else { "secondary" };
            let others = disk.replicas.iter().map(|replica| replica.node.as_str()).filter(|other| *other != node);
            let cells: [Value; 6] = [
                node.as_str().into(),
                disk.minor.into(),
                disk.instance.as_str().into(),
                format!("disk/{}", disk.index).into(),
                role.into(),
                others.collect::<Vec<_>>().join(",").into(),
            ];
            cells.map(|it| if it.is_null() { Cell::empty(CellState::Unavailable) } else { Cell::value(it) }).into()
        });
        let table = project(&DRBD, self.options.output.as_deref(), data.collect())?;
        listing::show(session, &table, &self.options)
    }
}
