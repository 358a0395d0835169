//! The preflight gate. An operation may read freely, but its first change must pass the gate: a dry run ends there, and
//! pre hooks may veto the operation. If that change is a proposal, a dry run tries it on a copy of the state.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use model::{Applied, Command, JobChange, JobId, NodeId, Proposal, State, Timestamp, Uuid};
use protocol::agent::{Call, CallError, Effect, Problem, Reply};
use protocol::{Failure, Opcode};
use tokio::sync::OnceCell;

use crate::context::{Context, Halt};
use crate::hooks::Hooks;
use crate::world::{ProposeError, Quorum, World};

/// The last line of the job log of a dry run.
pub const DRY_RUN_PASSED: &str = "Dry run: all checks are passed, and nothing was changed";

/// The parameter of an opcode that asks for a dry run.
pub const DRY_RUN: &str = "dry_run";

/// A [`World`] wrapper that intercepts an operation's first change. If the change is not allowed, the operation stops
/// as if the master term had ended, and [`PreflightGate::finish`] substitutes the real outcome.
pub struct PreflightGate {
    world: Arc<dyn World>,
    ctx: Context,
    /// The opcode's hooks; `None` for a dry run.
    hooks: Option<Hooks>,
    /// Unset before the first change.
    decision: OnceCell<GateState>,
}

/// The gate's decision on an operation's changes.
enum GateState {
    Open,
    DryRun,
    Refused(Failure),
    /// The pre hooks were interrupted, so the opcode has to be replayed.
    Interrupted,
}

impl PreflightGate {
    /// Creates the gate for one attempt to execute an opcode.
    pub fn new(ctx: &Context, opcode: &Opcode, dry: bool) -> Arc<Self> {
        let hooks = (!dry).then(|| Hooks::new(ctx.clone(), opcode.clone()));
        Arc::new(Self { world: Arc::clone(ctx.world()), ctx: ctx.clone(), hooks, decision: OnceCell::new() })
    }

    /// Returns whether changes are allowed. The first call runs the pre hooks.
    async fn is_open(&self) -> bool {
        let ask = || async {
            let Some(hooks) = &self.hooks else { return GateState::DryRun };
            match hooks.run_pre().await {
                Ok(()) => GateState::Open,
                Err(Halt::Failed(failure)) => GateState::Refused(failure),
                Err(Halt::Interrupted) => GateState::Interrupted,
            }
        };
        matches!(self.decision.get_or_init(ask).await, GateState::Open)
    }

    /// Returns whether the gate has stopped the operation.
    fn is_closed(&self) -> bool {
        !matches!(self.decision.get(), None | Some(GateState::Open))
    }

    /// Maps the operation's outcome to the opcode's result, and runs the post hooks. A dry run that the gate has
    /// stopped gets the default, which is `null` in JSON.
    pub async fn finish<T: Default>(&self, outcome: Result<T, Halt>) -> Result<T, Halt> {
        if self.decision.get().is_none() && self.hooks.as_ref().is_some_and(Hooks::pre_hooks_passed) {
            // An earlier master made all the changes, but may not have run the post hooks.
            self.is_open().await;
        }
        match (self.decision.get(), &self.hooks) {
            // Ignore how the operation reacted to being stopped.
            (Some(GateState::DryRun), _) => {
                self.ctx.log(DRY_RUN_PASSED).await?;
                Ok(T::default())
            }
            (Some(GateState::Refused(failure)), _) => Err(failure.clone().into()),
            (Some(GateState::Interrupted), _) => Err(Halt::Interrupted),
            (Some(GateState::Open), Some(hooks)) => hooks.run_post(outcome).await,
            _ => outcome,
        }
    }
}

/// Fails if the commands would be rejected in this state.
pub fn preview(state: &State, at: Timestamp, commands: Vec<Command>) -> Result<(), Failure> {
    let master_term = state.master_term.map(|master_term| master_term.term);
    let proposal = Proposal { incarnation: state.incarnation, master_term, at, commands };
    proposal.check_limits(&serde_json::json!(proposal).to_string(), state, 0)?;
    State::clone(state).apply(&proposal)?;
    Ok(())
}

/// Returns whether an opcode has committed a change or given up work that it had begun. Its error may still have the
/// kind of a refusal, as when a node is lost midway.
pub fn has_acted(op: &model::Op) -> bool {
    op.steps.iter().any(|(name, step)| {
        // A commit begins and ends in one entry, and its output is the list of its commands' results.
        let is_commit = step.done.as_ref().is_some_and(|done| done.at == step.begun && done.output.is_array());
        is_commit || name.ends_with(crate::context::ABORT_STEP)
    })
}

/// Returns whether a command only updates the job's own record.
fn is_record(command: &Command) -> bool {
    match command {
        Command::RecordJob { changes, .. } => {
            !changes.iter().any(|change| matches!(change, JobChange::Committed { .. }))
        }
        _ => false,
    }
}

#[async_trait]
impl World for PreflightGate {
    fn state(&self) -> Arc<State> {
        self.world.state()
    }

    async fn changed(&self, seen: &Arc<State>) -> Arc<State> {
        self.world.changed(seen).await
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError> {
        let is_change = !commands.iter().all(is_record);
        if is_change
            && self.hooks.is_none()
            && !self.is_closed()
            && let Err(failure) = preview(&self.state(), self.now(), commands.clone())
        {
            self.decision.get_or_init(|| async { GateState::Refused(failure) }).await;
        }
        let allowed = if is_change { self.is_open().await } else { !self.is_closed() };
        match allowed {
            true => self.world.propose(commands).await,
            false => Err(ProposeError::Interrupted),
        }
    }

    async fn call(&self, node: NodeId, call: Call, job: Option<JobId>, timeout: Duration) -> Result<Reply, CallError> {
        let allowed = if call.effect() == Effect::ReadOnly { !self.is_closed() } else { self.is_open().await };
        match allowed {
            true => self.world.call(node, call, job, timeout).await,
            false => Err(CallError::Deposed),
        }
    }

    async fn await_marks(&self) {
        self.world.await_marks().await;
    }

    // Raft membership changes only after a state change, which has passed the gate.
    async fn enrol(&self, node: NodeId) -> Result<(), String> {
        self.world.enrol(node).await
    }

    async fn expel(&self, node: NodeId, address: Ipv4Addr) -> Result<Option<String>, String> {
        self.world.expel(node, address).await
    }

    async fn resolve(&self, name: &str) -> Result<Ipv4Addr, String> {
        self.world.resolve(name).await
    }

    fn applied_index(&self) -> u64 {
        self.world.applied_index()
    }

    fn quorum(&self) -> Quorum {
        self.world.quorum()
    }

    async fn measure_voters(&self, also: Option<NodeId>) -> crate::Latencies {
        self.world.measure_voters(also).await
    }

    fn conflicts(&self) -> Vec<String> {
        self.world.conflicts()
    }

    async fn check_members(&self) -> Vec<Problem> {
        self.world.check_members().await
    }

    async fn check_secrets(&self) -> Vec<Problem> {
        self.world.check_secrets().await
    }

    async fn probe_nodes(&self) -> Vec<NodeId> {
        self.world.probe_nodes().await
    }

    fn record_verify_hooks(&self, node: NodeId, have_failed: bool) {
        self.world.record_verify_hooks(node, have_failed);
    }

    fn inspect_soon(&self) {
        self.world.inspect_soon();
    }

    async fn problems(&self) -> Vec<model::health::Problem> {
        self.world.problems().await
    }

    async fn survey(&self) -> (Vec<model::health::Problem>, Vec<protocol::agent::Problem>) {
        self.world.survey().await
    }

    fn without_uplink(&self) -> std::collections::BTreeSet<NodeId> {
        self.world.without_uplink()
    }

    fn hosts(&self) -> std::collections::BTreeMap<NodeId, placement::Host> {
        self.world.hosts()
    }

    fn check_certificates(&self) -> Vec<String> {
        self.world.check_certificates()
    }

    async fn order_certificate(
        &self,
        revision: Uuid,
        names: &std::collections::BTreeSet<String>,
    ) -> Result<model::certificate::Certificate, String> {
        match self.is_open().await {
            true => self.world.order_certificate(revision, names).await,
            // A closed gate refuses the record of this result too, which stops the operation.
            false => Err("the order was not placed".into()),
        }
    }

    fn certify(&self, node: NodeId, request: &str) -> Result<String, String> {
        self.world.certify(node, request)
    }

    fn encrypt(&self, text: &str) -> Result<model::Secret, Failure> {
        self.world.encrypt(text)
    }

    fn reveal(&self, secret: &model::Secret) -> Result<String, Failure> {
        self.world.reveal(secret)
    }

    fn reveal_alert_secret(&self, secret: &str) -> Result<String, Failure> {
        self.world.reveal_alert_secret(secret)
    }

    async fn new_key(&self) -> Result<Uuid, Failure> {
        match self.is_open().await {
            true => self.world.new_key().await,
            false => Err(Failure::failed("the job has ended")),
        }
    }

    fn new_authority(&self) -> Result<crate::Authority, Failure> {
        self.world.new_authority()
    }

    async fn reencrypt(&self) -> Result<(), Failure> {
        self.world.reencrypt().await
    }

    async fn answers(&self, address: Ipv4Addr, port: u16) -> bool {
        self.world.answers(address, port).await
    }

    async fn is_at(&self, node: NodeId, address: Ipv4Addr) -> bool {
        self.world.is_at(node, address).await
    }

    fn new_token(&self) -> Result<(String, String), String> {
        self.world.new_token()
    }

    fn now(&self) -> Timestamp {
        self.world.now()
    }

    async fn sleep(&self, duration: Duration) {
        self.world.sleep(duration).await;
    }

    fn new_uuid(&self) -> Uuid {
        self.world.new_uuid()
    }
}
