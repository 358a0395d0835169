//! Monitors one guest with a mirrored disk: its acknowledged writes, its processes and its events in `cardume why`.

use std::time::{Duration, Instant};

use lab::Api;
use lab::probe::{Continuity, RunWatch};
use model::HistoryEvent;
use protocol::wire::{Request, Why, WhyEvent};

use crate::support::*;

/// The number of guest responses to wait for around an event.
const ANSWERS: usize = 10;

pub struct GuestMonitor<'a> {
    cluster: &'a Cluster,
    guest: Continuity,
    pub runs: RunWatch,
}

impl<'a> GuestMonitor<'a> {
    /// Creates `vm1` on `primary`, with its disk on both nodes.
    pub fn create_guest(cluster: &'a Cluster, primary: &str) -> GuestMonitor<'a> {
        Self::create_with(cluster, primary, &format!("{ADD_MIRRORED} -n {primary}:{}", other_node(primary)))
    }

    /// Creates `vm1` on `primary` with this command, to which address and name are appended.
    pub fn create_with(cluster: &'a Cluster, primary: &str, add: &str) -> GuestMonitor<'a> {
        cluster.ok(primary, &format!("{add} --net 0:ip={VM1} vm1"));
        let runs = RunWatch::start(cluster).unwrap();
        GuestMonitor { cluster, guest: cluster.probe(ANSWERS), runs }
    }

    /// Waits until the guest responds.
    #[track_caller]
    pub fn wait_for_responses(&self) {
        self.guest.wait(ANSWERS, WAIT_TIMEOUT).unwrap();
    }

    /// Calls `migrate` to move the guest to `node`. Processes are not monitored meanwhile, because the source of a live
    /// migration appears to run until it exits.
    #[track_caller]
    pub fn run_migration(&mut self, node: &str, migrate: impl FnOnce()) {
        assert_eq!(self.runs.snapshot().double_runs, Vec::<String>::new());
        migrate();
        eventually("its only process is on the target", || self.cluster.nodes_running("vm1") == [node]);
        self.runs = RunWatch::start(self.cluster).unwrap();
        eventually("it runs there", || self.current_node().as_deref() == Some(node));
        self.wait_for_responses();
    }

    /// Returns the number of boots since a moment after the last [`Self::assert_sound`].
    pub fn boots_since(&self, since: Moment) -> usize {
        self.guest.boots_since(since.at)
    }

    /// Returns the node on which the guest currently runs.
    pub fn current_node(&self) -> Option<String> {
        self.runs.snapshot().current_node("vm1")
    }

    /// Waits until the guest has started on `node` after `since` and responds. Returns the time until it started.
    #[track_caller]
    pub fn wait_for_restart_on(&self, node: &str, since: Moment) -> Duration {
        let what = format!("vm1 running on {node}");
        let ran = self.runs.wait(&what, WAIT_TIMEOUT, |seen| seen.first("vm1", node, true, since.at)).unwrap();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.guest.boots_since(since.at) == 0 {
            assert!(Instant::now() < deadline, "vm1 does not answer on {node}");
            self.guest.wait(1, WAIT_TIMEOUT).unwrap();
        }
        self.wait_for_responses();
        println!("vm1 runs on {node} after {:?}", ran - since.at);
        ran - since.at
    }

    /// Waits for a matching event of a node or instance after `since`, and returns it.
    #[track_caller]
    pub fn wait_for_event(
        &self,
        on: &str,
        of: &str,
        since: Moment,
        wanted: impl Fn(&HistoryEvent) -> bool,
    ) -> WhyEvent {
        let mut seen = Vec::new();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let node = self.cluster.at(on);
            let why = Api::of(&node).map(|api| api.call::<Why>(&Request::Why { name: of.to_owned() }));
            if let Ok(Ok(why)) = why {
                seen = why.events;
                seen.retain(|event| since.until(&event.record).is_some());
                if let Some(found) = seen.iter().find(|event| wanted(&event.record.what)) {
                    return found.clone();
                }
            }
            assert!(Instant::now() < deadline, "'cardume why {of}' does not report it: {seen:#?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Asserts that `cardume why` reports the node's death with its evidence, or its reboot before a declaration was
    /// needed, and the takeover and start of the guest.
    #[track_caller]
    pub fn assert_takeover_is_explained(&self, from: &str, to: &str, since: Moment) {
        let has_ended =
            |what: &HistoryEvent| matches!(what, HistoryEvent::NodeDead { .. } | HistoryEvent::NodeJoined { .. });
        let dead = self.wait_for_event(to, from, since, has_ended);
        assert!(dead.text.contains(from), "{}", dead.text);
        let taken = self.wait_for_event(to, "vm1", since, |what| matches!(what, HistoryEvent::TakenOver { .. }));
        assert!(taken.text.contains(from) && taken.text.contains(to), "{}", taken.text);
        let started = self.wait_for_event(to, "vm1", since, |what| matches!(what, HistoryEvent::Started { .. }));
        assert!(started.text.contains(to), "{}", started.text);
        let output = self.cluster.ok(to, "cardume why vm1");
        assert!(output.contains(&taken.text) && output.contains(&started.text), "{output}");
        println!("{}\n{}\n{}", dead.text, taken.text, started.text);
    }

    /// Asserts that the guest never ran twice and that all its acknowledged writes are on its disk.
    #[track_caller]
    pub fn assert_sound(&mut self) {
        self.wait_for_responses();
        assert_eq!(self.runs.snapshot().double_runs, Vec::<String>::new());
        let again = Continuity::start(&self.cluster.client().unwrap(), VM1).unwrap();
        let history = std::mem::replace(&mut self.guest, again).finish();
        assert_eq!(history.lost_write(), None);
        let primary = self.current_node().expect("it runs");
        self.cluster.assert_on_disk(&primary, "vm1", &history);
        self.wait_for_responses();
    }
}
