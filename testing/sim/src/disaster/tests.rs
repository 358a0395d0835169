//! Replays each directory of `disasters` with several seeds.

use std::path::Path;

use super::{ALL, play};
use crate::testing::{seed, seeds};

/// Replays a disaster, and prints its narrative on failure.
fn does_not_happen(name: &str) {
    let disaster = ALL.iter().find(|disaster| disaster.name == name).expect("a directory of that name");
    for seed in seeds(0..4) {
        let mut narrative = Vec::new();
        if let Err(why) = disaster.play(seed, &mut |line| narrative.push(line)) {
            panic!("disasters/{name}, seed {seed}: {why}\n{}", narrative.join("\n"));
        }
    }
}

/// Defines one test per disaster, so that they run in parallel.
macro_rules! disasters {
    ($($test:ident: $name:literal;)*) => {
        const PLAYED: &[&str] = &[$($name),*];
        $(#[test]
        fn $test() {
            does_not_happen($name);
        })*
    };
}

disasters! {
    fence_loop: "fence-loop";
    flapping_links: "flapping-links";
    full_disk: "full-disk";
    one_fences_all: "one-fences-all";
    power_loss: "power-loss";
    runs_twice: "runs-twice";
    storage_hiccup: "storage-hiccup";
}

#[test]
fn every_disaster_directory_is_tested() {
    let dirs = Path::new(env!("CARGO_MANIFEST_DIR")).join("disasters");
    let mut found: Vec<String> = dirs
        .read_dir()
        .expect("directories")
        .map(|it| it.expect("entry").file_name().into_string().expect("name"))
        .collect();
    let mut known: Vec<&str> = ALL.iter().map(|disaster| disaster.name).collect();
    found.sort();
    known.sort_unstable();
    assert_eq!(found, known);
    assert_eq!(known, PLAYED);
}

/// `until`, `holds` and a time in the past can each make a script fail.
#[test]
fn steps_can_fail() {
    let head = "cluster 2 nodes and a witness, 2 instances\nuntil all instances run within 10 s\n";
    for (steps, why) in [
        ("until vm1 runs on node02 within 3 s", "line 3, \"until vm1 runs on node02 within 3 s\": at "),
        (
            "holds vm1 runs on node01\nat +1 s node01 loses power\nuntil vm1 runs on node02 within 5 s",
            "line 3, \"holds",
        ),
        (
            "holds no node is declared dead\nat +1 s node01 hangs\nuntil vm1 runs on node02 within 5 s",
            "line 3, \"holds",
        ),
        ("at +5 s node01 hangs\nat 1 s node01 goes on", "line 4, \"at 1 s node01 goes on\": at "),
        // Without a majority nothing is taken over.
        (
            "at +1 s node01 and the witness lose power\nuntil vm1 runs on node02 within 20 s",
            "line 4, \"until vm1 runs on node02 within 20 s\": at ",
        ),
    ] {
        let result = play(&format!("{head}{steps}"), seed(), &mut |_| {});
        assert!(result.as_ref().is_err_and(|found| found.starts_with(why)), "{steps}: {result:?}");
    }
}
