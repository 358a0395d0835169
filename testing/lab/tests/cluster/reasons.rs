//! The options `--dry-run` and `--reason` of every job, and how the queue uses reasons.

use crate::support::*;

#[test]
fn dry_runs_change_nothing_and_reasons_throttle_or_reject_jobs() {
    let cluster = formed(2, false);
    let ok = |line: &str| cluster.ok("node01", line);
    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));
    let before = cluster.configuration("node01");
    for line in [
        &format!("{ADD_FAKE} -t file -s 16m -n node02 vm2"),
        "gnt-instance shutdown vm1",
        "gnt-instance modify -B memory=256 vm1",
        "gnt-instance remove -f vm1",
        "gnt-node migrate -f node01",
        "gnt-node failover -f node01",
        "gnt-cluster modify -B vcpus=2",
    ] {
        let output = ok(&format!("{line} --dry-run"));
        assert!(output.ends_with("nothing was changed\n"), "{line}: {output}");
    }
    cluster.fails("gnt-node remove --dry-run node02", &["vm1"]);
    cluster.fails(&format!("gnt-instance shutdown --reason={} vm1", "x".repeat(2000)), &["'reason-length'"]);
    assert_eq!(cluster.configuration("node01"), before);

    let submit = |reason: &str| cluster.submit(&format!("gnt-debug delay --submit --no-locks --reason={reason} 3600"));
    let status = |job: &str| ok(&format!("gnt-job list --no-headers -o status {job}")).trim().to_owned();
    let [first, second, other] = ["rate-limit:1:night", "rate-limit:1:night", "rate-limit:1:day"].map(submit);
    eventually("a later job has passed it", || status(&first) == "running" && status(&other) == "running");
    assert_eq!(status(&second), "queued");
    ok(&format!("gnt-job cancel -f --kill {first}"));
    eventually("it is the second one's turn", || status(&second) == "running");

    // The node's job passes the filter, but the child job that it submits inherits its reason.
    let rule = r#"[["reason", ["=", "reason", "a whim"]], ["opcode", ["=", "OP_ID", "OP_INSTANCE_MIGRATE"]]]"#;
    ok(&format!("gnt-filter add --action=REJECT --reason=exams --predicates='{rule}'"));
    assert!(ok("gnt-filter list").contains("exams"));
    cluster.fails("gnt-node migrate -f --reason='a whim' node01", &["Rejected by job filter"]);
    ok("gnt-node migrate -f --reason=smoke node01");
}
