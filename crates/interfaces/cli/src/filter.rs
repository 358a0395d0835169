//! `gnt-filter`.

use clap::{Args, Parser};
use model::{FilterAction, Uuid};
use protocol::Opcode;
use protocol::op::{QueueDeleteFilter, QueueReplaceFilter};
use protocol::wire::Resource;
use serde_json::Value;

use crate::error::Error;
use crate::listing::{ListArgs, ListFieldsArgs};
use crate::options::JobOptions;
use crate::session::Session;
use crate::{follow, listing, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// Create a job filter and print its UUID
    #[command(after_help = "EXAMPLES\n  \
        cardume filter add --action=PAUSE --predicates='[[\"jobid\", [\">\", \"id\", \"watermark\"]]]'       new jobs wait\n  \
        cardume filter add --action='RATE_LIMIT 2' \\\n      \
        --predicates='[[\"opcode\", [\"=\", \"OP_ID\", \"OP_INSTANCE_MIGRATE\"]]]'     two migrations at a time")]
    #[command(mut_arg("args", |arg| arg.hide(true)))]
    Add(RuleArgs),
    /// Replace a job filter
    Replace(RuleArgs),
    /// Delete a job filter
    Delete(DeleteArgs),
    /// List the job filters
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of job filters
    Info(InfoArgs),
}

#[derive(Args)]
pub(crate) struct RuleArgs {
    /// UUID of the filter to replace
    #[arg(value_name = "FILTER", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Conditions that a job must meet, as JSON; an empty list matches every job
    #[arg(long, value_name = "JSON", value_parser = predicates, default_value = "[]")]
    predicates: Value,
    /// Action for a matching job: ACCEPT, PAUSE, REJECT, CONTINUE, or RATE_LIMIT and a number
    #[arg(long, value_name = "ACTION", default_value = "CONTINUE")]
    action: FilterAction,
    /// Evaluation order; 0 is evaluated first
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    priority: u32,
    /// Reason to record for this filter
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Submit the job, print "JobID: N" and exit without waiting
    #[arg(long)]
    submit: bool,
    /// Print the job ID on its own line before following the job
    #[arg(long)]
    print_jobid: bool,
    /// Only run the checks; change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args)]
pub(crate) struct DeleteArgs {
    /// UUID of the filter
    #[arg(value_name = "FILTER", display_order = usage::ONCE)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Only these filters
    #[arg(value_name = "FILTER")]
    names: Vec<String>,
}

fn predicates(text: &str) -> Result<Value, String> {
    match serde_json::from_str(text) {
        Ok(list @ Value::Array(_)) => Ok(list),
        Ok(_) => Err("expected a list".into()),
        Err(error) => Err(error.to_string()),
    }
}

fn parse_uuid(text: &str) -> Result<Uuid, Error> {
    Uuid::parse_str(text)
        .map_err(|_| Error::message(format!("'{text}' is not a filter UUID; 'cardume filter list' shows them")))
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(args) => {
                usage::none("add", &args.args)?;
                set(session, None, args).await
            }
            Command::Replace(mut args) => {
                let [uuid] = usage::exactly("replace", std::mem::take(&mut args.args))?;
                set(session, Some(parse_uuid(&uuid)?), args).await
            }
            Command::Delete(args) => {
                let [uuid] = usage::exactly("delete", args.args)?;
                let op = Opcode::QueueDeleteFilter(QueueDeleteFilter { uuid: parse_uuid(&uuid)? });
                follow::run(session, op, &JobOptions::default()).await
            }
            Command::List(args) => listing::list(session, Resource::Filter, args.names, &args.options).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Filter, &args.names, &args.options),
            Command::Info(args) => {
                let columns = ["uuid", "watermark", "priority", "predicates", "action", "reason_trail"];
                let columns: Vec<String> = columns.map(str::to_owned).into();
                let table = listing::query(session, Resource::Filter, columns, listing::names(args.names)).await?;
                if session.wants_json {
                    return session.json(&listing::objects(&table)).map(|()| 0);
                }
                for row in &table.data {
                    for (label, cell) in
                        ["UUID", "Watermark", "Priority", "Predicates", "Action", "Reason trail"].iter().zip(row)
                    {
                        let value = cell.1.as_str().map_or_else(|| cell.1.to_string(), str::to_owned);
                        session.say(format_args!("{label}: {value}"))?;
                    }
                }
                Ok(0)
            }
        }
    }
}

async fn set(session: &mut Session, uuid: Option<Uuid>, args: RuleArgs) -> Result<u8, Error> {
    let op = QueueReplaceFilter {
        uuid,
        priority: args.priority,
        predicates: args.predicates.as_array().cloned().unwrap_or_default(),
        action: args.action,
        reason_trail: args
            .reason
            .iter()
            .map(|text| serde_json::json!(protocol::reason::Reason::of_user(text)))
            .collect(),
    };
    let RuleArgs { submit, print_jobid, dry_run, .. } = args;
    let job = JobOptions { submit, print_jobid, dry_run, ..JobOptions::default() };
    if let Some(id) = follow::one(session, op, &job).await? {
        session.say(id)?;
    }
    Ok(0)
}
