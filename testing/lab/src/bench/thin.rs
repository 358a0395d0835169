//! `cardume bench thin`: the time and space of instances that share their blocks, in a pool with reflinks.

use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use serde_json::json;

use super::CommonArgs;
use super::spread::min_median_max;
use super::table::{at_most, columns};
use crate::output::{print_line, write_json};
use crate::{Lab, XfsPool};

const COUNT: usize = 20;
const NODES: [&str; 2] = ["node01", "node02"];
/// All of them together take at most this many times the space of one.
const MAX_RATIO: f64 = 2.0;
const IMAGE: &str = "/var/lib/cardume/bench.raw";

#[derive(Debug, Args)]
pub(super) struct ThinArgs {
    /// Size of the disk, which is full of random data
    #[arg(long, value_name = "MIB", default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    data_mib: u64,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &ThinArgs) -> anyhow::Result<ExitCode> {
    let lab = Lab::up(args.common.config())?;
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0"])?;
    let run = |line: &str| lab.run_checked("node01", line);
    // Even a sparse disk needs its size in free space, and a failure to share must not fill the pool.
    let pool = XfsPool::add(&lab, &NODES, (COUNT as u64 + 4) * args.data_mib + 1024)?;
    run(&format!("dd if=/dev/urandom of={IMAGE} bs=1M count={} iflag=fullblock", args.data_mib))?;
    run(&format!("cardume image add --name data {IMAGE}"))?;
    let add = |image: &str| {
        let disk = format!("--disk 0:image={image},pool={}", XfsPool::NAME);
        format!("cardume instance add -t drbd -n node01:node02 {disk} -B memory=128 --no-nics --no-name-check")
    };

    let heading = ["Source", "First, s", "Median, s", "Longest, s", "One, MiB", "All, MiB", "Ratio", "Target"];
    let (mut lines, mut results) = (vec![heading.map(str::to_owned)], Vec::new());
    let series = [
        ("a running instance", "copy", add(IMAGE), "cardume instance clone copy0".to_owned()),
        ("an image of the library", "image", add("data") + " --no-start", add("data") + " --no-start"),
    ];
    for (source, prefix, first, next) in series {
        let used_mib = || anyhow::Ok((pool.used_kib(NODES[0])? + pool.used_kib(NODES[1])?) as f64 / 1024.0);
        let create = |line: &str, number: usize| {
            let began = Instant::now();
            run(&format!("{line} {prefix}{number}"))?;
            anyhow::Ok(began.elapsed().as_secs_f64())
        };
        let empty = used_mib()?;
        let first = create(&first, 0)?;
        let one = used_mib()? - empty;
        let seconds = (1..=COUNT).map(|number| create(&next, number)).collect::<anyhow::Result<Vec<f64>>>()?;
        let (all, (_, median, longest)) = (used_mib()? - empty, min_median_max(&seconds));
        results.push(json!({"source": source, "first_s": first, "seconds": seconds, "one_mib": one, "all_mib": all}));
        let [first, median, longest, ratio] = [first, median, longest, all / one].map(|value| format!("{value:.2}"));
        let target = at_most(all / one, MAX_RATIO);
        lines.push([
            source.to_owned(),
            first,
            median,
            longest,
            format!("{one:.0}"),
            format!("{all:.0}"),
            ratio,
            target,
        ]);
    }
    lab.down()?;
    print_line(&format!("A first instance with {} MiB of data and {COUNT} more, on both servers.", args.data_mib));
    print_line(&columns(&lines, 1..=6));
    write_json(args.common.json.as_deref(), json!({"data_mib": args.data_mib, "series": results}))?;
    Ok(ExitCode::SUCCESS)
}
