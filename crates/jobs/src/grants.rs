//! Decides on the jobs of users who rely on a [grant](model::grant).
//!
//! A job is checked when it is submitted, and each opcode again when it has its locks: while the job waits, the grant
//! can be revoked, the tag removed, or the name given to another instance.

use model::grant::{Grantee, Rights};
use model::limits::{GRANTED_JOBS, QUEUE_SIZE};
use model::{Job, NewJob, Op, State, image};
use protocol::op::OpId;
use protocol::{ErrorCode, Failure, Opcode};
use serde::Deserialize as _;
use serde_json::json;

use crate::ops::confirmation::bound_instances;

/// The parameter of a stored opcode that says whose grant has allowed it.
pub(crate) const GRANTEE: &str = "grantee";

/// The longest wait for a guest's shutdown. The job holds locks meanwhile, and the guest decides how long it takes.
const MAX_SHUTDOWN_TIMEOUT_S: u64 = 600;
/// The bytes of the queue that all granted jobs may take together, so that those of admins are still accepted.
const QUEUE_SHARE: usize = QUEUE_SIZE.value / 4;
/// Likewise, their number.
const MAX_UNFINISHED: usize = 1000;

/// Checks that `rights` allow an opcode whose names are resolved.
pub fn check(state: &State, rights: &Rights<'_>, op: &Opcode) -> Result<(), Failure> {
    let Some((needed, name)) = OpId::parse(op.id()).and_then(OpId::granted_role).zip(op.object()) else {
        return Err(Failure::not_granted(op.id()));
    };
    let instance = state.instance_by_name(&name).filter(|instance| rights.shows(instance));
    if rights.on(instance.ok_or_else(|| Failure::unknown("Instance", &name))?).role < needed {
        return Err(Failure::not_granted(format_args!("this operation, which needs the role '{needed}' on '{name}'")));
    }
    check_parameters(state, op)
}

fn check_parameters(state: &State, op: &Opcode) -> Result<(), Failure> {
    let input = json!(op);
    for parameter in ["timeout", "shutdown_timeout"] {
        if input[parameter].as_u64().is_some_and(|seconds| seconds > MAX_SHUTDOWN_TIMEOUT_S) {
            return Err(Failure::not_granted(format_args!("a timeout above {MAX_SHUTDOWN_TIMEOUT_S} s")).at(parameter));
        }
    }
    if let Some(parameter) = op.parameter_beyond_grants() {
        return Err(Failure::not_granted(format_args!("the parameter '{parameter}'")).at(parameter));
    }
    if let Opcode::InstanceSetParams(op) = op {
        // The allowed paths are the cluster admins', and may hold other instances' data.
        let is_cd = |name: &str| {
            state.images.get(&name.to_owned()).is_some_and(|found| found.format == image::ImageFormat::Iso)
        };
        for value in image::CDROMS.into_iter().filter_map(|drive| op.hvparams.get(drive)?.as_ref()) {
            if !value.as_text().is_some_and(|path| path.is_empty() || image::referenced(path).is_some_and(is_cd)) {
                return Err(Failure::not_granted("a CD other than an ISO image of the library"));
            }
        }
    }
    Ok(())
}

/// Records in a new job whose grants it relies on.
pub fn mark(state: &State, job: &mut NewJob, grantee: &Grantee) -> Result<(), Failure> {
    let unfinished = state.jobs.values().filter(|other| other.user == job.user && !other.status.is_final());
    GRANTED_JOBS.check(unfinished.count() + 1).map_err(|limit| {
        Failure::refused(ErrorCode::WrongState, format!("Another job {limit}; wait for your other jobs to end"))
    })?;
    let granted = state.jobs.sizes().filter(|(other, _)| !other.status.is_final() && is_granted(other));
    let sizes = Vec::from_iter(granted.map(|(_, size)| size));
    if sizes.len() >= MAX_UNFINISHED || sizes.iter().sum::<usize>() >= QUEUE_SHARE {
        let text = "The job queue has no more room for jobs under grants. Nothing was changed; try again later";
        return Err(Failure::refused(ErrorCode::TempInsufficientResources, text));
    }
    for (input, _) in &mut job.ops {
        input[GRANTEE] = json!(grantee);
    }
    Ok(())
}

fn is_granted(job: &Job) -> bool {
    job.ops.first().is_some_and(|op| op.input.get(GRANTEE).is_some())
}

/// Returns whether a granted job must stay queued beside the `running` ones. A job keeps its slot while it waits for a
/// lock, so granted jobs get one for each instance, and half of the `slots` in all.
pub(crate) fn must_wait<'a>(job: &Job, running: impl Iterator<Item = &'a Job>, slots: usize) -> bool {
    if !is_granted(job) {
        return false;
    }
    let granted = Vec::from_iter(running.filter(|other| is_granted(other)));
    let has_same_instance = |other: &&Job| other.ops[0].input["instance_name"] == job.ops[0].input["instance_name"];
    granted.len() >= slots.div_ceil(2) || granted.iter().any(has_same_instance)
}

/// Returns whether this login has submitted a job under a grant.
pub fn is_submitted_by(state: &State, job: &Job, grantee: &Grantee) -> bool {
    // An earlier user or token may have had the same name.
    let created = match &grantee.token {
        Some(name) => state.accounts.token(&grantee.user, name).map(|token| token.ctime),
        None => state.accounts.users.get(&grantee.user).map(|user| user.ctime),
    };
    let submitter = job.ops.first().and_then(|op| Grantee::deserialize(&op.input[GRANTEE]).ok());
    submitter.as_ref() == Some(grantee) && created.is_some_and(|created| created <= job.received)
}

/// Returns whether a login with these rights may see a job. What no grant allows may name further objects.
pub fn shows(state: &State, grantee: &Grantee, rights: &Rights<'_>, job: &Job) -> bool {
    let shows_op = |op: &Op| {
        let bound = bound_instances(&op.input);
        let existing = Vec::from_iter(bound.iter().filter_map(|id| state.instances.get(id)));
        if existing.is_empty() {
            // Whoever removes an instance must learn the outcome, although the grant has ended with it.
            return is_submitted_by(state, job, grantee);
        }
        OpId::of(&op.input).and_then(OpId::granted_role).is_some()
            && existing.into_iter().all(|instance| rights.shows(instance))
            && (is_granted(job) || Opcode::deserialize(&op.input).is_ok_and(|op| check_parameters(state, &op).is_ok()))
    };
    !job.ops.is_empty() && job.ops.iter().all(shows_op)
}
