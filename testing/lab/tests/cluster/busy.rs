//! A failed guest comes back, and a migration runs, while long jobs run and the queue is full.

use lab::Part;

use crate::support::*;

/// At this rate, a resync of 64 MiB outlasts every test.
const SLOW_RESYNC: &str = "cardume cluster modify -D drbd:c-min-rate=64,c-max-rate=64";
const FAST_RESYNC: &str = "cardume cluster modify -D drbd:c-min-rate=0,c-max-rate=0";

/// Adds a stopped instance whose primary node is node02.
fn add(cluster: &Cluster, name: &str, mib: u32) {
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s {mib}m --no-start -n node02:node01 {name}"));
}

/// Fills the disk of a stopped instance on its primary node, and starts the instance.
fn fill_and_start(cluster: &Cluster, node: &str, name: &str, mib: u32) {
    let device = format!("$(cardume instance activate-disks {name} | cut -d: -f3)");
    cluster.ok(node, &format!("dd if=/dev/urandom of={device} bs=1M count={mib} conv=notrunc,fsync"));
    cluster.ok(node, &format!("cardume instance deactivate-disks {name} && cardume instance startup {name}"));
}

/// Ends the only guest of a node. A fake guest is a file, which a new daemon finds missing.
fn crash(cluster: &Cluster, node: &str) {
    cluster.wait_for_stable_daemons();
    cluster.ok(node, "rm /run/cardume/fake/*.json");
    cluster.at(node).kill_part(&Part::Daemon).unwrap();
}

#[track_caller]
fn wait_for_guest(cluster: &Cluster, node: &str, name: &str) {
    eventually("the guest runs again", || {
        cluster.guests(node) == [name] && cluster.status_of("witness", name).as_deref() == Some("running")
    });
}

/// Returns the status of the last job whose summary begins like this.
fn job_status(cluster: &Cluster, summary: &str) -> String {
    let jobs = cluster.table("witness", "job", "summary,status");
    jobs.into_iter().rfind(|job| job[0].starts_with(summary)).map(|job| job[1].clone()).unwrap_or_default()
}

#[track_caller]
fn wait_for_resync_of(cluster: &Cluster, summary: &str) {
    eventually("the job waits for the resync", || {
        let jobs = cluster.table("witness", "job", "id,summary");
        let job = jobs.iter().find(|job| job[1].starts_with(summary));
        job.is_some_and(|job| cluster.ok("witness", &format!("cardume job info {}", job[0])).contains("to sync disks"))
    });
}

/// Returns a cluster in which vm1 runs on node02, and its snapshot is queued behind a job that takes the only slot.
fn with_a_queued_job() -> (Cluster, String) {
    let cluster = formed(2, true);
    add(&cluster, "vm1", 16);
    cluster.ok("node01", "cardume instance startup vm1 && cardume cluster modify --max-running-jobs=1");
    cluster.wait_for_failover_readiness();
    let delay = cluster.submit("cardume debug delay --no-locks --submit 3600");
    cluster.submit("cardume snapshot create --submit vm1 daily");
    (cluster, delay)
}

#[test]
fn a_daemon_that_keeps_crashing_is_reported_and_its_guest_stays() {
    let cluster = formed(2, true);
    add(&cluster, "vm1", 16);
    cluster.ok("node01", "cardume instance startup vm1");
    let node = cluster.at("node02");
    for _ in 0..5 {
        cluster.wait_for_stable_daemons();
        let old = node.pid_of(&Part::Daemon).unwrap();
        node.kill_part(&Part::Daemon).unwrap();
        eventually("another daemon runs", || node.pid_of(&Part::Daemon).unwrap().is_some_and(|new| Some(new) != old));
    }
    let problem = crate::status::wait_for_problem(&cluster, "node01", "daemon_crashing");
    assert!(problem.text.starts_with("The daemon of node02 has crashed 5 times"), "{problem:?}");
    wait_for_guest(&cluster, "node02", "vm1");
}

#[test]
fn a_queued_job_delays_no_restart() {
    let (cluster, delay) = with_a_queued_job();
    crash(&cluster, "node02");
    wait_for_guest(&cluster, "node02", "vm1");
    assert_eq!(job_status(&cluster, "SNAPSHOT_CREATE"), "queued");
    cluster.ok("node01", &format!("cardume job cancel --kill {delay}"));
    cluster.wait_for_jobs("node01");
    assert_eq!(job_status(&cluster, "SNAPSHOT_CREATE"), "success");
}

#[test]
fn a_queued_job_delays_no_takeover_after_a_quick_reboot() {
    let (cluster, _) = with_a_queued_job();
    cluster.kill("node02").unwrap();
    cluster.start("node02").unwrap();
    wait_for_guest(&cluster, "node01", "vm1");
    assert_eq!(job_status(&cluster, "SNAPSHOT_CREATE"), "queued");
}

#[test]
fn replace_disks_goes_on_beside_a_restart() {
    let cluster = formed(2, true);
    add(&cluster, "vm1", 64);
    fill_and_start(&cluster, "node02", "vm1", 64);
    cluster.ok("node01", SLOW_RESYNC);
    cluster.submit("cardume instance replace-disks -s --submit vm1");
    wait_for_resync_of(&cluster, "INSTANCE_REPLACE_DISKS");
    crash(&cluster, "node02");
    wait_for_guest(&cluster, "node02", "vm1");
    assert_eq!(job_status(&cluster, "INSTANCE_REPLACE_DISKS"), "running");
    cluster.ok("node01", FAST_RESYNC);
    cluster.wait_for_jobs("node01");
    assert_eq!(job_status(&cluster, "INSTANCE_REPLACE_DISKS"), "success");
    cluster.stop_and_compare("node01", "vm1");
}

#[test]
fn the_return_from_maintenance_goes_on_beside_a_restart() {
    let cluster = formed(2, true);
    add(&cluster, "vm1", 64);
    cluster.ok("node01", "cardume instance startup vm1 && cardume node maintenance on --force node02");
    cluster.stop("node02").unwrap();
    cluster.ok("node01", &format!("cardume instance shutdown vm1 && {SLOW_RESYNC}"));
    fill_and_start(&cluster, "node01", "vm1", 64);
    cluster.start("node02").unwrap();
    cluster.ok("node01", "cardume node maintenance off --submit node02");
    wait_for_resync_of(&cluster, "INSTANCE_RETURN");
    // This is the master's node, so the job is also resumed.
    crash(&cluster, "node01");
    wait_for_guest(&cluster, "node01", "vm1");
    assert_eq!(job_status(&cluster, "INSTANCE_RETURN"), "running");
    cluster.ok("witness", FAST_RESYNC);
    wait_for_guest(&cluster, "node02", "vm1");
}

#[test]
fn backups_that_take_all_slots_delay_no_migration_or_snapshot() {
    let cluster = formed(2, true);
    add(&cluster, "vm1", 256);
    fill_and_start(&cluster, "node02", "vm1", 256);
    let target = "--key-file /run/key --generate-key --bandwidth-limit 1 --node node01 nas /run/nas";
    cluster.ok("node01", &format!("cardume backup target add {target} && cardume cluster modify --max-running-jobs=1"));
    let backups = [(); 2].map(|()| cluster.submit("cardume backup run --submit vm1"));
    cluster.submit("cardume instance migrate -f --submit vm1");
    cluster.submit("cardume snapshot create --submit vm1 daily");
    for job in ["INSTANCE_MIGRATE", "SNAPSHOT_CREATE"] {
        eventually("the short job has ended", || job_status(&cluster, job) == "success");
    }
    let jobs = cluster.table("node01", "job", "id,status");
    let statuses = backups.map(|id| jobs.iter().find(|job| job[0] == id).unwrap()[1].clone());
    assert_eq!(statuses, ["running", "queued"]);
}
