//! Runs cases under the memory and time limits, and reports failures.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Corpus, Mutator, most_held, seed};

/// The bytes that one case may hold. Its input is at most a few hundred KiB.
pub const MEMORY_CAP: usize = 64 << 20;

/// A case that takes this long counts as hung. This is not a speed test: most take less than a millisecond.
const CASE_TIMEOUT: Duration = Duration::from_secs(60);

thread_local! {
    /// The location and message of the first panic in the current case. `None` outside a case.
    static PANIC: RefCell<Option<Option<(String, String)>>> = const { RefCell::new(None) };
    /// The start of the current case's input.
    static INPUT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// A fuzz test runner, with its number of cases.
#[derive(Clone, Copy, Debug)]
pub struct Fuzzer(usize);

impl Fuzzer {
    /// For `make test`.
    pub const SHORT: Self = Self(300);
    /// For `make test-long`.
    pub const LONG: Self = Self(3000);

    /// Multiplies the number of cases, for a fast parser.
    #[must_use]
    pub fn times(self, factor: usize) -> Self {
        Self(self.0 * factor)
    }

    /// Runs all cases, then fails with the first case for each location that panicked. A caught panic, as in a task,
    /// counts too. Only this thread's panics and memory are observed.
    #[track_caller]
    pub fn cases(self, mut case: impl FnMut(&mut Mutator)) {
        record_panics();
        println!("CARDUME_TEST_SEED={}", seed());
        let (progress, mut seeds, mut faults) = (watchdog(), Mutator::new(seed()), BTreeMap::new());
        for number in 0..self.0 {
            progress.send(number).unwrap();
            PANIC.set(Some(None));
            let mut mutator = Mutator::new(seeds.number());
            let held = most_held(|| drop(panic::catch_unwind(AssertUnwindSafe(|| case(&mut mutator)))));
            let over_cap =
                || (held > MEMORY_CAP).then(|| ("the cap on memory".into(), format!("it held {held} bytes")));
            let input = INPUT.take();
            if let Some((place, message)) = PANIC.take().flatten().or_else(over_cap) {
                faults.entry(place).or_insert_with(|| format!("case {number}: {message:.600}\n  input: {input}"));
            }
        }
        let report: Vec<String> = faults.iter().map(|(place, fault)| format!("{place}, {fault}")).collect();
        assert!(report.is_empty(), "with CARDUME_TEST_SEED={}:\n{}", seed(), report.join("\n"));
    }

    /// Passes each input from `make` to `parse`, which returns whether it accepted the input. At least one must be
    /// accepted, or all cases would have stopped at the first check.
    #[track_caller]
    pub fn inputs<T: AsRef<[u8]>>(self, mut make: impl FnMut(&mut Mutator) -> T, mut parse: impl FnMut(&T) -> bool) {
        let mut accepted = 0;
        self.cases(|mutator| {
            let input = make(mutator);
            show(input.as_ref());
            accepted += usize::from(parse(&input));
        });
        assert!(accepted > 0, "none of {} inputs was accepted", self.0);
    }

    /// Like [`Self::inputs`], with valid texts and their mutations.
    #[track_caller]
    pub fn text(self, samples: &[impl AsRef<str>], mut parse: impl FnMut(&str) -> bool) {
        for sample in samples.iter().map(AsRef::as_ref) {
            assert!(parse(sample), "the sample {sample:?} is refused");
        }
        let make = |mutator: &mut Mutator| match mutator.once_in(50) {
            true => mutator.pick(samples).as_ref().to_owned(),
            false => mutator.text(samples),
        };
        self.inputs(make, |text| parse(text));
    }

    /// Like [`Self::inputs`], with mutated JSON values.
    #[track_caller]
    pub fn json(self, corpus: &Corpus, mut parse: impl FnMut(&str) -> bool) {
        let make = |mutator: &mut Mutator| match mutator.once_in(50) {
            true => mutator.pick(&corpus.samples).to_string(),
            false => mutator.json(corpus),
        };
        self.inputs(make, |text| parse(text));
    }

    /// Checks that any accepted `T` serializes to JSON that is accepted again and serializes identically.
    #[track_caller]
    pub fn round_trip<T: Serialize + DeserializeOwned>(self, corpus: &Corpus) {
        self.json(corpus, |text| {
            let Ok(read) = serde_json::from_str::<T>(text) else { return false };
            let written = serde_json::to_string(&read).unwrap();
            let again: T = serde_json::from_str(&written).expect("what was written is read again");
            assert!(serde_json::to_string(&again).unwrap() == written, "it is written differently the second time");
            true
        });
    }

    /// Runs [`Self::round_trip`] on the frozen samples of a message.
    #[track_caller]
    pub fn messages<T: Serialize + DeserializeOwned>(self, name: &str) {
        self.round_trip::<T>(&Corpus::frozen(name));
    }
}

fn show(input: &[u8]) {
    INPUT.set(format!("{} bytes: {}", input.len(), input[..input.len().min(1000)].escape_ascii()));
}

fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let place = info.location().map(ToString::to_string).unwrap_or_default();
            let message = info.payload_as_str().unwrap_or_default().to_owned();
            PANIC.with_borrow_mut(|case| match case {
                Some(first) => _ = first.get_or_insert((place, message)),
                None => usual(info),
            });
        }));
    });
}

/// Starts a thread that receives the number of each case and aborts the process if one hangs.
fn watchdog() -> mpsc::Sender<usize> {
    let (progress, cases) = mpsc::channel();
    std::thread::spawn(move || {
        let mut current = 0;
        loop {
            match cases.recv_timeout(CASE_TIMEOUT) {
                Ok(number) => current = number,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    // Not `eprintln!`, whose output the test harness captures.
                    let _ = writeln!(std::io::stderr(), "case {current} did not end within {CASE_TIMEOUT:?}");
                    std::process::abort();
                }
            }
        }
    });
    progress
}
