//! Admits a machine by its code: the master calls it, queues the usual job that adds a node, and passes on its token.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use model::{Command, JobId, State};
use pairing::{Call, CallError, Code, Invitation, Offer};
use protocol::op::NodeAdd;
use protocol::wire::{Request, Submit};
use protocol::{ErrorCode, Failure, Opcode};

use crate::confirmed_state;
use crate::term::MasterTerm;

/// Timeout for the job to issue its token. With the call, it stays below the timeout of a forwarded request.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(12);
/// Enough for the machine to change its network.
const JOIN_MINUTES: u32 = 10;

fn refusal(text: impl std::fmt::Display) -> Failure {
    Failure::refused(ErrorCode::WrongInput, format!("{text}. Nothing was changed"))
}

pub(crate) async fn admit(term: &Arc<MasterTerm>, address: Ipv4Addr, code: &str, user: &str) -> Result<JobId, Failure> {
    crate::users::require_root_rights(user)?;
    let code: Code = code.parse().map_err(|why| refusal(why).at("code"))?;
    let state = confirmed_state(&term.member).await?;
    if let Some(node) = state.nodes.values().find(|node| node.primary_ip == address) {
        let text = format!(
            "{address} is the node '{}' already. If it was reinstalled, see 'Reinstalling a node' in the manual",
            node.name
        );
        return Err(refusal(text).at("address"));
    }
    let machine = SocketAddr::from((address, term.member.config.api_port));
    let call = Call::open(machine, &code).await.map_err(|error| match error {
        CallError::WrongCode { attempts_left: 0 } => {
            refusal("The code is wrong, and the machine has stopped waiting; run 'cardume setup --wait' there again")
                .at("code")
        }
        CallError::WrongCode { attempts_left } => {
            refusal(format_args!("The code is wrong; the machine allows {attempts_left} more attempt(s)")).at("code")
        }
        CallError::NotWaiting(why) => {
            refusal(format_args!("No machine waits at {machine} ({why}); run 'cardume setup --wait' there"))
                .at("address")
        }
    })?;
    let mut job = None;
    let outcome = match invite(term, &state, &call.offer, user, &mut job).await {
        Ok((job, invitation)) => call.decide(Ok(invitation)).await.map(|()| job).map_err(|why| {
            Failure::failed(format!("The machine has not confirmed its token ({why}), so that is revoked. Try again"))
        }),
        Err(failure) => {
            // The owner gets the reason in any case.
            let _ = call.decide(Err(failure.text.clone())).await;
            Err(failure)
        }
    };
    if let (Err(_), Some(job)) = (&outcome, job) {
        abort(term, job).await;
    }
    outcome
}

/// Sets `queued` as soon as there is a job.
async fn invite(
    term: &Arc<MasterTerm>,
    state: &State,
    offer: &Offer,
    user: &str,
    queued: &mut Option<JobId>,
) -> Result<(JobId, Invitation), Failure> {
    let master_ip = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?.address;
    let add = NodeAdd {
        node_name: offer.name.clone(),
        primary_ip: Some(offer.address),
        secondary_ip: offer.link_address,
        group: None,
        master_capable: offer.bridge.is_some(),
        vm_capable: offer.bridge.is_some(),
        readd: false,
        reinstalled: false,
        join_minutes: Some(JOIN_MINUTES),
        by_code: true,
        ndparams: Default::default(),
    };
    let submit = Submit { ops: vec![Opcode::NodeAdd(add)], ..Submit::default() };
    // The machine has chosen the name, so it has to pass the checks of a client's request.
    let mut request = Request::Submit(submit.clone());
    request.check_limits()?;
    crate::names::resolve(state, &mut request)?;
    check_network(state, offer)?;
    for earlier in waiting_jobs(state, offer) {
        abort(term, earlier).await;
    }
    let job = *queued.insert(crate::requests::queue(term, submit, user, false).await?);
    let token = tokio::time::timeout(TOKEN_TIMEOUT, await_token(term, job, &offer.name)).await.map_err(|_| {
        refusal(format_args!("Job {job}, which adds the node, had to wait for other jobs; enter the code again later"))
    })??;
    // Among more servers, nothing says to which of them the cable leads.
    let link_peer = match link_addresses(state)[..] {
        [only] => offer.link_address.map(|_| only),
        _ => None,
    };
    Ok((job, Invitation { master_ip, token, link_peer }))
}

fn link_addresses(state: &State) -> Vec<Ipv4Addr> {
    state.nodes.values().filter(|node| node.secondary_ip != node.primary_ip).map(|node| node.secondary_ip).collect()
}

/// Refuses a server that could not run the cluster's guests, hold the master IP, or reach anybody on its link.
fn check_network(state: &State, offer: &Offer) -> Result<(), Failure> {
    let Some(bridge) = &offer.bridge else { return Ok(()) };
    let (settings, name) = (query::settings::of_cluster(state), &offer.name);
    let expected = settings["nicparams"]["default"]["link"].as_str().unwrap_or(bridge);
    let netdev = settings["master_netdev"].as_str().unwrap_or(&offer.interface);
    if bridge != expected {
        Err(refusal(format_args!(
            "The guests use the bridge {expected}; run 'cardume setup --wait --bridge {expected}' on {name}"
        )))
    } else if offer.interface != netdev {
        Err(refusal(format_args!(
            "The servers hold the master IP on {netdev}; configure the network of {name} like theirs"
        )))
    } else if offer.link_address.is_some() && link_addresses(state).is_empty() {
        Err(refusal(format_args!("No server has a direct link; run 'cardume setup --wait --link none' on {name}")))
    } else {
        Ok(())
    }
}

/// Returns the jobs that wait for this machine with a token of their own. The new one would wait for their lock.
fn waiting_jobs(state: &State, offer: &Offer) -> Vec<JobId> {
    let is_for_machine = |op: &model::Op| match Opcode::of(op) {
        Some(Opcode::NodeAdd(add)) => !add.readd && model::names::is_same_host(&add.node_name, &offer.name),
        _ => false,
    };
    let jobs = state.jobs.values().filter(|job| !job.status.is_final() && job.ops.iter().any(is_for_machine));
    jobs.map(|job| job.id).collect()
}

async fn abort(term: &Arc<MasterTerm>, job: JobId) {
    if let Err(failure) = term.submit_for_client(Command::KillJob { job }).await {
        // The job has ended, or its token expires by itself.
        tracing::debug!(%job, failure = failure.text, "a job that adds a node was not aborted");
    }
}

async fn await_token(term: &MasterTerm, id: JobId, name: &str) -> Result<String, Failure> {
    let mut state = term.member.state();
    loop {
        let job = state.jobs.get(&id).ok_or_else(|| Failure::unknown("Job", id))?;
        let op = job.ops.first().ok_or_else(|| Failure::unknown("Job", id))?;
        if job.status.is_final() {
            return Err(Failure::of_op(op));
        }
        // The job records the token one step before it becomes valid.
        if let Some(token) = jobs::ops::encrypted_join_token(op)
            && state.tokens.values().any(|token| token.node.name == name)
        {
            return term.member.decrypt(&token);
        }
        state = jobs::World::changed(term, &state).await;
    }
}
