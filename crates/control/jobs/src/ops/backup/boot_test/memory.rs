//! Keeps a test that starts whole instances out of the memory that a takeover needs. Unlike the guest of a
//! [direct](super::direct) test, these can't make way at once.

use std::collections::BTreeMap;

use model::{AdminState, NodeId};
use placement::n_plus_one;
use protocol::{ErrorCode, Failure};

use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::fit::survey;
use crate::ops::instance::find;

/// Fails unless these stopped instances fit beside the instances that their nodes may have to take over.
pub async fn check(ctx: &Context, names: &[&str]) -> Result<(), Halt> {
    let state = ctx.state();
    let mut needed = BTreeMap::<NodeId, u64>::new();
    for name in names {
        let instance = find(&state, name)?;
        *needed.entry(instance.primary).or_default() += state.memory_mib(instance);
    }
    if state.instances.values().all(|instance| instance.want != AdminState::Up) {
        return Ok(());
    }
    let mut free = BTreeMap::new();
    for node in state.backup_nodes() {
        // A server that does not answer can take nothing over, and its own instances may be the next to move.
        let facts = survey(ctx, &state, node, &[]).await.caught()?;
        free.insert(node, facts.map_or(0, |facts| facts.host().memory.free_mib(&state, node, None)));
    }
    for (node, needed_mib) in needed {
        let Some(free_mib) = free.get(&node).copied() else { continue };
        let reserve_mib = n_plus_one::reserve_mib(&state, &free, node);
        if reserve_mib > 0 && needed_mib > free_mib.saturating_sub(reserve_mib) {
            let text = format!(
                "The test needs {needed_mib} MiB on node '{}', which has {free_mib} MiB free and needs {reserve_mib} MiB \
                 for a takeover. No guest was started; stop or move an instance, or test fewer at a time",
                state.node_name(node)
            );
            return Err(Failure::refused(ErrorCode::InsufficientResources, text).into());
        }
    }
    Ok(())
}
