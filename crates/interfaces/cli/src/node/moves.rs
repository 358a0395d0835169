//! `gnt-node failover`, `migrate` and `evacuate`, which move instances off a node.

use clap::Args;
use protocol::Opcode;
use protocol::op::{
    DEFAULT_SHUTDOWN_TIMEOUT, EvacuationMode, InstanceFailover, MigrationMode, NodeEvacuate, NodeMigrate,
};
use protocol::wire::{Cell, CellState, Resource};
use serde_json::Value;

use crate::error::Error;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow, listing, usage};

#[derive(Args)]
pub(crate) struct FailoverArgs {
    /// Name of the node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Start the instances from their other replicas even if those are out of sync. Use only if the node is powered off
    /// and will not return soon: writes that reached only this node are lost
    #[arg(long)]
    ignore_consistency: bool,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct MigrateArgs {
    /// Name of the node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Pause the guests while their memory is transferred
    #[arg(long)]
    non_live: bool,
    #[command(flatten)]
    op: NodeMigrate,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct EvacuateArgs {
    /// Name of the node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Only the instances whose primary it is
    #[arg(short, long, group = "what")]
    primary_only: bool,
    /// Only the secondary replicas that it holds
    #[arg(short, long, group = "what")]
    secondary_only: bool,
    /// Both (the default)
    #[arg(short, long, group = "what")]
    all: bool,
    #[command(flatten)]
    op: NodeEvacuate,
    #[command(flatten)]
    job: JobOptions,
}

impl FailoverArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [node] = usage::exactly("failover", self.args)?;
        let (instances, _) = instances(session, &node).await?;
        if instances.is_empty() {
            session.warn(format_args!("No primary instances on node {node}, exiting."));
            return Ok(0);
        }
        let quoted: Vec<String> = instances.iter().map(|name| format!("'{name}'")).collect();
        let question = format!("Fail over instance(s) {}?", quoted.join(","));
        confirm::confirm(session, self.force || self.job.dry_run, &question, "--force")?;
        if self.ignore_consistency {
            confirm::confirm(
                session,
                self.force || self.job.dry_run,
                &confirm::node_is_off(&format!("node {node}")),
                "--force",
            )?;
        }
        let total = instances.len();
        let op = |instance_name: &str| {
            Opcode::InstanceFailover(InstanceFailover {
                instance_name: instance_name.to_owned(),
                shutdown_timeout: DEFAULT_SHUTDOWN_TIMEOUT,
                ignore_consistency: self.ignore_consistency,
                target_node: None,
                ignore_ipolicy: false,
                ignore_damage: false,
            })
        };
        let work = instances.into_iter().map(|name| (name.clone(), vec![op(&name)])).collect();
        let failed = follow::each(session, work, &self.job, true).await?;
        if self.job.submit || self.job.dry_run {
            return Ok(u8::from(failed > 0));
        }
        if failed == 0 {
            session.say(format_args!("All {total} instance(s) failed over successfully."))?;
            return Ok(0);
        }
        // Ganeti exits with 0 here, so a script cannot tell whether the node may be powered off.
        session.say("There were errors during the failover:")?;
        session.say(format_args!("{failed} error(s) out of {total} instance(s)."))?;
        Ok(1)
    }
}

impl MigrateArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [node_name] = usage::exactly("migrate", self.args)?;
        let (instances, _) = instances(session, &node_name).await?;
        let nothing = format!("No primary instances on node {node_name}, exiting.");
        if instances.is_empty() && !is_drained(session, &node_name).await? {
            return session.say(nothing).map(|()| 0);
        }
        let question = format!("Migrate instance(s) {}?", instances.join(", "));
        let mode = if self.non_live { MigrationMode::NonLive } else { self.op.mode };
        let op = NodeMigrate { node_name, mode, ..self.op };
        if !instances.is_empty() {
            confirm::change(session, self.force, &Opcode::NodeMigrate(op.clone()), &self.job, &question).await?;
        }
        let done = follow::submitting(session, op, &self.job).await?;
        if instances.is_empty() && done == Some((0, 0)) {
            return session.say(nothing).map(|()| 0);
        }
        summary(session, done, "migrated", "node migration")
    }
}

impl EvacuateArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [node_name] = usage::exactly("evacuate", self.args)?;
        let (primary, secondary) = instances(session, &node_name).await?;
        let mode = match (self.primary_only, self.secondary_only) {
            (true, _) => EvacuationMode::PrimaryOnly,
            (_, true) => EvacuationMode::SecondaryOnly,
            _ => EvacuationMode::All,
        };
        let (instances, kind) = match mode {
            EvacuationMode::PrimaryOnly => (primary, "primary "),
            EvacuationMode::SecondaryOnly => (secondary, "secondary "),
            EvacuationMode::All => ([primary, secondary].concat(), ""),
        };
        let nothing = format!("No {kind}instances on node {node_name}, exiting.");
        if instances.is_empty() && !is_drained(session, &node_name).await? {
            return session.say(nothing).map(|()| 0);
        }
        let question = format!("Relocate instance(s) {} from node {node_name}?", instances.join(", "));
        confirm::confirm(session, self.force || self.job.dry_run || instances.is_empty(), &question, "--force")?;
        let op = NodeEvacuate { node_name, mode, ..self.op };
        let done = follow::submitting(session, op, &self.job).await?;
        if instances.is_empty() && done == Some((0, 0)) {
            return session.say(nothing).map(|()| 0);
        }
        summary(session, done, "evacuated", "evacuation")
    }
}

/// Prints the number of failed jobs in Ganeti's wording, and returns the exit code.
pub(crate) fn summary(
    session: &mut Session,
    done: Option<(usize, usize)>,
    all: &str,
    during: &str,
) -> Result<u8, Error> {
    match done {
        None => {}
        Some((_, 0)) => session.say(format_args!("All instances {all} successfully."))?,
        Some((_, failed)) => {
            session.say(format_args!("There were {failed} errors during the {during}."))?;
            return Ok(1);
        }
    }
    Ok(0)
}

/// A job that began before the drain may still bring instances to an empty node, and only the master knows.
async fn is_drained(session: &Session, node: &str) -> Result<bool, Error> {
    let table = listing::query(session, Resource::Node, vec!["drained".into()], Some(vec![node.to_owned()])).await?;
    Ok(table.data.first().and_then(|row| row.first()).is_some_and(|cell| cell.1 == true))
}

/// Returns the names of the node's primary and secondary instances.
async fn instances(session: &Session, node: &str) -> Result<(Vec<String>, Vec<String>), Error> {
    let fields = ["pinst_list", "sinst_list"].map(str::to_owned);
    let table = listing::query(session, Resource::Node, fields.into(), Some(vec![node.to_owned()])).await?;
    let row = table.data.into_iter().next().unwrap_or_default();
    let names = |cell: Option<&Cell>| {
        let list = cell.filter(|cell| cell.state() == CellState::Normal).and_then(|cell| cell.1.as_array());
        list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    Ok((names(row.first()), names(row.get(1))))
}
