//! Runs cases under the caps, and reports what went wrong.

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

/// Bytes that one case may hold. Its input has at most a few hundred KiB.
pub const MEMORY_CAP: usize = 64 << 20;

/// A case that takes this long hangs. It is no measure of speed: most take less than a millisecond.
const CASE_TIMEOUT: Duration = Duration::from_secs(60);

thread_local! {
    /// The place and the message of the first panic in the current case. `None` outside of a case.
    static PANIC: RefCell<Option<Option<(String, String)>>> = const { RefCell::new(None) };
    /// The beginning of the current case's input.
    static INPUT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// How many cases a test runs.
#[derive(Clone, Copy, Debug)]
pub struct Fuzzer(usize);

impl Fuzzer {
    /// For `make test`.
    pub const SHORT: Self = Self(300);
    /// For `make test-long`.
    pub const LONG: Self = Self(3000);

    /// With more cases, for a parser that is quick.
    #[must_use]
    pub fn times(self, factor: usize) -> Self {
        Self(self.0 * factor)
    }

    /// Runs the cases, and then fails with the first one for each place that panicked. A panic that was caught, as in a
    /// task, counts too. Only this thread's panics and memory are seen.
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

    /// Gives `parse` what `make` makes. `parse` returns whether it took the input for valid; it has to do so at times, or
    /// the cases end at its first check.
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

    /// As [`Self::inputs`], with valid texts and their mutations.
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

    /// As [`Self::inputs`], with the mutations of JSON values.
    #[track_caller]
    pub fn json(self, corpus: &Corpus, mut parse: impl FnMut(&str) -> bool) {
        let make = |mutator: &mut Mutator| match mutator.once_in(50) {
            true => mutator.pick(&corpus.samples).to_string(),
            false => mutator.json(corpus),
        };
        self.inputs(make, |text| parse(text));
    }

    /// Whatever is read as a `T` is written as something that is read again, and then written the same.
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

    /// [`Self::round_trip`] with the frozen samples of a message.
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

/// Is sent the number of each case as it begins, and ends the process if one hangs.
fn watchdog() -> mpsc::Sender<usize> {
    let (progress, cases) = mpsc::channel();
    std::thread::spawn(move || {
        let mut current = 0;
        loop {
            match cases.recv_timeout(CASE_TIMEOUT) {
                Ok(number) => current = number,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    // Not `eprintln!`, whose output the test harness holds back.
                    let _ = writeln!(std::io::stderr(), "case {current} did not end within {CASE_TIMEOUT:?}");
                    std::process::abort();
                }
            }
        }
    });
    progress
}
