//! Keeps the addresses of gateways and services on the gateway node, while it may run guests (protocol, 8.9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use network::address::{self, Floating};
use network::arp::{self, Announcement};
use protocol::Failure;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Applied, Networks, Part, Plan, netlink};
use crate::member::Member;
use crate::to_failure;

const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a daemon that has stalled to learn of its lease. It may be long, since no safety rule rests on the addresses.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// On an armed node, the kernel removes an address this long after the daemon last refreshed it. That covers a restart.
const ADDRESS_TTL: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between announcements, for neighbours that missed the first one or have heard from the previous holder since.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(10);

type Announcements = BTreeMap<Floating, (Instant, Announcement)>;

/// Adds and removes the addresses. Publishes the plan in `holding` while the node has them, and else an empty one.
pub(super) async fn hold(member: &Member, networks: &Networks, mut plans: Applied, holding: watch::Sender<Arc<Plan>>) {
    let (lease, nothing) = (&networks.lease, Arc::new(Plan::default()));
    let (mut announcements, mut refresh_at) = (Announcements::new(), Instant::now());
    let mut check_due = guard::boottime();
    loop {
        let has_lease = lease.guard().check_lease(check_due, CATCH_UP_TIMEOUT).await;
        check_due = guard::boottime() + LEASE_CHECK_INTERVAL;
        let planned = plans.borrow_and_update().clone();
        let is_gateway = member.generation().is_some() && member.state().gateway_node() == Some(member.id);
        let needs_lease = lease.is_enforced();
        let plan = if is_gateway && (!needs_lease || has_lease) { &planned } else { &nothing };
        let is_new = !Arc::ptr_eq(plan, &holding.borrow());
        let mut has_failed = false;
        if is_new || Instant::now() >= refresh_at {
            let outcome = set(&plan.gateway.addresses, needs_lease.then_some(ADDRESS_TTL), &mut announcements).await;
            has_failed = !networks.record(Part::Addresses, outcome);
            refresh_at = Instant::now() + REFRESH_INTERVAL;
        }
        if is_new {
            holding.send_replace(plan.clone());
        }
        tokio::select! {
            _ = plans.changed() => {}
            () = guard::next_tick(LEASE_CHECK_INTERVAL), if !planned.gateway.addresses.is_empty() => {}
            () = tokio::time::sleep_until(refresh_at), if has_failed => {}
        }
    }
}

pub(super) async fn remove_all() -> Result<(), Failure> {
    set(&BTreeSet::new(), None, &mut Announcements::new()).await
}

async fn set(wanted: &BTreeSet<Floating>, ttl: Option<Duration>, announced: &mut Announcements) -> Result<(), Failure> {
    announced.retain(|it, (since, _)| wanted.contains(it) && since.elapsed() < ANNOUNCEMENT_INTERVAL);
    let net = netlink()?;
    let mut outcome = address::retain_floating(&net, wanted).await;
    // Before the announcements, which teach the other servers where it is.
    outcome = outcome.and(network::gateway_mac::set(&net, wanted).await);
    for it in wanted {
        let added = async {
            it.add(&net, ttl).await?;
            if !announced.contains_key(it) {
                announced.insert(it.clone(), (Instant::now(), arp::announce(&net, &it.interface, it.address).await?));
            }
            Ok(())
        };
        // One missing interface must not let the other addresses expire.
        outcome = outcome.and(added.await);
    }
    outcome.map_err(to_failure)
}
