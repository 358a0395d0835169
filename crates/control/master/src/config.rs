//! Answers the requests of `cardume config`. The crate `configuration` makes the decisions.

use std::sync::Arc;

use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;
use argon2::password_hash::phc::PasswordHash;
use configuration::Operation;
use model::alert::AlertChange;
use model::backup::BackupChange;
use model::certificate::AcmeChange;
use model::directory::DirectoryChange;
use model::limits::{JOB_OPCODES, PASSWORD_LENGTH};
use model::user::UserChange;
use model::user_group::UserGroupChange;
use model::{ClusterChange, Command, Fence, JobId, JobStatus, Secret, State};
use protocol::config::{ApplyConfigChange, PlanConfig};
use protocol::handle::Answer;
use protocol::reason::Reason;
use protocol::users::PASSWORD_HASH_PREFIX;
use protocol::wire::{ApiRequest as _, Request, Submit, requests};
use protocol::{ErrorCode, Failure, FailureExt as _};
use tokio::runtime::Handle;

use crate::alerts::requests as alerts;
use crate::backups::{requests as backups, schedules, setup};
use crate::control::ControlPlane;
use crate::requests::{as_master, confirmed_state};
use crate::term::{MasterTerm, changed_ha_settings, fences};
use crate::{certificate, directories, grants, user_groups, users};

pub(crate) async fn export(state: Arc<State>, user: &str) -> Result<Answer, Failure> {
    let user = user.to_owned();
    rpc::offload(move || requests::ExportConfig::answer(&configuration::export(&state, &user))).await
}

pub(crate) async fn plan(term: &Arc<MasterTerm>, request: PlanConfig, user: &str) -> Result<Answer, Failure> {
    let (state, term, user) = (confirmed_state(&term.member).await?, Arc::clone(term), user.to_owned());
    rpc::offload(move || {
        let commands_of = |state: &State, request: Request| Handle::current().block_on(commands(state, request, &user));
        PlanConfig::answer(&jobs::ops::config_plan(&state, &*term, &user, &request, &commands_of))
    })
    .await
}

/// Returns what one of a plan's requests would commit if its secrets are valid and the other machines agree. It waits
/// only for this node's files.
async fn commands(state: &State, request: Request, by: &str) -> Option<Result<Vec<Command>, Failure>> {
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
        Request::RemoveUserGroup(request) => user_groups::command(state, request.name, UserGroupChange::Remove, by),
        Request::SetDirectory(request) => directories::settings::rehearse(state, request, by),
        Request::RemoveDirectory(request) => {
            Ok(directories::settings::command(&request.name, DirectoryChange::Remove, by))
        }
        Request::AddAlertTarget(request) => alerts::rehearse(state, request.name, request.channel, by).await,
        Request::ModifyAlertTarget(request) => alerts::rehearse(state, request.name, request.channel, by).await,
        Request::RemoveAlertTarget(request) => Ok(Command::Alerts(AlertChange::Remove { name: request.name })),
        Request::AddBackupTarget(request) => return Some(backups::rehearse_addition(state, request, by)),
        Request::ModifyBackupTarget(request) => return Some(backups::modification(state, request, by)),
        Request::SetTargetLocation(request) => setup::rehearse_location(state, request, by),
        Request::RemoveBackupTarget(request) => backups::removal(state, &request.name, by),
        Request::RemoveSchedule(request) => Ok(Command::Backups(BackupChange::RemoveSchedule { name: request.name })),
        Request::SetCertificate(settings) => certificate::rehearse(settings).await,
        Request::RemoveCertificate => Ok(Command::Acme(AcmeChange::Remove)),
        Request::HaSet { grace_s, exempt_after } => {
            Ok(Command::SetHa(changed_ha_settings(state.ha_settings, grace_s, exempt_after)))
        }
        Request::HaSwitch { on } => {
            Ok(Command::ModifyCluster(ClusterChange { ha: Some(on), ..ClusterChange::default() }))
        }
        Request::HaFence { node, fence } => set_fence(state, &node, fence),
        _ => return None,
    };
    Some(command.map(|command| vec![command]))
}

fn set_fence(state: &State, node: &str, mut fence: Option<Fence>) -> Result<Command, Failure> {
    // The values are secrets. This one suits every option that can be safe.
    for value in fence.iter_mut().flat_map(|fence| fence.options.values_mut()) {
        "off".clone_into(value);
    }
    fences::check(node, fence.as_ref()).at("fence")?;
    Ok(Command::SetFence { node: jobs::ops::find_node(state, node)?, fence })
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_str, json};

    use super::*;

    /// Returns why the requests of a file would be refused.
    async fn refusals(document: Value) -> Vec<String> {
        let work = move || {
            let state = model::testing::cluster_of("ccc");
            let document = document.to_string().replace("NODE", &state.node_name(model::NodeId(1)));
            let (document, mut scratch) = (from_str(&document).unwrap(), state.clone());
            let planned = configuration::plan(&state, "root", agent::now(), &document, &[], |_, _, operation| {
                let Operation::Request(request) = operation else { return Ok(()) };
                let commands =
                    Handle::current().block_on(commands(&scratch, Request::clone(request), "root")).unwrap()?;
                let (incarnation, master_term) = (scratch.incarnation, scratch.master_term.map(|master| master.term));
                scratch.apply(&model::Proposal { incarnation, master_term, at: agent::now(), commands })?;
                Ok(())
            });
            Vec::from_iter(planned.plan.faults.into_iter().map(|fault| fault.text))
        };
        rpc::offload(work).await
    }

    #[tokio::test]
    async fn a_plan_checks_its_requests_without_their_secrets_or_another_machine() {
        let alert = |channel: Value| json!({"alerts": {"ops": {"channel": channel}}});
        let target = |location: Value| json!({"backup_targets": {"nas": {"location": location, "key": "env:A"}}});
        let sftp = |host_key: &str| {
            let login = json!({"private_key": "file:id"});
            target(
                json!({"sftp": {"host": "localhost", "user": "u", "path": "p", "host_key": host_key, "login": login}}),
            )
        };
        let directory = |url: &str| json!({"directories": {"school": {"kind": "ad", "urls": [url], "account": "a", "password": "env:A"}}});
        let certificate = |algorithm: &str| {
            let update = json!({"server": "127.0.0.1", "key_name": "a", "secret_key": "env:A", "algorithm": algorithm});
            let challenge = json!({"dns_update": update});
            json!({"certificate": {"directory": "https://localhost/a", "accept_terms": true, "challenge": challenge}})
        };
        let fence = |agent: &str, option: &str| json!({"nodes": {"NODE": {"fence": {"agent": agent, "options": {option: "env:A"}}}}});
        for good in [
            alert(json!({"webhook": {"url": "env:A", "format": "telegram"}})),
            sftp("ssh-ed25519 AAAA"),
            directory("ldaps://localhost"),
            certificate("hmac-sha256"),
            fence("fence_ipmilan", "action"),
            json!({"ha": {"grace_s": 60}}),
        ] {
            assert_eq!(refusals(good.clone()).await, [""; 0], "{good}");
        }
        for (bad, words) in [
            (alert(json!({"mail": {"to": "nobody", "server": "localhost"}})), "not one mail address"),
            (alert(json!({"command": {"program": "notify"}})), "absolute path"),
            (target(json!({"directory": "backups"})), "absolute path"),
            (sftp("AAAA"), "Write the host key"),
            (directory("ftp://localhost"), "Nothing was changed"),
            (certificate("md5"), "the algorithm must be"),
            (fence("ipmilan", "ip"), "is not a fence agent"),
            (fence("fence_ipmilan", "help"), "would not prove"),
        ] {
            let found = refusals(bad.clone()).await;
            assert!(matches!(&found[..], [text] if text.contains(words)), "{bad}: {found:?}");
        }
    }

    #[tokio::test]
    async fn a_plan_refuses_a_second_target_in_one_place() {
        let target = |path: &str| json!({"location": {"directory": path}, "key": "env:A"});
        let both = |second: &str| json!({"backup_targets": {"a": target("/srv/a"), "b": target(second)}});
        assert_eq!(refusals(both("/srv/b")).await, [""; 0]);
        let found = refusals(both("/srv/a")).await;
        assert!(matches!(&found[..], [text] if text.contains("the backup target 'a' already")), "{found:?}");
    }
}
