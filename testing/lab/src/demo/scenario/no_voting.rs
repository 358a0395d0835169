//! The thesis' two nodes without a witness. The survivor can't know that its peer is off; an operator confirms it.

use std::time::Duration;

use anyhow::Context as _;

use super::{ANSWERS, Figures, Guest, Scenario, VM1, VM2, VM3, WAIT_TIMEOUT, ms};
use crate::probe::RunWatch;
use crate::takeover::Moment;

impl Scenario<'_> {
    pub(super) fn no_voting(&mut self) -> anyhow::Result<Figures> {
        self.set_up_two_nodes()?;
        let runs = RunWatch::start(self.lab)?;
        let stays = self.probe(&VM2)?;
        let dead: [&Guest; 2] = [&VM1, &VM3];
        let mut guests = self.watch(&dead)?;

        self.screen.note("node02, the master with vm1 and vm3, fails");
        let fault = Moment::now();
        self.lab.kill("node02")?;
        self.start_pings(&mut guests)?;
        self.stage_after_fault("Figure 24, without a witness: node02 has failed, and node01 has no quorum")?;
        let list = self.on("node01", "gnt-instance list")?.exited_with(11)?;
        list.prints("node02")?.prints("master-failover --no-voting")?;

        self.screen.note("an operator confirms that node02 is powered off, and node01 continues alone (figure 25)");
        let mut recover = self.screen.spawn(&self.node("node01")?, "gnt-cluster master-failover --no-voting")?;
        recover.read_until("y/[n]/?:")?;
        recover.send_keys(b"y\n")?;
        recover.read_until("nodes that are off, separated by commas:")?;
        recover.send_keys(b"node02\n")?;
        let recover = recover.finish()?.succeeded()?;
        self.screen.note("node01 is the master; node02's instances are reported as down (figure 26)");
        let gone = |guest| (guest, "node02", "ERROR_nodedown", "?");
        self.list("node01", &[gone(&VM1), (&VM2, "node01", "running", "128M"), gone(&VM3)])?;

        self.screen.note("their disks are mirrored on node01, so they can be failed over (figure 27)");
        let failover = self.ok("node01", "gnt-node failover -f --ignore-consistency node02")?;
        let (mut answer, mut histories) = (Duration::ZERO, Vec::new());
        for guest in guests {
            let clients = guest.finish(fault)?;
            answer = answer.max(clients.answer);
            histories.push(clients.history);
        }
        self.list_running("node01", ["node01"; 3])?;
        self.screen.note(&format!(
            "manual recovery left the clients of vm1 and vm3 waiting for {:.1} s; vm2 kept running",
            answer.as_secs_f64()
        ));

        self.screen.note("node02 is powered on again and rejoins as a follower (figure 28)");
        let (joined, back) = self.start_node02()?;
        self.stage("node01", "Figure 28, without a witness: node02 has rejoined, and node01 is the master")?;
        stays.wait(ANSWERS, WAIT_TIMEOUT)?;
        stays.finish().unbroken().context("vm2, which was not touched")?;
        self.check_no_double_run(runs)?;
        let lost = self.check_no_lost_writes("node01", &dead, &histories)?;
        let acked: usize = histories.iter().map(|history| history.0.len()).sum();
        Ok(Figures::from([
            ("recovered_ms", ms(recover.elapsed)),
            ("failover_ms", ms(failover.elapsed)),
            ("joined_ms", ms(joined)),
            ("in_sync_ms", ms(back)),
            ("acked", acked as f64),
            ("lost", lost as f64),
        ]))
    }

    /// Sets up the thesis' figure 23: node02 is the master and runs vm1 and vm3; node01 runs vm2.
    fn set_up_two_nodes(&mut self) -> anyhow::Result<()> {
        self.init()?;
        self.add_node("gnt-node add --master-capable=yes", "node02")?;
        self.screen.note("two nodes, no witness: neither can tell a failed peer from a network partition");
        self.on("node01", "gnt-cluster verify")?.prints("witness")?;
        for (guest, nodes) in [(&VM1, "node02:node01"), (&VM2, "node01:node02"), (&VM3, "node02:node01")] {
            self.create(guest, nodes)?;
        }
        self.all_up_to_date("node01")?;
        self.ok("node02", "gnt-cluster master-failover")?;
        self.wait_for_master_ip_on("node02")?;
        self.list_running("node02", ["node02", "node01", "node02"])?;
        self.stage("node02", "Figure 23, without a witness: node02 is the master and has vm1 and vm3, node01 has vm2")
    }
}
