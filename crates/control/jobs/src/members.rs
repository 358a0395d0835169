//! Decides on the jobs of a [project's](model::project) members. What is not allowed here or in
//! [`OpId::member_parameters`] is refused.

use model::grant::{Grantee, Rights};
use model::project::MAX_LABEL;
use model::{AdminState, Instance, State};
use protocol::op::{OpId, ProjectCreateInstance};
use protocol::{ErrorCode, Failure, Opcode};
use serde::Deserialize as _;
use serde_json::Value;

use crate::grants::GRANTEE;

/// Every instance that a member names begins with this. So a member can neither take a name that means something to
/// others, nor find out which names they use.
fn prefix(state: &State, op: &ProjectCreateInstance, user: &str) -> String {
    format!("{}-{}-", op.project_name, state.accounts.label_of(user))
}

/// Makes a member's creation say whose instance it is, and gives that its full name.
pub fn complete(state: &State, user: &str, opcode: &mut Opcode) {
    let Opcode::ProjectCreateInstance(op) = opcode else { return };
    op.member.get_or_insert_with(|| user.to_owned());
    let (prefix, typed) = (prefix(state, op, user), op.instance_name.to_ascii_lowercase());
    op.instance_name = format!("{prefix}{}", typed.strip_prefix(&prefix).unwrap_or(&typed));
}

/// `state` must have the project's templates.
pub(crate) fn check_creation(state: &State, rights: &Rights<'_>, op: &ProjectCreateInstance) -> Result<(), Failure> {
    let project = state.project(&op.project_name);
    let user = rights.member().filter(|user| project.is_some_and(|it| state.accounts.is_in_project(it, user)));
    let user = user.ok_or_else(|| Failure::not_granted("this project"))?;
    if op.member.as_deref() != Some(user) {
        return Err(Failure::not_granted("an instance for somebody else").at("member"));
    }
    let word = op.instance_name.strip_prefix(&prefix(state, op, user)).unwrap_or_default();
    if !(1..=MAX_LABEL).contains(&word.len()) || !word.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        let text = format!("The name is one word of up to {MAX_LABEL} letters and digits");
        return Err(Failure::refused(ErrorCode::WrongInput, text).at("instance_name"));
    }
    crate::ops::project::check_choices(state, op).map(drop)
}

/// Returns whether a stored opcode is one by which a member can start a guest of their own.
pub(crate) fn is_start(state: &State, input: &Value) -> bool {
    let Ok(grantee) = Grantee::deserialize(&input[GRANTEE]) else { return false };
    let instance = input["instance_name"].as_str().and_then(|name| state.instance_by_name(name));
    OpId::ProjectCreateInstance.matches(input)
        || ([OpId::InstanceStartup, OpId::InstanceReboot].iter().any(|kind| kind.matches(input))
            && instance.is_some_and(|instance| state.accounts.owns(&grantee.user, instance.id)))
}

/// Checks an opcode on one of the member's own instances.
pub(crate) fn check(instance: &Instance, op: &Opcode) -> Result<(), Failure> {
    let listed = OpId::parse(op.id()).and_then(OpId::member_parameters).ok_or_else(|| Failure::not_granted(op.id()))?;
    if let Some(parameter) = op.parameter_beyond(listed) {
        return Err(Failure::not_granted(format_args!("the parameter '{parameter}'")).at(parameter));
    }
    // A running guest would keep the memory that the quota no longer counts.
    let runs = instance.want == AdminState::Up || instance.run.is_some();
    if runs && matches!(op, Opcode::InstanceSetParams(op) if !op.beparams.is_empty()) {
        let text = format!("Instance '{}' runs. Nothing was changed; shut it down, and then resize it", instance.name);
        return Err(Failure::refused(ErrorCode::WrongState, text));
    }
    Ok(())
}
