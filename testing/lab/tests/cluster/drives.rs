//! Faults of physical drives and md arrays. A namespace node has neither, so it gets recorded output of smartctl, and a
//! directory in place of `/sys/block`.

use model::health::Severity;

use crate::status::{wait_for_end, wait_for_problem};
use crate::support::*;

const FAILING: &str = include_str!("../../../../crates/node/agent/src/drives/samples/nvme-failing.json");
const SCAN: &str = include_str!("../../../../crates/node/agent/src/drives/samples/scan.json");

/// Runs before the guard. Three drives fail, of which two are ignored, and a fourth can't be checked.
pub fn prelude() -> String {
    format!(
        r#"mount -t tmpfs none /sys/block; mkdir -p /run/drives
        echo '{SCAN}' >/run/drives/scan; echo '{FAILING}' >/run/drives/failing
        echo '#!/bin/sh
            echo "$*" >>/run/drives/calls
            case "$*" in
            *--scan) cat /run/drives/scan ;;
            *cciss,1*) sed s/NV0002/HIDDEN/ /run/drives/failing; exit 8 ;;
            */dev/nvme0) sed s/NV0002/ACCEPTED/ /run/drives/failing; exit 8 ;;
            */dev/nvme1 | */dev/sda) cat /run/drives/failing; exit 8 ;;
            *) exit 1 ;;
            esac' >/run/drives/smartctl
        chmod +x /run/drives/smartctl
        export PATH=/run/drives:$PATH CARDUME_IGNORE_DRIVES='ACCEPTED, /dev/sda'; exec "$@""#
    )
}

#[test]
fn a_failing_drive_and_a_degraded_array_are_named() {
    let wrapper = ["sh", "-ec", &prelude(), "sh"].map(str::to_owned);
    let cluster = form(up_configured(1, false, |config| drop(config.daemon.splice(0..0, wrapper))), &[]);
    let problem = wait_for_problem(&cluster, "node01", "drive_failing");
    assert_eq!(
        problem.text,
        "The drive /dev/nvme1 of node01 (QEMU NVMe Ctrl, serial number NV0002) fails its SMART health check, and is \
         short of spare blocks, and reports degraded reliability."
    );
    assert!(wait_for_problem(&cluster, "node01", "probe_failing").text.contains("/dev/sdb"));
    let listed = cluster.ok("node01", "cardume node list -o drives");
    assert!(listed.contains("NV0002") && listed.contains("ACCEPTED"), "{listed}");

    let set = |drives: &str| format!("cardume node modify --node-parameters extra_drives={drives} node01");
    cluster.fails(&set("cciss:1@/dev/null"), &["extra_drives", "cciss:0@/dev/sda"]);
    cluster.ok("node01", &set("cciss:1@/dev/sdc"));
    wait_for_problem(&cluster, "node01", "drive_fault");
    let status = cluster.run("node01", "cardume status --json").stdout;
    assert!(status.contains("node01:HIDDEN") && status.contains("smartctl -x /dev/sdc -d cciss,1"), "{status}");
    // Neither the fault nor the new drive has the others detected again, which would spin them up.
    let calls = cluster.ok("node01", "grep /dev/nvme1 /run/drives/calls");
    assert!(calls.matches("-d auto").count() == 1 && calls.contains("-n standby -d nvme"), "{calls}");

    cluster.ok(
        "node01",
        "mkdir -p /sys/block/new/md && cd /sys/block/new/md && mkdir dev-sda1 dev-sdb1 && echo 1 >degraded \
         && echo in_sync >dev-sda1/state && echo 0 >dev-sda1/slot && echo faulty >dev-sdb1/state \
         && echo none >dev-sdb1/slot && mv /sys/block/new /sys/block/md0",
    );
    let problem = wait_for_problem(&cluster, "node01", "raid_degraded");
    let text = "The array /dev/md0 of node01 lacks 1 member(s) (faulty: /dev/sdb1; in sync: /dev/sda1).";
    assert_eq!((problem.severity, problem.text.as_str()), (Severity::Critical, text));
    cluster.ok("node01", "cd /sys/block/md0/md && echo in_sync >dev-sdb1/state && echo 0 >degraded");
    wait_for_end(&cluster, "node01", "raid_degraded");
}
