//! The Raft log. The production [`model::State::apply`] decides every command. Each distinct state is stored here once,
//! so that the model holds only its number, and results are memoised.

use std::collections::HashMap;

use model::testing::{DISK, INSTANCE, mirrored, rid};
use model::{
    AdminState, Applied, Command, Epoch, Evidence, Generation, History, NodeGeneration, NodeId, Proposal, Rejection,
    ReplicaId, State, Timestamp, Uuid, Version,
};
use parking_lot::RwLock;

use super::set::Set;
use super::world::NODES;

/// The id of the only migration in a run.
const MIGRATION: Uuid = Uuid::from_u128(0x3169);

/// The summary of a replicated state that the model needs.
#[derive(Clone, Copy, Debug)]
pub struct Record {
    /// The state's number, which determines all other fields.
    number: u32,
    pub epoch: u8,
    pub ver: u8,
    /// The disk's primary, in any generation.
    pub primary: Option<u8>,
    /// Whether the primary's generation has ended.
    pub void: bool,
    pub members: Set,
    /// The nodes that were declared dead.
    pub dead: Set,
    pub generations: [u8; NODES],
    /// The boot of each node's generation.
    pub boots: [u8; NODES],
    /// The target of an undecided migration.
    pub moving: Option<u8>,
    /// The master's term.
    pub term: u8,
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Record {}

impl std::hash::Hash for Record {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.number.hash(state);
    }
}

/// What a primary states in its commands: its node and generation, and its epoch and version of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proposer {
    pub node: u8,
    pub generation: u8,
    pub epoch: u8,
    pub ver: u8,
}

/// A command for the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LogCommand {
    Outdate(Proposer, Set),
    /// A replica is in sync, in this generation of its node.
    InSync(Proposer, u8, u8),
    /// A node is declared dead, and the instance is assigned to another.
    Dead(u8, u8),
    /// The instance of an ended generation is assigned to a node.
    Takeover(u8),
    /// A node starts a new generation in this boot.
    Join(u8, u8),
    Own(u8),
    Disown,
    Prepare(u8),
    /// With the term of the proposing master.
    Handover(u8),
    Cancel(u8),
    /// Another node becomes master.
    NewMaster,
}

#[derive(Clone, Copy, Debug)]
pub enum Answer {
    Accepted(Record),
    /// The command can never be accepted: the version has advanced, or its epoch, generation, master term or migration
    /// has ended.
    Late,
    Refused,
}

#[derive(Default)]
struct StateCache {
    states: Vec<State>,
    numbers: HashMap<String, u32>,
    answers: HashMap<(u32, LogCommand), Answer>,
}

pub struct Log {
    replicas: usize,
    /// A mutant: commands are not compared with the version.
    no_cas: bool,
    cache: RwLock<StateCache>,
}

impl Log {
    /// Returns a log with one in-sync replica per node, plus a further node as master. The first node owns the
    /// instance.
    pub fn new(replicas: usize, no_cas: bool) -> (Self, Record) {
        let mut state = mirrored(&"c".repeat(replicas + 1), replicas as u64);
        let mut must = |command| propose(&mut state, None, vec![command]).expect("it is made");
        must(Command::BeginMasterTerm { node: node_id(replicas), term: 2 });
        must(Command::Own { instance: INSTANCE, node: node_id(0) });
        let log = Self { replicas, no_cas, cache: RwLock::default() };
        let first = log.cache.write().intern(state, replicas);
        (log, first)
    }

    /// Returns the result of a command in a state.
    pub fn apply(&self, at: Record, command: LogCommand) -> Answer {
        let cache = self.cache.read();
        if let Some(answer) = cache.answers.get(&(at.number, command)) {
            return *answer;
        }
        drop(cache);
        let mut cache = self.cache.write();
        let mut state = cache.states[at.number as usize].clone();
        let (term, commands) = self.commands(&state, at, command);
        let answer = match propose(&mut state, term, commands) {
            Ok(applied) if matches!(applied.last(), Some(Applied::Refused(_))) => Answer::Refused,
            Ok(_) => Answer::Accepted(cache.intern(state, self.replicas)),
            // A refusal because of the in-sync set may be temporary. All other conditions are monotonic.
            Err(Rejection::State(_)) if matches!(command, LogCommand::Handover(_)) => Answer::Refused,
            Err(_) => Answer::Late,
        };
        cache.answers.insert((at.number, command), answer);
        answer
    }

    fn commands(&self, state: &State, at: Record, command: LogCommand) -> (Option<u8>, Vec<Command>) {
        let (instance, disk) = (INSTANCE, DISK);
        let node = |node: u8| node_id(usize::from(node));
        let generation = |generation: u8| Generation(u64::from(generation));
        let primary = |by: Proposer| {
            let ver = if self.no_cas { at.ver } else { by.ver };
            let epoch = Epoch { n: 1, e: u64::from(by.epoch) };
            (
                NodeGeneration { node: node(by.node), generation: generation(by.generation) },
                epoch,
                Version { n: 1, v: u64::from(ver) },
            )
        };
        let takeover = |to: u8| Command::Takeover { instance, to: node(to), reason: String::new() };
        let commands = match command {
            LogCommand::Outdate(by, who) => {
                let (by, epoch, ver) = primary(by);
                vec![Command::Outdate { disk, by, epoch, ver, replicas: who.iter().map(replica).collect() }]
            }
            LogCommand::InSync(by, who, whose) => {
                let (by, epoch, ver) = primary(by);
                let replica = replica(who.into());
                vec![Command::InSync { disk, by, epoch, ver, replica, generation: generation(whose) }]
            }
            LogCommand::Dead(who, to) => {
                let evidence =
                    Evidence::LeaseEnded { silent_ms: 0, wait_ms: 0, of_older_master: false, voters: Vec::new() };
                let generation = generation(at.generations[usize::from(who)]);
                vec![Command::NodeDead { node: node(who), generation, evidence }, takeover(to)]
            }
            LogCommand::Takeover(to) => vec![takeover(to)],
            LogCommand::Join(who, boot) => {
                let (boot, previous) = (boot_name(who.into(), boot), generation(at.generations[usize::from(who)]));
                vec![Command::JoinNode { node: node(who), boot, previous, runs: Vec::new() }]
            }
            LogCommand::Own(to) => vec![Command::Own { instance, node: node(to) }],
            LogCommand::Disown => {
                let run = state.instances[&instance].run.unwrap_or_default();
                vec![Command::Disown { instance, run, want: Some(AdminState::Up) }]
            }
            LogCommand::Prepare(to) => vec![Command::Prepare { instance, migration: MIGRATION, to: node(to) }],
            LogCommand::Handover(_) => vec![Command::Handover { migration: MIGRATION }],
            LogCommand::Cancel(_) => vec![Command::Cancel { migration: MIGRATION }],
            LogCommand::NewMaster => {
                vec![Command::BeginMasterTerm { node: node_id(self.replicas), term: u64::from(at.term) + 1 }]
            }
        };
        let term = match command {
            LogCommand::Handover(term) | LogCommand::Cancel(term) => Some(term),
            _ => None,
        };
        (term, commands)
    }
}

impl StateCache {
    fn intern(&mut self, mut state: State, replicas: usize) -> Record {
        // The event history affects no decision.
        state.history = History::default();
        let next = self.states.len() as u32;
        let number = *self.numbers.entry(format!("{state:?}")).or_insert(next);
        let record = record(number, &state, replicas);
        if number == next {
            self.states.push(state);
        }
        record
    }
}

/// Proposes as the current master, or as the master of `term`.
fn propose(state: &mut State, term: Option<u8>, commands: Vec<Command>) -> Result<Vec<Applied>, Rejection> {
    let master_term = term.map(u64::from).or(state.master_term.map(|master_term| master_term.term));
    state.apply(&Proposal { incarnation: state.incarnation, master_term, at: Timestamp(0), commands })
}

fn record(number: u32, state: &State, replicas: usize) -> Record {
    let instance = &state.instances[&INSTANCE];
    let mirror = instance.disks[0].mirror.as_ref().expect("the disk is mirrored");
    let node = |at: usize| &state.nodes[&node_id(at)];
    let each = |of: &dyn Fn(usize) -> u8| std::array::from_fn(|at| if at < replicas { of(at) } else { 0 });
    let boot = |at: usize| (0..8).find(|boot| boot_name(at, *boot) == node(at).boot).expect("a known boot");
    Record {
        number,
        epoch: mirror.epoch.e as u8,
        ver: mirror.ver.v as u8,
        primary: mirror.primary.map(|primary| index(primary.node)),
        void: mirror.primary.is_none_or(|primary| state.has_ended(primary)),
        members: (0..replicas).filter(|at| mirror.is_member(replica(*at))).collect(),
        dead: (0..replicas).filter(|at| node(*at).dead).collect(),
        generations: each(&|at| node(at).generation.0 as u8),
        boots: each(&boot),
        moving: instance.migration.map(|migration| index(migration.to.node)),
        term: state.master_term.map_or(0, |master_term| master_term.term as u8),
    }
}

/// Returns the id of a node, given its zero-based index.
fn node_id(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

fn index(node: NodeId) -> u8 {
    node.0 as u8 - 1
}

fn replica(at: usize) -> ReplicaId {
    rid(node_id(at).0)
}

fn boot_name(at: usize, boot: u8) -> String {
    let first = format!("boot{}", node_id(at));
    if boot == 0 { first } else { format!("{first}.{boot}") }
}
