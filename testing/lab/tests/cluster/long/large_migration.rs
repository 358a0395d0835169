//! `cardume bench migrate --data-mib` completes, which includes comparing the memory. No speed is asserted.

use std::process::Command;

use lab::LabLock;
use serde_json::Value;

use crate::support::*;

#[test]
fn cardume_and_plain_qemu_send_all_random_data() {
    let (lock, json) = (LabLock::shared().unwrap(), tempfile::NamedTempFile::new().unwrap());
    let mut bench = Command::new(binary());
    bench.args("bench migrate --data-mib 256 --runs 1 --dir".split(' ')).arg(lock.dir()).arg("--json").arg(json.path());
    let output = bench.output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let report: Value = serde_json::from_slice(&std::fs::read(json.path()).unwrap()).unwrap();
    let results = report["results"].as_array().unwrap();
    assert_eq!(results.len(), 3, "{report}");
    for result in results {
        let [sent, cpu] = ["sent_mib", "cpu_s_per_gib"].map(|name| result[name][0].as_f64().unwrap());
        assert!(sent >= 256.0 && cpu > 0.0, "{result}");
    }
}
