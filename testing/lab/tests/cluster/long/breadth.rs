//! `cardume bench breadth` completes. No speed is asserted.

use std::process::Command;

use lab::LabLock;
use serde_json::Value;

use crate::support::*;

#[test]
fn every_operation_succeeds_at_both_sizes_and_the_longest_wait_is_first() {
    let (lock, json) = (LabLock::shared().unwrap(), tempfile::NamedTempFile::new().unwrap());
    let line = "bench breadth --instances 2 --users 2 --backups 1 --jobs 1 --planned 1 --factor 2 --runs 1 --json";
    let mut bench = Command::new(binary());
    assert!(bench.args(line.split(' ')).arg(json.path()).arg("--dir").arg(lock.dir()).status().unwrap().success());

    let report: Value = serde_json::from_reader(json).unwrap();
    let waits = report["rows"].as_array().unwrap().iter().map(|row| row["large"]["wait_ms"].as_f64().unwrap());
    let waits = Vec::from_iter(waits);
    assert!(waits.len() > 70 && waits.is_sorted_by(|one, next| one >= next), "{waits:?}");
}
