//! `gnt-job cancel --kill` stops long-running work, and the migration of a busy guest terminates.

use std::time::Instant;

use lab::Guests;
use lab::probe::Continuity;

use crate::support::*;

/// Submits a command as a job, waits until `has_started` accepts its log, and kills it.
#[track_caller]
fn kill(cluster: &Cluster, command: &str, rest: &str, has_started: impl Fn(&str) -> bool) {
    let output = cluster.ok("node01", &format!("{command} --submit {rest}"));
    let job = output.split_whitespace().last().expect("a job ID");
    eventually(&format!("'{command}' is at work"), || {
        has_started(&cluster.ok("node01", &format!("gnt-job info {job}")))
    });
    let killed = Instant::now();
    cluster.ok("node01", &format!("gnt-job cancel --kill {job}"));
    cluster.fails(&format!("gnt-job wait {job}"), &["was ended by request"]);
    println!("'{command}' ended {:?} after it was killed", killed.elapsed());
}

/// Starts a guest on node02 that continuously rewrites 20 MiB of its memory.
fn busy_guest(cluster: &Cluster, hvparams: &str) -> Continuity {
    cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip=10.0.0.10 -n node02:node01 vm1"));
    let guest = cluster.probe(1);
    cluster.in_console("node02", "vm1", "dd if=/dev/urandom of=/dev/null bs=20M &", "20M &");
    cluster.ok("node01", &format!("gnt-instance modify -H {hvparams} vm1"));
    guest
}

#[track_caller]
fn assert_keeps_running(cluster: &Cluster, guest: Continuity, primary: &str) {
    guest.wait(1, WAIT_TIMEOUT).unwrap();
    assert_eq!(guest.finish().violation(), None);
    assert_eq!(cluster.nodes_running("vm1"), [primary]);
}

#[test]
fn a_killed_job_stops_its_script_its_migration_or_its_wait_for_a_guest() {
    let cluster = formed(2, true);
    let sleeps = || cluster.run("node02", "pgrep -x -f 'sleep 3600'").status.success();
    let script = "printf '#!/bin/sh\\nsleep 3600; true\\n'";

    let [_, os_dir] = Guests::find().unwrap().daemon_options();
    let create = format!("{os_dir}/busybox/create");
    cluster.ok("node02", &format!("{script} >/run/slow && chmod +x /run/slow && mount --bind /run/slow {create}"));
    kill(&cluster, ADD_MIRRORED, "--no-name-check -n node02:node01 vm1", |_| sleeps());
    assert!(!sleeps());
    assert_eq!(cluster.status_of("node01", "vm1"), None);
    cluster.ok("node02", &format!("umount {create}"));

    cluster.ok("node02", "mkdir -p /run/hooks/instance-add-pre.d && cp /run/slow /run/hooks/instance-add-pre.d");
    kill(&cluster, ADD_FAKE, "-t diskless -n node02 web1", |_| sleeps());
    eventually("the hook's child is gone", || !sleeps());
    cluster.ok("node02", "rm -r /run/hooks");

    let guest = busy_guest(&cluster, "migration_bandwidth=1");
    kill(&cluster, "gnt-instance migrate -f", "vm1", |log| log.contains("MiB remaining") && log.contains("MiB/s"));
    assert_keeps_running(&cluster, guest, "node02");

    // A paused guest ignores the power button. Killing the wait for it must not remove its disks.
    cluster.ok("node01", "gnt-instance shutdown --timeout=0 vm1 && gnt-instance startup --paused vm1");
    for (command, rest) in [
        ("gnt-instance shutdown", "--timeout=3600 vm1"),
        ("gnt-instance failover -f", "--shutdown-timeout=3600 vm1"),
        ("gnt-instance remove -f", "--ignore-failures --shutdown-timeout=3600 vm1"),
    ] {
        kill(&cluster, command, rest, |log| log.contains("Status: running"));
        assert_eq!(cluster.table("node01", "instance", "name,pnode,status"), [["vm1", "node02", "running"]]);
    }
    // A paused guest does not release a device either.
    let has_no_nic = |_: &str| cluster.table("node01", "instance", "nic.count") == [["0"]];
    kill(&cluster, "gnt-instance modify", "--net 0:remove vm1", has_no_nic);
    assert_eq!(cluster.status_of("node01", "vm1").as_deref(), Some("running"));

    // QEMU blocks on opening the FIFO before it answers.
    cluster.ok("node01", "gnt-instance shutdown --timeout=0 vm1");
    cluster.ok("node02", "mkfifo -m 666 /run/pipe");
    let hanging = "--no-remember -H 'kvm_extra=-readconfig /run/pipe' vm1";
    kill(&cluster, "gnt-instance startup", hanging, |_| cluster.guests("node02") == ["vm1"]);
    assert_eq!(cluster.guests("node02"), [""; 0]);
    assert_eq!(cluster.status_of("node01", "vm1").as_deref(), Some("ADMIN_down"));
    cluster.ok("node01", "gnt-instance startup --paused vm1");
    cluster.assert_healthy("node01");
}

#[test]
fn a_killed_job_stops_its_fence_agent_unless_that_is_in_a_power_cycle() {
    let cluster = formed(2, false);
    let agent = "printf '#!/bin/sh\\ncat /run/pipe; touch /run/done\\n' >/run/agent && chmod +x /run/agent";
    cluster.ok("node01", &format!("{agent} && mkfifo /run/pipe && cardume ha fence node02 /run/agent"));
    let waits = || cluster.run("node01", "pgrep -x -f 'cat /run/pipe'").status.success();
    let kill = |line: &str, warning: &str| {
        let command = cluster.at("node01").command(line.split(' ')).spawn().unwrap();
        eventually("the agent runs", waits);
        cluster.ok("node01", "gnt-job cancel --kill $(gnt-job list --running --no-headers -o id)");
        let output = command.finish(WAIT_TIMEOUT).unwrap();
        let is_reported = output.stderr.contains("was ended by request") && output.stdout.contains(warning);
        assert!(output.code() == 1 && is_reported, "{}{}", output.stdout, output.stderr);
    };
    kill("gnt-node power off -f --ignore-status node02", "may have been switched already");
    eventually("the agent's child is gone", || !waits());
    cluster.ok("node01", "test ! -e /run/done");

    kill("gnt-node powercycle --yes node02", "is still being power-cycled");
    assert!(waits());
    cluster.ok("node01", "echo >/run/pipe");
    eventually("the cycle has ended", || cluster.run("node01", "test -e /run/done").status.success());
}

#[test]
fn a_killed_export_stops_copying_and_leaves_nothing() {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node02 web1"));
    cluster.ok("node02", "head -c 8M /dev/urandom | dd of=$(find /srv/ganeti/file-storage -type f) conv=notrunc bs=1M");
    let files = |node| cluster.run(node, "find /srv/ganeti/export -type f").stdout;

    // The node is held, so this copy never finishes by itself.
    let hold = cluster.hold_at("node02", "node.copying.begun").unwrap();
    kill(&cluster, "gnt-backup export", "-n node01 web1", |_| hold.reached(WAIT_TIMEOUT, None));
    drop(hold);

    // Now in the transfer to the other node.
    let hold = cluster.hold_at("node01", "node.copying.begun").unwrap();
    kill(&cluster, "gnt-backup export", "-n node01 web1", |_| hold.reached(WAIT_TIMEOUT, None));
    drop(hold);

    assert_eq!([files("node01"), files("node02")], ["", ""]);
    assert_eq!(cluster.status_of("node01", "web1").as_deref(), Some("running"));
    cluster.assert_healthy("node01");
}

mod long {
    use super::*;

    #[test]
    fn a_busy_guest_migrates_only_with_throttling() {
        let cluster = formed(2, true);
        let guest = busy_guest(&cluster, "migration_bandwidth=4,migration_throttle=false,migration_max_downtime=40");
        cluster.fails("gnt-instance migrate -f vm1", &["does not converge", "within 40 ms"]);
        cluster.ok("node01", "gnt-instance modify -H migration_throttle=default,migration_max_downtime=default vm1");
        println!("{}", cluster.ok("node01", "gnt-instance migrate -f vm1"));
        assert_keeps_running(&cluster, guest, "node01");
    }
}
