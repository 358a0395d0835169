//! The list of standby copies, and the decision which of their jobs to queue or to abort.

use model::backup::{BootVerdict, Failed};
use model::instance_list::InstanceList;
use model::standby::{Promotion, StandbyCopy};
use model::{Command, Instance, Job, JobStatus, State, SystemUser, Timestamp};
use protocol::Opcode;
use protocol::backups::BackupEntry;
use protocol::format::natural_cmp;
use protocol::health::Code;
use protocol::op::{OpId, StandbyFollow, StandbyUpdate, system_job};
use protocol::standby::{CopyInfo, CopyState, age_s, has_lost_undo, held_damage, missing_copies, wanted_backup};

/// Maximum number of unfinished updates.
const MAX_UPDATES: usize = 2;
/// Seconds after which a failed or cancelled update is tried again.
const RETRY_DELAY_S: u64 = 300;

pub(crate) fn copies(state: &State) -> impl Iterator<Item = (&Instance, &StandbyCopy)> {
    state.sites.copies.iter().filter_map(|(id, copy)| Some((state.instances.get(id)?, copy)))
}

/// Returns whether a copy follows a source that may have written for longer than is allowed.
pub(crate) fn is_stale(state: &State, instance: &Instance, copy: &StandbyCopy, now: Timestamp) -> bool {
    copy.settings.source.is_some()
        && !state.sites.is_final(instance.id)
        && copy
            .content
            .as_ref()
            .is_some_and(|held| age_s(held.time, now).is_none_or(|age| age > copy.settings.max_age_s))
}

/// Returns the failure of a copy's last update, or else of its last test. A newer backup does not clear that of a test,
/// since the cause may be at this site.
fn last_failure(state: &State, instance: &Instance, copy: &StandbyCopy) -> Option<Failed> {
    let test = state.backups.boot_test(instance.id).filter(|test| test.verdict == BootVerdict::Failed);
    copy.failure.clone().or_else(|| test.map(|test| Failed { at: test.at, job: test.job, text: test.text.clone() }))
}

/// Returns a sentence about a copy's failed job, and the arguments of `cardume standby` that repeat it.
pub(crate) fn failure_of(state: &State, instance: &Instance, copy: &StandbyCopy) -> Option<(String, String)> {
    let (failed, name, target) = (last_failure(state, instance, copy)?, &instance.name, &copy.settings.target);
    let (what, command) = match (&copy.content, &copy.settings.source) {
        _ if copy.failure.is_none() => ("The test of the standby copy", "test".into()),
        (None, None) => ("The handover of", format!("handover --target {target}")),
        (None, Some(_)) => ("The last backup of", format!("add --target {target}")),
        (Some(_), _) => ("The update of the standby copy", "update".into()),
    };
    Some((format!("{what} {name} (job {}) failed: {}.", failed.job, failed.text), command))
}

/// Only a node knows of a missing bridge, so that part comes from the recorded problems.
fn problem_of(state: &State, instance: &Instance, copy: &StandbyCopy) -> Option<String> {
    let bridge =
        crate::health::recorded(state, Code::StandbyBridgeMissing, &instance.name).map(|problem| problem.text.clone());
    let failure = failure_of(state, instance, copy).map(|(text, _)| text);
    failure.into_iter().chain(bridge).reduce(|one, other| format!("{one} {other}"))
}

/// Returns all copies, sorted by name.
pub fn list(state: &State, now: Timestamp) -> Vec<CopyInfo> {
    let info = |(instance, copy): (&Instance, &StandbyCopy)| CopyInfo {
        instance: instance.name.clone(),
        target: copy.settings.target.clone(),
        source: copy.settings.source.as_ref().map(|site| site.name.clone()),
        state: match copy {
            StandbyCopy { content: None, .. } => CopyState::Unsaved,
            StandbyCopy { failure: Some(_), .. } => CopyState::Failing,
            StandbyCopy { test: Some(_), .. } => CopyState::Testing,
            StandbyCopy { undo: Some(_), .. } => CopyState::Updating,
            _ if problem_of(state, instance, copy).is_some() => CopyState::Failing,
            _ if copy.settings.source.is_none() => CopyState::HandedOver,
            _ if state.sites.is_final(instance.id) => CopyState::Final,
            _ if is_stale(state, instance, copy, now) => CopyState::Stale,
            _ => CopyState::Ready,
        },
        backup: copy.content.as_ref().map(|held| held.backup.clone()),
        time: copy.content.as_ref().map(|held| held.time),
        age_s: copy.content.as_ref().and_then(|held| age_s(held.time, now)),
        max_age_s: copy.settings.max_age_s,
        network_map: copy.settings.networks.clone(),
        failure: last_failure(state, instance, copy),
        problem: problem_of(state, instance, copy),
    };
    let mut all = Vec::from_iter(copies(state).map(info));
    all.sort_by(|one, other| natural_cmp(&one.instance, &other.instance));
    all
}

/// Returns the unfinished operations on copies, other than dry runs.
fn unfinished(state: &State) -> Vec<(&Job, Opcode)> {
    const IDS: [OpId; 5] =
        [OpId::StandbyAdd, OpId::StandbyUpdate, OpId::StandbyTest, OpId::StandbyPromote, OpId::StandbyHandover];
    let jobs = state.jobs.values().filter(|job| !job.status.is_final());
    jobs.flat_map(|job| job.ops.iter().map(move |op| (job, op)))
        .filter(|(_, op)| {
            !op.status.is_final() && op.input["dry_run"] != true && IDS.iter().any(|id| id.matches(&op.input))
        })
        .filter_map(|(job, op)| Some((job, serde_json::from_value(op.input.clone()).ok()?)))
        .collect()
}

/// Returns the updates to queue for the copies on a target, the oldest first. `backups` is empty if the target does not
/// answer; an interrupted update or test is undone even then.
pub fn due_updates(state: &State, target: &str, backups: &[BackupEntry], now: Timestamp) -> Vec<Command> {
    let ops = unfinished(state);
    let is_due = |(instance, copy): &(&Instance, &StandbyCopy)| {
        let Some(held) = copy.content.as_ref().filter(|_| copy.settings.target == target) else { return false };
        let source = copy.settings.source.as_ref();
        let wanted = source.and_then(|source| wanted_backup(&state.sites, instance.id, source.id, backups, now));
        let is_behind = wanted.is_some_and(|backup| backup.id != held.backup || copy.failure.is_some());
        // Without a better backup that update fails, and so reports the damage.
        (copy.undo.is_some() || is_behind || held_damage(copy, backups).is_some())
            && copy.failure.as_ref().is_none_or(|failed| failed.at.has_elapsed(RETRY_DELAY_S, now))
            && !ops.iter().any(|(_, op)| op.standby_names().contains(&&instance.name))
    };
    let mut due = Vec::from_iter(copies(state).filter(is_due));
    due.sort_by_key(|(_, copy)| copy.content.as_ref().map(|held| held.time));
    let running = ops.iter().filter(|(_, op)| matches!(op, Opcode::StandbyUpdate(_))).count();
    let submit = |(instance, _): (&Instance, _)| {
        let op =
            Opcode::StandbyUpdate(StandbyUpdate { instance_name: instance.name.clone(), full: false, reset: false });
        Command::SubmitJob(system_job(SystemUser::Schedule, &op))
    };
    due.into_iter().take(MAX_UPDATES.saturating_sub(running)).map(submit).collect()
}

/// Returns the job to queue for a subscription on a target that lacks copies, or that has failed to add some.
pub fn due_additions(
    state: &State,
    target: &str,
    lists: &[InstanceList],
    backups: &[BackupEntry],
    now: Timestamp,
) -> Vec<Command> {
    let mut queued = state.jobs.values().filter(|job| !job.status.is_final()).flat_map(|job| &job.ops);
    if queued.any(|op| OpId::StandbyFollow.matches(&op.input) && op.input["target"] == target) {
        return Vec::new();
    }
    let is_due = |list: &&InstanceList| {
        state.sites.subscription(target, list.cluster).is_some_and(|subscription| match &subscription.failure {
            Some(failed) => !backups.is_empty() && failed.at.has_elapsed(RETRY_DELAY_S, now),
            None => !missing_copies(state, subscription, list, backups, now).is_empty(),
        })
    };
    let submit = |list: &InstanceList| {
        let (target, cluster) = (target.to_owned(), Some(list.cluster.to_string()));
        let op = Opcode::StandbyFollow(StandbyFollow { target, cluster, only_missing: true, ..Default::default() });
        Command::SubmitJob(system_job(SystemUser::Schedule, &op))
    };
    lists.iter().find(is_due).map(submit).into_iter().collect()
}

/// Returns the commands that abort the updates and tests for which an unplanned promotion waits. The target may have
/// been lost with its site, and an update would wait minutes for it. A test is also aborted if a takeover may be waiting
/// for its memory.
pub fn preemptions(state: &State) -> Vec<Command> {
    let ops = unfinished(state);
    let urgent = ops.iter().filter(|(job, op)| {
        job.status != JobStatus::Running && matches!(op, Opcode::StandbyPromote(promotion) if !promotion.planned)
    });
    let awaited = Vec::from_iter(urgent.flat_map(|(_, op)| op.standby_names()));
    // Such an update is the only way to a whole backup.
    let must_finish =
        |name: &str| state.instance_by_name(name).is_some_and(|instance| has_lost_undo(state, instance.id));
    let in_the_way = ops.iter().filter(|(job, op)| {
        job.status == JobStatus::Running
            && !job.cancel
            && !matches!(op, Opcode::StandbyUpdate(update) if must_finish(&update.instance_name))
            && matches!(op, Opcode::StandbyUpdate(_) | Opcode::StandbyTest(_))
            && op.standby_names().iter().any(|name| {
                awaited.contains(name) || matches!(op, Opcode::StandbyTest(_)) && may_delay_takeover(state, name)
            })
    });
    in_the_way.map(|(job, _)| Command::KillJob { job: job.id }).collect()
}

/// Returns whether an instance of a lost node has not been placed, and could go to the node of this copy.
fn may_delay_takeover(state: &State, copy: &str) -> bool {
    let Some(node) = state.instance_by_name(copy).map(|copy| copy.primary) else { return false };
    state.instances.values().any(|instance| {
        instance.want == model::AdminState::Up
            && !state.sites.is_copy(instance.id)
            && state.nodes.get(&instance.primary).is_some_and(|primary| primary.dead)
            && state.why_unprotected(instance).is_none()
            && (instance.secondaries.contains(&node) || instance.disk_template.runs_on_any_node())
    })
}

/// Returns this cluster's promotions that belong in a repository, and are not among its marks.
pub fn unmarked(state: &State, repository_id: &str, marks: &[Promotion]) -> Vec<Promotion> {
    let is_marked = |own: &Promotion| {
        marks
            .iter()
            .any(|mark| (mark.instance, mark.site.id) == (own.instance, own.site.id) && mark.number >= own.number)
    };
    state.sites.promoted.values().filter(|own| own.repository_id == repository_id && !is_marked(own)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use model::Uuid;
    use model::backup::Doubt;
    use model::standby::{Content, CopySettings, Site};
    use model::testing::{INSTANCE, mirrored};

    use super::*;

    #[test]
    fn an_update_is_due_when_the_source_has_marked_the_held_backup() {
        let (mut state, made_by) = (mirrored("cc", 2), Uuid::from_u128(99));
        let entry = serde_json::json!({"id": "held", "instance": "vm1", "instance_id": INSTANCE, "cluster": "a",
            "cluster_id": made_by, "time": 50, "frozen": false, "disks": []});
        let held: BackupEntry = serde_json::from_value(entry).unwrap();
        let (start_order, connections, disks, services, undo, test, failure) = Default::default();
        let (backup, time, note) = (held.id.clone(), held.time, held.site);
        let content = Some(Content { backup, time, made_by, note, start_order, connections, disks, services });
        let settings =
            CopySettings { source: Some(Site { id: made_by, name: "a".into() }), ..CopySettings::new("nas") };
        state.sites.copies.insert(INSTANCE, StandbyCopy { settings, content, undo, test, failure });
        let due = |doubt| due_updates(&state, "nas", &[BackupEntry { doubt, ..held.clone() }], time).len();
        // Damage in the repository does not reach what the copy has fetched before.
        assert_eq!([None, Some(Doubt::Damaged), Some(Doubt::DamagedReplica)].map(due), [0, 0, 1]);
    }
}
