//! `cardume disk status`.

use clap::Args;
use jiff::tz::TimeZone;
use protocol::disks::DiskReport;
use protocol::wire::requests;

use super::render::{differs, render_disk};
use crate::client::CallError;
use crate::error::Error;
use crate::instances::Instances;
use crate::screen::{Paint, WatchArgs, printable_in_colour};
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

#[derive(Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    watch: WatchArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl StatusArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let names = self.instances.given(session).await?;
        if self.watch.watch {
            return self.watch(session, &names).await;
        }
        let disks = reports(session, &names).await?;
        if self.json {
            session.json(&disks)?;
        } else {
            let (zone, paint) = (session.zone(), Paint::of(session));
            session.print_raw(&printable_in_colour(&render_all(&disks, paint, &zone)))?;
        }
        Ok(0)
    }

    /// Refreshes the display until a signal or a permanent error. Transient errors, such as a daemon restart or a
    /// missing master, are displayed instead.
    async fn watch(&self, session: &mut Session, names: &[String]) -> Result<u8, Error> {
        let (zone, paint) = (session.zone(), Paint::of(session));
        let render = async |session: &Session| match reports(session, names).await {
            Ok(disks) => Ok(render_all(&disks, paint, &zone)),
            Err(error) if error.is_transient() => Ok(format!("{error}\n")),
            Err(error) => Err(error.into()),
        };
        self.watch.run(session, render).await
    }
}

/// Renders all disks and the verdict, separated by empty lines.
fn render_all(disks: &[DiskReport], paint: Paint, zone: &TimeZone) -> String {
    if disks.is_empty() {
        return "There are no mirrored disks.\n".to_owned();
    }
    disks.iter().map(|disk| render_disk(disk, paint, zone)).chain([verdict(disks)]).collect::<Vec<_>>().join("\n")
}

fn verdict(disks: &[DiskReport]) -> String {
    let is_complete = |disk: &DiskReport| {
        disk.replicas.iter().all(|it| {
            disk.in_sync.contains(&it.node) && it.report.as_ref().is_some_and(|report| report.failed.is_none())
        })
    };
    let differing = disks.iter().filter(|disk| differs(disk)).count();
    if differing > 0 {
        return format!(
            "The replicas of {differing} of {} disk(s) differ. 'cardume status' says what to do.\n",
            disks.len()
        );
    }
    match disks.iter().filter(|disk| !is_complete(disk)).count() {
        0 => "All replicas are in sync.\n".into(),
        count => format!("{count} of {} disk(s) lack a copy. 'cardume status' says what to do.\n", disks.len()),
    }
}

/// Fetches the disk reports of the named instances, or of all if `names` is empty.
pub(super) async fn reports(session: &Session, names: &[String]) -> Result<Vec<DiskReport>, CallError> {
    session.client.ask(requests::Disks { names: names.to_vec() }).await
}
