//! `cardume instance top`: the instance list, ranked by a figure.

use clap::Args;
use jiff::tz::TimeZone;
use protocol::usage::{Ranking, rank};
use protocol::wire::{Cell, CellState, FieldKind, Resource, Table};
use query::format::{TableOptions, table};

use crate::error::Error;
use crate::instances::Instances;
use crate::listing;
use crate::screen::WatchArgs;
use crate::session::Session;

pub(super) const HELP: &str = "\
The load is the mean of the last 30 seconds. CPUs counts the node's CPUs that a guest keeps busy, and CPU% is the share
of its own vCPUs. Rates are in bytes per second. '?' was not measured, and '-' does not apply. Stopped instances are
ranked only by space. 'cardume instance list -o' has the same fields, under the keys of --json.

EXAMPLES
  cardume instance top
  cardume instance top --sort latency --watch
  cardume instance top --sort io 'pnode == \"node01\"'";

const COLUMNS: [&str; 8] =
    ["name", "pnode", "load.cpus", "load.cpu_percent", "load.io", "load.iops", "load.latency", "load.network"];

#[derive(Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    instances: Instances,
    /// What to rank by
    #[arg(short, long, value_name = "FIGURE", value_enum, default_value_t)]
    sort: Ranking,
    /// Show this many instances; 0 for all
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    watch: WatchArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The rows that are shown, and what the reader must know of the others.
struct Top {
    table: Table,
    omitted: usize,
    /// The number of instances whose figure is unknown, and which may therefore belong at the top.
    unknown: usize,
}

impl TopArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        if self.watch.watch {
            let render = async |session: &Session| match self.fetch(session).await {
                Ok(top) => Ok(top.render()),
                Err(Error::Call(error)) if error.is_transient() => Ok(format!("{error}\n")),
                Err(error) => Err(error),
            };
            return self.watch.run(session, render).await;
        }
        let top = self.fetch(session).await?;
        if self.json {
            session.json(&listing::objects(&top.table))?;
        } else {
            session.print(&top.render())?;
        }
        Ok(0)
    }

    async fn fetch(&self, session: &Session) -> Result<Top, Error> {
        let space = (self.sort == Ranking::Space).then_some([self.sort.field(), "disk_usage"]);
        let fields = COLUMNS.into_iter().chain(space.into_iter().flatten()).chain(["oper_state"]);
        let fields = fields.map(str::to_owned).collect();
        let table =
            listing::query_filtered(session, Resource::Instance, fields, self.instances.given(session).await?, false)
                .await?;
        if table.fields.iter().any(|field| field.kind == FieldKind::Unknown) {
            return Err(Error::message(
                "The master's version does not rank instances; see 'cardume cluster upgrade status'",
            ));
        }
        Ok(Top::new(table, self.sort, self.limit))
    }
}

impl Top {
    /// The last column of `table` says whether an instance runs, and is dropped.
    fn new(mut table: Table, ranking: Ranking, limit: usize) -> Self {
        table.fields.pop();
        table.data.retain_mut(|row| row.pop() != Some(Cell::value(false)) || ranking == Ranking::Space);
        let column = table.fields.iter().position(|field| field.name == ranking.field());
        rank(&mut table.data, |row| row.get(column?)?.1.as_f64());
        let states = table.data.iter().filter_map(|row| Some(row.get(column?)?.state()));
        let unknown = states.filter(|state| matches!(state, CellState::NoData | CellState::Offline)).count();
        let omitted = if limit == 0 { 0 } else { table.data.len().saturating_sub(limit) };
        table.data.truncate(table.data.len() - omitted);
        Self { table, omitted, unknown }
    }

    fn render(mut self) -> String {
        for row in &mut self.table.data {
            for (Cell(_, value), field) in row.iter_mut().zip(&self.table.fields) {
                let Some(figure) = value.as_f64() else { continue };
                match field.name.as_str() {
                    "load.io" | "load.network" => *value = bytes(figure).into(),
                    "load.cpus" | "load.latency" => *value = format!("{figure:.2}").into(),
                    _ => {}
                }
            }
        }
        let options = TableOptions { headers: true, separator: None, units: None, verbose: false, zone: TimeZone::UTC };
        let mut lines = vec![table(&self.table, &options)];
        if self.omitted > 0 {
            lines.push(format!("{} more; --limit 0 shows all.\n", self.omitted));
        }
        if self.unknown > 0 {
            lines.push(format!("{} instance(s) could not be ranked, because the figure is unknown.\n", self.unknown));
        }
        lines.concat()
    }
}

/// Writes an amount with the units of sizes in lists.
fn bytes(amount: f64) -> String {
    let units = [(f64::from(1 << 30), "G"), (f64::from(1 << 20), "M"), (1024.0, "K")];
    match units.into_iter().find(|(size, _)| amount >= *size) {
        Some((size, unit)) => format!("{:.1}{unit}", amount / size),
        None => format!("{amount:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_running_instances_come_first_and_unknown_ones_are_counted() {
        let fields = ["name", "load.io", "oper_state"].map(|name| query::fields::column(Resource::Instance, name));
        let row = |name: &str, io: Cell, runs: Cell| vec![Cell::value(name), io, runs];
        let data = vec![
            row("away", Cell::empty(CellState::NoData), Cell::empty(CellState::NoData)),
            row("idle", Cell::value(0), Cell::value(true)),
            row("off", Cell::empty(CellState::Unavailable), Cell::value(false)),
            row("web", Cell::value(900), Cell::value(true)),
            row("db", Cell::value(3 << 19), Cell::value(true)),
        ];
        let shown =
            |limit| Top::new(Table { fields: fields.to_vec(), data: data.clone() }, Ranking::Io, limit).render();
        let unknown = "1 instance(s) could not be ranked, because the figure is unknown.\n";
        let first = "Instance IO/s\ndb       1.5M\nweb       900\n";
        assert_eq!(shown(0), format!("{first}idle        0\naway        ?\n{unknown}"));
        assert_eq!(shown(2), format!("{first}2 more; --limit 0 shows all.\n{unknown}"));
    }
}
