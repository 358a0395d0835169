//! Connections between replicas. Each preserves order, but has its own delays and may stall, and a peer may learn of
//! its end late or never.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mirror::engine::{Conn, Event};
use mirror::wire::Frame;
use seeded::Rng;

/// An item sent over a connection.
#[derive(Clone, Debug)]
pub enum Segment {
    Frame(Frame),
    End,
}

/// One end of a connection: a replica in one start of its daemon, and its id for the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    pub node: usize,
    pub disk: usize,
    pub start: u64,
    pub conn: Conn,
}

/// A scheduled event of the connection with this index.
pub enum NetEvent {
    Connected(usize),
    ConnectFailed(usize),
    /// The next segment arrives from this side.
    Segment(usize, usize),
}

struct Connection {
    disk: usize,
    /// The connecting end and the accepting end.
    ends: [Option<End>; 2],
    nodes: [usize; 2],
    open: [bool; 2],
    /// The arrival time of each sender's last segment.
    last: [u64; 2],
    /// Each sender's segments whose arrival is scheduled.
    in_transit: [VecDeque<Segment>; 2],
    /// The segments after those, which wait for a cut to heal.
    stalled: [VecDeque<Segment>; 2],
}

#[derive(Default)]
pub struct Net {
    connections: Vec<Connection>,
    by_end: BTreeMap<End, usize>,
    /// The cut directions, as sender and receiver.
    pub cut: BTreeSet<(usize, usize)>,
    /// Whether a connection stalls at its first frame with disk data, as on a path with a wrong MTU.
    pub drops_data: bool,
    /// A node whose connections alone do so.
    pub drops_data_of: Option<usize>,
    accepted: u64,
}

impl Net {
    /// Adds a connection. Returns its index, and whether either direction is cut.
    pub fn open(&mut self, opener: End, to: usize) -> (usize, bool) {
        let id = self.connections.len();
        self.connections.push(Connection {
            disk: opener.disk,
            ends: [Some(opener), None],
            nodes: [opener.node, to],
            open: [true, true],
            last: [0, 0],
            in_transit: Default::default(),
            stalled: Default::default(),
        });
        self.by_end.insert(opener, id);
        (id, self.is_cut(id, 0) || self.is_cut(id, 1))
    }

    /// Returns the connection and the side of an end, if that is open.
    fn find_open(&self, end: End) -> Option<(usize, usize)> {
        let id = *self.by_end.get(&end)?;
        let side = usize::from(self.connections[id].ends[0] != Some(end));
        self.connections[id].open[side].then_some((id, side))
    }

    fn drops_data_on(&self, id: usize) -> bool {
        self.drops_data || self.drops_data_of.is_some_and(|node| self.connections[id].nodes.contains(&node))
    }

    fn is_cut(&self, id: usize, from: usize) -> bool {
        let nodes = self.connections[id].nodes;
        self.cut.contains(&(nodes[from], nodes[1 - from]))
    }
}

/// A world with connections.
pub trait Network {
    fn net(&mut self) -> &mut Net;
    /// Returns the time, whether faults are injected, and the random number generator.
    fn conditions(&mut self) -> (u64, bool, &mut Rng);
    fn schedule(&mut self, micros: u64, event: NetEvent);
    /// Returns the start number of a node's daemon, if it is running.
    fn running_daemon(&self, node: usize) -> Option<u64>;
    fn notify_end(&mut self, end: End, event: Event);

    fn on_net_event(&mut self, event: NetEvent) {
        match event {
            NetEvent::Connected(id) => {
                let connection = &self.net().connections[id];
                if let Some(end) = connection.ends[0].filter(|_| connection.open[0]) {
                    self.notify_end(end, Event::Connected(end.conn));
                }
            }
            NetEvent::ConnectFailed(id) => self.disconnect_side(id, 0),
            NetEvent::Segment(id, from) => self.deliver_segment(id, from),
        }
    }

    fn send_frame(&mut self, end: End, frame: Frame) {
        if let Some((id, side)) = self.net().find_open(end) {
            self.post(id, side, Segment::Frame(frame));
        }
    }

    fn post(&mut self, id: usize, side: usize, segment: Segment) {
        let (now, faults, rng) = self.conditions();
        let delay = if faults && rng.chance(2) { rng.range(2_000, 300_000) } else { rng.range(50, 1_000) };
        let has_data = matches!(segment, Segment::Frame(Frame::Write { .. } | Frame::Copy { .. } | Frame::Data { .. }));
        let cut = self.net().is_cut(id, side) || has_data && self.net().drops_data_on(id);
        let connection = &mut self.net().connections[id];
        if cut || !connection.stalled[side].is_empty() {
            return connection.stalled[side].push_back(segment);
        }
        let at = (now + delay).max(connection.last[side] + 1);
        connection.last[side] = at;
        connection.in_transit[side].push_back(segment);
        self.schedule(at - now, NetEvent::Segment(id, side));
    }

    fn deliver_segment(&mut self, id: usize, from: usize) {
        let is_cut = self.net().is_cut(id, from);
        let connection = &mut self.net().connections[id];
        if is_cut {
            // The newest one stalls. If the oldest did, the others would overtake it when the cut heals.
            if let Some(newest) = connection.in_transit[from].pop_back() {
                connection.stalled[from].push_front(newest);
            }
            return;
        }
        let Some(segment) = connection.in_transit[from].pop_front() else { return };
        let to = 1 - from;
        let Connection { disk, ends, nodes, open, .. } = self.net().connections[id];
        if !open[to] {
            return;
        }
        match (ends[to], segment, self.running_daemon(nodes[to])) {
            (None, Segment::Frame(Frame::Hello(hello)), Some(start)) => {
                let net = self.net();
                net.accepted += 1;
                let end = End { node: nodes[to], disk, start, conn: Conn::In(net.accepted) };
                net.connections[id].ends[to] = Some(end);
                net.by_end.insert(end, id);
                self.notify_end(end, Event::Accepted(end.conn, hello));
            }
            // The connection is refused, which the connecting end sees as closed.
            (None, ..) => self.close_side(id, 1),
            (Some(end), Segment::Frame(frame), _) => self.notify_end(end, Event::Received(end.conn, frame)),
            (Some(_), Segment::End, _) => self.disconnect_side(id, to),
        }
    }

    /// Reports the end of a connection to one side.
    fn disconnect_side(&mut self, id: usize, side: usize) {
        let connection = &mut self.net().connections[id];
        if let Some(end) = connection.ends[side].filter(|_| connection.open[side]) {
            connection.open[side] = false;
            self.notify_end(end, Event::Disconnected(end.conn));
        }
    }

    fn close_side(&mut self, id: usize, side: usize) {
        if std::mem::replace(&mut self.net().connections[id].open[side], false) {
            self.post(id, side, Segment::End);
        }
    }

    fn close(&mut self, end: End) {
        if let Some((id, side)) = self.net().find_open(end) {
            self.close_side(id, side);
        }
    }

    /// Closes all connections of a dead daemon, with or without notifying the peers.
    fn close_all(&mut self, node: usize, notify_peers: bool) {
        for (id, side) in (0..self.net().connections.len()).flat_map(|id| [(id, 0_usize), (id, 1)]) {
            let connection = &mut self.net().connections[id];
            let own = connection.nodes[side] == node && connection.open[side];
            if own && (connection.ends[side].is_some() || side == 1) {
                connection.open[side] = false;
                if notify_peers {
                    self.post(id, side, Segment::End);
                }
            }
        }
    }

    /// Heals a cut and releases the stalled segments.
    fn heal_cut(&mut self, from: usize, to: usize) {
        self.net().cut.remove(&(from, to));
        for (id, side) in (0..self.net().connections.len()).flat_map(|id| [(id, 0_usize), (id, 1)]) {
            let connection = &mut self.net().connections[id];
            if connection.nodes[side] == from && connection.nodes[1 - side] == to {
                for segment in std::mem::take(&mut connection.stalled[side]) {
                    self.post(id, side, segment);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Pair {
        net: Net,
        rng: Rng,
        scheduled: VecDeque<NetEvent>,
        received: Vec<u64>,
    }

    impl Network for Pair {
        fn net(&mut self) -> &mut Net {
            &mut self.net
        }

        fn conditions(&mut self) -> (u64, bool, &mut Rng) {
            (0, false, &mut self.rng)
        }

        fn schedule(&mut self, _: u64, event: NetEvent) {
            self.scheduled.push_back(event);
        }

        fn running_daemon(&self, _: usize) -> Option<u64> {
            Some(0)
        }

        fn notify_end(&mut self, _: End, event: Event) {
            let Event::Received(_, Frame::Ack { seq }) = event else { panic!("{event:?}") };
            self.received.push(seq);
        }
    }

    #[test]
    fn frames_keep_their_order_however_many_arrive_during_a_partition() {
        for arrivals in 0..=3 {
            let mut pair =
                Pair { net: Net::default(), rng: Rng::new(1), scheduled: VecDeque::new(), received: Vec::new() };
            let (id, _) = pair.net.open(End { node: 0, disk: 0, start: 0, conn: Conn::Out(1) }, 1);
            for seq in 0..5 {
                if seq == 3 {
                    pair.net.cut.insert((1, 0));
                }
                pair.post(id, 1, Segment::Frame(Frame::Ack { seq }));
            }
            for event in Vec::from_iter(pair.scheduled.drain(..arrivals)) {
                pair.on_net_event(event);
            }
            pair.heal_cut(1, 0);
            while let Some(event) = pair.scheduled.pop_front() {
                pair.on_net_event(event);
            }
            assert_eq!(pair.received, [0, 1, 2, 3, 4], "{arrivals} arrivals");
        }
    }
}
