//! Which of the steps that protect a new cluster are done.

use std::collections::BTreeSet;

use model::alert::Channel;
use model::backup::{Access, BootVerdict, EXEMPT_TAG};
use model::{Level, NodeId, Provision, State, Timestamp};
use protocol::checklist::{Checklist, Item, Step};

/// For how many seconds a cluster counts as new.
const NEW_S: u64 = 30 * 86_400;

/// Returns the checklist. `voters` are the voting members of the Raft configuration.
pub fn report(state: &State, voters: &BTreeSet<NodeId>, now: Timestamp) -> Checklist {
    let servers = state.nodes.values().filter(|node| node.vm_capable && !node.offline).count();
    let writable =
        Vec::from_iter(state.backups.targets.iter().filter(|(_, target)| target.repository.access != Access::ReadOnly));
    let unchecked = writable.iter().filter(|(_, target)| !target.health.is_key_checked);
    let unchecked = Vec::from_iter(unchecked.map(|(name, _)| (*name).clone()));
    // A heartbeat only tells that the cluster has a master.
    let mut receivers =
        state.alerts.targets.values().filter(|target| !matches!(target.channel, Channel::Heartbeat { .. }));
    let item = |step, done| Item { step, done, targets: Vec::new() };
    let mut items = vec![
        item(Step::SecondServer, servers >= 2),
        item(Step::Witness, voters.len() >= 3),
        item(Step::BackupTarget, !writable.is_empty()),
        Item { step: Step::BackupKey, done: !writable.is_empty() && unchecked.is_empty(), targets: unchecked },
        item(Step::Schedule, are_all_scheduled(state)),
        item(Step::BootTest, has_boot_tests(state)),
        item(Step::Alerts, receivers.any(|target| target.failure.is_none())),
        item(Step::Drill, state.drills.results.last().is_some_and(|drill| drill.failure.is_none())),
    ];
    items.retain(|item| item.step != Step::BootTest || state.level >= Level::BOOT_TESTS);
    Checklist { is_new: state.cluster.as_ref().is_some_and(|cluster| now < cluster.ctime.plus_seconds(NEW_S)), items }
}

fn has_boot_tests(state: &State) -> bool {
    let own = state.instances.keys().filter(|id| !state.sites.is_copy(**id));
    state.backups.schedules.values().any(|schedule| schedule.boot_test.is_some())
        && own.filter_map(|id| state.backups.boot_test(*id)).any(|test| test.verdict == BootVerdict::Passed)
}

fn are_all_scheduled(state: &State) -> bool {
    let schedules = || state.backups.schedules.values();
    let needs_backups = |instance: &&model::Instance| {
        !matches!(instance.provision, Provision::Creating(_) | Provision::Removing(_))
            && !instance.tags.contains(EXEMPT_TAG)
            && !state.is_canary(instance.id)
    };
    let instances = Vec::from_iter(state.instances.values().filter(needs_backups));
    let is_covered = |instance: &&model::Instance| schedules().any(|schedule| schedule.covers(instance));
    schedules().any(|schedule| schedule.covers_all()) || (!instances.is_empty() && instances.iter().all(is_covered))
}
