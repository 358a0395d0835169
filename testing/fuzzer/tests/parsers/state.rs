//! Fuzzes Raft log commands, applied to the states in which they occur in the frozen logs.

use std::cell::Cell;

use fuzzer::{Corpus, Fuzzer, Mutator};
use model::{Proposal, State};
use serde_json::Value;

fuzzer::tests!(proposals);

/// `apply` runs on every member and after each restart, so it must not panic. A rejection must change nothing.
fn proposals(fuzzer: Fuzzer) {
    let (mut states, mut samples) = (Vec::new(), Vec::new());
    for log in frozen::paths("store/log.jsonl") {
        let mut state = State::default();
        for line in frozen::text(&log).lines() {
            let sample = serde_json::from_str::<Value>(line).unwrap()["proposal"].take();
            let before = state.clone();
            if state.apply(&serde_json::from_value(sample.clone()).unwrap()).is_ok() {
                states.push(before);
                samples.push(sample);
            }
        }
    }
    let (corpus, index) = (Corpus::new(samples), Cell::new(0));
    let make = |mutator: &mut Mutator| {
        index.set(mutator.below(states.len()));
        let mut proposal = corpus.samples[index.get()].clone();
        mutator.mutate(&mut proposal["commands"], &corpus);
        proposal.to_string()
    };
    fuzzer.times(5).inputs(make, |text| {
        let Ok(proposal) = serde_json::from_str::<Proposal>(text) else { return false };
        let mut state = states[index.get()].clone();
        let is_accepted = proposal.check_level(&state).is_ok() && state.apply(&proposal).is_ok();
        assert!(is_accepted || state == states[index.get()], "a rejected proposal has changed the state");
        is_accepted
    });
}
