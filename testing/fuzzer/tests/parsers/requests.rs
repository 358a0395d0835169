//! Fuzzes user input: opcodes, requests and query filters.

use fuzzer::{Corpus, Fuzzer};
use protocol::Opcode;
use protocol::filter::Filter;
use protocol::wire::{Request, Submit};
use serde_json::{Map, Value, json};

fuzzer::tests!(opcode_parameters, job_options, local_requests, filters_as_json, filters_as_text);

/// An accepted opcode is stored in a job, so it must round-trip.
fn opcode_parameters(fuzzer: Fuzzer) {
    fuzzer.times(3).json(&Corpus::frozen("opcode"), |text| {
        let Ok(mut parameters) = serde_json::from_str::<Map<String, Value>>(text) else { return false };
        let Some(Value::String(id)) = parameters.remove("OP_ID") else { return false };
        let Ok(opcode) = Opcode::read(&id, parameters) else { return false };
        assert!(id.ends_with(opcode.summary().split('(').next().unwrap()));
        assert_eq!(serde_json::from_value::<Opcode>(json!(opcode)).unwrap(), opcode);
        true
    });
}

fn job_options(fuzzer: Fuzzer) {
    let samples = vec![
        json!({"priority": -10, "depends": [[17, ["success"]], [-1, []]], "reason": "maintenance"}),
        json!({"reason": [["gnt:user", "maintenance", 1]], "debug_level": 0, "dry_run": false}),
    ];
    fuzzer.json(&Corpus::new(samples), |text| {
        let Ok(mut options) = serde_json::from_str(text) else { return false };
        Submit::default().take_from(&mut options, &[model::JobId(3)]).is_ok()
    });
}

fn local_requests(fuzzer: Fuzzer) {
    fuzzer.messages::<Request>("api-request");
}

/// Evaluates a filter on values of every kind. Returns whether it was parsed.
fn evaluates(filter: Result<Filter, String>) -> bool {
    let Ok(filter) = filter else { return false };
    filter.fields();
    for value in [json!(null), json!(1.5), json!("node01"), json!(["web"])] {
        filter.holds(&|_| Some(value.clone()));
    }
    true
}

fn filters_as_json(fuzzer: Fuzzer) {
    let samples = vec![
        json!(["&", ["=", "name", "vm1"], ["!", ["?", "oper_state"]]]),
        json!(["|", [">=", "be/maxmem", 128], ["=[]", "tags", "web"], ["=~", "name", "^(vm|db)\\d{1,3}$"]]),
    ];
    fuzzer.json(&Corpus::new(samples), |text| {
        serde_json::from_str(text).is_ok_and(|value| evaluates(Filter::from_wire(&value)))
    });
}

fn filters_as_text(fuzzer: Fuzzer) {
    let samples = [
        "name == 'vm1' and not (oper_state or be/maxmem >= 128)",
        r#""web" not in tags or name =~ m/^(vm|db)\d{1,3}$/i"#,
        "name =* 'vm*.example.?om' and !offline",
    ];
    fuzzer.times(3).text(&samples, |text| evaluates(protocol::filter::parse(text)));
}
