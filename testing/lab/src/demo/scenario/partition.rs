//! The partition steps. An isolated node's guests are paused before they start elsewhere, and the node rejoins
//! automatically when its links return.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::node_failure::ALL_GUESTS;
use super::{ANSWERS, Figures, Guest, Scenario, VM1, WAIT_TIMEOUT, finish_unbroken, ms};
use crate::probe::{RunWatch, Runs};
use crate::takeover::Moment;
use crate::wait::eventually;
use crate::{Api, Link, LinkFault, Part};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Scenario<'_> {
    pub(super) fn partition(&mut self) -> anyhow::Result<Figures> {
        self.screen.note("vm1 is migrated to node02, which is not the master");
        self.ok("node01", "gnt-instance migrate -f vm1")?;
        self.all_up_to_date("node01")?;
        let figures = self.partition_and_heal("node02", "node01", &[&VM1])?;
        self.list_running("node01", ["node01"; 3])?;
        Ok(figures)
    }

    pub(super) fn partition_master(&mut self) -> anyhow::Result<Figures> {
        let figures = self.partition_and_heal("node01", "node02", &ALL_GUESTS)?;
        self.list_running("node02", ["node02"; 3])?;
        self.wait_for_master_ip_on("node02")?;
        Ok(figures)
    }

    /// Unplugs both links of a node until its guests run elsewhere, then restores them.
    fn partition_and_heal(&mut self, node: &str, to: &str, on_it: &[&Guest]) -> anyhow::Result<Figures> {
        let runs = RunWatch::start(self.lab)?;
        let mut guests = self.watch(on_it)?;
        self.stage(to, &format!("{node} before the partition"))?;
        self.screen.note(&format!("both links of {node} are unplugged; no operator intervenes"));
        let fault = Moment::now();
        self.lab.cut(node, Link::Both, LinkFault::Both)?;
        self.start_pings(&mut guests)?;
        self.stage_after_fault(&format!("{node} is isolated but running, and the cluster has not reacted yet"))?;
        let (taken, histories) = self.wait_for_takeover(&runs, guests, node, to, fault)?;
        let stopped = last_pause(&runs.snapshot(), on_it, node, to, fault.at)?;
        self.screen.note(&format!(
            "the last guest on {node} was paused after {:.2} s; each was paused before it ran on {to}",
            stopped.as_secs_f64()
        ));
        self.on(node, "gnt-instance list")?.failed()?;
        self.stage(to, &format!("{node} is isolated: its guests are paused there and run on {to}"))?;
        self.ok(to, &format!("cardume why {node}"))?.prints(node)?;

        self.screen.note(&format!("the links of {node} are restored; no operator intervenes"));
        let start = Instant::now();
        self.lab.heal(node)?;
        self.all_up_to_date(to)?;
        let healed = start.elapsed();
        for guest in on_it {
            self.wait_until_gone(node, guest)?;
        }
        self.check_no_double_run(runs)?;
        self.screen.note(&format!(
            "{node} has rejoined and is in sync {:.1} s after its links were restored",
            healed.as_secs_f64()
        ));
        let lost = self.check_no_lost_writes(to, on_it, &histories)?;
        let mut figures = taken.figures();
        figures.extend([("stopped_ms", ms(stopped)), ("healed_ms", ms(healed)), ("lost", lost as f64)]);
        Ok(figures)
    }

    /// Disconnects node01's replicas for a while. The guests on node02 keep running.
    pub(super) fn replication_cut(&mut self) -> anyhow::Result<Figures> {
        let runs = RunWatch::start(self.lab)?;
        let guest = self.probe(&VM1)?;
        self.ok("node02", "cardume cluster modify -D drbd:fallback=no")?;
        self.screen.note("node01's replication link is unplugged");
        let start = Instant::now();
        self.lab.cut("node01", Link::Replication, LinkFault::Both)?;
        // The guest writes continuously, which forces the peer out of the in-sync set.
        self.wait_for_in_sync_set("node02", VM1.name, &["node02"])?;
        let outdated = start.elapsed();
        self.ok("node02", "cardume disk status vm1")?.prints("Outdated")?;
        guest.wait(5 * ANSWERS, WAIT_TIMEOUT)?;
        self.list_running("node02", ["node02"; 3])?;
        self.stage("node02", "node01 has lost the replication network: nothing moves")?;
        self.screen.note("the link is restored");
        let start = Instant::now();
        self.lab.heal("node01")?;
        self.all_up_to_date("node02")?;
        let back = start.elapsed();
        self.ok("node02", "cardume disk status vm1")?;
        let history = finish_unbroken(guest)?;
        let gap = history.longest_gap().unwrap_or_default();
        let seen = runs.snapshot();
        let moved = seen.changes.iter().find(|change| change.running && change.at >= start);
        ensure!(moved.is_none(), "a guest was started: {moved:?}");
        self.check_no_double_run(runs)?;
        self.screen.note(&format!(
            "vm1 kept running and waited at most {:.0} ms for its peer to be marked outdated; in sync again after \
             {:.1} s",
            ms(gap),
            back.as_secs_f64()
        ));
        Ok(Figures::from([("outdated_ms", ms(outdated)), ("guest_gap_ms", ms(gap)), ("in_sync_ms", ms(back))]))
    }

    /// Waits until a node has no process for a guest.
    fn wait_until_gone(&self, node: &str, guest: &Guest) -> anyhow::Result<()> {
        let (node, part) = (self.node(node)?, Part::Guest(guest.name.to_owned()));
        eventually("the paused guest is gone", WAIT_TIMEOUT, || {
            ensure!(node.pid_of(&part)?.is_none(), "{} is still on {}", guest.name, node.name);
            Ok(())
        })
    }

    /// Waits until the in-sync set of an instance's first disk is exactly these nodes.
    fn wait_for_in_sync_set(&self, seen_by: &str, instance: &str, nodes: &[&str]) -> anyhow::Result<()> {
        let api = Api::of(&self.node(seen_by)?)?;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match api.disks(&[instance]) {
                Ok(disks) if disks.first().is_some_and(|disk| disk.in_sync == nodes) => return Ok(()),
                disks => ensure!(Instant::now() < deadline, "only {nodes:?} should be in sync: {disks:?}"),
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns when the last guest was paused on the isolated node. Fails if any guest ran elsewhere before it was paused.
fn last_pause(seen: &Runs, guests: &[&Guest], node: &str, to: &str, since: Instant) -> anyhow::Result<Duration> {
    let mut last = Duration::ZERO;
    for guest in guests {
        let name = guest.name;
        let stopped =
            seen.first(name, node, false, since).with_context(|| format!("{name} was not paused on {node}"))?;
        let runs = seen.first(name, to, true, since).with_context(|| format!("{name} does not run on {to}"))?;
        ensure!(stopped < runs, "{name} ran on {to} before it was paused on {node}");
        last = last.max(stopped - since);
    }
    Ok(last)
}
