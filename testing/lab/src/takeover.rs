//! Measures a takeover from the moment of the fault, as seen by the guest's clients and in the cluster's event history.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use model::{Evidence, HistoryEvent, Record};
use protocol::wire::{Request, Why};

use crate::probe::{Continuity, FirstPing, History, RunWatch};
use crate::wait::eventually;
use crate::{Api, Lab};

/// The timeout for each expected event.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of guest responses to wait for before and after the fault.
const ANSWERS: usize = 10;

/// A point in time, on the monotonic and the wall clock.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    /// For comparison with the lab's observations.
    pub at: Instant,
    /// For comparison with the cluster's events: microseconds since the Unix epoch.
    wall: u64,
}

impl Moment {
    /// Returns the current time. For a fault, call it immediately before the injection.
    pub fn now() -> Moment {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Moment { at: Instant::now(), wall: u64::try_from(wall.as_micros()).unwrap_or(u64::MAX) }
    }

    /// Returns the time from this moment to an event, or `None` if the event came first.
    pub fn until(self, record: &Record) -> Option<Duration> {
        record.at.0.checked_sub(self.wall).map(Duration::from_micros)
    }
}

/// The recorded milestones of a takeover, as times since the fault.
#[derive(Debug, Clone)]
pub(crate) struct TakeoverTimes {
    /// When the node was declared dead.
    pub declared: Duration,
    /// The evidence that made the declaration safe.
    pub evidence: Evidence,
    /// When the guest was started on another node.
    pub started: Duration,
}

/// A guest that is probed while a fault is injected into its node.
#[derive(Debug)]
pub(crate) struct WatchedGuest {
    pub name: String,
    address: Ipv4Addr,
    service: Continuity,
    /// Started at the fault.
    ping: Option<FirstPing>,
}

/// What the guest's clients observed, as times since the fault.
#[derive(Debug)]
pub(crate) struct ClientView {
    /// The first ping reply.
    pub ping: Duration,
    /// The first response of the guest's service.
    pub answer: Duration,
    /// All responses of the service, including those before the fault.
    pub history: History,
}

impl WatchedGuest {
    /// Starts probing a guest and waits until it responds.
    pub fn start(lab: &Lab, name: &str, address: Ipv4Addr) -> anyhow::Result<WatchedGuest> {
        let service = Continuity::responding(lab, address, ANSWERS, WAIT_TIMEOUT)?;
        Ok(WatchedGuest { name: name.to_owned(), address, service, ping: None })
    }

    /// Starts pinging. Call it immediately after the fault, so that any reply comes from the new run.
    pub fn start_ping(&mut self, lab: &Lab) -> anyhow::Result<()> {
        self.ping = Some(FirstPing::start(&lab.client()?, self.address)?);
        Ok(())
    }

    /// Waits until the guest has rebooted and responds again, and returns the observations.
    pub fn finish(mut self, fault: Moment) -> anyhow::Result<ClientView> {
        let ping = self.ping.take().context("the guest is not pinged yet")?.wait(WAIT_TIMEOUT)?;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        // A response that was in flight at the fault does not belong to the new run.
        while self.service.boots_since(fault.at) == 0 {
            if Instant::now() > deadline {
                bail!("{} did not reboot and respond within {WAIT_TIMEOUT:?}", self.name);
            }
            self.service.wait(1, WAIT_TIMEOUT)?;
        }
        self.service.wait(ANSWERS, WAIT_TIMEOUT)?;
        let history = self.service.finish();
        if let Some(lost) = history.lost_write() {
            bail!("{}: {lost}", self.name);
        }
        let again = *history.boots_since(fault.at).first().context("the guest was not booted")?;
        Ok(ClientView { ping: ping.saturating_duration_since(fault.at), answer: again - fault.at, history })
    }
}

/// Polls `seen_by` until the cluster has recorded the takeover of `instance` from `node`, and returns its times.
pub(crate) fn recorded(
    lab: &Lab,
    seen_by: &str,
    node: &str,
    instance: &str,
    fault: Moment,
) -> anyhow::Result<TakeoverTimes> {
    let api = Api::of(&lab.node(seen_by)?)?;
    // Requests fail while a new master is being elected.
    let records = |name: &str| -> Vec<(Duration, HistoryEvent)> {
        let events = api.call::<Why>(&Request::Why { name: name.to_owned() }).map_or_else(|_| vec![], |why| why.events);
        events.into_iter().filter_map(|it| Some((fault.until(&it.record)?, it.record.what))).collect()
    };
    eventually("'cardume why' reports the takeover", WAIT_TIMEOUT, || {
        let dead = records(node).into_iter().find_map(|(at, what)| match what {
            HistoryEvent::NodeDead { evidence, .. } => Some((at, evidence)),
            _ => None,
        });
        let started = records(instance).into_iter().find_map(|(at, what)| match what {
            HistoryEvent::Started { .. } => Some(at),
            _ => None,
        });
        let (declared, evidence) = dead.with_context(|| format!("{node} was not declared dead"))?;
        let started = started.with_context(|| format!("{instance} was not started elsewhere"))?;
        Ok(TakeoverTimes { declared, evidence, started })
    })
}

/// Waits until the guest's process appears on a node after the fault, so its disks have been promoted there.
pub(crate) fn promoted(runs: &RunWatch, guest: &str, node: &str, fault: Moment) -> anyhow::Result<Duration> {
    let what = format!("{guest} starting on {node}");
    let at = runs.wait(&what, WAIT_TIMEOUT, |seen| seen.first(guest, node, true, fault.at))?;
    Ok(at - fault.at)
}
