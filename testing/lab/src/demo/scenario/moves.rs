//! The steps for planned moves of instances with mirrored disks, and for a node restart.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use protocol::disks::{DiskReport, ReplicaReport};

use super::{ANSWERS, Figures, Guest, Scenario, VM1, VM2, VM3, WAIT_TIMEOUT, finish_unbroken, ms};
use crate::Api;
use crate::migration::{MigrationProbe, qemu_downtime};
use crate::probe::Continuity;
use crate::wait::eventually;

impl Scenario<'_> {
    pub(super) fn disk_status(&mut self) -> anyhow::Result<Figures> {
        let status = self.ok("node01", "cardume disk status")?;
        self.all_up_to_date("node01")?;
        Ok(Figures::from([("wall_ms", ms(status.elapsed))]))
    }

    pub(super) fn migrate(&mut self) -> anyhow::Result<Figures> {
        let master = self.lab.wait_for_master("node01", WAIT_TIMEOUT)?;
        let guest = self.probe(&VM2)?;
        let pings = MigrationProbe::start(self.lab, VM2.address)?;
        let migrate = self.ok("node01", "gnt-instance migrate -f vm2")?;
        let pings = pings.finish()?;
        let history = finish_unbroken(guest)?;
        let downtime = qemu_downtime(&self.node(&master)?)?;
        // Compare the disk with what the guest acknowledged.
        let (check, _) = self.in_console("node01", &VM2, "cardume-guest check", "check\n")?;
        let missing = history.missing(&check).context("can't parse the output of 'cardume-guest check'")?;
        ensure!(missing == 0, "{missing} of {} acknowledged writes are not on the disk of vm2", history.0.len());
        let gap = pings.fast.longest_gap;
        self.screen.note(&format!(
            "seen from the client: same boot id, counter unbroken, all {} acknowledged writes on the disk",
            history.0.len()
        ));
        self.screen.note(&format!(
            "pings every 10 ms: {} lost, longest gap {:.0} ms; every 100 ms: {} lost",
            pings.fast.lost,
            ms(gap),
            pings.slow.lost
        ));
        let mut figures = Figures::from([
            ("total_ms", ms(migrate.elapsed)),
            ("lost_pings_10ms", pings.fast.lost as f64),
            ("lost_pings_100ms", pings.slow.lost as f64),
            ("longest_gap_ms", ms(gap)),
            ("acked", history.0.len() as f64),
            ("lost", missing as f64),
        ]);
        figures.extend(downtime.map(|downtime| ("downtime_ms", downtime)));
        Ok(figures)
    }

    pub(super) fn node_failover(&mut self) -> anyhow::Result<Figures> {
        let client = self.lab.client()?;
        let watch = |guest: &Guest| Continuity::start(&client, guest.address);
        let moved = [watch(&VM1)?, watch(&VM3)?];
        let stays = watch(&VM2)?;
        for guest in moved.iter().chain([&stays]) {
            guest.wait(ANSWERS, WAIT_TIMEOUT)?;
        }
        let start = Instant::now();
        let failover = self.ok("node01", "gnt-node failover -f node01")?;
        for guest in moved.iter().chain([&stays]) {
            guest.wait(ANSWERS, WAIT_TIMEOUT)?;
        }
        let mut down = Duration::ZERO;
        let mut until = Duration::ZERO;
        for guest in moved {
            let history = guest.finish();
            if let Some(lost_write) = history.lost_write() {
                bail!(lost_write);
            }
            let boots = history.0.windows(2).filter(|pair| pair[0].boot != pair[1].boot);
            let again = boots.map(|pair| pair[1].at).next_back().context("a guest was failed over without a reboot")?;
            until = until.max(again.saturating_duration_since(start));
            down = down.max(history.longest_gap().unwrap_or_default());
        }
        stays.finish().unbroken().context("vm2, which was not moved")?;
        self.screen.note(&format!("both respond again {:.1} s after the start of the command", until.as_secs_f64()));
        self.list_running("node01", ["node02"; 3])?;
        Ok(Figures::from([
            ("total_ms", ms(failover.elapsed)),
            ("all_answer_ms", ms(until)),
            ("longest_gap_ms", ms(down)),
        ]))
    }

    pub(super) fn node_restart(&mut self) -> anyhow::Result<Figures> {
        let guest = self.probe(&VM1)?;
        self.screen.note("node01 is shut down cleanly");
        self.lab.stop("node01")?;
        // The guest keeps writing, and node01 must receive those writes later.
        guest.wait(5 * ANSWERS, WAIT_TIMEOUT)?;
        self.ok("node02", "cardume disk status vm1")?;
        self.stage("node02", "Figure 22: node01 is powered off; node02 is the master and runs all instances")?;
        self.screen.note("node01 is powered on");
        let start = Instant::now();
        self.lab.start("node01")?;
        self.all_up_to_date("node02")?;
        let back = start.elapsed();
        self.ok("node02", "gnt-node list")?;
        self.ok("node02", "cardume disk status")?;
        let history = finish_unbroken(guest)?;
        let gap = history.longest_gap().unwrap_or_default();
        self.screen.note(&format!(
            "all disks are in sync {:.1} s after power-on; seen from the client, vm1's longest gap was {:.0} ms",
            back.as_secs_f64(),
            ms(gap)
        ));
        Ok(Figures::from([("in_sync_ms", ms(back)), ("guest_gap_ms", ms(gap))]))
    }

    /// Waits until both replicas of all three disks are up to date, and connected where the disk is in use.
    pub(super) fn all_up_to_date(&self, seen_by: &str) -> anyhow::Result<()> {
        let api = Api::of(&self.node(seen_by)?)?;
        eventually("the disks are up to date and connected on both nodes", WAIT_TIMEOUT, || {
            let disks = api.disks(&[])?;
            let is_connected = |report: &ReplicaReport| report.peers.iter().all(|peer| peer.connection == "Connected");
            let good = |disk: &DiskReport| {
                let reports: Vec<_> = disk.replicas.iter().filter_map(|replica| replica.report.as_ref()).collect();
                let up_to_date = reports.len() == 2 && reports.iter().all(|report| report.state == "UpToDate");
                // The replicas of an unused disk do not connect.
                let connected = disk.primary.is_none() || reports.into_iter().all(is_connected);
                disk.in_sync.len() == 2 && up_to_date && connected
            };
            ensure!(disks.len() == 3 && disks.iter().all(good), "{disks:?}");
            Ok(())
        })
    }
}
