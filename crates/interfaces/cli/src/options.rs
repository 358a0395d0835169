//! Options that many commands share.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use jiff::tz::TimeZone;
use model::params::{NODE, ParamError};
use model::{DiskTemplate, ParamValue, Timestamp};
use protocol::format::Units;
pub(crate) use protocol::op::yes_no;
use protocol::{ErrorCode, Failure};

use crate::error::Error;
use crate::parameters::{self, Settings};

#[derive(Args)]
pub(crate) struct NoArgs {
    #[arg(hide = true)]
    pub args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct JsonArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[arg(hide = true)]
    pub args: Vec<String>,
}

/// Options of commands that submit a job.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct JobOptions {
    /// Submit the job, print "JobID: N" and exit without waiting
    #[arg(long)]
    pub submit: bool,
    /// Print the job ID alone on the first line; with --submit, "JobID: N" then goes to standard error
    #[arg(long)]
    pub print_jobid: bool,
    /// Priority of the job: low, normal or high
    #[arg(long, value_name = "PRIORITY", value_parser = ["low", "normal", "high"])]
    pub priority: Option<String>,
    /// Only run the checks; change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Reason to record with the job. At most N jobs with the same reason rate-limit:N:LABEL run at once
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// The objects whose loss the user has confirmed.
    #[arg(skip)]
    pub confirmed: Option<BTreeSet<String>>,
}

/// Options of commands that submit a job, and can print its result.
#[derive(Args, Clone)]
pub(crate) struct JsonJob {
    /// Print the job's result as JSON, instead of its log
    #[arg(long, conflicts_with_all = ["submit", "print_jobid"])]
    pub json: bool,
    #[command(flatten)]
    pub options: JobOptions,
}

// An opcode's options with those of its job. A doc comment would become the command's help.
#[derive(clap::Args)]
pub(crate) struct Job<Op: clap::Args> {
    #[command(flatten)]
    pub op: Op,
    #[command(flatten)]
    pub job: JobOptions,
}

impl JobOptions {
    /// The priority as a number.
    pub fn priority(&self) -> i8 {
        match self.priority.as_deref() {
            Some("low") => 10,
            Some("high") => -10,
            _ => 0,
        }
    }
}

/// The `--node-parameters` option of the cluster, groups and nodes.
#[derive(Args)]
pub(crate) struct NodeParameters {
    /// Node parameters: extra_drives, memory_percent, oob_program, spindle_count. Example: --node-parameters=spindle_count=4
    #[arg(long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    node_parameters: Vec<Settings>,
}

impl NodeParameters {
    pub fn changes(&self) -> Result<BTreeMap<String, Option<ParamValue>>, ParamError> {
        parameters::all_changes(Some(NODE), &self.node_parameters)
    }
}

/// Table output options.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TableArgs {
    /// Omit the column headers
    #[arg(long)]
    pub no_headers: bool,
    /// Separate columns with this text (at most 1 KiB) instead of aligning them; sizes are then in MiB. Example: --separator=:
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, value_parser = separator)]
    pub separator: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Options of lists.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    pub table: TableArgs,
    /// Unit for sizes: h (human-readable), m (MiB), g (GiB) or t (TiB)
    #[arg(long, value_name = "UNIT", value_parser = ["h", "m", "g", "t"])]
    pub units: Option<String>,
    /// Comma-separated fields to show; a leading + appends them to the default ones. Example: -o name,status
    #[arg(short, long, value_name = "FIELDS", allow_hyphen_values = true)]
    pub output: Option<String>,
    /// Treat the argument as a filter expression. This is automatic if it cannot be a name. Example: -F 'role == "M" or
    /// offline'
    #[arg(short = 'F', long)]
    pub filter: bool,
    /// Show missing values as (nodata), (unavail) and (offline) instead of ?, - and *
    #[arg(short, long)]
    pub verbose: bool,
}

impl ListOptions {
    /// The unit that was chosen.
    pub fn units(&self) -> Option<Units> {
        self.units.as_deref().and_then(Units::from_letter)
    }
}

/// Reads a size; the result is in MiB.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    match model::params::input::size(text) {
        Some(0) => Err("the size is zero".into()),
        Some(mib) => Ok(mib),
        None => Err("write a size such as 512m, 4g or 1.5t".into()),
    }
}

/// Reads `90`, `30m`, `12h`, `2d`, `1w` as seconds.
pub(crate) fn duration(text: &str) -> Result<u64, Error> {
    protocol::op::duration(text)
        .ok_or_else(|| Error::message(format!("Invalid time specification '{text}'; write seconds, or 30m, 12h, 2d")))
}

/// Reads the value of `option`: a date, a date and time, or a duration before `now`.
pub(crate) fn past_time(option: &str, text: &str, now: jiff::Timestamp, zone: &TimeZone) -> Result<Timestamp, Error> {
    let micros = |at: jiff::Timestamp| u64::try_from(at.as_microsecond()).unwrap_or(0);
    // A bare number could be a year or a Unix time.
    if let (Ok(seconds), true) = (duration(text), text.ends_with(char::is_alphabetic)) {
        return Ok(Timestamp(micros(now).saturating_sub(seconds.saturating_mul(1_000_000))));
    }
    let at = text.parse().or_else(|_| zone.to_timestamp(text.parse()?));
    at.map(|at| Timestamp(micros(at))).map_err(|_| {
        Error::message(format!("Invalid time '{text}' for {option}; write 12h, 30d, 2026-11-01 or '2026-11-01 08:00'"))
    })
}

/// Returns a clap parser for disk template names, which lists them on an error.
pub(crate) fn template() -> clap::builder::PossibleValuesParser {
    DiskTemplate::ALL.map(DiskTemplate::name).into()
}

/// The disk template that was chosen.
pub(crate) fn disk_template(name: Option<&str>) -> Result<Option<DiskTemplate>, Failure> {
    name.map(|name| name.parse().map_err(|text: String| Failure::refused(ErrorCode::WrongInput, text))).transpose()
}

/// A table is built in memory, with a copy of the separator for each cell.
const MAX_SEPARATOR_BYTES: usize = 1024;

fn separator(text: &str) -> Result<String, String> {
    if text.len() > MAX_SEPARATOR_BYTES {
        return Err(format!("a separator has at most {MAX_SEPARATOR_BYTES} bytes"));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_a_unit_or_is_seconds() {
        for (text, seconds) in [("90", 90), ("90s", 90), ("30m", 1800), ("2h", 7200), ("1d", 86_400), ("1w", 604_800)] {
            assert_eq!(duration(text).unwrap(), seconds, "{text}");
        }
        for bad in ["", "m", "1.5h", "-1", "1y", "99999999999999999w"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    fuzzer::tests!(durations);

    fn durations(fuzzer: fuzzer::Fuzzer) {
        fuzzer.text(&["90", "30m", "1w"], |text| duration(text).is_ok());
    }
}
