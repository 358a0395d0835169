//! The simulated network. Messages are delayed, lost, duplicated and reordered. Connections between replicas preserve
//! order, but may stall, and a peer may learn of their end late or never.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mirror::engine::{Conn, Event};
use mirror::wire::Frame;
use protocol::agent::Call;

use crate::cluster::daemon::Message;
use crate::cluster::node::{Input, Role};
use crate::cluster::plan::Flaw;
use crate::cluster::world::{Ev, World};

/// An item sent over a connection.
#[derive(Clone, Debug)]
pub enum Segment {
    /// A frame.
    Frame(Frame),
    /// The end of the stream.
    End,
}

/// One end of a connection: a replica in one start of its daemon, and its id for the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    /// The node.
    pub node: usize,
    /// The disk.
    pub disk: usize,
    /// The daemon's start number.
    pub start: u64,
    /// The replica's id for the connection.
    pub conn: Conn,
}

struct Connection {
    disk: usize,
    /// The connecting end and the accepting end.
    ends: [Option<End>; 2],
    nodes: [usize; 2],
    open: [bool; 2],
    /// The arrival time of each sender's last segment. `stalled` holds those that wait for a cut to heal.
    last: [u64; 2],
    stalled: [VecDeque<Segment>; 2],
}

/// The network between the nodes.
#[derive(Default)]
pub struct Net {
    connections: Vec<Connection>,
    by_end: BTreeMap<End, usize>,
    /// The cut directions, as sender and receiver.
    pub cut: BTreeSet<(usize, usize)>,
    /// The ends that get no further events.
    closed: BTreeSet<End>,
    accepted: u64,
}

impl World {
    /// Returns a random message delay.
    pub fn delay(&mut self) -> u64 {
        match self.faults && self.rng.chance(3) {
            true => self.rng.range(3_000, 400_000),
            false => self.rng.range(100, 2_500),
        }
    }

    /// Returns whether the direction from one node to another is cut.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.net.cut.contains(&(from, to))
    }

    /// Sends a message to a process. A new connection needs both directions, but sometimes one is already established.
    pub fn send(&mut self, from: usize, to: usize, role: Role, message: Message) {
        let delay = if from == to { self.rng.range(20, 300) } else { self.delay() };
        let half = from != to && self.is_cut(to, from) && self.rng.chance(85);
        let lost = self.is_cut(from, to) || half || from != to && self.faults && self.rng.chance(1);
        // A sender that gets no reply retries, so a late message arrives twice.
        let once = matches!(&message, Message::Request(order) if matches!(order.call, Call::Reset { .. }));
        let repeats = if once { self.plan.has(Flaw::AnyOrderRepeated) } else { self.rng.chance(2) };
        if !lost && self.faults && repeats {
            let late = delay + self.rng.range(0, 2_000_000);
            self.after(late, Ev::Arrive { from, to, role, message: message.clone() });
        }
        if !lost {
            self.after(delay, Ev::Arrive { from, to, role, message });
        }
    }

    /// Delivers a message, unless the link has been cut in the meantime.
    pub fn deliver_message(&mut self, from: usize, to: usize, role: Role, message: Message) {
        if self.is_cut(from, to) {
            return;
        }
        let start = match &message {
            Message::Answer { start, .. } => Some(*start),
            _ => None,
        };
        self.deliver(to, role, start, Input::Message(from, message));
    }

    fn cut_from(&self, id: usize, from: usize) -> bool {
        let nodes = self.net.connections[id].nodes;
        self.is_cut(nodes[from], nodes[1 - from])
    }

    fn find(&self, end: End) -> Option<(usize, usize)> {
        let id = *self.net.by_end.get(&end)?;
        Some((id, usize::from(self.net.connections[id].ends[0] != Some(end))))
    }

    fn notify_end(&mut self, end: End, event: Event) {
        self.deliver(end.node, Role::Daemon, Some(end.start), Input::Disk(end.disk, event));
    }

    /// Opens a connection for a replica.
    pub fn open(&mut self, opener: End, to: usize) {
        let id = self.net.connections.len();
        self.net.connections.push(Connection {
            disk: opener.disk,
            ends: [Some(opener), None],
            nodes: [opener.node, to],
            open: [true, true],
            last: [0, 0],
            stalled: [VecDeque::new(), VecDeque::new()],
        });
        self.net.by_end.insert(opener, id);
        let cut = self.cut_from(id, 0) || self.cut_from(id, 1);
        match !cut && self.machines[to].daemon.is_some() {
            true => {
                let delay = self.rng.range(200, 2_000);
                self.after(delay, Ev::Connected(id));
            }
            false => {
                let late = self.rng.range(1_000, 500_000);
                self.after(late, Ev::ConnectFailed(id));
            }
        }
    }

    /// Reports that a connection is established.
    pub fn connected(&mut self, id: usize) {
        let connection = &self.net.connections[id];
        if let (Some(end), true) = (connection.ends[0], connection.open[0]) {
            self.notify_end(end, Event::Connected(end.conn));
        }
    }

    /// Sends on a replica's connection.
    pub fn send_frame(&mut self, end: End, segment: Segment) {
        if let Some((id, side)) = self.find(end)
            && self.net.connections[id].open[side]
        {
            self.post(id, side, segment);
        }
    }

    fn post(&mut self, id: usize, side: usize, segment: Segment) {
        let delay = match self.faults && self.rng.chance(2) {
            true => self.rng.range(2_000, 300_000),
            false => self.rng.range(50, 1_000),
        };
        let cut = self.cut_from(id, side);
        let connection = &mut self.net.connections[id];
        if cut || !connection.stalled[side].is_empty() {
            connection.stalled[side].push_back(segment);
            return;
        }
        let at = (self.now + delay).max(connection.last[side] + 1);
        connection.last[side] = at;
        self.after(at - self.now, Ev::Segment(id, side, segment));
    }

    /// Delivers a segment to the other end of a connection.
    pub fn deliver_segment(&mut self, id: usize, from: usize, segment: Segment) {
        if self.cut_from(id, from) {
            self.net.connections[id].stalled[from].push_back(segment);
            return;
        }
        let to = 1 - from;
        let connection = &self.net.connections[id];
        let (node, disk) = (connection.nodes[to], connection.disk);
        if !connection.open[to] {
            return;
        }
        match (connection.ends[to], segment) {
            (None, Segment::Frame(Frame::Hello(hello))) => {
                if self.machines[node].daemon.is_none() {
                    return self.refuse(id);
                }
                self.net.accepted += 1;
                let end = End { node, disk, start: self.daemon_start(node), conn: Conn::In(self.net.accepted) };
                self.net.connections[id].ends[to] = Some(end);
                self.net.by_end.insert(end, id);
                self.notify_end(end, Event::Accepted(end.conn, hello));
            }
            (None, _) => self.refuse(id),
            (Some(end), Segment::Frame(frame)) => self.notify_end(end, Event::Received(end.conn, frame)),
            (Some(_), Segment::End) => self.disconnect_side(id, to),
        }
    }

    /// Refuses a connection, which the connecting end sees as closed.
    fn refuse(&mut self, id: usize) {
        if std::mem::replace(&mut self.net.connections[id].open[1], false) {
            self.post(id, 1, Segment::End);
        }
    }

    /// Reports the end of a connection to one side.
    pub fn disconnect_side(&mut self, id: usize, side: usize) {
        let connection = &mut self.net.connections[id];
        if let (Some(end), true) = (connection.ends[side], connection.open[side]) {
            connection.open[side] = false;
            self.notify_end(end, Event::Disconnected(end.conn));
        }
    }

    /// Returns whether an event of a connection may still be delivered: not after it has ended or the replica has
    /// closed it.
    pub fn may_deliver(&mut self, node: usize, disk: usize, event: &Event) -> bool {
        let start = self.daemon_start(node);
        match event {
            Event::Connected(conn) | Event::Accepted(conn, _) | Event::Received(conn, _) => {
                !self.net.closed.contains(&End { node, disk, start, conn: *conn })
            }
            Event::Disconnected(conn) => self.net.closed.insert(End { node, disk, start, conn: *conn }),
            _ => true,
        }
    }

    /// Closes a replica's connection.
    pub fn close(&mut self, end: End) {
        self.net.closed.insert(end);
        let Some((id, side)) = self.find(end) else { return };
        if std::mem::replace(&mut self.net.connections[id].open[side], false) {
            self.post(id, side, Segment::End);
        }
    }

    /// Closes all connections of a dead daemon, with or without notifying the peers.
    pub fn close_all(&mut self, node: usize, notify_peers: bool) {
        for id in 0..self.net.connections.len() {
            for side in 0..2 {
                let connection = &mut self.net.connections[id];
                let own = connection.nodes[side] == node && connection.open[side];
                if own && (connection.ends[side].is_some() || side == 1) {
                    connection.open[side] = false;
                    if notify_peers {
                        self.post(id, side, Segment::End);
                    }
                }
            }
        }
    }

    /// Heals a cut and releases the stalled segments.
    pub fn heal_cut(&mut self, from: usize, to: usize) {
        self.net.cut.remove(&(from, to));
        for id in 0..self.net.connections.len() {
            for side in 0..2 {
                let connection = &mut self.net.connections[id];
                if connection.nodes[side] == from && connection.nodes[1 - side] == to {
                    for segment in std::mem::take(&mut connection.stalled[side]) {
                        self.post(id, side, segment);
                    }
                }
            }
        }
    }
}
