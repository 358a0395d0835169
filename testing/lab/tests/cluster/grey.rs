//! Grey failures: a part is half broken. The guest must go on or `status` must name the part, and the cluster must heal
//! by itself or by the command that it advises.

use std::time::Duration;

use lab::{DiskFault, DiskFaults, Link, LinkFault, Part};
use model::health::Problem;

use crate::status::{report, wait_for_health};
use crate::support::*;

/// Waits for a problem whose text has all the words.
fn wait_for_words(cluster: &Cluster, words: &[&str]) -> Problem {
    let mut found = None;
    eventually(&words.join(", "), || {
        let problems = report(cluster, "node01").map(|report| report.problems).unwrap_or_default();
        found = problems.into_iter().find(|problem| words.iter().all(|word| problem.text.contains(word)));
        found.is_some()
    });
    found.unwrap()
}

/// Starts vm1 on node01 with a workload that checks what it reads back.
fn start_guest(cluster: &Cluster) {
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip={VM1} -n node01:node02 vm1"));
    cluster.probe(1);
    start_workload(cluster, "node01");
    wait_for_health(cluster, "node01");
}

fn assert_guest_writes(cluster: &Cluster) {
    wait_for_writes(cluster, wait_for_writes(cluster, 0) + 20);
}

#[test]
fn a_slow_node_is_not_listed_as_down() {
    /// Longer than the reports wait for a dead node.
    const STALL_DURATION: Duration = Duration::from_secs(2);
    // With this lease, the guard does not replace the stalled daemon.
    let cluster = form(up(2, true), &["--lease=10000"]);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1"));
    cluster.wait_for_sync("node01");

    cluster.at("node02").stop_part(&Part::Daemon).unwrap();
    let (status, disks) = std::thread::scope(|scope| {
        let status = scope.spawn(|| cluster.status_of("node01", "vm1"));
        let disks = scope.spawn(|| cluster.run("node01", "cardume disk status").stdout);
        std::thread::sleep(STALL_DURATION);
        cluster.at("node02").continue_part(&Part::Daemon).unwrap();
        (status.join().unwrap(), disks.join().unwrap())
    });
    assert_eq!(status.as_deref(), Some("running"), "{disks}");
    assert!(disks.contains("Primary") && !disks.contains("does not answer"), "{disks}");
}

#[test]
fn a_guest_writes_on_when_the_replication_link_drops_large_frames() {
    let cluster = formed(2, true);
    for node in ["node01", "node02"] {
        cluster.ok(node, "ip link set rep mtu 1500 gso_max_segs 1");
    }
    start_guest(&cluster);
    cluster.cut("node02", Link::Replication, LinkFault::Mtu(1499)).unwrap();
    wait_for_words(&cluster, &["vm1 has only one copy", "node02"]);
    assert_guest_writes(&cluster);
    wait_for_words(&cluster, &["secondary network drops large packets"]);
    cluster.wait_for_sync("node01");
    let uses_primary_network = || !cluster.ok("node01", "ss -Htn state established dst 10.0.0.6:5082").is_empty();
    assert!(uses_primary_network());
    cluster.heal("node02").unwrap();
    eventually("replication has returned", || !uses_primary_network());
    wait_for_health(&cluster, "node01");
    cluster.stop_and_compare("node01", "vm1");
}

#[test]
fn a_guest_resumes_when_both_servers_have_space_again() {
    let cluster = formed_with_faulty_disks(2, true);
    cluster.ok("node01", "cardume cluster modify -D drbd:sparse=yes");
    start_guest(&cluster);
    let set_full = |full| {
        for node in ["node01", "node02"] {
            cluster.set_disk(node, DiskFaults { full, only_replicas: true, ..DiskFaults::default() }).unwrap();
        }
    };
    // The loop needs new blocks all the time.
    cluster.in_console("node01", "vm1", "(while sleep 1; do seq 9999 >>/root/a; sync; done &)", "done &");
    set_full(true);
    wait_for_words(&cluster, &["vm1 has no usable copy", "its storage is full"]);
    set_full(false);
    // A guest that had rebooted would not run the workload.
    assert_guest_writes(&cluster);
    wait_for_health(&cluster, "node01");
    cluster.stop_and_compare("node01", "vm1");
}

#[test]
fn a_dead_disk_is_named_and_replaced_as_advised() {
    let cluster = formed_with_faulty_disks(2, true);
    start_guest(&cluster);
    for node in ["node02", "node01"] {
        let dead = DiskFaults { write: Some(DiskFault::Fails), only_replicas: true, ..DiskFaults::default() };
        cluster.set_disk(node, dead).unwrap();
        let problem = wait_for_words(&cluster, &[&format!("its replica on {node} has failed"), "Input/output error"]);
        assert_guest_writes(&cluster);
        cluster.set_disk(node, DiskFaults::default()).unwrap();
        cluster.ok("node01", problem.advice.split('\'').nth(1).unwrap());
        wait_for_health(&cluster, "node01");
    }
    assert_guest_writes(&cluster);
    cluster.stop_and_compare("node01", "vm1");
}

#[test]
fn a_guest_is_reconnected_when_its_bridge_is_created_again() {
    let cluster = formed(1, false);
    // The guest's bridge reaches the client through br0, which keeps the node's address.
    let create = "ip link add br7 up type bridge && ip link set lower up master br7";
    cluster.ok("node01", &format!("ip link add upper up master br0 type veth peer name lower && {create}"));
    cluster.ok("node01", &format!("{ADD} --net 0:ip={VM1},link=br7 -n node01 vm1"));
    cluster.probe(1);
    cluster.ok("node01", "ip link del br7");
    assert_eq!(wait_for_words(&cluster, &["a NIC of vm1", "br7"]).code, "network_failing");
    cluster.ok("node01", create);
    cluster.probe(1);
    wait_for_health(&cluster, "node01");
}

mod long {
    use super::*;
    use crate::status::wait_for_end;

    fn wait_for_history(cluster: &Cluster, words: &str) {
        eventually(words, || cluster.ok("node01", "sleep 1; cardume why vm1").contains(words));
        cluster.probe(1);
    }

    #[test]
    fn a_guest_is_restarted_after_a_panic_by_its_watchdog_and_on_request_by_its_check() {
        let cluster = formed(1, false);
        // With `user_shutdown`, QEMU does not exit at a panic.
        let parameters = "kvm:watchdog=yes,user_shutdown=yes,health_check=tcp:7000";
        cluster.ok("node01", &format!("{ADD} -H {parameters} --net 0:ip={VM1} -n node01 vm1"));
        cluster.probe(1);
        let later = |script: &str| cluster.in_console("node01", "vm1", &format!("( (sleep 3; {script}\n) &)"), "&)");
        later("echo c >/proc/sysrq-trigger");
        wait_for_history(&cluster, "the guest panicked");
        // The guest has no driver. These registers select the fast clock, and start the timer.
        let write = "dd of=/sys/bus/pci/devices/0000:00:01.4/config conv=notrunc";
        later(&format!(r"printf '\7\0' | {write} bs=2 seek=48; printf '\2' | {write} bs=1 seek=104"));
        wait_for_history(&cluster, "watchdog expired");

        cluster.fails("cardume instance modify -H health_check=ping vm1", &["tcp:PORT"]);
        cluster.ok("node01", "cardume instance modify -H health_boot_timeout=20 vm1");
        later("ip link set eth0 down");
        wait_for_words(&cluster, &["vm1 fails its health check", "10.0.0.10:7000"]);
        eventually("it counts as down", || {
            cluster.ok("node01", "cardume instance uptime --json vm1").contains("check_failed")
        });
        assert!(!cluster.ok("node01", "cardume job list").contains("INSTANCE_REBOOT"));
        cluster.ok("node01", "cardume instance modify -H health_restart=1 vm1");
        cluster.probe(1);
        wait_for_end(&cluster, "node01", "check_failing");
    }

    #[test]
    fn a_stopped_instance_is_resynchronised_by_a_job_that_yields_to_others() {
        let cluster = formed(2, true);
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m --no-start -n node01:node02 db"));
        cluster.ok("node01", "cardume cluster modify -D drbd:c-min-rate=64,c-max-rate=64");
        cluster.stop("node02").unwrap();
        let write = "dd if=/dev/urandom of=$(cardume instance activate-disks db | cut -d: -f3) bs=1M count=16 conv=notrunc,fsync";
        cluster.ok("node01", &format!("{write} && cardume instance deactivate-disks db"));
        cluster.start("node02").unwrap();
        wait_for_words(&cluster, &["db is being resynchronised"]);
        // It needs the instance's lock, and inactive disks.
        cluster.ok("node01", "cardume instance rename --no-name-check --no-ip-check db data");
        wait_for_words(&cluster, &["data has only one copy"]);
        cluster.ok("node01", "cardume cluster modify -D drbd:c-min-rate=0,c-max-rate=0");
        wait_for_health(&cluster, "node01");
        cluster.wait_for_jobs("node01");
        assert!(!cluster.ok("node01", "cardume disk status").contains("Primary"));
        cluster.stop_and_compare("node01", "data");
    }

    #[test]
    fn a_stopped_instance_whose_primary_is_outdated_moves_and_is_resynchronised() {
        let cluster = formed_for_failover(2, true);
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m --no-start -n node02:node01 db"));
        // A death outdates only the replicas of disks that are served.
        cluster.ok("node01", "cardume instance activate-disks db");
        cluster.kill("node02").unwrap();
        wait_for_words(&cluster, &["node02 was declared dead"]);
        cluster.start("node02").unwrap();
        eventually("the move is announced", || {
            wait_for_words(&cluster, &["node02 is out of sync"]).advice.contains("first moved to node01")
        });
        eventually_within(4 * WAIT_TIMEOUT, "the instance has moved", || {
            cluster.table("node01", "instance", "pnode,status") == [["node01", "ADMIN_down"]]
        });
        wait_for_health(&cluster, "node01");
        cluster.wait_for_jobs("node01");
        cluster.stop_and_compare("node01", "db");
    }

    #[test]
    fn guests_whose_secondary_replica_has_failed_start_when_their_server_is_back() {
        let cluster = formed_for_failover(2, true);
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 idle"));
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m --no-start -n node02:node01 stopped"));
        cluster.ok("node01", "mv /var/lib/cardume/disks /var/lib/cardume/away");
        cluster.at("node01").kill_disks().unwrap();
        eventually("the failed replica has left the in-sync set", || {
            cluster.run("node01", "cardume why idle").stdout.contains("its replica on node01 fell out of sync")
        });
        cluster.kill("node02").unwrap();
        wait_for_words(&cluster, &["node02 was declared dead"]);
        cluster.start("node02").unwrap();
        eventually("the idle guest runs again", || cluster.guests("node02") == ["idle"]);
        cluster.ok("node01", "cardume instance startup stopped");
        assert_eq!(cluster.guests("node02").len(), 2);
    }

    #[test]
    fn guests_whose_last_member_has_failed_continue_with_the_outdated_replica_as_advised() {
        for is_open in [true, false] {
            let cluster = formed_with_faulty_disks(2, true);
            start_guest(&cluster);
            cluster.kill("node02").unwrap();
            wait_for_words(&cluster, &["node02 was declared dead"]);
            assert_guest_writes(&cluster);
            if is_open {
                let dead = DiskFaults { write: Some(DiskFault::Fails), only_replicas: true, ..DiskFaults::default() };
                cluster.set_disk("node01", dead).unwrap();
            } else {
                cluster.ok("node01", "for meta in /var/lib/cardume/disks/*/*.meta; do mv $meta $meta.away; done");
                cluster.at("node01").kill_disks().unwrap();
            }
            wait_for_words(&cluster, &["its replica on node01 has failed"]);
            cluster.start("node02").unwrap();
            eventually("the outdated replica is open", || {
                cluster.run("node01", "cardume disk status vm1").stdout.contains("Outdated")
                    && cluster.run("node01", "cardume why node02").stdout.contains("is a member in generation")
            });
            let cure = "cardume instance failover --ignore-consistency -n node02 vm1";
            assert!(wait_for_words(&cluster, &["vm1 has no usable copy"]).advice.contains(cure));
            let why = cluster.ok("node01", "cardume why vm1");
            let why = Vec::from_iter(why.split_whitespace()).join(" ");
            assert!(why.contains("the replica on node01 has failed") && why.contains(cure), "{why}");
            cluster.ok("node01", &format!("{cure} -f"));
            assert_eq!(cluster.guests("node02"), ["vm1"]);
            assert!(cluster.guests("node01").is_empty());

            cluster.set_disk("node01", DiskFaults::default()).unwrap();
            cluster.ok("node01", "cardume instance replace-disks -s vm1");
            cluster.stop_and_compare("node01", "vm1");
        }
    }

    #[test]
    fn a_witness_with_any_clock_votes_and_cannot_pose_as_the_cluster() {
        let cluster = formed_with_clocks(2, true);
        let names = |node| {
            cluster.ok(node, "openssl x509 -noout -ext subjectAltName -in $(find /var/lib/cardume -name node.crt)")
        };
        assert!(names("node02").contains("10.0.0.20") && !names("witness").contains("10.0.0.20"));
        cluster.stop("node02").unwrap();
        // A minute after the start of 1970, and after the certificates' expiry.
        for offset in ["$((60 - $(date +%s)))", "700000000"] {
            cluster.ok("witness", &lab::set_clock_command(offset));
            cluster.kill("witness").unwrap();
            cluster.start("witness").unwrap();
            eventually("a change is committed", || cluster.run("node01", "cardume cluster add-tags voted").code() == 0);
            wait_for_words(&cluster, &["The clock of witness"]);
        }
    }

    #[test]
    fn a_master_whose_links_all_drop_large_frames_is_replaced_and_its_guest_writes_on() {
        let cluster = formed(2, true);
        for node in ["node01", "node02", "witness"] {
            cluster.ok(node, "for link in br0 up0 rep; do ip link set $link gso_max_segs 1; done");
        }
        start_guest(&cluster);
        cluster.cut("node01", Link::Both, LinkFault::Mtu(1499)).unwrap();
        cluster.run("node01", "timeout 5 cardume cluster add-tags $(seq -f tag%050g 60)");
        eventually("the problem is recorded", || {
            cluster.ok("node02", "cardume events").contains("drops large packets")
        });
        assert_guest_writes(&cluster);
        cluster.heal("node01").unwrap();
        wait_for_health(&cluster, "node02");
        cluster.stop_and_compare("node02", "vm1");
    }

    #[test]
    fn a_stuck_replica_manager_is_replaced_under_a_writing_guest() {
        let cluster = formed(2, true);
        start_guest(&cluster);
        // The spare thread takes over from a replica's thread that is stopped during a submission.
        for threads in [&["disks"][..], &["replica", "replica-spare"]] {
            let pid = cluster.ok("node01", "pgrep -f '^[^ ]*cardume disk-process'");
            let stop = ["python3", "-c", include_str!("stop_threads.py"), pid.trim()];
            let stop = stop.iter().chain(threads);
            let output = cluster.at("node01").command(stop).timeout(WAIT_TIMEOUT).output().unwrap();
            assert_eq!(output.code(), 0, "{}", output.stderr);
            assert_guest_writes(&cluster);
            wait_for_health(&cluster, "node01");
        }
        cluster.stop_and_compare("node01", "vm1");
    }

    #[test]
    fn certificates_renew_themselves_and_are_replaced_by_the_runbook_once_expired() {
        let cluster = formed_with_clocks(2, true);
        let authority = || cluster.ok("witness", "cat /var/lib/cardume/identity/ca.crt");
        let boot_after = |days: u64| {
            let nodes = ["node01", "node02", "witness"];
            for node in nodes {
                cluster.ok(node, &lab::set_clock_command(days * 86_400));
                cluster.kill(node).unwrap();
            }
            nodes.into_iter().for_each(|node| cluster.start(node).unwrap());
        };
        let first = authority();
        boot_after(3659);
        eventually("the CA is replaced", || !authority().contains(&first));
        wait_for_health(&cluster, "node01");
        cluster.wait_for_jobs("node01");
        eventually("the end is recorded", || {
            cluster.ok("node01", "cardume events").contains("'certificate_expiring' of witness has ended")
        });

        boot_after(8000);
        // Only a master of this boot can have recorded that.
        eventually("the expiry is recorded", || {
            cluster.run("node01", "cardume events").stdout.contains("witness has expired")
        });
        wait_for_end(&cluster, "node01", "no_automatic_failover");
        cluster.ok("node01", "cardume cluster renew-crypto --new-cluster-certificate");
        wait_for_health(&cluster, "node01");
    }

    #[test]
    fn a_missing_file_a_stalled_device_and_a_hung_backup_target_are_named() {
        let cluster = formed(1, false);
        let ok = |line: &str| cluster.ok("node01", &format!("set -e; cd /run; FILES=/srv/ganeti/file-storage; {line}"));
        // The writes of the inner loop device hang while the outer file system is frozen.
        ok("mkdir outer; mkfs.ext4 -q outer.img 90m; mount outer.img outer");
        ok("mkfs.ext4 -q outer/inner.img 60m; mount outer/inner.img $FILES");
        ok(&format!("{ADD_FAKE} -t file -s 16m -n node01 db"));
        let output = ok(
            "fsfreeze -f outer; (touch $FILES/new; sync -f $FILES) & sleep 14; cardume status || :; fsfreeze -u outer",
        );
        assert!(output.contains("The device with disk 0 of db on node01 has completed no request"), "{output}");
        wait_for_health(&cluster, "node01");

        ok("mv $FILES/db $FILES/away");
        wait_for_words(&cluster, &["Disk 0 of db on node01", "is missing"]);
        ok("mv $FILES/away $FILES/db");
        wait_for_health(&cluster, "node01");

        ok(
            "echo 7c1e5a90d3b2486f9e04c7a1b5d8f263 >key; cardume backup target add --key-file /run/key nas /run/outer/nas",
        );
        ok("exec 3<>/dev/fuse; mount -i -c -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung /run/outer/nas
            setsid sleep 600 <&- >&- 2>&- &");
        wait_for_words(&cluster, &["node01 cannot use /run/outer/nas"]);
    }

    #[test]
    fn replicas_that_were_deleted_while_open_are_named_and_saved_as_advised() {
        let cluster = formed(2, true);
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m --no-start -n node01:node02 db"));
        let with_disk = |line: &str| {
            cluster.ok("node01", &format!("d=$(cardume instance activate-disks db | cut -d: -f3); {line} && cardume instance deactivate-disks db"))
        };
        with_disk("echo precious | dd of=$d conv=notrunc,fsync");
        let servers = ["node01", "node02"];
        for node in servers {
            cluster.ok(node, "rm /var/lib/cardume/disks/*/*.data");
        }
        for node in servers {
            let problem = wait_for_words(&cluster, &[&format!("Disk 0 of db on {node}"), ".data is missing"]);
            assert!(cluster.run("node01", "cardume cluster verify").stdout.contains(".data is missing"));
            eventually("no view counts the replica", || {
                let disks = cluster.ok("node01", "cardume disk status db");
                disks.contains(".data is missing") && disks.contains("lack a copy")
            });
            assert!(!cluster.run("node01", "cardume status").stdout.contains("2 of 2"));
            cluster.ok("node01", problem.advice.split('\'').nth(1).unwrap());
        }
        servers.iter().for_each(|node| cluster.at(node).kill_disks().unwrap());
        wait_for_health(&cluster, "node01");
        assert!(with_disk("head -n 1 $d").starts_with("precious"));
    }

    #[test]
    fn two_servers_that_reach_only_the_master_are_named() {
        let cluster = formed(3, false);
        let routes = |verb| {
            cluster.ok("node03", &format!("ip route {verb} blackhole 10.0.0.6 && ip route {verb} blackhole 10.1.0.6"))
        };
        routes("add");
        wait_for_words(&cluster, &["carries nothing between node02 and node03"]);
        routes("del");
        wait_for_health(&cluster, "node01");
    }

    #[test]
    fn a_crash_dump_and_a_replaced_qemu_are_reported() {
        let cluster = formed(1, false);
        cluster.ok("node01", "q=/usr/bin/qemu-system-x86_64; cp $q /run/qemu && mount --bind /run/qemu $q");
        cluster.ok("node01", &format!("{ADD} --net 0:ip={VM1} -n node01 vm1"));
        cluster.probe(1);
        let is_outdated = || cluster.ok("node01", "cardume cluster verify").contains("vm1 runs a QEMU that has since");
        assert!(!is_outdated());
        cluster.ok("node01", "rm /run/qemu");
        assert!(is_outdated());
        // What the driver pvpanic writes if a crash kernel is loaded.
        let qmp = r#"{"execute":"qmp_capabilities"}{"execute":"human-monitor-command","arguments":{"command-line":"o /b 0x505 2"}}"#;
        cluster.ok("node01", &format!("(echo '{qmp}'; sleep 3) | socat - UNIX:$(echo /run/cardume/kvm/*/qmp2.sock)"));
        wait_for_words(&cluster, &["vm1 has panicked, and has begun a crash dump"]);
    }

    #[test]
    fn a_takeover_leaves_out_a_cd_on_a_hung_mount() {
        let cluster = formed_for_failover(2, true);
        for node in ["node01", "node02"] {
            cluster.ok(node, "mkdir /run/share && truncate -s 1m /run/share/cd.iso");
        }
        let cd = "kvm:cdrom_image_path=/run/share/cd.iso";
        cluster.ok("node01", &format!("{ADD_MIRRORED} -H {cd} --net 0:ip={VM1} -n node02:node01 vm1"));
        wait_for_health(&cluster, "node01");
        let mount = "mount -i -c -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung /run/share";
        cluster.ok("node01", &format!("exec 3<>/dev/fuse; {mount} && {{ setsid sleep 600 <&- >&- 2>&- & }}"));
        cluster.kill("node02").unwrap();
        cluster.probe(1);
    }

    #[test]
    fn maintenance_names_the_guests_that_it_would_stop_and_asks() {
        let cluster = formed(2, true);
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 mirrored"));
        cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node02 local"));
        for (answer, is_stopped) in [(b"n\n", false), (b"y\n", true)] {
            let mut terminal =
                cluster.at("node01").command(["cardume", "node", "maintenance", "on", "node02"]).pty().unwrap();
            let question = terminal.read_until("y/[n]", WAIT_TIMEOUT).unwrap();
            assert!(question.contains("local will be shut down") && !question.contains("mirrored will"), "{question}");
            terminal.write(answer).unwrap();
            assert_eq!(terminal.finish(WAIT_TIMEOUT).unwrap().0.success(), is_stopped);
            assert_eq!(cluster.status_of("node01", "local").unwrap() != "running", is_stopped);
        }
    }
}
