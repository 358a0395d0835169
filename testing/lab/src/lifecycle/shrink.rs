//! Shortens a failing sequence by replaying parts of it.
//!
//! A replay needs new clusters, so the likeliest large cuts come first: all that does not concern the last operation's
//! instance, then whole kinds, and only then ever shorter runs of operations, as in delta debugging.

use std::collections::BTreeSet;

use super::model::Model;
use super::operation::Operation;

struct Search<F> {
    /// The shortest sequence that has failed, in its last operation.
    shortest: Vec<Operation>,
    tried: Vec<Vec<Operation>>,
    budget: usize,
    replay: F,
}

/// Returns the shortest failing sequence that `budget` replays find. If the failure recurs, `replay` returns the
/// number of operations up to and including the one that failed.
pub(super) fn shrink(
    failing: Vec<Operation>,
    budget: usize,
    replay: impl FnMut(&[Operation]) -> Option<usize>,
) -> Vec<Operation> {
    let Some(last) = failing.last().cloned() else { return failing };
    let mut search = Search { shortest: failing, tried: Vec::new(), budget, replay };
    search.try_without(|_, operation| operation.site != last.site || operation.instance() != last.instance());
    search.try_without(|_, operation| operation.site != last.site);
    search.try_without(|_, operation| operation.instance().is_none());

    let kinds = Vec::from_iter(BTreeSet::from_iter(search.shortest.iter().map(Operation::kind)));
    for group in [4, 1].into_iter().flat_map(|size| kinds.chunks(size)) {
        search.try_without(|_, operation| group.contains(&operation.kind()));
    }
    let mut size = search.shortest.len();
    while search.tried.len() < budget {
        let before = search.shortest.len();
        size = size.div_ceil(2);
        // From the end, so that a cut does not move the operations that are still to be tried.
        for start in (0..before).step_by(size).rev() {
            search.try_without(|index, _| (start..start + size).contains(&index));
        }
        if size == 1 && search.shortest.len() == before {
            break;
        }
    }
    search.shortest
}

impl<F: FnMut(&[Operation]) -> Option<usize>> Search<F> {
    /// Leaves out the matching operations before the last, and those that depend on them, if the rest still fails.
    fn try_without(&mut self, matches: impl Fn(usize, &Operation) -> bool) {
        if self.tried.len() >= self.budget {
            return;
        }
        let count = self.shortest.len();
        let numbered = self.shortest.iter().enumerate();
        let kept = numbered.filter(|(index, operation)| index + 1 == count || !matches(*index, operation));
        let candidate = Model::defined(kept.map(|(_, operation)| operation.clone()));
        if candidate.len() == count || candidate.last() != self.shortest.last() || self.tried.contains(&candidate) {
            return;
        }
        if let Some(length) = (self.replay)(&candidate) {
            self.shortest = candidate[..length].to_vec();
        }
        self.tried.push(candidate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::draw;

    /// A product whose backups fail once it has grown a disk.
    fn replay(operations: &[Operation]) -> Option<usize> {
        let grown = operations.iter().position(|operation| operation.kind() == "grow-disk")?;
        Some(grown + operations[grown..].iter().position(|operation| operation.kind() == "backup")? + 1)
    }

    fn failing() -> Vec<Operation> {
        let plan = draw(3, 600, &[]);
        plan[..replay(&plan).unwrap()].to_vec()
    }

    #[test]
    fn no_operation_of_the_result_can_be_left_out() {
        let shortest = shrink(failing(), 1000, replay);
        assert_eq!(replay(&shortest), Some(shortest.len()));
        assert!(shortest.len() < failing().len() / 2, "{shortest:?}");
        for index in 0..shortest.len() {
            let mut shorter = shortest.clone();
            shorter.remove(index);
            assert_eq!(replay(&Model::defined(shorter)), None);
        }
    }

    #[test]
    fn a_failure_that_does_not_recur_costs_the_budget_and_keeps_its_sequence() {
        let mut replays = 0;
        let shortest = shrink(failing(), 3, |_| {
            replays += 1;
            None
        });
        assert_eq!((shortest, replays), (failing(), 3));
    }
}
