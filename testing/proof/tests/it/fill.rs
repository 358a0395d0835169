//! Exhaustive model check of a disk that is being filled (protocol, section 22).
//!
//! Chunks share nothing but flushes, which only make more durable, so the model has one chunk and its bit. Both are on
//! mirrored disks, which are abstracted to what the disk model proves: a new primary finds a write that was flushed, and
//! may or may not find a later one, on each disk independently. Two fillers race, as the background copy and a request
//! of the guest do.

use stateright::{Model, Property};

use crate::explore::{MAX_STEPS, explore};

const MAX_WRITES: u8 = 2;
const MAX_FAULTS: u8 = 3;

const SURVIVES: &str = "the guest's write survives a new primary before the end";
const ENDS: &str = "the filling ends after faults";

/// A rule that is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    /// Z2: the bit is written before the data is flushed.
    BitBeforeData,
    /// Z2: a chunk that was filled during its fetch is stored again.
    StoresWithoutCheck,
    /// Z2: two fillers store at once.
    StoresWithoutLock,
    /// Z3: the guest is admitted before the bit is flushed.
    AdmitsBeforeBit,
    /// Z3: the guest is admitted to a chunk that is missing.
    AdmitsMissing,
    /// Z3: a write that replaces a missing chunk sets the bit, and leaves the data to the request.
    ReplacementSetsOnlyBit,
    /// Z4: a session trusts the map without writing it back.
    MapNotWrittenBack,
    /// Z4: a migration's target reads the map before the handover.
    MapReadEarly,
    /// Z4: the fillers of an ended session continue.
    SessionOutlivesRole,
    /// Z5: a source that is absent or damaged reads as zeroes.
    FailureIsZeroes,
    /// Z7: the end is reported with a chunk that was only fetched.
    EndsEarly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Content {
    Zeroes,
    Backup,
    /// That of a write of the whole chunk, which has no answer yet and so may or may not have happened.
    Unanswered,
    Written(u8),
}

/// A block of a disk with a volatile write cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Block<T> {
    cached: T,
    durable: T,
}

impl<T: Copy> Block<T> {
    fn new(value: T) -> Self {
        Self { cached: value, durable: value }
    }

    fn flush(&mut self) {
        self.durable = self.cached;
    }

    fn after_promotion(self, keeps_cache: bool) -> Self {
        Self::new(if keeps_cache { self.cached } else { self.durable })
    }
}

/// What a filler has done last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Idle,
    Fetched(Content),
    Locked(Content),
    WroteData,
    FlushedData,
    WroteBit,
    FlushedBit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Filler {
    stage: Stage,
    /// It belongs to an ended session, and so has another lock.
    is_orphan: bool,
}

const IDLE: Filler = Filler { stage: Stage::Idle, is_orphan: false };

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    data: Block<Content>,
    bit: Block<bool>,
    /// What a disk that was restored in full would hold after the same requests and faults.
    expected: Block<Content>,
    /// The session's copy of the bit; `None` until it has loaded the map.
    known: Option<bool>,
    /// The bit as a migration's target has read it.
    read_early: Option<bool>,
    fillers: [Filler; 2],
    has_source: bool,
    has_ended: bool,
    writes: u8,
    faults: u8,
    /// A new primary has found a write of the guest while the disk was being filled.
    has_inherited: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Load,
    ReadEarly,
    Fill(usize),
    /// The guest's filler takes its content from the request.
    Replace,
    Write,
    Flush,
    ToggleSource,
    ReportEnd,
    /// A takeover, a migration or a power failure.
    Promote {
        keeps_data: bool,
        keeps_bit: bool,
    },
    /// The disk's replica is reopened, and the map's is not.
    Reopen,
}

struct Spec(Option<Mutant>);

impl Spec {
    fn is(&self, mutant: Mutant) -> bool {
        self.0 == Some(mutant)
    }

    fn admits(&self, world: &World) -> bool {
        world.has_ended || world.known.is_some_and(|is_filled| is_filled || self.is(Mutant::AdmitsMissing))
    }

    fn fill(&self, world: &mut World, index: usize) -> Option<()> {
        let (own, other) = (world.fillers[index], world.fillers[1 - index]);
        let is_filled = !own.is_orphan && world.known?;
        let is_locked = !matches!(other.stage, Stage::Idle | Stage::Fetched(_)) && other.is_orphan == own.is_orphan;
        let stage = match own.stage {
            Stage::Idle if is_filled || world.has_ended => return None,
            Stage::Idle if world.has_source => Stage::Fetched(Content::Backup),
            Stage::Idle if self.is(Mutant::FailureIsZeroes) => Stage::Fetched(Content::Zeroes),
            Stage::Idle => return None,
            Stage::Fetched(_) if is_locked && !self.is(Mutant::StoresWithoutLock) => return None,
            Stage::Fetched(_) if is_filled && !self.is(Mutant::StoresWithoutCheck) => Stage::Idle,
            Stage::Fetched(content) => Stage::Locked(content),
            Stage::Locked(content) => {
                if content != Content::Unanswered || !self.is(Mutant::ReplacementSetsOnlyBit) {
                    world.data.cached = content;
                }
                Stage::WroteData
            }
            Stage::WroteData => {
                if !self.is(Mutant::BitBeforeData) {
                    world.data.flush();
                }
                Stage::FlushedData
            }
            Stage::FlushedData => {
                world.bit.cached = true;
                Stage::WroteBit
            }
            Stage::WroteBit => {
                if !self.is(Mutant::AdmitsBeforeBit) {
                    world.bit.flush();
                }
                Stage::FlushedBit
            }
            Stage::FlushedBit => {
                world.known = if own.is_orphan { world.known } else { Some(true) };
                Stage::Idle
            }
        };
        world.fillers[index] = if stage == Stage::Idle { IDLE } else { Filler { stage, ..own } };
        Some(())
    }

    fn end_session(&self, world: &mut World) -> Option<()> {
        world.faults = Some(world.faults + 1).filter(|faults| *faults <= MAX_FAULTS)?;
        world.known = None;
        for filler in &mut world.fillers {
            let continues = self.is(Mutant::SessionOutlivesRole) && filler.stage != Stage::Idle;
            *filler = if continues { Filler { is_orphan: true, ..*filler } } else { IDLE };
        }
        Some(())
    }
}

impl Model for Spec {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            data: Block::new(Content::Zeroes),
            bit: Block::new(false),
            expected: Block::new(Content::Backup),
            known: None,
            read_early: None,
            fillers: [IDLE; 2],
            has_source: true,
            has_ended: false,
            writes: 0,
            faults: 0,
            has_inherited: false,
        }]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        use Action::{Fill, Flush, Load, Promote, ReadEarly, Reopen, Replace, ReportEnd, ToggleSource, Write};
        actions.extend([Load, ReadEarly, Fill(0), Fill(1), Replace, Write, Flush, ToggleSource, ReportEnd, Reopen]);
        for keeps_data in [false, true] {
            actions.extend([false, true].map(|keeps_bit| Promote { keeps_data, keeps_bit }));
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut next = world.clone();
        match action {
            Action::Load if world.known.is_none() && !world.has_ended => {
                let bit = next.read_early.take().unwrap_or(world.bit.cached);
                if !self.is(Mutant::MapNotWrittenBack) {
                    next.bit = Block::new(bit);
                }
                next.known = Some(bit);
            }
            Action::ReadEarly if self.is(Mutant::MapReadEarly) => next.read_early = Some(world.bit.cached),
            Action::Fill(index) => self.fill(&mut next, index)?,
            Action::Replace if world.known == Some(false) && !world.has_ended && world.fillers[1] == IDLE => {
                next.fillers[1].stage = Stage::Fetched(Content::Unanswered);
            }
            Action::Write if self.admits(world) && world.writes < MAX_WRITES => {
                next.writes += 1;
                next.data.cached = Content::Written(next.writes);
                next.expected.cached = next.data.cached;
            }
            Action::Flush => {
                next.data.flush();
                next.expected.flush();
            }
            Action::ToggleSource => next.has_source = !world.has_source,
            Action::ReportEnd => {
                let is_fetched = world.fillers.iter().any(|filler| filler.stage != Stage::Idle);
                next.has_ended |= world.known == Some(true) || is_fetched && self.is(Mutant::EndsEarly);
            }
            Action::Promote { keeps_data, keeps_bit } => {
                self.end_session(&mut next)?;
                next.data = world.data.after_promotion(keeps_data);
                next.expected = world.expected.after_promotion(keeps_data);
                next.bit = world.bit.after_promotion(keeps_bit);
                next.has_inherited |= !world.has_ended && matches!(next.data.cached, Content::Written(_));
            }
            Action::Reopen => {
                self.end_session(&mut next)?;
                next.data.flush();
                next.expected.flush();
            }
            Action::Load | Action::ReadEarly | Action::Replace | Action::Write => {}
        }
        Some(next).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I25 filled_reads_as_restored", |spec: &Self, world: &World| {
                let (found, expected) = (world.data.cached, world.expected.cached);
                !spec.admits(world) || found == expected || (found, expected) == (Content::Unanswered, Content::Backup)
            }),
            Property::sometimes(SURVIVES, |_, world: &World| world.has_inherited && world.known == Some(true)),
            Property::sometimes(ENDS, |_, world: &World| world.has_ended && world.has_inherited),
        ]
    }
}

#[test]
fn a_disk_that_is_being_filled_reads_like_one_that_was_restored() {
    let mut found = explore("filling", Spec(None), MAX_STEPS);
    assert!(found.violated.is_empty(), "{:#?}", found.violated);
    assert!(found.exhausted, "there are more states");
    found.reached.sort_unstable();
    assert_eq!(found.reached, [ENDS, SURVIVES]);
}

#[test]
fn every_rule_is_needed() {
    for mutant in [
        Mutant::BitBeforeData,
        Mutant::StoresWithoutCheck,
        Mutant::StoresWithoutLock,
        Mutant::AdmitsBeforeBit,
        Mutant::AdmitsMissing,
        Mutant::ReplacementSetsOnlyBit,
        Mutant::MapNotWrittenBack,
        Mutant::MapReadEarly,
        Mutant::SessionOutlivesRole,
        Mutant::FailureIsZeroes,
        Mutant::EndsEarly,
    ] {
        let found = explore(&format!("{mutant:?}"), Spec(Some(mutant)), MAX_STEPS);
        assert!(!found.violated.is_empty(), "nothing shows the mutant {mutant:?}");
    }
}
