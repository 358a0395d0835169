//! Recording and replay of what masters do to the lab. A replay puts the lab in the state where another build left it,
//! without running any job code of this build.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::time::Duration;

use jobs::World;
use model::{Command, JobId, NodeId};
use protocol::agent::Call;
use serde::{Deserialize, Serialize};

use crate::lab::Lab;

/// One recorded event. Its JSON form is part of the frozen samples.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Proposed(Vec<Command>),
    Called(NodeId, Box<Call>),
    Enrolled(NodeId),
    Expelled(NodeId),
    /// A machine used the join token.
    Joined,
    /// The clock advanced to this time.
    Slept(u64),
    /// The master became idle, after this many UUIDs had been generated.
    Settled {
        uuids: u64,
    },
}

#[derive(Clone, Default)]
pub enum Transcript {
    #[default]
    Off,
    Recording(Vec<Event>),
    /// Masters replay these events instead of running jobs, until none are left.
    Replaying(VecDeque<Event>),
}

impl Transcript {
    pub fn record(&mut self, event: impl FnOnce() -> Event) {
        if let Transcript::Recording(events) = self {
            events.push(event());
        }
    }

    fn next(&mut self) -> Option<Event> {
        if let Transcript::Replaying(events) = self { events.pop_front() } else { None }
    }
}

/// Replays what one master did. `false`: there is nothing to replay.
pub fn replay(lab: &Lab, master: &impl World) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    loop {
        let Some(event) = lab.inner().transcript.next() else { return false };
        // Outcomes are ignored: what the master made of them is in the events that follow.
        match event {
            Event::Proposed(commands) => drop(runtime.block_on(master.propose(commands))),
            Event::Called(node, call) => {
                drop(runtime.block_on(master.call(node, *call, Some(JobId(0)), Duration::MAX)))
            }
            Event::Enrolled(node) => drop(runtime.block_on(master.enrol(node))),
            Event::Expelled(node) => drop(runtime.block_on(master.expel(node, Ipv4Addr::UNSPECIFIED))),
            Event::Joined => lab.on_idle(),
            Event::Slept(until) => {
                let _woken = lab.sleep_until(until);
                lab.on_idle();
            }
            Event::Settled { uuids } => {
                lab.inner().uuids = uuids.into();
                return true;
            }
        }
    }
}
