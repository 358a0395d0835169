//! Exhaustive model check of exemptions (protocol, 7.5).
//!
//! The replicated record is the production [`Exemptions`], and the node's is the production [`ExemptionMark`]. The model has one
//! node with one guest, and masters that may propose anything at any time, regardless of which nodes are absent, so
//! safety does not depend on a failure detector. The node may read any prefix of the Raft log, including a shorter one
//! after a restart. Leases are abstracted to what the lease model proves: a node is declared dead only while it has
//! none.

use std::collections::BTreeSet;

use ha_rules::exemption::ExemptionMark;
use model::{Exemption, Exemptions, NodeId};
use stateright::{Model, Property};

use crate::explore::{MAX_STEPS, explore};

const NODE: NodeId = NodeId(1);
/// The maximum number of changes: two rounds of exempt, revoke and end, and one more exemption.
const MAX_CHANGES: usize = 7;

const ALONE: &str = "the guest writes without a lease";
const TAKEN_OVER: &str = "the guest is taken over after it wrote alone";

/// A rule that is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    /// E1: the node acts on an exemption only once it is committed.
    Commit,
    /// E2: an exempt node is not declared dead.
    Immunity,
    /// E2: nor is it before it has confirmed the revocation.
    Confirmation,
    /// E3: the mark survives a daemon restart.
    StoredMark,
    /// E3: an older mark is ignored.
    Order,
    /// E4: the guard protects the run before the node confirms.
    Guard,
    /// E4: the Raft log records that the peer is outdated before the node confirms.
    Outdate,
    /// E4: a confirmation counts only for the revocation that it answers.
    Serial,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    /// The record after each committed change.
    log: Vec<Exemptions>,
    /// Whether the Raft log lists the peer's replica as in sync.
    in_sync: bool,
    taken_over: bool,
    /// The revocations that a master has asked the node to confirm. Requests may arrive late or twice.
    asked: BTreeSet<u64>,
    /// The revocations that the node has confirmed. The commits may come late.
    confirmed: BTreeSet<u64>,
    mark: ExemptionMark,
    stored: ExemptionMark,
    lease: bool,
    /// Whether the guard pauses the guest without a lease.
    protected: bool,
    /// Whether the peer lacks acknowledged writes.
    ahead: bool,
    wrote_alone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Exempt,
    Revoke,
    Ask(u64),
    Confirm(u64),
    End(u64),
    /// NodeDead and Takeover.
    TakeOver,
    /// The node reads this prefix of the Raft log.
    Read(usize),
    Store,
    Restart,
    Register,
    Lease(bool),
    WriteAlone,
    Outdate,
    Resync,
}

struct Spec(Option<Without>);

impl World {
    fn newest(&self) -> &Exemptions {
        self.log.last().expect("the log begins with an empty record")
    }

    fn change(&mut self, change: impl FnOnce(&mut Exemptions) -> bool) {
        let mut next = self.newest().clone();
        if change(&mut next) && self.log.len() <= MAX_CHANGES {
            self.log.push(next);
        }
    }

    fn guest_runs(&self) -> bool {
        self.lease || !self.protected
    }
}

impl Spec {
    fn has(&self, rule: Without) -> bool {
        self.0 != Some(rule)
    }

    fn read(&self, world: &mut World, at: usize) {
        let seen = ExemptionMark::of(1, &world.log[at], NODE);
        if seen > world.mark || !self.has(Without::Order) {
            world.mark = seen;
        }
    }
}

impl Model for Spec {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            log: vec![Exemptions::default()],
            in_sync: true,
            taken_over: false,
            asked: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            mark: ExemptionMark::default(),
            stored: ExemptionMark::default(),
            lease: true,
            protected: true,
            ahead: false,
            wrote_alone: false,
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend((0..world.log.len()).map(Action::Read));
        actions.extend([Action::Store, Action::Restart, Action::Register, Action::Lease(false), Action::WriteAlone]);
        if world.taken_over {
            return;
        }
        actions.extend([Action::Exempt, Action::Revoke, Action::TakeOver]);
        actions.extend([Action::Lease(true), Action::Outdate, Action::Resync]);
        if let Some(Exemption::Revoked { serial }) = world.newest().get(NODE) {
            actions.push(Action::Ask(*serial));
        }
        actions.extend(world.asked.iter().copied().map(Action::Confirm));
        actions.extend(world.confirmed.iter().copied().map(Action::End));
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut next = world.clone();
        match action {
            Action::Exempt => next.change(|it| {
                it.grant(NODE, BTreeSet::new());
                true
            }),
            Action::Revoke => next.change(|it| it.revoke(NODE)),
            Action::Ask(serial) => drop(next.asked.insert(serial)),
            Action::Confirm(serial) => {
                // The read barrier.
                self.read(&mut next, world.log.len() - 1);
                let is_ready = !next.mark.exempt
                    && next.lease
                    && (next.stored == next.mark || !self.has(Without::StoredMark))
                    && (next.protected || !self.has(Without::Guard))
                    && !(next.ahead && next.in_sync && self.has(Without::Outdate));
                next.confirmed.extend(is_ready.then_some(serial));
            }
            Action::End(serial) => {
                let serial = if self.has(Without::Serial) { serial } else { world.newest().serial() };
                next.change(|it| it.end(NODE, serial));
            }
            Action::TakeOver => {
                let is_immune = match world.newest().get(NODE) {
                    Some(Exemption::Active { .. }) => self.has(Without::Immunity),
                    Some(Exemption::Revoked { .. }) => self.has(Without::Confirmation),
                    None => false,
                };
                next.taken_over = !world.lease && world.in_sync && !is_immune;
            }
            Action::Read(at) => self.read(&mut next, at),
            Action::Store => next.stored = next.mark,
            Action::Restart => next.mark = next.stored,
            Action::Register => next.protected = !next.mark.exempt,
            Action::Lease(holds) => {
                next.lease = holds;
                next.mark.exempt |= !holds && !self.has(Without::Commit);
            }
            Action::WriteAlone if world.guest_runs() && (world.mark.exempt || world.lease && !world.in_sync) => {
                next.ahead = true;
                next.wrote_alone |= !world.lease;
            }
            Action::WriteAlone => {}
            Action::Outdate => next.in_sync = false,
            Action::Resync => (next.in_sync, next.ahead) = (true, false),
        }
        Some(next).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I7 one_running_owner", |_, world: &World| !(world.taken_over && world.guest_runs())),
            Property::always("I2 acked_write_survives", |_, world: &World| !(world.taken_over && world.ahead)),
            Property::sometimes(ALONE, |_, world: &World| world.wrote_alone),
            Property::sometimes(TAKEN_OVER, |_, world: &World| world.wrote_alone && world.taken_over),
        ]
    }
}

#[test]
fn no_guest_is_taken_over_that_may_run_or_has_written_alone() {
    let mut found = explore("exemptions", Spec(None), MAX_STEPS);
    assert!(found.violated.is_empty(), "{:#?}", found.violated);
    assert!(found.exhausted, "there are more states");
    found.reached.sort_unstable();
    assert_eq!(found.reached, [TAKEN_OVER, ALONE]);
}

#[test]
fn every_rule_is_needed() {
    use Without::{Commit, Confirmation, Guard, Immunity, Order, Outdate, Serial, StoredMark};
    for rule in [Commit, Immunity, Confirmation, StoredMark, Order, Guard, Outdate, Serial] {
        let found = explore(&format!("without {rule:?}"), Spec(Some(rule)), MAX_STEPS);
        assert!(!found.violated.is_empty(), "nothing shows that {rule:?} is left out");
    }
}
