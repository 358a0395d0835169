//! The loads, and fio's reports.

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use serde::Serialize;
use serde_json::Value;

/// A pattern of requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::bench) enum Load {
    /// 4 KiB random write, depth 1
    Write,
    /// 4 KiB random write, depth 32
    WriteDeep,
    /// 4 KiB random write and flush, depth 1
    WriteFlush,
    /// 4 KiB random read, depth 1
    Read,
    /// 4 KiB random read, depth 32
    ReadDeep,
    /// 1 MiB write, depth 4
    WriteLarge,
    /// 1 MiB read, depth 4
    ReadLarge,
}

impl Load {
    pub fn options(self) -> &'static str {
        match self {
            Load::Write => "--rw=randwrite --bs=4k --iodepth=1",
            Load::WriteDeep => "--rw=randwrite --bs=4k --iodepth=32",
            Load::WriteFlush => "--rw=randwrite --bs=4k --iodepth=1 --fsync=1",
            Load::Read => "--rw=randread --bs=4k --iodepth=1",
            Load::ReadDeep => "--rw=randread --bs=4k --iodepth=32",
            Load::WriteLarge => "--rw=write --bs=1m --iodepth=4",
            Load::ReadLarge => "--rw=read --bs=1m --iodepth=4",
        }
    }
}

/// Returns a command that runs one job on each device at once. Each run has other random offsets.
pub(in crate::bench) fn command(options: &str, size_mib: u64, devices: &[String]) -> String {
    let jobs: Vec<String> = devices.iter().map(|device| format!("--name=bench {device}")).collect();
    let common = "--output-format=json --group_reporting --lat_percentiles=1 --percentile_list=99 --randrepeat=0";
    format!("fio {common} --size={size_mib}m {options} {}", jobs.join(" "))
}

/// The reads or the writes of one run. Flushes are not counted.
#[derive(Debug, PartialEq)]
pub(in crate::bench) struct Report {
    pub requests: f64,
    pub per_second: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

impl Report {
    /// Parses fio's output, in which messages may surround the JSON.
    pub fn parse(output: &str) -> anyhow::Result<Report> {
        let json = &output[output.find('{').unwrap_or(0)..];
        let report = serde_json::Deserializer::from_str(json).into_iter::<Value>().find_map(Result::ok);
        let job = &report.unwrap_or_default()["jobs"][0];
        ensure!(job["error"] == 0, "fio has failed: {output}");
        let figures = |side: &Value| {
            Some(Report {
                requests: side["total_ios"].as_f64().filter(|count| *count > 0.0)?,
                per_second: side["iops"].as_f64()?,
                p99_us: side["lat_ns"]["percentile"]["99.000000"].as_f64()? / 1000.0,
                max_us: side["lat_ns"]["max"].as_f64()? / 1000.0,
            })
        };
        let found = figures(&job["read"]).or_else(|| figures(&job["write"]));
        found.with_context(|| format!("fio reports no completed request: {output}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_successful_run_has_figures() {
        let output = r#"fio: connected to NBD server
            {"jobs": [{"error": 0, "read": {"total_ios": 0, "iops": 0.0},
            "write": {"total_ios": 900, "iops": 450.5, "lat_ns": {"max": 9000, "percentile": {"99.000000": 2500}}}}]} ready"#;
        assert_eq!(
            Report::parse(output).unwrap(),
            Report { requests: 900.0, per_second: 450.5, p99_us: 2.5, max_us: 9.0 }
        );
        assert!(Report::parse(&output.replace(r#""error": 0"#, r#""error": 5"#)).is_err());
        assert!(Report::parse(&output.replace(": 900,", ": 0,")).is_err());
        assert!(Report::parse("sh: fio: not found").is_err());
    }
}
