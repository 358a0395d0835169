//! The two ways into a cluster: initializing one, and joining one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use consensus::NodeInfo;
use model::{Command, Level, NodeId, Proposal};
use protocol::wire::{Init, Join};
use protocol::{ErrorCode, Failure};

use super::{Daemon, LEAVE_DELAY, StartError};
use crate::{bootstrap, joining};

/// How long an admitted node waits for the Raft log: longer than the master tries to replicate it.
const ENROLMENT_TIMEOUT: Duration = Duration::from_secs(60);

impl Daemon {
    pub(super) async fn init(self: &Arc<Self>, init: &Init) -> Result<(), Failure> {
        let _changing = self.changing.lock().await;
        self.finish_leaving().await?;
        if self.member().await.is_some() {
            return Err(already_initialised());
        }
        let prepared = bootstrap::prepare(&self.config, init).await?;
        let outcome = self.bootstrap(prepared).await;
        self.roll_back_on_error(outcome).await
    }

    /// Comes first when the node enters a cluster: a long lease marks a slow machine, and the timeouts grow with it.
    fn record_lease(&self, lease_ms: u32) {
        self.state_dir.save_lease_ms(lease_ms);
        self.agent.lease.guard().report_recorded_lease(lease_ms);
    }

    async fn bootstrap(self: &Arc<Self>, prepared: bootstrap::Bootstrap) -> Result<(), StartError> {
        let failed = |error: &dyn std::error::Error| StartError::Bootstrap(crate::chain(error));
        let identity = Arc::new(prepared.identity);
        self.record_lease(prepared.lease_ms);
        let (key_set, keys) = prepared.keys;
        self.state_dir.keyring.add(key_set).map_err(|error| failed(&error))?;
        let (log, client) = self.open_log(&identity).await?;
        let address = SocketAddr::from((prepared.address, self.config.node_port)).to_string();
        log.bootstrap(NodeInfo { address }).await.map_err(|error| failed(&error))?;
        let mut statuses = log.watch_status();
        statuses.wait_for(|status| status.is_leader).await.map_err(|error| failed(&error))?;
        drop(statuses);
        let at = prepared.proposal.at;
        log.propose(prepared.proposal).await.map_err(|error| failed(&error))?;
        // A new cluster has no older nodes to stay compatible with. There is no master yet, which counts as term 0.
        let raise = Command::SetLevel { level: Level::MAX, stamped: [NodeId(identity.node_id())].into() };
        let restrict = Command::SetAllowedPaths { add: Vec::new(), remove: vec!["/".into()] };
        for commands in [vec![raise], vec![Command::SetKeys(keys), restrict]] {
            let proposal = Proposal { incarnation: log.state().incarnation, master_term: Some(0), at, commands };
            log.propose(proposal).await.map_err(|error| failed(&error))?;
        }
        // Save the identity last, since it durably makes the node a member.
        self.state_dir.save_identity(&identity)?;
        self.enter(identity, (log, client)).await?;
        let control =
            self.control().await.ok_or_else(|| StartError::Bootstrap("this node left it immediately".into()))?;
        let mut master_terms = control.master_term.subscribe();
        match tokio::time::timeout(Duration::from_secs(10), master_terms.wait_for(Option::is_some)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(StartError::Bootstrap("this node did not become master".into())),
        }
    }

    /// Completes a pending leave, so that a cluster that was just left or destroyed does not block `init` or `join`.
    async fn finish_leaving(&self) -> Result<(), Failure> {
        match self.member().await {
            Some(member) if member.is_leaving() => {
                tokio::time::sleep(LEAVE_DELAY).await;
                self.leave(&member).await.map_err(|error| Failure::failed(crate::chain(&error)))
            }
            _ => Ok(()),
        }
    }

    /// Takes the node out of the cluster again if `init` or `join` failed midway.
    async fn roll_back_on_error(&self, outcome: Result<(), StartError>) -> Result<(), Failure> {
        if outcome.is_err()
            && let Err(error) = self.reset_membership().await
        {
            tracing::error!(error = crate::chain(&error), "cannot clean up after the failed init or join");
        }
        outcome.map_err(|error| Failure::failed(crate::chain(&error)))
    }

    async fn reset_membership(&self) -> Result<(), StartError> {
        if let Some(member) = self.member().await {
            self.leave(&member).await?;
        }
        self.stop_disk_process().await;
        Ok(self.state_dir.wipe()?)
    }

    pub(super) async fn join(self: &Arc<Self>, join: &Join) -> Result<(), Failure> {
        let _changing = self.changing.lock().await;
        self.finish_leaving().await?;
        if let Some(member) = self.member().await
            && member.state().cluster.is_some()
        {
            return Err(member.already_in_a_cluster());
        }
        let grant = joining::join(&self.config, join).await?;
        // Discard an earlier join that never received the log. This is safe only now that the node has been admitted.
        self.reset_membership().await.map_err(|error| Failure::failed(crate::chain(&error)))?;
        let entered = self.enter_new(grant).await;
        self.roll_back_on_error(entered).await?;
        let Some(member) = self.member().await else {
            return Err(Failure::failed("this node was told to leave while it joined"));
        };
        // The join is complete once the log has arrived.
        let mut views = member.log.watch();
        let known = views.wait_for(|view| view.state.nodes.contains_key(&member.id));
        tokio::select! {
            biased;
            Ok(_) = known => Ok(()),
            () = member.leave_requested() => Err(Failure::failed(
                "the cluster admitted this node and then removed it again; see 'cardume job list' on the master for the \
                 reason",
            )),
            () = tokio::time::sleep(ENROLMENT_TIMEOUT) => Err(Failure::failed(
                "this node was admitted, but has not received the cluster's configuration; see 'cardume job list' on the \
                 master",
            )),
        }
    }

    pub(super) async fn enter_new(self: &Arc<Self>, grant: joining::JoinGrant) -> Result<(), StartError> {
        self.state_dir.mark_witness(grant.is_witness);
        self.record_lease(grant.lease_ms);
        self.state_dir.set_bootstrap_peers(grant.candidates)?;
        let identity = Arc::new(grant.identity);
        let log = self.open_log(&identity).await?;
        self.state_dir.save_identity(&identity)?;
        self.enter(identity, log).await
    }
}

pub(super) fn already_initialised() -> Failure {
    Failure::refused(ErrorCode::WrongState, "Cluster is already initialised")
}
