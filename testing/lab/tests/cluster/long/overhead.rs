//! `cardume bench overhead` completes. No speed is asserted.

use std::process::Command;

use lab::LabLock;
use serde_json::Value;

use crate::support::*;

#[test]
fn every_load_has_a_rate_on_the_node_and_in_both_guests() {
    let (lock, results) = (LabLock::shared().unwrap(), tempfile::tempdir().unwrap());
    let line = "bench overhead --runs 1 --seconds 1 --json rates.json --chart rates.svg --dir";
    let output = Command::new(binary()).args(line.split(' ')).arg(lock.dir()).current_dir(&results).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));

    let [json, chart] = ["rates.json", "rates.svg"].map(|it| std::fs::read_to_string(results.path().join(it)).unwrap());
    let report: Value = serde_json::from_str(&json).unwrap();
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 6);
    for text in [&*printed, &chart] {
        assert_eq!(text.contains("mean nothing for real servers"), report["accelerator"] != "kvm");
        for ratio in rows.iter().flat_map(|row| ["local", "mirrored"].map(|it| row[it]["ratio"].as_f64().unwrap())) {
            assert!(ratio > 0.0 && text.contains(&format!("{ratio:.2}")), "{ratio}: {text}");
        }
    }
}
