//! `gnt-cluster command` and `copyfile`, over node RPC.

use clap::Args;
use protocol::op::replies::{CommandOutput, CopiedFile};
use protocol::op::{ClusterCopyFile, ClusterRunCommand};

use super::status;
use crate::error::Error;
use crate::options::JobOptions;
use crate::screen::NODE_SEPARATOR;
use crate::session::Session;
use crate::{follow, usage};

#[derive(Args)]
pub(crate) struct CommandArgs {
    /// The command; its words are joined and passed to a shell
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
    /// Only on this node; may be repeated. A witness runs the command only if it is named
    #[arg(short, long, value_name = "NODE")]
    node: Vec<String>,
    /// Only on the nodes of this group
    #[arg(short = 'g', long, value_name = "GROUP")]
    node_group: Option<String>,
    /// Prefix each line with the node's name
    #[arg(short = 'M', long)]
    show_machine_names: bool,
    /// Only show the nodes on which it failed
    #[arg(long)]
    failure_only: bool,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct CopyArgs {
    /// File on this node; it is copied to the same path on the others
    #[arg(value_name = "FILE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Only to this node; may be repeated. A witness gets the file only if it is named
    #[arg(short, long, value_name = "NODE")]
    node: Vec<String>,
    /// Only to the nodes of this group
    #[arg(short = 'g', long, value_name = "GROUP")]
    node_group: Option<String>,
    #[command(flatten)]
    job: JobOptions,
}

pub(super) async fn command(session: &mut Session, args: CommandArgs) -> Result<u8, Error> {
    let words = usage::some("command", args.args)?;
    let op = ClusterRunCommand { command: words.join(" "), nodes: args.node, group_name: args.node_group };
    let result = follow::aside(session, op, &args.job).await?;
    let mut failed = false;
    for CommandOutput(node, code, text) in result.unwrap_or_default() {
        failed |= code != Some(0);
        if args.failure_only && code == Some(0) {
            continue;
        }
        session.say(format_args!("{NODE_SEPARATOR}\nnode: {node}"))?;
        for line in text.lines() {
            match args.show_machine_names {
                true => session.say(format_args!("{node}: {line}"))?,
                false => session.say(line)?,
            }
        }
        match code {
            Some(code) => session.say(format_args!("\nreturn code = {code}"))?,
            None => session.say("\nthe node did not answer")?,
        }
    }
    // Ganeti exits with 0 here, which hides failures from scripts.
    Ok(u8::from(failed))
}

pub(super) async fn copy(session: &mut Session, args: CopyArgs) -> Result<u8, Error> {
    let [file] = usage::exactly("copyfile", args.args)?;
    let path = std::path::absolute(&file).map_err(|error| Error::message(format!("'{file}': {error}")))?;
    if !path.is_file() {
        return Err(Error::message(format!("No such filename '{}'", path.display())));
    }
    let op = ClusterCopyFile {
        filename: path.display().to_string(),
        source: status(session).await?.node.unwrap_or_default(),
        nodes: args.node,
        group_name: args.node_group,
    };
    let result = follow::quietly(session, op, &args.job).await?;
    let mut failed = false;
    for CopiedFile(node, error) in result.unwrap_or_default() {
        if let Some(why) = error {
            session.warn(format_args!("Copy of file {} to node {node} failed: {why}", path.display()));
            failed = true;
        }
    }
    Ok(u8::from(failed))
}
