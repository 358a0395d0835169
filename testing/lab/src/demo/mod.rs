//! `cardume lab demo`: runs the scenario of the thesis that Cardume is based on. Each step runs the commands that an
//! administrator would type, and then checks the result.

mod closing;
mod report;
mod scenario;
mod stage;
mod svg;
mod terminal;
mod topology;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use anyhow::Context as _;
use clap::Args;
use nix::sys::signal::{SigSet, Signal};

use crate::{Config, Error, Guests, Lab};
use report::Report;
use scenario::Scenario;
pub(crate) use terminal::Screen;

/// Options of `cardume lab demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Leave the lab and its guests running afterwards, and skip the teardown steps
    #[arg(long)]
    keep: bool,
    /// Skip the node restart, the partitions, the cluster without a witness, and fault tolerance
    #[arg(long)]
    short: bool,
    /// Directory for report.json, report.md and the daemon logs
    #[arg(long, value_name = "DIR", default_value = "target/demo")]
    report_dir: PathBuf,
}

/// Runs the demo on a lab with the given configuration. The exit code is 0 if all checks passed.
pub(crate) fn run(mut config: Config, args: &DemoArgs) -> anyhow::Result<ExitCode> {
    crate::cluster::require_root()?;
    let guests = Guests::find().map_err(anyhow::Error::msg)?;
    std::fs::create_dir_all(&args.report_dir).with_context(|| format!("can't create {}", args.report_dir.display()))?;
    config.daemon.extend(guests.daemon_options());
    let no_witness = Config { dir: sibling_dir(&config.dir, "-no-voting"), witness: false, ..config.clone() };
    let with_ft = Config { dir: sibling_dir(&config.dir, "-ft"), private_qemu: true, ..config.clone() };
    let dir = config.dir.clone();
    tear_down_on_interrupt(vec![dir.clone(), no_witness.dir.clone(), with_ft.dir.clone()])?;

    let start = Instant::now();
    let mut screen = Screen::new();
    let mut report = Report::new();
    screen.print_line(&format!("Bringing up a lab in {}: two nodes and a witness.", dir.display()));
    let lab = Lab::up(config)?;
    let mut outcome = Scenario::new(&lab, &guests, &mut screen, &mut report).play(args.keep, args.short);
    save_logs(&lab, &args.report_dir, "");
    if outcome.is_err() {
        save_guests(&lab, &args.report_dir);
    }
    if args.keep {
        lab.keep()?;
    } else {
        lab.down()?;
    }
    if outcome.is_ok() && !args.short {
        screen
            .print_line(&format!("\nBringing up another lab in {}: two nodes, no witness.", no_witness.dir.display()));
        let lab = Lab::up(no_witness)?;
        outcome = Scenario::new(&lab, &guests, &mut screen, &mut report).play_without_witness();
        save_logs(&lab, &args.report_dir, "no-voting-");
        lab.down()?;
    }
    if outcome.is_ok() && !args.short {
        screen.print_line(&format!("\nBringing up a lab for fault tolerance in {}.", with_ft.dir.display()));
        match Lab::up(with_ft) {
            Ok(lab) => {
                outcome = Scenario::new(&lab, &guests, &mut screen, &mut report).play_fault_tolerance();
                save_logs(&lab, &args.report_dir, "ft-");
                lab.down()?;
            }
            Err(missing @ Error::NoPrivateQemu) => {
                let note = format!("the step fault-tolerance was skipped: {missing}");
                screen.note(&note);
                report.note(note);
            }
            Err(error) => return Err(error.into()),
        }
    }
    report.finish(start.elapsed(), outcome.as_ref().err());
    report.write(&args.report_dir, screen.transcript())?;
    screen.table(&report);
    if let Err(error) = &outcome {
        screen.print_failure(&format!("{error:#}"));
    }
    screen.print_line(&format!(
        "Report: {dir}/report.json and {dir}/report.md. The daemon logs are in the same directory.",
        dir = args.report_dir.display()
    ));
    screen.print_line(&if args.keep { usage_hint(&dir) } else { "The labs are down.".to_owned() });
    Ok(if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the directory of a further lab.
fn sibling_dir(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    dir.with_file_name(name)
}

/// Tears the labs down on SIGINT, SIGTERM or SIGHUP, so that no guest is left running.
pub(crate) fn tear_down_on_interrupt(dirs: Vec<PathBuf>) -> anyhow::Result<()> {
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].into_iter().collect();
    // Block the signals before any other thread starts, so that all threads inherit the mask.
    signals.thread_block().context("can't block signals")?;
    thread::spawn(move || {
        let Ok(signal) = signals.wait() else { return };
        eprintln!("\n{signal}: taking the lab down");
        for dir in dirs {
            match Lab::open(&dir).and_then(Lab::down) {
                Ok(()) | Err(Error::NoLab(_)) => {}
                Err(error) => eprintln!("cardume: {error}"),
            }
        }
        std::process::exit(128 + signal as i32);
    });
    Ok(())
}

/// Copies the daemon logs, on a best-effort basis, for diagnosis after a failure.
pub(crate) fn save_logs(lab: &Lab, to: &Path, prefix: &str) {
    for status in lab.status().unwrap_or_default() {
        if let Ok(node) = lab.node(&status.name)
            && let log = node.daemon_log()
            && log.exists()
            && let Err(error) = std::fs::copy(&log, to.join(format!("{prefix}{}.log", status.name)))
        {
            eprintln!("cardume: can't save the log of {}: {error}", status.name);
        }
    }
}

/// Saves what tells a guest that hangs from a disk or a job that does, which the daemon logs don't.
fn save_guests(lab: &Lab, to: &Path) {
    let line = "tail -n 40 /var/log/cardume/instances/*; cardume job list -o +oplog; cardume disk status; ps -eLo stat,time,comm";
    for name in lab.members().unwrap_or_default() {
        let run =
            |node: crate::Node| node.command(["sh", "-c", line]).timeout(std::time::Duration::from_secs(20)).output();
        if let Ok(output) = lab.node(&name).and_then(run)
            && let Err(error) = std::fs::write(to.join(format!("{name}-guests.log")), output.stdout)
        {
            eprintln!("cardume: can't save the guests' logs of {name}: {error}");
        }
    }
}

fn usage_hint(dir: &Path) -> String {
    let lab = format!("{} lab --dir {}", crate::programs::product().display(), dir.display());
    format!(
        "The lab is still running. To explore it:\n  {lab} status\n  {lab} exec node01 -- gnt-instance list\n  {lab} \
         exec node01 -- gnt-instance console vm1      (^] leaves it)\n  {lab} exec node01 -- bash\n  {lab} kill \
         node02                                  (and: start, cut, heal)\nTo stop it:\n  {lab} down"
    )
}
