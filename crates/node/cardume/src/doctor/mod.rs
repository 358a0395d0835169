//! `cardume doctor`: checks a machine, also before it is a node. [`facts`] inspects the machine, and [`checks`] judges
//! what was found. On a member, [`cluster`] adds what the cluster knows of it.

mod checks;
mod cluster;
mod facts;

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;

pub use agent::equipment::{Finding, Status};
use anyhow::Context as _;
use clap::Args;
use serde_json::{Value, json};

/// Options of `cardume doctor`.
#[derive(Args)]
pub struct DoctorArgs {
    /// Names that must resolve on this machine: those of the other nodes and of the cluster.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// The bridge for guests.
    #[arg(long, value_name = "BRIDGE", default_value = "br0")]
    bridge: String,
    /// This machine will run no guests, so it needs neither KVM nor a bridge.
    #[arg(long)]
    witness: bool,
    #[command(flatten)]
    daemon: DaemonSettings,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
    /// The lease of the cluster that is about to be created, if it is not the default.
    #[arg(skip)]
    pub lease_ms: Option<u32>,
    /// For a report, which has the cluster's problems already.
    #[arg(long, hide = true)]
    machine_only: bool,
}

/// The daemon's settings that the checks depend on.
#[derive(Args, Clone)]
pub struct DaemonSettings {
    /// The daemon's state directory, whose fsync latency is measured. It need not exist yet.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/cardume", env = "CARDUME_STATE_DIR")]
    state_dir: PathBuf,
    /// The address on which the daemon listens.
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0", env = "CARDUME_LISTEN")]
    listen: Ipv4Addr,
}

impl DoctorArgs {
    /// Returns the options for a server with this bridge, or for a witness.
    pub fn of_node(bridge: Option<String>, daemon: DaemonSettings) -> Self {
        Self {
            names: Vec::new(),
            witness: bridge.is_none(),
            bridge: bridge.unwrap_or_default(),
            daemon,
            json: false,
            lease_ms: None,
            machine_only: true,
        }
    }
}

/// Makes the checks.
pub async fn examine(args: &DoctorArgs) -> anyhow::Result<Vec<Finding>> {
    Ok(checks::judge(&facts::gather(args).await?))
}

/// Prints the findings. Only an error makes the command fail.
pub fn run(args: DoctorArgs) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("can't start")?;
    let mut findings = runtime.block_on(examine(&args))?;
    if !args.machine_only {
        findings.extend(runtime.block_on(cluster::findings()));
    }
    let worst = findings.iter().map(|it| it.status).max().unwrap_or(Status::Ok);
    let mut out = std::io::stdout().lock();
    if args.json {
        let entries: Vec<Value> = findings.iter().map(Finding::to_json).collect();
        let report = json!({"status": worst.as_str(), "checks": entries});
        writeln!(out, "{report:#}")?;
    } else {
        for finding in &findings {
            writeln!(out, "{finding}")?;
        }
        let verdict = match worst {
            Status::Ok => "This machine is ready.",
            Status::Warning => "This machine can be a node, but read the warnings.",
            Status::Error => "This machine is not ready. Correct the errors, then run 'cardume doctor' again.",
        };
        writeln!(out, "\n{verdict}")?;
    }
    Ok(if worst == Status::Error { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
