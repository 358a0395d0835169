//! Running a command on nodes and copying a file to them, over node RPC. Restricted to `root`, because both give full
//! control of the nodes.

use std::time::Duration;

use futures::future::join_all;
use model::{Level, NodeId, Secret, State};
use protocol::Failure;
use protocol::agent::{FilePart, Output, calls};
use protocol::op::replies::{CommandOutput, CopiedFile, RestrictedOutput};
use protocol::op::{ClusterCopyFile, ClusterRunCommand, RestrictedCommand};

use crate::CallError;
use crate::context::{Context, Halt};
use crate::ops::group::find_group;
use crate::ops::{find_node, wrong_input};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
/// Timeout for transferring one part of a file.
const FILE_PART_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the selected nodes in natural order; all online nodes if no names are given.
fn selected_nodes(state: &State, names: &[String], group: Option<&str>) -> Result<Vec<(NodeId, String)>, Failure> {
    let group = group.map(|name| find_group(state, name)).transpose()?;
    let mut ids: Vec<NodeId> = names.iter().map(|name| find_node(state, name)).collect::<Result<_, _>>()?;
    if names.is_empty() {
        ids = state.nodes.iter().filter(|(_, node)| !node.offline).map(|(id, _)| *id).collect();
    }
    ids.retain(|id| group.is_none() || state.group_of(*id) == group);
    let mut nodes: Vec<(NodeId, String)> = ids.into_iter().map(|id| (id, state.node_name(id))).collect();
    nodes.sort_by(|(_, one), (_, other)| protocol::format::natural_cmp(one, other));
    nodes.dedup();
    Ok(nodes)
}

fn outcome_unknown() -> Failure {
    Failure::failed(
        "The master changed while the command was running; it may have completed on some nodes and not on others",
    )
}

/// Prepares a command's output for the job's record, which a witness has too. Root gets it decrypted.
fn recorded(ctx: &Context, output: String) -> Result<String, Failure> {
    if ctx.state().level < Level::SECRET_COMMANDS {
        return Ok(output);
    }
    Ok(ctx.world().encrypt(&output)?.0)
}

pub async fn command(ctx: &Context, op: ClusterRunCommand) -> Result<Vec<CommandOutput>, Halt> {
    let command = &ctx.world().reveal(&Secret(op.command))?;
    if command.trim().is_empty() {
        return Err(wrong_input("No command was given").into());
    }
    // The command may not be idempotent.
    if ctx.is_open("run") {
        return Err(outcome_unknown().into());
    }
    let state = ctx.state();
    let mut nodes = selected_nodes(&state, &op.nodes, op.group_name.as_deref())?;
    // The line may have a secret, which a witness is not trusted with.
    if op.nodes.is_empty() && state.level >= Level::SECRET_COMMANDS {
        for (_, name) in Vec::from_iter(nodes.extract_if(.., |(id, _)| state.nodes[&*id].is_witness())) {
            ctx.warn(format!("The witness '{name}' is left out; name it with --node to run the command there")).await?;
        }
    }
    // Run on one node at a time, the master last, so that a reboot does not take down the whole cluster.
    let master = state.master_term.map(|master_term| master_term.node);
    nodes.sort_by_key(|(id, _)| Some(*id) == master);
    ctx.step("run", || async {
        let mut results = Vec::new();
        for (id, name) in &nodes {
            let call = calls::RunCommand { command: command.clone() };
            let answer = ctx.unless_killed(ctx.call(*id, call).timeout(COMMAND_TIMEOUT).once().raw_reply()).await?;
            ctx.fail_if_aborted(answer.as_ref().err()).await?;
            results.push(match answer {
                Ok(Output { code, text }) => {
                    CommandOutput(name.clone(), Some(code.unwrap_or(-1)), recorded(ctx, text)?)
                }
                Err(CallError::Failed(failure)) => CommandOutput(name.clone(), None, failure.text),
                Err(CallError::Unreachable(why)) => CommandOutput(name.clone(), None, why),
                Err(CallError::Deposed) => return Err(Halt::Interrupted),
            });
        }
        Ok(results)
    })
    .await
}

/// Runs a restricted command on all given nodes concurrently.
pub async fn restricted(ctx: &Context, op: RestrictedCommand) -> Result<Vec<RestrictedOutput>, Halt> {
    let state = ctx.state();
    let nodes: Vec<NodeId> = op.nodes.iter().map(|name| find_node(&state, name)).collect::<Result<_, _>>()?;
    if nodes.is_empty() {
        return Err(wrong_input("No nodes were given").into());
    }
    if ctx.is_open("run") {
        return Err(outcome_unknown().into());
    }
    let command = &op.command;
    ctx.step("run", || async {
        let call = calls::RunRestricted { command: command.clone() };
        let answers =
            join_all(nodes.iter().map(|id| ctx.call(*id, call.clone()).timeout(COMMAND_TIMEOUT).once().raw_reply()));
        let answers = ctx.unless_killed(answers).await?;
        for answer in &answers {
            ctx.fail_if_aborted(answer.as_ref().err()).await?;
        }
        let results = answers.into_iter().zip(&op.nodes).map(|(answer, node)| {
            let why = match answer {
                Ok(Output { code: Some(0), text }) => return Ok(RestrictedOutput(true, recorded(ctx, text)?)),
                Ok(Output { code, text }) => {
                    let end = code.map_or_else(|| "was killed".into(), |code| format!("exited with exit code {code}"));
                    format!("{end}; output: {text}")
                }
                Err(CallError::Failed(Failure { text: why, .. }) | CallError::Unreachable(why)) => why,
                Err(CallError::Deposed) => return Err(Halt::Interrupted),
            };
            let text = format!("Restricted command '{command}' failed on node {node}: {why}");
            Ok(RestrictedOutput(false, recorded(ctx, text)?))
        });
        results.collect::<Result<Vec<_>, _>>()
    })
    .await
}

pub async fn copy(ctx: &Context, op: ClusterCopyFile) -> Result<Vec<CopiedFile>, Halt> {
    if !op.filename.starts_with('/') {
        return Err(wrong_input(format!("'{}' is not an absolute path", op.filename)).into());
    }
    let state = ctx.state();
    let source = find_node(&state, &op.source)?;
    let mut nodes = selected_nodes(&state, &op.nodes, op.group_name.as_deref())?;
    // The file may be a secret, which a witness is not trusted with.
    nodes.retain(|(id, _)| *id != source && !(op.nodes.is_empty() && state.nodes[id].is_witness()));
    let ids: Vec<NodeId> = nodes.iter().map(|(id, _)| *id).collect();
    let failed = transfer(ctx, source, &ids, &op.filename).await?;
    Ok(nodes.into_iter().zip(failed).map(|((_, name), why)| CopiedFile(name, why)).collect())
}

/// Copies a file from one node to the same path on others. Returns each target's error, if any.
async fn transfer(ctx: &Context, source: NodeId, nodes: &[NodeId], path: &str) -> Result<Vec<Option<String>>, Halt> {
    // A temporary file for each node: where they share the directory, one would rename it while another still writes.
    let copies: Vec<_> = nodes.iter().map(|_| ctx.new_uuid()).collect();
    let mut failed: Vec<Option<String>> = vec![None; nodes.len()];
    let mut offset = 0;
    loop {
        let read = ctx.call(source, calls::ReadFile { path: path.to_owned(), offset }).timeout(FILE_PART_TIMEOUT);
        let part = match ctx.unless_killed(read).await.and_then(|read| read) {
            Ok(part) => part,
            Err(Halt::Failed(failure)) if offset > 0 => {
                // An empty part before the end makes a node delete its unfinished copy, and fail.
                let part = FilePart { at: offset, data: String::new(), size: u64::MAX, mode: 0, uid: 0, gid: 0 };
                let abort = |copy| calls::WriteFile { path: path.to_owned(), copy, offset, part: part.clone() };
                join_all(
                    nodes
                        .iter()
                        .zip(&copies)
                        .map(|(id, copy)| ctx.call(*id, abort(*copy)).timeout(FILE_PART_TIMEOUT).once().raw_reply()),
                )
                .await;
                return Err(failure.into());
            }
            Err(halt) => return Err(halt),
        };
        let sent = nodes.iter().zip(&copies).zip(&failed).map(|((id, &copy), failed)| {
            let call = calls::WriteFile { path: path.to_owned(), copy, offset, part: part.clone() };
            async move {
                match failed {
                    Some(why) => Err(CallError::Unreachable(why.clone())),
                    None => ctx.call(*id, call).timeout(FILE_PART_TIMEOUT).retry_briefly().raw_reply().await,
                }
            }
        });
        for (outcome, failed) in join_all(sent).await.into_iter().zip(&mut failed) {
            match outcome {
                Ok(_) => {}
                Err(CallError::Failed(failure)) => *failed = Some(failure.text),
                Err(CallError::Unreachable(why)) => *failed = Some(why),
                Err(CallError::Deposed) => return Err(Halt::Interrupted),
            }
        }
        // In base64, four characters encode three bytes.
        let padding = part.data.bytes().rev().take_while(|byte| *byte == b'=').count();
        let end = part.at + (part.data.len() / 4 * 3 - padding) as u64;
        if end >= part.size || end == offset {
            return Ok(failed);
        }
        offset = end;
    }
}
