//! Reports the guests' file systems that are nearly full, for the problem `guest_fs_full`.

use std::collections::BTreeMap;
use std::time::Duration;

use hypervisor::GuestAgentState;
use model::health::ProblemId;
use model::{Level, RunId};
use protocol::health::Code;
use protocol::usage::GuestFileSystem;
use tokio::time::Instant;

use super::Observer;
use crate::SharedProbes;
use crate::member::Member;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A guest whose agent has not run for this long has none, and is not just rebooting. Its problem could never end.
const NO_AGENT_THRESHOLD: Duration = Duration::from_secs(600);

/// Runs while this node is a member.
pub(crate) async fn watch(member: &Member, observer: &Observer, probes: &SharedProbes) {
    let (hypervisors, mut without_agent) = (&observer.hypervisors, BTreeMap::<RunId, Instant>::new());
    loop {
        guard::next_tick(CHECK_INTERVAL).await;
        let state = member.state();
        if state.level < Level::GUEST_USAGE {
            continue;
        }
        let (before, mut reported) = (std::mem::take(&mut without_agent), BTreeMap::new());
        for instance in state.instances.values().filter(|instance| instance.primary == member.id) {
            let Some(run) = instance.run else { continue };
            // The master gets this every two seconds, so it has only the guests whose problem may begin or end.
            let is_open = state.problems.contains_key(&ProblemId::new(Code::GuestFsFull.as_str(), &instance.name));
            if let Some(all) = hypervisors.guest_file_systems(run) {
                let fullest = GuestFileSystem::fullest(&all);
                if is_open || fullest.is_some_and(|it| it.used_percent() >= GuestFileSystem::CLEARED_PERCENT) {
                    reported.insert(run, fullest.cloned());
                }
            } else if is_open && hypervisors.guest_report(run).is_none_or(|it| it.agent == GuestAgentState::NotRunning)
            {
                let since = before.get(&run).copied().unwrap_or_else(Instant::now);
                without_agent.insert(run, since);
                reported.extend((since.elapsed() >= NO_AGENT_THRESHOLD).then_some((run, None)));
            }
        }
        probes.lock().guest_file_systems = reported;
    }
}
