//! Checks that the fuzzer detects the failures that it is meant to.

use fuzzer::{Corpus, Fuzzer, MEMORY_CAP, Mutator};
use serde_json::{Value, json};

#[test]
#[should_panic(expected = "overflow")]
fn an_overflow_is_found() {
    Fuzzer::SHORT.text(&["size=17"], |text| {
        let size = text.strip_prefix("size=").and_then(|size| size.parse::<u64>().ok());
        size.map(|size| size.checked_mul(1 << 20).expect("overflow")).is_some()
    });
}

#[test]
#[should_panic(expected = "the cap on memory")]
fn an_allocation_beyond_the_cap_is_found() {
    Fuzzer::SHORT.cases(|_| drop(std::hint::black_box(Vec::<u8>::with_capacity(MEMORY_CAP + 1))));
}

#[test]
#[should_panic(expected = "is read again")]
fn a_value_that_is_too_deep_to_be_wrapped_is_found() {
    Fuzzer::SHORT.json(&Corpus::new(vec![json!({"reason": []})]), |text| {
        let Ok(value) = serde_json::from_str::<Value>(text) else { return false };
        let wrapped = (0..12).fold(value, |inner, _| Value::Array(vec![inner])).to_string();
        serde_json::from_str::<Value>(&wrapped).expect("it is read again");
        true
    });
}

#[test]
fn the_seed_decides_the_cases() {
    let corpus = Corpus::frozen("opcode");
    let cases = |seed| {
        let mut mutator = Mutator::new(seed);
        (0..20).map(|_| mutator.json(&corpus)).collect::<Vec<_>>()
    };
    assert!(cases(7) == cases(7) && cases(7) != cases(8));
}
