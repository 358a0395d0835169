//! `gnt-os`.

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::op::{ClusterSetParams, ListAction};
use protocol::wire::{Cell, Resource};
use serde_json::{Value, json};

use crate::error::Error;
use crate::options::{JobOptions, NoArgs, yes_no};
use crate::parameters::{self, Named, Settings};
use crate::session::Session;
use crate::{follow, listing, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// List the operating systems available for new instances
    List(ListArgs),
    /// Check each OS definition on every node
    Diagnose(NoArgs),
    /// Show details of OS definitions
    #[command(visible_alias = "show")]
    Info(InfoArgs),
    /// Hide or blacklist an OS, or set its parameters
    #[command(
        after_help = "EXAMPLES\n  cardume os modify --hidden=yes busybox\n  cardume os modify -O filesystem=ext4 busybox"
    )]
    Modify(ModifyArgs),
}

#[derive(Args)]
pub(crate) struct ListArgs {
    /// Omit the header
    #[arg(long)]
    no_headers: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[arg(hide = true)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Only these OS definitions, named without variants
    #[arg(value_name = "OS")]
    names: Vec<String>,
}

#[derive(Args)]
pub(crate) struct ModifyArgs {
    /// Name of the OS; with a variant, the change applies to that variant only
    #[arg(value_name = "OS", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Whether to hide the OS from lists: yes or no
    #[arg(long, value_name = "YES/NO", value_parser = yes_no)]
    hidden: Option<bool>,
    /// Whether to forbid the OS for new instances: yes or no
    #[arg(long, value_name = "YES/NO", value_parser = yes_no)]
    blacklisted: Option<bool>,
    /// Hypervisor parameters for instances of this OS; name=default restores the cluster's value. Example: -H
    /// kvm:kernel_path=/boot/vmlinuz,root_path=/dev/vda
    #[arg(short = 'H', long, value_name = "NAME:PARAMETERS", value_parser = parameters::named)]
    hypervisor_parameters: Vec<Named>,
    /// Parameters for the OS scripts. Example: -O filesystem=ext4
    #[arg(short = 'O', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    os_parameters: Vec<Settings>,
    /// Like -O, but stored encrypted and never displayed. Example: --os-parameters-private root_password=@FILE
    #[arg(long, value_name = "PARAMETERS", value_parser = parameters::settings, allow_hyphen_values = true)]
    os_parameters_private: Vec<Settings>,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::List(args) => list(session, args).await,
            Command::Diagnose(args) => {
                usage::none("diagnose", &args.args)?;
                diagnose(session).await
            }
            Command::Info(args) => info(session, args).await,
            Command::Modify(args) => modify(session, args).await,
        }
    }
}

async fn list(session: &mut Session, args: ListArgs) -> Result<u8, Error> {
    usage::none("list", &args.args)?;
    let fields = ["name", "variants", "valid", "hidden", "blacklisted"].map(str::to_owned);
    let table = listing::query(session, Resource::Os, fields.into(), None).await?;
    let names: Vec<String> = table.data.iter().flat_map(|row| usable(row)).collect();
    if args.json {
        session.json(&json!(names))?;
        return Ok(0);
    }
    if !args.no_headers {
        // Ganeti pads this one heading.
        let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
        session.say(format_args!("{:width$}", "Name"))?;
    }
    for name in names {
        session.say(name)?;
    }
    Ok(0)
}

/// Returns the `os+variant` names under which an OS is available for new instances.
fn usable(row: &[Cell]) -> Vec<String> {
    let is = |column: usize| row.get(column).is_some_and(|cell| cell.1 == Value::Bool(true));
    let Some(name) = listing::text(row.first()).filter(|_| is(2) && !is(3) && !is(4)) else { return Vec::new() };
    match row.get(1).and_then(|cell| cell.1.as_array()) {
        Some(variants) if !variants.is_empty() => {
            variants.iter().filter_map(Value::as_str).map(|variant| format!("{name}+{variant}")).collect()
        }
        _ => vec![name.to_owned()],
    }
}

/// Joins the items of a JSON list with commas.
fn joined(value: &Value) -> String {
    let items = value.as_array().into_iter().flatten();
    items.map(query::format::value).collect::<Vec<_>>().join(", ")
}

async fn diagnose(session: &mut Session) -> Result<u8, Error> {
    let fields = ["name", "valid", "variants", "node_status", "hidden", "blacklisted"].map(str::to_owned);
    let table = listing::query(session, Resource::Os, fields.into(), None).await?;
    if session.wants_json {
        session.json(&listing::objects(&table))?;
    }
    let mut sound = true;
    for row in &table.data {
        let value = |index: usize| row.get(index).map_or(&Value::Null, |cell| &cell.1);
        let valid = value(1) == &Value::Bool(true);
        sound &= valid;
        let status = if valid { "valid" } else { "invalid" };
        session.say(format_args!("OS: {} [global status: {status}]", query::format::value(value(0))))?;
        if !joined(value(2)).is_empty() {
            session.say(format_args!("  Variants: [{}]", joined(value(2))))?;
        }
        for node in value(3).as_array().into_iter().flatten() {
            let part = |index: usize| node.get(index).unwrap_or(&Value::Null);
            let name = query::format::value(part(0));
            match (part(1).as_bool(), part(2).as_str()) {
                (Some(true), path) => {
                    session.say(format_args!("  Node: {name}, status: valid (path: {})", path.unwrap_or_default()))?;
                }
                (_, why) => {
                    session.say(format_args!("  Node: {name}, status: invalid: {}", why.unwrap_or_default()))?;
                }
            }
        }
        session.say("")?;
    }
    Ok(u8::from(!sound))
}

async fn info(session: &mut Session, args: InfoArgs) -> Result<u8, Error> {
    let fields = ["name", "valid", "hidden", "blacklisted", "api_versions", "variants", "parameters"];
    let fields: Vec<String> = fields.map(str::to_owned).into();
    let table = listing::query(session, Resource::Os, fields, listing::names(args.names)).await?;
    if session.wants_json {
        return session.json(&listing::objects(&table)).map(|()| 0);
    }
    for row in &table.data {
        let value = |index: usize| row.get(index).map_or(&Value::Null, |cell| &cell.1);
        let text = |index: usize| query::format::value(value(index));
        session.say(format_args!("{}:", text(0)))?;
        for (label, index) in [("valid", 1), ("hidden", 2), ("blacklisted", 3)] {
            let word = if value(index) == &Value::Bool(true) { "True" } else { "False" };
            session.say(format_args!("  - {label}: {word}"))?;
        }
        for (label, index) in [("API versions", 4), ("variants", 5), ("parameters", 6)] {
            session.say(format_args!("  - {label}:"))?;
            for item in value(index).as_array().into_iter().flatten() {
                match item.as_array() {
                    Some(parts) => {
                        let parts: Vec<String> = parts.iter().map(query::format::value).collect();
                        session.say(format_args!("    - {}", parts.join(": ")))?;
                    }
                    None => session.say(format_args!("    - {}", query::format::value(item)))?,
                }
            }
        }
        session.say("")?;
    }
    Ok(0)
}

async fn modify(session: &mut Session, args: ModifyArgs) -> Result<u8, Error> {
    let [name] = usage::exactly("modify", args.args)?;
    let flag =
        |on: Option<bool>| on.map(|on| vec![(if on { ListAction::Add } else { ListAction::Remove }, name.clone())]);
    let osparams = parameters::all_changes(None, &args.os_parameters)?;
    let private = parameters::private_changes(&args.os_parameters_private)?;
    let hvparams = parameters::hypervisor_changes(&args.hypervisor_parameters)?;
    let op = ClusterSetParams {
        os_hvp: if hvparams.is_empty() { Default::default() } else { [(name.clone(), hvparams)].into() },
        hidden_os: flag(args.hidden),
        blacklisted_os: flag(args.blacklisted),
        osparams: if osparams.is_empty() { Default::default() } else { [(name.clone(), osparams)].into() },
        osparams_private_cluster: if private.is_empty() {
            Default::default()
        } else {
            [(name.clone(), private)].into()
        },
        ..ClusterSetParams::default()
    };
    if op == ClusterSetParams::default() {
        return Err(Error::message("Please give at least one of the parameters."));
    }
    follow::run(session, Opcode::ClusterSetParams(Box::new(op)), &args.job).await
}
