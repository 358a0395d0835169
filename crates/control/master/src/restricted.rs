//! The master's answers to [restricted](Request::Restricted) requests: lists and jobs. `daemon::restricted` has the rest.

use std::sync::Arc;
use std::time::Duration;

use model::grant::Grantee;
use model::{Command, Job, JobId, State};
use protocol::handle::Answer;
use protocol::wire::{ApiRequest as _, Request, RequestNames, Resource, Submit, requests};
use protocol::{Failure, Opcode};
use query::view::View;

use crate::ControlPlane;
use crate::backups::boot_tests;
use crate::live::query_nodes;
use crate::requests::{confirmed_state, job_wait_timeout, queue_for, wait_for_job};
use crate::term::MasterTerm;

/// The resources of which a [`View`] has only what its user may see.
const LISTED: [Resource; 4] = [Resource::Instance, Resource::Snapshot, Resource::Job, Resource::Image];

/// Who asks, and the state that decides.
struct Caller {
    grantee: Grantee,
    /// The name in jobs.
    name: String,
    full: Arc<State>,
    view: View,
}

pub(crate) async fn answer(
    control: &ControlPlane,
    term: &Arc<MasterTerm>,
    grantee: Grantee,
    mut request: Request,
    user: &str,
) -> Result<Answer, Failure> {
    if matches!(&request, Request::Query(query) if !LISTED.contains(&query.what)) {
        return Err(Failure::not_granted("this list"));
    }
    let caller = Caller::new(control, grantee, user).await?;
    if let RequestNames::Job(ops) = request.names() {
        ops.iter_mut().for_each(|op| jobs::members::complete(&caller.full, &caller.grantee.user, op));
    }
    crate::names::resolve(&caller.view.state, &mut request)?;
    match request {
        Request::Query(query) => {
            let live = query_nodes(term, &caller.view.state, &query).await;
            rpc::offload(move || {
                let state = if query.what == Resource::Job { caller.with_jobs() } else { caller.view.state };
                requests::Query::answer(&query::list::table(&state, &live, &query)?)
            })
            .await
        }
        Request::Uptime { names, since, outages } => {
            let (state, now) = (caller.view.state, agent::now());
            rpc::offload(move || {
                requests::Uptime::answer(&query::availability::report(&state, &names, since, outages, now)?)
            })
            .await
        }
        Request::Disks { names } => {
            requests::Disks::answer(&crate::disks::reports(term, &caller.view.state, &names).await?)
        }
        Request::Projects => {
            let rights = caller.full.accounts.rights(&caller.grantee);
            let member = rights.member().filter(|user| caller.full.accounts.has_project(user));
            let member = member.ok_or_else(|| Failure::not_granted("the list of projects"))?;
            requests::Projects::answer(&query::projects::report(&caller.full, Some(member), agent::now()))
        }
        Request::BootTests => {
            let mut tests = query::backups::boot_tests::list(&caller.view.state, agent::now());
            for result in tests.iter_mut().filter_map(|test| test.last.as_mut()) {
                result.job = None;
                caller.view.mask(&mut result.text);
            }
            requests::BootTests::answer(&tests)
        }
        Request::BootTestPicture { name } => {
            // A guest that logs a user in by itself shows its data there.
            if !caller.full.accounts.rights(&caller.grantee).on(caller.view.state.find_instance(&name)?).console {
                return Err(Failure::not_granted("the screen of this instance"));
            }
            requests::BootTestPicture::answer(&boot_tests::picture(term, &caller.view.state, &name).await?)
        }
        Request::Submit(job) => requests::Submit::answer(&caller.queue(term, job, false).await?),
        Request::Try(job) => requests::Try::answer(&caller.queue(term, job, true).await?),
        Request::Preview(job) => {
            caller.check(&job)?;
            let preview = crate::preview::in_state(term, Arc::new(caller.view.state), &caller.full, &job.ops).await?;
            requests::Preview::answer(&Some(preview))
        }
        Request::Job { id, after, status, wait } => {
            // Checked before the wait, whose length would betray a hidden job, and after it, for a revocation.
            caller.job(control, id).await?;
            let job = wait_for_job(control, id, after, status, job_wait_timeout(wait)).await?;
            let caller = if wait == 0 { caller } else { Caller::new(control, caller.grantee, user).await? };
            requests::Job::answer(&caller.redact(caller.visible(job)?))
        }
        Request::CancelJob { id } => {
            if !jobs::grants::is_submitted_by(&caller.full, &caller.job(control, id).await?, &caller.grantee) {
                return Err(Failure::not_granted("cancelling the jobs of others"));
            }
            term.submit_for_client(Command::CancelJob { job: id }).await.map(|_| Answer::default())
        }
        // A row's `grant` is not enough: the request needs an arm that keeps to the view.
        _ => Err(Failure::not_granted("this request")),
    }
}

impl Caller {
    async fn new(control: &ControlPlane, grantee: Grantee, name: &str) -> Result<Self, Failure> {
        let (full, name) = (confirmed_state(&control.member).await?, name.to_owned());
        Ok(rpc::offload(move || Self { view: View::new(&full, &grantee), grantee, name, full }).await)
    }

    fn check(&self, job: &Submit) -> Result<(), Failure> {
        if job.priority < 0 || !job.depends.is_empty() {
            return Err(Failure::not_granted("a raised 'priority', or 'depends'"));
        }
        let rights = self.full.accounts.rights(&self.grantee);
        for op in &job.ops {
            // The view lacks the templates.
            let state = if matches!(op, Opcode::ProjectCreateInstance(_)) { &*self.full } else { &self.view.state };
            jobs::grants::check(state, &rights, op)?;
        }
        jobs::ops::check_submitted(&self.view.state, &job.ops)
    }

    async fn queue(&self, term: &Arc<MasterTerm>, job: Submit, is_dry: bool) -> Result<JobId, Failure> {
        self.check(&job)?;
        queue_for(term, job, &self.name, Some(&self.grantee), is_dry).await
    }

    async fn job(&self, control: &ControlPlane, id: JobId) -> Result<Job, Failure> {
        self.visible(wait_for_job(control, id, u64::MAX, None, Duration::ZERO).await?)
    }

    fn visible(&self, job: Job) -> Result<Job, Failure> {
        let is_shown = jobs::grants::shows(&self.full, &self.grantee, &self.full.accounts.rights(&self.grantee), &job);
        if is_shown { Ok(job) } else { Err(Failure::unknown("Job", job.id)) }
    }

    fn redact(&self, mut job: Job) -> Job {
        jobs::visibility::conceal(&mut job, &self.name);
        if job.user != self.name {
            // An admin's reasons and dependencies are about the whole cluster.
            job.depends.clear();
            for input in job.ops.iter_mut().filter_map(|op| op.input.as_object_mut()) {
                input.remove(protocol::reason::TRAIL);
                input.remove(protocol::preview::CONFIRMED);
            }
        }
        self.view.mask_job(&mut job);
        job
    }

    /// Returns the view's state with the visible jobs.
    fn with_jobs(&self) -> State {
        let (mut state, rights) = (self.view.state.clone(), self.full.accounts.rights(&self.grantee));
        for job in self.full.jobs.values().filter(|job| jobs::grants::shows(&self.full, &self.grantee, &rights, job)) {
            state.jobs.insert(job.id, self.redact(job.clone()));
        }
        state
    }
}
