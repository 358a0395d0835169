//! Records the nodes' fence agents and watchdogs in the replicated state.

use ha_rules::message::Renew;
use model::{Command, Fence, Node, NodeId};
use protocol::agent::FenceAction;
use protocol::wire::FenceTest;
use protocol::{ErrorCode, Failure};

use super::MasterTerm;

/// Refuses what is no fence agent, and options that would let one succeed while the machine still runs.
pub(crate) fn check(name: &str, fence: Option<&Fence>) -> Result<(), Failure> {
    if let Some(fence) = fence
        && !fence.agent.starts_with('/')
        && (!fence.agent.starts_with("fence_") || fence.agent.contains('/'))
    {
        let text = format!(
            "'{}' is not a fence agent. Give a name that begins with 'fence_', or an absolute path",
            fence.agent
        );
        return Err(Failure::refused(ErrorCode::WrongInput, text));
    }
    if let Some(reason) = fence.and_then(Fence::unsafe_option) {
        let text = format!("This would not prove that node '{name}' is off: {reason}. Nothing was changed");
        return Err(Failure::refused(ErrorCode::WrongInput, text));
    }
    Ok(())
}

impl MasterTerm {
    /// Sets or removes a node's fence agent.
    pub(crate) async fn set_fence(&self, name: &str, fence: Option<Fence>) -> Result<(), Failure> {
        check(name, fence.as_ref())?;
        let state = self.member.state();
        let node = jobs::ops::find_node(&state, name)?;
        let mut command = Command::SetFence { node, fence };
        crate::secrets::refuse_ciphertext(&mut command)?;
        // An unchanged value keeps its ciphertext, and with it the mark that a witness may know it.
        let stored = state.nodes.get(&node).into_iter().flat_map(|node| &node.fence).flat_map(|it| it.options.values());
        let stored: Vec<_> = stored.filter_map(|text| Some((self.member.decrypt(text).ok()?, text))).collect();
        for value in command.secrets_mut() {
            if let Some((_, text)) = stored.iter().find(|(plain, _)| plain == value) {
                value.clone_from(text);
            }
        }
        self.submit(vec![command]).await.map(drop)
    }

    /// Queries the power status of nodes through their fence agents, from every node that may have to fence them.
    pub(crate) async fn test_fences(&self, names: &[String]) -> Result<Vec<FenceTest>, Failure> {
        let state = self.member.state();
        let chosen: Vec<NodeId> = match names {
            [] => state.nodes.iter().filter(|(_, node)| node.fence.is_some()).map(|(id, _)| *id).collect(),
            names => names.iter().map(|name| jobs::ops::find_node(&state, name)).collect::<Result<_, _>>()?,
        };
        let mut tests = Vec::new();
        for id in chosen {
            let Some(fence) = state.nodes.get(&id).and_then(|node| node.fence.clone()) else {
                let text =
                    format!("Node '{}' has no fence agent; set one with 'cardume ha fence'", state.node_name(id));
                return Err(Failure::refused(ErrorCode::WrongState, text));
            };
            let may = |by: NodeId, node: &Node| by != id && node.may_be_master() && state.live(by).is_some();
            let masters = state.nodes.iter().filter(|(by, node)| may(**by, node));
            tests.extend(masters.map(|(by, _)| (id, fence.clone(), *by)));
        }
        let ask = |(id, fence, by): (NodeId, Fence, NodeId)| {
            let state = &state;
            async move {
                let agent = fence.agent.clone();
                let on = match fence.unsafe_option() {
                    Some(reason) => Err(format!("it cannot prove that the node is off: {reason}")),
                    None => self.failover().run_fence_agent(by, fence, FenceAction::Status).await,
                };
                FenceTest { node: state.node_name(id), agent, from: state.node_name(by), on }
            }
        };
        Ok(futures::future::join_all(tests.into_iter().map(ask)).await)
    }

    /// Records the watchdog that a guard reports in its lease request. Returns whether the lease may be granted: not
    /// while the state relies on a different watchdog.
    pub(crate) async fn record_watchdog(&self, renew: &Renew) -> bool {
        let state = self.member.state();
        let Some(node) = state.nodes.get(&renew.node).filter(|node| node.generation == renew.generation && !node.dead)
        else {
            return true;
        };
        let seconds = renew.watchdog_s;
        if node.watchdog_s == seconds {
            return true;
        }
        match self.submit(vec![Command::SetWatchdog { node: renew.node, seconds }]).await {
            Ok(_) => {
                tracing::info!(node = node.name, ?seconds, "the node's watchdog has changed");
                true
            }
            Err(failure) => {
                tracing::info!(node = node.name, failure = failure.text, "the node's watchdog is not recorded yet");
                node.watchdog_s.is_none()
            }
        }
    }
}
