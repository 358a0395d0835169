//! `gnt-instance startup`, `shutdown` and `reboot`, which can act on several instances at once.

use clap::Args;
use model::params::BACKEND;
use protocol::Opcode;
use protocol::op::{InstanceReboot, InstanceShutdown, InstanceStartup};
use protocol::wire::{Cell, Resource};
use serde_json::Value;

use crate::confirm;
use crate::error::{Error, invalid_input};
use crate::options::JobOptions;
use crate::parameters::{self, Settings};
use crate::session::Session;
use crate::{follow, listing};

const NO_MATCH: &str = "Selection filter does not match any instances";

/// Options that select instances.
#[derive(Args)]
pub(crate) struct Selection {
    /// Instance names; node names with --node, --primary or --secondary; tags with the tag options
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// All instances of the cluster
    #[arg(long, group = "selection")]
    all: bool,
    /// Treat the names as instances (the default)
    #[arg(long, group = "selection")]
    instance: bool,
    /// All instances that have one of these nodes as primary or secondary node
    #[arg(long, group = "selection")]
    node: bool,
    /// All instances that have one of these nodes as primary node
    #[arg(long, group = "selection")]
    primary: bool,
    /// All instances that have one of these nodes as secondary node
    #[arg(long, group = "selection")]
    secondary: bool,
    /// All instances that have one of these tags
    #[arg(long, group = "selection")]
    tags: bool,
    /// All instances with this tag; may be repeated
    // Without a value it is Ganeti's abbreviation of --tags.
    #[arg(long, value_name = "TAG", num_args = 0..=1, group = "selection")]
    tag: Option<Vec<String>>,
    /// All instances whose primary or secondary node has one of these tags
    #[arg(long, group = "selection")]
    node_tags: bool,
    /// All instances whose primary node has one of these tags
    #[arg(long, group = "selection")]
    pri_node_tags: bool,
    /// All instances whose secondary node has one of these tags
    #[arg(long, group = "selection")]
    sec_node_tags: bool,
    /// Don't ask for confirmation when several instances are affected
    #[arg(long)]
    force_multiple: bool,
}

#[derive(Args)]
pub(crate) struct StartupArgs {
    #[command(flatten)]
    selection: Selection,
    /// Hypervisor parameters for this start only. Example: -H kernel_args=single
    #[arg(short = 'H', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    hypervisor_parameters: Vec<Settings>,
    /// Backend parameters, such as memory and vCPUs, for this start only. Example: -B memory=512
    #[arg(short = 'B', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    backend_parameters: Vec<Settings>,
    #[command(flatten)]
    op: InstanceStartup,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ShutdownArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    op: InstanceShutdown,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct RebootArgs {
    #[command(flatten)]
    selection: Selection,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    op: InstanceReboot,
    #[command(flatten)]
    job: JobOptions,
}

impl StartupArgs {
    pub(super) async fn run(self: Box<Self>, session: &mut Session) -> Result<u8, Error> {
        let hvparams = parameters::values(parameters::hvparams(&self.hypervisor_parameters)?);
        let beparams = parameters::all(Some(BACKEND), &self.backend_parameters)?;
        let op = |instance_name| {
            Opcode::InstanceStartup(InstanceStartup {
                hvparams: hvparams.clone(),
                beparams: beparams.clone(),
                instance_name,
                ..self.op
            })
        };
        session.is_confirmed = self.op.force;
        self.selection.run(session, "startup", self.op.force, op, &self.job).await
    }
}

impl ShutdownArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let op = |instance_name| Opcode::InstanceShutdown(InstanceShutdown { instance_name, ..self.op });
        self.selection.run(session, "shutdown", self.op.force, op, &self.job).await
    }
}

impl RebootArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let op = |instance_name| Opcode::InstanceReboot(InstanceReboot { instance_name, ..self.op });
        self.selection.run(session, "reboot", self.force, op, &self.job).await
    }
}

impl Selection {
    /// Submits one job per selected instance.
    pub(super) async fn run(
        &self,
        session: &mut Session,
        what: &str,
        force: bool,
        op: impl Fn(String) -> Opcode,
        job: &JobOptions,
    ) -> Result<u8, Error> {
        let (chosen, several) = self.confirmed(session, what, force, job).await?;
        let work = chosen.into_iter().map(|name| (name.clone(), vec![op(name)])).collect();
        Ok(u8::from(follow::each(session, work, job, several).await? > 0))
    }

    /// Returns the selected instances, and whether they count as several, which needs a confirmation.
    pub(super) async fn confirmed(
        &self,
        session: &mut Session,
        what: &str,
        force: bool,
        job: &JobOptions,
    ) -> Result<(Vec<String>, bool), Error> {
        let by_name =
            !(self.all || self.node || self.primary || self.secondary || self.by_tags() || self.by_node_tags());
        if self.all != self.words().next().is_none() {
            let text =
                if self.all { "Names cannot be combined with --all" } else { "Name the instances, or give --all" };
            return Err(invalid_input(text).into());
        }
        let chosen = self.choose(session, by_name).await?;
        if chosen.is_empty() {
            if self.all {
                session.say(format_args!("Cluster is empty, no instances to {what}"))?;
                return Ok((chosen, false));
            }
            return Err(invalid_input(NO_MATCH).into());
        }
        let several = !by_name || chosen.len() > 1;
        if several {
            let question = format!(
                "The {what} will operate on {} instances.\nAffected instances:\n  {}\nContinue?",
                chosen.len(),
                chosen.join("\n  ")
            );
            confirm::confirm(session, force || self.force_multiple || job.dry_run, &question, "--force-multiple")?;
        }
        Ok((chosen, several))
    }

    fn words(&self) -> impl Iterator<Item = &String> {
        self.names.iter().chain(self.tag.iter().flatten())
    }

    fn by_tags(&self) -> bool {
        self.tags || self.tag.is_some()
    }

    fn by_node_tags(&self) -> bool {
        self.node_tags || self.pri_node_tags || self.sec_node_tags
    }

    /// Whether a cell with tags has one of those that are named.
    fn has_tag(&self, cell: Option<&Cell>) -> bool {
        let tags = cell.and_then(|cell| cell.1.as_array()).into_iter().flatten().filter_map(Value::as_str);
        tags.into_iter().any(|tag| self.words().any(|wanted| wanted == tag))
    }

    /// Returns the names of the selected instances.
    async fn choose(&self, session: &Session, by_name: bool) -> Result<Vec<String>, Error> {
        let fields = ["name", "pnode", "snodes", "tags"].map(str::to_owned);
        let nodes = if self.by_node_tags() {
            listing::having(session, Resource::Node, "tags", &self.names).await?
        } else if self.node || self.primary || self.secondary {
            listing::existing(session, Resource::Node, self.names.clone()).await?
        } else {
            Vec::new()
        };
        let names = by_name.then(|| self.names.clone());
        let table = match listing::query(session, Resource::Instance, fields.into(), names).await {
            Ok(table) => table,
            Err(error) => {
                return Err(match error.failure().filter(|_| self.names.len() == 1 && error.is_unknown_object()) {
                    // It begins with Ganeti's message for a single name.
                    Some(unknown) => invalid_input(format!("{NO_MATCH}: {}", unknown.text)).into(),
                    None => error,
                });
            }
        };
        let mut chosen = Vec::new();
        for row in &table.data {
            let Some(name) = listing::text(row.first()) else { continue };
            let on = |node: &str| nodes.iter().any(|wanted| wanted == node);
            let primary = listing::text(row.get(1)).is_some_and(on);
            let secondaries = row.get(2).and_then(|cell| cell.1.as_array());
            let secondary = secondaries.is_some_and(|nodes| nodes.iter().filter_map(Value::as_str).any(on));
            let wanted = by_name
                || self.all
                || (primary && (self.primary || self.pri_node_tags || self.node || self.node_tags))
                || (secondary && (self.secondary || self.sec_node_tags || self.node || self.node_tags))
                || (self.by_tags() && self.has_tag(row.get(3)));
            if wanted {
                chosen.push(name.to_owned());
            }
        }
        Ok(chosen)
    }
}
