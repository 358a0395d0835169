//! The recent load of instances. Each node samples its own guests into memory, so a restart of its daemon loses that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use agent::{Agent, Member};
use futures::future::join_all;
use metrics::Guest;
use model::{NodeId, Timestamp};
use protocol::Failure;
use protocol::load::{LoadSample, SAMPLE_INTERVAL_S};
use rpc::Lane;

/// Path on the node port: the samples of the instance that the request names.
pub(crate) const PATH: &str = "/load";

const NODE_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Samples this node's guests, forever.
pub(crate) async fn record(member: Arc<Member>, agent: Arc<Agent>) {
    let (mut previous, mut since) = (BTreeMap::<String, Guest>::new(), agent::now());
    loop {
        tokio::time::sleep(Duration::from_secs(SAMPLE_INTERVAL_S)).await;
        let state = member.state();
        let has_guests = state.instances.values().any(|it| it.primary == member.id && it.run.is_some());
        let guests = if has_guests { agent.observer.guest_usage(state).await } else { Vec::new() };
        let at = agent::now();
        let new =
            guests.iter().filter_map(|it| Some((it.name.clone(), sample(previous.get(&it.name)?, it, since, at)?)));
        agent.observer.load().add(new, at);
        (previous, since) = (guests.into_iter().map(|it| (it.name.clone(), it)).collect(), at);
    }
}

/// Returns the rates between two readings, or `None` if a counter or the clock went back, as after a restart.
fn sample(before: &Guest, after: &Guest, since: Timestamp, at: Timestamp) -> Option<LoadSample> {
    let seconds = at.0.checked_sub(since.0).filter(|micros| *micros > 0)? as f32 / 1e6;
    let rate = |counter: &dyn Fn(&Guest) -> u64| Some(counter(after).checked_sub(counter(before))? as f32 / seconds);
    let disks = |direction: usize| rate(&|guest| guest.disks.iter().map(|(_, io)| io.bytes[direction]).sum());
    let nics = |direction: usize| rate(&|guest| guest.nics.iter().map(|(_, both)| both[direction].bytes).sum());
    let cpu_ms = rate(&|guest| guest.cpu.unwrap_or_default().as_millis() as u64)?;
    Some(LoadSample {
        at,
        cpu_percent: cpu_ms / 10.0 / after.vcpus.max(1) as f32,
        memory: after.resident_bytes.unwrap_or(after.memory_bytes) as f32,
        read: disks(0)?,
        written: disks(1)?,
        received: nics(0)?,
        sent: nics(1)?,
    })
}

/// Merges the samples of an instance's nodes, so that they continue across a migration. A silent node leaves a gap.
pub(crate) async fn collect(member: &Member, agent: &Agent, name: &str) -> Result<Vec<LoadSample>, Failure> {
    let state = member.state();
    let instance = state.find_instance(name)?;
    let name = instance.name.as_str();
    let ask = |node: NodeId| async move {
        if node == member.id {
            return Some(agent.observer.load().of(name));
        }
        let (address, request) = (member.address_of(node)?, member.envelope(name.to_owned()));
        member.client.call_json(node.0, address, Lane::Control, PATH, &request, NODE_QUERY_TIMEOUT).await.ok()
    };
    let nodes = std::iter::once(&instance.primary).chain(&instance.secondaries).copied();
    let nodes: Vec<NodeId> = nodes.filter(|node| state.live(*node).is_some()).collect();
    let mut samples: Vec<LoadSample> =
        join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().flatten().collect();
    // An earlier instance may have had the same name.
    samples.retain(|sample| sample.at >= instance.ctime);
    samples.sort_by_key(|sample| sample.at);
    Ok(samples)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_rates_that_skip_a_restart() {
        let guest = |cpu_s| Guest { vcpus: 2, cpu: Some(Duration::from_secs(cpu_s)), ..Guest::default() };
        let (since, at) = (Timestamp(0), Timestamp(10_000_000));
        let busy = sample(&guest(1), &guest(6), since, at).unwrap();
        assert_eq!(busy.cpu_percent, 25.0);
        assert_eq!(sample(&guest(6), &guest(1), since, at), None);
    }
}
