//! The memory and the frames of a guest with fault tolerance, and the history that the invariants compare them with.

use std::array::from_fn;
use std::collections::BTreeMap;
use std::fmt;

use model::ft::{Phase, Session};
use model::{RunId, SnapshotId};
use seeded::Rng;

use super::{Input, sender, session_in};
use crate::cluster::disk::{members_of, mirror_in};
use crate::cluster::guest::GuestIo;
use crate::cluster::invariants;
use crate::cluster::node::{self, Role};
use crate::cluster::world::{UNITS, World};
use crate::device::units;

/// The number of the guest's disks.
pub const DISKS: usize = 2;

/// A stamp for each unit of each disk. A later write to a disk has a higher stamp.
pub type Disks = [[u64; UNITS]; DISKS];

/// Describes the first unit that is older than required.
pub fn first_older(disks: &Disks, required: &Disks) -> Option<String> {
    let mut all = (0..DISKS).flat_map(|disk| (0..UNITS).map(move |unit| (disk, unit)));
    let (disk, unit) = all.find(|&(disk, unit)| disks[disk][unit] < required[disk][unit])?;
    Some(format!("unit {unit} of disk {disk} has {:#x}, not {:#x}", disks[disk][unit], required[disk][unit]))
}

#[derive(Clone, Default)]
pub struct Memory {
    /// A hash chain over the guest's random choices, so that it never repeats a step that was revoked.
    pub hash: u64,
    /// The length of that chain.
    pub steps: u64,
    /// The last acknowledged writes.
    pub written: Disks,
    /// The last writes that the guest knows to be durable.
    pub flushed: Disks,
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step {}", self.steps)
    }
}

/// A frame, which tells a client everything that the guest knows.
#[derive(Clone, Debug)]
pub struct Frame {
    pub memory: Box<Memory>,
    /// When the guest sent it.
    pub sent: u64,
}

/// How a VM gets its first state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Boot,
    Migration,
    Checkpoint {
        of: RunId,
        device_state: u64,
    },
}

#[derive(Debug, Default)]
pub struct Vm {
    pub memory: Box<Memory>,
    pub origin: Origin,
    /// The session whose sender gets the frames. Without that sender they are lost.
    pub filters: Option<Session>,
    /// Whether it is paused for a checkpoint.
    pub is_in_checkpoint: bool,
    /// Whether the guest has nothing to do.
    pub is_idle: bool,
    /// What each flush in flight covers.
    flushes: BTreeMap<u64, [u64; UNITS]>,
}

impl Vm {
    /// Returns the VM that a live migration makes of this one.
    pub fn migrated(&self) -> Self {
        Self { memory: self.memory.clone(), origin: Origin::Migration, ..Self::default() }
    }

    pub fn issued(&mut self, history: &mut History, run: RunId, disk: usize, key: u64, io: &GuestIo) {
        match io {
            GuestIo::Write(_, stamp, ..) => {
                history.writes.insert((disk, *stamp), Write { run, relies_on: self.memory.flushed });
            }
            GuestIo::Flush(_) => {
                self.flushes.insert(key, self.memory.written[disk]);
            }
            GuestIo::Read(..) => {}
        }
    }

    pub fn completed(&mut self, disk: usize, key: u64, io: &GuestIo) {
        let Memory { written, flushed, .. } = &mut *self.memory;
        if let GuestIo::Write(range, stamp, _, fua) = *io {
            written[disk][units(range)].fill(stamp);
            if fua {
                flushed[disk][units(range)].fill(stamp);
            }
        }
        if let Some(covered) = self.flushes.remove(&key) {
            flushed[disk] = from_fn(|unit| covered[unit].max(flushed[disk][unit]));
        }
    }
}

pub struct Write {
    pub run: RunId,
    /// What the guest had flushed when it issued the write.
    pub relies_on: Disks,
}

#[derive(Default)]
pub struct History {
    /// The predecessor of each hash of the memory.
    parents: BTreeMap<u64, u64>,
    /// All writes, by disk and stamp.
    pub writes: BTreeMap<(usize, u64), Write>,
    /// The newest frame of each run that has reached the network.
    pub last_frames: BTreeMap<RunId, Frame>,
    /// The memory from which each run was resumed.
    pub resumed: BTreeMap<RunId, Box<Memory>>,
    /// The disk and the content of each replica's cut, until it is final.
    pub cuts: BTreeMap<SnapshotId, Vec<(usize, Vec<u64>)>>,
    pub final_cuts: Vec<(usize, Vec<u64>)>,
}

impl History {
    pub fn descends(&self, memory: &Memory, ancestor: &Memory) -> bool {
        std::iter::successors(Some(&memory.hash), |hash| self.parents.get(*hash)).any(|hash| *hash == ancestor.hash)
    }
}

impl World {
    /// Executes a step of the guest, which may send a frame.
    pub fn compute(&mut self, node: usize, run: RunId) {
        let Some(Vm { memory, filters, .. }) = self.machines[node].guests.get_mut(&run).map(|guest| &mut guest.vm)
        else {
            return;
        };
        let hash = Rng::new(memory.hash ^ self.rng.next_u64()).next_u64();
        self.history.parents.insert(hash, memory.hash);
        (memory.hash, memory.steps) = (hash, memory.steps + 1);
        if self.rng.chance(30) {
            let frame = Frame { memory: memory.clone(), sent: self.now };
            match filters.as_ref().map(|session| session.id) {
                Some(session) => {
                    let input = Input::Sender(sender::Input::Frame(frame));
                    self.deliver(node, Role::Disks, None, node::Input::Ft(session, input.into()));
                }
                None => self.transmit(run, frame),
            }
        }
    }

    /// Sends a frame to the network.
    pub(super) fn transmit(&mut self, run: RunId, frame: Frame) {
        self.note(|| format!("run {run}: the frame of {:?} leaves", frame.memory));
        if self.history.last_frames.get(&run).is_some_and(|last| last.memory.steps >= frame.memory.steps) {
            self.violate(format!("F4: the frame of {:?} of run {run} was overtaken", frame.memory));
        }
        self.history.last_frames.insert(run, frame);
        invariants::output(self);
    }

    /// Called before a VM executes its first instruction.
    pub fn start_vm(&mut self, node: usize, run: RunId) {
        let vm = &self.machines[node].guests[&run].vm;
        match vm.origin {
            Origin::Boot if self.plan.ft => self.boot_vm(node, run),
            Origin::Boot | Origin::Migration => {}
            Origin::Checkpoint { of, device_state } => {
                let memory = vm.memory.clone();
                self.note(|| format!("node {node}: run {run} resumes run {of} from {memory:?}"));
                self.tally.resumes += 1;
                self.history.resumed.insert(of, memory.clone());
                invariants::resumed(self, node, &memory, device_state);
            }
        }
    }

    fn boot_vm(&mut self, node: usize, run: RunId) {
        let state = &self.raft.state;
        let written = from_fn(|disk| {
            let members = mirror_in(state, disk).into_iter().flat_map(members_of);
            let source = members.max_by_key(|member| *member == node).unwrap_or(node);
            from_fn(|unit| self.machines[source].stores[&disk].backing.cache[unit])
        });
        // Not all of it is flushed if a repeated start has replaced a VM of the same run.
        let flushed = from_fn(|disk| {
            from_fn(|unit| self.disk_models[disk].oracle.allowed_durable(unit).into_iter().min().unwrap_or_default())
        });
        self.tally.failed_resumes +=
            u64::from(session_in(state).is_some_and(|session| session.phase == Phase::Resuming));
        self.note(|| format!("node {node}: run {run} boots from {written:x?}"));
        let memory = Memory { hash: self.rng.next_u64(), steps: 0, written, flushed };
        // The new VM's frames continue nothing that the replaced one has sent, but what that had flushed must stay.
        if let Some(last) = self.history.last_frames.get_mut(&run) {
            (last.memory.hash, last.memory.steps) = (memory.hash, memory.steps);
        }
        self.machines[node].guests.entry(run).and_modify(|guest| *guest.vm.memory = memory);
        invariants::booted(self, &written);
    }
}
