//! `cardume cluster upgrade status|finish`.

use clap::Args;
use model::Level;
use protocol::upgrade::{StateCheck, UpgradeStatus};
use protocol::wire::requests;
use protocol::{ErrorCode, Failure};
use serde_json::json;

use crate::error::Error;
use crate::session::Session;
use crate::usage;

pub(super) const HELP: &str = "\
Install the new package on one node after the other; guests keep running. Until the upgrade is finished the cluster stays at
its feature level: it uses nothing that the older version lacks, and any node can go back to the older package.

'finish' raises the feature level, which can't be undone. Every node must answer and run the new version, and no job may be
in progress.

EXAMPLES
  cardume cluster upgrade status
  cardume cluster upgrade finish";

#[derive(Args)]
pub(crate) struct UpgradeArgs {
    /// status: show each node's version and the remaining steps; finish: raise the feature level
    #[arg(value_name = "status|finish")]
    args: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(session: &mut Session, args: UpgradeArgs) -> Result<u8, Error> {
    let [word] = usage::exactly("upgrade", args.args)?;
    if !["status", "finish"].contains(&word.as_str()) {
        return Err(Error::message(format!("Command '{word}' is not valid; there are status and finish")));
    }
    // The local daemon answers this itself; a master that has not been upgraded would not understand 'finish'.
    let status: UpgradeStatus = session.client.ask(requests::UpgradeStatus).await?;
    match (word.as_str(), args.json) {
        ("status", true) => session.json(&json!(status))?,
        ("status", false) => session.say(describe(&status))?,
        _ => finish(session, &status, args.json).await?,
    }
    Ok(0)
}

async fn finish(session: &mut Session, before: &UpgradeStatus, json: bool) -> Result<(), Error> {
    if !before.blockers.is_empty() {
        return Err(Failure::refused(ErrorCode::WrongState, before.refusal()).into());
    }
    let level: Level = session.client.ask(requests::UpgradeFinish).await?;
    if json {
        session.json(&json!({ "level": level, "previous_level": before.level }))
    } else if level == before.level {
        session.say(format_args!("There is no upgrade to finish: the cluster is at feature level {level}."))
    } else {
        session.say(format_args!("The upgrade is finished: the cluster is at feature level {level}."))
    }
}

fn describe(status: &UpgradeStatus) -> String {
    let level = |level: Option<Level>| level.map_or_else(|| "?".into(), |level| level.to_string());
    let mut rows = vec![["Node", "Version", "Supports", "Store", "State"].map(str::to_owned)];
    rows.extend(status.nodes.iter().map(|it| {
        let state = match it.state {
            StateCheck::Same => "same",
            StateCheck::Differs => "differs",
            StateCheck::Undecided => "undecided",
            StateCheck::Unknown => "not compared",
        };
        let version = it.version.clone().unwrap_or_else(|| "?".into());
        [it.node.clone(), version, level(it.supported), level(it.stamped), state.into()]
    }));
    let [a, b, c, d] = [0, 1, 2, 3].map(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let line = |[node, version, supported, stamped, state]: &[String; 5]| {
        format!("{node:a$}  {version:b$}  {supported:>c$}  {stamped:>d$}  {state}\n")
    };
    let target = status.target;
    let next = if target == status.level {
        "There is no upgrade to finish.".into()
    } else if status.blockers.is_empty() {
        format!(
            "All nodes support feature level {target}. 'cardume cluster upgrade finish' raises it, which can't be undone."
        )
    } else {
        format!("Before the upgrade to feature level {target} can be finished:{}", status.blocker_list())
    };
    format!("Feature level: {}\n\n{}\n{next}", status.level, rows.iter().map(line).collect::<String>())
}
