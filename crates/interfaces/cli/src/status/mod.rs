//! `cardume status`: the cluster's health on one screen, with the exit codes of a monitoring plugin.

mod render;

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgMatches, Parser};
use protocol::health::{HealthReport, Verdict};
use protocol::wire::{Resource, requests};
use serde_json::json;

use self::render::{render, verdict_line};
use crate::error::Error;
use crate::listing;
use crate::options::ListOptions;
use crate::screen::{Paint, WatchArgs, printable, printable_in_colour};
use crate::session::Session;
use crate::usage;

/// Timeout for the local daemon, which answers within a second unless it hangs.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(5);

const HELP: &str = "\
The first line is the verdict. Nodes, instances and problems follow. Without a master, the report is what this node
knows.

PROTECTION
  automatic  if its node fails, another one takes the instance over
  manual     its data survives that, but it needs you to run again
  degraded   it is mirrored, but has only one usable copy
  none       its disks are only on its node

FAULT TOLERANCE
  protected    a takeover resumes the guest, with its memory and connections
  syncing      its memory is being copied to the backup node
  unprotected  a takeover would boot it
  off          it is stopped

EXIT CODES
  0  OK    1  WARNING    2  CRITICAL    3  UNKNOWN: the health could not be determined

EXAMPLES
  cardume status
  cardume status --watch
  cardume status --json | jq -r '.problems[].code'";

/// Show the cluster's health: nodes, instances, copies and problems
#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) struct Tool {
    /// Show every node, instance, problem and note, even if they do not fit on a screen
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    watch: WatchArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn parse(tool: clap::Command, title: &str, args: Vec<OsString>) -> Result<ArgMatches, Error> {
    usage::parse(tool, title, args).map_err(|mut error| {
        // The usual exit code of a usage error would mean CRITICAL.
        if let Error::Usage { code: code @ 1.., .. } = &mut error {
            *code = Verdict::Unknown.exit_code();
        }
        error
    })
}

impl Tool {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (zone, paint) = (session.zone(), Paint::of(session));
        let text = |report: &Result<HealthReport, String>| match report {
            Ok(report) => render(report, self.all, paint, &zone),
            Err(why) => verdict_line(Verdict::Unknown, why, paint) + "\n",
        };
        if self.watch.watch {
            return self.watch.run(session, async |session| Ok(text(&fetch(session).await))).await;
        }
        let report = fetch(session).await;
        match &report {
            Ok(report) if self.json => session.json(report)?,
            Err(why) if self.json => session.json(&json!({"verdict": Verdict::Unknown, "summary": why}))?,
            _ => session.print_raw(&printable_in_colour(&text(&report)))?,
        }
        Ok(report.map_or(Verdict::Unknown, |report| report.verdict).exit_code())
    }
}

async fn fetch(session: &Session) -> Result<HealthReport, String> {
    match tokio::time::timeout(DAEMON_TIMEOUT, session.client.ask(requests::Health)).await {
        Ok(report) => report.map_err(|error| error.to_string().replace('\n', " ")),
        Err(_) => Err(format!("This node's daemon did not answer within {DAEMON_TIMEOUT:?}. Try another node.")),
    }
}

/// Lists objects and, for a person at a terminal, points to `cardume status` if the cluster has a problem.
pub(crate) async fn list_with_hint(
    session: &mut Session,
    what: Resource,
    given: Vec<String>,
    options: &ListOptions,
) -> Result<u8, Error> {
    let code = listing::list(session, what, given, options).await?;
    let is_for_script = options.table.json || options.table.no_headers || options.table.separator.is_some();
    if session.stdout_is_terminal && !is_for_script {
        session.flush()?;
        if let Some(report) = fetch(session).await.ok().filter(|report| !report.problems.is_empty()) {
            let text = format!("{} See 'cardume status'.", report.summary);
            session.warn_raw(&verdict_line(report.verdict, &printable(&text), Paint::of(session)));
        }
    }
    Ok(code)
}
