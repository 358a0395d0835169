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

use crate::members;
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
    if let Opcode::ProjectCreateInstance(op) = op {
        return members::check_creation(state, rights, op);
    }
    let Some((needed, name)) = OpId::parse(op.id()).and_then(OpId::granted_role).zip(op.object()) else {
        return Err(Failure::not_granted(op.id()));
    };
    let instance = state.instance_by_name(&name).filter(|instance| rights.shows(instance));
    let instance = instance.ok_or_else(|| Failure::unknown("Instance", &name))?;
    if rights.on(instance).role < needed {
        return Err(Failure::not_granted(format_args!("this operation, which needs the role '{needed}' on '{name}'")));
    }
    if rights.granted_on(instance).role < needed {
        members::check(instance, op)?;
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
        if existing.is_empty() || OpId::ProjectCreateInstance.matches(&op.input) {
            // Whoever removes an instance must learn the outcome, although the grant has ended with it. A member's
            // creation names a template, which is hidden otherwise.
            return is_submitted_by(state, job, grantee);
        }
        OpId::of(&op.input).and_then(OpId::granted_role).is_some()
            && existing.into_iter().all(|instance| rights.shows(instance))
            && (is_granted(job) || Opcode::deserialize(&op.input).is_ok_and(|op| check_parameters(state, &op).is_ok()))
    };
    !job.ops.is_empty() && job.ops.iter().all(shows_op)
}

#[cfg(test)]
mod tests {
    use model::grant::{GrantChange, GrantTarget, Permissions};
    use model::image::{Image, ImageFormat};
    use model::testing::{INSTANCE, mirrored, new_instance, run};
    use model::user::{UserChange, UserRole};
    use model::{Command, InstanceId, JobId, JobStatus, Level, NodeId, Timestamp, Uuid};
    use protocol::op::OpId::{
        InstanceActivateDisks, InstanceReboot, InstanceSetParams, InstanceShutdown, InstanceStartup,
    };
    use serde_json::Value;

    use super::*;

    const HIDDEN: InstanceId = InstanceId(Uuid::from_u128(9));

    fn login(user: &str) -> Grantee {
        Grantee { user: user.into(), token: None }
    }

    /// Returns a cluster in which `ana` has a role on `vm1`, and none on `hidden`.
    fn granting(role: UserRole) -> State {
        let mut state = State { level: Level::MAX, ..mirrored("cc", 2) };
        state.instances.insert(HIDDEN, new_instance(HIDDEN, "hidden", NodeId(1)));
        let permissions = Some(Permissions::new(role, false));
        let grant = GrantChange { token: None, target: GrantTarget::Instance(INSTANCE), permissions, expires: None };
        for change in [UserChange::Add { role: UserRole::None, password_hash: None }, UserChange::SetGrant(grant)] {
            run(&mut state, vec![Command::ChangeUser { user: "ana".into(), change, by: "root".into() }]).unwrap();
        }
        for (name, format) in [("cd", ImageFormat::Iso), ("disk", ImageFormat::Qcow2)] {
            let image = Image { sha256: String::new(), file_size: 1, size: 1, format, ctime: Timestamp(0) };
            state.images.insert(name.into(), image);
        }
        state
    }

    /// Returns a stored opcode, by default on `vm1`.
    fn input(id: OpId, parameters: Value) -> Value {
        let mut input = json!({"OP_ID": id.as_str(), "instance_name": "vm1", "instance_uuids": {"vm1": INSTANCE}});
        input.as_object_mut().unwrap().extend(parameters.as_object().unwrap().clone());
        input
    }

    fn new_job(user: &str, inputs: &[&Value]) -> NewJob {
        let ops = inputs.iter().map(|input| ((*input).clone(), String::new())).collect();
        NewJob { ops, priority: 0, depends: Vec::new(), user: user.into() }
    }

    /// Returns a queued job. All users but root rely on a grant.
    fn job(user: &str, inputs: &[&Value]) -> Job {
        let (mut state, mut job) = (granting(UserRole::Admin), new_job(user, inputs));
        if user != "root" {
            mark(&state, &mut job, &login(user)).unwrap();
        }
        run(&mut state, vec![Command::SubmitJob(job)]).unwrap();
        state.jobs[&JobId(1)].clone()
    }

    #[test]
    fn a_grant_allows_the_operations_of_its_role_with_the_listed_parameters() {
        use UserRole::{Admin, Operate, Read};
        let cd = |path: &str| json!({"hvparams": {"cdrom2_image_path": path}});
        for (role, id, parameters, refusal) in [
            (Read, InstanceStartup, json!({}), Some("needs the role 'operate'")),
            (Operate, InstanceStartup, json!({}), None),
            (Operate, InstanceSetParams, cd(""), Some("needs the role 'admin'")),
            (Admin, InstanceStartup, json!({"instance_name": "hidden"}), Some("not known")),
            (Admin, InstanceActivateDisks, json!({}), Some("OP_INSTANCE_ACTIVATE_DISKS")),
            (Admin, InstanceStartup, cd(""), Some("the parameter 'hvparams'")),
            (Admin, InstanceShutdown, json!({"timeout": 600}), None),
            (Admin, InstanceShutdown, json!({"timeout": 601}), Some("above 600 s")),
            (Admin, InstanceReboot, json!({"shutdown_timeout": 601}), Some("above 600 s")),
            (Admin, InstanceSetParams, cd(""), None),
            (Admin, InstanceSetParams, cd("image:cd"), None),
            (Admin, InstanceSetParams, cd("image:disk"), Some("ISO image")),
            (Admin, InstanceSetParams, cd("/srv/cd.iso"), Some("ISO image")),
        ] {
            let (state, input) = (granting(role), input(id, parameters));
            match (check(&state, &state.accounts.rights(&login("ana")), &Opcode::deserialize(&input).unwrap()), refusal)
            {
                (Ok(()), None) => {}
                (Err(failure), Some(words)) if failure.text.contains(words) => {}
                (outcome, _) => panic!("{role}, {input}: {outcome:?}"),
            }
        }
    }

    #[test]
    fn unfinished_jobs_are_limited_to_100_for_a_user_and_to_1000_or_16_mib_under_grants() {
        use JobStatus::{Queued, Success};
        let start = input(InstanceStartup, json!({}));
        for (user, status, count, kib_each, has_room) in [
            ("ana", Queued, 99, 0, true),
            ("ana", Queued, 100, 0, false),
            ("ana", Success, 1000, 0, true),
            ("root", Queued, 1000, 0, true),
            ("bob", Queued, 999, 0, true),
            ("bob", Queued, 1000, 0, false),
            ("bob", Queued, 15, 1024, true),
            ("bob", Queued, 16, 1024, false),
        ] {
            let (mut state, mut other) = (State::default(), job(user, &[&start]));
            other.ops.iter_mut().for_each(|op| op.summary = "x".repeat(kib_each << 10));
            for id in (0..count).map(JobId) {
                state.jobs.insert(id, Job { id, status, ..other.clone() });
            }
            let outcome = mark(&state, &mut new_job("ana", &[&start]), &login("ana"));
            assert_eq!(outcome.is_ok(), has_room, "{count} jobs of {user}");
        }
    }

    #[test]
    fn granted_jobs_run_one_for_each_instance_and_in_half_of_the_slots() {
        let start = |(user, name): (&str, &str)| job(user, &[&input(InstanceStartup, json!({"instance_name": name}))]);
        for (user, running, waits) in [
            ("ana", [("root", "vm1"), ("ana", "vm2")], false),
            ("ana", [("bob", "vm1"), ("root", "vm2")], true),
            ("ana", [("bob", "vm2"), ("bob", "vm3")], true),
            ("root", [("bob", "vm1"), ("bob", "vm2")], false),
        ] {
            assert_eq!(must_wait(&start((user, "vm1")), running.map(start).iter(), 4), waits, "{running:?}");
        }
    }

    #[test]
    fn a_job_is_shown_if_a_grant_could_allow_all_of_it_on_visible_instances() {
        let (state, ana) = (granting(UserRole::Read), login("ana"));
        let is_shown = |job: &Job| shows(&state, &ana, &state.accounts.rights(&ana), job);
        let [visible, hidden, removed] = [INSTANCE, HIDDEN, InstanceId(Uuid::nil())]
            .map(|id| input(InstanceStartup, json!({"instance_uuids": {"vm1": id}})));
        let removed_cd = input(InstanceSetParams, json!({"hvparams": {"cdrom_image_path": "image:removed"}}));
        for (user, inputs, expected) in [
            ("root", &[&visible][..], true),
            ("root", &[&visible, &hidden], false),
            ("root", &[&input(InstanceActivateDisks, json!({}))], false),
            ("root", &[&removed_cd], false),
            ("bob", &[&removed_cd], true),
            ("ana", &[&hidden], false),
            ("ana", &[&removed], true),
            ("bob", &[&removed], false),
        ] {
            assert_eq!(is_shown(&job(user, inputs)), expected, "{user}: {inputs:?}");
        }
        assert!(!is_shown(&Job { received: Timestamp(0), ..job("ana", &[&removed]) }), "an earlier user's job");
    }
}
