//! Explores all reachable states of a model.

use std::time::Instant;

use stateright::{Checker, DiscoveryClassification, HasDiscoveries, Model, Path};

/// The step limit. A larger state space is too slow for a test.
pub const MAX_STEPS: usize = 25_000_000;

/// The result of an exploration.
#[derive(Debug)]
pub struct Exploration {
    /// Whether every reachable state was visited.
    pub exhausted: bool,
    /// The violated properties, each with a counterexample trace.
    pub violated: Vec<String>,
    /// The `sometimes` properties that were reached.
    pub reached: Vec<&'static str>,
}

/// Explores breadth first until no state is left, a property is violated, or `max_steps` is reached.
pub fn explore<M>(name: &str, model: M, max_steps: usize) -> Exploration
where
    M: Model + Send + Sync + 'static,
    M::State: std::fmt::Debug + std::hash::Hash + Clone + PartialEq + Send + Sync,
    M::Action: std::fmt::Debug + Clone + PartialEq + Send + Sync,
{
    let start = Instant::now();
    let builder = model.checker().finish_when(HasDiscoveries::AnyFailures).target_state_count(max_steps);
    let checker = builder.spawn_bfs().join();
    let mut found =
        Exploration { exhausted: checker.state_count() < max_steps, violated: Vec::new(), reached: Vec::new() };
    for (property, path) in checker.discoveries() {
        match checker.discovery_classification(property) {
            DiscoveryClassification::Counterexample => found.violated.push(format!("{property}: {}", steps(path))),
            DiscoveryClassification::Example => found.reached.push(property),
        }
    }
    // The search stops at the first violation.
    found.exhausted &= found.violated.is_empty();
    let how = match (found.exhausted, found.violated.is_empty()) {
        (true, _) => "all",
        (_, true) => "cut off after",
        (_, false) => "violated within",
    };
    let (states, depth) = (checker.unique_state_count(), checker.max_depth());
    eprintln!("{name}: {how} {states} states, depth {depth}, {:.1?}", start.elapsed());
    found
}

fn steps<S, A: std::fmt::Debug>(path: Path<S, A>) -> String
where
    S: Clone + PartialEq + std::fmt::Debug + std::hash::Hash,
{
    let actions: Vec<String> = path.into_actions().iter().map(|action| format!("{action:?}")).collect();
    actions.join(", ")
}
