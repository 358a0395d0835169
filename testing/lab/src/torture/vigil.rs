//! Runs guests with mirrored disks under load, and monitors their acknowledged writes and their processes.

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use super::strike::other;
use super::{FIRST, PATIENCE, POLL, typed};
use crate::probe::{Continuity, RunWatch, in_console, missing, work};
use crate::{Lab, Node};

/// Each guest, with its address and initial node.
const GUESTS: [(&str, Ipv4Addr, &str); 2] =
    [(FIRST, Ipv4Addr::new(10, 0, 0, 10), "node01"), ("vm2", Ipv4Addr::new(10, 0, 0, 11), "node02")];

/// The number of responses to wait for before a guest is judged.
const ANSWERS: usize = 10;

/// How long a guest may take to produce diagnostics.
const SOON: Duration = Duration::from_secs(15);

/// The workload for a guest's file system: direct writes that are read back, and files that are created and removed.
const LOAD: [&str; 5] = [
    "echo 'cardume-guest work &' >/root/load",
    "echo 'while usleep 100000; do n=$((n+1))' >>/root/load",
    "echo 'cp -r /etc /root/$((n%9))' >>/root/load",
    "echo 'rm -rf /root/$(((n+4)%9)); done' >>/root/load",
    "sync",
];
/// Starts the workload at most once per boot. It must not be a child of the console's shell: a child's exit can
/// interrupt the shell's write of its prompt, which then never appears.
const BEGIN: &str = "(mkdir /run/load&&sh /root/load >/run/load/said 2>&1 &)";

/// Monitors all guests.
pub(super) struct Vigil<'a> {
    lab: &'a Lab,
    guests: Vec<Guest>,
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
    booted: bool,
}

impl<'a> Vigil<'a> {
    /// Creates the guests and waits until all respond and run the workload.
    pub fn over_new_guests(lab: &'a Lab) -> anyhow::Result<Vigil<'a>> {
        for (name, address, home) in GUESTS {
            let add = "gnt-instance add -t drbd -s 128m -o busybox+default -B memory=128";
            typed(lab, home, &format!("{add} --net 0:ip={address} -n {home}:{} {name}", other(home)))?;
        }
        let runs = RunWatch::start(lab)?;
        let mut guests = Vec::new();
        for (name, address, home) in GUESTS {
            let service = Continuity::start(&lab.client()?, address)?;
            service.wait(ANSWERS, PATIENCE)?;
            in_console(&lab.node(home)?, name, &LOAD.join("\n"), "sync", PATIENCE)?;
            guests.push(Guest { name, address, service, last: 0, answers: 0, boot: None, booted: false });
        }
        let mut vigil = Vigil { lab, guests, runs, allowed: 0 };
        vigil.check()?;
        Ok(vigil)
    }

    /// Returns the guests' names.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.guests.iter().map(|guest| guest.name)
    }

    /// Returns the total number of acknowledged writes that have been checked.
    pub fn answers(&self) -> usize {
        self.guests.iter().map(|guest| guest.answers).sum()
    }

    /// Returns the guests whose reboot [`Self::check`] has detected since the last call.
    pub fn take_booted(&mut self) -> Vec<&'static str> {
        self.guests.iter_mut().filter_map(|guest| std::mem::take(&mut guest.booted).then_some(guest.name)).collect()
    }

    /// Returns the node on which a guest runs, or an error if there is none.
    pub fn home(&self, guest: &str) -> anyhow::Result<String> {
        self.runs.so_far().home(guest).with_context(|| format!("{guest} is not running on any node"))
    }

    /// Excuses the double runs seen so far. Either no process was left to pause the guest when its lease expired, and
    /// its disks refused its writes; or it was migrating, and one process only waited for the other's memory.
    pub fn allow_what_ran_twice(&mut self) {
        self.allowed = self.runs.so_far().twice.len();
    }

    /// Fails if a guest has run twice without an excuse.
    pub fn never_twice(&self) -> anyhow::Result<()> {
        let twice = self.runs.so_far().twice;
        let twice = twice.get(self.allowed..).unwrap_or_default();
        ensure!(twice.is_empty(), "{}", twice.join("; "));
        Ok(())
    }

    /// Checks that each guest responds, has all its acknowledged writes on disk, has never read wrong data, and keeps
    /// writing.
    pub fn check(&mut self) -> anyhow::Result<()> {
        for index in 0..self.guests.len() {
            self.never_twice()?;
            let guest = &mut self.guests[index];
            let name = guest.name;
            guest.service.wait(ANSWERS, PATIENCE).with_context(|| format!("{name} does not answer"))?;
            let seen = guest.service.take();
            if let Some(forgotten) = seen.forgotten() {
                bail!("{name}: {forgotten}");
            }
            let (first, last) = (seen.0.first().map_or(0, |it| it.counter), seen.0.last().map_or(0, |it| it.counter));
            ensure!(first > guest.last, "{name} has lost what it had synced: {first} came after {}", guest.last);
            guest.last = last;
            guest.answers += seen.0.len();
            for answer in &seen.0 {
                guest.booted |= guest.boot.replace(answer.boot.clone()).is_some_and(|before| before != answer.boot);
            }
            let home = self.lab.node(&self.home(name)?)?;
            let missing = missing(&home, name, &seen, PATIENCE)?;
            ensure!(missing == 0, "{missing} of {} writes that {name} acknowledged are not on its disk", seen.0.len());
            self.works(index, &home)?;
        }
        self.never_twice()
    }

    /// Starts a guest's workload if necessary, and waits until it makes progress.
    fn works(&self, index: usize, home: &Node) -> anyhow::Result<()> {
        let (name, address) = (self.guests[index].name, self.guests[index].address);
        let client = self.lab.client()?;
        let mut before = None;
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            match work(&client, address)? {
                Some((writes, how)) => {
                    ensure!(how == "ok", "the workload of {name} read back wrong data after {writes} writes: {how}");
                    if before.is_some_and(|before| writes > before) {
                        return Ok(());
                    }
                    before = before.or(Some(writes));
                }
                None => drop(in_console(home, name, BEGIN, "2>&1 &", PATIENCE)?),
            }
            thread::sleep(POLL);
        }
        bail!("{name} has stopped writing")
    }

    /// Collects each guest's processes, latest kernel messages and files, as far as it responds.
    pub fn testimony(&self) -> Vec<(&'static str, String)> {
        let line = "ps; dmesg | tail -n 40; ls -l /var/lib/cardume /run/load; cat /run/load/said; df";
        let ask = |name| in_console(&self.lab.node(&self.home(name)?)?, name, line, "df", SOON).map_err(Into::into);
        self.names().map(|name| (name, ask(name).unwrap_or_else(|error: anyhow::Error| format!("{error:#}")))).collect()
    }

    /// Runs the final check before the guests are shut down, and returns the number of acknowledged writes.
    pub fn end(mut self) -> anyhow::Result<usize> {
        self.check()?;
        let booted = self.take_booted();
        ensure!(booted.is_empty(), "rebooted after the last fault: {booted:?}");
        Ok(self.answers())
    }
}

/// Polls until `holds` succeeds. On timeout, the error names the condition and the last failure.
pub(super) fn eventually(
    what: &str,
    patience: Duration,
    mut holds: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + patience;
    loop {
        match holds() {
            Ok(()) => return Ok(()),
            Err(seen) if Instant::now() > deadline => {
                return Err(seen.context(format!("not within {} s: {what}", patience.as_secs())));
            }
            Err(_) => thread::sleep(POLL),
        }
    }
}
