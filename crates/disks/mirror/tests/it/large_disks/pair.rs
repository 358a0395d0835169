//! Two engines on a disk of 16 TiB, in virtual time. Their devices know only which blocks have data.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use mirror::engine::{
    Activity, BLOCK, Bitmap, Config, Conn, Effect, Event, GuestOp, GuestRequest, Io, Micros, OpenParams, Outcome,
    PeerStatus, Replica, RequestId, Status, StoreKind, Stored, Superblock, View,
};
use mirror::wire::{Content, Frame, Range};
use model::{DiskId, Epoch, Generation, Level, Mirror, MirrorMode, NodeGeneration, NodeId, ReplicaId, RunId, Uuid};

pub const SIZE: u64 = 16 << 40;
const RUN: RunId = RunId(1);
const NETWORK_MICROS: u64 = 100;

pub struct Node {
    pub replica: Replica,
    pub data: Bitmap,
    /// The activity log as it was last stored.
    pub activity: Activity,
}

/// Node 0 is the primary.
pub struct Pair {
    pub nodes: [Node; 2],
    pub now: Micros,
    queue: BTreeMap<Micros, VecDeque<(usize, Event)>>,
    /// The time that the devices take for a digest.
    pub digest_micros: u64,
    /// The time that the second device takes for a sync.
    pub sync_micros: u64,
    /// The effects of both engines so far, which stand for their work.
    pub effects: u64,
    pub requests: u64,
    pub replies: u64,
}

impl Pair {
    /// Returns a served disk with this data. Unless `is_in_sync`, the second replica is new and empty.
    pub fn new(config: &Config, data: &Bitmap, is_in_sync: bool) -> Self {
        let (rid, node) = (|at: usize| ReplicaId(Uuid::from_u128(at as u128 + 1)), |at: usize| NodeId(at as u64 + 1));
        let (mode, generation, mut outs) = (MirrorMode::Strict, Generation(1), [Vec::new(), Vec::new()]);
        let nodes = [0, 1].map(|at| {
            let is_member = at == 0 || is_in_sync;
            let new = if is_member { Superblock::new_in_sync } else { Superblock::added };
            let activity = Activity::none(config.extent_bytes);
            let mut superblock = new(DiskId(Uuid::nil()), rid(at), SIZE, Default::default(), mode);
            // A primary that has never served would take the new replica for one that has just left.
            superblock.hw.ver.v = u64::from(is_member);
            let stored = Stored {
                superblock,
                boot: None,
                saved_marks: BTreeMap::new(),
                activity: activity.clone(),
                unwritten: Bitmap::default(),
                older_data: None,
            };
            let (config, boot, recorded) = (config.clone(), "boot".to_owned(), Default::default());
            let opening = OpenParams { config, node: node(at), generation, boot, stored, recorded };
            let data = if is_member { data.clone() } else { Bitmap::default() };
            Node { replica: Replica::open(opening, Micros(0), &mut outs[at]), data, activity }
        });
        let mut mirror = Mirror::new(mode, [0, 1].map(|at| (rid(at), node(at), "boot".to_owned())));
        mirror.replicas.get_mut(&rid(1)).unwrap().member.take_if(|_| !is_in_sync);
        (mirror.epoch, mirror.run) = (Epoch { n: 0, e: 1 }, Some(RUN));
        mirror.primary = Some(NodeGeneration { node: node(0), generation });
        mirror.ver.v = 1;
        let generations = [0, 1].map(|at| (node(at), generation)).into();
        let view = View {
            inc: Default::default(),
            level: Level::MAX,
            mirror: mirror.into(),
            generations,
            migration: None,
            accused: Vec::new(),
            endangered: Vec::new(),
        };
        let queue = BTreeMap::new();
        let mut pair = Self {
            nodes,
            now: Micros(0),
            queue,
            digest_micros: 200,
            sync_micros: 200,
            effects: 0,
            requests: 0,
            replies: 0,
        };
        for (at, out) in outs.into_iter().enumerate() {
            pair.execute(at, out);
        }
        pair.step(1, Event::View(view.clone()));
        pair.step(0, Event::Promote(view));
        pair.run_until(|pair| pair.status().replicas.iter().all(|replica| replica.state == PeerStatus::InSync));
        pair.run_for(100);
        pair
    }

    pub fn status(&self) -> Status {
        self.nodes[0].replica.status()
    }

    pub fn request(&mut self, op: GuestOp) {
        self.requests += 1;
        self.step(0, Event::Guest(GuestRequest { id: RequestId(self.requests), run: RUN, op }));
    }

    pub fn write(&mut self, block: u64) {
        self.request(GuestOp::Write { offset: block * BLOCK, data: vec![1; BLOCK as usize].into(), fua: false });
    }

    pub fn run_until(&mut self, holds: impl Fn(&Self) -> bool) {
        while !holds(self) {
            assert!(self.effects < 10_000_000, "it takes too much work: {:#?}", self.status());
            let mut first = self.queue.first_entry().unwrap();
            self.now = self.now.max(*first.key());
            match first.get_mut().pop_front() {
                Some((at, event)) => self.step(at, event),
                None => drop(first.remove()),
            }
        }
    }

    pub fn run_for(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        self.queue.entry(end).or_default();
        self.run_until(|pair| pair.now >= end);
    }

    pub fn step(&mut self, at: usize, event: Event) {
        let mut out = Vec::new();
        self.nodes[at].replica.step(self.now, event, &mut out);
        self.execute(at, out);
    }

    fn after(&mut self, micros: u64, at: usize, event: Event) {
        self.queue.entry(Micros(self.now.0 + micros)).or_default().push_back((at, event));
    }

    fn execute(&mut self, at: usize, out: Vec<Effect>) {
        let other_end = |conn| match conn {
            Conn::Out(id) => Conn::In(id),
            Conn::In(id) => Conn::Out(id),
        };
        for effect in out {
            self.effects += 1;
            match effect {
                Effect::Io(id, io) => {
                    let micros = match io {
                        Io::Digest(_) => self.digest_micros,
                        Io::Sync if at == 1 => self.sync_micros,
                        _ => 200,
                    };
                    let result = apply(&mut self.nodes[at].data, io);
                    self.after(micros, at, Event::IoDone(id, Ok(result)));
                }
                Effect::Store(id, kind) => {
                    if let StoreKind::Activity(activity) = kind {
                        self.nodes[at].activity = activity;
                    }
                    self.after(200, at, Event::IoDone(id, Ok(None)));
                }
                Effect::Open { conn, .. } => self.after(NETWORK_MICROS, at, Event::Connected(conn)),
                Effect::Send(conn, Frame::Hello(hello)) => {
                    self.after(NETWORK_MICROS, 1 - at, Event::Accepted(other_end(conn), hello));
                }
                Effect::Send(conn, frame) => {
                    self.after(NETWORK_MICROS, 1 - at, Event::Received(other_end(conn), frame))
                }
                Effect::Close(conn) => self.after(NETWORK_MICROS, 1 - at, Event::Disconnected(other_end(conn))),
                Effect::Propose { id, .. } => self.after(1000, at, Event::Proposed(id, Outcome::Accepted)),
                Effect::Wake(when) => self.after(when.0.saturating_sub(self.now.0), at, Event::Tick),
                Effect::Reply(..) => self.replies += 1,
                Effect::Cut(..) | Effect::Track(_) | Effect::Boot(_) | Effect::Notify(_) => {}
            }
        }
    }
}

/// Executes an I/O. In place of its data, a range has a byte for each block, which says whether that has any.
fn apply(data: &mut Bitmap, io: Io) -> Option<Content> {
    let content =
        |range: Range| Content::Data(Bytes::from_iter(range.pieces(BLOCK).map(|block| u8::from(data.touches(block)))));
    match io {
        Io::Read(range) => Some(content(range)),
        Io::Digest(range) => Some(Content::Data(mirror::digest::digest(&content(range), range.len).to_vec().into())),
        Io::Seek(range) => {
            let len = data.next_run(range.offset, BLOCK).map_or(range.len, |run| run.offset - range.offset);
            Some(Content::Data(len.min(range.len).to_le_bytes().to_vec().into()))
        }
        Io::Write { range, content: Content::Data(bytes), .. }
        | Io::Copy { range, content: Content::Data(bytes), .. } => {
            for (block, has_data) in range.pieces(BLOCK).zip(bytes) {
                if has_data == 0 { data.clear(block) } else { data.set(block) }
            }
            None
        }
        Io::KeepDigest(..) | Io::KeepZeroes(..) => Some(Content::Zeroes),
        Io::Write { .. } | Io::Copy { .. } | Io::KeptDigest(_) | Io::Sync => None,
    }
}
