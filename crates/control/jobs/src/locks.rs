//! The job lock table. No I/O.
//!
//! An opcode acquires all its locks at once or none, so deadlock is impossible. A request never overtakes an earlier
//! conflicting request of the same or higher priority, which prevents starvation within a priority. The exception is a
//! request that waits for bulk work: it would hold up every job on a node for hours, so shorter jobs may share the lock
//! meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use model::{JobId, NodeId};
pub use protocol::locks::{LockRow, Mode};

/// What can be locked, by level as in Ganeti.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    /// The cluster as a whole (Ganeti's BGL). Everything holds it shared.
    Cluster,
    /// An instance, by name; it need not exist yet.
    Instance(String),
    /// The right to start and stop an instance's guest, by its name: see [`crate::guests`].
    Guest(String),
    Node(NodeId),
    /// A node name; the node need not exist yet.
    NodeName(String),
    /// A node group, by name.
    Group(String),
    /// An IP network, by name.
    Network(String),
    /// A virtual service.
    Service(String),
    /// A rule set of the firewall.
    RuleSet(String),
    /// An image of the library, by name.
    Image(String),
    /// The capture of an instance's disks, by the instance's name.
    Capture(String),
    /// The exports of an instance, by its name.
    Export(String),
    /// The settings of all storage pools.
    Pools,
    /// The order of a certificate by ACME.
    Certificate,
}

impl Lock {
    /// Returns the name of the instance, if it is the lock of one or of its guest.
    pub fn instance(&self) -> Option<&str> {
        match self {
            Lock::Instance(name) | Lock::Guest(name) => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Lock::Cluster => f.write_str("cluster/BGL"),
            Lock::Instance(name) => write!(f, "instance/{name}"),
            Lock::Guest(name) => write!(f, "guest/{name}"),
            Lock::Node(id) => write!(f, "node/{id}"),
            Lock::NodeName(name) => write!(f, "node/{name}"),
            Lock::Group(name) => write!(f, "nodegroup/{name}"),
            Lock::Image(name) => write!(f, "image/{name}"),
            Lock::Capture(name) => write!(f, "capture/{name}"),
            Lock::Export(name) => write!(f, "export/{name}"),
            Lock::Network(name) => write!(f, "network/{name}"),
            Lock::Service(name) => write!(f, "service/{name}"),
            Lock::RuleSet(name) => write!(f, "firewall/{name}"),
            Lock::Pools => f.write_str("cluster/pools"),
            Lock::Certificate => f.write_str("cluster/certificate"),
        }
    }
}

/// A set of locks that an opcode needs.
pub type LockSet = BTreeMap<Lock, Mode>;

#[derive(Clone, Debug)]
struct Waiting {
    job: JobId,
    priority: i8,
    /// Arrival order.
    ticket: u64,
    wants: LockSet,
}

#[derive(Clone, Debug, Default)]
pub struct LockTable {
    held: BTreeMap<JobId, LockSet>,
    /// See [`Self::lend`].
    lent: BTreeSet<(JobId, Lock)>,
    /// In the order in which they are served: by priority, then by arrival.
    waiting: Vec<Waiting>,
    tickets: u64,
    /// The holders and waiters that may take hours.
    bulk: BTreeSet<JobId>,
}

fn conflict(one: &LockSet, other: &LockSet) -> bool {
    excludes(one, other) || excludes(other, one)
}

/// Returns whether `one` wants a lock exclusively that `other` wants too.
fn excludes(one: &LockSet, other: &LockSet) -> bool {
    one.iter().any(|(lock, mode)| *mode == Mode::Exclusive && other.contains_key(lock))
}

impl LockTable {
    /// Says that a job does bulk work, until it [releases](Self::release) its locks.
    pub fn mark_bulk(&mut self, job: JobId) {
        self.bulk.insert(job);
    }

    /// Requests locks, and returns `true` if they are granted immediately. Otherwise the job waits until a later
    /// [`Self::release`] returns its ID. A job must [release](Self::release) what it holds or waits for before it
    /// requests again.
    pub fn request(&mut self, job: JobId, priority: i8, wants: LockSet) -> bool {
        self.tickets += 1;
        self.waiting.push(Waiting { job, priority, ticket: self.tickets, wants });
        self.waiting.sort_by_key(|waiting| (waiting.priority, waiting.ticket));
        self.grant().contains(&job)
    }

    /// Releases what a job holds or waits for. Returns the jobs that are granted their locks as a result.
    pub fn release(&mut self, job: JobId) -> Vec<JobId> {
        self.held.remove(&job);
        self.bulk.remove(&job);
        self.lent.retain(|(lender, _)| *lender != job);
        self.waiting.retain(|waiting| waiting.job != job);
        self.grant()
    }

    /// Whether a job holds a lock exclusively.
    pub(crate) fn holds(&self, job: JobId, lock: &Lock) -> bool {
        self.held.get(&job).and_then(|held| held.get(lock)) == Some(&Mode::Exclusive)
    }

    /// Returns the job that holds a lock exclusively.
    pub(crate) fn holder(&self, lock: &Lock) -> Option<JobId> {
        self.held.keys().copied().find(|job| self.holds(*job, lock))
    }

    /// Returns the job that holds each [`Lock::Guest`], by the instance's name.
    pub(crate) fn guest_holders(&self) -> BTreeMap<String, JobId> {
        let held = self.held.iter().flat_map(|(job, locks)| locks.keys().map(move |lock| (lock, *job)));
        let guests = held.filter_map(|(lock, job)| match lock {
            Lock::Guest(name) => Some((name.clone(), job)),
            _ => None,
        });
        guests.collect()
    }

    /// Returns the jobs that wait for a lock which a job holds.
    pub(crate) fn blocked_by(&self, job: JobId) -> Vec<JobId> {
        let is_blocked = |waiting: &&Waiting| self.held.get(&job).is_some_and(|held| conflict(&waiting.wants, held));
        self.waiting.iter().filter(is_blocked).map(|waiting| waiting.job).collect()
    }

    /// Lets other jobs [add](Self::try_add) a lock that this one holds, until it adds the lock again itself. Requests
    /// still wait.
    pub(crate) fn lend(&mut self, job: JobId, lock: Lock) {
        self.lent.insert((job, lock));
    }

    /// Gives a running job one more exclusive lock if no other job uses it, ahead of those that wait.
    pub(crate) fn try_add(&mut self, job: JobId, lock: &Lock) -> bool {
        let uses = |(holder, held): (&JobId, &LockSet)| {
            held.contains_key(lock) && !self.lent.contains(&(*holder, lock.clone()))
        };
        let is_free = !self.held.iter().filter(|(holder, _)| **holder != job).any(uses);
        if is_free {
            self.lent.remove(&(job, lock.clone()));
            self.held.entry(job).or_default().insert(lock.clone(), Mode::Exclusive);
        }
        is_free
    }

    /// Reverses [`Self::try_add`]. Returns the jobs that are granted their locks as a result.
    pub(crate) fn release_one(&mut self, job: JobId, lock: &Lock) -> Vec<JobId> {
        self.held.get_mut(&job).map(|held| held.remove(lock));
        self.grant()
    }

    fn grant(&mut self) -> Vec<JobId> {
        let mut granted = Vec::new();
        let mut ahead: Vec<Waiting> = Vec::new();
        for waiting in std::mem::take(&mut self.waiting) {
            let blocked = self.held.values().any(|held| conflict(&waiting.wants, held))
                || ahead.iter().any(|other| self.must_follow(&waiting, other));
            if blocked {
                ahead.push(waiting);
            } else {
                granted.push(waiting.job);
                self.held.insert(waiting.job, waiting.wants);
            }
        }
        self.waiting = ahead;
        granted
    }

    /// Returns whether a request must not overtake an earlier one that waits.
    fn must_follow(&self, later: &Waiting, earlier: &Waiting) -> bool {
        excludes(&later.wants, &earlier.wants)
            || excludes(&earlier.wants, &later.wants) && (self.bulk.contains(&later.job) || !self.awaits_bulk(earlier))
    }

    fn awaits_bulk(&self, waiting: &Waiting) -> bool {
        self.held.iter().any(|(job, held)| self.bulk.contains(job) && conflict(&waiting.wants, held))
    }

    /// Returns the jobs that do bulk work, and hold a lock for which this one waits.
    pub(crate) fn bulk_in_the_way(&self, job: JobId) -> Vec<JobId> {
        let Some(waiting) = self.waiting.iter().find(|waiting| waiting.job == job) else { return Vec::new() };
        let is_in_the_way = |holder: &JobId| self.held.get(holder).is_some_and(|held| conflict(&waiting.wants, held));
        self.bulk.iter().copied().filter(is_in_the_way).collect()
    }

    /// Returns the jobs that do bulk work, or wait for a lock of one that does.
    pub(crate) fn slow_jobs(&self) -> BTreeSet<JobId> {
        let waiters = self.waiting.iter().filter(|waiting| self.awaits_bulk(waiting)).map(|waiting| waiting.job);
        waiters.chain(self.bulk.iter().copied()).collect()
    }

    /// Updates the priorities of waiting jobs. Returns the jobs that are granted their locks as a result.
    pub fn reorder(&mut self, priority: impl Fn(JobId) -> Option<i8>) -> Vec<JobId> {
        let mut changed = false;
        for waiting in &mut self.waiting {
            let now = priority(waiting.job).unwrap_or(waiting.priority);
            changed |= now != waiting.priority;
            waiting.priority = now;
        }
        if !changed {
            return Vec::new();
        }
        self.waiting.sort_by_key(|waiting| (waiting.priority, waiting.ticket));
        self.grant()
    }

    /// Returns the holders and waiters of each lock.
    pub fn rows(&self) -> BTreeMap<&Lock, LockRow> {
        let mut rows: BTreeMap<&Lock, LockRow> = BTreeMap::new();
        for (job, wants) in &self.held {
            for (lock, mode) in wants {
                let row = rows.entry(lock).or_default();
                row.mode = Some(*mode);
                row.owners.push(*job);
            }
        }
        for waiting in &self.waiting {
            for (lock, mode) in &waiting.wants {
                rows.entry(lock).or_default().pending.push((*mode, waiting.job));
            }
        }
        rows
    }

    /// Jobs that hold locks.
    pub fn holders(&self) -> BTreeSet<JobId> {
        self.held.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn wants(locks: &[(&str, Mode)]) -> LockSet {
        locks.iter().map(|(name, mode)| (Lock::Instance((*name).to_owned()), *mode)).collect()
    }

    use Mode::{Exclusive as X, Shared as S};

    #[test]
    fn shared_locks_are_held_together_and_exclusive_ones_alone() {
        let mut table = LockTable::default();
        assert!(table.request(JobId(1), 0, wants(&[("a", S)])));
        assert!(table.request(JobId(2), 0, wants(&[("a", S)])));
        assert!(!table.request(JobId(3), 0, wants(&[("a", X)])));
        assert!(table.request(JobId(4), 0, wants(&[("b", X)])));
        assert_eq!(table.release(JobId(1)), []);
        assert_eq!(table.release(JobId(2)), [JobId(3)]);
    }

    #[test]
    fn a_waiter_is_not_overtaken_by_a_conflicting_request() {
        let mut table = LockTable::default();
        assert!(table.request(JobId(1), 0, wants(&[("a", S)])));
        assert!(!table.request(JobId(2), 0, wants(&[("a", X)])));
        // Compatible with the holder, but would starve job 2.
        assert!(!table.request(JobId(3), 0, wants(&[("a", S)])));
        // A job of higher priority does go first.
        assert!(table.request(JobId(4), -10, wants(&[("a", S)])));
        assert_eq!(table.release(JobId(1)), []);
        assert_eq!(table.release(JobId(4)), [JobId(2)]);
        assert_eq!(table.release(JobId(2)), [JobId(3)]);
    }

    #[test]
    fn a_waiter_behind_bulk_work_holds_up_only_more_of_that() {
        let mut table = LockTable::default();
        [1, 3].into_iter().for_each(|job| table.mark_bulk(JobId(job)));
        assert!(table.request(JobId(1), 0, wants(&[("a", S)])));
        assert!(!table.request(JobId(2), 0, wants(&[("a", X)])));
        assert!(!table.request(JobId(3), 0, wants(&[("a", S)])));
        assert!(table.request(JobId(4), 0, wants(&[("a", S)])));
        assert_eq!(table.release(JobId(1)), []);
        assert!(!table.request(JobId(5), 0, wants(&[("a", S)])), "job 2 now waits only for short work");
        assert_eq!(table.release(JobId(4)), [JobId(2)]);
    }

    #[test]
    fn changing_the_priority_reorders_waiters() {
        let mut table = LockTable::default();
        assert!(table.request(JobId(1), 0, wants(&[("a", X)])));
        assert!(!table.request(JobId(2), 0, wants(&[("a", X)])));
        assert!(!table.request(JobId(3), 0, wants(&[("a", X)])));
        let lock = Lock::Instance("a".into());
        let row = LockRow { mode: Some(X), owners: vec![JobId(1)], pending: vec![(X, JobId(2)), (X, JobId(3))] };
        assert_eq!(table.rows()[&lock], row);
        assert_eq!(table.reorder(|job| (job == JobId(3)).then_some(-10)), []);
        assert_eq!(table.release(JobId(1)), [JobId(3)]);
    }

    #[test]
    fn an_added_lock_waits_only_for_holders() {
        let (mut table, lock) = (LockTable::default(), Lock::Instance("b".into()));
        assert!(table.request(JobId(1), 0, wants(&[("a", X)])));
        assert!(table.request(JobId(2), 0, wants(&[("b", S)])));
        assert!(!table.request(JobId(3), 0, wants(&[("a", X), ("b", X)])));
        assert!(!table.try_add(JobId(1), &lock));
        assert_eq!(table.release(JobId(2)), []);
        assert!(table.try_add(JobId(1), &lock), "job 3 waits for job 1");
        assert!(!table.request(JobId(4), -10, wants(&[("b", S)])));
        assert_eq!(table.release_one(JobId(1), &lock), [JobId(4)]);
    }

    #[test]
    fn a_lent_lock_can_be_added_by_one_job_at_a_time_until_it_is_taken_back() {
        let (mut table, lock) = (LockTable::default(), Lock::Instance("a".into()));
        assert!(table.request(JobId(1), 0, wants(&[("a", X)])));
        table.lend(JobId(1), lock.clone());
        assert!(!table.request(JobId(4), 0, wants(&[("a", S)])));
        assert_eq!([2, 3, 1].map(|job| table.try_add(JobId(job), &lock)), [true, false, false]);
        assert_eq!(table.release_one(JobId(2), &lock), []);
        assert_eq!([1, 3].map(|job| table.try_add(JobId(job), &lock)), [true, false]);
    }

    #[test]
    fn all_locks_or_none() {
        let mut table = LockTable::default();
        assert!(table.request(JobId(1), 0, wants(&[("a", X)])));
        assert!(!table.request(JobId(2), 0, wants(&[("a", X), ("b", X)])));
        assert_eq!(table.holders(), BTreeSet::from([JobId(1)]));
        assert_eq!(table.release(JobId(1)), [JobId(2)]);
    }

    proptest! {
        /// For any sequence of requests and releases, no two holders conflict, and no job waits while no lock is held.
        #[test]
        fn holders_never_conflict_and_no_job_waits_needlessly(
            actions in prop::collection::vec((0u64..12, 0i8..3, prop::collection::btree_map(0u8..4, any::<bool>(), 1..4)), 1..80)
        ) {
            let mut table = LockTable::default();
            let mut known = BTreeSet::new();
            for (job, priority, locks) in actions {
                let job = JobId(job);
                if known.insert(job) {
                    let wants = locks
                        .into_iter()
                        .map(|(name, shared)| (Lock::Instance(name.to_string()), if shared { S } else { X }))
                        .collect();
                    table.request(job, priority, wants);
                } else {
                    known.remove(&job);
                    table.release(job);
                }
                let held: Vec<_> = table.held.values().collect();
                for (index, one) in held.iter().enumerate() {
                    for other in &held[index + 1..] {
                        prop_assert!(!conflict(one, other));
                    }
                }
                prop_assert!(!table.held.is_empty() || table.waiting.is_empty());
            }
            while let Some(job) = table.holders().first().copied() {
                table.release(job);
            }
            prop_assert!(table.waiting.is_empty());
        }
    }
}
