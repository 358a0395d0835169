//! `cardume drive`.

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::drives::{Drive, Repair, ServerDrives, find, size_text};
use protocol::op::{DriveFormat, DriveReplace};
use protocol::wire::requests;

use crate::error::Error;
use crate::follow;
use crate::listing::keep_named;
use crate::options::Job;
use crate::screen::columns;
use crate::session::Session;

const HELP: &str = "\
A drive that is in use is refused. One with any data is erased only after you have typed its serial number, at the
prompt or with --erase.

EXAMPLES
  cardume drive list
  cardume drive format --pool hdd node01 WD-WX11 WD-WX12
  cardume drive format --backup --erase NA9K2 node02 NA9K2
  cardume drive replace node01 WD-WX13";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// List the drives of servers, and what is on them
    #[command(visible_alias = "info")]
    List(ListArgs),
    /// Format a drive, or a mirrored pair, for a pool or for backups
    #[command(after_help = HELP)]
    Format(Job<DriveFormat>),
    /// Put a new drive in the place of a failed member of an array, with its boot loader
    #[command(after_help = HELP)]
    Replace(Job<DriveReplace>),
}

#[derive(Args)]
pub(crate) struct ListArgs {
    /// Only these servers
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::List(args) => list(session, args).await,
            Command::Format(Job { mut op, job }) => {
                if !job.dry_run && op.pool.is_some() != op.backup {
                    let chosen = Vec::from_iter([op.drive.clone()].into_iter().chain(op.second_drive.clone()));
                    ask_to_erase(session, &op.node_name, &chosen, &mut op.erase).await?;
                }
                let jobs = follow::one(session, op, &job).await?.map(|formatted| formatted.jobs).unwrap_or_default();
                if jobs.is_empty() {
                    return Ok(0);
                }
                let (all, failed) = follow::children(session, jobs).await?;
                session.say(format_args!("Rebuilt the disks of {} of {all} instance(s).", all - failed))?;
                Ok(u8::from(failed > 0))
            }
            Command::Replace(Job { mut op, job }) => {
                if !job.dry_run {
                    ask_to_erase(session, &op.node_name, std::slice::from_ref(&op.drive), &mut op.erase).await?;
                }
                follow::run(session, Opcode::DriveReplace(op), &job).await
            }
        }
    }
}

/// Has a person type the serial number of each chosen drive with data. The job checks it, and whatever else is wrong.
async fn ask_to_erase(
    session: &mut Session,
    node: &str,
    chosen: &[String],
    erase: &mut Vec<String>,
) -> Result<(), Error> {
    if !session.interactive || !erase.is_empty() {
        return Ok(());
    }
    let servers = session.client.ask(requests::Drives).await?;
    let Some(server) = servers.iter().find(|server| is_called(server, node)) else { return Ok(()) };
    let drives = chosen.iter().filter_map(|typed| find(&server.drives, typed).ok());
    for drive in drives.filter(|drive| drive.used_by.is_none() && !drive.is_empty()) {
        let word = if drive.serial.is_empty() { "device" } else { "serial number" };
        let prompt = format!("{drive} holds {}.\nTo erase all of that, type its {word}: ", drive.summary());
        session.flush()?;
        match session.answers.ask_or_empty(&prompt).as_deref().map(str::trim) {
            None => break,
            Some("") => {
                session.warn("Nothing was changed.");
                return Err(Error::Declined);
            }
            Some(typed) => erase.push(typed.to_owned()),
        }
    }
    Ok(())
}

fn is_called(server: &ServerDrives, typed: &str) -> bool {
    let short = server.node.split('.').next().unwrap_or_default();
    server.node.eq_ignore_ascii_case(typed) || short.eq_ignore_ascii_case(typed)
}

async fn list(session: &mut Session, ListArgs { mut nodes, json }: ListArgs) -> Result<u8, Error> {
    let mut servers = session.client.ask(requests::Drives).await?;
    for typed in &mut nodes {
        if let Some(server) = servers.iter().find(|server| is_called(server, typed)) {
            typed.clone_from(&server.node);
        }
    }
    keep_named("Server", &mut servers, &nodes, |server| &server.node)?;
    if json {
        session.json(&servers)?;
    } else {
        let rows = servers.iter().flat_map(|server| server.drives.iter().map(move |drive| row(server, drive)));
        session
            .say(columns(["Node", "Device", "Model", "Size", "Serial number", "Use", "Contents"], rows).join("\n"))?;
        for server in &servers {
            server.degraded_arrays.iter().try_for_each(|repair| session.say(describe(&server.node, repair)))?;
        }
    }
    let failures = Vec::from_iter(servers.iter().filter_map(|server| Some((&server.node, server.error.as_ref()?))));
    for (node, why) in &failures {
        session.warn(format_args!("The drives of {node} are missing from this list: {why}."));
    }
    Ok(u8::from(!failures.is_empty()))
}

fn row(server: &ServerDrives, drive: &Drive) -> [String; 7] {
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let usage = if server.has_failed(drive) { "FAILED" } else { drive.used_by.as_deref().unwrap_or("free") };
    let (node, device, size) = (server.node.clone(), drive.device.clone(), size_text(drive.size));
    [node, device, or_dash(&drive.model), size, or_dash(&drive.serial), usage.into(), drive.summary()]
}

fn describe(node: &str, Repair { array, rebuilt_percent }: &Repair) -> String {
    let device = &array.device;
    match rebuilt_percent {
        _ if array.needs_member() || array.rebuilding.is_empty() => {
            format!("{device} of {node} needs a new drive: 'cardume drive replace --array {device} {node} NEW'.")
        }
        Some(percent) => format!("{device} of {node} is being rebuilt: {percent}%."),
        None => format!("{device} of {node} waits for its rebuild."),
    }
}
