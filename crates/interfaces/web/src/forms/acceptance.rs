//! Sends every form, filled in, to the real remote API. That refuses unknown keys, and so checks what the compiler
//! can't: that a field is bound to the type of its own operation, and that serde spells the key as the binding does.

use std::sync::{Arc, Mutex};

use axum::http::{Extensions, StatusCode};
use model::user::UserRole;
use protocol::Failure;
use protocol::handle::{Answer, Console, Handle};
use protocol::op::{Access, InstanceCreate, OpId};
use protocol::operation::Operation;
use protocol::users::{Claim, Credential, SESSION_PREFIX};
use protocol::wire::Request;
use serde_json::{Value, json};

use super::definition::{Action, Field, Kind, Owner};
use super::draft::Draft;
use super::testing::Form;
use crate::client::{Client, Error};
use crate::values::Values;

const RULE: &str = "in allow tcp 22";

/// The values of the fields that don't take just any: how the action's ID begins, the field, and the value.
const SAMPLES: &[(&str, &str, &str)] = &[
    ("", "extra", "10.0.0.0/24"),
    ("", "gateway", "10.2.0.1"),
    ("", "nameservers", "10.2.0.53"),
    ("", "system", "image:debian"),
    ("", "template", "drbd"),
    ("cluster-", "enabled_disk_templates", "drbd"),
    ("cluster-", "policy", r#"{"minmax": [{"min": {"cpu-count": 1}, "max": {"cpu-count": 8}}]}"#),
    ("cluster-", "templates", "drbd"),
    ("cluster-disks", "name", "drbd"),
    ("firewall-", "except", "10.0.0.5"),
    ("firewall-", "new", RULE),
    ("firewall-", "peers", "10.0.0.0/24"),
    ("firewall-", "protocol", "tcp"),
    ("firewall-", "rule", RULE),
    ("firewall-", "rules", RULE),
    ("instance-grow", "disk", "0"),
    ("instance-import", "planning", r#"{"source": {"from": "file", "node": "x", "path": "/x.vmx"}}"#),
    ("job-", "name", "17"),
    ("network-", "reserved", "10.2.0.2"),
    ("network-", "subnet", "10.2.0.0/24"),
    ("node-", "address", "10.0.0.8"),
    ("node-", "link", "10.0.1.8"),
    ("schedule-", "at", "02:00"),
    ("schedule-", "zone", "UTC"),
    ("service-", "address", "10.0.0.81:80"),
    ("service-", "check", "tcp:80"),
    ("service-", "weights", "web1=2"),
    ("user-", "expires", "90d"),
    ("user-create", "expires", ""),
    ("admin-expiry", "expires", "90d"),
    ("target-disk", "disk", "00000000-0000-4000-8000-000000000002"),
    // Each of these excludes another field.
    ("import-connect", "ssh_key", ""),
    ("instance-", "user_data", ""),
    ("instance-add-usb", "plugged", ""),
    ("instance-import", "connections", ""),
    ("target-sftp", "ssh_key", ""),
    ("user-", "tag", ""),
];

async fn filled(action: &Action) -> Values {
    let Form { mut values, choices, .. } = Form::open(action.id).await;
    let any = |field: &Field| match field.kind {
        Kind::Hidden => None,
        Kind::Flag | Kind::Switch(..) => Some("on"),
        Kind::Secret | Kind::SecretLines | Kind::Key => Some("a long passphrase"),
        Kind::Duration => Some("1d"),
        Kind::Settings => Some("a=b"),
        _ => {
            let choice = choices.get(field.name).and_then(|offered| offered.last());
            Some(choice.filter(|choice| !choice.is_empty()).map_or("17", String::as_str))
        }
    };
    for (name, value) in action.fields.iter().filter_map(|field| Some((field.name, any(field)?))) {
        values.set(name, value);
    }
    for (_, name, value) in SAMPLES.iter().filter(|(start, ..)| action.id.starts_with(start)) {
        values.set(name, *value);
    }
    values.set("request", json!(InstanceCreate::blank("x")).to_string());
    values
}

/// Takes every session for that of one user, and refuses every request after recording its operation.
struct Daemon {
    role: UserRole,
    acts_as_owner: bool,
    asked: Mutex<Vec<Operation>>,
}

#[async_trait::async_trait]
impl Handle for Daemon {
    async fn call(&self, request: Request, _: &str) -> Result<Answer, Failure> {
        self.asked.lock().unwrap().push(match &request {
            Request::Submit(job) => Operation::Job(OpId::parse(job.ops[0].id()).unwrap()),
            other => Operation::Request(other.id()),
        });
        Err(Failure::failed("The request has arrived"))
    }

    async fn credential(&self, _: Claim) -> Result<Option<Credential>, Failure> {
        let credential = json!({"user": "alice", "role": self.role, "acts_as_owner": self.acts_as_owner});
        Ok(serde_json::from_value(credential).ok())
    }

    async fn console(&self, _: &str, _: &str) -> Result<Box<dyn Console>, Failure> {
        Err(Failure::not_a_cluster())
    }
}

/// Returns the operations that reach the daemon, and the API's error.
async fn send(action: &Action, values: &Values, role: UserRole, acts_as_owner: bool) -> (Vec<Operation>, Error) {
    let daemon = Arc::new(Daemon { role, acts_as_owner, asked: Mutex::default() });
    let settings = api::rapi::Settings { users: Default::default(), open_reads: false };
    let router = api::rapi::router(Arc::clone(&daemon) as Arc<dyn Handle>, settings);
    let client = Client::new(&router, &Extensions::new(), Some(&format!("{SESSION_PREFIX}{:064}", 0)));
    let (method, url) = action.request(values);
    let body = super::body_or_null(Draft::new(action, values).body);
    let error = client.send::<Value>(method, &url, &body).await.unwrap_err();
    let asked = daemon.asked.lock().unwrap().clone();
    (asked, error)
}

#[tokio::test]
async fn the_api_reads_each_form_as_its_operation_and_demands_its_role() {
    let mut faults = Vec::new();
    for action in crate::actions::all() {
        let (id, values) = (action.id, filled(action).await);
        faults.extend(Draft::new(action, &values).errors.iter().map(|error| format!("{id}: {error:?}")));

        let (asked, error) = send(action, &values, UserRole::Admin, action.owner() == Owner::Required).await;
        // The API checks a password after it has read the body, and before it asks the daemon.
        let is_read = error.cause.reason == Some(model::ErrorReason::WrongPassword) && action.is_personal;
        if !is_read && !asked.contains(&action.operation) {
            faults.push(format!("{id}: asked for {asked:?}; {}", error.text));
        }

        for role in [UserRole::Read, UserRole::Operate, UserRole::Admin].into_iter().filter(|_| !action.is_personal) {
            let is_refused = send(action, &values, role, false).await.1.status == StatusCode::FORBIDDEN;
            // For the other actions of owners, the master decides.
            if is_refused != (role < action.role() || matches!(action.operation.access(), Access::Root)) {
                faults.push(format!("{id}: the API and the form disagree about the role {role}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
