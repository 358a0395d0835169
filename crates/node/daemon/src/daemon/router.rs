//! Routes requests according to whether the node is in a cluster.

use std::sync::Arc;

use async_trait::async_trait;
use protocol::Failure;
use protocol::audit::{Origin, Record};
use protocol::handle::{Answer, Handle};
use protocol::users::{Claim, Credential};
use protocol::wire::{self, ApiRequest as _, NodeStatus, Request};

use super::Daemon;
use super::entry::already_initialised;
use crate::requests;

/// The daemon's implementation of the API's [`Handle`].
pub(super) struct RequestRouter(pub Arc<Daemon>);

impl RequestRouter {
    /// Fails if the daemon is stopping. It then has no membership, although the node may be in a cluster.
    fn check_running(&self) -> Result<(), Failure> {
        if !*self.0.stopping.borrow() {
            return Ok(());
        }
        Err(Failure::no_master(match &*self.0.failed.borrow() {
            Some(reason) => format!("The daemon of this node is stopping after a fatal error ({reason})"),
            None => "The daemon of this node is stopping; try again when it has restarted".to_owned(),
        }))
    }

    async fn member(&self) -> Result<Arc<agent::Member>, Failure> {
        let member = self.0.member().await;
        self.check_running()?;
        member.ok_or_else(Failure::not_a_cluster)
    }
}

#[async_trait]
impl Handle for RequestRouter {
    async fn call(&self, request: Request, user: &str) -> Result<Answer, Failure> {
        let daemon = &self.0;
        daemon.wait_for_transition().await;
        let control = daemon.control().await;
        if let Request::PrepareShutdown { timeout, shutdown_timeout } = request {
            let timeouts = crate::shutdown::Timeouts { cluster: timeout, guest: shutdown_timeout };
            // In a separate task, so that it completes even if the client disconnects.
            let task = tokio::spawn(crate::shutdown::prepare(Arc::clone(&daemon.agent), control, timeouts));
            return wire::requests::PrepareShutdown::answer(
                &task.await.map_err(|error| Failure::failed(error.to_string()))??,
            );
        }
        self.check_running()?;
        if control.is_none()
            && let Some(diverged) = &*daemon.diverged.lock().await
        {
            return match request {
                Request::Status => wire::requests::Status::answer(&diverged.status),
                _ => Err(Failure::no_master(diverged.why.clone())),
            };
        }
        match (&request, control) {
            (Request::Recover { off, commit }, Some(control)) => {
                wire::requests::Recover::answer(&daemon.recover(&control.member, off, *commit).await?)
            }
            (Request::Report { node }, Some(control)) => {
                wire::requests::Report::answer(&crate::report::part(&control, node.as_deref()).await?)
            }
            (_, Some(control)) if control.member.log.is_rewound() && !matches!(request, Request::Status) => {
                Err(Failure::no_master(super::rewind::explain(&control.member)))
            }
            (Request::AuditTrail(query), Some(_)) => {
                let auditor = daemon.auditor().await.ok_or_else(Failure::not_a_cluster)?;
                wire::requests::AuditTrail::answer(&auditor.answer(query).await?)
            }
            (Request::Join(join), _) => daemon.unless_stopping(daemon.join(join)).await.map(|()| Answer::default()),
            (Request::Init(_), Some(control)) if !control.member.is_leaving() => Err(already_initialised()),
            (Request::Init(init), _) => daemon.unless_stopping(daemon.init(init)).await.map(|()| Answer::default()),
            (_, Some(control)) => requests::answer(&control, request, user).await,
            (Request::Status, None) => {
                let outside = NodeStatus {
                    version: protocol::VERSION.into(),
                    node: None,
                    cluster: None,
                    master: None,
                    has_master: false,
                    incarnation: 0,
                    term: 0,
                    voters: Default::default(),
                };
                wire::requests::Status::answer(&outside)
            }
            (_, None) => Err(Failure::not_a_cluster()),
        }
    }

    async fn audit(&self, record: Record) {
        if let Some(auditor) = self.0.auditor().await {
            auditor.record(record).await;
        }
    }

    async fn audit_origin(&self, job: model::JobId, origin: Origin) {
        if let Some(auditor) = self.0.auditor().await {
            auditor.record_origin(job, origin);
        }
    }

    async fn credential(&self, claim: Claim) -> Result<Option<Credential>, Failure> {
        match self.call(Request::Credential { claim }, "rapi").await {
            Ok(reply) => serde_json::from_str(reply.get()).map_err(|error| Failure::failed(error.to_string())),
            Err(failure) if failure.kind == protocol::FailureKind::NotACluster => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn local_token(&self, sha256: String) -> Option<Credential> {
        master::credential(&self.0.member().await?.state(), &Claim::Token(sha256), agent::now())
    }

    async fn local_session(&self, sha256: String) -> Option<Credential> {
        master::credential(&self.0.member().await?.state(), &Claim::Session(sha256), agent::now())
    }

    async fn begin_upload(&self, size: u64) -> Result<protocol::handle::Upload, Failure> {
        let member = self.member().await?;
        self.0.agent.library.begin_upload(&member, size).await
    }

    async fn screen(&self, instance: &str) -> Result<Box<dyn protocol::handle::Console>, Failure> {
        let member = self.member().await?;
        crate::console::console(&member, &self.0.agent, crate::console::SCREEN_PATH, instance).await
    }

    async fn backup_files(&self, request: wire::BackupFiles) -> Result<Box<dyn protocol::handle::Console>, Failure> {
        let member = self.member().await?;
        Ok(Box::new(crate::backup_files::open(&member, &self.0.agent, request).await?))
    }

    async fn metrics(&self, grantee: Option<model::grant::Grantee>) -> Result<String, Failure> {
        let member = self.member().await?;
        let term = self.0.control().await.and_then(|control| control.master_term.borrow().clone());
        crate::scrape::scrape(&member, &self.0.agent, term, grantee).await
    }

    async fn console(&self, instance: &str, _user: &str) -> Result<Box<dyn protocol::handle::Console>, Failure> {
        let member = self.member().await?;
        crate::console::console(&member, &self.0.agent, crate::console::CONSOLE_PATH, instance).await
    }
}
