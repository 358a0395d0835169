//! Pausing, resuming and killing single processes of a node, as observed by the run monitor.

use std::time::{Duration, Instant};

use lab::probe::RunWatch;
use lab::{Node, Part, Running};

use crate::support::*;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a process that the lab takes for a guest. It must not fork: a child would briefly share its command line.
fn guest(node: &Node, name: &str) -> Running {
    node.command(["tail", "-f", "/dev/null", &format!("guest={name},debug-threads=on")]).spawn().unwrap()
}

#[test]
fn a_guest_is_stopped_continued_and_killed_by_its_name() {
    let lab = up(config());
    let nodes = ["node01", "node02"].map(|name| lab.node(name).unwrap());
    let part = Part::named("vm1");
    assert_eq!(nodes[0].pid_of(&part).unwrap(), None);
    let error = nodes[0].kill_guest("vm1").unwrap_err().to_string();
    assert!(error.contains("guest vm1 of node01"), "{error}");

    let _first = guest(&nodes[0], "vm1");
    let watch = RunWatch::start(&lab).unwrap();
    let start = Instant::now();
    let runs = |node: &str, running: bool, since: Instant| {
        watch.wait("a change of vm1", WAIT_TIMEOUT, |seen| seen.first("vm1", node, running, since)).unwrap()
    };
    runs("node01", true, start - WAIT_TIMEOUT);
    nodes[0].stop_part(&part).unwrap();
    let stopped = runs("node01", false, start);
    // A paused guest may run on another node.
    let _second = guest(&nodes[1], "vm1");
    let second = runs("node02", true, stopped);
    assert_eq!(watch.snapshot().double_runs, Vec::<String>::new());
    nodes[0].continue_part(&part).unwrap();
    runs("node01", true, second);
    watch
        .wait("that vm1 runs twice", WAIT_TIMEOUT, |seen| {
            seen.double_runs.iter().find(|message| message.contains("vm1 runs twice")).cloned()
        })
        .unwrap();

    nodes[1].kill_guest("vm1").unwrap();
    runs("node02", false, second);
    assert_eq!(nodes[1].pid_of(&part).unwrap(), None);
    assert!(nodes[0].pid_of(&part).unwrap().is_some());
    lab.kill("node01").unwrap();
    runs("node01", false, second);
    let seen = watch.finish();
    assert_eq!(seen.changes.last().map(|change| (change.node.as_str(), change.running)), Some(("node01", false)));
}
