//! Answers [restricted](Request::Restricted) requests: those of users whose cluster role does not suffice.
//!
//! Lists and jobs go to the master (`master::restricted`). The other requests are answered as for anyone, and this node
//! reduces the reply to the user's [`View`].

use std::sync::Arc;

use agent::Member;
use master::ControlPlane;
use model::grant::Grantee;
use model::{Instance, State};
use protocol::Failure;
use protocol::handle::Answer;
use protocol::users::InstanceRights;
use protocol::wire::{ApiRequest, Request, requests};
use query::view::View;

use crate::events::{catch_up, confirm};

pub(crate) async fn answer(
    control: &ControlPlane,
    grantee: Grantee,
    request: Request,
    user: &str,
) -> Result<Answer, Failure> {
    if request.id().definition().grant.is_none() {
        return Err(Failure::not_granted("this request"));
    }
    let member = &control.member;
    let caller = Caller { control, grantee: &grantee, user };
    match request {
        Request::Events { start, wait } => crate::events::read(member, start, wait, Some(&grantee)).await,
        Request::Health => {
            let (report, _) = tokio::join!(caller.ask(requests::Health), catch_up(member));
            requests::Health::answer(&View::new(&member.state(), &grantee).health(report?))
        }
        Request::Why { name } => {
            let (mut why, view) = caller.about(&name, |name| requests::Why { name }).await?;
            view.why(&mut why);
            requests::Why::answer(&why)
        }
        Request::Load { name } => requests::Load::answer(&caller.about(&name, |name| requests::Load { name }).await?.0),
        Request::InstanceGraphs { name, period } => {
            let (graphs, _) = caller.about(&name, |name| requests::InstanceGraphs { name, period }).await?;
            requests::InstanceGraphs::answer(&graphs)
        }
        Request::InstanceHistory { name } => {
            let (mut history, _) = caller.about(&name, |name| requests::InstanceHistory { name }).await?;
            let state = member.state();
            let rights = state.accounts.rights(&grantee);
            // The entry has only the name that the source had then, so the rights on the source can't be checked.
            history.events.retain(|event| event.kind != model::timeline::EntryKind::ClonedFrom);
            for event in &mut history.events {
                if event.kind == model::timeline::EntryKind::Cloned {
                    (event.text, event.details) = (event.kind.template().into(), Vec::new());
                }
                let job = event.job.and_then(|id| state.jobs.get(&id));
                event.job = job.filter(|job| jobs::grants::shows(&state, &grantee, &rights, job)).map(|job| job.id);
            }
            requests::InstanceHistory::answer(&history)
        }
        other => {
            let request = Request::Restricted { grantee: grantee.clone(), inner: Box::new(other) };
            crate::requests::ask_master(control, &request, user).await
        }
    }
}

/// Answers [`Request::RightsOn`]. Without a master, only a refusal is certain enough to be given.
pub(crate) async fn rights_on(member: &Arc<Member>, grantee: &Grantee, name: &str) -> Result<InstanceRights, Failure> {
    let confirmed = confirm(member).await;
    let View { state, .. } = View::new(&member.state(), grantee);
    let instance = state.find_instance(name)?;
    confirmed?;
    Ok(InstanceRights::new(instance, state.accounts.rights(grantee).on(instance)))
}

/// Answers [`Request::Rights`].
pub(crate) fn rights(state: &State, grantee: &Grantee) -> Vec<InstanceRights> {
    let rights = state.accounts.rights(grantee);
    let of_role = rights.given_by(|_| false);
    let beyond_role = |instance: &Instance| {
        let permissions = rights.on(instance);
        (permissions != of_role).then(|| InstanceRights {
            as_member: permissions != rights.granted_on(instance),
            ..InstanceRights::new(instance, permissions)
        })
    };
    state.instances.values().filter_map(beyond_role).collect()
}

struct Caller<'a> {
    control: &'a ControlPlane,
    grantee: &'a Grantee,
    user: &'a str,
}

impl Caller<'_> {
    async fn ask<R: ApiRequest>(&self, request: R) -> Result<R::Reply, Failure> {
        let reply = crate::requests::answer_unrestricted(self.control, request.into(), self.user).await?;
        R::parse_reply(reply.get().as_bytes())
            .map_err(|error| Failure::failed(format!("the reply can't be read: {error}")))
    }

    /// Sends a request about one visible instance. `request` gets its stored name.
    async fn about<R: ApiRequest>(
        &self,
        typed: &str,
        request: impl FnOnce(String) -> R,
    ) -> Result<(R::Reply, View), Failure> {
        let member = &self.control.member;
        let InstanceRights { name, uuid, .. } = rights_on(member, self.grantee, typed).await?;
        let reply = self.ask(request(name.clone())).await;
        // The name was looked up among all instances, and may have meant another by then.
        confirm(member).await?;
        let view = View::new(&member.state(), self.grantee);
        if view.state.instance_by_name(&name).is_none_or(|instance| instance.id != uuid) {
            return Err(Failure::unknown("Instance", typed));
        }
        Ok((reply?, view))
    }
}
