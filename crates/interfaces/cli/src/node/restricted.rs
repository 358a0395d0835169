//! `gnt-node restricted-command`.

use clap::Args;
use protocol::op::RestrictedCommand;
use protocol::op::replies::RestrictedOutput;
use protocol::wire::Resource;
use serde_json::Value;

use crate::error::Error;
use crate::options::JobOptions;
use crate::screen::NODE_SEPARATOR;
use crate::session::Session;
use crate::{follow, listing, usage};

#[derive(Args)]
pub(crate) struct RestrictedArgs {
    /// Name of the program, followed by the nodes
    #[arg(value_name = "COMMAND NODE")]
    args: Vec<String>,
    /// On all online nodes of this group
    #[arg(short = 'g', long, value_name = "GROUP")]
    node_group: Option<String>,
    /// Lock the nodes against other jobs while the command runs
    #[arg(long)]
    sync: bool,
    /// Prefix each line with the node's name
    #[arg(short = 'M', long)]
    show_machine_names: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl RestrictedArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let mut words = usage::some("restricted-command", self.args)?;
        let command = words.remove(0);
        if !words.is_empty() {
            words = listing::existing(session, Resource::Node, words).await?;
        }
        if let Some(group) = self.node_group {
            let groups = listing::existing(session, Resource::Group, vec![group]).await?;
            let table =
                listing::query(session, Resource::Node, ["name", "group", "offline"].map(str::to_owned).into(), None);
            for row in &table.await?.data {
                let [Some(name), Some(of)] = [0, 1].map(|column| listing::text(row.get(column))) else { continue };
                let offline = row.get(2).is_some_and(|cell| cell.1 == Value::Bool(true));
                if groups.iter().any(|group| group == of) && !offline && !words.iter().any(|word| word == name) {
                    words.push(name.to_owned());
                }
            }
        }
        if words.is_empty() {
            return Err(Error::message("Node group or node names must be given"));
        }
        let op = RestrictedCommand { command, nodes: words.clone(), use_locking: self.sync };
        let result = follow::quietly(session, op, &self.job).await?;
        let mut failed = false;
        for (node, RestrictedOutput(succeeded, text)) in words.iter().zip(result.unwrap_or_default()) {
            let text = text.trim_end();
            session.say(NODE_SEPARATOR)?;
            if !succeeded {
                failed = true;
                session.say(text)?;
            } else if self.show_machine_names {
                for line in text.lines() {
                    session.say(format_args!("{node}: {line}"))?;
                }
            } else {
                session.say(format_args!("Node: {node}\n{text}"))?;
            }
        }
        Ok(u8::from(failed))
    }
}
