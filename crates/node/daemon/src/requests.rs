//! Routes clients' requests: answers them on this node, or forwards them to the master.

use std::collections::BTreeSet;
use std::time::Duration;

use agent::{Member, lease_duration, names, report};
use consensus::StateFault;
use master::{ControlPlane, as_master, has_master, job_wait_timeout, no_candidate, upgrade, wait_timed_out};
use model::{ErrorReason, NodeId, State};
use protocol::handle::Answer;
use protocol::wire::{ApiRequest as _, NodeStatus, Request, requests};
use protocol::{ErrorCode, Failure};
use rpc::{CallError, Lane};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::restricted;

/// Path on the node port: a request that is forwarded to the master.
pub(crate) const REQUEST_PATH: &str = "/request";
/// Path on the node port: asks the master to transfer its role to the caller.
pub(crate) const HANDOVER_PATH: &str = "/handover";

/// How long a request waits for a master before it is refused, unless an election can take longer.
const MASTER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a master that could not be reached, or was changing, is tried again.
const FORWARD_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The master's head start for a health report, after which this node begins its own.
const LOCAL_HEALTH_DELAY: Duration = Duration::from_millis(300);
/// Timeout for the master to step down, and again for this node to begin its term.
const MASTER_FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// A request that another node forwards to the master.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub request: Request,
    pub user: String,
}

/// Handles a request that this node received.
pub async fn answer(control: &ControlPlane, mut request: Request, user: &str) -> Result<Answer, Failure> {
    let asked = match &mut request {
        Request::Restricted { inner, .. } => &mut **inner,
        request => request,
    };
    if let Request::Submit(job) | Request::Try(job) | Request::Preview(job) = asked {
        job.ops.iter_mut().for_each(jobs::ops::resolve_automatic_addresses);
    }
    match request {
        Request::Restricted { grantee, inner } => Box::pin(restricted::answer(control, grantee, *inner, user)).await,
        request => answer_unrestricted(control, request, user).await,
    }
}

pub(crate) async fn answer_unrestricted(
    control: &ControlPlane,
    request: Request,
    user: &str,
) -> Result<Answer, Failure> {
    let member = &control.member;
    if let Request::Submit(submit) | Request::Try(submit) = &request {
        jobs::ops::check_submitted(&member.state(), &submit.ops)?;
    }
    if let Some((level, feature)) = request.required_level() {
        member.state().require(level, feature)?;
    }
    match request {
        Request::Status => requests::Status::answer(&status(member)),
        Request::Health => health(control, user).await,
        Request::Probe => {
            master::health::probe_now(member, &control.agent, &control.health).await;
            Ok(Answer::default())
        }
        Request::Rights { grantee } => requests::Rights::answer(&restricted::rights(&member.state(), &grantee)),
        Request::RightsOn { grantee, name } => {
            requests::RightsOn::answer(&restricted::rights_on(member, &grantee, &name).await?)
        }
        Request::ConnectImportHost(request) => {
            let server = master::ssh_servers::pin(&member.state(), request, user).await?;
            requests::ConnectImportHost::answer(&control.agent.library.hosts.connect(member, server, user).await?)
        }
        Request::ImportHosts => requests::ImportHosts::answer(&control.agent.library.hosts.list(member, user).await),
        Request::FetchImportMachine(request) => {
            requests::FetchImportMachine::answer(&control.agent.library.hosts.fetch(&request, user).await?)
        }
        Request::DisconnectImportHost(request) => {
            control.agent.library.hosts.disconnect(&request.connection, user).map(|()| Answer::default())
        }
        Request::MasterFailover => master_failover(control).await.map(|()| Answer::default()),
        Request::Events { start, wait } => crate::events::read(member, start, wait, None).await,
        Request::Load { name } => requests::Load::answer(&crate::load::recent(member, &control.agent, &name).await?),
        Request::InstanceGraphs { name, period } => {
            requests::InstanceGraphs::answer(&crate::load::of_instance(member, &control.agent, &name, period).await?)
        }
        Request::NodeGraphs { name, period } => {
            requests::NodeGraphs::answer(&crate::load::of_node(member, &control.agent, &name, period).await?)
        }
        Request::UpgradeStatus => {
            let reports = report::collect(member, 0).await;
            requests::UpgradeStatus::answer(&upgrade::status::status(
                &member.state(),
                &member.log.status().configurations,
                &reports,
            ))
        }
        request => ask_master(control, &request, user).await,
    }
}

/// Returns the master's health report, or this node's if that does not come in time. It never waits for an election.
async fn health(control: &ControlPlane, user: &str) -> Result<Answer, Failure> {
    let member = &control.member;
    let Some(leader) = member.log.status().leader.filter(|leader| *leader != member.id) else {
        return requests::Health::answer(&master::health::local_report(control).await);
    };
    let timeout = LOCAL_HEALTH_DELAY + master::health::NODE_QUERY_TIMEOUT;
    let of_master = async { forward(member, leader, &Request::Health, user, timeout).await?.ok() };
    let own = async {
        tokio::time::sleep(LOCAL_HEALTH_DELAY).await;
        master::health::local_report(control).await
    };
    let (mut of_master, mut own) = (std::pin::pin!(of_master), std::pin::pin!(own));
    tokio::select! {
        answer = &mut of_master => match answer {
            Some(answer) => Ok(answer),
            None => requests::Health::answer(&own.await),
        },
        report = &mut own => of_master.await.map_or_else(|| requests::Health::answer(&report), Ok),
    }
}

/// Handles a request on the master. Waits through a change of master as long as the request has had no effect.
pub(crate) async fn ask_master(control: &ControlPlane, request: &Request, user: &str) -> Result<Answer, Failure> {
    let member = &control.member;
    let within = match request {
        Request::Job { wait, .. } => MASTER_WAIT_TIMEOUT + job_wait_timeout(*wait),
        _ => MASTER_WAIT_TIMEOUT * 6,
    };
    let mut deadline = election_deadline(member);
    let mut was_refused = false;
    loop {
        let leader = find_master(control, deadline).await?;
        let outcome = if leader == member.id {
            Some(as_master(control, request.clone(), user).await)
        } else {
            forward(member, leader, request, user, within).await
        };
        match outcome {
            Some(Err(failure)) if is_master_changing(&failure) && is_atomic(request) => {
                // A long request, such as the wait for a job, may have used up the time before the change began.
                if !was_refused {
                    deadline = election_deadline(member);
                }
                was_refused = true;
            }
            Some(outcome) => return outcome,
            None => {}
        }
        delay_retry(member, deadline).await?;
    }
}

fn is_master_changing(failure: &Failure) -> bool {
    failure.cause.reason == Some(ErrorReason::MasterChanging)
}

/// Waits before the master is tried again, or fails if the deadline has passed.
pub(crate) async fn delay_retry(member: &Member, deadline: Instant) -> Result<(), Failure> {
    if Instant::now() >= deadline {
        return Err(wait_timed_out(member));
    }
    tokio::time::sleep(FORWARD_RETRY_DELAY).await;
    Ok(())
}

/// Returns whether a request is known to have at most one effect, which is its last step. If the master has refused a
/// step of it, it can be sent to the next master. Others may already have done a part of their work.
fn is_atomic(request: &Request) -> bool {
    if let Request::Restricted { inner, .. } = request {
        return is_atomic(inner);
    }
    let is_one_commit = matches!(
        request,
        Request::Submit(_)
            | Request::Try(_)
            | Request::CancelJob { .. }
            | Request::KillJob { .. }
            | Request::ChangeUser { .. }
            | Request::ChangeGrant { .. }
            | Request::ChangeUserWithExpiry { .. }
            | Request::AddUserGroup(_)
            | Request::ModifyUserGroup(_)
            | Request::RemoveUserGroup(_)
            | Request::ChangeGroupGrant { .. }
            | Request::SetDirectory(_)
            | Request::RemoveDirectory(_)
    );
    // A provider accepts a code only once. The other steps can be repeated.
    if let Request::DirectorySignIn { step } = request {
        return !matches!(step, protocol::directories::SignInStep::Return { .. });
    }
    // These two need write access, but only read.
    is_one_commit || matches!(request, Request::Preview(_) | Request::Credential { .. }) || !request.changes()
}

/// Returns until when a request waits for a master. A witness, which may be the only electable voter, stands for
/// election after 1.4 leases.
pub(crate) fn election_deadline(member: &Member) -> Instant {
    Instant::now() + MASTER_WAIT_TIMEOUT.max(lease_duration(&member.state()) * 3 / 2)
}

/// Waits until there is a master, or until `deadline`.
async fn find_master(control: &ControlPlane, deadline: Instant) -> Result<NodeId, Failure> {
    let member = &control.member;
    let mut statuses = member.log.watch_status();
    let mut master_terms = control.master_term.subscribe();
    // The Raft leader can be known before the state says whether that node may be master.
    let mut views = member.log.watch_configuration();
    loop {
        let status = statuses.borrow_and_update().clone();
        if member.is_leaving() {
            return Err(Failure::not_a_cluster());
        }
        if let Some(reason) = status.failed {
            return Err(Failure::no_master(format!("This node's copy of the configuration can't be used: {reason}")));
        }
        if let Some(fault @ StateFault::Newer(_)) = &*member.log.watch_fault().borrow() {
            return Err(Failure::no_master(format!("No master: {fault}")));
        }
        let is_master = master_terms.borrow_and_update().is_some();
        let may_be_master = |id| member.state().nodes.get(&id).is_some_and(|node| node.may_be_master());
        if let Some(leader) = status.leader.filter(|id| if *id == member.id { is_master } else { may_be_master(*id) }) {
            return Ok(leader);
        }
        let news = async {
            tokio::select! {
                _ = statuses.changed() => {}
                _ = master_terms.changed() => {}
                Ok(()) = views.changed() => {}
            }
        };
        if tokio::time::timeout_at(deadline, news).await.is_err() {
            return Err(wait_timed_out(member));
        }
    }
}

fn status(member: &Member) -> NodeStatus {
    let state = member.state();
    let has_master = has_master(member, &state) && !member.log.is_rewound();
    NodeStatus { has_master, ..status_of(&state, member.id, &member.log.status().voters) }
}

/// Returns the status of a node that has this state and no master.
pub(crate) fn status_of(state: &State, node: NodeId, voters: &BTreeSet<NodeId>) -> NodeStatus {
    NodeStatus {
        version: protocol::VERSION.into(),
        node: Some(state.node_name(node)),
        cluster: state.cluster.as_ref().map(|cluster| cluster.name.clone()),
        master: state.master_term.map(|it| state.node_name(it.node)),
        has_master: false,
        incarnation: state.incarnation.n,
        term: state.master_term.map_or(0, |it| it.term),
        voters: names(state, voters),
    }
}

/// Makes this node the master.
async fn master_failover(control: &ControlPlane) -> Result<(), Failure> {
    let member = &control.member;
    let state = member.state();
    let name = member.name();
    let own = state.nodes.get(&member.id).ok_or_else(|| Failure::unknown("Node", &name))?;
    if !own.may_be_master() {
        return Err(no_candidate(&state));
    }
    if own.maintenance.is_some() {
        let text =
            format!("The master was not changed: end the maintenance first ('cardume node maintenance off {name}')");
        return Err(Failure::refused(ErrorCode::WrongState, text));
    }
    if let Some(fault) = &*member.log.watch_fault().borrow() {
        return Err(Failure::refused(ErrorCode::WrongState, format!("The master was not changed: {fault}")));
    }
    let elected_by = election_deadline(member);
    let mut leader = find_master(control, elected_by).await?;
    if leader == member.id {
        master::confirmed_state(member).await?;
        return Err(Failure::refused(
            ErrorCode::WrongInput,
            format!(
                "This commands must be run on the node where you want the new master to be. {name} is already the master"
            ),
        ));
    }
    let mut master_terms = control.master_term.subscribe();
    // If the master has just failed, the election may go to this node or to another one.
    while leader != member.id {
        match ask_for_handover(member, leader, MASTER_FAILOVER_TIMEOUT).await {
            Some(Ok(())) => break,
            Some(Err(failure)) if !is_master_changing(&failure) => return Err(failure),
            Some(Err(_)) | None => {}
        }
        delay_retry(member, elected_by).await?;
        leader = find_master(control, elected_by).await?;
    }
    match tokio::time::timeout(MASTER_FAILOVER_TIMEOUT, master_terms.wait_for(Option::is_some)).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(Failure::failed(format!(
            "'{}' stepped down, but this node did not become master within {} s; check 'cardume cluster getmaster'",
            state.node_name(leader),
            MASTER_FAILOVER_TIMEOUT.as_secs()
        ))),
    }
}

/// Forwards a request to the leader. Returns `None` if it was unreachable and nothing was sent.
async fn forward(
    member: &Member,
    leader: NodeId,
    request: &Request,
    user: &str,
    within: Duration,
) -> Option<Result<Answer, Failure>> {
    let address = member.address_of(leader)?;
    let forwarded = member.envelope(Forwarded { request: request.clone(), user: user.to_owned() });
    let answer: Result<Result<Answer, Failure>, CallError> =
        member.client.call_json(leader.0, address, Lane::Control, REQUEST_PATH, &forwarded, within).await;
    match answer {
        Ok(outcome) => Some(outcome),
        Err(error) if error.never_sent() => None,
        Err(CallError::Refused { fault, .. }) => Some(Err(Failure::no_master(fault.message))),
        Err(error) => Some(Err(Failure::in_doubt(format!(
            "The master '{}' did not answer; it is not known whether the request was executed: {}",
            member.state().node_name(leader),
            crate::chain(&error)
        )))),
    }
}

/// Asks the leader to hand over to this node. Returns `None` if it was unreachable and nothing was sent.
async fn ask_for_handover(member: &Member, leader: NodeId, within: Duration) -> Option<Result<(), Failure>> {
    let address = member.address_of(leader)?;
    let answer: Result<Result<(), Failure>, CallError> =
        member.client.call_json(leader.0, address, Lane::Control, HANDOVER_PATH, &member.envelope(()), within).await;
    match answer {
        Ok(outcome) => Some(outcome),
        Err(error) if error.never_sent() => None,
        Err(error) => {
            let name = member.state().node_name(leader);
            Some(Err(Failure::failed(format!("The master '{name}' did not hand over: {}", crate::chain(&error)))))
        }
    }
}
