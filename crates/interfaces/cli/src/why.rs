//! `cardume why`: what happened to an instance or a node, and on what evidence it was decided.

use clap::Parser;
use jiff::tz::TimeZone;
use model::Timestamp;
use protocol::ErrorCode;
use protocol::audit::{AuditTrail, Kind, Outcome, Record};
use protocol::format::date_time;
use protocol::op::OpId;
use protocol::wire::{Why, requests};

use crate::client::CallError;
use crate::error::Error;
use crate::instances::{Instances, Tagged};
use crate::session::Session;
use crate::usage;

const HELP: &str = "\
The report starts with the current state: where the instance runs or why it does not, which replicas are in sync,
and what happens if its node dies. The events follow, oldest first, each with its evidence: which node was declared
dead and why that was safe, which node took over and why, what crashed and what was done about it.

The cluster keeps the latest 1000 events of all instances and nodes together, including removed instances.

EXAMPLES
  cardume why vm1
  cardume why node02
  cardume why vm1 --json | jq '.events[].text'";

/// Explain what happened to an instance or a node, and why
#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) struct Tool {
    /// Names of instances or nodes
    #[arg(value_name = "INSTANCE|NODE", conflicts_with = "tag")]
    args: Vec<String>,
    #[command(flatten)]
    tagged: Tagged,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Tool {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (instances, json) = (Instances { names: self.args, tag: self.tagged.tag }, self.json);
        // A name may be that of a node, or of a removed instance.
        let names = usage::some("why", instances.given(session).await?)?;
        let work = async |session: &mut Session, name: String| explain(session, name, json).await;
        instances.each_of(session, names, work).await
    }
}

async fn explain(session: &mut Session, name: String, json: bool) -> Result<u8, Error> {
    let reply = session.client.ask(requests::Why { name: name.clone() }).await;
    if json {
        session.json(&reply?)?;
        return Ok(0);
    }
    let zone = session.zone();
    let why = match reply {
        Ok(mut why) => {
            if why.kind == "instance"
                && let Err(error) = session.client.ask(requests::InstanceHistory { name: why.name.clone() }).await
                && let Some(record) = removal(session, &error, &why.name).await
            {
                why.now = describe_removal(&why.name, &record, &zone);
            }
            why
        }
        Err(error) => {
            let record = removal(session, &error, &name).await.ok_or(error)?;
            Why { kind: "instance".into(), now: describe_removal(&name, &record, &zone), name, events: Vec::new() }
        }
    };
    session.print(&format_report(&why, &zone))?;
    Ok(0)
}

/// Returns the removal that has made a name unknown, as far as this user may read the audit trail. The replicated state
/// keeps nothing of a removed instance for long.
async fn removal(session: &Session, error: &CallError, name: &str) -> Option<Record> {
    if !matches!(error, CallError::Refused(failure) if failure.code == Some(ErrorCode::UnknownEntity)) {
        return None;
    }
    let [removed, renamed] = [OpId::InstanceRemove, OpId::InstanceRename]
        .map(|id| format!("{}({name})", id.as_str().trim_start_matches("OP_")));
    let frees_name = |it: &Record| it.outcome == Outcome::Success && (it.action == removed || it.action == renamed);
    let mut query = AuditTrail { object: Some(name.into()), kind: Some(Kind::Job), ..AuditTrail::default() };
    loop {
        let page = session.client.ask(query.clone()).await.ok()?;
        if let Some(last) = page.records.into_iter().find(frees_name) {
            return (last.action == removed).then_some(last);
        }
        query.before = Some(page.next?);
    }
}

fn describe_removal(name: &str, record: &Record, zone: &TimeZone) -> Vec<String> {
    let (at, user) = (date_time(record.ended.unwrap_or(record.at), zone), base::text::escaped(&record.user, &[]));
    let job = record.job.map(|job| format!(" (job {job})")).unwrap_or_default();
    vec![
        format!("{name} was removed at {at} by {user}{job}."),
        format!(
            "If 'cardume backup history {name}' lists a backup, 'cardume backup restore --start-now {name}' \
             brings it back."
        ),
    ]
}

fn format_report(why: &Why, zone: &TimeZone) -> String {
    let mut text = format!("{} {} now:\n", if why.kind == "node" { "Node" } else { "Instance" }, why.name);
    for line in &why.now {
        text += &format!("  {line}\n");
    }
    if why.events.is_empty() {
        text += "No events are recorded for it.\n";
        return text;
    }
    text += "What happened:\n";
    for event in &why.events {
        text += &format!("  {}  {}\n", format_time(event.at, zone), event.text);
    }
    text
}

/// Formats a time with milliseconds, because a takeover lasts only seconds.
pub(crate) fn format_time(at: Timestamp, zone: &TimeZone) -> String {
    format!("{}.{:03}", date_time(at, zone), at.subsec_micros() / 1000)
}
