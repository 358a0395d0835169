//! A guest keeps writing while a reader sends the largest requests at the maximum rate.

use std::thread;

use model::limits::*;
use serde_json::{Map, Value, json};

use super::{Daemons, MAX_ANSWERED_SIZE, assert_commits_and_agrees};
use crate::http::{Request, User};
use crate::monitor::GuestMonitor;
use crate::support::*;

/// The concurrent connections to each server, which exceed its daemon's threads.
const CONNECTIONS: usize = 3;

/// Returns requests for the `read` role, each as large as some limit allows, and whether each is valid.
fn largest_requests() -> Vec<(Request, bool)> {
    let most = READ_REQUEST_SIZE.value - 1024;
    let storage = |body: Value| Request::new("GET", "/2/nodes/node01/storage", body);
    let named = |length: usize| storage(json!({"output_fields": ["name"], "name": "x".repeat(length)}));
    // All parameters are unknown, and the required one is missing.
    let unknown = |count: usize, value: Value| {
        storage((0..count).map(|index| (format!("k{index}"), value.clone())).collect::<Map<_, _>>().into())
    };
    let parameters = OPCODE_PARAMETERS.value - 2;
    let any = |count: usize, term: Value| [vec![json!("|")], vec![term; count]].concat();
    let repeated = ["ops", "opresult", "oplog"].repeat(QUERY_FIELD_REPEATS.value).into_iter().map(str::to_owned);
    let fields: Vec<String> =
        repeated.chain((0..).map(|index| format!("f{index}"))).take(QUERY_FIELDS.value - 1).collect();
    let terms = any(FILTER_TERMS.value - 1, json!(["!=", "id", 0]));
    let patterns = any(FILTER_PATTERNS.value, json!(["=~", "name", "(v|m)?[a-z0-9]{1,500}$"]));
    let reason = "x".repeat(REASON_LENGTH.value - 16);
    vec![
        (unknown(most / 12, json!(0)), false),
        (unknown(parameters, json!(vec![0; JSON_VALUES.value / parameters - 2])), false),
        (named(most), false),
        (named(NAME_LENGTH.value), true),
        (Request::new("GET", format!("/2/instances/vm1/info?reason={reason}"), ""), true),
        (Request::new("PUT", "/2/query/job", json!({"fields": fields, "qfilter": terms})), true),
        (Request::new("PUT", "/2/query/instance", json!({"fields": ["name"], "qfilter": patterns})), true),
        (Request::new("GET", "/2/jobs?bulk=1", ""), true),
    ]
}

fn flood(rounds: usize) {
    let cluster = formed_with_defaults();
    let reader = User::with_role(&cluster, "read");
    let mut monitor = GuestMonitor::create_guest(&cluster, "node01");
    let mut writes = start_workload(&cluster, "node01");
    let (daemons, requests) = (Daemons::watch(&cluster), largest_requests());

    let send = |node: &str| {
        let node = cluster.at(node);
        for _ in 0..rounds {
            for (request, is_valid) in &requests {
                match (reader.send(&node, request), is_valid) {
                    (Ok((200, _)), true) | (Ok((400 | 413, _)), false) => {}
                    // The request hit a rate or concurrency limit.
                    (Ok((429 | 503, body)), _) if body.contains("limit") => {}
                    (Err(_), false) if request.size() > MAX_ANSWERED_SIZE => daemons.assert_undisturbed(),
                    (response, _) => {
                        daemons.assert_undisturbed();
                        panic!("{}\n{response:?}", request.summary());
                    }
                }
            }
        }
    };
    thread::scope(|scope| {
        let nodes = ["node01", "node02"].repeat(CONNECTIONS);
        let senders: Vec<_> = nodes.into_iter().map(|node| scope.spawn(move || send(node))).collect();
        while !senders.iter().all(|sender| sender.is_finished()) {
            writes = wait_for_writes(&cluster, writes);
            thread::sleep(std::time::Duration::from_millis(200));
        }
    });

    daemons.assert_undisturbed();
    let changes = monitor.runs.snapshot().changes;
    assert!(changes.iter().all(|change| change.running), "the guest was paused: {changes:#?}");
    assert_commits_and_agrees(&cluster);
    monitor.assert_sound();
}

#[test]
fn a_guest_keeps_writing_while_a_reader_sends_the_largest_requests() {
    flood(2);
}

mod long {
    #[test]
    fn a_guest_keeps_writing_during_a_long_flood() {
        super::flood(20);
    }
}
