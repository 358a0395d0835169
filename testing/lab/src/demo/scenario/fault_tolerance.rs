//! What the thesis asks for at its end: a guest that outlives its server.

use std::time::Instant;

use super::{Figures, Guest, NODES, Scenario, VM1, WAIT_TIMEOUT, add_command, ms};
use crate::ft::{self, Ask, Chain};
use crate::probe::{FirstPing, RunWatch};
use crate::takeover::Moment;

const LIST: &str = "cardume instance list -o name,pnode,status,ft_state,ft_backup,ft_takeover";

impl Scenario<'_> {
    pub(super) fn fault_tolerance(&mut self) -> anyhow::Result<Figures> {
        self.lab.form(&["--enabled-hypervisors=kvm", "--master-netdev=br0", "-H", &self.guests.parameters()])?;
        let add = add_command(&Guest { memory: 128, disk: "128m", ..VM1 }, NODES);
        self.ok("node01", &format!("{add} {} vm1", ft::WITHOUT_VHOST))?;
        let guest = ft::Guest { lab: self.lab, name: VM1.name, address: VM1.address };
        let client = Chain::start(&guest)?.watch(Ask::Write)?;
        self.screen.note("a client opens one TCP connection to vm1; each reply follows a synced write");

        self.ok("node01", "cardume instance modify -H ft=on vm1")?;
        guest.wait_for_state("protected")?;
        self.ok("node01", LIST)?;
        let runs = RunWatch::start(self.lab)?;
        client.longest_wait()?;

        self.screen.note("node01, the master with vm1, loses power");
        let fault = Moment::now();
        self.lab.kill("node01")?;
        let ping = FirstPing::start(&self.lab.client()?, VM1.address)?.wait(WAIT_TIMEOUT)? - fault.at;
        guest.wait_for_resume(fault)?;
        let gap = client.longest_wait()?;
        Chain::connect(&guest)?.ask(Ask::Check)?;
        self.screen.note(&format!(
            "seen from the client: the same connection continues after {:.1} s, and no reply was taken back",
            gap.as_secs_f64()
        ));
        self.ok("node02", LIST)?.prints("resumed")?;
        self.ok("node02", "cardume why vm1")?;

        self.screen.note("node01 is powered on again, and becomes the backup node");
        let start = Instant::now();
        self.lab.start("node01")?;
        guest.wait_for_state("protected")?;
        let protected = start.elapsed();
        self.ok("node02", LIST)?.prints("node01")?;
        client.longest_wait()?;
        self.check_no_double_run(runs)?;
        Ok(Figures::from([("first_ping_ms", ms(ping)), ("gap_ms", ms(gap)), ("protected_again_ms", ms(protected))]))
    }
}
