#![allow(clippy::unwrap_used)]

mod completeness;
mod files;
mod people;
mod plans;
mod restores;

use configuration::file::File;
use model::testing::{INSTANCE, mirrored};
use model::{State, Timestamp};
use protocol::config::Plan;
use serde_json::{Value, json};

const NOW: Timestamp = Timestamp(1_790_000_000_000_000);

/// Every secret of [`site`] has this.
const SECRET: &str = "hush";

/// Two servers with the running `vm1`, and objects of most kinds.
fn site() -> State {
    let mut state = json!(mirrored("ss", 2));
    let group = state["groups"].as_object().unwrap().keys().next().unwrap().clone();
    let (instance, uuid) = (INSTANCE.to_string(), |number| model::Uuid::from_u128(number).to_string());
    state["nodes"]["2"]["fence"] = json!({"agent": "fence_ipmilan", "options": {"password": SECRET}});
    state["networks"] = json!({uuid(5): {
        "name": "lan", "subnet": "192.0.2.0/24", "groups": {group: {"link": "br0"}}, "ctime": 0, "mtime": 0, "serial_no": 1,
        "tags": [], "settings": {"gateway": "192.0.2.1", "reserved": ["192.0.2.9"]},
    }});
    state["pools"] = json!({uuid(6): {"id": uuid(6), "name": "ceph", "storage": {"rbd": "vms"}, "excluded": []}});
    let user = |name| json!({"name": name, "key": SECRET});
    let connection = json!({"fsid": "f", "monitors": ["10.0.0.9"], "manager": user("m"), "guest": user("g")});
    let mut state: State = serde_json::from_value(state).unwrap();
    state.ceph.connection = parsed(connection);
    state.instances.get_mut(&INSTANCE).unwrap().nics = parsed(
        json!([{"uuid": uuid(7), "mac": "aa:00:00:00:00:01", "ip": "192.0.2.2", "network": uuid(5), "params": {}}]),
    );
    state.cloud_init.insert(INSTANCE, parsed(json!({"id": uuid(8), "user_data": SECRET, "users": ["ana"]})));
    state.private_osparams.instances.insert(INSTANCE, parsed(json!({"root": SECRET})));
    state.private_osparams.systems.insert("debian".into(), parsed(json!({"token": SECRET})));
    let service = json!({
        "address": "10.0.0.80:80", "udp": false, "backends": {"instance": instance}, "backend_port": 80, "weights": {},
        "sticky": false, "check": "none",
    });
    state.services.insert("www".into(), parsed(service));
    let settings = json!({
        "directory": "https://acme.invalid/", "accept_terms": true, "email": "a@example.org", "ca": "PEM",
        "domain": "example.org", "external_account": {"key_id": "id", "secret_key": SECRET},
        "challenge": {"dns_update": {"server": "ns", "key_name": "key", "secret_key": SECRET}},
    });
    state.acme = parsed(json!({"settings": settings, "revision": uuid(10)}));
    let accounts = std::sync::Arc::make_mut(&mut state.accounts);
    accounts.users.insert(
        "ana".into(),
        parsed(json!({"role": "read", "password_hash": SECRET, "ctime": 0, "mtime": 0, "expires": NOW})),
    );
    let channels = [
        json!({"webhook": {"url": SECRET}}),
        json!({"heartbeat": {"url": SECRET, "interval_s": 60}}),
        json!({"mail": {"to": "a@example.org", "server": "mx:587", "tls": "starttls", "user": "a", "password": SECRET}}),
    ];
    for (id, channel) in (1..).zip(channels) {
        let target = json!({"name": format!("alert{id}"), "channel": channel, "destination": "", "ctime": 0, "cursor": 0, "open": {}});
        state.alerts.targets.insert(model::alert::TargetId(id), parsed(target));
    }
    let sftp = |login| json!({"sftp": {"host": "nas", "host_key": "k", "user": "u", "path": "/b", "login": login}});
    let bucket = json!({"s3": {
        "endpoint": "https://s3", "region": "r", "bucket": "b", "prefix": "", "access_key": SECRET, "secret_key": SECRET,
        "session_token": SECRET,
    }});
    for (name, location) in
        [("nas", sftp(json!({"password": SECRET}))), ("keyed", sftp(json!({"private_key": SECRET}))), ("s3", bucket)]
    {
        let repository = json!({"location": location, "key": SECRET});
        let target = json!({"id": uuid(9), "repository": repository, "repository_id": name, "trusted": true, "ctime": 0, "failures": {}});
        state.backups.targets.insert(name.into(), parsed(target));
    }
    let schedule = json!({
        "target": "nas", "instances": ["vm1"], "tags": [], "interval_s": 86_400, "start": 7_200_000_000_u64, "keep": {"daily": 7},
    });
    state.backups.schedules.insert("nightly".into(), parsed(schedule));
    state
}

#[track_caller]
fn parsed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn plan_by(caller: &str, state: &State, text: &str) -> Plan {
    configuration::plan(state, caller, NOW, &File::parse(text).unwrap().document, &[], |_, _, _| Ok(())).plan
}
