//! The backup node's side of a session: the last checkpoint, and the undo log that takes the disks back to it.
//!
//! The replicas apply every write at once, as without fault tolerance. So booting is always correct, and all of this
//! state may be lost at any time.

use std::collections::{BTreeMap, BTreeSet};

use model::ft::{Phase, Session};
use model::{DiskId, Epoch, State};
use serde::{Deserialize, Serialize};

use crate::UNDO_LOG_BYTES;
use crate::mutant::{ActiveMutant, Mutant};

/// What a record counts beyond its data.
const RECORD_OVERHEAD_BYTES: u64 = 128;

/// The number of a write to a disk (protocol, section 2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The disk's epoch.
    pub epoch: Epoch,
    /// The primary's `start`.
    pub start: u64,
    /// The number within both.
    pub seq: u64,
}

/// For each disk, the last write that a checkpoint includes (F3).
pub type Positions = BTreeMap<DiskId, Position>;

/// What a write has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldData<D> {
    pub disk: DiskId,
    /// The write's offset in bytes.
    pub offset: u64,
    /// Its length in bytes.
    pub len: u64,
    /// The previous content of that range.
    pub content: D,
}

/// Why the guest can't resume (F7).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    /// No checkpoint was stored.
    #[error("no checkpoint was complete")]
    NoCheckpoint,
    /// The log has reached [`UNDO_LOG_BYTES`].
    #[error("the guest wrote more between two checkpoints than the undo log holds")]
    LogFull,
    /// A replica got a copy, or a write of another primary.
    #[error("a replica on the backup node was changed outside the undo log")]
    ForeignWrite,
    /// The step does not fit the session's state.
    #[error("the session has ended")]
    Ended,
    /// A failure that the caller has seen.
    #[error("{0}")]
    Failed(String),
}

/// A step of the rewind. Each must complete before the next begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewindStep<D> {
    /// An ordinary mirrored write.
    Write(OldData<D>),
    /// A flush of these disks.
    Flush(BTreeSet<DiskId>),
}

/// How to resume the guest (F10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resume<D, C> {
    /// What takes the disks back.
    pub rewind: Vec<RewindStep<D>>,
    /// What to load afterwards.
    pub checkpoint: C,
}

#[derive(Clone, Debug)]
struct Record<D> {
    seq: u64,
    old: OldData<D>,
    /// Later writes may rely on this one, or on earlier ones, being durable.
    barrier: bool,
}

/// The backup of a session, with old disk content of type `D` and checkpoints of type `C`.
#[derive(Clone, Debug)]
pub struct Backup<D, C> {
    session: Session,
    /// The epoch and `start` of each disk's primary, once known.
    writers: BTreeMap<DiskId, (Epoch, u64)>,
    /// The writes to all disks, in the order of their submission.
    log: Vec<Record<D>>,
    log_bytes: u64,
    stored: u64,
    checkpoint: Option<C>,
    is_sealed: bool,
    doubt: Option<Doubt>,
    broken: ActiveMutant,
}

impl<D, C> Backup<D, C> {
    /// Starts an empty log. From now on, the caller reports every change of the session's replicas.
    pub fn new(session: Session) -> Self {
        Self {
            session,
            writers: BTreeMap::new(),
            log: Vec::new(),
            log_bytes: 0,
            stored: 0,
            checkpoint: None,
            is_sealed: false,
            doubt: None,
            broken: ActiveMutant::default(),
        }
    }

    /// Injects a mutant.
    #[cfg(feature = "mutants")]
    pub fn with(self, mutant: Option<Mutant>) -> Self {
        Self { broken: ActiveMutant(mutant), ..self }
    }

    /// Records a write of the primary, before it is submitted (F5). A full log never delays it: the next checkpoint
    /// would wait for that write.
    pub fn write(&mut self, position: Position, old: OldData<D>, fua: bool) {
        self.check_writer(old.disk, position);
        if self.log_bytes + size(&old) > UNDO_LOG_BYTES {
            if self.broken.is(Mutant::UndoWithGap) {
                return;
            }
            self.discard(Doubt::LogFull);
        }
        if self.doubt.is_none() {
            self.log_bytes += size(&old);
            self.log.push(Record { seq: position.seq, old, barrier: fua });
        }
    }

    /// Records a flush of any of the disks, before it is submitted (F5).
    pub fn flush(&mut self) {
        if let Some(last) = self.log.last_mut() {
            last.barrier = true;
        }
    }

    /// Gives up for good (F7).
    pub fn discard(&mut self, doubt: Doubt) {
        self.doubt.get_or_insert(doubt);
        (self.log, self.log_bytes, self.checkpoint) = (Vec::new(), 0, None);
    }

    /// Returns why the backup was given up, if it was.
    pub fn doubt(&self) -> Option<&Doubt> {
        self.doubt.as_ref()
    }

    /// Takes a complete checkpoint (F6). Only after success may the caller send `Stored`, and feed the standby VM.
    pub fn store(&mut self, number: u64, positions: &Positions, checkpoint: C) -> Result<(), Doubt> {
        if self.is_sealed {
            return Err(Doubt::Ended);
        }
        if number != self.stored + 1 || !positions.keys().eq(self.session.disks.keys()) {
            self.discard(Doubt::Failed("a checkpoint is out of order, or names other disks".into()));
        }
        positions.iter().for_each(|(disk, position)| self.check_writer(*disk, *position));
        self.doubt.clone().map_or(Ok(()), Err)?;
        self.log.retain(|record| positions.get(&record.old.disk).is_none_or(|included| record.seq > included.seq));
        self.log_bytes = self.log.iter().map(|record| size(&record.old)).sum();
        (self.stored, self.checkpoint) = (number, Some(checkpoint));
        Ok(())
    }

    /// Stops storing checkpoints, if `state` shows this session's takeover (F9). Writes are still recorded, because
    /// some may be in flight until the disks are promoted.
    pub fn seal(&mut self, state: &State) -> Result<(), Doubt> {
        if self.session.phase_in(state) != Some(Phase::Resuming) {
            self.discard(Doubt::Ended);
        }
        self.is_sealed = true;
        self.doubt.clone().map_or(Ok(()), Err)
    }

    /// Returns how to resume, once (F10). All disks must have been promoted, after [`Self::seal`].
    ///
    /// The rewind goes from the newest write to the oldest, and flushes where the guest did. Wherever it is
    /// interrupted, the disks are as a power loss could have left them, so the guest can still boot.
    pub fn take(&mut self) -> Result<Resume<D, C>, Doubt> {
        self.doubt.clone().map_or(Ok(()), Err)?;
        let mut log = std::mem::take(&mut self.log);
        let checkpoint = if self.is_sealed { self.checkpoint.take() } else { None };
        self.discard(Doubt::Ended);
        let checkpoint = checkpoint.ok_or(Doubt::NoCheckpoint)?;
        if self.broken.is(Mutant::RewindDiskByDisk) {
            log.sort_by_key(|record| record.old.disk);
        }
        let (mut rewind, mut unflushed) = (Vec::new(), BTreeSet::new());
        for record in log.into_iter().rev() {
            if record.barrier && !unflushed.is_empty() {
                rewind.push(RewindStep::Flush(std::mem::take(&mut unflushed)));
            }
            unflushed.insert(record.old.disk);
            rewind.push(RewindStep::Write(record.old));
        }
        if !unflushed.is_empty() {
            rewind.push(RewindStep::Flush(unflushed));
        }
        Ok(Resume { rewind, checkpoint })
    }

    /// Write numbers of different primaries can't be compared.
    fn check_writer(&mut self, disk: DiskId, position: Position) {
        let writer = (position.epoch, position.start);
        if *self.writers.entry(disk).or_insert(writer) != writer {
            self.discard(Doubt::ForeignWrite);
        }
    }
}

fn size<D>(old: &OldData<D>) -> u64 {
    old.len + RECORD_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests;
