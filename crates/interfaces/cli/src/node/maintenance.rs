//! `cardume node maintenance on|off NODE`.

use std::time::Duration;

use clap::Args;
use protocol::Opcode;
use protocol::op::NodeMaintenance;
use protocol::wire::{NodeStatus, requests};
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow, usage};

pub(super) const HELP: &str = "\
'on' migrates the node's guests to other nodes. A guest that cannot be migrated is restarted on another node; one
that cannot run elsewhere is shut down. Then the master role moves, and the node may be rebooted or powered off. The
command is refused if the remaining voters would have no quorum.

'off' starts the guests that were shut down, and migrates the others back once their replicas are in sync.

EXAMPLES
  cardume node maintenance on node02
  cardume node maintenance off node02
  cardume node list -o +maintenance";

/// How long the master role may take to move.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
pub(crate) struct MaintenanceArgs {
    /// 'on' or 'off', followed by the name of the node
    #[arg(value_name = "on|off NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask if this stops guests or reduces protection
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    op: NodeMaintenance,
    #[command(flatten)]
    job: JobOptions,
}

impl MaintenanceArgs {
    pub(super) async fn run(mut self, session: &mut Session) -> Result<u8, Error> {
        let [word, name] = usage::exactly("maintenance", self.args)?;
        if !["on", "off"].contains(&word.as_str()) {
            return Err(Error::message(format!("Command '{word}' is not valid; there are on and off")));
        }
        let op = NodeMaintenance { node_name: name.clone(), on: word == "on", ..self.op };
        if op.on && confirm::is_attended(session) {
            confirm::loss(session, self.force, [Opcode::NodeMaintenance(op.clone())], &mut self.job, None).await?;
        }
        let done = follow::submitting(session, op.clone(), &self.job).await?;
        let Some((all, failed)) = done else { return Ok(0) };
        match (op.on, failed) {
            (true, 0) if has_handed_over(session, &name, op.ignore_quorum).await? => {
                session.say(format_args!("Node {name} is in maintenance and runs no guest; it may be switched off."))?
            }
            (true, 0) => session.say(format_args!("Node {name} is in maintenance and runs no guest, but is still the master."))?,
            (true, _) => session.warn(format_args!(
                "Node {name} is in maintenance, but {failed} of {all} instance(s) may still run there. Remove the cause, \
                 and repeat the command."
            )),
            (false, 0) => session.say(format_args!("Node {name} is back in service."))?,
            (false, _) => session.warn(format_args!(
                "Node {name} is back in service, but {failed} of {all} instance(s) stay where they are; \
                 'cardume instance migrate' moves them."
            )),
        }
        Ok(u8::from(failed > 0))
    }
}

/// Waits for another node to become master; only briefly if there may be no candidate.
async fn has_handed_over(session: &Session, name: &str, may_be_alone: bool) -> Result<bool, Error> {
    let deadline = Instant::now() + if may_be_alone { HANDOVER_TIMEOUT / 10 } else { HANDOVER_TIMEOUT };
    loop {
        let status: NodeStatus = session.client.ask(requests::Status).await?;
        let has_moved = status.master.as_deref() != Some(name);
        if has_moved || Instant::now() >= deadline {
            return Ok(has_moved);
        }
        sleep(POLL_INTERVAL).await;
    }
}
