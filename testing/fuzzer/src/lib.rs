//! Test support: seeded mutation of valid input, run under limits on memory and time. See `docs/internals/testing.md`.
//!
//! A fuzz test is a function that takes a [`Fuzzer`] and is registered with [`tests!`]. It fails if a case panics,
//! hangs or allocates more than [`MEMORY_CAP`]. This crate depends on no type of the product. It replaces the allocator
//! of the test binary.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "only tests call this")]

mod json;
mod meter;
mod mutator;
mod run;

pub use json::Corpus;
pub use meter::most_held;
pub use mutator::Mutator;
pub use run::{Fuzzer, MEMORY_CAP};

/// Defines two tests for each function: `NAME::fuzz` for `make test`, and `NAME::long::fuzz` for `make test-long`.
#[macro_export]
macro_rules! tests {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            #[test]
            fn fuzz() {
                super::$name($crate::Fuzzer::SHORT);
            }

            mod long {
                #[test]
                fn fuzz() {
                    super::super::$name($crate::Fuzzer::LONG);
                }
            }
        }
    )+};
}

/// Returns the seed in `CARDUME_TEST_SEED`, or 1.
pub fn seed() -> u64 {
    std::env::var("CARDUME_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number as the seed"))
}

/// Returns the files of `tests/corpus/DIRECTORY` in the calling crate, ordered by name.
#[macro_export]
macro_rules! corpus {
    ($directory:expr) => {
        $crate::read_corpus(&::std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus").join($directory))
    };
}

#[doc(hidden)]
pub fn read_corpus(directory: &std::path::Path) -> Vec<Vec<u8>> {
    let files = std::fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", directory.display());
    files.iter().map(|file| std::fs::read(file).unwrap()).collect()
}
