//! `cardume disk status`.

use std::time::Duration;

use clap::Args;
use jiff::tz::TimeZone;
use protocol::disks::DiskReport;
use protocol::format::ctime;
use protocol::wire::Request;
use tokio::time::sleep;

use super::render::{Paint, render_disk};
use crate::client::CallError;
use crate::error::Error;
use crate::session::Session;

pub(super) const HELP: &str = "\
Each disk has a summary line, a line with its record in the cluster configuration, and one line per replica as
reported by its node:

  vm1 disk/0  4.0 GiB  node01 Primary/UpToDate <-> node02 Secondary/UpToDate  Connected C
    epoch 1.3  version 1.7  mode strict  in sync: node01, node02
    node01  cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C  ns:4096 nr:0 dw:4096 dr:128 pe:0 oos:0
    node02  cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C  ns:0 nr:4096 dw:4096 dr:0 pe:0 oos:0

  Primary    serves the guest            UpToDate      has every acknowledged write
  Secondary  receives its writes         Outdated      consistent but old; resynchronized once it connects
  <->        connected                   Inconsistent  is in the middle of a resync
  -/-        not connected               Failed        its backing device failed
  ==>        direction of a resync       DUnknown      its node does not answer

  C          a write is acknowledged when every replica in the in-sync set has it
  epoch      increases with each change of primary; version increases with each change of the disk's record
  ns nr      KiB sent to and received from other replicas since the replica was opened
  dw dr      KiB written to and read from the backing device
  pe oos     guest writes in flight; KiB that the peer is missing (out of sync)

EXAMPLES
  cardume disk status
  cardume disk status --watch vm1 vm2
  cardume disk status --json vm1";

/// Moves the cursor to the top left corner, to draw over the previous frame.
const CURSOR_HOME: &str = "\x1b[H";
/// Clears the rest of the line, and what is below the last one.
const CLEAR_LINE: &str = "\x1b[K";
const CLEAR_BELOW: &str = "\x1b[J";
/// Clears the screen.
const CLEAR: &str = "\x1b[2J";

#[derive(Args)]
pub(crate) struct StatusArgs {
    /// Only the disks of these instances
    #[arg(value_name = "INSTANCE")]
    names: Vec<String>,
    /// Refresh the display until interrupted (Ctrl-C)
    #[arg(short, long, conflicts_with = "json")]
    watch: bool,
    /// Refresh interval for --watch
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = interval, requires = "watch")]
    interval: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn interval(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.filter(|seconds| !seconds.is_zero()).ok_or_else(|| "write a number of seconds above 0".to_owned())
}

impl StatusArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        if self.watch {
            return self.watch(session).await;
        }
        let disks = reports(session, &self.names).await?;
        if self.json {
            session.json(&disks)?;
        } else {
            let (zone, paint) = (session.zone(), Paint::of(session));
            session.print(&render_all(&disks, paint, &zone))?;
        }
        Ok(0)
    }

    /// Refreshes the display until a signal or a permanent error. Transient errors, such as a daemon restart or a
    /// missing master, are displayed instead.
    async fn watch(&self, session: &mut Session) -> Result<u8, Error> {
        let (zone, paint) = (session.zone(), Paint::of(session));
        if session.stdout_is_terminal {
            session.print(CLEAR)?;
        }
        loop {
            let shown = match reports(session, &self.names).await {
                Ok(disks) => render_all(&disks, paint, &zone),
                Err(error) if error.is_transient() => format!("{error}\n"),
                Err(error) => return Err(error.into()),
            };
            let now = jiff::Timestamp::now().as_microsecond();
            let now = model::Timestamp(u64::try_from(now).unwrap_or_default());
            let frame = format!("{}  every {:?}\n\n{shown}", ctime(now, &zone), self.interval);
            if session.stdout_is_terminal {
                let frame = frame.replace('\n', &format!("{CLEAR_LINE}\n"));
                session.print(&format!("{CURSOR_HOME}{frame}{CLEAR_BELOW}"))?;
            } else {
                session.print(&frame)?;
                session.print("\n")?;
            }
            session.flush()?;
            sleep(self.interval).await;
        }
    }
}

/// Renders all disks, separated by empty lines.
fn render_all(disks: &[DiskReport], paint: Paint, zone: &TimeZone) -> String {
    if disks.is_empty() {
        return "There are no mirrored disks.\n".to_owned();
    }
    disks.iter().map(|disk| render_disk(disk, paint, zone)).collect::<Vec<_>>().join("\n")
}

/// Fetches the disk reports of the named instances, or of all if `names` is empty.
pub(super) async fn reports(session: &Session, names: &[String]) -> Result<Vec<DiskReport>, CallError> {
    session.client.call(&Request::Disks { names: names.to_vec() }).await
}
