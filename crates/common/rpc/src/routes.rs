//! Calls to a node that has an address on each of two networks (protocol, N1 and N2).
//!
//! A failed network drops packets silently. A request that may safely arrive twice is therefore *hedged*: if no
//! response comes soon, it is also sent on the other network. Any other request is sent once, on a network that has
//! just carried a response.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{Client, Lane};
use crate::fault::CallError;

/// A no-op call. Any response proves that the network works, even the error from a version that lacks this path.
pub const PING_PATH: &str = "/ping";

/// Delay before the other network is tried too; capped at a third of the deadline.
const HEDGE_DELAY: Duration = Duration::from_millis(50);
/// The hedge delay for long transfers, which should not switch networks because of one late response.
const BULK_HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long an answer counts as proof that its network works.
const PROOF_TTL: Duration = Duration::from_millis(200);
/// Interval for preferring an overtaken network again, and for probing the network of a long call.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of such a probe.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes that have two addresses, and what is known of each address.
#[derive(Default)]
pub(crate) struct Routes(HashMap<u64, [Route; 2]>);

#[derive(Clone, Copy)]
struct Route {
    addr: SocketAddr,
    answered: Option<Instant>,
    /// When the other network last answered first, if this one has not answered since.
    overtaken: Option<Instant>,
}

impl Route {
    fn is_overtaken(&self) -> bool {
        self.overtaken.is_some_and(|at| at.elapsed() < CHECK_INTERVAL)
    }

    fn is_proven(&self) -> bool {
        self.overtaken.is_none() && self.answered.is_some_and(|at| at.elapsed() < PROOF_TTL)
    }
}

impl Routes {
    pub(crate) fn replace(&mut self, nodes: impl IntoIterator<Item = (u64, [SocketAddr; 2])>) {
        let mut known = std::mem::take(&mut self.0);
        for (node, addrs) in nodes.into_iter().filter(|(_, [one, other])| one != other) {
            let kept = known.remove(&node).filter(|routes| routes.map(|route| route.addr) == addrs);
            self.0.insert(node, kept.unwrap_or(addrs.map(|addr| Route { addr, answered: None, overtaken: None })));
        }
    }

    /// The route to that address, and the node's other one.
    fn pair(&self, node: u64, addr: SocketAddr) -> Option<[Route; 2]> {
        let [one, other] = *self.0.get(&node)?;
        [[one, other], [other, one]].into_iter().find(|[first, _]| first.addr == addr)
    }

    fn change(&mut self, node: u64, addr: SocketAddr, change: impl FnOnce(&mut Route)) {
        if let Some(route) = self.0.get_mut(&node).and_then(|routes| routes.iter_mut().find(|it| it.addr == addr)) {
            change(route);
        }
    }

    pub(crate) fn answered(&mut self, node: u64, addr: SocketAddr) {
        self.change(node, addr, |route| (route.answered, route.overtaken) = (Some(Instant::now()), None));
    }
}

type Outcome = Result<Bytes, CallError>;

fn is_answer(outcome: &Outcome) -> bool {
    matches!(outcome, Ok(_) | Err(CallError::Refused { .. }))
}

impl Client {
    /// Calls `path` of a node and returns the body of its answer. `within` bounds everything, connecting included.
    ///
    /// Where the node has [another address](Self::set_routes), that is used when `addr` does not answer. Then a request of
    /// [`Lane::Raft`] or [`Lane::Lease`] may arrive twice; one of the other lanes never does.
    pub async fn call(
        &self,
        node: u64,
        addr: SocketAddr,
        lane: Lane,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let Some(pair) = self.routes().pair(node, addr) else {
            return self.call_at(node, addr, lane, path, body, within).await;
        };
        if matches!(lane, Lane::Raft | Lane::Lease) {
            return self.hedge(node, pair, lane, path, body, within).await.1;
        }
        let (used, left) = self.choose(node, addr, lane, path, within).await?;
        let other = if used == addr { pair[1].addr } else { addr };
        // A connection that is waiting for a response sends nothing, so it would not notice a network failure.
        let network_is_lost = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                if !self.answers_at(node, used, CHECK_TIMEOUT).await
                    && self.answers_at(node, other, CHECK_TIMEOUT).await
                {
                    self.routes().change(node, used, |route| route.overtaken = Some(Instant::now()));
                    // Probe again, in case the node itself was down and has just returned.
                    if !self.answers_at(node, used, CHECK_INTERVAL).await {
                        return;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            outcome = self.call_at(node, used, lane, path, body, left) => outcome,
            () = network_is_lost => {
                let source = format!("the node answers only at {other}").into();
                Err(CallError::Lost { node, addr: used, path: path.to_owned(), source })
            }
        }
    }

    /// Whether the node answers at exactly that address.
    pub async fn answers_at(&self, node: u64, addr: SocketAddr, within: Duration) -> bool {
        is_answer(&self.call_at(node, addr, Lane::Control, PING_PATH, Bytes::new(), within).await)
    }

    /// Whether a request that fills a jumbo frame reaches the node at exactly that address.
    pub async fn receives_large_packets_at(&self, node: u64, addr: SocketAddr, within: Duration) -> bool {
        static PADDING: [u8; 9216] = [b' '; 9216];
        is_answer(&self.call_at(node, addr, Lane::Bulk, PING_PATH, Bytes::from_static(&PADDING), within).await)
    }

    /// Chooses the address for a request that must not arrive twice. Also returns the remainder of `within`.
    pub(crate) async fn choose(
        &self,
        node: u64,
        addr: SocketAddr,
        lane: Lane,
        path: &str,
        within: Duration,
    ) -> Result<(SocketAddr, Duration), CallError> {
        let Some(mut pair) = self.routes().pair(node, addr) else { return Ok((addr, within)) };
        if lane == Lane::Bulk {
            pair[0].overtaken = None;
        } else if let Some(proven) = pair.get(usize::from(pair[0].is_overtaken())).filter(|route| route.is_proven()) {
            return Ok((proven.addr, within));
        }
        let begun = Instant::now();
        match self.hedge(node, pair, lane, PING_PATH, Bytes::new(), within).await {
            (_, Err(error @ CallError::NotSent { .. })) => Err(error),
            (_, Err(CallError::Deadline { .. })) => {
                Err(CallError::Deadline { node, addr, path: path.to_owned(), within, sent: false })
            }
            (chosen, _) => Ok((chosen, within.saturating_sub(begun.elapsed()))),
        }
    }

    /// Returns the first response on either network, and the address that gave it.
    async fn hedge(
        &self,
        node: u64,
        [wanted, other]: [Route; 2],
        lane: Lane,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> (SocketAddr, Outcome) {
        let [first, second] = if wanted.is_overtaken() { [other.addr, wanted.addr] } else { [wanted.addr, other.addr] };
        let begun = Instant::now();
        let (sender, mut outcomes) = mpsc::unbounded_channel();
        // Separate tasks let the slower call complete too, so that its connection is kept.
        let send = move |addr: SocketAddr| {
            let (client, path, body, sender) = (self.clone(), path.to_owned(), body.clone(), sender.clone());
            let left = within.saturating_sub(begun.elapsed());
            tokio::spawn(async move {
                // The receiver is gone if the other response came first.
                let _ = sender.send((addr, client.call_at(node, addr, lane, &path, body, left).await));
            });
        };
        send(first);
        let delay = if lane == Lane::Bulk { BULK_HEDGE_DELAY } else { HEDGE_DELAY };
        let mut failure = match timeout(delay.min(within / 3), outcomes.recv()).await {
            Ok(Some((addr, outcome))) if is_answer(&outcome) => return (addr, outcome),
            Ok(failure) => failure,
            Err(_) => None,
        };
        send(second);
        drop(send);
        while let Some((addr, outcome)) = outcomes.recv().await {
            if is_answer(&outcome) {
                if addr == second {
                    self.routes().change(node, first, |route| route.overtaken = Some(Instant::now()));
                }
                return (addr, outcome);
            }
            // A request that may have arrived must not be reported as never sent. Otherwise, report the error of the
            // preferred address.
            let rank = |addr: SocketAddr, outcome: &Outcome| {
                (outcome.as_ref().is_err_and(|error| !error.never_sent()), addr == wanted.addr)
            };
            if failure.as_ref().is_none_or(|(before, failed)| rank(addr, &outcome) > rank(*before, failed)) {
                failure = Some((addr, outcome));
            }
        }
        // Without any outcome the runtime is shutting down.
        let late = || CallError::Deadline { node, addr: first, path: path.to_owned(), within, sent: true };
        failure.unwrap_or_else(|| (first, Err(late())))
    }
}
