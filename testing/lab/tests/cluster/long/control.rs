//! `cardume bench control` follows the master role. No speed is asserted.

use std::process::{Child, Command};

use lab::{Lab, LabLock};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::*;

const NODES: [&str; 3] = ["node01", "node02", "node03"];

/// Takes the master role once the submitted jobs have ended.
const FAIL_OVER: &str = "while gnt-job list -o status | grep -qE 'queued|waiting|running'; do sleep 0.1; done; \
                         gnt-cluster master-failover";

/// Kills the benchmark and its lab if the test fails.
struct Benchmark<'a>(Child, &'a LabLock);

impl Drop for Benchmark<'_> {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
        let _ = Lab::open(self.1.dir()).and_then(Lab::down);
    }
}

#[test]
fn the_benchmark_restarts_the_daemon_of_the_current_master() {
    let lock = LabLock::shared().unwrap();
    let mut bench = Command::new(binary());
    bench.args("bench control --nodes 3 --instances 300 --lease 5000 --dir".split(' ')).arg(lock.dir());
    let mut bench = Benchmark(bench.spawn().unwrap(), &lock);
    let run = |lab: &Lab, node, line| lab.node(node)?.exec(["sh", "-c", line]);
    let has_instance = |lab| run(&lab, "node01", "gnt-instance info guest1").is_ok_and(|info| info.code() == 0);
    eventually("the benchmark creates instances", || Lab::open(lock.dir()).is_ok_and(has_instance));
    let lab = Lab::open(lock.dir()).unwrap();
    let daemons = || NODES.map(|name| lab.node(name).and_then(|node| node.daemon_pid()).ok().flatten());

    // The benchmark is stopped meanwhile, so that the role has moved before it measures.
    let pid = Pid::from_raw(bench.0.id().try_into().unwrap());
    kill(pid, Signal::SIGSTOP).unwrap();
    let failover = run(&lab, "node03", FAIL_OVER);
    let before = daemons();
    kill(pid, Signal::SIGCONT).unwrap();

    let mut restarted = Vec::new();
    eventually("the benchmark restarts a daemon", || {
        let after = daemons();
        restarted = (0..NODES.len()).filter(|&index| after[index] != before[index]).map(|index| NODES[index]).collect();
        !restarted.is_empty()
    });
    assert!(failover.as_ref().is_ok_and(|it| it.code() == 0), "{failover:?}");
    assert!(bench.0.wait().unwrap().success());
    assert_eq!(restarted, ["node03"]);
}
