//! Decides on the jobs of users who rely on a [grant](model::grant).
//!
//! A job is checked when it is submitted, and each opcode again when it has its locks: while the job waits, the grant
//! can be revoked, the tag removed, or the name given to another instance.

use model::grant::{Grantee, Rights};
use model::limits::GRANTED_JOBS;
use model::{Job, NewJob, Op, State, image};
use protocol::op::OpId;
use protocol::{ErrorCode, Failure, Opcode};
use serde::Deserialize as _;
use serde_json::json;

use crate::ops::confirmation::bound_instances;

/// The parameter of a stored opcode that says whose grant has allowed it.
pub(crate) const GRANTEE: &str = "grantee";

/// Checks that `rights` allow an opcode whose names are resolved.
pub fn check(state: &State, rights: &Rights<'_>, op: &Opcode) -> Result<(), Failure> {
    let Some((needed, name)) = OpId::parse(op.id()).and_then(OpId::granted_role).zip(op.object()) else {
        return Err(Failure::not_granted(op.id()));
    };
    let instance = state.instance_by_name(&name).filter(|instance| rights.shows(instance));
    if rights.on(instance.ok_or_else(|| Failure::unknown("Instance", &name))?).role < needed {
        return Err(Failure::not_granted(format_args!("this operation, which needs the role '{needed}' on '{name}'")));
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
    for (input, _) in &mut job.ops {
        input[GRANTEE] = json!(grantee);
    }
    Ok(())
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

/// Returns whether a login with these rights may see a job. Other opcodes than the grantable ones name further objects.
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
    };
    !job.ops.is_empty() && job.ops.iter().all(shows_op)
}
