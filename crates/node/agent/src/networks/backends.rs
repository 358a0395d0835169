//! Checks the backends of services from the gateway node, and loads the rules for those that are up.
//!
//! All backends are checked at once, in rounds of [`CHECK_INTERVAL`]. A backend is up if it passed one of the last two
//! rounds, so one that dies is out of the rules within three. Until its first round, a new daemon leaves the rules alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use model::InstanceId;
use model::service::Check;
use network::nft::{self, Loader, VirtualService};
use network::sysctl;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep_until, timeout};

use super::plan::PlannedService;
use super::{Applied, Networks, Part, REPAIR_INTERVAL};
use crate::to_failure;

/// The interval between checks, and their timeout.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of rounds that count as failed after a rejected datagram. Linux sends a peer about one ICMP error a second,
/// so a closed UDP port looks open in between.
const REJECTION_ROUNDS: u64 = 10;

/// A service's name and one of its backends.
type Key = (String, InstanceId);

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Passed,
    Failed,
    /// An ICMP error says that the UDP port is closed.
    Rejected,
}

/// The outcomes of recent rounds.
#[derive(Default)]
struct Health {
    round: u64,
    passed: BTreeSet<Key>,
    rejected_in: BTreeMap<Key, u64>,
}

impl Health {
    /// Records a round, and returns the backends that are up.
    fn record(&mut self, outcomes: &[(Key, Outcome)]) -> BTreeSet<Key> {
        let with = |wanted| outcomes.iter().filter(move |(_, it)| *it == wanted).map(|(key, _)| key.clone());
        self.round += 1;
        self.rejected_in.extend(with(Outcome::Rejected).map(|key| (key, self.round)));
        self.rejected_in.retain(|_, round| self.round < *round + REJECTION_ROUNDS);
        let passed = with(Outcome::Passed).filter(|key| !self.rejected_in.contains_key(key)).collect();
        &std::mem::replace(&mut self.passed, passed) | &self.passed
    }
}

pub(super) async fn balance(networks: &Networks, mut plans: Applied) {
    let (mut rules, mut health) = (Rules::default(), Health::default());
    let _ = plans.changed().await;
    loop {
        let (plan, next_round) = (plans.borrow_and_update().clone(), Instant::now() + CHECK_INTERVAL);
        let healthy = health.record(&check_all(&plan.gateway.services).await);
        if rules.services.is_empty() && !plan.gateway.services.is_empty() {
            // The previous daemon's rules may have sent UDP flows to any of the backends.
            let with_all = |it: &PlannedService| VirtualService {
                targets: it.backends.iter().map(|(_, target)| *target).collect(),
                ..it.rule.clone()
            };
            (rules.services, rules.loaded_at) = (plan.gateway.services.values().map(with_all).collect(), None);
        }
        let (mut services, mut up) = (Vec::new(), BTreeMap::new());
        for (name, service) in &plan.gateway.services {
            let backends = service.backends.iter().filter(|(id, _)| healthy.contains(&(name.clone(), *id)));
            let (ids, targets) = backends.copied().unzip();
            services.push(VirtualService { targets, ..service.rule.clone() });
            up.insert(name.clone(), ids);
        }
        let has_worked = networks.record(Part::Services, rules.load(services).await.map_err(to_failure));
        *networks.up.lock() = up;
        if has_worked && plan.gateway.services.is_empty() {
            let _ = plans.changed().await;
        } else {
            sleep_until(next_round).await;
        }
    }
}

/// The rules that this daemon has loaded.
#[derive(Default)]
struct Rules {
    loader: Loader,
    services: Vec<VirtualService>,
    /// When they were last known to be in the kernel.
    loaded_at: Option<Instant>,
}

impl Rules {
    async fn load(&mut self, services: Vec<VirtualService>) -> Result<(), network::Error> {
        if services == self.services && self.loaded_at.is_some_and(|at| at.elapsed() < REPAIR_INTERVAL) {
            return Ok(());
        }
        self.loader.verify().await?;
        let mut stale = &udp_paths(&self.services) - &udp_paths(&services);
        if !self.loader.is_loaded() {
            // A flow that began without the rules is tracked without translation.
            stale.extend(services.iter().filter(|it| it.udp).map(|it| (it.address, it.address)));
        }
        self.loaded_at = None;
        self.loader.load(nft::services_script(&services)).await?;
        for (service, backend) in stale {
            nft::forget_udp_flows(service, backend).await?;
        }
        self.services = services;
        if !self.services.is_empty() {
            sysctl::check_no_bridge_filtering()?;
        }
        self.loaded_at = Some(Instant::now());
        Ok(())
    }
}

/// Returns the pairs of a UDP service's address and a backend's.
fn udp_paths(services: &[VirtualService]) -> BTreeSet<(SocketAddrV4, SocketAddrV4)> {
    let udp = services.iter().filter(|it| it.udp);
    udp.flat_map(|it| it.targets.iter().map(|to| (it.address, SocketAddrV4::new(to.address, it.backend_port))))
        .collect()
}

async fn check_all(services: &BTreeMap<String, PlannedService>) -> Vec<(Key, Outcome)> {
    let checks = services.iter().flat_map(|(name, service)| {
        service.backends.iter().map(move |(id, target)| async move {
            let outcome = timeout(CHECK_INTERVAL, check(service, target.address)).await;
            ((name.clone(), *id), outcome.ok().and_then(Result::ok).unwrap_or(Outcome::Failed))
        })
    });
    futures::future::join_all(checks).await
}

async fn check(service: &PlannedService, host: Ipv4Addr) -> io::Result<Outcome> {
    match (&service.check, service.rule.backend_port) {
        (Check::None, _) => Ok(Outcome::Passed),
        (Check::Auto, port) if service.rule.udp => {
            // An open UDP port need not answer, so silence proves nothing. Any answer over TCP shows that the guest is
            // alive, and that the ICMP error for a closed UDP port would have arrived by now.
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
            socket.connect((host, port)).await?;
            socket.send(&[]).await?;
            match TcpStream::connect((host, port)).await {
                Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error),
                _ => Ok(socket.take_error()?.map_or(Outcome::Passed, |_| Outcome::Rejected)),
            }
        }
        (Check::Auto, port) | (&Check::Tcp(port), _) => TcpStream::connect((host, port)).await.map(|_| Outcome::Passed),
        (Check::Http(port, path), _) => {
            Ok(if answers_http(host, *port, path).await? { Outcome::Passed } else { Outcome::Failed })
        }
    }
}

/// Returns whether a request has a status of 200 to 399.
pub(crate) async fn answers_http(host: Ipv4Addr, port: u16, path: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect((host, port)).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}:{port}\r\n\r\n").as_bytes()).await?;
    let mut start = [0; "HTTP/1.x 2".len()];
    stream.read_exact(&mut start).await?;
    Ok(start.starts_with(b"HTTP/1.") && matches!(start, [.., b' ', b'2' | b'3']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_is_tolerated_and_rate_limited_rejections_keep_a_backend_down() {
        for (rounds, expected) in [("fpfpffp", "-++++-+"), ("prprprppppppppppp", "++-------------++")] {
            let (mut health, key) = (Health::default(), ("dns".to_owned(), InstanceId(model::Uuid::from_u128(1))));
            let outcome = |round| [Outcome::Passed, Outcome::Failed, Outcome::Rejected]["pfr".find(round).unwrap()];
            let is_up = |round| if health.record(&[(key.clone(), outcome(round))]).is_empty() { '-' } else { '+' };
            assert_eq!(String::from_iter(rounds.chars().map(is_up)), expected);
        }
    }
}
