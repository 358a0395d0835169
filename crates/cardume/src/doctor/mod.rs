//! `cardume doctor`: checks a machine before it becomes a node. [`facts`] inspects the machine, and [`checks`] judges
//! what was found.

mod checks;
mod facts;

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use serde_json::{Value, json};

use self::checks::{Finding, Status};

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
    /// The daemon's state directory, whose fsync latency is measured. It need not exist yet.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/cardume", env = "CARDUME_STATE_DIR")]
    state_dir: PathBuf,
    /// The address on which the daemon listens.
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0", env = "CARDUME_LISTEN")]
    listen: Ipv4Addr,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
}

/// Prints the findings. Only an error makes the command fail.
pub fn run(args: DoctorArgs) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("can't start")?;
    let findings = checks::judge(&runtime.block_on(facts::gather(&args))?);
    let worst = findings.iter().map(|it| it.status).max().unwrap_or(Status::Ok);
    let mut out = std::io::stdout().lock();
    if args.json {
        let entry = |it: &Finding| {
            let status = it.status.as_str();
            json!({"check": it.check, "status": status, "message": it.message, "remedy": it.remedy})
        };
        let entries: Vec<Value> = findings.iter().map(entry).collect();
        let report = json!({"status": worst.as_str(), "checks": entries});
        writeln!(out, "{report:#}")?;
    } else {
        for finding in &findings {
            writeln!(out, "{:<8} {:<7} {}", finding.status.as_str(), finding.check, finding.message)?;
            if let Some(remedy) = &finding.remedy {
                writeln!(out, "{:17}{remedy}", "")?;
            }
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
