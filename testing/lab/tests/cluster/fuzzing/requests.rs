//! Generates requests: each starts as a valid one for the lab's objects, taken from a frozen sample or the OpenAPI
//! document, and is then mutated.
//!
//! Requests that legitimately stop the cluster or its queue, run a program, or name a file are excluded. All addresses
//! are the lab's own, and no name is resolved.

use std::collections::BTreeSet;
use std::net::IpAddr;

use fuzzer::{Corpus, Mutator};
use model::limits::{JSON_DEPTH, REQUEST_SIZE};
use protocol::op::Definition;
use protocol::wire::CALL_PATH;
use serde_json::{Map, Value, json};

use crate::http::Request;

/// The prefixes of the opcodes that are sent.
const OPCODES: [&str; 17] = [
    "OP_BACKUP_",
    "OP_CLUSTER_REDIST_CONF",
    "OP_CLUSTER_SET_PARAMS",
    "OP_CLUSTER_VERIFY",
    "OP_GROUP_",
    "OP_INSTANCE_",
    "OP_NETWORK_",
    "OP_NODE_EVACUATE",
    "OP_NODE_MIGRATE",
    "OP_NODE_MODIFY_STORAGE",
    "OP_NODE_QUERY",
    "OP_QUEUE_CHANGE_PRIORITY",
    "OP_QUEUE_DELETE_FILTER",
    "OP_QUEUE_REPLACE_FILTER",
    "OP_REPAIR_NODE_STORAGE",
    "OP_TAGS_",
    "OP_WATCHER_",
];

/// The calls on the local socket that are sent, besides those with opcodes.
const CALLS: &str = "status why ha_bound ha_plan ha_status job cancel_job kill_job archive_job query cluster_info \
                     cluster_settings node_info instance_info disks uptime users change_user";

/// Parameters whose name contains one of these are removed.
const EXCLUDED_PARAMETERS: &str = "path dir file program script adopt vg hypervisor lease candidate max_running paused";

/// Returns valid values by parameter name. For a list parameter, they are its elements.
fn valid_values() -> Vec<(&'static str, Value)> {
    let filter = json!(["|", ["=", "name", "vm1"], ["!", ["=~", "name", "^node"]]]);
    vec![
        ("instance instance_name instances new_name", json!(["vm1", "vm1", "vm2", "vm2", "vm3"])),
        ("node node_name nodes pnode src_node", json!(["node01", "node02"])),
        ("snode target_node remote_node old_secondary", json!(["node02", "node01"])),
        ("name names", json!(["vm1", "node01", "lan", "default"])),
        ("group group_name target_groups", json!(["default", "spare"])),
        ("network_name", json!(["lan", "wan"])),
        ("network", json!(["lan", "10.0.0.0/24"])),
        ("ip", json!(["pool", "10.0.0.99"])),
        ("mac", json!(["auto", "aa:00:00:00:00:01"])),
        ("mac_prefix", json!(["aa:00:01"])),
        ("link network_link", json!(["br0"])),
        ("network_mode", json!(["bridged"])),
        ("vlan network_vlan", json!(["7", ":7:8"])),
        ("os os_name os_type", json!(["noop"])),
        ("disk_template storage_type", json!(["file", "diskless", "drbd"])),
        ("enabled_disk_templates", json!(["file", "diskless", "drbd"])),
        ("disk index", json!([0])),
        ("size amount", json!([16])),
        ("job job_id id", json!([1, 2, 9, 30])),
        ("uuid", json!(["00000000-0000-0000-0000-00000000f101"])),
        ("resource", json!(["instance", "node", "job", "group", "network", "filter", "lock", "os", "export"])),
        ("fields output_fields", json!(["name", "status", "id", "ops", "tags", "size"])),
        ("qfilter", json!([filter])),
        ("predicates", json!([["opcode", filter], ["jobid", [">", "id", "watermark"]]])),
        ("reason_trail", json!([["gnt:user", "test", 1]])),
        ("beparams", json!([{"memory": 128}, {"vcpus": 2, "maxmem": "1g"}])),
        ("nicparams", json!([{"link": "br0"}])),
        ("ndparams", json!([{"spindle_count": 2}])),
        ("hvparams osparams os_hvp", json!([{}, {"noop": {}}])),
    ]
}

pub struct Generator {
    valid: Vec<(&'static str, Value)>,
    opcodes: Vec<Value>,
    calls: Vec<Value>,
    /// The method, path and OpenAPI description of each route.
    routes: Vec<(String, String, Value)>,
    /// The source of fragments for mutations.
    corpus: Corpus,
}

impl Generator {
    pub fn new(openapi: &Value) -> Self {
        let is_sent = |id: &Value| OPCODES.iter().any(|start| id.as_str().unwrap().starts_with(start));
        let mut opcodes = Corpus::frozen("opcode").samples;
        opcodes.retain(|opcode| is_sent(&opcode["OP_ID"]));
        let mut calls = Corpus::frozen("api-request").samples;
        calls.retain(|call| CALLS.split(' ').any(|name| call["call"] == name));
        let mut routes = Vec::new();
        // A stream's response never ends. It has the arguments of `/2/events`.
        // Wrong passwords would lock the fuzzer out. A backup target names a directory or an address.
        let is_sent_to =
            |path: &str| !["/2/events/stream", "/2/backups/targets"].contains(&path) && !path.starts_with("/2/session");
        for (path, methods) in openapi["paths"].as_object().unwrap().iter().filter(|it| is_sent_to(it.0)) {
            let sent =
                methods.as_object().unwrap().iter().filter(|(_, route)| route.get("x-opcode").is_none_or(is_sent));
            routes.extend(sent.map(|(method, route)| (method.clone(), path.clone(), route.clone())));
        }
        let corpus = Corpus::new([&opcodes[..], &calls].concat());
        Self { valid: valid_values(), opcodes, calls, routes, corpus }
    }

    /// Generates a request for the local socket.
    pub fn local(&self, mutator: &mut Mutator) -> Request {
        let mut call = if mutator.once_in(3) {
            let sample = mutator.pick(&self.calls);
            self.filled(mutator, "", sample)
        } else {
            let ops: Vec<Value> = (0..=mutator.below(4) / 3).map(|_| self.opcode(mutator, None)).collect();
            submission(if mutator.once_in(5) { "try" } else { "submit" }, ops)
        };
        self.mutate(mutator, &mut call);
        confine(&mut call);
        Request::new("POST", CALL_PATH, serialized(mutator, &call))
    }

    /// Generates local requests in which each list of each opcode in turn is nested as deeply as our limit allows, and
    /// as serde_json allows. Few lists accept arbitrary values, so random mutation would rarely hit them.
    pub fn deepest(&self, mutator: &mut Mutator) -> Vec<Request> {
        let mut lists = BTreeSet::new();
        for opcode in &self.opcodes {
            let parameters = opcode.as_object().unwrap().iter().filter(|(_, value)| value.is_array());
            lists.extend(parameters.map(|(name, _)| (opcode["OP_ID"].as_str().unwrap(), name)));
        }
        let mut requests = Vec::new();
        for (id, list) in lists {
            for depth in [JSON_DEPTH.value, 127] {
                let mut opcode = self.opcode(mutator, Some(id));
                // The request, its opcode list and the opcode account for three levels.
                opcode[list] = (3..depth).fold(json!(0), |inner, _| Value::Array(vec![inner]));
                let mut call = submission("submit", vec![opcode]);
                confine(&mut call);
                requests.push(Request::new("POST", CALL_PATH, call));
            }
        }
        requests
    }

    /// Generates a RAPI request.
    pub fn remote(&self, mutator: &mut Mutator) -> Request {
        let (method, path, route) = mutator.pick(&self.routes);
        let schema = &route["requestBody"]["content"]["application/json"]["schema"];
        let mut body = match route["x-opcode"].as_str() {
            Some(id) => self.opcode(mutator, Some(id)),
            None => self.filled(mutator, "", &json!({"fields": ["", ""], "qfilter": null})),
        };
        let is_taken =
            |name: &str| schema["properties"].get(name).is_some() || (path.ends_with("/wait") && name == "fields");
        body.as_object_mut().unwrap().retain(|name, _| is_taken(name));
        let mut case = json!({"path": {}, "query": {}, "body": body});
        for parameter in route["parameters"].as_array().unwrap() {
            let (name, place) = (parameter["name"].as_str().unwrap(), parameter["in"].as_str().unwrap());
            let usual = if parameter["schema"]["type"] == "integer" { json!(mutator.below(2)) } else { json!("web") };
            if place == "path" || !mutator.once_in(3) {
                case[place][name] = self.filled(mutator, name, &usual);
            }
        }
        let part = *mutator.pick(&["path", "query", "body", "body", "body"]);
        self.mutate(mutator, &mut case[part]);
        if let Some(body) = case["body"].as_object_mut() {
            body.insert("OP_ID".into(), route["x-opcode"].clone());
        }
        confine(&mut case);
        case["body"].as_object_mut().map(|body| body.remove("OP_ID"));

        let segment = |segment: &str| match segment.strip_prefix('{') {
            Some(name) => escaped(&case["path"][name.trim_end_matches('}')]),
            None => segment.to_owned(),
        };
        let mut url = path.split('/').map(segment).collect::<Vec<_>>().join("/") + "?";
        for (name, values) in case["query"].as_object().into_iter().flatten() {
            for value in values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice) {
                url += &format!("{}={}&", escaped(&json!(name)), escaped(value));
            }
        }
        let body = if case["body"] == json!({}) { String::new() } else { serialized(mutator, &case["body"]) };
        Request::new(method, url, body)
    }

    /// Mutates most requests. The valid ones bring the cluster into states in which later requests get further.
    fn mutate(&self, mutator: &mut Mutator, value: &mut Value) {
        if !mutator.once_in(4) {
            mutator.mutate(value, &self.corpus);
        }
    }

    /// Generates an opcode with its required parameters and a few others.
    fn opcode(&self, mutator: &mut Mutator, id: Option<&str>) -> Value {
        let samples: Vec<_> = self.opcodes.iter().filter(|opcode| id.is_none_or(|id| opcode["OP_ID"] == id)).collect();
        let mut opcode = (*mutator.pick(&samples)).clone();
        let schema = Definition::of(opcode["OP_ID"].as_str().unwrap()).unwrap().schema();
        let is_needed = |name: &str| {
            ["OP_ID", "os_type", "disk_template", "predicates", "reason_trail"].contains(&name)
                || schema["required"].as_array().is_some_and(|required| required.contains(&json!(name)))
        };
        opcode.as_object_mut().unwrap().retain(|name, _| is_needed(name) || mutator.once_in(3));
        self.filled(mutator, "", &opcode)
    }

    /// Substitutes the lab's objects into a sample.
    fn filled(&self, mutator: &mut Mutator, name: &str, sample: &Value) -> Value {
        let valid = self.valid.iter().find(|(names, _)| names.split(' ').any(|known| known == name));
        match (sample, valid) {
            (Value::Array(items), _) => items.iter().map(|item| self.filled(mutator, name, item)).collect(),
            (Value::Object(members), _) if !name.ends_with("params") && name != "os_hvp" || valid.is_none() => {
                members.iter().map(|(name, member)| (name.clone(), self.filled(mutator, name, member))).collect()
            }
            (_, Some((_, values))) => mutator.pick(values.as_array().unwrap()).clone(),
            _ => sample.clone(),
        }
    }
}

fn submission(call: &str, ops: Vec<Value>) -> Value {
    json!({"call": call, "ops": ops, "priority": 0, "depends": [], "reason": [["gnt:user", "test", 1]]})
}

/// Rewrites a mutated request so that it can affect only the lab.
fn confine(value: &mut Value) {
    match value {
        Value::String(text) => match text.split('/').next().unwrap().parse::<IpAddr>() {
            Ok(_) if text == "10.0.0.0/24" => {}
            Ok(_) => *text = if text.contains('/') { "10.0.0.0/24" } else { "10.0.0.99" }.into(),
            Err(_) => *text = text.replace('/', "_"),
        },
        Value::Array(items) => items.iter_mut().for_each(confine),
        Value::Object(members) => {
            members.retain(|name, _| !EXCLUDED_PARAMETERS.split(' ').any(|part| name.contains(part)));
            for (name, member) in members.iter_mut() {
                // A disk must be either small or too large for any host.
                let could_fill = member.as_u64().is_some_and(|mib| (128..1 << 31).contains(&mib));
                if could_fill && ["size", "amount"].contains(&name.as_str()) {
                    *member = json!(16);
                }
                confine(member);
            }
            match members.get("OP_ID").and_then(Value::as_str) {
                Some("OP_INSTANCE_CREATE" | "OP_INSTANCE_RENAME") => without_lookups(members),
                // A fake guest never boots, so the job would wait for its whole timeout.
                Some("OP_INSTANCE_TEST_BOOT") => drop(members.insert("timeout".into(), json!(1))),
                Some("OP_INSTANCE_MULTI_ALLOC") => {
                    let instances = members.get_mut("instances").and_then(Value::as_array_mut).into_iter().flatten();
                    instances.filter_map(Value::as_object_mut).for_each(without_lookups);
                }
                _ => {}
            }
        }
        _ => {}
    }
}

fn without_lookups(parameters: &mut Map<String, Value>) {
    parameters.extend(["name_check", "ip_check"].map(|name| (name.to_owned(), json!(false))));
}

/// Serializes a request, occasionally truncated, nested beyond any parser's limit, or oversized.
fn serialized(mutator: &mut Mutator, value: &Value) -> String {
    let text = value.to_string();
    match mutator.below(100) {
        0 | 1 => text.chars().take(mutator.below(text.len())).collect(),
        2 => "[".repeat(mutator.repetitions(1)) + &text,
        3 => text + &" ".repeat(REQUEST_SIZE.value),
        _ => text,
    }
}

/// Percent-encodes a value for a URL.
fn escaped(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    percent_encoding::utf8_percent_encode(&text, percent_encoding::NON_ALPHANUMERIC).to_string()
}
