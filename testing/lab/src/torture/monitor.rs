//! Runs guests with mirrored disks under load, and monitors their acknowledged writes and their processes.

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use super::{FIRST_GUEST, WAIT_TIMEOUT};
use crate::probe::{Continuity, RunWatch, in_console, lost_writes, workload_status};
use crate::wait::POLL_INTERVAL;
use crate::{Lab, Node, ft, other_node};

/// Each guest, with its address and initial node.
const GUESTS: [(&str, Ipv4Addr, &str); 2] =
    [(FIRST_GUEST, Ipv4Addr::new(10, 0, 0, 10), "node01"), ("vm2", Ipv4Addr::new(10, 0, 0, 11), "node02")];

/// The number of responses to wait for before a guest is judged.
const ANSWERS: usize = 10;

/// How long a guest may take to produce diagnostics.
const DIAGNOSTICS_TIMEOUT: Duration = Duration::from_secs(15);

/// The workload for a guest's file system: direct writes that are read back, and files that are created and removed.
const WORKLOAD_SCRIPT: [&str; 5] = [
    "echo 'cardume-guest work &' >/root/load",
    "echo 'while usleep 100000; do n=$((n+1))' >>/root/load",
    "echo 'cp -r /etc /root/$((n%9))' >>/root/load",
    "echo 'rm -rf /root/$(((n+4)%9)); done' >>/root/load",
    "sync",
];
/// Starts the workload at most once per boot. It must not be a child of the console's shell: a child's exit can
/// interrupt the shell's write of its prompt, which then never appears.
const START_WORKLOAD: &str = "(mkdir /run/load&&sh /root/load >/run/load/said 2>&1 &)";

/// Monitors all guests.
pub(super) struct GuestMonitor<'a> {
    lab: &'a Lab,
    guests: Vec<Guest>,
    /// The first guest, if it has `ft=on`.
    pub protected: Option<ft::Guest<'a>>,
    runs: RunWatch,
    /// The number of double runs that have been excused.
    allowed: usize,
}

struct Guest {
    name: &'static str,
    address: Ipv4Addr,
    service: Continuity,
    /// The last acknowledged counter value at the previous check.
    last: u64,
    /// The number of acknowledged writes up to that check.
    answers: usize,
    /// The boot id in the last response.
    boot: Option<String>,
    /// Whether the boot id has changed since [`GuestMonitor::take_rebooted`].
    rebooted: bool,
}

impl<'a> GuestMonitor<'a> {
    /// Creates the guests and waits until all respond and run the workload.
    pub fn create_guests(lab: &'a Lab, with_ft: bool) -> anyhow::Result<GuestMonitor<'a>> {
        let mut protected = None;
        for (name, address, primary) in GUESTS {
            let mut add = "gnt-instance add -t drbd -s 128m -o busybox+default -B memory=128".to_owned();
            if with_ft && name == FIRST_GUEST {
                add += " -H kvm:ft=on";
                protected = Some(ft::Guest { lab, name, address });
            }
            let secondary = other_node(primary);
            lab.run_checked(primary, &format!("{add} --net 0:ip={address} -n {primary}:{secondary} {name}"))?;
        }
        let runs = RunWatch::start(lab)?;
        let mut guests = Vec::new();
        for (name, address, primary) in GUESTS {
            let service = Continuity::responding(lab, address, ANSWERS, WAIT_TIMEOUT)?;
            in_console(&lab.node(primary)?, name, &WORKLOAD_SCRIPT.join("\n"), "sync", WAIT_TIMEOUT)?;
            guests.push(Guest { name, address, service, last: 0, answers: 0, boot: None, rebooted: false });
        }
        let mut monitor = GuestMonitor { lab, guests, protected, runs, allowed: 0 };
        monitor.check()?;
        Ok(monitor)
    }

    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.guests.iter().map(|guest| guest.name)
    }

    /// Returns the total number of acknowledged writes that have been checked.
    pub fn answers(&self) -> usize {
        self.guests.iter().map(|guest| guest.answers).sum()
    }

    /// Returns the guests whose reboot [`Self::check`] has detected since the last call.
    pub fn take_rebooted(&mut self) -> Vec<&'static str> {
        self.guests.iter_mut().filter_map(|guest| std::mem::take(&mut guest.rebooted).then_some(guest.name)).collect()
    }

    /// Returns for how long each guest has not acknowledged a write, counting from `since` at the earliest.
    pub fn silences(&self, since: Instant) -> Vec<Duration> {
        self.guests
            .iter()
            .map(|guest| guest.service.last_answer().map_or(since, |at| at.max(since)).elapsed())
            .collect()
    }

    /// Returns the node on which a guest runs, or an error if there is none.
    pub fn current_node(&self, guest: &str) -> anyhow::Result<String> {
        self.runs.snapshot().current_node(guest).with_context(|| format!("{guest} is not running on any node"))
    }

    /// Excuses the double runs seen so far. Either no process was left to pause the guest when its lease expired, and
    /// its disks refused its writes; or it was migrating, and one process only waited for the other's memory.
    pub fn excuse_double_runs(&mut self) {
        self.allowed = self.runs.snapshot().double_runs.len();
    }

    /// Fails if a guest has run twice without an excuse.
    pub fn check_no_double_run(&self) -> anyhow::Result<()> {
        let double_runs = self.runs.snapshot().double_runs;
        let double_runs = double_runs.get(self.allowed..).unwrap_or_default();
        ensure!(double_runs.is_empty(), "{}", double_runs.join("; "));
        Ok(())
    }

    /// Checks that each guest responds, has all acknowledged writes on disk, never read wrong data, and still writes.
    pub fn check(&mut self) -> anyhow::Result<()> {
        for index in 0..self.guests.len() {
            self.check_no_double_run()?;
            let guest = &mut self.guests[index];
            let name = guest.name;
            guest.service.wait(ANSWERS, WAIT_TIMEOUT).with_context(|| format!("{name} does not answer"))?;
            let seen = guest.service.take();
            if let Some(lost) = seen.lost_write() {
                bail!("{name}: {lost}");
            }
            let (first, last) = (seen.0.first().map_or(0, |it| it.counter), seen.0.last().map_or(0, |it| it.counter));
            ensure!(first > guest.last, "{name} has lost what it had synced: {first} came after {}", guest.last);
            guest.last = last;
            guest.answers += seen.0.len();
            for answer in &seen.0 {
                guest.rebooted |= guest.boot.replace(answer.boot.clone()).is_some_and(|before| before != answer.boot);
            }
            let primary = self.lab.node(&self.current_node(name)?)?;
            let missing = lost_writes(&primary, name, &seen, WAIT_TIMEOUT)?;
            ensure!(missing == 0, "{missing} of {} writes that {name} acknowledged are not on its disk", seen.0.len());
            self.ensure_workload(index, &primary)?;
        }
        self.check_no_double_run()
    }

    /// Starts a guest's workload if necessary, and waits until it makes progress.
    fn ensure_workload(&self, index: usize, primary: &Node) -> anyhow::Result<()> {
        let (name, address) = (self.guests[index].name, self.guests[index].address);
        let client = self.lab.client()?;
        let mut before = None;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            match workload_status(&client, address)? {
                Some((writes, status)) => {
                    ensure!(status == "ok", "{name} read back wrong data after {writes} writes: {status}");
                    if before.is_some_and(|before| writes > before) {
                        return Ok(());
                    }
                    before = before.or(Some(writes));
                }
                None => drop(in_console(primary, name, START_WORKLOAD, "2>&1 &", WAIT_TIMEOUT)?),
            }
            thread::sleep(POLL_INTERVAL);
        }
        bail!("{name} has stopped writing")
    }

    /// Collects each guest's processes, latest kernel messages and files, as far as it responds.
    pub fn diagnostics(&self) -> Vec<(&'static str, String)> {
        let line = "ps; dmesg | tail -n 40; ls -l /var/lib/cardume /run/load; cat /run/load/said; df";
        let ask = |name| {
            in_console(&self.lab.node(&self.current_node(name)?)?, name, line, "df", DIAGNOSTICS_TIMEOUT)
                .map_err(Into::into)
        };
        self.names().map(|name| (name, ask(name).unwrap_or_else(|error: anyhow::Error| format!("{error:#}")))).collect()
    }

    /// Runs the final check before the guests are shut down, and returns the number of acknowledged writes.
    pub fn finish(mut self) -> anyhow::Result<usize> {
        self.check()?;
        let booted = self.take_rebooted();
        ensure!(booted.is_empty(), "rebooted after the last fault: {booted:?}");
        Ok(self.answers())
    }
}
