//! The tables of `cardume sim leases` and `cardume sim suspicion`.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use clap::Args;
use lab::bench::table::columns;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sim::leases::{Cpu, LEASE_MS, LEVEL, LEVELS, Plan, StandbyStats, Tally};

use super::print;

/// The options of a lease simulation.
#[derive(Args)]
pub struct Leases {
    /// Simulated hours for each row of the table.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u64).range(1..))]
    hours: u64,
    /// Lease duration, in milliseconds.
    #[arg(long, default_value_t = LEASE_MS, value_parser = clap::value_parser!(u32).range(1000..=60_000))]
    lease: u32,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// One row of a table.
struct Case {
    cpu: Cpu,
    /// The name of the CPU contention.
    name: &'static str,
    /// The packet loss, in percent.
    loss: u64,
    tally: Tally,
}

/// Runs every case for the requested hours, one run per hour. Also returns the speed, in simulated hours per minute.
fn run(what: &Leases, losses: &[u64], deaths: bool) -> (Vec<Case>, f64) {
    const HOUR: u64 = 3_600_000_000;
    let cpus = [(Cpu::Free, "free"), (Cpu::OneBusy, "one busy"), (Cpu::Busy, "busy"), (Cpu::Stolen, "stolen")];
    let case = |(cpu, name), loss: &u64| Case { cpu, name, loss: *loss, tally: Tally::default() };
    let cases: Vec<Case> = cpus.into_iter().flat_map(|cpu| losses.iter().map(move |loss| case(cpu, loss))).collect();
    let start = Instant::now();
    let next = AtomicU64::new(0);
    let plans: Vec<(Cpu, u64)> = cases.iter().map(|case| (case.cpu, case.loss)).collect();
    let cases = Mutex::new(cases);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let index = (number / what.hours) as usize;
                    let Some((cpu, loss)) = plans.get(index).copied() else { return };
                    let seed = what.seed + number % what.hours;
                    let plan = Plan { seed, micros: HOUR, loss, cpu, lease_ms: what.lease, deaths };
                    let tally = sim::leases::run(plan);
                    let mut cases = cases.lock();
                    cases[index].tally = cases[index].tally.plus(tally);
                }
            });
        }
    });
    let speed = what.hours as f64 * plans.len() as f64 * 60.0 / start.elapsed().as_secs_f64().max(0.001);
    (cases.into_inner(), speed)
}

/// Wraps the rows in the JSON that all tables share.
fn as_json(what: &Leases, speed: f64, cases: Vec<Value>) -> String {
    json!({ "hours": what.hours, "lease_ms": what.lease, "hours_a_minute": speed, "cases": cases }).to_string()
}

/// Prints how often guests are paused and live nodes are declared dead.
pub fn costs(what: &Leases) -> anyhow::Result<ExitCode> {
    let (cases, speed) = run(what, &[0, 1, 5, 10], false);
    if what.json {
        let row = |Case { name, loss, tally, .. }: &Case| {
            json!({
                "cpu": name,
                "loss_percent": loss,
                "pauses": tally.pauses,
                "paused_ms": tally.paused / 1000,
                "longest_pause_ms": tally.longest / 1000,
                "false_failovers": tally.deaths,
                "changes_of_master": tally.changes,
            })
        };
        print(&as_json(what, speed, cases.iter().map(row).collect()))?;
        return Ok(ExitCode::SUCCESS);
    }
    let heading = [
        "CPU",
        "Packet loss",
        "Guest pauses a month",
        "Mean, ms",
        "Longest, ms",
        "False failovers",
        "Changes of master",
    ];
    let mut rows = vec![heading.map(str::to_owned)];
    for Case { name, loss, tally, .. } in &cases {
        rows.push([
            (*name).to_owned(),
            format!("{loss} %"),
            format!("{:.0}", tally.pauses as f64 * 30.0 * 24.0 / what.hours as f64),
            (tally.paused / tally.pauses.max(1) / 1000).to_string(),
            (tally.longest / 1000).to_string(),
            tally.deaths.to_string(),
            tally.changes.to_string(),
        ]);
    }
    print(&format!("Lease of {} ms, {} hours per row, {speed:.0} cluster-hours a minute\n", what.lease, what.hours))?;
    print(columns(&rows, 1..=6).trim_end())?;
    Ok(ExitCode::SUCCESS)
}

/// Prints how long before a node is declared dead a standby is prepared, and how often one is prepared needlessly.
pub fn suspicion(what: &Leases) -> anyhow::Result<ExitCode> {
    let (cases, speed) = run(what, &[0, 1, 5], true);
    let saved = |ready: &StandbyStats| ready.saved / (ready.ready + ready.late).max(1) / 1000;
    let useless = |ready: &StandbyStats| ready.useless as f64 * 24.0 / what.hours as f64;
    if what.json {
        let row = |Case { name, loss, tally, .. }: &Case| {
            let level = |(level, ready): (&f64, &StandbyStats)| json!({ "level": level, "saved_ms": saved(ready), "useless_a_day": useless(ready), "deaths": ready.ready + ready.late, "ready": ready.ready });
            let levels: Vec<Value> = LEVELS.iter().zip(&tally.ready).map(level).collect();
            json!({ "cpu": name, "loss_percent": loss, "levels": levels })
        };
        print(&as_json(what, speed, cases.iter().map(row).collect()))?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut heading = vec!["CPU".to_owned(), "Packet loss".to_owned()];
    heading.extend(LEVELS.iter().map(f64::to_string));
    let mut rows = vec![heading];
    for Case { name, loss, tally, .. } in &cases {
        let mut row = vec![(*name).to_owned(), format!("{loss} %")];
        row.extend(tally.ready.iter().map(|ready| format!("{} ({:.0})", saved(ready), useless(ready))));
        rows.push(row);
    }
    print(&format!(
        "Standby preparation, {} hours per row, {speed:.0} cluster-hours a minute\n\
         Milliseconds before the node is declared dead (false alarms per day), by suspicion threshold; {LEVEL} is used\n",
        what.hours
    ))?;
    print(columns(&rows, 1..=LEVELS.len() + 1).trim_end())?;
    Ok(ExitCode::SUCCESS)
}
