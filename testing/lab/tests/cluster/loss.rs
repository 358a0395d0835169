//! Node failures, with and without a remaining quorum.

use crate::support::*;

#[test]
fn a_new_master_resumes_the_jobs_of_a_dead_one() {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node01 vm1"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node02 vm2"));
    // One job is running when the master dies, and the other is waiting for its lock.
    for _ in 0..2 {
        cluster.ok("node01", "gnt-debug delay --submit -n node02 3");
    }
    let jobs = cluster.table("node01", "job", "id,status");
    let unfinished: Vec<_> = jobs.iter().filter(|job| job[1] != "success").map(|job| job[0].clone()).collect();
    assert_eq!(unfinished.len(), 2, "{jobs:?}");

    cluster.kill("node01").unwrap();
    eventually("node02 is the master", || {
        cluster.run("witness", "gnt-cluster master-ping").status.success() && cluster.master("witness") == "node02"
    });
    for job in unfinished {
        cluster.ok("node02", &format!("gnt-job wait {job}"));
    }
    assert_eq!(cluster.status_of("node02", "vm1").as_deref(), Some("ERROR_nodedown"));
    assert_eq!(cluster.status_of("node02", "vm2").as_deref(), Some("running"));
    cluster.ok("node02", &format!("{ADD_FAKE} -t file -s 16m -n node02 vm3"));
    assert_eq!(cluster.status_of("witness", "vm3").as_deref(), Some("running"));
    assert!(!cluster.run("node02", "gnt-cluster verify").status.success(), "verify does not notice a dead node");

    // The old master rejoins as a follower and starts the guest whose only disk it has.
    cluster.start("node01").unwrap();
    cluster.wait_for_master("node01");
    assert_eq!(cluster.master("node01"), "node02");
    eventually("the guest of the dead node runs again", || {
        cluster.status_of("node01", "vm1").as_deref() == Some("running")
    });
    cluster.assert_healthy("node01");
}

#[test]
fn without_a_majority_everything_is_refused_and_nothing_changes() {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m --no-start -n node01 vm1"));
    let before = cluster.configuration("node01");
    cluster.kill("node02").unwrap();
    cluster.kill("witness").unwrap();
    eventually("node01 knows that it is alone", || !cluster.run("node01", "gnt-cluster master-ping").status.success());
    eventually("node01 has stepped down", || cluster.run("node01", "gnt-cluster master-failover").code() == 11);

    let no_master = ["No master", "no majority of the voting nodes (node01, node02, witness)", "Nothing was changed"];
    let lines = [
        "gnt-instance list",
        "gnt-cluster info",
        "gnt-cluster verify",
        "gnt-instance startup vm1",
        "gnt-instance remove -f vm1",
        "gnt-node modify -O yes node02",
        "gnt-cluster master-failover",
        "gnt-debug delay 0",
    ];
    // Run them in parallel, because each waits for an election.
    std::thread::scope(|scope| {
        for line in lines {
            let cluster = &cluster;
            scope.spawn(move || cluster.refused("node01", line, 11, &no_master));
        }
    });
    assert_eq!(cluster.ok("node01", "gnt-cluster getmaster").trim(), "node01");

    cluster.start("node02").unwrap();
    cluster.wait_for_master("node02");
    cluster.wait_for_master("node01");
    // Each election changes the term; everything else must be unchanged.
    let stable_lines = |text: String| -> Vec<String> {
        let volatile = ["term of office", "address owner", "Master node"];
        text.lines()
            .filter(|line| !volatile.iter().any(|key| line.trim().starts_with(key)))
            .map(str::to_owned)
            .collect()
    };
    let nodes_with_roles = |lines: Vec<String>| -> Vec<String> {
        // Either candidate may win the election.
        lines.into_iter().map(|line| line.replace(" M ", " C ")).collect()
    };
    let after = nodes_with_roles(stable_lines(cluster.configuration("node02")));
    assert_eq!(after, nodes_with_roles(stable_lines(before)));
    assert_eq!(cluster.status_of("node02", "vm1").as_deref(), Some("ADMIN_down"));
    cluster.ok("node02", "gnt-instance startup vm1");
}
