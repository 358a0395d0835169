//! The master's daemon is killed at a fault point in the middle of a job. The next master resumes the job, which
//! succeeds and leaves nothing half done.

use lab::Part;

use crate::support::*;

/// Fault points that `gnt-instance add` passes on the master.
const ADD_POINTS: [&str; 6] = [
    "master.check_instance.after",
    "master.create_disk.before",
    "master.create_disk.after",
    "master.install_system.after",
    "master.own.after",
    "master.start.after",
];

/// Fault points that `gnt-instance startup` passes on the master.
const STARTUP_POINTS: [&str; 4] =
    ["master.own.before", "master.own.after", "master.start.before", "master.start.after"];

#[test]
fn an_interrupted_add_is_resumed() {
    interrupt_add(&ADD_POINTS[2..3]);
}

#[test]
fn an_interrupted_startup_starts_the_guest_once() {
    interrupt_startup(&STARTUP_POINTS[3..]);
}

/// Runs a command on the witness and kills the master's daemon when it reaches the fault point.
fn interrupt(cluster: &Cluster, line: &str, point: &str) {
    cluster.wait_for_stable_daemons();
    let master = cluster.master("witness");
    println!("--- '{line}', the daemon of {master} dies at {point}");
    let hold = cluster.hold_at(&master, point).unwrap();
    let mut running = cluster.at("witness").command(["sh", "-c", line]).spawn().unwrap();
    assert!(hold.reached(WAIT_TIMEOUT, Some(&mut running)), "the job ended without coming to {point}");
    cluster.at(&master).kill_daemon().unwrap();
    drop(hold);
    let output = running.finish(2 * WAIT_TIMEOUT).unwrap();
    assert!(output.status.success(), "{}{}", output.stdout, output.stderr);
    for node in ["node01", "node02"] {
        cluster.wait_for_master(node);
    }
    cluster.assert_healthy("witness");
}

/// Returns the master, or the other server.
fn node_for(cluster: &Cluster, on_master: bool) -> String {
    let master = cluster.master("witness");
    if on_master { master } else { other_node(&master).to_owned() }
}

fn interrupt_add(points: &[&str]) {
    let cluster = formed(2, true);
    // An unrelated guest, which each new daemon on its node must adopt. It is paused to save CPU time.
    cluster.ok("witness", &format!("{ADD} --no-start -n node01 vm2 && gnt-instance startup --paused vm2"));
    let bystander = || cluster.at("node01").pid_of(&Part::named("vm2")).unwrap().expect("it is there");
    let before = bystander();
    for point in points {
        for on_master in [true, false] {
            interrupt(&cluster, &format!("{ADD} -n {} vm1", node_for(&cluster, on_master)), point);
            assert_eq!(cluster.status_of("witness", "vm1").as_deref(), Some("running"));
            cluster.ok("witness", "gnt-instance remove -f --shutdown-timeout=0 vm1");
            cluster.assert_healthy("witness");
            assert_eq!(bystander(), before);
        }
    }
}

fn interrupt_startup(points: &[&str]) {
    let cluster = formed(2, true);
    for (node, name) in [("node01", "vm1"), ("node02", "vm2")] {
        cluster.ok("witness", &format!("{ADD} --no-start -n {node} {name}"));
    }
    for point in points {
        for on_master in [true, false] {
            let name = if node_for(&cluster, on_master) == "node01" { "vm1" } else { "vm2" };
            interrupt(&cluster, &format!("gnt-instance startup {name}"), point);
            assert_eq!(cluster.status_of("witness", name).as_deref(), Some("running"));
            cluster.ok("witness", &format!("gnt-instance shutdown --timeout=0 {name}"));
            cluster.assert_healthy("witness");
        }
    }
}

mod long {
    use super::*;

    #[test]
    fn an_add_is_resumed_wherever_it_was_interrupted() {
        interrupt_add(&ADD_POINTS);
    }

    #[test]
    fn a_startup_starts_the_guest_once_wherever_it_was_interrupted() {
        interrupt_startup(&STARTUP_POINTS);
    }
}
