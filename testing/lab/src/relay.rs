//! A long way: all frames of a node's cables pass through a process that keeps each for a fixed time. Kernels without `netem` can't
//! do that.
//!
//! ```text
//! node ── port ── bridge "….b" ── tap "….0" ── this process ── tap "….1" ── the switch
//! ```

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use network::attachment::Attachment;
use network::netns::NetNs;
use network::{Netlink, bridge, tap};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::launch::{Launch, orders, ready};
use crate::layout::Files;
use crate::process::end;
use crate::record::Record;

/// The hidden sub-command that this process is.
pub(crate) const COMMAND: &str = "lab-relay";

/// The largest frame that a tap gives out: segments may be put together, and a header comes before them.
const FRAME: usize = 66 << 10;

/// A cable that is long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Way {
    /// The node's port on the switch.
    pub port: String,
    /// The bridge to which it belongs.
    pub bridge: String,
    /// How long a frame takes in each direction, milliseconds.
    pub late_ms: u16,
}

#[derive(Serialize, Deserialize)]
struct Orders {
    /// A process in the switch.
    switch: i32,
    ways: Vec<Way>,
}

/// The interfaces that are made for a port: a bridge and two taps.
pub(crate) fn parts(port: &str) -> [String; 3] {
    ["b", "0", "1"].map(|part| format!("{port}.{part}"))
}

/// Ends the relay of a node, if there is one, and starts another where any of its cables is long.
pub(crate) fn lay(files: &Files, record: &mut Record, node: &str, ways: Vec<Way>) -> Result<(), Error> {
    let switch = record.member(crate::layout::SWITCH)?.running().map(|process| process.pid);
    let member = record.member_mut(node)?;
    if let Some(old) = member.relay.take() {
        end(&[old], Signal::SIGKILL, Duration::ZERO).map_err(Error::process("stop the relay of", node))?;
    }
    let (Some(switch), false) = (switch, ways.is_empty()) else { return Ok(()) };
    let launch = Launch::start(files, node, COMMAND)?;
    member.relay = Some(launch.process);
    record.save(files)?;
    launch.order(&Orders { switch, ways })
}

/// The process: lays the way, and carries frames until it is killed.
pub(crate) fn serve() -> io::Result<()> {
    let Orders { switch, ways } = orders()?;
    let switch = NetNs::of_process(switch).map_err(io::Error::other)?;
    let mut carriers = Vec::new();
    for way in ways {
        let ends = switch.configure(async |net| open(&net, &way).await).map_err(io::Error::other)?;
        let late = Duration::from_millis(u64::from(way.late_ms));
        let [near, far] = ends.map(File::from);
        carriers.push(carry(near.try_clone()?, far.try_clone()?, late));
        carriers.push(carry(far, near, late));
    }
    ready()?;
    for carrier in carriers {
        // They end only with a bug; then the cable is cut.
        let _ = carrier.join();
    }
    Ok(())
}

async fn open(net: &Netlink, way: &Way) -> Result<[OwnedFd; 2], network::Error> {
    let [own, near, far] = parts(&way.port);
    bridge::create(net, &own, None).await?;
    bridge::attach(net, &own, &way.port).await?;
    Ok([
        tap::create(net, &near, &Attachment::bridged(&own), "relay").await?,
        tap::create(net, &far, &Attachment::bridged(&way.bridge), "relay").await?,
    ])
}

/// Takes frames from one end, and gives them to the other when their time has come.
fn carry(mut from: File, mut to: File, late: Duration) -> thread::JoinHandle<()> {
    let (sender, frames) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (due, frame) in frames {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            // What the other end does not take is lost, as on any cable.
            let _ = to.write_all(&frame);
        }
    });
    thread::spawn(move || {
        let mut buffer = vec![0; FRAME];
        while let Ok(length) = from.read(&mut buffer) {
            if sender.send((Instant::now() + late, buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    })
}
