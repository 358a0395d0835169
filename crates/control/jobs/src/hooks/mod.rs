//! Hooks: site-provided scripts that nodes run before an operation's first change, which they can veto, and after the
//! operation. Names, nodes and variables are Ganeti's.

mod variables;

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
use model::{Instance, InstanceId, NodeId, State};
use protocol::agent::{FailedHook, HookPhase, Variables, calls};
use protocol::{Failure, Opcode};

use self::variables::variables;
use crate::CallError;
use crate::context::{Context, Halt};
use crate::ops;

/// How long a node may take for the hooks of one phase.
const HOOKS_TIMEOUT: Duration = Duration::from_secs(3600);

/// Name of the step that records that the pre hooks passed.
const PRE_HOOKS_STEP: &str = "hooks";

/// Name of the hooks that are run with every opcode.
const GLOBAL: &str = "global";

/// The hooks of one attempt to execute an opcode.
pub struct Hooks {
    ctx: Context,
    opcode: Opcode,
    /// Set with the first change.
    before: OnceLock<HookContext>,
}

/// A snapshot of the operation's hook environment, taken before its first change.
struct HookContext {
    instance: Option<InstanceId>,
    variables: Variables,
    /// Where hooks are run, besides the master.
    nodes: BTreeSet<NodeId>,
}

impl Hooks {
    pub fn new(ctx: Context, opcode: Opcode) -> Self {
        Self { ctx, opcode, before: OnceLock::new() }
    }

    /// Returns whether the pre hooks have passed, under this master or an earlier one.
    pub fn pre_hooks_passed(&self) -> bool {
        self.ctx.is_done(PRE_HOOKS_STEP)
    }

    pub async fn run_pre(&self) -> Result<(), Halt> {
        let instance = self.instance()?;
        let variables = variables(&self.ctx.state(), &self.opcode, instance.as_ref(), "GANETI_");
        let nodes = self.nodes(instance.as_ref(), HookPhase::Pre);
        // An earlier master may have run them and made changes since.
        if !self.ctx.is_done(PRE_HOOKS_STEP) {
            let names = [Some(GLOBAL), self.name()];
            let failed = run(&self.ctx, &nodes, &names, HookPhase::Pre, &variables).await?;
            if !failed.is_empty() {
                return Err(refusal(&failed).into());
            }
            self.ctx.commit(PRE_HOOKS_STEP, Vec::new()).await?;
        }
        // If it is already set, it holds the same value.
        let _ = self.before.set(HookContext { instance: instance.map(|instance| instance.id), variables, nodes });
        Ok(())
    }

    /// Runs the post hooks of an operation that has made changes.
    pub async fn run_post<T>(&self, outcome: Result<T, Halt>) -> Result<T, Halt> {
        let (status, name) = match &outcome {
            Ok(_) => ("success", self.name()),
            Err(Halt::Failed(_)) => ("error", None),
            Err(Halt::Interrupted) => return outcome,
        };
        let Some(before) = self.before.get() else { return outcome };
        let state = self.ctx.state();
        let instance = before.instance.and_then(|id| state.instances.get(&id));
        let mut given = variables(&state, &self.opcode, instance, "GANETI_POST_");
        given.extend(before.variables.clone());
        given.insert("GANETI_POST_STATUS".into(), status.into());
        // After a failure, hooks run only on the master.
        let mut nodes = BTreeSet::new();
        if name.is_some() {
            nodes.extend(&before.nodes);
            nodes.extend(self.nodes(instance, HookPhase::Post));
        }
        // Group verification runs its own hooks as one of its checks.
        let own = name.filter(|_| !matches!(self.opcode, Opcode::ClusterVerifyGroup(_)));
        let ran = run(&self.ctx, &nodes, &[own, Some(GLOBAL)], HookPhase::Post, &given).await;
        // A post hook failure does not undo the operation.
        let was_killed = matches!(&ran, Err(Halt::Failed(failure)) if *failure == crate::killed(self.ctx.job()));
        let too_late = "The operation had ended before the job could be cancelled. Its post hooks were not waited for";
        let failed =
            self.ctx.or_warn(ran, |why| if was_killed { too_late.into() } else { why }).await?.unwrap_or_default();
        for (node, FailedHook { script, output }) in failed {
            let output = if output.is_empty() { "(no output)" } else { output.as_str() };
            self.ctx.warn(format!("On {node} script {script} failed, output: {output}")).await?;
        }
        outcome
    }

    fn name(&self) -> Option<&'static str> {
        self.opcode.hooks().map(|(_, name)| name)
    }

    /// Returns the instance that the opcode acts on; for a creation, the planned instance.
    fn instance(&self) -> Result<Option<Instance>, Halt> {
        let state = self.ctx.state();
        let found = match self.opcode.hooks() {
            Some(("INSTANCE", _)) => self.opcode.object().and_then(|name| state.instance_by_name(&name).cloned()),
            _ => None,
        };
        match &self.opcode {
            Opcode::InstanceCreate(_) | Opcode::InstanceClone(_) | Opcode::ProjectCreateInstance(_)
                if found.is_none() =>
            {
                ops::planned(&self.ctx)
            }
            _ => Ok(found),
        }
    }

    /// Where hooks are run, besides the master.
    fn nodes(&self, instance: Option<&Instance>, phase: HookPhase) -> BTreeSet<NodeId> {
        let state = self.ctx.state();
        let in_group = |name: &String| -> BTreeSet<NodeId> {
            let group = state.group_by_name(name).map(|(id, _)| id);
            state.nodes.iter().filter(|(_, node)| Some(node.group) == group).map(|(id, _)| *id).collect()
        };
        match (&self.opcode, instance) {
            (Opcode::NodeAdd(_), _) => state.nodes.keys().copied().collect(),
            (Opcode::NodeRemove(protocol::op::NodeRemove { node_name }), _) => {
                state.nodes.iter().filter(|(_, node)| node.name != *node_name).map(|(id, _)| *id).collect()
            }
            (Opcode::NodeSetParams(op), _) => state.node_by_name(&op.node_name).map(|(id, _)| id).into_iter().collect(),
            (Opcode::GroupRename(protocol::op::GroupRename { group_name, .. }), _)
            | (Opcode::GroupEvacuate(protocol::op::GroupEvacuate { group_name, .. }), _)
            | (Opcode::NetworkConnect(protocol::op::NetworkConnect { group_name, .. }), _)
            | (Opcode::NetworkDisconnect(protocol::op::NetworkDisconnect { group_name, .. }), _) => {
                in_group(group_name)
            }
            (Opcode::InstanceRemove(_), _) if phase == HookPhase::Pre => BTreeSet::new(),
            // The source node may be down.
            (Opcode::InstanceFailover(_) | Opcode::InstanceMigrate(_), Some(instance)) if phase == HookPhase::Pre => {
                instance.secondaries.iter().copied().collect()
            }
            (_, Some(instance)) => ops::nodes_of(instance).into_iter().collect(),
            (_, None) => BTreeSet::new(),
        }
    }
}

/// Runs the named hooks concurrently on the master and on `nodes`, and returns the failed hooks with their nodes. An
/// unreachable node only causes a warning.
async fn run(
    ctx: &Context,
    nodes: &BTreeSet<NodeId>,
    names: &[Option<&str>],
    phase: HookPhase,
    variables: &Variables,
) -> Result<Vec<(String, FailedHook)>, Halt> {
    let state = ctx.state();
    let master = state.master_term.map(|master_term| master_term.node);
    let names: Vec<String> = names.iter().flatten().map(|name| (*name).to_owned()).collect();
    let here = |id: &&NodeId| state.nodes.get(id).is_some_and(|node| !node.offline && !node.dead);
    let asked: BTreeSet<&NodeId> = nodes.iter().chain(&master).filter(here).collect();
    let answers = join_all(asked.into_iter().map(|id| {
        let variables = with_role(&state, *id, variables.clone());
        let call = calls::RunHooks { names: names.clone(), phase, variables };
        async {
            (
                state.node_name(*id),
                ctx.call(*id, call).timeout(HOOKS_TIMEOUT).retry_for(Duration::ZERO).raw_reply().await,
            )
        }
    }));
    let mut failed = Vec::new();
    for (node, answer) in ctx.unless_killed(answers).await? {
        ctx.fail_if_aborted(answer.as_ref().err()).await?;
        match answer {
            Ok(hooks) => failed.extend(hooks.into_iter().map(|hook| (node.clone(), hook))),
            Err(CallError::Deposed) => return Err(Halt::Interrupted),
            Err(CallError::Unreachable(why)) | Err(CallError::Failed(Failure { text: why, .. })) => {
                ctx.warn(format!("Could not run {} hooks on node {node}: {why}", phase.word())).await?;
            }
        }
    }
    Ok(failed)
}

/// Runs the hooks of a group's verification on `nodes`, and returns the failed hooks with their nodes.
pub async fn verify(ctx: &Context, nodes: &[NodeId], opcode: &Opcode) -> Result<Vec<(String, FailedHook)>, Halt> {
    let (variables, name) = (verify_variables(&ctx.state(), nodes, opcode), opcode.hooks().map(|(_, name)| name));
    run(ctx, &nodes.iter().copied().collect(), &[name], HookPhase::Post, &variables).await
}

/// Returns the call that runs these hooks on one of the nodes, without a job.
pub fn verify_call(state: &State, nodes: &[NodeId], opcode: &Opcode, on: NodeId) -> calls::RunHooks {
    let names = Vec::from_iter(opcode.hooks().map(|(_, name)| name.to_owned()));
    let variables = with_role(state, on, verify_variables(state, nodes, opcode));
    calls::RunHooks { names, phase: HookPhase::Post, variables }
}

fn verify_variables(state: &State, nodes: &[NodeId], opcode: &Opcode) -> Variables {
    let mut variables = variables(state, opcode, None, "GANETI_");
    let tags = |tags: &BTreeSet<String>| tags.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
    variables.extend(state.cluster.iter().map(|cluster| ("GANETI_CLUSTER_TAGS".into(), tags(&cluster.tags))));
    let of_nodes = nodes.iter().filter_map(|id| state.nodes.get(id));
    variables.extend(of_nodes.map(|node| (format!("GANETI_NODE_TAGS_{}", node.name), tags(&node.tags))));
    variables
}

fn with_role(state: &State, node: NodeId, mut variables: Variables) -> Variables {
    let is_master = state.master_term.is_some_and(|master_term| master_term.node == node);
    variables.insert("GANETI_IS_MASTER".into(), if is_master { "master" } else { "not_master" }.into());
    variables
}

/// Formats hook failures as Ganeti does.
fn refusal(failed: &[(String, FailedHook)]) -> Failure {
    let lines = failed.iter().map(|(node, FailedHook { script, output })| match output.as_str() {
        "" => format!("  node: {node}, script: {script} (no output)"),
        output => format!("  node: {node}, script: {script}, output: {output}"),
    });
    Failure::by_hooks(lines.collect::<Vec<_>>().join("\n"))
}
