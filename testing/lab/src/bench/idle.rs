//! `cardume bench idle`: the CPU time of an idle cluster with three instances.
//!
//! The builds are measured in the same periods, since both labs run anyway. The result is a mean: a median would hide
//! work that is rarer than the runs.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use super::builds::{self, BaselineArgs, Build};
use super::spread::min_median_max;
use super::table::{at_most, columns, number};
use super::{CommonArgs, control, cpu};
use crate::output::{print_line, write_json};
use crate::{Lab, programs};

const ROLES: [(&str, &str); 3] = [("master", "node01"), ("other server", "node02"), ("witness", "witness")];
/// For the work that follows the last job.
const SETTLING_DELAY: Duration = Duration::from_secs(5);
/// The most that the master may use, relative to the baseline.
const TARGET_RATIO: f64 = 1.1;
/// The most that any node may use.
const TARGET_PERCENT: f64 = 1.0;

#[derive(Debug, Args)]
pub(super) struct IdleArgs {
    /// Number of runs
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each run, at most 3600
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(flatten)]
    baseline: BaselineArgs,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &IdleArgs) -> anyhow::Result<ExitCode> {
    let init = ["--enabled-hypervisors=kvm,fake", "--master-netdev=br0"];
    let builds = args.baseline.clusters(args.common.config(), &init)?;
    builds.iter().try_for_each(|build| control::create_instances(&build.lab, false))?;
    std::thread::sleep(SETTLING_DELAY);
    let mut runs = vec![Vec::new(); builds.len()];
    for _ in 0..args.runs {
        let meters = builds.iter().map(|build| Meter::start(&build.lab)).collect::<anyhow::Result<Vec<_>>>()?;
        std::thread::sleep(Duration::from_secs(args.seconds));
        for (meter, runs) in meters.iter().zip(&mut runs) {
            runs.push(meter.percentages()?);
        }
    }
    for Build { lab, .. } in &builds {
        let what = "node01 still the master";
        lab.wait_for_status("node01", what, Duration::ZERO, |status| status.master.as_deref() == Some("node01"))?;
    }

    let heading = ["Node", "Build", "% of a core", "Least", "Most", "Ratio", "Target"];
    let (mut lines, mut rows) = (vec![heading.map(str::to_owned)], Vec::new());
    for (index, (role, _)) in ROLES.into_iter().enumerate() {
        let mut ours: Option<f64> = None;
        for (Build { name, .. }, runs) in builds.iter().zip(&runs) {
            let samples: Vec<f64> = runs.iter().map(|run| run[index]).collect();
            let (mean, (least, _, most)) =
                (samples.iter().sum::<f64>() / f64::from(args.runs), min_median_max(&samples));
            let ratio = ours.replace(mean).map(|ours| ours / mean);
            let target = match ratio {
                Some(ratio) if index == 0 => format!("ratio {}", at_most(ratio, TARGET_RATIO)),
                Some(_) => String::new(),
                None => at_most(mean, TARGET_PERCENT),
            };
            rows.push(json!({"node": role, "build": name, "percent": mean, "samples": samples, "ratio": ratio}));
            let ratio = ratio.map(number).unwrap_or_default();
            lines.push([role.to_owned(), (*name).to_owned(), number(mean), number(least), number(most), ratio, target]);
        }
    }
    print_line(&format!(
        "Means of {} run(s) of {} s, with three instances of the hypervisor 'fake'.\n\
         Ratio is the figure in a node's first line, divided by that in this line.\n\n{}",
        args.runs,
        args.seconds,
        columns(&lines, 2..=5)
    ));
    builds::down(builds)?;
    write_json(args.common.json.as_deref(), json!({"runs": args.runs, "seconds": args.seconds, "rows": rows}))?;
    Ok(ExitCode::SUCCESS)
}

/// Measures all processes of each node, except for guests and the lab's init.
pub(super) struct Meter<'a> {
    lab: &'a Lab,
    start: Instant,
    before: Vec<Duration>,
}

impl<'a> Meter<'a> {
    pub fn start(lab: &'a Lab) -> anyhow::Result<Meter<'a>> {
        Ok(Meter { lab, start: Instant::now(), before: cpu_times(lab)? })
    }

    /// Returns how much of a core the master, the other server and the witness have used since the start.
    pub fn percentages(&self) -> anyhow::Result<Vec<f64>> {
        let elapsed = self.start.elapsed();
        let times = cpu_times(self.lab)?.into_iter().zip(&self.before);
        Ok(times.map(|(now, before)| now.saturating_sub(*before).div_duration_f64(elapsed) * 100.0).collect())
    }
}

fn cpu_times(lab: &Lab) -> anyhow::Result<Vec<Duration>> {
    let counts = |program: &str| program != programs::LAB && !program.starts_with("qemu-system");
    ROLES.into_iter().map(|(_, node)| cpu::time(lab, &[node], counts)).collect()
}
