//! Planned outages: node shutdown, maintenance and cluster shutdown.

use crate::support::*;

/// Adds `db` (mirrored, higher priority) and `files` (not mirrored), both running on node01.
fn add_guests(cluster: &Cluster) {
    // Emulated nodes lack the OS definition noop.
    let add = "gnt-instance add -H fake -o none --no-install --no-name-check --no-ip-check --no-nics -s 16m";
    cluster.ok("node01", &format!("{add} -t drbd -B ha_priority=9 -n node01:node02 db && gnt-instance startup db"));
    cluster.ok("node01", &format!("{add} -t file -n node01 files && gnt-instance startup files"));
}

#[track_caller]
fn wait_until_running(cluster: &Cluster, db: &str, files: &str) {
    let wanted = format!("db:{db}:running\nfiles:{files}:running\n");
    let list = "gnt-instance list --no-headers --separator=: -o name,pnode,status";
    eventually(&wanted, || cluster.run("witness", list).stdout == wanted);
}

/// Counts the occurrences of a text in `cardume why`.
fn count_in_why(cluster: &Cluster, name: &str, words: &str) -> usize {
    cluster.ok("witness", &format!("cardume why {name}")).matches(words).count()
}

/// Returns whether the text reports a node's death. Lines about arming and exemption use the same word.
fn reports_a_death(text: &str) -> bool {
    text.lines().any(|line| line.contains("dead") && !line.contains("armed") && !line.contains("exempt"))
}

/// Shuts down and restarts node01, the master, with the guests of [`add_guests`].
fn reboot_node01(cluster: &Cluster) {
    cluster.stop("node01").unwrap();
    assert_eq!(cluster.master("witness"), "node02");
    assert_eq!(cluster.guests("node02"), ["db"]);
    assert_eq!(count_in_why(cluster, "db", "was live-migrated from node01 to node02"), 1);
    assert_eq!(count_in_why(cluster, "files", "was shut down as planned"), 1);
    assert_eq!(count_in_why(cluster, "node01", "node01 left as planned"), 1);
    for line in ["cardume why node01", "cardume why db", "cardume ha status", "gnt-cluster verify"] {
        let output = cluster.run("witness", &format!("gnt-cluster queue undrain; {line}")).stdout;
        assert!(!reports_a_death(&output) && output.contains("node01"), "{line}: {output}");
    }
    cluster.start("node01").unwrap();
    wait_until_running(cluster, "node02", "node01");
}

#[test]
fn a_node_that_shuts_down_or_goes_into_maintenance_is_evacuated_first() {
    let cluster = &formed(2, true);
    add_guests(cluster);
    cluster.ok("node01", "gnt-cluster queue drain");
    reboot_node01(cluster);

    // Do not wait for the resync, because the command must do so itself.
    let output = cluster.ok("witness", "cardume node maintenance on node02");
    assert!(output.contains("it may be switched off"), "{output}");
    assert_eq!(cluster.master("witness"), "node01");
    assert_eq!(cluster.guests("node01"), ["db", "files"]);
    assert_eq!(cluster.table("witness", "node", "maintenance"), [["N"], ["Y"], ["N"]]);
    cluster.fails("cardume node maintenance on witness", &["no majority", "node02", "--ignore-quorum"]);
    cluster.fails("gnt-instance migrate -f db", &["is in maintenance"]);
    cluster.fails("cardume node maintenance off node01", &["is not in maintenance"]);
    cluster.stop("node02").unwrap();
    cluster.start("node02").unwrap();
    cluster.ok("witness", "cardume node maintenance off node02");
    assert_eq!(cluster.guests("node02"), ["db"]);
    assert_eq!([count_in_why(cluster, "db", "live-migrated"), count_in_why(cluster, "db", "was shut down")], [3, 0]);
    assert_eq!(count_in_why(cluster, "files", "stopped unexpectedly"), 0);
    cluster.assert_healthy("node01");
}

#[test]
fn guests_are_not_moved_when_all_servers_shut_down_and_return_to_their_own_nodes() {
    let cluster = &formed(2, true);
    add_guests(cluster);
    cluster.ok("node01", "gnt-instance migrate -f db");
    let power_on = || {
        // node01 could run db long before node02 is back.
        cluster.start("node01").unwrap();
        eventually("files runs", || cluster.status_of("witness", "files").as_deref() == Some("running"));
        cluster.start("node02").unwrap();
        wait_until_running(cluster, "node02", "node01");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.stop("node01").unwrap());
        cluster.stop("node02").unwrap();
    });
    power_on();
    assert_eq!(
        [count_in_why(cluster, "node01", "left as planned"), count_in_why(cluster, "node02", "left as planned")],
        [1, 1]
    );

    cluster.ok("node01", "gnt-debug delay --submit -n node01 600");
    let output = cluster.ok("witness", "cardume cluster shutdown --force");
    assert!(output.find("ha_priority 5").unwrap() < output.find("ha_priority 9").unwrap(), "{output}");
    assert!(cluster.guests("node01").is_empty() && cluster.guests("node02").is_empty());
    cluster.ok("node01", "gnt-job cancel --kill --yes-do-it $(gnt-job list --running --no-headers -o id)");
    cluster.fails("gnt-instance startup db", &["gnt-cluster shutdown --cancel"]);
    cluster.ok("witness", "cardume cluster shutdown --cancel");
    wait_until_running(cluster, "node02", "node01");

    cluster.ok("witness", "cardume cluster shutdown --force");
    ["node02", "node01"].into_iter().for_each(|node| cluster.stop(node).unwrap());
    power_on();
    assert_eq!(
        [count_in_why(cluster, "db", "was shut down as planned"), count_in_why(cluster, "db", "live-migrated from")],
        [3, 1]
    );
    assert!(!reports_a_death(&cluster.ok("witness", "cardume why db")));
}

mod long {
    use super::*;
    use crate::monitor::GuestMonitor;

    /// Runs `prepare-shutdown` directly, because stopping a lab node would kill whatever it left running.
    #[test]
    fn without_a_majority_or_a_daemon_paused_guests_are_killed_and_others_shut_down() {
        let cluster = &formed_for_failover(2, true);
        let monitor = GuestMonitor::create_guest(cluster, "node02");
        for (node, name, address) in [("node02", "vm2", "10.0.0.11"), ("node01", "vm3", "10.0.0.12")] {
            cluster.ok("node01", &format!("{ADD} -n {node} --net 0:ip={address} {name}"));
            cluster.in_console("node01", name, "echo up-$((40+2))", "up-42");
        }
        let powered_down = |node: &str, name: &str| {
            cluster.run(node, &format!("grep -rl 'Power down' /var/log/cardume/instances | grep {name}")).code() == 0
        };
        cluster.cut("node02", lab::Link::Both, lab::LinkFault::Both).unwrap();
        eventually("vm1 runs on node01, and is paused on node02", || cluster.nodes_running("vm1").len() == 2);
        monitor.wait_for_responses();
        cluster.ok("node02", "cardume prepare-shutdown");
        assert_eq!(cluster.guests("node02"), [""; 0]);
        assert_eq!([powered_down("node02", "vm1"), powered_down("node02", "vm2")], [false, true]);

        // Once node01 is exempt, its guard no longer protects vm1.
        cluster.wait_for_exempt("node01", &["node01"]);
        // Simulate a stopped service. If the guard were killed, the lab would restart it and the daemon.
        cluster.at("node01").stop_part(&lab::Part::named("guard")).unwrap();
        cluster.at("node01").kill_daemon().unwrap();
        // The limit is far below the shutdown timeout that vm1 would get.
        cluster.ok("node01", "timeout 120 cardume prepare-shutdown --shutdown-timeout=300");
        assert_eq!(cluster.guests("node01"), [""; 0]);
        assert_eq!([powered_down("node01", "vm1"), powered_down("node01", "vm3")], [false, true]);
    }
}

mod machines {
    use super::*;

    #[test]
    fn systemd_evacuates_a_node_at_poweroff_and_at_no_other_time() {
        let cluster = &emulated(false);
        add_guests(cluster);
        // node01 has systemd. Without the package's unit, the lab would run the command itself.
        cluster.ok("node01", "systemctl is-active cardume-guests.service");
        cluster.ok("node01", "systemctl restart cardume-guests.service");
        cluster.ok("node01", "dpkg --install /lab/cardume.deb");
        cluster.ok("node01", "systemctl is-active cardume-guests.service");
        wait_until_running(cluster, "node01", "node01");
        assert!(!cluster.ok("witness", "gnt-job list").contains("EVACUATE"));
        assert_eq!(count_in_why(cluster, "node01", "left as planned"), 0);
        // Only here does a daemon log to the journal.
        let log = "cardume report -o /run/r.tgz && tar -xzOf /run/r.tgz --wildcards '*/node01/daemon.log'";
        assert!(cluster.ok("node01", log).contains("started the disk process"));

        // The daemon's restart may have moved the master role.
        if cluster.master("node01") != "node01" {
            cluster.ok("node01", "gnt-cluster master-failover");
        }
        reboot_node01(cluster);
    }
}
