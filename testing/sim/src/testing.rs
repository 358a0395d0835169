//! Seed selection for the tests.
//!
//! A seed reproduces a run only at the same commit, so no test may depend on a particular seed: a scenario must hold
//! for any seed, and a search must succeed from any first seed. docs/internals/verification.md lists the environment
//! variables.
#![allow(clippy::disallowed_methods, reason = "the choice of seeds is no part of a run")]

use std::ops::Range;

/// Returns the seed in `CARDUME_TEST_SEED`, reduced so that a range starting there can't overflow.
pub fn seed() -> u64 {
    let seed = std::env::var("CARDUME_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number as the seed"));
    println!("CARDUME_TEST_SEED={seed}");
    seed % (1 << 48)
}

/// Returns `count` seeds, starting at [`seed`].
pub fn from_seed(count: u64) -> Range<u64> {
    let first = seed();
    first..first + count
}

/// Returns the range in `SEEDS`, or the default.
pub fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return default };
    let parsed = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    parsed.unwrap_or_else(|| panic!("SEEDS is {text:?}, not like 100..200"))
}

/// Returns whether runs are traced.
pub fn trace() -> bool {
    std::env::var_os("TRACE").is_some()
}

/// Returns the result of a run that must violate no invariant. On a violation or panic, prints how to reproduce it with
/// `command`.
pub fn must_pass<T>(command: &str, seed: u64, run: impl FnOnce() -> Result<T, String>) -> T {
    let passed = std::panic::AssertUnwindSafe(|| run().unwrap_or_else(|violation| panic!("{violation}")));
    std::panic::catch_unwind(passed).unwrap_or_else(|_| {
        panic!("seed {seed} failed. To repeat it at this commit: {command} --from {seed} --seeds 1")
    })
}

/// Tries up to `limit` seeds, and panics unless one produces a violation.
#[track_caller]
pub fn must_find(limit: u64, violation: impl Fn(u64) -> Option<String>) {
    let found = from_seed(limit).zip(1..).find_map(|(seed, count)| Some((count, seed, violation(seed)?)));
    let Some((count, seed, violation)) = found else { panic!("none of {limit} seeds found the mutant") };
    println!("found after {count} seeds, by seed {seed}: {}", violation.lines().next().unwrap_or_default());
}
