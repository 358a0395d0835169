//! Injects faults into a lab and clears them.

use std::collections::BTreeSet;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use super::FIRST;
use super::plan::{Blow, Place, Strike, Target};
use crate::{DiskFaults, Error, Lab, Part};

/// The roles of the nodes at the start of a round.
#[derive(Debug, Clone)]
pub(super) struct Roles {
    pub home: String,
    pub master: String,
}

impl Roles {
    pub fn node(&self, place: Place) -> &str {
        match place {
            Place::Home => &self.home,
            Place::Peer => other(&self.home),
            Place::Master => &self.master,
            Place::Witness => "witness",
        }
    }

    /// Describes an injection: `node02 (master, vm1): power failure for 2.1 s`.
    pub fn describe(&self, strike: &Strike) -> String {
        let node = self.node(strike.place);
        let mut is: Vec<&str> = Vec::new();
        is.extend((self.master == node).then_some("master"));
        is.extend((self.home == node).then_some(FIRST));
        let is = if is.is_empty() { String::new() } else { format!(" ({})", is.join(", ")) };
        let after = match strike.after {
            Duration::ZERO => String::new(),
            after => format!(" {:.1} s later", after.as_secs_f64()),
        };
        let lasts = match strike.lasts {
            Duration::ZERO => String::new(),
            lasts => format!(" for {:.1} s", lasts.as_secs_f64()),
        };
        format!("{node}{is}{after}: {}{lasts}", strike.blow)
    }
}

/// Returns the other of the two nodes that can run guests.
pub(super) fn other(node: &str) -> &'static str {
    if node == "node01" { "node02" } else { "node01" }
}

/// Injects and clears each fault at its scheduled time.
pub(super) fn carry_out(lab: &Lab, roles: &Roles, strikes: &[Strike]) -> Result<(), Error> {
    let mut moments: Vec<(Duration, bool, &Strike)> = strikes
        .iter()
        .flat_map(|strike| [(strike.after, true, strike), (strike.after + strike.lasts, false, strike)])
        .collect();
    moments.sort_by_key(|(at, ..)| *at);
    let mut begun = Instant::now();
    for (at, begins, strike) in moments {
        // This sleep is the schedule, not a wait for an event.
        thread::sleep(at.saturating_sub(begun.elapsed()));
        let node = roles.node(strike.place);
        if begins {
            begin(lab, node, strike.blow)?
        } else {
            end(lab, node, strike.blow)?
        }
        if begins && strike.blow == Blow::Reboot {
            // The duration of a reboot counts from when the node is off.
            begun += begun.elapsed().saturating_sub(at);
        }
    }
    Ok(())
}

/// Injects a fault.
pub(super) fn begin(lab: &Lab, node: &str, blow: Blow) -> Result<(), Error> {
    match blow {
        Blow::Power(None) => lab.kill(node),
        Blow::Power(Some(seed)) => lab.kill_torn(node, seed),
        Blow::Reboot => lab.stop(node),
        Blow::Cable(cable, cut) => lab.cut(node, cable, cut),
        Blow::Disk(faults) => lab.set_disk(node, faults),
        Blow::Hang(target) => parts(target).iter().try_for_each(|part| unless_gone(lab.node(node)?.stop_part(part))),
        Blow::Crash(target) => parts(target).iter().try_for_each(|part| unless_gone(lab.node(node)?.kill_part(part))),
    }
}

/// Clears a fault.
pub(super) fn end(lab: &Lab, node: &str, blow: Blow) -> Result<(), Error> {
    match blow {
        Blow::Power(_) | Blow::Reboot => lab.start(node),
        Blow::Cable(..) => lab.heal(node),
        Blow::Disk(_) => lab.set_disk(node, DiskFaults::default()),
        // The process may have been killed because it hung.
        Blow::Hang(target) => {
            parts(target).iter().try_for_each(|part| unless_gone(lab.node(node)?.continue_part(part)))
        }
        Blow::Crash(_) => Ok(()),
    }
}

fn parts(target: Target) -> Vec<Part> {
    match target {
        Target::Daemon => vec![Part::Daemon],
        Target::Guard => vec![Part::Guard],
        Target::Both => vec![Part::Guard, Part::Daemon],
        Target::Guest => vec![Part::Guest(FIRST.to_owned())],
    }
}

/// Ignores the error for a process that has already exited, for example because of another fault.
fn unless_gone(outcome: Result<(), Error>) -> Result<(), Error> {
    match outcome {
        Err(Error::Process { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Returns the names of the nodes and the witness.
pub(super) fn members(lab: &Lab) -> Result<BTreeSet<String>, Error> {
    Ok(lab.status()?.into_iter().map(|status| status.name).filter(|name| name != crate::layout::CLIENT).collect())
}
