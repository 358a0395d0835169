//! Goes through all the states that a model can get to.

use std::time::Instant;

use stateright::{Checker, DiscoveryClassification, HasDiscoveries, Model, Path};

/// A test ends after that many steps: a space that needs more is no test any more.
pub const MOST_STEPS: usize = 25_000_000;

/// What was found.
#[derive(Debug)]
pub struct Found {
    /// There is no state that was not looked at.
    pub exhausted: bool,
    /// Properties that do not hold, each with a way to a state that shows it.
    pub violated: Vec<String>,
    /// What was to happen sometimes, and did.
    pub reached: Vec<&'static str>,
}

/// Looks at one state after another, those that are near the first ones before others, until none is left, a property is
/// violated, or `most_steps` were made.
pub fn explore<M>(name: &str, model: M, most_steps: usize) -> Found
where
    M: Model + Send + Sync + 'static,
    M::State: std::fmt::Debug + std::hash::Hash + Clone + PartialEq + Send + Sync,
    M::Action: std::fmt::Debug + Clone + PartialEq + Send + Sync,
{
    let began = Instant::now();
    let builder = model.checker().finish_when(HasDiscoveries::AnyFailures).target_state_count(most_steps);
    let checker = builder.spawn_bfs().join();
    let mut found = Found { exhausted: checker.state_count() < most_steps, violated: Vec::new(), reached: Vec::new() };
    for (property, path) in checker.discoveries() {
        match checker.discovery_classification(property) {
            DiscoveryClassification::Counterexample => found.violated.push(format!("{property}: {}", steps(path))),
            DiscoveryClassification::Example => found.reached.push(property),
        }
    }
    // After a violation the rest was not looked at.
    found.exhausted &= found.violated.is_empty();
    let how = match (found.exhausted, found.violated.is_empty()) {
        (true, _) => "all",
        (_, true) => "cut off after",
        (_, false) => "violated within",
    };
    let (states, depth) = (checker.unique_state_count(), checker.max_depth());
    eprintln!("{name}: {how} {states} states, depth {depth}, {:.1?}", began.elapsed());
    found
}

fn steps<S, A: std::fmt::Debug>(path: Path<S, A>) -> String
where
    S: Clone + PartialEq + std::fmt::Debug + std::hash::Hash,
{
    let actions: Vec<String> = path.into_actions().iter().map(|action| format!("{action:?}")).collect();
    actions.join(", ")
}
