//! Plays `docs/operating/beowulf.md`, and checks each result of its MPI job with a sieve.

use std::collections::{BTreeMap, BTreeSet};

use tempfile::TempDir;

use crate::support::*;

const GUESTS: [&str; 3] = ["mpi1", "mpi2", "mpi3"];
/// The numbers that the job examines for each line of its output.
const ROUND: usize = 1_000_000;

fn blocks<const N: usize>(page: &str, language: &str) -> [String; N] {
    let blocks = page.split("```").skip(1).step_by(2).filter_map(|it| it.strip_prefix(language)?.strip_prefix('\n'));
    blocks.map(str::to_owned).collect::<Vec<_>>().try_into().expect("as many blocks as the test plays")
}

/// Returns the number of primes below each multiple of [`ROUND`].
fn sieve(rounds: usize) -> Vec<usize> {
    let (mut is_composite, mut count, mut counts) = (vec![false; rounds * ROUND + 1], 0, Vec::new());
    for number in 2..is_composite.len() {
        if !is_composite[number] {
            count += 1;
            is_composite.iter_mut().skip(number * number).step_by(number).for_each(|it| *it = true);
        }
        counts.extend((number % ROUND == 0).then_some(count));
    }
    counts
}

fn check_results(output: &str) {
    let totals: Vec<&str> = output.lines().filter(|line| line.contains("primes below")).collect();
    let counts = sieve(totals.len());
    let expected = counts.iter().zip(1..).map(|(count, round)| format!("{count} primes below {}", round * ROUND));
    assert_eq!(totals, expected.collect::<Vec<_>>());
    let shares = output.lines().filter_map(|line| line.split_once(" found "));
    let shares: BTreeMap<&str, usize> = shares.map(|(guest, count)| (guest, count.parse().unwrap())).collect();
    assert!(shares.keys().eq(&GUESTS) && shares.values().all(|count| *count > 0), "{shares:?}");
    assert_eq!(counts.last(), Some(&shares.values().sum()));
}

#[test]
fn an_mpi_job_on_three_guests_counts_right_while_one_migrates() {
    let page = std::fs::read_to_string("../../docs/operating/beowulf.md").unwrap();
    let [image, create, copy, job, migrate, finish, remove] = blocks(&page, "sh");
    let [program] = blocks(&page, "c");
    // Nodes have a private /tmp.
    let home = TempDir::with_prefix_in("cardume-home-", "/var/tmp").unwrap();
    std::fs::write(home.path().join("primes.c"), program).unwrap();
    // Nodes reach no package mirror, so scripts/test-long.sh has run this block.
    assert_eq!(image, "scripts/beowulf-image.sh .\n");
    for file in ["mpi.qcow2", "mpi.key"] {
        std::fs::copy(test_image(file), home.path().join(file)).unwrap();
    }

    // MPICH keeps every guest's CPU busy.
    let cluster = form(up(3, false), &["--lease=10000"]);
    let script = |block: &str| format!("set -e; cd {}\n{block}", home.path().display());
    let play = |block: &str| cluster.ok("node01", &script(block));
    let nodes = || GUESTS.map(|guest| cluster.nodes_running(guest).concat());
    play(&create);
    let apart = nodes();
    assert_eq!(apart.iter().map(String::as_str).collect::<BTreeSet<_>>(), ["node01", "node02", "node03"].into());
    play(&copy);

    let job = script(&format!("exec >output 2>&1\n{job}"));
    let mut job = cluster.at("node01").command(["sh", "-c", &job]).spawn().unwrap();
    let output = || std::fs::read_to_string(home.path().join("output")).unwrap_or_default();
    let rounds = || output().matches("primes below").count();
    let mut wait_for_rounds = |count| {
        eventually("the job advances", || {
            assert!(!job.has_exited(), "{}", output());
            rounds() >= count
        });
    };
    wait_for_rounds(1);
    play(&migrate);
    assert_ne!(nodes()[1], apart[1]);
    // The guest may have done its part of the next round before it moved.
    wait_for_rounds(rounds() + 3);
    play(&finish);
    assert!(job.finish(WAIT_TIMEOUT).unwrap().status.success(), "{}", output());
    assert_eq!(nodes(), apart);
    println!("{}", output());
    check_results(&output());
    assert!(page.contains(&format!("`{} primes below {}`", sieve(10)[9], 10 * ROUND)));

    play(&remove);
    cluster.assert_healthy("node01");
}
