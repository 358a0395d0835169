//! `gnt-cluster queue` and `gnt-cluster watcher`.

use clap::Args;
use protocol::Opcode;
use protocol::format::ctime;
use protocol::op::{QueueSetDrainFlag, WatcherSetPause};
use protocol::wire::{Resource, timestamp};
use serde_json::{Value, json};

use crate::error::Error;
use crate::options::{JobOptions, duration};
use crate::session::Session;
use crate::{follow, listing, usage};

#[derive(Args)]
pub(crate) struct QueueArgs {
    /// drain: reject new jobs; undrain: accept them again; info: show the current state
    #[arg(value_name = "drain|undrain|info", display_order = usage::ONCE)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct WatcherArgs {
    /// pause DURATION: don't restart crashed instances; continue: restart them again; info: show the current state. A
    /// duration is seconds, or has a unit: 30m, 12h, 2d
    #[arg(value_name = "pause DURATION|continue|info", display_order = usage::ONCE)]
    args: Vec<String>,
}

/// Queries one field of the cluster.
async fn cluster_field(session: &Session, field: &str) -> Result<Value, Error> {
    let table = listing::query(session, Resource::Cluster, vec![field.to_owned()], None).await?;
    Ok(table.data.into_iter().flatten().next().map_or(Value::Null, |cell| cell.1))
}

pub(super) async fn queue(session: &mut Session, args: QueueArgs) -> Result<u8, Error> {
    let [word] = usage::exactly("queue", args.args)?;
    match word.as_str() {
        "drain" | "undrain" => {
            let op = QueueSetDrainFlag { drain_flag: word == "drain" };
            follow::quietly(session, Opcode::QueueSetDrainFlag(op), &JobOptions::default()).await?;
        }
        "info" => {
            let set = cluster_field(session, "drain_flag").await? == Value::Bool(true);
            let text = format!("The drain flag is {}", if set { "set" } else { "unset" });
            session.result(&json!({ "drain_flag": set }), [text])?;
        }
        other => {
            return Err(Error::message(format!("Command '{other}' is not valid; there are drain, undrain and info")));
        }
    }
    Ok(0)
}

pub(super) async fn watcher(session: &mut Session, args: WatcherArgs) -> Result<u8, Error> {
    let words: Vec<&str> = args.args.iter().map(String::as_str).collect();
    let pause = match words[..] {
        ["pause", time] => Some(duration(time)?),
        ["pause"] => return Err(Error::message("Missing pause duration, as in 'cardume cluster watcher pause 2h'")),
        ["continue"] => None,
        ["info"] => return info(session).await,
        _ => {
            return Err(Error::message("Command 'watcher' takes pause DURATION, continue or info"));
        }
    };
    let op = Opcode::WatcherSetPause(WatcherSetPause { duration: pause });
    follow::quietly(session, op, &JobOptions::default()).await?;
    match pause {
        Some(_) => info(session).await,
        None => {
            session.say("The watcher is no longer paused.")?;
            Ok(0)
        }
    }
}

async fn info(session: &mut Session) -> Result<u8, Error> {
    let until = cluster_field(session, "watcher_pause").await?.as_f64().map(|seconds| (seconds * 1e6) as u64);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_micros();
    let until = until.filter(|until| u128::from(*until) > now).map(model::Timestamp);
    let text = match until {
        Some(until) => format!("The watcher is paused until {}.", ctime(until, &session.zone())),
        None => "The watcher is not paused.".to_owned(),
    };
    session.result(&json!({ "paused_until": until.map(timestamp) }), [text]).map(|()| 0)
}
