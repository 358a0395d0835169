//! `cardume drill`: rehearses a takeover, and shows and schedules such drills.

use std::ffi::OsString;

use clap::{ArgMatches, Args, Parser};
use model::drill::{DrillResult, Phase};
use protocol::Opcode;
use protocol::drill::DrillReport;
use protocol::format::date_time;
use protocol::op::replies::PassedDrill;
use protocol::op::{ClusterDrill, ClusterScheduleDrill};
use protocol::wire::requests;

use crate::error::Error;
use crate::options::{JobOptions, JsonArgs};
use crate::screen::columns;
use crate::session::Session;
use crate::{follow, usage};

const RUN_HELP: &str = "\
Creates a small instance, the canary, kills it while it writes to its mirrored disk, and lets the cluster take it over.
The drill passes if the canary answers on the other node with every acknowledged write. It is removed afterwards. No
node is declared dead, and no other instance is affected.";

#[derive(Parser)]
pub(crate) enum Command {
    /// Rehearse a takeover now (the default command)
    #[command(after_help = RUN_HELP)]
    Run(RunArgs),
    /// Show the schedule and the results of the last drills
    #[command(visible_alias = "info")]
    List(JsonArgs),
    /// Run drills at an interval, or stop doing so
    Schedule(ScheduleArgs),
}

#[derive(Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    op: ClusterDrill,
    /// Print the result as JSON
    #[arg(long, conflicts_with_all = ["submit", "dry_run", "print_jobid"])]
    json: bool,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ScheduleArgs {
    /// Time between drills, such as 12h, 1d or 2w; or 'never'
    interval: String,
    #[command(flatten)]
    job: JobOptions,
}

/// Parses a command line, in which the command `run` may be omitted.
pub(crate) fn parse(tool: clap::Command, title: &str, mut args: Vec<OsString>) -> Result<ArgMatches, Error> {
    let is_option_of_run = |word: &str| word.starts_with("--") && !["--help", "--version"].contains(&word);
    if args.first().is_none_or(|word| word.to_str().is_some_and(is_option_of_run)) {
        args.insert(0, "run".into());
    }
    usage::parse(tool, title, args)
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Run(args) if args.json => run_for_json(session, args).await?,
            Command::Run(args) => {
                if let Some(PassedDrill(result)) = follow::one(session, args.op, &args.job).await? {
                    session.print(&passed(&result))?;
                }
            }
            Command::List(args) => {
                usage::none("list", &args.args)?;
                let report: DrillReport = session.client.ask(requests::Drills).await?;
                if args.json { session.json(&report)? } else { list(session, &report)? }
            }
            Command::Schedule(ScheduleArgs { interval, job }) => {
                let interval = if interval == "never" { 0 } else { crate::options::duration(&interval)? };
                let op = Opcode::ClusterScheduleDrill(ClusterScheduleDrill { interval });
                if follow::one(session, op, &job).await?.is_some() {
                    let report = session.client.ask(requests::Drills).await?;
                    show_schedule(session, &report)?;
                }
            }
        }
        Ok(0)
    }
}

/// Prints the result of a failed drill too, which its job does not return.
async fn run_for_json(session: &mut Session, args: RunArgs) -> Result<(), Error> {
    let id = follow::submit(session, vec![Opcode::ClusterDrill(args.op)], &args.job).await?;
    let job = follow::follow(session, id, true).await?;
    let report: DrillReport = session.client.ask(requests::Drills).await?;
    if let Some(result) = report.results.iter().rfind(|result| result.job == id) {
        session.json(result)?;
    }
    follow::result(&job)?;
    Ok(())
}

fn milliseconds(ms: Option<u64>) -> String {
    ms.map_or_else(|| "-".into(), |ms| format!("{ms} ms"))
}

fn total(result: &DrillResult) -> Option<&Phase> {
    result.phases.iter().find(|phase| phase.name == "total")
}

/// Formats the phases and the verdict of a drill that has passed.
fn passed(result: &DrillResult) -> String {
    let mut text = format!("\n{:9} {:>9} {:>9}\n", "Phase", "Promised", "Took");
    for phase in &result.phases {
        let note = match phase.excess_ms() {
            Some(ms) => format!("  {ms} ms over"),
            None if phase.computed => "  computed from the lease".into(),
            None if phase.took_ms.is_none() => "  not measured: the job was interrupted".into(),
            None => String::new(),
        };
        let (promised, took) = (milliseconds(phase.promised_ms), milliseconds(phase.took_ms));
        text += &format!("{:9} {promised:>9} {took:>9}{note}\n", phase.name);
    }
    let (to, writes) = (&result.to, result.writes_acknowledged.unwrap_or_default());
    text += &format!("\nPassed: the canary answered on {to} with all of its {writes} acknowledged writes.\n");
    if let Some(ms) = total(result).and_then(Phase::excess_ms) {
        text += &format!("The takeover took {ms} ms longer than 'cardume ha bound' estimates.\n");
    }
    text
}

fn show_schedule(session: &mut Session, report: &DrillReport) -> Result<(), Error> {
    let Some((seconds, due)) = report.interval_s.zip(report.due) else {
        return session.say("No drills are scheduled; 'cardume drill schedule 1w' runs one every week.");
    };
    let units = [(604_800, 'w'), (86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds.is_multiple_of(*length)).unwrap_or((1, 's'));
    let due = date_time(due, &session.zone());
    session.say(format_args!("A drill runs every {}{unit}. The next is due at {due}.", seconds / length))
}

fn list(session: &mut Session, report: &DrillReport) -> Result<(), Error> {
    show_schedule(session, report)?;
    if report.results.is_empty() {
        return session.say("No drill has run yet.");
    }
    let zone = session.zone();
    let row = |it: &DrillResult| {
        let verdict = match &it.failure {
            Some(why) => format!("failed: {}", why.replace(char::is_control, " ")),
            None if total(it).and_then(Phase::excess_ms).is_some() => "passed, slower than promised".into(),
            None => "passed".into(),
        };
        let [promised, took] =
            total(it).map_or([None; 2], |total| [total.promised_ms, total.took_ms]).map(milliseconds);
        [date_time(it.ended, &zone), it.job.to_string(), it.from.clone(), it.to.clone(), promised, took, verdict]
    };
    let lines = columns(["Ended", "Job", "From", "To", "Promised", "Took", "Result"], report.results.iter().map(row));
    session.say(format_args!("\n{}", lines.join("\n")))
}
