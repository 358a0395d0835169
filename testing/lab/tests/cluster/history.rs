//! The timelines and graphs of instances, through the command line and the remote API.

use protocol::load::Graphs;
use protocol::timeline::TimelineReport;

use crate::backups::{SHARED, add_target};
use crate::support::*;

const ADD_USER: &str = "echo a-password | cardume user add alice --role admin";

/// Calls the remote API on node02 as alice. `path` can be followed by options of curl.
fn api(cluster: &Cluster, path: &str) -> String {
    cluster.run("node02", &format!("curl -sk --noproxy '*' -u alice:a-password https://127.0.0.1:5080/2/{path}")).stdout
}

/// Returns each event as `USER: TEXT`, except those of replicas, which depend on timing.
fn history(cluster: &Cluster, name: &str) -> Vec<String> {
    let output = cluster.run("node02", &format!("cardume instance history --json {name}")).stdout;
    let events = serde_json::from_str::<TimelineReport>(&output).into_iter().flat_map(|report| report.events);
    let lines = events.map(|event| format!("{}: {}", event.user.as_deref().unwrap_or("-"), event.text));
    lines.filter(|line| !line.contains("The copy of disk")).collect()
}

#[track_caller]
fn wait_for_event(cluster: &Cluster, name: &str, line: &str) {
    eventually(&format!("the last event is '{line}'"), || {
        history(cluster, name).last().is_some_and(|last| last == line)
    });
}

#[test]
fn an_instances_history_has_its_own_events_and_their_authors() {
    let cluster = formed(2, false);
    let ok = |line: &str| cluster.ok("node01", line);
    ok(ADD_USER);
    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 --no-start vm1"));
    let resize = cluster.submit("cardume instance modify --submit -B vcpus=2,memory=256 vm1");
    ok(&format!("cardume job watch {resize} && cardume job archive {resize}"));
    ok(&format!("cardume job watch {}", api(&cluster, "instances/vm1/startup -X PUT")));
    wait_for_event(&cluster, "vm1", "rapi:alice: Started on node01");
    ok("cardume instance startup vm1 && cardume snapshot create vm1 before");
    cluster.wait_for_sync("node01");
    ok("cardume instance migrate -f vm1 && cardume instance shutdown vm1");
    ok("cardume instance rename --no-name-check --no-ip-check vm1 web");
    ok(&format!("{ADD_FAKE} -t diskless -n node02 --no-start vm1"));
    let expected = [
        "root: Created on node01",
        "root: Memory set to 256 MiB",
        "root: vCPUs set to 2",
        "rapi:alice: Started on node01",
        "root: Snapshot 'before' taken",
        "root: Migrated from node01 to node02 while running",
        "root: Stopped",
        "root: Renamed from vm1 to web",
    ];
    assert_eq!(history(&cluster, "web"), expected);
    assert_eq!(history(&cluster, "vm1"), ["root: Created on node02"]);
    assert!(ok("cardume instance history web").contains("  Snapshot 'before' taken\n"));
    assert!(api(&cluster, "instances/web/history").contains("snapshot_taken"));
    for (path, code) in [("instances/x/history", 404), ("nodes/x/graphs", 404), ("instances/web/graphs?period=x", 400)]
    {
        assert!(api(&cluster, path).contains(&format!("\"code\":{code}")), "{path}");
    }
}

mod long {
    use super::*;

    #[track_caller]
    fn wait_for_graphs(cluster: &Cluster, path: &str, holds: impl Fn(&Graphs) -> bool) -> Graphs {
        let mut found = None;
        eventually(&format!("{path} is as expected"), || {
            found = serde_json::from_str::<Graphs>(&api(cluster, path)).ok().filter(|graphs| graphs.failing.is_empty());
            found.as_ref().is_some_and(&holds)
        });
        found.unwrap()
    }

    #[test]
    fn a_start_follows_the_origin_of_its_disks() {
        let cluster = formed(2, false);
        let ok = |line: &str| cluster.ok("node01", line);
        add_target(&cluster, &format!("{SHARED}/repository"));
        ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1 && cardume backup run vm1"));
        for (command, name, origin) in [
            ("backup restore -f vm1", "vm1", "root: Restored from a backup"),
            ("instance clone --start vm1 vm2", "vm2", "root: Cloned from vm1"),
        ] {
            ok(&format!("cardume {command}"));
            wait_for_event(&cluster, name, "root: Started on node01");
            assert_eq!(history(&cluster, name).iter().nth_back(1).unwrap(), origin);
        }

        ok(
            "echo a-password | cardume user add alice --role none && cardume user grant --role read --instance vm2 alice",
        );
        eventually("alice sees the clone", || api(&cluster, "instances/vm2/history").contains("Created on"));
        assert!(!api(&cluster, "instances/vm2/history").contains("vm1"));
    }

    #[test]
    fn graphs_and_history_outlast_a_rename_a_restore_and_the_failure_of_the_master() {
        let cluster = formed_for_failover(2, true);
        let ok = |line: &str| cluster.ok("node02", line);
        ok(ADD_USER);
        add_target(&cluster, &format!("{SHARED}/repository"));
        ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));
        let first = wait_for_graphs(&cluster, "instances/vm1/graphs", |graphs| !graphs.samples.is_empty()).samples[0];
        let reply: serde_json::Value = serde_json::from_str(&api(&cluster, "instances/vm1/graphs")).unwrap();
        assert_eq!(reply["samples"][0]["memory"], f64::from(first.memory));
        assert!(api(&cluster, "instances/vm1/load").contains("cpu_percent"));
        ok("cardume backup run vm1 && cardume instance shutdown vm1 && cardume backup restore -f vm1");
        ok("cardume instance shutdown vm1 && cardume instance rename --no-name-check --no-ip-check vm1 web");
        ok(&format!("cardume instance startup web && {ADD_FAKE} -t diskless -n node01 --no-start vm1"));
        assert_eq!(
            wait_for_graphs(&cluster, "instances/vm1/graphs", |graphs| graphs.unreachable.is_empty()).samples,
            []
        );

        cluster.wait_for_arming("witness").unwrap();
        cluster.wait_for_sync("witness");
        cluster.kill("node01").unwrap();
        wait_for_event(&cluster, "web", "-: Started on node02");
        let events = history(&cluster, "web");
        for line in
            ["root: Backed up", "root: Restored from a backup", "-: Taken over by node02 after a failure on node01"]
        {
            assert!(events.iter().any(|event| event == line), "no '{line}' in {events:#?}");
        }
        let part = wait_for_graphs(&cluster, "instances/web/graphs", |graphs| !graphs.samples.is_empty());
        assert!(part.unreachable == ["node01"] && !part.samples.contains(&first), "{part:?}");

        cluster.start("node01").unwrap();
        cluster.at("node02").kill_daemon().unwrap();
        let whole = wait_for_graphs(&cluster, "instances/web/graphs", |graphs| graphs.unreachable.is_empty());
        assert!(whole.samples.contains(&first) && whole.samples.contains(&part.samples[0]), "{whole:?}");
        assert!(whole.samples.windows(2).any(|pair| pair[1].at > pair[0].at.plus_seconds(whole.step_s)), "no gap");
        for period in ["day", "week", "year"] {
            let path = format!("nodes/node01/graphs?period={period}");
            let oldest = wait_for_graphs(&cluster, &path, |graphs| graphs.unreachable.is_empty()).samples[0];
            assert!(oldest.at <= first.at && oldest.memory > 0.0, "{oldest:?}");
        }
    }
}
