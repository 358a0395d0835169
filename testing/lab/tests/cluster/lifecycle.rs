//! Random operations on two clusters leave the data that a model predicts.

use lab::lifecycle::{Lifecycle, draw};
use lab::{Config, LabLock};

use crate::support::*;

fn run(seed: u64, count: usize, without: &[String]) {
    let lock = LabLock::shared().unwrap();
    let config = Config { dir: lock.dir().into(), binary: binary(), ..Config::default() };
    let logs = std::env::temp_dir().join(format!("cardume-lifecycle-{seed}"));
    // Replays could outlast the test's timeout, which would lose the report.
    let lifecycle = Lifecycle { config, replays: 0, logs, keep: false };
    let report = lifecycle.run(&draw(seed, count, without), &mut |line| println!("{line}")).unwrap();
    if let Some(failure) = report.failure {
        let command = format!("cardume lab lifecycle --seed {seed} --operations {count}");
        let command = without.iter().fold(command, |command, kind| format!("{command} --without {kind}"));
        panic!("{failure}\nThe logs are in {}. '{command}' shortens the sequence.", lifecycle.logs.display());
    }
    assert_eq!(report.passed.values().sum::<usize>(), count);
}

#[test]
fn a_fixed_sequence_leaves_the_right_data() {
    // Of the first 99 seeds, this one draws the most kinds of operations. Those left out mostly wait for timers.
    run(7, 120, &["power-on-unattended", "cut-replication", "heal-replication"].map(String::from));
}

mod long {
    use super::*;

    /// The number of operations, unless `CARDUME_TEST_OPERATIONS` is set.
    const OPERATIONS: usize = 500;

    #[test]
    fn a_random_sequence_leaves_the_right_data() {
        let count = std::env::var("CARDUME_TEST_OPERATIONS");
        run(seed(), count.map_or(OPERATIONS, |count| count.parse().expect("a number of operations")), &[]);
    }
}
