//! What the daemon tells its guard, as the state and the hypervisors have it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use guard::{ClusterAddress, Surroundings};
use model::{Life, State, Uuid};

use crate::member::Member;

/// How often the hypervisors are looked at while the state stays as it is.
const LOOK: Duration = Duration::from_secs(1);
/// The pause after a look that took a while.
const REST: Duration = Duration::from_millis(50);

/// Keeps the guard informed while this node is a member.
pub async fn attend(member: Arc<Member>) {
    let mut views = member.log.watch_configuration();
    let mut certificates = member.certificates.changed.subscribe();
    member.agent.arming.read();
    loop {
        let state = Arc::clone(&views.borrow_and_update().state);
        let guard = &member.agent.guard;
        // Before its first entry the log knows of nobody.
        if let Some(identity) = identity(&state, &member) {
            guard.identify(Some(identity));
            guard.surround(surroundings(&state, member.config.node_port, *certificates.borrow_and_update()));
            member.agent.follow_arming(&state, member.id).await;
            member.end_standbys(&state).await;
            let begun = Instant::now();
            member.agent.tell_runs(&state).await;
            // With thousands of instances this would take a core while jobs run. A run that begins does not wait for it.
            if begun.elapsed() > Duration::from_millis(1) {
                tokio::time::sleep(REST).await;
            }
        }
        tokio::select! {
            changed = tokio::time::timeout(LOOK, views.changed()) => if matches!(changed, Ok(Err(_))) { return },
            _ = certificates.changed() => {}
        }
    }
}

/// As whom the lease is asked for: with the life of this boot, if there is one that was not declared dead.
fn identity(state: &State, member: &Member) -> Option<ha_rules::guard::Identity> {
    let own = state.nodes.get(&member.id)?;
    let life = if own.boot == member.config.boot && !own.dead { own.life } else { Life(0) };
    Some(ha_rules::guard::Identity { inc: state.incarnation, node: member.id, life })
}

fn surroundings(state: &State, port: u16, certificates: Option<Uuid>) -> Surroundings {
    let masters = state.nodes.iter().filter(|(_, node)| node.may_be_master());
    let with_two = masters.clone().filter(|(_, node)| node.secondary_ip != node.primary_ip);
    Surroundings {
        certificates,
        secondary: with_two.map(|(id, node)| (*id, SocketAddr::from((node.secondary_ip, port)))).collect(),
        nodes: masters.map(|(id, node)| (*id, SocketAddr::from((node.primary_ip, port)))).collect(),
        address: state.cluster.as_ref().map(|cluster| ClusterAddress {
            address: cluster.address,
            netmask: cluster.netmask,
            netdev: cluster.netdev.clone(),
        }),
    }
}
