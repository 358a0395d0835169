//! Runs the DHCP server and the name servers that the plan asks for.

use network::{dhcp, dns};
use protocol::Failure;
use tokio::sync::watch;

use super::{Applied, Networks, Part, REPAIR_INTERVAL};

/// Answers DHCP while an instance that may run here has a lease.
pub(super) async fn dhcp(networks: &Networks, mut plans: Applied) {
    let current = plans.clone();
    while plans.wait_for(|plan| !plan.leases.is_empty()).await.is_ok() {
        let Err(error) = tokio::select! {
            _ = plans.wait_for(|plan| plan.leases.is_empty()) => continue,
            outcome = dhcp::serve(|interface, mac| current.borrow().lease(interface, mac)) => outcome,
        };
        report(networks, Part::Dhcp, format!("the DHCP server failed: {error}")).await;
    }
}

/// Answers DNS on the gateways' addresses while the node has them.
pub(super) async fn dns(networks: &Networks, mut plans: Applied) {
    loop {
        let zones = Vec::from_iter(plans.borrow_and_update().gateway.zones.iter().cloned().map(watch::Sender::new));
        let servers = zones.iter().map(async |zone| {
            loop {
                let Err(error) = dns::serve(zone.subscribe()).await;
                let text = format!("cannot answer DNS on {}, port 53: {error}", zone.borrow().server);
                report(networks, Part::Dns, text).await;
            }
        });
        // Ends when other addresses are needed. New names need no new sockets.
        let updates = async {
            while plans.changed().await.is_ok() {
                let new = plans.borrow_and_update().gateway.zones.clone();
                if !new.iter().map(|it| it.server).eq(zones.iter().map(|it| it.borrow().server)) {
                    return;
                }
                zones.iter().zip(new).for_each(|(zone, new)| drop(zone.send_replace(new)));
            }
        };
        tokio::select! {
            () = updates => {}
            _ = futures::future::join_all(servers), if !zones.is_empty() => {}
        }
        networks.record(Part::Dns, Ok(()));
        // Lets the cancelled queries release their sockets.
        tokio::task::yield_now().await;
    }
}

/// Reports a server's failure until its next attempt is due.
async fn report(networks: &Networks, part: Part, text: String) {
    networks.record(part, Err(Failure::failed(text)));
    tokio::time::sleep(REPAIR_INTERVAL).await;
    networks.record(part, Ok(()));
}
