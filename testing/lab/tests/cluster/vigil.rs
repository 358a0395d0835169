//! Monitors one guest with a mirrored disk: its acknowledged writes, its processes and its events in `cardume why`.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lab::Api;
use lab::probe::{Continuity, RunWatch};
use model::Happening;
use protocol::wire::{Request, Why, WhyEvent};

use crate::support::*;

/// The number of guest responses to wait for around an event.
const ANSWERS: usize = 10;

/// A point in time, on the monotonic and the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub at: Instant,
    /// Microseconds since the Unix epoch, as in the cluster's events.
    wall: u64,
}

impl Moment {
    pub fn now() -> Moment {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as u64;
        Moment { at: Instant::now(), wall }
    }
}

pub struct Vigil<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    address: Ipv4Addr,
    guest: Continuity,
    pub runs: RunWatch,
}

impl<'a> Vigil<'a> {
    /// Creates `vm1` on `primary`, with its disk on both nodes.
    pub fn over_new_guest(cluster: &'a Cluster, home: &str) -> Vigil<'a> {
        Self::over(cluster, home, &format!("{ADD_MIRRORED} -n {home}:{}", other(home)))
    }

    /// Creates `vm1` on `primary` with this command, to which address and name are appended.
    pub fn over(cluster: &'a Cluster, home: &str, add: &str) -> Vigil<'a> {
        let address = Ipv4Addr::new(10, 0, 0, 10);
        cluster.ok(home, &format!("{add} --net 0:ip={address} vm1"));
        let runs = RunWatch::start(cluster).unwrap();
        let guest = Continuity::start(&cluster.client().unwrap(), address).unwrap();
        let vigil = Vigil { cluster, name: "vm1", address, guest, runs };
        vigil.answers();
        vigil
    }

    /// Waits until the guest responds.
    #[track_caller]
    pub fn answers(&self) {
        self.guest.wait(ANSWERS, PATIENCE).unwrap();
    }

    /// Calls `migrate` to move the guest to `node`. Processes are not monitored meanwhile, because the source of a live
    /// migration appears to run until it exits.
    #[track_caller]
    pub fn migrated(&mut self, node: &str, migrate: impl FnOnce()) {
        assert_eq!(self.runs.so_far().twice, Vec::<String>::new());
        migrate();
        eventually("its only process is on the target", || self.cluster.homes(self.name) == [node]);
        self.runs = RunWatch::start(self.cluster).unwrap();
        eventually("it runs there", || self.home().as_deref() == Some(node));
        self.answers();
    }

    /// Returns the number of boots since a moment after the last [`Self::assert_sound`].
    pub fn boots_since(&self, since: Moment) -> usize {
        self.guest.boots_since(since.at)
    }

    /// Returns the node on which the guest currently runs.
    pub fn home(&self) -> Option<String> {
        self.runs.so_far().home(self.name)
    }

    /// Waits until the guest has started on `node` after `since` and responds. Returns the time until it started.
    #[track_caller]
    pub fn moved(&self, node: &str, since: Moment) -> Duration {
        let what = format!("{} running on {node}", self.name);
        let ran = self.runs.wait(&what, PATIENCE, |seen| seen.first(self.name, node, true, since.at)).unwrap();
        let deadline = Instant::now() + PATIENCE;
        while self.guest.boots_since(since.at) == 0 {
            assert!(Instant::now() < deadline, "{} does not answer on {node}", self.name);
            self.guest.wait(1, PATIENCE).unwrap();
        }
        self.answers();
        println!("{} runs on {node} after {:?}", self.name, ran - since.at);
        ran - since.at
    }

    /// Waits for a matching event of a node or instance after `since`, and returns it.
    #[track_caller]
    pub fn told(&self, on: &str, of: &str, since: Moment, wanted: impl Fn(&Happening) -> bool) -> WhyEvent {
        let mut seen = Vec::new();
        let deadline = Instant::now() + PATIENCE;
        loop {
            let node = self.cluster.at(on);
            let why = Api::of(&node).map(|api| api.call::<Why>(&Request::Why { name: of.to_owned() }));
            if let Ok(Ok(why)) = why {
                seen = why.events;
                seen.retain(|event| event.record.at.0 >= since.wall);
                if let Some(found) = seen.iter().find(|event| wanted(&event.record.what)) {
                    return found.clone();
                }
            }
            assert!(Instant::now() < deadline, "'cardume why {of}' does not tell it: {seen:#?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Asserts that `cardume why` reports the node's death with its evidence, or its reboot before a declaration was
    /// needed, and the takeover and start of the guest.
    #[track_caller]
    pub fn takeover_is_explained(&self, from: &str, to: &str, since: Moment) {
        let has_ended = |what: &Happening| matches!(what, Happening::NodeDead { .. } | Happening::NodeJoined { .. });
        let dead = self.told(to, from, since, has_ended);
        assert!(dead.text.contains(from), "{}", dead.text);
        let taken = self.told(to, self.name, since, |what| matches!(what, Happening::TakenOver { .. }));
        assert!(taken.text.contains(from) && taken.text.contains(to), "{}", taken.text);
        let started = self.told(to, self.name, since, |what| matches!(what, Happening::Started { .. }));
        assert!(started.text.contains(to), "{}", started.text);
        let said = self.cluster.ok(to, &format!("cardume why {}", self.name));
        assert!(said.contains(&taken.text) && said.contains(&started.text), "{said}");
        println!("{}\n{}\n{}", dead.text, taken.text, started.text);
    }

    /// Asserts that the guest never ran twice and that all its acknowledged writes are on its disk.
    #[track_caller]
    pub fn is_sound(&mut self) {
        self.answers();
        assert_eq!(self.runs.so_far().twice, Vec::<String>::new());
        let again = Continuity::start(&self.cluster.client().unwrap(), self.address).unwrap();
        let history = std::mem::replace(&mut self.guest, again).finish();
        assert_eq!(history.forgotten(), None);
        let home = self.home().expect("it runs");
        self.cluster.assert_on_disk(&home, self.name, &history);
        self.answers();
    }
}

/// Returns the other of the two nodes that can run guests.
pub fn other(node: &str) -> &'static str {
    if node == "node01" { "node02" } else { "node01" }
}
