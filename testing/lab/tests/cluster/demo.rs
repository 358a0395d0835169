//! Tests `cardume lab demo`, which checks its own steps. With the default lease, it needs the host to itself.

use std::process::Command;

use lab::LabLock;
use serde_json::Value;

use crate::support::binary;

/// Runs the demo and checks that these steps, among others, succeeded.
fn play(options: &[&str], steps: &[&str]) {
    let lock = LabLock::exclusive().unwrap();
    let reports = tempfile::tempdir().unwrap();
    let mut demo = Command::new(binary());
    demo.args(["lab", "demo", "--dir"]).arg(lock.dir()).arg("--report-dir").arg(reports.path()).args(options);
    let status = demo.status().unwrap();
    assert!(status.success(), "the demo failed ({status}); its report and logs are in {}", reports.keep().display());

    let report: Value = serde_json::from_slice(&std::fs::read(reports.path().join("report.json")).unwrap()).unwrap();
    let played = report["steps"].as_array().unwrap();
    for name in steps {
        assert!(played.iter().any(|step| step["name"] == *name && step["ok"] == true), "no step {name}: {played:?}");
    }
    assert!(reports.path().join("report.md").exists());
    assert!(!lock.dir().exists(), "the lab is still up");
}

mod alone {
    #[test]
    fn the_short_demo_passes() {
        super::play(&["--short"], &["instance-add", "migrate", "automatic-failover", "rejoin", "destroy"]);
    }

    mod long {
        #[test]
        fn the_whole_demo_passes() {
            crate::demo::play(&[], &["partition-master", "replication-cut", "destroy", "no-voting", "fault-tolerance"]);
        }
    }
}
