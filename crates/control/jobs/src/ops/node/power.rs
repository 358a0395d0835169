//! `OP_OOB_COMMAND` and `OP_NODE_POWERCYCLE`: out-of-band management through a node's `oob_program` or fence agent.

use std::time::Duration;

use model::{Command, Fence, Node, NodeChange, NodeId};
use protocol::Failure;
use protocol::agent::{FenceAction, Output, calls};
use protocol::op::{NodePowercycle, OobAction, OobCommand};
use protocol::wire::{Cell, CellState};
use serde_json::{Value, json};

use crate::context::{Context, Halt};
use crate::ops::{find_node, wrong_state};

const FENCE_AGENT_TIMEOUT: Duration = Duration::from_secs(100);

/// Runs a node's fence agent on the master, and returns whether the node is powered on afterwards.
async fn run_fence_agent(ctx: &Context, fence: &Fence, action: FenceAction) -> Result<bool, Halt> {
    let Some(master_term) = ctx.state().master_term else { return Err(Halt::Interrupted) };
    ctx.call(master_term.node, calls::Fence { fence: fence.clone(), action }).timeout(FENCE_AGENT_TIMEOUT).await
}

/// Returns the node's out-of-band management program, if it has one.
pub fn oob_program(state: &model::State, node: NodeId) -> Option<String> {
    state.ndparam(node, "oob_program").map(|path| path.to_string()).filter(|path| !path.is_empty())
}

/// Runs the program on the master with Ganeti's interface: the arguments are the command and the node name, and the
/// output is JSON.
async fn run_oob_program(ctx: &Context, program: String, node: &Node, op: &OobCommand) -> Result<Cell, Halt> {
    let Some(master_term) = ctx.state().master_term else { return Err(Halt::Interrupted) };
    let (command, timeout) = (json!(op.command).as_str().unwrap_or_default().to_owned(), op.timeout.unwrap_or(60));
    let call = calls::OutOfBand { program, command, node: node.name.clone(), timeout };
    let Output { text, .. } =
        ctx.call(master_term.node, call).timeout(FENCE_AGENT_TIMEOUT + Duration::from_secs(timeout.into())).await?;
    let invalid_output = || Failure::failed(format!("its oob_program returned invalid output: {:.200}", text.trim()));
    let output: Value = serde_json::from_str(&text).unwrap_or_default();
    Ok(match op.command {
        OobAction::PowerStatus => Cell::value(output["powered"].as_bool().ok_or_else(invalid_output)?),
        OobAction::Health => {
            let mut items: Vec<(String, String)> = serde_json::from_value(output).map_err(|_| invalid_output())?;
            items.retain(|(_, status)| status != "OK");
            for (item, status) in &items {
                ctx.warn(format!("Item '{item}' on node '{}' has status '{status}'", node.name)).await?;
            }
            let worst = ["CRITICAL", "WARNING"].into_iter().find(|it| items.iter().any(|(_, status)| status == it));
            Cell::value(worst.unwrap_or(if items.is_empty() { "OK" } else { "UNKNOWN" }))
        }
        _ => Cell::value("done"),
    })
}

pub async fn oob(ctx: &Context, op: OobCommand) -> Result<Vec<[Cell; 2]>, Halt> {
    let state = ctx.state();
    let mut nodes: Vec<(NodeId, &Node)> = match op.node_names[..] {
        [] => state.nodes.iter().map(|(id, node)| (*id, node)).collect(),
        _ => {
            let ids = op.node_names.iter().map(|name| find_node(&state, name));
            ids.map(|id| id.map(|id| (id, &state.nodes[&id]))).collect::<Result<_, _>>()?
        }
    };
    nodes.sort_by(|(_, one), (_, other)| protocol::format::natural_cmp(&one.name, &other.name));
    if matches!(op.command, OobAction::PowerOff | OobAction::PowerCycle) {
        for (id, node) in &nodes {
            if state.master_term.is_some_and(|master_term| master_term.node == *id) {
                return Err(wrong_state(format!(
                    "Node '{}' is the master; run 'cardume cluster master-failover' on another node first",
                    node.name
                ))
                .into());
            }
            let can_switch = oob_program(&state, *id).is_some() || node.fence.is_some();
            if op.command == OobAction::PowerOff && can_switch && !node.offline && !op.ignore_status {
                return Err(wrong_state(format!(
                    "Cannot power off node '{0}' because it is not marked offline; 'cardume node modify --offline=yes {0}' marks it",
                    node.name
                ))
                .into());
            }
        }
    }
    let mut rows = Vec::new();
    for (index, (id, node)) in nodes.into_iter().enumerate() {
        if index > 0 && op.command == OobAction::PowerOn && op.power_delay > 0.0 {
            ctx.unless_killed(ctx.world().sleep(Duration::from_secs_f64(op.power_delay.min(3600.0)))).await?;
        }
        rows.push([Cell::value(node.name.as_str()), run_on_node(ctx, id, node, &op).await?]);
    }
    Ok(rows)
}

/// Runs the command for one node and returns the result cell.
async fn run_on_node(ctx: &Context, id: NodeId, node: &Node, op: &OobCommand) -> Result<Cell, Halt> {
    let command = op.command;
    let action = match command {
        OobAction::PowerOn => FenceAction::PowerOn,
        OobAction::PowerOff => FenceAction::PowerOff,
        OobAction::PowerCycle => FenceAction::PowerCycle,
        OobAction::PowerStatus | OobAction::Health => FenceAction::Status,
    };
    // Don't repeat this under a new master: it would power-cycle a node that has just come back.
    let step = format!("{command:?}-{id}");
    if action != FenceAction::Status && ctx.is_open(&step) {
        ctx.warn(format!(
            "The master changed during the power operation on node '{}'; check its state with 'cardume node power status'",
            node.name
        ))
        .await?;
        return Ok(Cell::empty(CellState::NoData));
    }
    let asked = async {
        let answer = match (oob_program(&ctx.state(), id), &node.fence) {
            (Some(program), _) => run_oob_program(ctx, program, node, op).await,
            (None, Some(fence)) => run_fence_agent(ctx, fence, action).await.map(|on| match command {
                OobAction::PowerStatus => Cell::value(on),
                // A node that is powered off is unhealthy, whatever else its BMC reports.
                OobAction::Health => Cell::value(if on { "OK" } else { "CRITICAL" }),
                _ => Cell::value("done"),
            }),
            (None, None) => Ok(Cell::empty(CellState::Unavailable)),
        };
        Ok(answer.map_err(|halt| match halt {
            Halt::Failed(failure) => Some(failure),
            Halt::Interrupted => None,
        }))
    };
    let answer: Result<Cell, Option<Failure>> = match action {
        FenceAction::Status => asked.await?,
        _ => ctx.step(&step, || asked).await?,
    };
    let cell = match answer {
        Ok(cell) if cell.state() != CellState::Normal => return Ok(cell),
        Ok(cell) => cell,
        Err(None) => return Err(Halt::Interrupted),
        Err(Some(failure)) if failure == crate::killed(ctx.job()) => {
            warn_of_kill(ctx, &node.name, action).await?;
            return Err(failure.into());
        }
        Err(Some(failure)) => {
            ctx.warn(format!("Node '{}': {}", node.name, failure.text)).await?;
            return Ok(Cell::empty(CellState::NoData));
        }
    };
    let powered = match command {
        OobAction::PowerOn | OobAction::PowerCycle => true,
        OobAction::PowerOff => false,
        OobAction::PowerStatus | OobAction::Health => cell.1.as_bool().unwrap_or(node.powered),
    };
    if powered != node.powered {
        let change = NodeChange { powered: Some(powered), ..NodeChange::default() };
        ctx.propose(vec![Command::ModifyNode { node: id, change }]).await?;
    }
    Ok(cell)
}

/// Warns of the node's uncertain power state after the job was killed.
async fn warn_of_kill(ctx: &Context, name: &str, action: FenceAction) -> Result<(), Halt> {
    let state = match action {
        FenceAction::Status => return Ok(()),
        FenceAction::PowerCycle => "is still being power-cycled, if that had begun",
        _ => "may have been switched already",
    };
    ctx.warn(format!("Node '{name}' {state}; 'cardume node power status {name}' shows whether it is on")).await
}

pub async fn powercycle(ctx: &Context, op: NodePowercycle) -> Result<String, Halt> {
    let (id, fence) = ctx
        .step("check", || async {
            let state = ctx.state();
            let id = find_node(&state, &op.node_name)?;
            let name = &op.node_name;
            if state.master_term.is_some_and(|master_term| master_term.node == id) && !op.force {
                return Err(wrong_state("The node is the master and the force parameter was not set").into());
            }
            match &state.nodes[&id].fence {
                Some(fence) => Ok((id, fence.clone())),
                None => Err(wrong_state(format!(
                    "Node '{name}' has no fence agent to power-cycle it; configure one with 'cardume ha fence {name}'"
                ))
                .into()),
            }
        })
        .await?;
    if ctx.is_open("cycle") {
        return Err(Failure::failed(format!(
            "The master changed while node '{}' was being power-cycled; check its state with 'cardume node power status'",
            op.node_name
        ))
        .into());
    }
    let cycled =
        ctx.step("cycle", || async { run_fence_agent(ctx, &fence, FenceAction::PowerCycle).await.map(drop) }).await;
    if ctx.was_killed() {
        warn_of_kill(ctx, &op.node_name, FenceAction::PowerCycle).await?;
    }
    cycled?;
    tracing::info!(node = %id, "node power-cycled");
    Ok(format!("Node {} was switched off and on", op.node_name))
}
