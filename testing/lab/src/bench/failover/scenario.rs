//! Injects one fault after another into the same lab. Each run starts from a healthy cluster with the guest and the
//! master in place, and ends when the cluster is healthy again.

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use model::HistoryEvent;
use protocol::wire::{NodeLease, Request, Why};

use super::Row;
use super::results::Figures;
use crate::bench::ms;
use crate::migration::MigrationProbe;
use crate::probe::{Continuity, History, RunWatch, lost_writes};
use crate::takeover::{Moment, TakeoverTimes, WatchedGuest, promoted, recorded};
use crate::wait::eventually;
use crate::{Api, Lab, Link, LinkFault, is_in_sync, other_node};

/// The timeout for each expected event.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of guest responses to wait for around a fault that the guest must not notice.
const ANSWERS: usize = 20;

const NAME: &str = "vm1";
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);
const NODES: [&str; 2] = ["node01", "node02"];

/// A guest that crashes a third time within ten minutes is moved, so it is recreated after this many crashes.
const CRASHES: u32 = 2;

/// The guard backs off unless the last daemon ran for 10 s, one of which the previous run accounts for.
const BACKOFF_RESET_DELAY: Duration = Duration::from_secs(9);

pub(super) struct Scenario<'a> {
    lab: &'a Lab,
    /// The guests other than the probed one.
    others: Vec<String>,
}

impl<'a> Scenario<'a> {
    /// Creates the guest.
    pub fn start(lab: &'a Lab) -> anyhow::Result<Scenario<'a>> {
        let scenario = Scenario { lab, others: Vec::new() };
        scenario.create_guest("node01")?;
        Ok(scenario)
    }

    /// Injects one fault into a healthy cluster and waits until it is healthy again.
    pub fn run(&mut self, row: Row, run: u32) -> anyhow::Result<Figures> {
        if row == Row::Ten {
            return self.takeover_of_ten();
        }
        let master = self.wait_until_healthy()?;
        self.set_extra_guests(&master, 0)?;
        match row {
            Row::Node | Row::Cut | Row::Ten => self.migrate_guest_to(&master, other_node(&master))?,
            Row::Master => self.migrate_guest_to(&master, &master)?,
            Row::Qemu if run > 1 && (run - 1).is_multiple_of(CRASHES) => {
                let at = self.primary_node(&master)?;
                self.lab.run_checked(&master, &format!("gnt-instance remove -f --shutdown-timeout=0 {NAME}"))?;
                self.create_guest(&at)?;
            }
            Row::Daemon | Row::Disks if run > 1 => thread::sleep(BACKOFF_RESET_DELAY),
            Row::Qemu | Row::Daemon | Row::Disks => {}
        }
        let master = self.wait_until_healthy()?;
        let at = self.primary_node(&master)?;
        let figures = match row {
            Row::Node | Row::Master | Row::Cut | Row::Ten => self.takeover(row, &at),
            Row::Qemu => self.crash(&master, &at),
            Row::Daemon => self.process(&at, &crate::Part::Daemon),
            Row::Disks => self.process(&at, &crate::Part::Disks),
        }?;
        self.wait_until_healthy().context("afterwards")?;
        Ok(figures)
    }

    /// Kills or partitions the guest's node.
    fn takeover(&self, row: Row, at: &str) -> anyhow::Result<Figures> {
        let to = other_node(at);
        let runs = RunWatch::start(self.lab)?;
        let mut guest = WatchedGuest::start(self.lab, NAME, ADDRESS)?;
        let fault = Moment::now();
        match row {
            Row::Cut => self.lab.cut(at, Link::Both, LinkFault::Both)?,
            _ => self.lab.kill(at)?,
        }
        guest.start_ping(self.lab)?;
        let clients = guest.finish(fault)?;
        let promoted = promoted(&runs, NAME, to, fault)?;
        let TakeoverTimes { declared, started, .. } = recorded(self.lab, to, at, NAME, fault)?;
        let mut figures =
            vec![("declared_ms", ms(declared)), ("promoted_ms", ms(promoted)), ("qemu_started_ms", ms(started))];
        figures.extend([("first_ping_ms", ms(clients.ping)), ("first_answer_ms", ms(clients.answer))]);
        if row == Row::Cut {
            let stopped = runs.snapshot().first(NAME, at, false, fault.at).context("the guest was not stopped")?;
            figures.insert(0, ("stopped_ms", ms(stopped - fault.at)));
        }
        figures.extend(self.check_acknowledged(to, &clients.history)?);
        let start = Instant::now();
        match row {
            Row::Cut => self.lab.heal(at)?,
            _ => self.lab.start(at)?,
        }
        self.wait_until_healthy().context("after the return")?;
        figures.push(("whole_again_ms", ms(start.elapsed())));
        let twice = runs.finish().double_runs;
        ensure!(twice.is_empty(), "{}", twice.join("; "));
        Ok(figures)
    }

    /// Kills a node with ten guests. The boots are not awaited, and the master role is moved instead of the guests,
    /// because ten concurrent boots would dominate the benchmark's run time.
    fn takeover_of_ten(&mut self) -> anyhow::Result<Figures> {
        let master = self.wait_until_settled()?;
        let at = &self.primary_node(&master)?;
        let to = other_node(at);
        self.set_extra_guests(to, 9)?;
        if self.wait_until_settled()? != to {
            self.lab.run_checked(to, "gnt-cluster master-failover")?;
        }
        self.wait_until_settled()?;
        let fault = Moment::now();
        self.lab.kill(at)?;
        let names = self.others.iter().map(String::as_str).chain([NAME]);
        let started = |name| -> anyhow::Result<f64> { Ok(ms(recorded(self.lab, to, at, name, fault)?.started)) };
        let started = names.map(started).collect::<anyhow::Result<Vec<f64>>>()?;
        let first = started.iter().copied().fold(f64::INFINITY, f64::min);
        let last = started.iter().copied().fold(0.0, f64::max);
        let start = Instant::now();
        self.lab.start(at)?;
        self.wait_until_settled().context("after the return")?;
        let healthy_after = ms(start.elapsed());
        Ok(vec![
            ("first_started_ms", first),
            ("last_started_ms", last),
            ("first_to_last_ms", last - first),
            ("whole_again_ms", healthy_after),
        ])
    }

    /// Ensures that there are `count` extra guests, all on the node that is not the master.
    fn set_extra_guests(&mut self, master: &str, count: usize) -> anyhow::Result<()> {
        let primary = other_node(master);
        while self.others.len() > count {
            if let Some(name) = self.others.pop() {
                self.lab.run_checked(master, &format!("gnt-instance remove -f --shutdown-timeout=0 {name}"))?;
            }
        }
        while self.others.len() < count {
            let name = format!("other{}", self.others.len() + 1);
            let line = "gnt-instance add -t drbd -s 64m -o busybox+default -B memory=128 --no-nics --no-name-check --no-ip-check";
            self.lab.run_checked(master, &format!("{line} -n {primary}:{master} {name}"))?;
            self.others.push(name);
        }
        for name in &self.others {
            let output = self.lab.run_checked(master, &format!("gnt-instance list --no-headers -o pnode {name}"))?;
            if output.trim() != primary {
                self.lab.run_checked(master, &format!("gnt-instance failover -f --shutdown-timeout=0 {name}"))?;
            }
        }
        Ok(())
    }

    /// Kills the guest's QEMU.
    fn crash(&self, master: &str, at: &str) -> anyhow::Result<Figures> {
        let runs = RunWatch::start(self.lab)?;
        let mut guest = WatchedGuest::start(self.lab, NAME, ADDRESS)?;
        let fault = Moment::now();
        self.lab.node(at)?.kill_guest(NAME)?;
        guest.start_ping(self.lab)?;
        let clients = guest.finish(fault)?;
        let noticed = self.crash_recorded_after(master, fault)?;
        let started = promoted(&runs, NAME, at, fault)?;
        let mut figures = vec![("noticed_ms", ms(noticed)), ("qemu_started_ms", ms(started))];
        figures.extend([("first_ping_ms", ms(clients.ping)), ("first_answer_ms", ms(clients.answer))]);
        figures.extend(self.check_acknowledged(at, &clients.history)?);
        let twice = runs.finish().double_runs;
        ensure!(twice.is_empty(), "{}", twice.join("; "));
        Ok(figures)
    }

    /// Returns the time from the fault until the crash was recorded.
    fn crash_recorded_after(&self, seen_by: &str, fault: Moment) -> anyhow::Result<Duration> {
        let why: Why = Api::of(&self.lab.node(seen_by)?)?.call(&Request::Why { name: NAME.to_owned() })?;
        let is_crash = |what: &HistoryEvent| matches!(what, HistoryEvent::Crashed { .. });
        let crashes = why.events.iter().filter(|event| is_crash(&event.record.what));
        crashes.filter_map(|event| fault.until(&event.record)).next().context("'cardume why' does not report the crash")
    }

    /// Kills a process of the guest's node. The guest must keep running.
    fn process(&self, at: &str, part: &crate::Part) -> anyhow::Result<Figures> {
        let node = self.lab.node(at)?;
        let guest = Continuity::responding(self.lab, ADDRESS, ANSWERS, WAIT_TIMEOUT)?;
        let pings = MigrationProbe::start(self.lab, ADDRESS)?;
        let start = Instant::now();
        node.kill_part(part)?;
        self.lab.wait_for_status(at, "a master that it knows", WAIT_TIMEOUT, |status| status.has_master)?;
        let back = start.elapsed();
        guest.wait(5 * ANSWERS, WAIT_TIMEOUT)?;
        let pings = pings.finish()?;
        let history = guest.finish().unbroken()?;
        let gap = history.longest_gap().unwrap_or_default();
        let mut figures = Vec::from_iter((*part == crate::Part::Daemon).then(|| ("back_ms", ms(back))));
        figures.extend([
            ("gap_ms", ms(gap)),
            ("lost_pings_10ms", pings.fast.lost as f64),
            ("lost_pings_100ms", pings.slow.lost as f64),
            ("longest_ping_gap_ms", ms(pings.fast.longest_gap)),
        ]);
        figures.extend(self.check_acknowledged(at, &history)?);
        Ok(figures)
    }

    /// Counts the values that the guest acknowledged, and fails if any is missing from its disk.
    fn check_acknowledged(&self, node: &str, history: &History) -> anyhow::Result<Figures> {
        let missing = lost_writes(&self.lab.node(node)?, NAME, history, WAIT_TIMEOUT)?;
        let acked = history.0.len();
        ensure!(missing == 0, "{missing} of {acked} acknowledged numbers are not on the disk");
        Ok(vec![("acked", acked as f64), ("lost", missing as f64)])
    }

    /// Like [`Self::wait_until_settled`], but also waits until the guest responds.
    fn wait_until_healthy(&self) -> anyhow::Result<String> {
        let master = self.wait_until_settled()?;
        Continuity::responding(self.lab, ADDRESS, 5, WAIT_TIMEOUT)?;
        Ok(master)
    }

    /// Returns the master once all nodes know it, both are armed, both replicas are up to date and the guest runs.
    fn wait_until_settled(&self) -> anyhow::Result<String> {
        let mut master = String::new();
        eventually("the cluster is healthy", WAIT_TIMEOUT, || {
            for node in NODES {
                let status = Api::of(&self.lab.node(node)?)?.status()?;
                ensure!(status.has_master && status.voters.len() == 3, "{node}: {status:?}");
                master = status.master.context("no master is known")?;
            }
            let api = Api::of(&self.lab.node(&master)?)?;
            let leases: Vec<NodeLease> = api.call(&Request::HaStatus)?;
            let is_armed = |node: &str| leases.iter().any(|lease| lease.node == node && lease.armed && !lease.dead);
            ensure!(NODES.into_iter().all(is_armed), "{leases:?}");
            let disks = api.disks(&[])?;
            ensure!(!disks.is_empty() && disks.iter().all(is_in_sync), "{disks:?}");
            let status = self.lab.run_checked(&master, &format!("gnt-instance list --no-headers -o status {NAME}"))?;
            ensure!(status.trim() == "running", "{NAME}: {status}");
            Ok(())
        })?;
        Ok(master)
    }

    /// Returns the guest's primary node.
    fn primary_node(&self, seen_by: &str) -> anyhow::Result<String> {
        let output = self.lab.run_checked(seen_by, &format!("gnt-instance list --no-headers -o pnode {NAME}"))?;
        Ok(output.trim().to_owned())
    }

    fn migrate_guest_to(&self, master: &str, node: &str) -> anyhow::Result<()> {
        if self.primary_node(master)? != node {
            self.lab.run_checked(master, &format!("gnt-instance migrate -f {NAME}"))?;
        }
        Ok(())
    }

    /// Creates the guest on a node, with its disk mirrored to the other node.
    fn create_guest(&self, node: &str) -> anyhow::Result<()> {
        let add = "gnt-instance add -t drbd -s 1g -o busybox+default -B memory=128";
        self.lab.run_checked(node, &format!("{add} --net 0:ip={ADDRESS} -n {node}:{} {NAME}", other_node(node)))?;
        Ok(())
    }
}
