//! `cardume bench breadth`: the cost of every feature in a cluster of a usual size, and in one several times as large.

mod cases;
mod site;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use serde::Serialize;
use serde_json::json;

use self::cases::{COMMANDS, CREATE, MEMBER_PATHS, PATHS, REMOVE, Work};
use self::site::{ADMIN, MEMBER, Site};
use super::control::timed;
use super::spread::min_median_max;
use super::table::{at_most, caption, columns, number, verdict};
use super::{CommonArgs, ms};
use crate::output::{print_line, write_json};

/// How much faster than its work a cost may grow.
const TOLERANCE: f64 = 1.5;
/// An excess of fewer milliseconds is not told from the daemons' periodic work.
const NOISE_MS: f64 = 10.0;
/// How long the idle cluster is measured: two of the master's surveys.
const IDLE_DURATION: Duration = Duration::from_secs(4);

#[derive(Debug, Args)]
pub(super) struct BreadthArgs {
    #[command(flatten)]
    usual: Sizes,
    /// How many times as much of everything the large cluster has
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u32).range(2..=100))]
    factor: u32,
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..=8))]
    runs: u32,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Default, Clone, Copy, Args, Serialize)]
struct Sizes {
    /// Usual number of mirrored instances, of the hypervisor 'fake'. Each has a snapshot, and five share a rule set
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = value_parser!(u32).range(2..=250))]
    instances: u32,
    /// Usual number of users. Each has a grant and is a member of one project, and five share a group
    #[arg(long, value_name = "N", default_value_t = 99, value_parser = value_parser!(u32).range(1..=495))]
    users: u32,
    /// Usual number of backups
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..=1000))]
    backups: u32,
    /// Usual number of further jobs, each of which leaves audit records
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(0..=10_000))]
    jobs: u32,
    /// Usual number of new instances in the file for 'config diff'
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(1..=250))]
    planned: u32,
}

impl Sizes {
    fn times(self, factor: u32) -> Sizes {
        let Sizes { instances, users, backups, jobs, planned } = self;
        let [instances, users, backups, jobs, planned] =
            [instances, users, backups, jobs, planned].map(|it| it * factor);
        Sizes { instances, users, backups, jobs, planned }
    }
}

#[derive(Debug, Clone, Copy, Serialize)]
struct Cost {
    /// The median.
    wait_ms: f64,
    /// The mean, of all of Cardume's processes on the three nodes except the command itself. See [`Meter`].
    cpu_ms: f64,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    work: Work,
    usual: Cost,
    large: Cost,
}

impl Row {
    /// Returns whether the wait or the CPU time grows faster than the work.
    fn outgrows(&self, factor: u32) -> bool {
        let allowed = TOLERANCE * if self.work == Work::All { f64::from(factor) } else { 1.0 };
        let exceeds = |usual: f64, large: f64| large > usual * allowed + NOISE_MS;
        exceeds(self.usual.wait_ms, self.large.wait_ms) || exceeds(self.usual.cpu_ms, self.large.cpu_ms)
    }
}

pub(super) fn run(args: &BreadthArgs) -> anyhow::Result<ExitCode> {
    let (usual, large) = (args.usual, args.usual.times(args.factor));
    let mut site = Site::start(args.common.config())?;
    // The very first instance also starts the disk processes, so it is not counted.
    timed(&site.node, &format!("{CREATE} && {REMOVE}"))?;
    let meter = Meter::new(&site, args.runs)?;
    let first = meter.measure(&site, CREATE)?;
    meter.measure(&site, REMOVE)?;
    let before = measure_all(&mut site, usual, args.runs)?;
    let after = measure_all(&mut site, large, args.runs)?;
    site.lab.down()?;

    let row = |((name, work, usual), (_, _, large))| Row { name, work, usual, large };
    let mut rows = Vec::from_iter(before.into_iter().zip(after).map(row));
    rows.sort_by(|a, b| b.large.wait_ms.total_cmp(&a.large.wait_ms));
    let Sizes { instances, users, backups, jobs, planned } = usual;
    print_line(&caption(&format!(
        "{instances} mirrored instances, {users} users, {backups} backups, {jobs} further jobs and {planned} planned \
         instances, and {} times as many; {} runs",
        args.factor, args.runs
    )));
    print_line(&format!("\n{}", table(&rows, args.factor)));
    if let Some(last) = rows.iter().find(|row| row.name == CREATE) {
        print_line(&caption("CPU time of creating a mirrored instance"));
        print_line(&format!("\n{}", creation_table(first, last.large, large.instances)));
    }
    let report = json!({"usual": usual, "large": large, "first_instance": first, "rows": rows});
    write_json(args.common.json.as_deref(), report)?;
    Ok(ExitCode::SUCCESS)
}

/// Grows the cluster to these sizes, and measures every case.
fn measure_all(site: &mut Site, sizes: Sizes, runs: u32) -> anyhow::Result<Vec<(String, Work, Cost)>> {
    print_line(&format!("Growing to {} instances and {} users.", sizes.instances, sizes.users));
    let objects = site.write_files(sizes)? as f64;
    let Cost { wait_ms, cpu_ms } = Meter::new(site, 1)?.measure(site, "cardume config apply -f growth.toml")?;
    let each = Cost { wait_ms: wait_ms / objects, cpu_ms: cpu_ms / objects };
    let mut costs = vec![("cardume config apply # for each new object".to_owned(), Work::One, each)];
    site.finish_growth(sizes)?;

    print_line("Measuring.");
    let meter = Meter::new(site, runs)?;
    costs.push(("a second without requests".to_owned(), Work::All, meter.idle));
    for (work, line) in COMMANDS {
        costs.push(((*line).to_owned(), *work, meter.measure(site, line)?));
    }
    for (user, paths) in [(ADMIN, PATHS), (MEMBER, MEMBER_PATHS)] {
        let curl = site.sign_in(user)?;
        for (work, path) in paths {
            // A redirection to the sign-in page is no error for curl.
            let line = format!("[ $({curl} -o /dev/null -w %{{http_code}} 'https://node01:5080{path}') = 200 ]");
            costs.push((format!("GET {path} as {user}"), *work, meter.measure(site, &line)?));
        }
    }
    Ok(costs)
}

/// Takes costs, without what the idle cluster uses meanwhile. Otherwise every slow disk or busy host would add CPU time.
struct Meter {
    /// The cost of a second without requests.
    idle: Cost,
    runs: u32,
}

impl Meter {
    fn new(site: &Site, runs: u32) -> anyhow::Result<Meter> {
        let (start, before) = (Instant::now(), site.cpu_time()?);
        std::thread::sleep(IDLE_DURATION);
        let cpu_ms = ms(site.cpu_time()?.saturating_sub(before)) / start.elapsed().as_secs_f64();
        Ok(Meter { idle: Cost { wait_ms: 0.0, cpu_ms }, runs })
    }

    fn measure(&self, site: &Site, line: &str) -> anyhow::Result<Cost> {
        let (start, before) = (Instant::now(), site.cpu_time()?);
        let waits = (0..self.runs).map(|run| timed(&site.node, &format!("cd /tmp; run={run}; {line}")));
        let (_, wait_ms, _) = min_median_max(&waits.collect::<anyhow::Result<Vec<_>>>()?);
        let cpu_ms = ms(site.cpu_time()?.saturating_sub(before)) - self.idle.cpu_ms * start.elapsed().as_secs_f64();
        Ok(Cost { wait_ms, cpu_ms: cpu_ms.max(0.0) / f64::from(self.runs) })
    }
}

fn table(rows: &[Row], factor: u32) -> String {
    let heading = ["Operation", "Wait, usual", "Wait, large", "CPU, usual", "CPU, large", "Work", "Grows as its work"];
    let row = |row: &Row| {
        let [a, b, c, d] = [row.usual.wait_ms, row.large.wait_ms, row.usual.cpu_ms, row.large.cpu_ms]
            .map(|value| format!("{} ms", number(value)));
        let work = if row.work == Work::All { factor } else { 1 };
        [format!("`{}`", row.name), a, b, c, d, format!("{work}x"), verdict(!row.outgrows(factor)).to_owned()]
    };
    columns(&Vec::from_iter(std::iter::once(heading.map(str::to_owned)).chain(rows.iter().map(row))), 1..=5)
}

fn creation_table(first: Cost, last: Cost, instances: u32) -> String {
    let ratio = last.cpu_ms / first.cpu_ms;
    let heading = ["The first".into(), format!("Beside {instances}"), "Ratio".into(), "Target".into()];
    let [first, last] = [first, last].map(|cost| format!("{} ms", number(cost.cpu_ms)));
    columns(&[heading, [first, last, number(ratio), at_most(ratio, TOLERANCE)]], 0..=2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_may_grow_only_as_its_work_does() {
        let cost = |(wait_ms, cpu_ms)| Cost { wait_ms, cpu_ms };
        for (work, usual, large, outgrows) in [
            (Work::All, (100.0, 100.0), (1000.0, 1400.0), false),
            (Work::All, (100.0, 100.0), (1000.0, 2000.0), true),
            (Work::One, (100.0, 100.0), (140.0, 140.0), false),
            (Work::One, (100.0, 100.0), (200.0, 100.0), true),
            (Work::One, (1.0, 0.0), (5.0, 5.0), false),
        ] {
            let row = Row { name: String::new(), work, usual: cost(usual), large: cost(large) };
            assert_eq!(row.outgrows(10), outgrows, "{row:?}");
        }
    }
}
