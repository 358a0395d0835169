//! The master's answers to clients' requests.

use std::sync::Arc;
use std::time::Duration;

use agent::{Member, master_ip_lease, names};
use consensus::ReadError;
use futures::future::BoxFuture;
use ha_rules::STRICT_VOTERS;
use model::alert::AlertChange;
use model::backup::BackupChange;
use model::grant::Grantee;
use model::limits::JOB_OPCODES;
use model::user::UserChange;
use model::user_group::UserGroupChange;
use model::{Applied, Command, ErrorReason, Job, JobId, JobStatus, NewJob, NodeId, State};
use protocol::handle::Answer;
use protocol::wire::{ApiRequest as _, Query, Request, Resource, Submit, requests};
use protocol::{ErrorCode, Failure};
use query::{explain, info, list};
use tokio::time::Instant;

use crate::ControlPlane;
use crate::alerts::requests as alerts;
use crate::backups::{boot_tests, requests as backups, schedules, setup};
use crate::explain::{local_observations, observe, observe_with_replicas};
use crate::live::query_nodes;
use crate::term::MasterTerm;
use crate::{directories, edits, user_groups};

/// Timeout for a quorum to confirm the master before it answers from its state.
const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before retrying after a transient failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum time that one request may wait for a job to change.
const MAX_JOB_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `ha arm` waits for the nodes to be armed before it returns anyway.
const ARMING_TIMEOUT: Duration = Duration::from_secs(5);

/// Converts a client's wait in seconds to a bounded timeout.
pub fn job_wait_timeout(seconds: u32) -> Duration {
    Duration::from_secs(u64::from(seconds)).min(MAX_JOB_WAIT_TIMEOUT)
}

/// Returns the error for a cluster without a master that a majority follows.
fn no_master(member: &Member) -> Failure {
    let state = member.state();
    let status = member.log.status();
    let last = match state.master_term {
        Some(master_term) if master_term.node == member.id => "this node was the last one, but".to_owned(),
        Some(master_term) => format!("the last one, '{}', does not answer, and", state.node_name(master_term.node)),
        None => "there has been none yet, and".into(),
    };
    let voters: Vec<String> = names(&state, &status.voters).into_iter().collect();
    let alone = match state.nodes.get(&member.id).is_some_and(|own| own.may_be_master()) {
        true => {
            " If all other nodes are powered off and cannot be started, run 'cardume cluster master-failover --no-voting' \
             here. It shows what may be lost, asks for confirmation, and makes this node the master on its own."
        }
        false => "",
    };
    Failure::no_master(format!(
        "No master: {last} no majority of the voting nodes ({}) is available to elect one. Nothing was changed. Start \
         the missing nodes or repair their network, then try again.{alone}",
        voters.join(", ")
    ))
}

/// Returns the error for a request that has reached a node just after its master term or just before, or whose master
/// still waits for its voters.
pub(crate) fn master_changing() -> Failure {
    let text = "No master: the role is moving to another node, or the voters are slow to confirm it. Try again; if \
                this lasts, see 'cardume status'";
    Failure::no_master(text).because(ErrorReason::MasterChanging)
}

/// Returns the error for a wait for the master that has timed out. It advises no forced recovery beside a live Raft leader.
pub fn wait_timed_out(member: &Member) -> Failure {
    if member.log.has_leader() { master_changing() } else { no_master(member) }
}

/// Returns the error for a read or write that Raft has refused, naming `successor` as the leader. Only a leader without a
/// successor has lost its majority. In the other cases, the advice of [`no_master`] could split a healthy cluster.
pub(crate) fn not_leader(member: &Member, successor: Option<NodeId>) -> Failure {
    // The status lags behind Raft: a leader that has just voted for its successor still seems to lead, but with a majority.
    // It is read last, because it may catch up between the two reads.
    let is_isolated = successor.is_none() && !member.log.has_leader() && member.log.status().is_leader;
    if is_isolated { no_master(member) } else { master_changing() }
}

/// Returns the error for a node that is not a master candidate.
pub fn no_candidate(state: &State) -> Failure {
    let candidates: Vec<&str> =
        state.nodes.values().filter(|node| node.may_be_master()).map(|node| node.name.as_str()).collect();
    let text = format!(
        "This node is not among the nodes marked as master candidates. Only these nodes can become masters. \
         Current list of master candidates is: {}",
        candidates.join(" ")
    );
    Failure::refused(ErrorCode::WrongState, text)
}

/// Whether this node is the master, and a majority follows it.
pub fn is_master(member: &Member) -> bool {
    member.log.status().leader == Some(member.id) && has_master(member, &member.state())
}

/// Returns whether the cluster has a working master, as far as this node knows. A partitioned leader still considers
/// itself leader, so the master itself also checks that a majority has answered recently.
pub fn has_master(member: &Member, state: &State) -> bool {
    let leader = member.log.status().leader;
    let is_master_now = leader.is_some() && leader == state.master_term.map(|it| it.node);
    let followed = leader != Some(member.id) || member.log.quorum_age().is_some_and(|age| age < master_ip_lease(state));
    is_master_now && followed
}

/// Handles a request as the master.
pub fn as_master<'a>(
    control: &'a ControlPlane,
    request: Request,
    user: &'a str,
) -> BoxFuture<'a, Result<Answer, Failure>> {
    // With its type erased, the compiler proves the future `Send` once, not for each caller.
    Box::pin(dispatch(control, request, user))
}

async fn dispatch(control: &ControlPlane, mut request: Request, user: &str) -> Result<Answer, Failure> {
    let member = &control.member;
    let Some(master_term) = control.master_term.borrow().clone() else {
        return Err(master_changing());
    };
    // Check again, since the forwarding node may run an older version.
    request.check_limits()?;
    crate::names::resolve(&member.state(), &mut request)?;
    match request {
        Request::Submit(submit) => requests::Submit::answer(&queue(&master_term, submit, user, false).await?),
        Request::Try(submit) => requests::Try::answer(&queue(&master_term, submit, user, true).await?),
        Request::Preview(submit) => {
            requests::Preview::answer(&Some(crate::preview::of(&master_term, &submit.ops).await?))
        }
        Request::Job { id, after, status, wait } => {
            let mut job = wait_for_job(control, id, after, status, job_wait_timeout(wait)).await?;
            jobs::visibility::conceal(&mut job, user);
            jobs::visibility::decrypt_texts(&mut job, &|text| member.decrypt(text).ok());
            requests::Job::answer(&job)
        }
        Request::CancelJob { id } => {
            master_term.submit_for_client(Command::CancelJob { job: id }).await.map(|_| Answer::default())
        }
        Request::KillJob { id } => {
            master_term.submit_for_client(Command::KillJob { job: id }).await.map(|_| Answer::default())
        }
        Request::ArchiveJob { id } => master_term.archive(id).await.map(|()| Answer::default()),
        Request::AdmitMachine { address, code } => {
            requests::AdmitMachine::answer(&crate::admission::admit(&master_term, address, &code.0, user).await?)
        }
        Request::Destroy => master_term.destroy().await.map(|()| Answer::default()),
        Request::Query(query) => {
            let state = confirmed_state(member).await?;
            let live = query_nodes(&master_term, &state, &query).await;
            let (user, keys) = (user.to_owned(), member.state_dir.keyring.keys());
            rpc::offload(move || {
                let seen = (query.what == Resource::Job)
                    .then(|| jobs::visibility::for_job_table(&state, &user, &|text| keys.decrypt(text).ok()));
                requests::Query::answer(&list::table(seen.as_ref().unwrap_or(&state), &live, &query)?)
            })
            .await
        }
        Request::Uptime { names, since, outages } => {
            let (state, now) = (confirmed_state(member).await?, agent::now());
            rpc::offload(move || {
                requests::Uptime::answer(&query::availability::report(&state, &names, since, outages, now)?)
            })
            .await
        }
        Request::InstanceHistory { name } => {
            let state = confirmed_state(member).await?;
            requests::InstanceHistory::answer(&query::timeline::report(&state, &name)?)
        }
        Request::ClusterInfo => {
            let state = confirmed_state(member).await?;
            let status = member.log.status();
            requests::ClusterInfo::answer(&info::cluster_info(&state, &status.voters, &member.config.os_search_path))
        }
        Request::ClusterSettings => {
            requests::ClusterSettings::answer(&query::settings::of_cluster(&*confirmed_state(member).await?))
        }
        Request::NodeInfo { names } => {
            let state = confirmed_state(member).await?;
            let named = (!names.is_empty()).then(|| names.clone());
            let query = Query { what: Resource::Node, fields: vec!["mtotal".into()], names: named };
            requests::NodeInfo::answer(&info::node_info(
                &state,
                &query_nodes(&master_term, &state, &query).await,
                &names,
            )?)
        }
        Request::InstanceInfo { names, is_static } => {
            let state = confirmed_state(member).await?;
            let fields: &[&str] =
                if is_static { &["name"] } else { &["pending", "disk_allocated", "guest_filesystems"] };
            let query = Query {
                what: Resource::Instance,
                fields: fields.iter().copied().map(str::to_owned).collect(),
                names: (!names.is_empty()).then(|| names.clone()),
            };
            let live = query_nodes(&master_term, &state, &query).await;
            rpc::offload(move || {
                requests::InstanceInfo::answer(&info::instance_info(&state, &live, &names, is_static)?)
            })
            .await
        }
        Request::Disks { names } => {
            let state = confirmed_state(member).await?;
            requests::Disks::answer(&crate::disks::reports(&master_term, &state, &names).await?)
        }
        Request::Why { name } => {
            let state = confirmed_state(member).await?;
            requests::Why::answer(&explain::why(&state, &observe_with_replicas(&master_term, &state).await, &name)?)
        }
        Request::Health => requests::Health::answer(&crate::health::local_report(control).await),
        Request::Checklist => {
            let state = confirmed_state(member).await?;
            requests::Checklist::answer(&query::checklist::report(&state, &member.log.status().voters, agent::now()))
        }
        Request::ExportConfig => crate::config::export(confirmed_state(member).await?, user).await,
        Request::ConfigSchema => rpc::offload(|| requests::ConfigSchema::answer(&configuration::schema())).await,
        Request::PlanConfig(request) => crate::config::plan(&master_term, request, user).await,
        Request::ApplyConfigChange(request) => crate::config::apply(control, request, user).await,
        Request::Drills => {
            requests::Drills::answer(&protocol::drill::DrillReport::of(&*confirmed_state(member).await?, agent::now()))
        }
        Request::Certificate => {
            let state = confirmed_state(member).await?;
            requests::Certificate::answer(&query::health::certificate::report(&state, user, agent::now()))
        }
        Request::SetCertificate(settings) => {
            requests::SetCertificate::answer(&crate::certificate::set(&master_term, *settings, user).await?)
        }
        Request::RemoveCertificate => crate::certificate::remove(&master_term, user).await.map(|()| Answer::default()),
        Request::Rules => {
            let state = confirmed_state(member).await?;
            rpc::offload(move || requests::Rules::answer(&protocol::balance::RuleReport::all(&state))).await
        }
        Request::Balance(options) => requests::Balance::answer(
            &crate::balance::report(&master_term, confirmed_state(member).await?, options).await,
        ),
        Request::ApplyBalance => requests::ApplyBalance::answer(
            &crate::balance::apply(&master_term, confirmed_state(member).await?, user).await?,
        ),
        Request::HaBound => {
            let state = confirmed_state(member).await?;
            let known = observe(&master_term, &state).await;
            rpc::offload(move || requests::HaBound::answer(&explain::bounds(&state, &known))).await
        }
        Request::HaPlan { names } => {
            let state = confirmed_state(member).await?;
            let known = observe(&master_term, &state).await;
            rpc::offload(move || requests::HaPlan::answer(&explain::plans(&state, &known, &names)?)).await
        }
        Request::HaStatus => {
            let state = confirmed_state(member).await?;
            requests::HaStatus::answer(&explain::status(&state, &local_observations(&master_term, &state)))
        }
        Request::HaFence { node, fence } => master_term.set_fence(&node, fence).await.map(|_| Answer::default()),
        Request::Alerts => {
            let state = confirmed_state(member).await?;
            rpc::offload(move || requests::Alerts::answer(&query::alerts::report(&state, agent::now()))).await
        }
        Request::AddAlertTarget(request) => alerts::add(&master_term, request, user).await.map(|()| Answer::default()),
        Request::AlertChannel(request) => {
            requests::AlertChannel::answer(&alerts::channel(&*confirmed_state(member).await?, &request.name, user)?)
        }
        Request::ModifyAlertTarget(request) => {
            alerts::modify(&master_term, request, user).await.map(|()| Answer::default())
        }
        Request::RemoveAlertTarget(request) => {
            alerts::commit(&master_term, AlertChange::Remove { name: request.name }).await.map(|()| Answer::default())
        }
        Request::TestAlertTarget(request) => {
            requests::TestAlertTarget::answer(&alerts::test(&master_term, request).await?)
        }
        Request::SetSilence(request) => alerts::silence(&master_term, request, user).await.map(|()| Answer::default()),
        Request::EndSilence(request) => {
            alerts::commit(&master_term, AlertChange::EndSilence(request.scope)).await.map(|()| Answer::default())
        }
        Request::Backups => {
            let state = confirmed_state(member).await?;
            rpc::offload(move || requests::Backups::answer(&query::backups::report(&state, agent::now()))).await
        }
        Request::Projects => {
            let state = confirmed_state(member).await?;
            rpc::offload(move || requests::Projects::answer(&query::projects::report(&state, None, agent::now()))).await
        }
        Request::BootTests => {
            let state = confirmed_state(member).await?;
            rpc::offload(move || requests::BootTests::answer(&query::backups::boot_tests::list(&state, agent::now())))
                .await
        }
        Request::BootTestPicture { name } => {
            let state = confirmed_state(member).await?;
            requests::BootTestPicture::answer(&boot_tests::picture(&master_term, &state, &name).await?)
        }
        Request::StandbyCopies => {
            requests::StandbyCopies::answer(&query::standby::list(&*confirmed_state(member).await?, agent::now()))
        }
        Request::BackupHistory(request) => {
            requests::BackupHistory::answer(&backups::history(&master_term, request).await?)
        }
        Request::AddBackupTarget(request) => {
            requests::AddBackupTarget::answer(&backups::add_target(&master_term, request, user).await?)
        }
        Request::ModifyBackupTarget(request) => {
            requests::ModifyBackupTarget::answer(&backups::modify_target(&master_term, request, user).await?)
        }
        Request::RemoveBackupTarget(request) => {
            backups::remove_target(&master_term, request.name, user).await.map(|()| Answer::default())
        }
        Request::ProtectBackups(request) => {
            requests::ProtectBackups::answer(&backups::protect(&master_term, request, user).await?)
        }
        Request::UnprotectBackups(request) => {
            requests::UnprotectBackups::answer(&backups::unprotect(&master_term, request, user).await?)
        }
        Request::RecoverySheet(request) => {
            let state = confirmed_state(member).await?;
            requests::RecoverySheet::answer(&query::backups::recovery_sheet(&state, &request.target)?)
        }
        Request::SetSchedule(request) => {
            edit(&master_term, |state| schedules::change(state, request, agent::now()).map(Command::Backups)).await
        }
        Request::RemoveSchedule(request) => {
            edit(&master_term, |_| Ok(Command::Backups(BackupChange::RemoveSchedule { name: request.name }))).await
        }
        Request::Drives => requests::Drives::answer(&crate::drives::list(&master_term, user).await?),
        Request::UnmountedDisks => requests::UnmountedDisks::answer(&setup::disks(&master_term, user).await?),
        Request::HostKeys(request) => requests::HostKeys::answer(&setup::scan(request, user).await?),
        Request::TargetLocation(request) => {
            requests::TargetLocation::answer(&setup::location(&master_term, &request.name, user).await?)
        }
        Request::SetTargetLocation(request) => {
            requests::SetTargetLocation::answer(&setup::set_location(&master_term, request, user).await?)
        }
        Request::CheckTargetKey(request) => {
            setup::check_key(&master_term, request, user).await.map(|()| Answer::default())
        }
        Request::Users => {
            let (state, now) = (confirmed_state(member).await?, jobs::World::now(&*master_term));
            rpc::offload(move || requests::Users::answer(&crate::users::report(&state, now))).await
        }
        Request::ChangeUser { user: name, change } => {
            let is_new_token = matches!(change, UserChange::CreateToken { .. });
            master_term.submit_for_client(crate::users::command(&member.state(), name.clone(), change, user)?).await?;
            if is_new_token {
                directories::recheck::confirm_now(&master_term, &name).await;
            }
            Ok(Answer::default())
        }
        Request::ChangeUserWithExpiry { user: name, change, expires } => {
            let (state, changes) = (member.state(), [change, UserChange::SetExpiry(expires)]);
            let [change, expiry] = changes.map(|change| crate::users::command(&state, name.clone(), change, user));
            master_term.submit_all_for_client(vec![change?, expiry?]).await.map(|_| Answer::default())
        }
        Request::UserGroups => {
            let state = confirmed_state(member).await?;
            rpc::offload(move || requests::UserGroups::answer(&user_groups::report(&state))).await
        }
        Request::AddUserGroup(request) => edit(&master_term, |state| user_groups::add(state, request, user)).await,
        Request::ModifyUserGroup(request) => {
            edit(&master_term, |state| user_groups::modify(state, request, user)).await
        }
        Request::RemoveUserGroup(request) => {
            edit(&master_term, |state| user_groups::command(state, request.name, UserGroupChange::Remove, user)).await
        }
        Request::ChangeGroupGrant { name, grant } => {
            edit(&master_term, |state| user_groups::grant(state, name, &grant, user)).await
        }
        Request::Directories => {
            let state = confirmed_state(member).await?;
            requests::Directories::answer(&directories::settings::report(&master_term, &state))
        }
        Request::SetDirectory(request) => {
            directories::settings::set(&master_term, request, user).await.map(|()| Answer::default())
        }
        Request::RemoveDirectory(request) => {
            directories::settings::remove(&master_term, request.name, user).await.map(|()| Answer::default())
        }
        Request::TestDirectory(request) => {
            requests::TestDirectory::answer(&directories::trial::test(&master_term, request).await?)
        }
        Request::ImportDirectoryUsers(request) => {
            requests::ImportDirectoryUsers::answer(&directories::trial::import(&master_term, request).await?)
        }
        Request::DirectorySignIn { step } => {
            requests::DirectorySignIn::answer(&directories::sign_in::answer(&master_term, step).await?)
        }
        Request::ChangeGrant { user: name, grant } => {
            let command = crate::grants::command(&*confirmed_state(member).await?, name, &grant, user)?;
            master_term.submit_for_client(command).await.map(|_| Answer::default())
        }
        Request::Restricted { grantee, inner } => {
            Box::pin(crate::restricted::answer(control, &master_term, grantee, *inner, user)).await
        }
        Request::Credential { claim } => {
            let state = confirmed_state(member).await?;
            let mut credential = crate::users::credential(&state, &claim, jobs::World::now(&*master_term));
            for secret in credential.iter_mut().flat_map(|it| it.password_hash.iter_mut().chain(&mut it.totp_secret)) {
                secret.0 = member.decrypt(&secret.0)?;
            }
            requests::Credential::answer(&credential)
        }
        Request::HaFenceTest { names } => requests::HaFenceTest::answer(&master_term.test_fences(&names).await?),
        Request::HaSet { grace_s, exempt_after } => {
            confirmed_state(member).await?;
            requests::HaSet::answer(&master_term.set_ha(grace_s, exempt_after).await?)
        }
        Request::HaSwitch { on } => switch_ha(member, &master_term, on).await.map(|()| Answer::default()),
        Request::UpgradeFinish(choices) => {
            requests::UpgradeFinish::answer(&master_term.finish_upgrade(&choices, user).await?)
        }
        // These are handled by the receiving node.
        Request::Status
        | Request::Events { .. }
        | Request::AuditTrail(_)
        | Request::Load { .. }
        | Request::InstanceGraphs { .. }
        | Request::NodeGraphs { .. }
        | Request::UpgradeStatus
        | Request::Probe
        | Request::Report { .. }
        | Request::Rights { .. }
        | Request::RightsOn { .. }
        | Request::ConnectImportHost(_)
        | Request::ImportHosts
        | Request::FetchImportMachine(_)
        | Request::DisconnectImportHost(_)
        | Request::Init(_)
        | Request::Join(_)
        | Request::MasterFailover
        | Request::PrepareShutdown { .. }
        | Request::Recover { .. } => {
            Err(Failure::failed("this request must be handled by the node that receives it, not by the master"))
        }
    }
}

/// Answers a request whose command depends on what it changes.
async fn edit(
    term: &Arc<MasterTerm>,
    derive: impl FnOnce(&State) -> Result<Command, Failure>,
) -> Result<Answer, Failure> {
    confirmed_state(&term.member).await?;
    edits::make(term, derive).await.map(|()| Answer::default())
}

/// Switches automatic failover on or off. When switching on, waits briefly for the reachable nodes to be armed.
async fn switch_ha(member: &Arc<Member>, master_term: &MasterTerm, on: bool) -> Result<(), Failure> {
    if !on {
        jobs::ops::protection::check_disarming(&member.state())?;
    }
    master_term.switch_ha(on).await?;
    if !on || member.log.status().voters.len() < STRICT_VOTERS {
        return Ok(());
    }
    let mut views = member.log.watch();
    let deadline = Instant::now() + ARMING_TIMEOUT;
    loop {
        let state = Arc::clone(&views.borrow_and_update().state);
        let is_settled = |(id, node): (&NodeId, &model::Node)| {
            let is_up = !node.offline && state.live(*id).is_some();
            node.armed || !(node.vm_capable && is_up && master_term.lease_server.has_lease(*id))
        };
        let changed = tokio::time::timeout_at(deadline, views.changed());
        if state.nodes.iter().all(is_settled) || !matches!(changed.await, Ok(Ok(()))) {
            return Ok(());
        }
    }
}

/// Returns the state after a quorum has confirmed that it is current.
pub async fn confirmed_state(member: &Arc<Member>) -> Result<Arc<State>, Failure> {
    let deadline = Instant::now() + READ_BARRIER_TIMEOUT;
    loop {
        match member.log.read_barrier(deadline.saturating_duration_since(Instant::now())).await {
            Ok(_) => return Ok(member.state()),
            Err(ReadError::NoQuorum(_)) if Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
            // With a long lease, Raft tolerates a stall of the voters that outlasts this timeout.
            Err(ReadError::NoQuorum(_)) => return Err(wait_timed_out(member)),
            Err(ReadError::NotLeader { .. }) => return Err(master_changing()),
            Err(ReadError::Stopped(_)) => return Err(no_master(member)),
        }
    }
}

/// Queues a job; with `is_dry`, as a dry run.
pub(crate) async fn queue(
    master_term: &Arc<MasterTerm>,
    submit: Submit,
    user: &str,
    is_dry: bool,
) -> Result<JobId, Failure> {
    queue_for(master_term, submit, user, None, is_dry).await
}

/// Like [`queue`]. With a grantee, each opcode runs only if the grants still allow it then.
pub(crate) async fn queue_for(
    master_term: &Arc<MasterTerm>,
    submit: Submit,
    user: &str,
    grantee: Option<&Grantee>,
    is_dry: bool,
) -> Result<JobId, Failure> {
    protocol::reason::Reason::check(&submit.reason)?;
    // Check this before the reason trail is copied into each opcode.
    JOB_OPCODES
        .check(submit.ops.len())
        .map_err(|limit| Failure::refused(ErrorCode::WrongInput, format!("The job {limit}")))?;
    let trail: Vec<_> =
        submit.reason.into_iter().map(|reason| reason.dated(jobs::World::now(&**master_term))).collect();
    let mut ops = Vec::new();
    let state = master_term.member.state();
    let expanded = submit.ops.into_iter().map(|op| jobs::ops::expand_opcode(&state, op, is_dry));
    for op in expanded.collect::<Result<Vec<_>, _>>()?.iter().flatten() {
        op.check_level(&state)?;
        let mut input = serde_json::to_value(op)
            .map_err(|error| Failure::failed(format!("the opcode can't be serialized: {error}")))?;
        jobs::ops::separate_credentials(&state, &mut input)?;
        if is_dry {
            input[jobs::DRY_RUN] = true.into();
        }
        if !trail.is_empty() {
            input[protocol::reason::TRAIL] = serde_json::json!(trail);
        }
        let summary = crate::secrets::hide_command(&master_term.member, op, &mut input)?;
        ops.push((input, if is_dry { format!("{summary} (dry run)") } else { summary }));
    }
    let mut job = NewJob { ops, priority: submit.priority, depends: submit.depends, user: user.to_owned() };
    jobs::ops::bind(&state, &mut job, submit.confirmed);
    if let Some(grantee) = grantee {
        jobs::grants::mark(&state, &mut job, grantee)?;
    }
    let mut command = Command::SubmitJob(job);
    crate::secrets::refuse_ciphertext(&mut command)?;
    match master_term.submit_for_client(command).await?.as_slice() {
        [Applied::Job(id)] => Ok(*id),
        _ => Err(Failure::failed("the job was queued, but got no number; see 'cardume job list'")),
    }
}

/// Waits until a job has new log entries or another status, and returns it.
pub(crate) async fn wait_for_job(
    control: &ControlPlane,
    id: JobId,
    after: u64,
    known: Option<JobStatus>,
    wait: Duration,
) -> Result<Job, Failure> {
    let mut views = control.member.log.watch();
    let deadline = Instant::now() + wait;
    let cut = |mut job: Job| {
        job.ops.iter_mut().for_each(|op| op.log.retain(|line| line.serial > after));
        job
    };
    loop {
        let state = Arc::clone(&views.borrow_and_update().state);
        let Some(job) = state.jobs.get(&id) else {
            return crate::archive::find(control, id).await.map(cut).ok_or_else(|| Failure::unknown("Job", id));
        };
        let changed = job.log_serial > after || known != Some(job.status) || job.status.is_final();
        if changed || tokio::time::timeout_at(deadline, views.changed()).await.is_err() {
            return Ok(cut(job.clone()));
        }
    }
}
