//! The connections between the disk's replicas, on [`crate::net`].

use mirror::engine::Event;
use model::ReplicaId;
use seeded::Rng;

use crate::disk::log::rid;
use crate::disk::world::{Ev, World};
use crate::net::{End, Net, NetEvent, Network};

impl Network for World {
    fn net(&mut self) -> &mut Net {
        &mut self.net
    }

    fn conditions(&mut self) -> (u64, bool, &mut Rng) {
        (self.now, self.faults, &mut self.rng)
    }

    fn schedule(&mut self, micros: u64, event: NetEvent) {
        self.after(micros, Ev::Net(event));
    }

    fn running_daemon(&self, node: usize) -> Option<u64> {
        self.nodes[node].daemon.as_ref().map(|_| self.nodes[node].start)
    }

    fn notify_end(&mut self, end: End, event: Event) {
        self.step(end.node, end.start, event);
    }
}

impl World {
    pub fn open(&mut self, opener: End, replica: ReplicaId) {
        let Some(to) = (0..self.nodes.len()).find(|node| rid(*node) == replica) else { return };
        let (id, cut) = self.net.open(opener, to);
        let delay = self.rng.range(200, 2_000);
        let (delay, event) = match !cut && self.nodes[to].daemon.is_some() {
            true => (delay, NetEvent::Connected(id)),
            false => (self.rng.range(1_000, 500_000), NetEvent::ConnectFailed(id)),
        };
        self.schedule(delay, event);
    }
}
