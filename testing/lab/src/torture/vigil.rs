//! Guests with mirrored disks under load, and all that is seen of them from outside: what they acknowledge, and where their
//! processes are.

use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use super::strike::other;
use super::{FIRST, PATIENCE, POLL, typed};
use crate::probe::{Continuity, RunWatch, in_console, missing, work};
use crate::{Lab, Node};

/// Each guest with its address, and the node where it is made.
const GUESTS: [(&str, Ipv4Addr, &str); 2] =
    [(FIRST, Ipv4Addr::new(10, 0, 0, 10), "node01"), ("vm2", Ipv4Addr::new(10, 0, 0, 11), "node02")];

/// Answers that are waited for before something is said of a guest.
const ANSWERS: usize = 10;

/// How long a guest may take to say something that is only of use if it comes soon.
const SOON: Duration = Duration::from_secs(15);

/// What keeps a guest's file system busy: blocks that are written past its cache and read again, and files that come and go.
const LOAD: [&str; 5] = [
    "echo 'cardume-guest work &' >/root/load",
    "echo 'while usleep 100000; do n=$((n+1))' >>/root/load",
    "echo 'cp -r /etc /root/$((n%9))' >>/root/load",
    "echo 'rm -rf /root/$(((n+4)%9)); done' >>/root/load",
    "sync",
];
/// Begins it, once a boot, however often it is typed. Not as a child of the console's shell: one that ends while that writes
/// its prompt can interrupt the write, and the prompt never comes.
const BEGIN: &str = "(mkdir /run/load&&sh /root/load >/run/load/said 2>&1 &)";

/// All guests.
pub(super) struct Vigil<'a> {
    lab: &'a Lab,
    guests: Vec<Guest>,
    runs: RunWatch,
    /// Findings of guests that ran twice which are known, and allowed.
    allowed: usize,
}

struct Guest {
    name: &'static str,
    address: Ipv4Addr,
    service: Continuity,
    /// The last number that it had acknowledged when it was looked at.
    last: u64,
    /// How many it has acknowledged until then.
    answers: usize,
    /// The boot id in its last answer.
    boot: Option<String>,
    /// Whether that has changed since [`Vigil::take_booted`].
    booted: bool,
}

impl<'a> Vigil<'a> {
    /// Makes the guests, and waits until all of them answer and work.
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

    /// Their names.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.guests.iter().map(|guest| guest.name)
    }

    /// How many numbers all of them have acknowledged, as far as they were looked at.
    pub fn answers(&self) -> usize {
        self.guests.iter().map(|guest| guest.answers).sum()
    }

    /// The guests that [`Self::check`] has found booted again since this was last asked.
    pub fn take_booted(&mut self) -> Vec<&'static str> {
        self.guests.iter_mut().filter_map(|guest| std::mem::take(&mut guest.booted).then_some(guest.name)).collect()
    }

    /// Where a guest runs now; an error where that is nowhere.
    pub fn home(&self, guest: &str) -> anyhow::Result<String> {
        self.runs.so_far().home(guest).with_context(|| format!("{guest} is not running on any node"))
    }

    /// What was seen until now of guests that ran twice is no fault. Either nobody was there to stop one of them when its lease
    /// ended, and its disks refused it; or it migrated, and one of its processes only waited for the other's memory.
    pub fn allow_what_ran_twice(&mut self) {
        self.allowed = self.runs.so_far().twice.len();
    }

    /// No guest has run twice.
    pub fn never_twice(&self) -> anyhow::Result<()> {
        let twice = self.runs.so_far().twice;
        let twice = twice.get(self.allowed..).unwrap_or_default();
        ensure!(twice.is_empty(), "{}", twice.join("; "));
        Ok(())
    }

    /// Each guest answers; all that it has acknowledged is on its disk; it was never told a lie by that, and works on.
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

    /// Lets a guest work, unless it does, and waits until it has written more than now.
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

    /// What each guest says of itself, as far as it can: its processes, its kernel's last messages, its files.
    pub fn testimony(&self) -> Vec<(&'static str, String)> {
        let line = "ps; dmesg | tail -n 40; ls -l /var/lib/cardume /run/load; cat /run/load/said; df";
        let ask = |name| in_console(&self.lab.node(&self.home(name)?)?, name, line, "df", SOON).map_err(Into::into);
        self.names().map(|name| (name, ask(name).unwrap_or_else(|error: anyhow::Error| format!("{error:#}")))).collect()
    }

    /// The guest's last word before it is shut down.
    pub fn end(mut self) -> anyhow::Result<usize> {
        self.check()?;
        let booted = self.take_booted();
        ensure!(booted.is_empty(), "rebooted after the last fault: {booted:?}");
        Ok(self.answers())
    }
}

/// Waits until that holds; the error says what was wanted and what was seen last.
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
