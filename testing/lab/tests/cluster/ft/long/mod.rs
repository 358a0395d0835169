//! The tests of fault tolerance in `make test-long`.

mod debian;
mod firewall;
mod protection;
mod takeovers;

use std::process::Command;

use lab::LabLock;
use serde_json::Value;

use crate::support::*;

/// The benchmark has the default lease.
mod alone {
    use super::*;

    #[test]
    fn the_benchmark_measures_every_row() {
        let (lock, json) = (LabLock::exclusive().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let mut bench = Command::new(binary());
        bench.args("bench ft --runs 1 --seconds 3 --dir".split(' ')).arg(lock.dir()).arg("--json").arg(json.path());
        assert!(bench.status().unwrap().success());
        let report: Value = serde_json::from_reader(json).unwrap();
        let rows = report["rows"].as_array().unwrap();
        let count = |setting: &str| rows.iter().filter(|row| row[setting]["median"].as_f64() > Some(0.0)).count();
        // With `ft=off` there is no pause, and no connection survives.
        assert_eq!([count("on"), count("off")], [8, 6], "{report:#}");
    }
}
