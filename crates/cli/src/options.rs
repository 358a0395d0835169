//! Options that many commands share.

use std::collections::BTreeMap;

use clap::Args;
use model::params::{NODE, ParamError};
use model::{DiskTemplate, ParamValue};
use protocol::format::Units;
pub(crate) use protocol::op::yes_no;
use protocol::{ErrorCode, Failure};

use crate::parameters::{self, Settings};

/// Options of commands that submit a job.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct JobOptions {
    /// Submit the job and end at once; prints "JobID: N"
    #[arg(long)]
    pub submit: bool,
    /// Print the job's number in a line of its own before following it
    #[arg(long)]
    pub print_jobid: bool,
    /// Priority of the job: low, normal or high
    #[arg(long, value_name = "PRIORITY", value_parser = ["low", "normal", "high"])]
    pub priority: Option<String>,
    /// Only check whether it could be done
    #[arg(long)]
    pub dry_run: bool,
    /// Why; kept with the job. Of jobs with the same reason rate-limit:N:LABEL, N run at once
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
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

/// The option of the cluster, of groups and of nodes.
#[derive(Args)]
pub(crate) struct NodeParameters {
    /// Parameters of nodes: memory_percent, oob_program, spindle_count. Example: --node-parameters=spindle_count=4
    #[arg(long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    node_parameters: Vec<Settings>,
}

impl NodeParameters {
    pub fn changes(&self) -> Result<BTreeMap<String, Option<ParamValue>>, ParamError> {
        parameters::all_changes(Some(NODE), &self.node_parameters)
    }
}

/// Options of lists of columns.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TableArgs {
    /// Leave the titles of the columns out
    #[arg(long)]
    pub no_headers: bool,
    /// Put this between columns instead of aligning them; sizes are then in MiB. Example: --separator=:
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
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
    /// Unit of sizes: h (as people read them), m (MiB), g (GiB) or t (TiB)
    #[arg(long, value_name = "UNIT", value_parser = ["h", "m", "g", "t"])]
    pub units: Option<String>,
    /// Columns, with commas between them; with + before them they are shown after the usual ones. Example: -o name,status
    #[arg(short, long, value_name = "FIELDS", allow_hyphen_values = true)]
    pub output: Option<String>,
    /// What is named is a condition, and only what fulfils it is listed. One that can't be a name is taken for a condition
    /// also without this. Example: -F 'role == "M" or offline'
    #[arg(short = 'F', long)]
    pub filter: bool,
    /// Write (nodata), (unavail) and (offline) for what has no value, instead of ?, - and *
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
    match model::params::parse_mib(text) {
        Some(0) => Err("the size is zero".into()),
        Some(mib) => Ok(mib),
        None => Err("write a size such as 512m, 4g or 1.5t".into()),
    }
}

/// Names of the disk templates, for clap, which shows them where another one is given.
pub(crate) fn template() -> clap::builder::PossibleValuesParser {
    DiskTemplate::ALL.map(DiskTemplate::name).into()
}

/// The disk template that was chosen.
pub(crate) fn disk_template(name: Option<&str>) -> Result<Option<DiskTemplate>, Failure> {
    name.map(|name| name.parse().map_err(|text: String| Failure::refused(ErrorCode::WrongInput, text))).transpose()
}
