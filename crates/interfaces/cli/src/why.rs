//! `cardume why`: what happened to an instance or a node, and on what evidence it was decided.

use clap::Parser;
use jiff::tz::TimeZone;
use model::Timestamp;
use protocol::format::date_time;
use protocol::wire::{Why, requests};

use crate::error::Error;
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
    /// Name of an instance or a node
    #[arg(value_name = "INSTANCE|NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Tool {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [name] = usage::exactly("why", self.args)?;
        let why: Why = session.client.ask(requests::Why { name }).await?;
        if self.json {
            session.json(&why)?;
            return Ok(0);
        }
        let zone = session.zone();
        session.print(&format_report(&why, &zone))?;
        Ok(0)
    }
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
