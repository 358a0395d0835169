//! The two ways into a cluster: initializing one, and joining one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use consensus::NodeInfo;
use model::{Command, Level, NodeId, Proposal};
use protocol::wire::{Init, Join};
use protocol::{ErrorCode, Failure};

use super::{Daemon, LAST_WORDS, StartError};
use crate::{founding, joining};

/// How long an admitted node waits for the Raft log: longer than the master tries to replicate it.
const ENROLMENT: Duration = Duration::from_secs(60);

impl Daemon {
    pub(super) async fn init(self: &Arc<Self>, init: &Init) -> Result<(), Failure> {
        let _changing = self.changing.lock().await;
        self.finish_leaving().await?;
        if self.member().await.is_some() {
            return Err(already_initialised());
        }
        let founding = founding::prepare(&self.config, init).await?;
        let outcome = self.found(founding).await;
        self.or_as_before(outcome).await
    }

    async fn found(self: &Arc<Self>, founding: founding::Founding) -> Result<(), StartError> {
        let unfounded = |error: &dyn std::error::Error| StartError::Founding(crate::chain(error));
        let identity = Arc::new(founding.identity);
        self.home.note_lease(founding.lease_ms);
        let (key_set, keys) = founding.keys;
        self.home.keyring.add(key_set).map_err(|error| unfounded(&error))?;
        let (log, client) = self.open_log(&identity).await?;
        let address = SocketAddr::from((founding.address, self.config.node_port)).to_string();
        log.bootstrap(NodeInfo { address }).await.map_err(|error| unfounded(&error))?;
        let mut statuses = log.watch_status();
        statuses.wait_for(|status| status.is_leader).await.map_err(|error| unfounded(&error))?;
        drop(statuses);
        let at = founding.proposal.at;
        log.propose(founding.proposal).await.map_err(|error| unfounded(&error))?;
        // A new cluster has no older nodes to stay compatible with. There is no master yet, which counts as term 0.
        let raise = Command::SetLevel { level: Level::MAX, stamped: [NodeId(identity.node_id())].into() };
        let restrict = Command::SetAllowedPaths { add: Vec::new(), remove: vec!["/".into()] };
        for commands in [vec![raise], vec![Command::SetKeys(keys), restrict]] {
            let proposal = Proposal { incarnation: log.state().incarnation, office: Some(0), at, commands };
            log.propose(proposal).await.map_err(|error| unfounded(&error))?;
        }
        // Save the identity last, since it durably makes the node a member.
        self.home.settle(&identity)?;
        self.enter(identity, (log, client)).await?;
        let control =
            self.control().await.ok_or_else(|| StartError::Founding("this node left it immediately".into()))?;
        let mut offices = control.office.subscribe();
        match tokio::time::timeout(Duration::from_secs(10), offices.wait_for(Option::is_some)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(StartError::Founding("this node did not become master".into())),
        }
    }

    /// Completes a pending leave, so that a cluster that was just left or destroyed does not block `init` or `join`.
    async fn finish_leaving(&self) -> Result<(), Failure> {
        match self.member().await {
            Some(member) if member.is_leaving() => {
                tokio::time::sleep(LAST_WORDS).await;
                self.leave(&member).await.map_err(|error| Failure::failed(crate::chain(&error)))
            }
            _ => Ok(()),
        }
    }

    /// Takes the node out of the cluster again if `init` or `join` failed midway.
    async fn or_as_before(&self, outcome: Result<(), StartError>) -> Result<(), Failure> {
        if outcome.is_err()
            && let Err(error) = self.start_anew().await
        {
            tracing::error!(error = crate::chain(&error), "cannot clean up after the failed init or join");
        }
        outcome.map_err(|error| Failure::failed(crate::chain(&error)))
    }

    async fn start_anew(&self) -> Result<(), StartError> {
        if let Some(member) = self.member().await {
            self.leave(&member).await?;
        }
        Ok(self.home.forget()?)
    }

    pub(super) async fn join(self: &Arc<Self>, join: &Join) -> Result<(), Failure> {
        let _changing = self.changing.lock().await;
        self.finish_leaving().await?;
        if let Some(member) = self.member().await
            && member.state().cluster.is_some()
        {
            return Err(member.already_in_a_cluster());
        }
        let let_in = joining::join(&self.config, join).await?;
        // Discard an earlier join that never received the log. This is safe only now that the node has been admitted.
        self.start_anew().await.map_err(|error| Failure::failed(crate::chain(&error)))?;
        let entered = self.enter_new(let_in).await;
        self.or_as_before(entered).await?;
        let Some(member) = self.member().await else {
            return Err(Failure::failed("this node was told to leave while it joined"));
        };
        // The join is complete once the log has arrived.
        let mut views = member.log.watch();
        let known = views.wait_for(|view| view.state.nodes.contains_key(&member.id));
        tokio::select! {
            biased;
            Ok(_) = known => Ok(()),
            () = member.told_to_leave() => Err(Failure::failed(
                "the cluster admitted this node and then removed it again; see 'gnt-job list' on the master for the \
                 reason",
            )),
            () = tokio::time::sleep(ENROLMENT) => Err(Failure::failed(
                "this node was admitted, but has not received the cluster's configuration; see 'gnt-job list' on the \
                 master",
            )),
        }
    }

    async fn enter_new(self: &Arc<Self>, let_in: joining::LetIn) -> Result<(), StartError> {
        self.home.mark_witness(let_in.is_witness);
        self.home.note_lease(let_in.lease_ms);
        self.home.set_bootstrap_peers(let_in.candidates)?;
        let identity = Arc::new(let_in.identity);
        let log = self.open_log(&identity).await?;
        self.home.settle(&identity)?;
        self.enter(identity, log).await
    }
}

pub(super) fn already_initialised() -> Failure {
    Failure::refused(ErrorCode::WrongState, "Cluster is already initialised")
}
