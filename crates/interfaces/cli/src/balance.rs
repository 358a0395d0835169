//! `cardume balance`: shows and makes the moves that balance the cluster.

use clap::Parser;
use protocol::Opcode;
use protocol::balance::{BalanceReport, Move, Options, opcodes};
use protocol::op::ClusterScheduleBalance;
use protocol::wire::requests;

use crate::error::Error;
use crate::follow;
use crate::options::JobOptions;
use crate::screen::columns;
use crate::session::Session;

const HELP: &str = "\
Proposes live migrations that, in this order, follow the placement rules, leave memory for takeovers (N+1), return
guests that were taken over, and even out memory, vCPUs, CPU load and disks. Without --apply nothing is moved.

EXAMPLES
  cardume balance
  cardume balance --disk-moves --apply
  cardume balance --auto 1m";

/// Show or make the moves that balance the cluster
#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) struct Tool {
    /// Make the moves, one job after another
    #[arg(long)]
    apply: bool,
    /// Also move replicas to other nodes, which copies whole disks
    #[arg(long)]
    disk_moves: bool,
    /// Maximum number of moves
    #[arg(long, value_name = "N", default_value_t = Options::default().max_moves)]
    max_moves: usize,
    /// Let the cluster balance itself, checking at this interval, such as 1m; or 'never'
    #[arg(long, value_name = "INTERVAL", conflicts_with_all = ["apply", "disk_moves", "max_moves", "json"])]
    auto: Option<String>,
    /// Print the plan as JSON, and no progress
    #[arg(long)]
    json: bool,
}

impl Tool {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        if let Some(interval) = &self.auto {
            let interval = if interval == "never" { 0 } else { crate::options::duration(interval)? };
            let op = Opcode::ClusterScheduleBalance(ClusterScheduleBalance { interval });
            follow::one(session, op, &JobOptions::default()).await?;
            return session.say(schedule(interval)).map(|()| 0);
        }
        let options = Options { max_moves: self.max_moves, disk_moves: self.disk_moves };
        let report: BalanceReport = session.client.ask(requests::Balance(options)).await?;
        if self.json { session.json(&report) } else { session.say(self.describe(&report).join("\n")) }?;
        if self.apply {
            self.make(session, &report.plan.moves).await?;
        }
        Ok(0)
    }

    fn describe(&self, BalanceReport { plan, skipped_nodes, interval_s }: &BalanceReport) -> Vec<String> {
        let mut lines = Vec::new();
        if plan.moves.is_empty() {
            let kind = if self.disk_moves { "move" } else { "migration" };
            lines.push(format!("No {kind} is proposed. The imbalance is {:.3}.", plan.imbalance));
        } else {
            let row = |it: &Move| [it.instance.clone(), it.from.join(":"), it.to.join(":"), it.reason.clone()];
            lines.extend(columns(["Instance", "From", "To", "Reason"], plan.moves.iter().map(row)));
            let [before, after] = [plan.imbalance, plan.imbalance_after].map(|it| format!("{it:.3}"));
            // A move for a rule or for redundancy may leave it as it is.
            lines.extend((before != after).then(|| format!("\nThe imbalance goes from {before} to {after}.")));
            lines.extend((!self.apply).then(|| "Nothing was changed; add --apply to make these moves.".into()));
        }
        if plan.moves.len() == self.max_moves {
            lines.push("The plan ends at --max-moves; further moves may help.".into());
        }
        if !skipped_nodes.is_empty() {
            lines.push(format!("Skipped as drained, out of service or unreachable: {}.", skipped_nodes.join(", ")));
        }
        lines.extend(interval_s.map(schedule));
        lines
    }

    async fn make(&self, session: &mut Session, moves: &[Move]) -> Result<(), Error> {
        for (done, planned) in moves.iter().enumerate() {
            let progress = format!("Move {} of {}", done + 1, moves.len());
            if !self.json {
                let Move { instance, to, reason, .. } = planned;
                session.say(format_args!("\n{progress}: {instance} to {} ({reason})", to.join(":")))?;
            }
            let options = JobOptions { reason: Some(planned.reason.clone()), ..JobOptions::default() };
            let id = follow::submit(session, opcodes(planned), &options).await?;
            follow::result(&follow::follow(session, id, self.json).await?).inspect_err(|_| {
                session.warn(format_args!(
                    "{progress} failed, and no later one was begun. 'cardume balance' plans again."
                ));
            })?;
        }
        Ok(())
    }
}

pub(crate) fn schedule(interval_s: u64) -> String {
    match interval_s {
        0 => "Automatic balancing is off.".into(),
        _ => format!("Automatic balancing checks every {interval_s} s."),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_imbalance_that_stays_is_not_given_as_a_reason() {
        let shown = |after: f64| {
            let moves = json!([{"instance": "vm1", "from": ["a"], "to": ["b"], "actions": [], "goal": "rule",
                "reason": "follows rule apart"}]);
            let plan = json!({"imbalance": 0.281, "imbalance_after": after, "moves": moves});
            let plan = serde_json::from_value(plan).unwrap();
            let report = BalanceReport { plan, skipped_nodes: Vec::new(), interval_s: None };
            Tool::parse_from(["balance", "--apply"]).describe(&report).join("\n")
        };
        assert!(shown(0.2811).contains("follows rule apart") && !shown(0.2811).contains("imbalance"));
        assert!(shown(0.1).ends_with("The imbalance goes from 0.281 to 0.100."));
    }
}
