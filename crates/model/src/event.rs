//! The event log: what has happened in the cluster, numbered without gaps, so that a reader can resume on any node.
//!
//! It is separate from the [history](crate::history), which takeovers and restarts read: a burst of problems must not
//! displace those records.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::availability::Cause;
use crate::health::Problem;
use crate::{InstanceId, Level, NodeId, Record, State, Timestamp};

/// Maximum number of events; the oldest are dropped first.
pub const MAX_EVENTS: usize = 5000;

/// One event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Its sequence number. The first is 1.
    pub seq: u64,
    /// Time by the proposer's clock.
    pub at: Timestamp,
    /// What happened.
    pub what: EventKind,
}

/// The content of an event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A record was added to the history.
    History(Record),
    /// A problem began, or its severity changed.
    ProblemBegan(Problem),
    /// A problem ended.
    ProblemEnded(Problem),
    /// Something happened to an instance that the history does not record.
    Instance {
        /// The instance.
        instance: InstanceId,
        /// Its name.
        name: String,
        /// Its primary node.
        node: NodeId,
        /// What happened.
        change: InstanceEvent,
    },
    /// A node was added to the cluster.
    NodeAdded {
        /// Its name.
        name: String,
    },
    /// A node was removed from the cluster.
    NodeRemoved {
        /// Its name.
        name: String,
    },
}

/// See [`EventKind::Instance`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceEvent {
    /// Its creation is complete.
    Created,
    /// It was renamed.
    Renamed {
        /// Its former name.
        from: String,
    },
    /// It was removed.
    Removed,
    /// Its guest began to boot.
    Started,
    /// Its guest was stopped as planned.
    Stopped,
    /// Its guest was paused, other than for a migration.
    Paused(Cause),
    /// Its guest was resumed after that.
    Resumed {
        /// The length of the pause.
        after_ms: u64,
    },
    /// Its guest answered for the first time after a takeover.
    Answered {
        /// The time since its start.
        after_ms: u64,
    },
}

/// The newest events, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EventLog(Arc<VecDeque<Arc<Event>>>);

impl EventLog {
    /// The sequence number of the newest event; 0 if there is none.
    pub fn last_seq(&self) -> u64 {
        self.0.back().map_or(0, |event| event.seq)
    }

    /// The events after `seq` that are still kept, oldest first.
    pub fn after(&self, seq: u64) -> impl DoubleEndedIterator<Item = &Event> + Clone {
        self.0.range(self.0.partition_point(|event| event.seq <= seq)..).map(|event| &**event)
    }

    /// The events before `seq` that are still kept, oldest first.
    pub fn before(&self, seq: u64) -> impl DoubleEndedIterator<Item = &Event> {
        self.0.range(..self.0.partition_point(|event| event.seq < seq)).map(|event| &**event)
    }

    /// The number of events after `seq` that were dropped.
    pub fn dropped_after(&self, seq: u64) -> u64 {
        self.0.front().map_or(0, |first| first.seq.saturating_sub(seq).saturating_sub(1))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl State {
    pub(crate) fn add_event(&mut self, at: Timestamp, what: EventKind) {
        if self.level < Level::MONITORING {
            return;
        }
        let seq = self.events.last_seq() + 1;
        let events = Arc::make_mut(&mut self.events.0);
        if events.len() >= MAX_EVENTS {
            events.pop_front();
        }
        events.push_back(Arc::new(Event { seq, at, what }));
    }
}
