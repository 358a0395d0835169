//! Planned moves of a guest, a disk or everything on a node.

use crate::support::*;

#[test]
fn failovers_under_load_leave_no_difference() {
    fail_over(6);
}

/// Fails an instance over between the nodes repeatedly.
fn fail_over(times: usize) {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --no-start --no-nics -n node01:node02 vm1"));
    // To save time, no guest is booted. One node writes to the disk, and the other must read it back.
    let mut primary = "node01";
    for round in 1..=times {
        let output = cluster.ok("node01", "gnt-instance activate-disks vm1");
        let (on, path) = (output.trim().split(':').next().unwrap(), output.trim().rsplit(':').next().unwrap());
        assert_eq!(on, primary, "{output}");
        let before = round - 1;
        let script = format!(
            "set -e
            if [ {before} -gt 0 ]; then
                dd if={path} bs=64k skip=$(({before} % 100 * 4 + 1000)) count=4 status=none | \\
                    cmp - <(yes 'round {before}' | head -c 262144)
            fi
            yes 'round {round}' | head -c 262144 | \\
                dd of={path} bs=64k seek=$(({round} % 100 * 4 + 1000)) conv=notrunc,fsync iflag=fullblock status=none"
        );
        let output = cluster.at(primary).exec(["bash", "-c", &script]).unwrap();
        assert!(output.status.success(), "round {round} on {primary}: {}", output.stderr);
        cluster.ok("node01", "gnt-instance deactivate-disks vm1");
        cluster.ok("node01", "gnt-instance failover -f vm1");
        primary = other_node(primary);
    }
    cluster.wait_for_sync("node01");
    let output = cluster.ok("node01", "cardume disk verify vm1");
    assert!(output.contains("identical"), "{output}");
    cluster.assert_healthy("node01");
}

mod long {
    use lab::probe::Continuity;

    use super::*;

    #[test]
    fn a_hundred_failovers_under_load_leave_no_difference() {
        fail_over(100);
    }

    #[test]
    fn a_node_is_evacuated_and_its_guests_run_elsewhere() {
        let cluster = formed(3, true);
        let names = [("vm1", 10), ("vm2", 11), ("vm3", 12)];
        for (name, host) in names {
            cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip=10.0.0.{host} -n node01:node02 {name}"));
        }
        let client = cluster.client().unwrap();
        let guests = names.map(|(_, host)| Continuity::start(&client, [10, 0, 0, host].into()).unwrap());
        let all_answer = || guests.iter().for_each(|guest| guest.wait(5, WAIT_TIMEOUT).unwrap());
        let primaries = || names.map(|(name, _)| cluster.nodes_running(name).join(" "));
        all_answer();

        // An instance that can't be moved makes the command fail, but the others are still moved.
        cluster.ok("node01", "gnt-instance add -t file -s 64m -o busybox+default -B memory=128 --no-start --no-nics --no-name-check -n node01 vm4");
        cluster.fails("gnt-node failover -f node01", &["vm4"]);
        assert_eq!(primaries(), ["node02", "node02", "node02"]);
        all_answer();
        cluster.ok("node01", "gnt-instance remove -f vm4");

        // Migrate them back.
        cluster.ok("node01", "gnt-node migrate -f node02");
        assert_eq!(primaries(), ["node01", "node01", "node01"]);
        all_answer();

        // Move the secondary replicas.
        cluster.ok("node01", "gnt-instance replace-disks -n node03 vm1");
        cluster.wait_for_sync("node01");
        cluster.ok("node01", "gnt-node evacuate -f -s node02");
        let rows = cluster.table("node01", "instance", "name,snodes");
        assert!(rows.iter().all(|row| row[1] == "node03"), "{rows:?}");
        cluster.wait_for_sync("node01");
        all_answer();
        for (guest, (name, _)) in guests.into_iter().zip(names) {
            let history = guest.finish();
            assert_eq!(history.lost_write(), None);
            cluster.assert_on_disk("node01", name, &history);
            cluster.stop_and_compare("node01", name);
        }

        // Convert the disk template and back, and grow the disk.
        cluster.ok("node01", "gnt-instance modify -t file vm1");
        cluster.ok("node01", "gnt-instance startup vm1");
        cluster.ok("node01", "gnt-instance shutdown vm1");
        cluster.ok("node01", "gnt-instance modify -t drbd -n node02 vm1");
        cluster.ok("node01", "gnt-instance grow-disk vm1 0 64m");
        cluster.ok("node01", "gnt-instance startup vm1");
        cluster.ok("node01", "gnt-instance migrate -f vm1");
        assert_eq!(cluster.nodes_running("vm1"), ["node02"]);
        cluster.stop_and_compare("node01", "vm1");
        cluster.assert_healthy("node01");
    }
}
