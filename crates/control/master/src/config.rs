//! Answers the requests of `cardume config`. The crate `configuration` makes the decisions.

use std::sync::Arc;

use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;
use argon2::password_hash::phc::PasswordHash;
use configuration::Operation;
use model::limits::{JOB_OPCODES, PASSWORD_LENGTH};
use model::user::UserChange;
use model::{Command, JobId, JobStatus, Secret, State};
use protocol::config::{ApplyConfigChange, PlanConfig};
use protocol::handle::Answer;
use protocol::reason::Reason;
use protocol::users::PASSWORD_HASH_PREFIX;
use protocol::wire::{ApiRequest as _, Request, Submit, requests};
use protocol::{ErrorCode, Failure};

use crate::backups::schedules;
use crate::control::ControlPlane;
use crate::requests::{as_master, confirmed_state};
use crate::term::MasterTerm;
use crate::{grants, user_groups, users};

pub(crate) async fn export(state: Arc<State>, user: &str) -> Result<Answer, Failure> {
    let user = user.to_owned();
    rpc::offload(move || requests::ExportConfig::answer(&configuration::export(&state, &user))).await
}

pub(crate) async fn plan(term: &Arc<MasterTerm>, request: PlanConfig, user: &str) -> Result<Answer, Failure> {
    let (state, term, user) = (confirmed_state(&term.member).await?, Arc::clone(term), user.to_owned());
    rpc::offload(move || {
        let commands_of = |state: &State, request: Request| commands(state, request, &user);
        PlanConfig::answer(&jobs::ops::config_plan(&state, &*term, &user, &request.document, &commands_of))
    })
    .await
}

/// Returns what one of a plan's requests would commit, unless it needs a secret or another machine.
fn commands(state: &State, request: Request, by: &str) -> Option<Result<Vec<Command>, Failure>> {
    let change_user = |user: String, mut change: UserChange| {
        // A plan has only the reference to a password.
        if let Some(password) = change.password_hash_mut() {
            *password = Secret::new(PASSWORD_HASH_PREFIX.to_owned());
        }
        users::command(state, user, change, by)
    };
    let command = match request {
        Request::SetSchedule(request) => schedules::change(state, request, agent::now()).map(Command::Backups),
        Request::ChangeUser { user, change } => change_user(user, change),
        Request::ChangeUserWithExpiry { user, change, expires } => {
            let changes = [change, UserChange::SetExpiry(expires)];
            return Some(changes.into_iter().map(|change| change_user(user.clone(), change)).collect());
        }
        Request::ChangeGrant { user, grant } => grants::command(state, user, &grant, by),
        Request::AddUserGroup(request) => user_groups::add(state, request, by),
        Request::ModifyUserGroup(request) => user_groups::modify(state, request, by),
        Request::ChangeGroupGrant { name, grant } => user_groups::grant(state, name, &grant, by),
        _ => return None,
    };
    Some(command.map(|command| vec![command]))
}

/// Handles the operations of a change as if `user` had sent each of them.
pub(crate) async fn apply(control: &ControlPlane, request: ApplyConfigChange, user: &str) -> Result<Answer, Failure> {
    let (state, caller, now) = (confirmed_state(&control.member).await?, user.to_owned(), agent::now());
    let prepare = move || -> Result<Vec<Request>, Failure> {
        let (mut requests, mut ops) = (Vec::new(), Vec::new());
        for operation in configuration::prepare(&state, &caller, now, &request)? {
            match operation {
                Operation::Request(request) => requests.push(with_hash(*request)?),
                Operation::Job(op) => ops.push(*op),
            }
        }
        jobs::ops::check_submitted(&state, &ops)?;
        // A project has an opcode for each of its instances.
        requests.extend(ops.chunks(JOB_OPCODES.value).map(|ops| {
            let reason = vec![Reason::of_user("config apply")];
            Request::Submit(Submit { ops: ops.to_vec(), reason, ..Submit::default() })
        }));
        // A later one must not be refused for its size when an earlier one has run.
        requests.iter().try_for_each(Request::check_limits)?;
        Ok(requests)
    };
    // Each job needs the success of the one before it, so the client has to follow only the last.
    let mut last: Option<JobId> = None;
    for mut request in rpc::offload(prepare).await? {
        if let Request::Submit(submit) = &mut request {
            submit.depends.extend(last.map(|job| (job, vec![JobStatus::Success])));
        }
        let is_job = matches!(request, Request::Submit(_) | Request::SetCertificate(_));
        let answer = as_master(control, request, user).await?;
        if is_job {
            last = serde_json::from_str(answer.get())
                .map_err(|error| Failure::failed(format!("the job was queued, but got no number: {error}")))?;
        }
    }
    ApplyConfigChange::answer(&last)
}

fn with_hash(mut request: Request) -> Result<Request, Failure> {
    if let Request::ChangeUser { change, .. } | Request::ChangeUserWithExpiry { change, .. } = &mut request
        && let Some(password) = change.password_hash_mut()
    {
        let too_long = |limit| Failure::refused(ErrorCode::WrongInput, format!("The password {limit}"));
        PASSWORD_LENGTH.check(password.0.len()).map_err(too_long)?;
        let hash: PasswordHash = Argon2::default()
            .hash_password(password.0.as_bytes())
            .map_err(|error| Failure::failed(format!("The password can't be hashed: {error}")))?;
        *password = Secret::new(hash.to_string());
    }
    Ok(request)
}
