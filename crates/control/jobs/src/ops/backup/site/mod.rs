//! Work on all instances of another cluster, which a backup target knows by that cluster's
//! [list](model::instance_list) (protocol, Y9 to Y11).
//!
//! | module | job |
//! |---|---|
//! | [`source`] | finds the cluster that a request means |
//! | [`plan`] | decides what becomes of each instance of a lost site |
//! | [`restore`] | restores and starts them |
//! | [`follow`] | gives them standby copies |
//! | [`children`] | runs the job for each instance |

pub mod children;
pub mod follow;
pub mod plan;
pub mod restore;
mod source;

use model::instance_list::InstanceList;
use protocol::agent::calls;

use super::repository;
use crate::context::{Context, Halt};

/// How often a list that has changed while it was written is written again.
const MAX_REWRITES: usize = 2;

async fn read_lists(ctx: &Context, target: &str, until: Option<u64>) -> Result<Vec<InstanceList>, Halt> {
    let call = calls::ReadInstanceLists { repository: repository::of(ctx, target)?, until };
    Ok(repository::on_any_node(ctx, call).await?.1)
}

/// Follows a backup, since its disk may be unplugged or its site lost before the master's next survey (Y9).
pub async fn store_list(ctx: &Context, target: &str) -> Result<(), Halt> {
    for _ in 0..=MAX_REWRITES {
        let (Some(list), Ok(repository)) = (ctx.state().instance_list(target, ctx.now()), repository::of(ctx, target))
        else {
            break;
        };
        let call = calls::WriteInstanceList { repository, list: Box::new(list.clone()) };
        let written = repository::on_any_node(ctx, call).await;
        let warning = |why| format!("The backup is complete, but '{target}' lacks the list of instances: {why}");
        // Otherwise it may have landed on top of a newer one.
        if ctx.or_warn(written, warning).await?.is_none()
            || ctx.state().instance_list(target, list.at).is_none_or(|now| now == list)
        {
            break;
        }
    }
    Ok(())
}
