//! RPCs from an operation to a node: their timeout, their retries, and what a kill of the job does to them.

use std::time::Duration;

use futures::future::BoxFuture;
use model::{Generation, NodeId};
use protocol::agent::{Call, CallError, NodeRpc, Reply};
use protocol::{ErrorCode, Failure};

use super::{Context, Halt};

/// How long an operation retries an RPC to an unreachable node. A restarting daemon is back within a second.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The retry period while something is paused for the reply, or when the reply is optional. Long enough for a daemon
/// restart.
const BRIEF_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Default timeout of a single RPC. Longer work must honour `gnt-job cancel --kill`: see [`Context::unless_killed`] and
/// [`NodeCall::run_to_completion`].
const DEFAULT_RPC_TIMEOUT: Duration = Duration::from_secs(30);

/// An RPC with a response of type `T`, and its options. Awaiting it sends it; see [`Context::call`].
#[must_use = "an RPC is sent only when it is awaited"]
pub struct NodeCall<'a, T> {
    ctx: &'a Context,
    node: NodeId,
    call: Box<Call>,
    decode: fn(Reply) -> Result<T, Failure>,
    timeout: Duration,
    /// `None`: see [`Self::once`].
    retry_for: Option<Duration>,
    runs_to_completion: bool,
}

impl<T> NodeCall<'_, T> {
    /// Sets how long the node may take to answer each attempt.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets how long the RPC is repeated while the node is unreachable.
    pub fn retry_for(self, period: Duration) -> Self {
        Self { retry_for: Some(period), ..self }
    }

    /// Retries only for a few seconds, because a guest is paused meanwhile or the reply is optional.
    pub fn retry_briefly(self) -> Self {
        self.retry_for(BRIEF_RETRY_TIMEOUT)
    }

    /// Sends the RPC once, and waits for the reply even if the node counts as dead or restarted. For probes, and for
    /// RPCs that are not idempotent.
    pub fn once(self) -> Self {
        Self { retry_for: None, ..self }
    }

    /// For long work that must have stopped before the rollback begins. If the job is killed, the node sees that in the
    /// state and aborts the work; then the call fails.
    pub fn run_to_completion(self) -> Self {
        Self { runs_to_completion: true, ..self }
    }

    /// Sends the RPC for a caller that must distinguish an unreachable node from a failed RPC. That caller also handles
    /// a kill of the job: see [`Context::fail_if_aborted`].
    pub async fn raw_reply(self) -> Result<T, CallError> {
        let Self { ctx, node, call, decode, timeout, retry_for, .. } = self;
        let reply = match retry_for {
            Some(period) => ctx.call_with_retries(node, &call, timeout, period).await?,
            None => ctx.world.call(node, *call, Some(ctx.job), timeout).await?,
        };
        decode(reply).map_err(CallError::Failed)
    }
}

impl<'a, T: Send + 'static> IntoFuture for NodeCall<'a, T> {
    type Output = Result<T, Halt>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { ctx, node, runs_to_completion, .. } = self;
        Box::pin(async move {
            let reply = self.raw_reply().await;
            ctx.fail_if_aborted(reply.as_ref().err()).await?;
            let response = reply.map_err(|error| ctx.halt_for(node, error))?;
            if runs_to_completion {
                ctx.fail_if_killed().await?;
            }
            Ok(response)
        })
    }
}

impl Context {
    /// Prepares an RPC to a node. By default it is repeated for a while if the node is unreachable, and fails as soon
    /// as the node's generation ends.
    pub fn call<R: NodeRpc>(&self, node: NodeId, call: R) -> NodeCall<'_, R::Response> {
        NodeCall {
            ctx: self,
            node,
            call: Box::new(call.into()),
            decode: R::decode,
            timeout: DEFAULT_RPC_TIMEOUT,
            retry_for: Some(RPC_RETRY_TIMEOUT),
            runs_to_completion: false,
        }
    }

    fn halt_for(&self, node: NodeId, error: CallError) -> Halt {
        match error {
            CallError::Failed(failure) => failure.into(),
            CallError::Deposed => Halt::Interrupted,
            CallError::Unreachable(why) => {
                let text = format!("Node '{}' does not answer: {why}", self.state().node_name(node));
                Failure::refused(ErrorCode::EnvironmentError, text).into()
            }
        }
    }

    async fn call_with_retries(
        &self,
        node: NodeId,
        call: &Call,
        timeout: Duration,
        retry_for: Duration,
    ) -> Result<Reply, CallError> {
        let mut lost_at = None;
        let mut waited = Duration::ZERO;
        let mut pause = Duration::from_millis(50);
        loop {
            let outcome = tokio::select! {
                biased;
                outcome = self.world.call(node, call.clone(), Some(self.job), timeout) => outcome,
                // The node's generation has ended, and any work in progress with it.
                why = self.generation_ended(node) => Err(CallError::Unreachable(why)),
            };
            if self.is_dead(node) {
                // A dead node answers nothing until it has rejoined, so don't retry.
                return outcome;
            }
            // Measure from the first failed attempt, because attempts take time too. `waited` bounds the loop if the
            // clock is set back.
            let now = self.now();
            let since = now.0.saturating_sub(lost_at.get_or_insert(now).0);
            let elapsed = Duration::from_micros(since).max(waited);
            match outcome {
                Err(CallError::Unreachable(why)) if elapsed < retry_for => {
                    tracing::info!(%node, why, "node unreachable, retrying");
                    self.world.sleep(pause).await;
                    waited += pause;
                    pause = (pause * 2).min(Duration::from_secs(1));
                }
                outcome => return outcome,
            }
        }
    }

    fn is_dead(&self, node: NodeId) -> bool {
        self.state().nodes.get(&node).is_some_and(|node| node.dead)
    }

    /// Resolves, with the reason, when the node's current generation ends; immediately if the node is dead.
    async fn generation_ended(&self, node: NodeId) -> String {
        let first = self.state().nodes.get(&node).map(|node| node.generation);
        loop {
            let state = self.state();
            match state.nodes.get(&node) {
                Some(now) if now.left => return "it was shut down".into(),
                Some(now) if now.dead => return "it was declared dead".into(),
                Some(now) if first.is_some_and(|first| first != Generation(0) && first != now.generation) => {
                    return "it was restarted meanwhile".into();
                }
                _ => {}
            }
            self.world.changed(&state).await;
        }
    }
}
