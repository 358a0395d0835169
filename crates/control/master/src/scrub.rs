//! Schedules the periodic comparison (scrub) of replicas. Pure: the caller supplies the state and the time.

use std::collections::BTreeSet;

use model::{
    AdminState, DiskTemplate, Instance, JobStatus, Level, Mirror, NewJob, Provision, State, SystemUser, Timestamp,
};
use protocol::Opcode;
use protocol::op::{InstanceVerifyDisks, OpId, system_job};

/// Microseconds of a day.
const DAY_US: u64 = 86_400 * 1_000_000;

/// Returns the instance whose last comparison is oldest, if it is older than `verify-interval`. Returns `None`
/// while a comparison is in progress. An instance whose comparison failed is skipped until that job is archived.
pub fn due(state: &State, now: Timestamp) -> Option<&Instance> {
    let interval = |instance: &Instance| {
        let params = state.filled_diskparams(DiskTemplate::Drbd, state.group_of(instance.primary));
        let days = params.get("verify-interval")?.as_int()?;
        Some(u64::try_from(days).ok().filter(|days| *days > 0)?.saturating_mul(DAY_US))
    };
    let mut tried = BTreeSet::new();
    for job in state.jobs.values() {
        let frees_name = |op: &&model::Op| {
            op.status == JobStatus::Success
                && (OpId::InstanceRename.matches(&op.input) || OpId::InstanceRemove.matches(&op.input))
        };
        for op in job.ops.iter().filter(frees_name) {
            tried.remove(op.input["instance_name"].as_str().unwrap_or_default());
        }
        for op in job.ops.iter().filter(|op| OpId::InstanceVerifyDisks.matches(&op.input)) {
            if !job.status.is_final() {
                return None;
            }
            // A job that is dated in the future is not archived until then.
            if !job.end.is_some_and(|end| end.is_future(now)) {
                // The name may have passed to another instance, so it counts only if the job was refused.
                match op.steps.get("check").and_then(|step| step.done.as_ref()?.output["id"].as_str()) {
                    Some(id) => tried.insert(id),
                    None => tried.insert(op.input["instance_name"].as_str().unwrap_or_default()),
                };
            }
        }
    }
    let oldest = |instance: &Instance| {
        let compared = |disk: &model::Disk| {
            let mirror = disk.mirror.as_ref()?;
            // A repair that has failed or was interrupted does not wait for the interval.
            if mirror.differs() && (1..mirror.in_sync().len()).contains(&state.undamaged_nodes(disk).len()) {
                return Some(Timestamp::default());
            }
            Some(mirror.compared.map_or(disk.ctime, |compared| compared.at).unless_future(now).unwrap_or_default())
        };
        instance.disks.iter().filter_map(compared).min()
    };
    let candidates = state.instances.values().filter(|instance| is_comparable(state, instance));
    let candidates = candidates.filter_map(|instance| Some((oldest(instance)?, instance)));
    let late = candidates
        .filter(|(at, instance)| interval(instance).is_some_and(|interval| now.0.saturating_sub(at.0) > interval));
    let untried = late.filter(|(_, instance)| {
        !tried.contains(instance.name.as_str()) && !tried.contains(instance.id.to_string().as_str())
    });
    untried.min_by_key(|(at, instance)| (*at, instance.id)).map(|(_, it)| it)
}

/// Returns whether each of an instance's disks has at least two in-sync replicas, and has a primary or can get one.
fn is_comparable(state: &State, instance: &Instance) -> bool {
    // Kernel DRBD has its own online verification.
    let served =
        |mirror: &Mirror| mirror.kernel.is_none() && mirror.primary.is_some_and(|primary| !state.has_ended(primary));
    let is_mirrored = |mirror: &Mirror| served(mirror) && mirror.in_sync().len() > 1;
    let is_up = |node| {
        state.live(node).is_some()
            && state.nodes.get(&node).is_some_and(|node| node.why_unavailable().is_none() && !node.halted)
    };
    let can_be_served = |mirror: &Mirror| {
        mirror.is_ready_for_comparison() && mirror.replicas.values().all(|replica| is_up(replica.node))
    };
    let is_stopped = state.level >= Level::KNOWN_DAMAGE
        && instance.owner.is_none()
        && (matches!(instance.want, AdminState::Down | AdminState::UserDown) || state.sites.is_copy(instance.id));
    let is_ready = |mirror: &Mirror| is_mirrored(mirror) || is_stopped && can_be_served(mirror);
    instance.provision == Provision::Ready
        && instance.fill_map().is_none()
        && instance.migration.is_none()
        && instance.disks.iter().all(|disk| disk.mirror.as_ref().is_some_and(is_ready))
}

/// The job that compares an instance's disks, and repairs what needs no operator (R5).
pub fn job(instance: &Instance) -> NewJob {
    let instance_name = instance.name.clone();
    let op = Opcode::InstanceVerifyDisks(InstanceVerifyDisks {
        instance_name,
        repair: false,
        repair_from: None,
        replace_snapshots: false,
        self_repair: true,
    });
    system_job(SystemUser::Schedule, &op)
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Comparison, JobId, ParamValue};
    use query::testing::{self, CREATED_AT};

    fn days(number: u64) -> Timestamp {
        Timestamp(CREATED_AT.0 + number * DAY_US + 1)
    }

    fn vm5(state: &mut State) -> &mut Instance {
        state.instances.values_mut().find(|instance| instance.name == "vm5").unwrap()
    }

    /// Returns a cluster in which vm5's disk has a primary.
    fn cluster() -> State {
        let mut state = testing::cluster();
        let primary = state.live(model::NodeId(1));
        vm5(&mut state).disks[0].mirror.as_mut().unwrap().primary = primary;
        state
    }

    fn name(state: &State, now: Timestamp) -> Option<&str> {
        due(state, now).map(|instance| instance.name.as_str())
    }

    #[test]
    fn disks_in_use_are_compared_again_after_so_many_days() {
        let mut state = cluster();
        assert_eq!((name(&state, days(29)), name(&state, days(30))), (None, Some("vm5")));
        let params = state.cluster.as_mut().unwrap().diskparams.entry(DiskTemplate::Drbd).or_default();
        params.insert("verify-interval".into(), ParamValue::Int(7));
        assert_eq!((name(&state, days(6)), name(&state, days(7))), (None, Some("vm5")));
        vm5(&mut state).disks[0].mirror.as_mut().unwrap().compared = Some(Comparison { at: days(7), differing: 0 });
        assert_eq!((name(&state, days(13)), name(&state, days(15))), (None, Some("vm5")));
        let params = state.cluster.as_mut().unwrap().diskparams.entry(DiskTemplate::Drbd).or_default();
        params.insert("verify-interval".into(), ParamValue::Int(0));
        assert_eq!(name(&state, days(1000)), None);
    }

    #[test]
    fn a_comparison_that_a_wrong_clock_has_dated_in_the_future_is_repeated() {
        let mut state = cluster();
        vm5(&mut state).disks[0].mirror.as_mut().unwrap().compared = Some(Comparison { at: days(400), differing: 0 });
        let input = job(vm5(&mut state)).ops.remove(0).0;
        let last = state.jobs.get_mut(&JobId(1)).unwrap();
        (last.status, last.end, last.ops[0].input) = (JobStatus::Success, Some(days(400)), input);
        assert_eq!(name(&state, days(1)), Some("vm5"));
    }

    #[test]
    fn a_stopped_instance_is_compared_once_its_disks_can_be_served_for_that() {
        let mut state = testing::cluster();
        (vm5(&mut state).want, vm5(&mut state).owner) = (AdminState::Down, None);
        for (level, expected) in [(Level(9), None), (Level::KNOWN_DAMAGE, Some("vm5"))] {
            state.level = level;
            assert_eq!(name(&state, days(100)), expected);
        }
        state.nodes.get_mut(&model::NodeId(2)).unwrap().dead = true;
        assert_eq!(name(&state, days(100)), None);
    }

    #[test]
    fn disks_without_a_primary_or_with_one_replica_in_sync_wait() {
        let mut state = cluster();
        vm5(&mut state).disks[0].mirror.as_mut().unwrap().replicas.get_mut(&testing::replica(2)).unwrap().member = None;
        assert_eq!(name(&state, days(100)), None);
        assert_eq!(name(&testing::cluster(), days(100)), None);
    }

    /// Scanning the jobs once per instance would parse more than ten million opcodes here.
    #[test]
    fn one_instance_is_found_among_thousands_that_were_tried() {
        let mut state = cluster();
        let (mut instance, mut tried) = (vm5(&mut state).clone(), state.jobs[&JobId(1)].clone());
        tried.status = JobStatus::Error;
        for number in 1000..6000 {
            (instance.id, instance.name) = (model::InstanceId(model::Uuid::from_u128(number)), format!("vm{number}"));
            (tried.id, tried.ops[0].input) = (JobId(number as u64), job(&instance).ops.remove(0).0);
            state.instances.insert(instance.id, instance.clone());
            state.jobs.insert(tried.id, tried.clone());
        }
        assert_eq!(name(&state, days(100)), Some("vm5"));
    }

    #[test]
    fn one_comparison_runs_at_a_time_and_a_failed_one_is_not_retried_at_once() {
        let mut state = cluster();
        let id = JobId(1);
        let new = job(vm5(&mut state));
        let compares = |state: &mut State, status, of: &str| {
            let job = state.jobs.get_mut(&id).unwrap();
            job.status = status;
            job.ops[0].input = new.ops[0].0.clone();
            job.ops[0].input["instance_name"] = of.into();
        };
        compares(&mut state, JobStatus::Running, "vm1");
        assert_eq!(name(&state, days(100)), None);
        compares(&mut state, JobStatus::Error, "vm1");
        assert_eq!(name(&state, days(100)), Some("vm5"));
        compares(&mut state, JobStatus::Error, "vm5");
        assert_eq!(name(&state, days(100)), None);

        let mut removal = state.jobs[&id].clone();
        removal.ops[0].status = JobStatus::Success;
        removal.ops[0].input["OP_ID"] = OpId::InstanceRemove.as_str().into();
        state.jobs.insert(JobId(1000), removal);
        assert_eq!(name(&state, days(100)), Some("vm5"), "the failure was a namesake's");
    }
}
