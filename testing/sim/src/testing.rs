//! Which seeds the tests run.
//!
//! A seed gives the same run only at the same commit, so no test may rely on what one seed does: a scenario has to hold for any
//! seed, and a search has to succeed from any first seed. docs/internals/verification.md lists the environment variables.
#![allow(clippy::disallowed_methods, reason = "the choice of seeds is no part of a run")]

use std::ops::Range;

/// The seed in `CARDUME_TEST_SEED`, reduced so that ranges can begin there.
pub fn seed() -> u64 {
    let seed = std::env::var("CARDUME_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number as the seed"));
    println!("CARDUME_TEST_SEED={seed}");
    seed % (1 << 48)
}

/// So many seeds, beginning with [`seed`].
pub fn from_seed(count: u64) -> Range<u64> {
    let first = seed();
    first..first + count
}

/// The range in `SEEDS`, or the default.
pub fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return default };
    let parsed = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    parsed.unwrap_or_else(|| panic!("SEEDS is {text:?}, not like 100..200"))
}

/// Whether runs are to be printed.
pub fn trace() -> bool {
    std::env::var_os("TRACE").is_some()
}

/// The result of a run that must violate nothing. If it does, or panics, `command` is printed as the way to repeat it.
pub fn must_pass<T>(command: &str, seed: u64, run: impl FnOnce() -> Result<T, String>) -> T {
    let passed = std::panic::AssertUnwindSafe(|| run().unwrap_or_else(|violation| panic!("{violation}")));
    std::panic::catch_unwind(passed).unwrap_or_else(|_| {
        panic!("seed {seed} failed. To repeat it at this commit: {command} --from {seed} --seeds 1")
    })
}

/// Tries seeds until one gives a violation, at most `limit` of them.
#[track_caller]
pub fn must_find(limit: u64, violation: impl Fn(u64) -> Option<String>) {
    let found = from_seed(limit).zip(1..).find_map(|(seed, count)| Some((count, seed, violation(seed)?)));
    let Some((count, seed, violation)) = found else { panic!("none of {limit} seeds found the mutant") };
    println!("found after {count} seeds, by seed {seed}: {}", violation.lines().next().unwrap_or_default());
}
